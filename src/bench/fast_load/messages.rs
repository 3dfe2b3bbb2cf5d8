//! The requests and responses of the load generator, in a form that HTTP/1.1 and HTTP/2 share.

use std::fmt::Arguments;

use hyper::Method;

/// The reason why writing a request cannot fail.
pub(super) const WRITTEN: &str = "memory takes all that is written";

/// A request to a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeRequest<'a> {
    pub(super) method: &'a Method,
    /// The path, percent-encoded.
    pub(super) path: Arguments<'a>,
    /// The random number that is the idempotency key.
    pub(super) idempotency_key: Option<[u64; 2]>,
    pub(super) content_type: Option<&'static str>,
    pub(super) body: Option<&'a [u8]>,
}

/// The head of a response, whose body is in the connection until the next request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ResponseHead {
    pub(super) status: u16,
    /// Whether it has an entity tag.
    pub(super) has_etag: bool,
    /// Whether it names another node as the leader.
    pub(super) other_leader: bool,
}
