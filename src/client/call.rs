//! A request before an endpoint is chosen: its content, its target, and whether it may be retried.
//!
//! Promises: the code that builds a request states whether it may be retried; nothing guesses it
//! later.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;

use super::endpoints::HomeNumber;
use super::{ClientError, ReadMode};
use tetrarch_runtime::Env;
use tetrarch_types::limits;
use tetrarch_wire::Outcome;

/// The idempotency key of a write, by which the server recognises a retry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Idempotency {
    /// A random key of 128 bits: the client may retry as often as needed.
    #[default]
    Generated,
    /// This key: for an application that itself restarts after a crash.
    Key(String),
    /// No key: a request that may have taken effect is not sent again.
    Off,
}

impl Idempotency {
    pub(super) fn repeat(&self, env: &Env) -> Repeat {
        match self {
            Self::Generated => Repeat::Keyed(random_key(env)),
            Self::Key(key) => Repeat::Keyed(key.clone()),
            Self::Off => Repeat::IfSure,
        }
    }
}

/// Returns 128 random bits in hex.
pub(super) fn random_key(env: &Env) -> String {
    format!("{:016x}{:016x}", env.rng.next(), env.rng.next())
}

/// Whether a request may be sent again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Repeat {
    /// Always: a second execution has no further effect.
    Free,
    /// Always: the server recognises the idempotency key.
    Keyed(String),
    /// Only when the request certainly had no effect.
    IfSure,
}

impl Repeat {
    /// Returns whether a request may be sent again after this error. None is if the result would be the same.
    pub(super) fn allows_after(&self, error: &ClientError) -> bool {
        let is_harmless = match self {
            Self::Free | Self::Keyed(_) => true,
            Self::IfSure => false,
        };
        error.is_transient() && (is_harmless || error.outcome() == Outcome::NotApplied)
    }
}

/// The target of a call: any node, or the leader of a key's group or of a home.
#[derive(Clone, Copy, Debug)]
pub(super) enum Target<'a> {
    AnyNode,
    Key(&'a str, &'a [u8]),
    /// The same for a request that another group may answer.
    OneOfKeys(&'a str, &'a [u8]),
    /// The leader of a namespace's group if it has a home, else any node.
    Namespace(&'a str),
    /// The leader of the home that owns a lease.
    HomeLease(HomeNumber),
}

impl<'a> Target<'a> {
    /// Returns the namespace and the key whose leader should get the request.
    pub(super) const fn key(self) -> Option<(&'a str, &'a [u8])> {
        match self {
            Self::Key(ns, key) | Self::OneOfKeys(ns, key) => Some((ns, key)),
            Self::AnyNode | Self::Namespace(_) | Self::HomeLease(_) => None,
        }
    }
}

/// A request before an endpoint is chosen.
#[derive(Clone, Debug)]
pub(super) struct Call<'a> {
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) body: Option<Bytes>,
    pub(super) headers: Vec<(&'static str, String)>,
    pub(super) target: Target<'a>,
    pub(super) repeat: Repeat,
    /// The timeout of the call with all its tries; the client's when absent.
    pub(super) timeout: Option<Duration>,
    /// The timeout of one try; a third of the remaining time when absent.
    pub(super) try_timeout: Option<Duration>,
    /// Whether the body is read as a stream.
    pub(super) streams: bool,
    /// Whether the caller needs the body of a success.
    pub(super) needs_body: bool,
    /// Whether the response must not be older than the client's session.
    pub(super) session: bool,
    /// Whether the call has a patch. In an eventual namespace only the node that made a patch
    /// recognises its repetition, and a second execution would change the value again.
    pub(super) has_patch: bool,
    /// Whether an endpoint must answer a probe before it gets the request.
    /// The request then does not wait at a node that hangs, where its outcome would stay unknown.
    pub(super) needs_probe: bool,
    /// Whether the call changes members, settings or access, or deletes a prefix. A node may refuse its retry before it
    /// looks for the idempotency key.
    pub(super) is_administrative: bool,
    /// Whether a try of such a call has had no response, so that a node may still execute it.
    pub(super) has_open_try: bool,
    /// Whether the refusal of a try says nothing about the earlier ones.
    pub(super) is_each_try_separate: bool,
    /// The first endpoint at which a try may have taken effect.
    pub(super) tried_at: Option<String>,
    /// Whether that endpoint is one node, and no load balancer; `None` until it has been asked.
    pub(super) is_tried_at_one_node: Option<bool>,
    /// Whether the call is a read that any replica may serve.
    pub(super) is_weak_read: bool,
    /// Whether the call is a bulk write, which its caller sends in smaller parts after `overloaded`.
    pub(super) is_divisible: bool,
    /// The endpoint of the first try, if it matters.
    pub(super) first_endpoint: Option<String>,
}

impl<'a> Call<'a> {
    pub(super) fn read(path: String) -> Self {
        Self::new(Method::GET, path, Repeat::Free)
    }

    /// Returns a change of members, settings or access, or the deletion of a prefix.
    pub(super) fn administrative(method: Method, path: String, env: &Env) -> Self {
        let call = Self::new(method, path, Repeat::Keyed(random_key(env)));
        Self { needs_body: true, needs_probe: true, is_administrative: true, ..call }
    }

