//! The `KV-` headers: which state a response reflects, and which node produced it.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::Response;
use parking_lot::RwLock;

use super::header_text::number;
use crate::ApiState;
use crate::request::context::RequestContext;
use tetrarch_model::eventual::Vector;
use tetrarch_model::zone::WRITERS;
use tetrarch_model::{GroupId, NamespaceId, NodeId};
use tetrarch_placement::Catalog;
use tetrarch_service::{ReadMode, Session, SessionOrigin, ceil_ms};
use tetrarch_wire::{
    KV_GROUP, KV_INDEX, KV_LEADER, KV_LEADER_ZONE, KV_READ, KV_REPLAYED, KV_REVISION, KV_SERVED_BY,
    KV_SESSION, KV_VERSION, base_url,
};

const GROUP: HeaderName = HeaderName::from_static(KV_GROUP);
const INDEX: HeaderName = HeaderName::from_static(KV_INDEX);
const LEADER: HeaderName = HeaderName::from_static(KV_LEADER);
const LEADER_ZONE: HeaderName = HeaderName::from_static(KV_LEADER_ZONE);
const READ: HeaderName = HeaderName::from_static(KV_READ);
const SERVED_BY: HeaderName = HeaderName::from_static(KV_SERVED_BY);
const SESSION: HeaderName = HeaderName::from_static(KV_SESSION);
const REPLAYED: HeaderName = HeaderName::from_static(KV_REPLAYED);
pub(crate) const REVISION: HeaderName = HeaderName::from_static(KV_REVISION);
pub(crate) const VERSION: HeaderName = HeaderName::from_static(KV_VERSION);

/// The greatest number of headers that [`KvHeaders`] and the middleware add to a response.
const HEADERS: usize = 9;

/// Creates a response with room for this number of headers and for those that all responses have: a
/// map that has to grow is copied.
pub(crate) fn response_with_capacity(body: Body, headers: usize) -> Response {
    let mut response = Response::new(body);
    *response.headers_mut() = SPARE.take();
    response.headers_mut().reserve(headers + HEADERS);
    response
}

thread_local!(static SPARE: Cell<HeaderMap> = Cell::default());

/// Gives the memory of a request's headers to the next response of this thread. hyper parses the next request of a
/// connection into the map of its last response, so the map has the right size.
pub(crate) fn reuse_headers(mut headers: HeaderMap) {
    headers.clear();
    SPARE.set(headers);
}

/// The base URLs of nodes as header values, each made once for an address.
#[derive(Debug)]
pub(crate) struct NodeUrls {
    is_https: bool,
    known: RwLock<BTreeMap<NodeId, (String, HeaderValue)>>,
}

impl NodeUrls {
    pub(crate) fn new(is_https: bool) -> Self {
        Self { is_https, known: RwLock::default() }
    }

    /// Returns whether the nodes serve TLS.
    pub(crate) const fn is_https(&self) -> bool {
        self.is_https
    }

    /// Returns the base URL of a node with this address.
    pub(crate) fn url(&self, address: &str) -> String {
        if self.is_https { format!("https://{address}") } else { base_url(address) }
    }

    fn of(&self, node: NodeId, catalog: &Catalog) -> Option<HeaderValue> {
        let address = &catalog.nodes.get(&node)?.address;
        if let Some((known, url)) = self.known.read().get(&node)
            && known == address
        {
            return Some(url.clone());
        }
        let url = HeaderValue::try_from(self.url(address)).ok()?;
        self.known.write().insert(node, (address.clone(), url.clone()));
        Some(url)
    }

    /// Names the leader, and says if leaders follow the writers.
    fn insert_leader(&self, headers: &mut HeaderMap, leader: NodeId, catalog: &Catalog) {
        let Some(url) = self.of(leader, catalog) else { return };
        headers.insert(LEADER, url);
        let zone = catalog.placement.as_ref().and_then(|p| p.settings.leader_zone.as_deref());
        if zone == Some(WRITERS) {
            headers.insert(LEADER_ZONE, HeaderValue::from_static(WRITERS));
        }
    }
}

