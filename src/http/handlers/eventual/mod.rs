//! Eventual namespaces in the HTTP API: the routes that they share with linearizable ones, and
//! their own.
//!
//! ```text
//!   keys, scan, batch ---> eventual_request (eventual?) ---> keys, scan, batch of this module
//!   receipts, conflicts, convergence ---> losses, convergence
//!   vector, export, import ---> export
//! ```
//!
//! Promises: what the mode cannot guarantee is refused with 422 `mode_unsupported` before anything
//! is written, and never ignored. Every response has the vector of its node (`KV-Vector`), and adds
//! it to the session. Relies on [`EventualNamespace`] for every operation.

pub(crate) mod batch;
pub(crate) mod convergence;
pub(crate) mod export;
mod field_types;
pub(crate) mod keys;
pub(crate) mod losses;
pub(crate) mod render;
pub(crate) mod scan;
pub(crate) mod write_requests;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method, Uri, header};
use axum::response::Response;

use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::header_text::formatted;
use crate::request::parameters::query::{ACK, MIN_VECTOR, PREV, READ, TTL};
use crate::request::parse::{Query, namespace_text, text_header};
use crate::request::response_headers::KvHeaders;
use tetrarch_model::eventual::Vector;
use tetrarch_service::eventual::EventualNamespace;
use tetrarch_service::{ErrorCode, ReadMode, Session};
use tetrarch_wire::{KV_LEASE, KV_READ, KV_VECTOR};

/// A request to an eventual namespace.
#[derive(Clone, Debug)]
pub(crate) struct EventualRequest {
    pub(crate) state: ApiState,
    pub(crate) request_ctx: RequestContext,
    pub(crate) namespace: EventualNamespace,
}

/// Returns the request if its namespace is eventual, and `None` if it is linearizable.
pub(crate) async fn eventual_request(
    state: &ApiState,
    request_ctx: &RequestContext,
    uri: &Uri,
) -> Result<Option<EventualRequest>, HttpError> {
    let namespace = namespace_text(uri.path())?;
    let eventual = state.service.eventual(&namespace, &request_ctx.context()).await?;
    Ok(eventual.map(|namespace| EventualRequest {
        state: state.clone(),
        request_ctx: request_ctx.clone(),
        namespace,
    }))
}

/// Creates the error for what the mode of the namespace does not support.
pub(crate) fn unsupported(reason: impl Into<String>) -> HttpError {
    HttpError::refused(ErrorCode::ModeUnsupported, reason)
}

impl EventualRequest {
    /// Returns the request with its head and body, for routes that only eventual namespaces have;
    /// refuses linearizable ones.
    async fn of(
        state: &ApiState,
        request_ctx: &RequestContext,
        request: Request,
    ) -> Result<(Self, Parts, Body), HttpError> {
        let (parts, body) = request.into_parts();
        let eventual = eventual_request(state, request_ctx, &parts.uri).await?.ok_or_else(|| {
            unsupported(
                "the namespace is linearizable: its writes are never lost to each other, and its \
                 replicas are compared by POST /v1/cluster/verify",
            )
        })?;
        Ok((eventual, parts, body))
    }

    /// Returns the headers for the state that a response reflects.
    fn kv_headers(&self, vector: &Vector, replayed: bool) -> KvHeaders {
        let mut seen = Session::default();
        seen.note_vector(self.namespace.id(), vector);
        seen.note_recoveries(self.state.service.recoveries().unwrap_or(0));
        let omitted = self.namespace.omitted_from_sessions();
        let omitted = omitted.map(|known| Box::new((self.namespace.id(), known)));
        KvHeaders { seen: Some(seen), omitted, replayed, ..KvHeaders::default() }
    }

    /// Adds to a response what this node had received, and which part of it the client has seen.
    fn with_vector_headers(
        &self,
        mut response: Response,
        vector: &Vector,
        seen: &Vector,
        replayed: bool,
    ) -> Response {
        let headers = response.headers_mut();
        headers.insert(KV_VECTOR, formatted(format_args!("{vector}")));
        self.kv_headers(seen, replayed).insert_headers(headers, &self.state, &self.request_ctx);
        response
    }

    /// Adds the headers of a read.
    fn read(&self, mut response: Response, vector: &Vector) -> Response {
        response.headers_mut().insert(KV_READ, HeaderValue::from_static("eventual"));
        self.with_vector_headers(response, vector, vector, false)
    }
}

/// Returns the vector that a read must reflect at least. Refuses read modes that this mode cannot
/// guarantee.
fn read_query(query: &Query<'_>) -> Result<Option<Vector>, HttpError> {
    let is_explicit = query.has(&READ);
    match query.read_mode()? {
        ReadMode::Stale | ReadMode::Session => {}
        ReadMode::Linearizable if !is_explicit => {}
        ReadMode::Linearizable | ReadMode::Bounded(_) => {
            return Err(unsupported(
                "a read of an eventual namespace is what this node has received: leave read= out, \
                 and send KV-Session or min_vector= to see at least what you have seen",
            ));
        }
    }
    query.get(&MIN_VECTOR)
}

/// Reads `?ack=`: on how many nodes a write must be flushed before the response.
fn ack(query: &Query<'_>) -> Result<usize, HttpError> {
    let nodes = query.get(&ACK)?.unwrap_or(1);
    Ok(usize::try_from(nodes).unwrap_or(usize::MAX))
}

/// Refuses what only works if the replicas agree before the write.
fn reject_unsupported(parts: &Parts, query: &Query<'_>) -> Result<(), HttpError> {
    for name in [header::IF_MATCH.as_str(), header::IF_NONE_MATCH.as_str()] {
        if parts.headers.contains_key(name) {
            let detail = "a condition holds on one node of an eventual namespace and not on another: \
                          leave If-Match and If-None-Match out; of a mv namespace KV-Context says \
                          what a write replaces";
            return Err(unsupported(detail));
        }
    }
    if parts.headers.contains_key(KV_LEASE) {
        return Err(write_requests::no_lease());
    }
    if query.has(&TTL) && parts.method != Method::PUT {
        return Err(write_requests::ttl_needs_put());
    }
    if query.flag(&PREV)? {
        let detail = "this node does not know what a write replaces on others: prev=1 needs a \
                      linearizable namespace";
        return Err(unsupported(detail));
    }
    Ok(())
}

/// Parses a header whose value an earlier response contained.
fn parse_header<T: std::str::FromStr<Err = tetrarch_model::eventual::TextError>>(
    headers: &HeaderMap,
    name: &str,
) -> Result<Option<T>, HttpError> {
    let read = |text: &str| {
        text.parse::<T>().map_err(|error| HttpError::invalid(format!("{name}: {error}")))
    };
    text_header(headers, name)?.map(read).transpose()
}