    pub(super) fn new(method: Method, path: String, repeat: Repeat) -> Self {
        let needs_body = method == Method::GET || method == Method::POST;
        Self {
            method,
            path,
            body: None,
            headers: Vec::new(),
            target: Target::AnyNode,
            repeat,
            timeout: None,
            try_timeout: None,
            streams: false,
            needs_body,
            session: false,
            has_patch: false,
            needs_probe: false,
            is_administrative: false,
            has_open_try: false,
            is_each_try_separate: false,
            tried_at: None,
            is_tried_at_one_node: None,
            is_weak_read: false,
            is_divisible: false,
            first_endpoint: None,
        }
    }

    pub(super) fn target(mut self, ns: &'a str, key: &'a [u8]) -> Self {
        self.target = Target::Key(ns, key);
        self
    }

    /// Lets a read in this mode carry the session, and stay at the endpoints, if the mode asks for that.
    pub(super) fn in_mode(mut self, mode: ReadMode) -> Self {
        self.session = mode == ReadMode::Session;
        self.is_weak_read = !matches!(mode, ReadMode::Usual | ReadMode::Linearizable);
        self
    }

    pub(super) fn body(mut self, body: Bytes) -> Self {
        self.body = Some(body);
        self
    }

    pub(super) fn header(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.headers.push((name, value.into()));
        self
    }

    pub(super) fn header_if(self, name: &'static str, value: Option<&str>) -> Self {
        match value {
            Some(value) => self.header(name, value),
            None => self,
        }
    }

    pub(super) fn json<T: serde::Serialize>(self, body: &T) -> Self {
        let body = serde_json::to_vec(body).expect("requests of the wire are plain JSON");
        self.body(body.into()).header("content-type", "application/json")
    }

    pub(super) fn stream(mut self) -> Self {
        self.streams = true;
        self
    }

    /// Whether the call is a write.
    pub(super) fn changes(&self) -> bool {
        // An export is asked for by POST, since it can have a long vector.
        self.method != Method::GET && self.method != Method::HEAD && !self.streams
    }

    /// Returns the part of the path that follows the namespace, such as `keys`.
    fn route(&self) -> Option<&str> {
        self.path.strip_prefix("/v1/ns/")?.split(['/', '?']).nth(1)
    }

    /// Returns the target to whose leader the call should go. Any replica serves a watch.
    pub(super) fn routed_target(&self) -> Target<'_> {
        if self.route() == Some("watch") { self.target } else { self.named_target() }
    }

    /// Returns the target, or else the namespace or the lease that the path names.
    pub(super) fn named_target(&self) -> Target<'_> {
        if !matches!(self.target, Target::AnyNode) {
            return self.target;
        }
        if let Some(ns) = self.segment_after("/v1/ns/") {
            return Target::Namespace(ns);
        }
        let home = self.segment_after("/v1/leases/").and_then(HomeNumber::of_lease);
        home.map_or(Target::AnyNode, Target::HomeLease)
    }

    fn segment_after(&self, prefix: &str) -> Option<&str> {
        self.path.strip_prefix(prefix)?.split(['/', '?']).next()
    }

    pub(super) fn is_batch(&self) -> bool {
        self.route() == Some("batch")
    }

    /// Whether a retry gets the result of a try that took effect without one.
    pub(super) fn can_fetch_result(&self) -> bool {
        matches!(self.repeat, Repeat::Keyed(_)) && self.route() == Some("txn")
    }

    /// Whether a retry after `overloaded` needs a token of the retry budget.
    pub(super) fn is_budgeted(&self) -> bool {
        !matches!(self.route(), None | Some("lock" | "locks" | "watch" | "batch"))
    }

    /// Whether the call renews, checks or ends a lease or a lock, and so waits for no `Retry-After`.
    pub(super) fn is_urgent(&self) -> bool {
        self.path.starts_with("/v1/leases/")
            || (self.method != Method::POST && matches!(self.route(), Some("lock" | "locks")))
    }

    /// Rejects a request that no server would accept.
    pub(super) fn check(&self) -> Result<(), ClientError> {
        if matches!(self.target, Target::Key(_, b"") | Target::OneOfKeys(_, b"")) {
            return Err(ClientError::Key);
        }
        if let Repeat::Keyed(key) = &self.repeat {
            let printable = key.bytes().all(|byte| byte.is_ascii_graphic());
            if key.is_empty() || key.len() > limits::IDEMPOTENCY_KEY_BYTES_MAX || !printable {
                return Err(ClientError::IdempotencyKey);
            }
        }
        Ok(())
    }
}

/// Whether a try tells its endpoint that another node may have made the write.
pub(super) fn is_tried_elsewhere(call: &Call<'_>, endpoint: &str) -> bool {
    let may_be_another = |first: &str| first != endpoint || call.is_tried_at_one_node != Some(true);
    call.has_open_try || (call.has_patch && call.tried_at.as_deref().is_some_and(may_be_another))
}

/// Whether an error is that of a node which leaves the write to the node of the first try.
pub(super) fn is_left_to_first(call: &Call<'_>, endpoint: &str, error: &ClientError) -> bool {
    is_tried_elsewhere(call, endpoint)
        && matches!(error, ClientError::Refused { problem, .. } if problem.code == "undetermined")
}