/// The content of the `KV-` headers of a response.
#[derive(Clone, Debug, Default)]
pub(crate) struct KvHeaders {
    pub(crate) group: Option<GroupId>,
    pub(crate) index: Option<u64>,
    /// The read mode, and how old the data can be.
    pub(crate) read: Option<(ReadMode, Option<Duration>)>,
    pub(crate) leader: Option<NodeId>,
    /// The node that did the work; `None` for this one.
    pub(crate) served_by: Option<NodeId>,
    /// What the response reflects beyond its group and index, if several groups answered.
    pub(crate) seen: Option<Session>,
    /// What the session need not name, since every node has it.
    pub(crate) omitted: Option<Box<(NamespaceId, Vector)>>,
    /// Whether this repeats the response to an earlier request.
    pub(crate) replayed: bool,
}

impl KvHeaders {
    /// Adds the headers. The client's session is extended by what this response shows.
    pub(crate) fn insert_headers(
        &self,
        headers: &mut HeaderMap,
        state: &ApiState,
        request_ctx: &RequestContext,
    ) {
        headers.reserve(HEADERS);
        if let Some(session) =
            self.session_text(&request_ctx.session, state.service.session_origin())
            && let Ok(mut session) = HeaderValue::from_maybe_shared(session)
        {
            // See `header_text`: HTTP/2 must not index what differs in each response.
            session.set_sensitive(true);
            headers.insert(SESSION, session);
        }
        if self.replayed {
            headers.insert(REPLAYED, HeaderValue::from_static("?1"));
        }
        if let Some(group) = self.group {
            headers.insert(GROUP, number(group.0));
        }
        if let Some(index) = self.index {
            headers.insert(INDEX, number(index));
        }
        if let Some((mode, age)) = self.read {
            headers.insert(READ, read_value(mode, age));
        }
        if let Some(leader) = self.leader {
            let urls = &state.node_urls;
            state.service.with_catalog(|catalog| urls.insert_leader(headers, leader, catalog));
        }
        let served_by = self.served_by.unwrap_or_else(|| state.service.node());
        headers.insert(SERVED_BY, number(served_by.0));
    }

    /// Returns the client's session, extended by what this response shows; `None` if it is empty.
    fn session_text(&self, client: &Session, now: Option<SessionOrigin>) -> Option<Bytes> {
        let position = self.group.zip(self.index);
        if let (None, Some((group, index)), Some(origin)) = (&self.seen, position, now)
            && client.is_empty()
        {
            return Some(Session::text_of(group, index, origin));
        }
        let mut session = client.clone();
        if let Some(seen) = &self.seen {
            session.merge(seen);
        }
        if let Some((namespace, known)) = self.omitted.as_deref() {
            session.omit(*namespace, known);
        }
        if let Some((group, index)) = position {
            session.note(group, index);
        }
        (!session.is_empty())
            .then(|| with_origin(session, now.map(|now| client.origin(now))).into())
    }

    /// Returns the base URL of the leader's node.
    pub(crate) fn leader_url(&self, state: &ApiState) -> Option<String> {
        state.service.address(self.leader?).map(|address| state.node_urls.url(&address))
    }
}

/// Returns the text of a session with its origin, if this node knows the cluster.
pub(crate) fn with_origin(mut session: Session, origin: Option<SessionOrigin>) -> String {
    if let Some(origin) = origin {
        session.note_origin(origin);
    }
    session.to_string()
}

fn read_value(mode: ReadMode, age: Option<Duration>) -> HeaderValue {
    let name = match mode {
        ReadMode::Linearizable => return HeaderValue::from_static("linearizable"),
        ReadMode::Stale => "stale",
        ReadMode::Bounded(_) => "bounded",
        ReadMode::Session => "session",
    };
    let age = age.map_or("age=unknown".to_owned(), |age| format!("age-ms={}", ceil_ms(age)));
    HeaderValue::try_from(format!("{name}; {age}")).expect("digits and letters are a header value")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_reports_its_mode_and_rounds_its_age_up() {
        let age = Some(Duration::from_micros(1_500));
        for (mode, age, text) in [
            (ReadMode::Linearizable, None, "linearizable"),
            (ReadMode::Stale, None, "stale; age=unknown"),
            (ReadMode::Stale, age, "stale; age-ms=2"),
            (ReadMode::Bounded(Duration::ZERO), age, "bounded; age-ms=2"),
            (ReadMode::Session, None, "session; age=unknown"),
        ] {
            assert_eq!(read_value(mode, age), text);
        }
    }
}
