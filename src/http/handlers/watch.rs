//! `GET /v1/ns/{ns}/watch`: changes as they happen, as SSE, as NDJSON, or by long polls.
//!
//! Promises: an event is sent as soon as it is available, with the cursor to resume from. A client
//! that reads nothing holds one shared event and a few frames, and its connection is closed after a
//! time. The last event has the reason for the end.

mod encoding;
mod event_source;
mod eventual;
mod limits;
mod poll;
mod sender;

use std::sync::Arc;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use tokio::time::Instant;

use crate::ApiState;
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::key_selection::watched;
use crate::request::parameters::query::{INITIAL, KINDS, PREV, READ, SINCE, UNITS};
use crate::request::parameters::sets;
use crate::request::parse::accept::{Accept, Prefer};
use crate::request::parse::{Query, namespace_path, text_header};
use crate::request::response_headers::KvHeaders;
use encoding::EncodedEvent;
use sender::{FrameSender, TooSlow, body_of};
use tetrarch_service::limits::REQUEST_TIMEOUT_MAX;
use tetrarch_service::{Kinds, ReadMode, Since, Watch, WatchRequest, WatchShare};
use tetrarch_wire::NDJSON;

pub(crate) use encoding::SharedEvents;
pub(crate) use event_source::EventSource;

const SSE: &str = "text/event-stream";

/// How soon an SSE client reconnects, in milliseconds.
const RETRY_MS: u64 = 1_000;

/// Watches keys.
///
/// Returns a stream of events, or with `Prefer: wait=30` the events of one long poll.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/v1/ns/{ns}/watch",
    operation_id = "watch",
    tag = "keys",
    responses(
        (status = 200, description = "Events",
            content((String = "text/event-stream"), (tetrarch_wire::WatchEvent = "application/x-ndjson"),
                (tetrarch_wire::WatchPoll = "application/json"))),
        (status = 204, description = "No event during a long poll; see KV-Cursor"),
    )
))]
pub(crate) async fn watch(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    let namespace = namespace_path(parts.uri.path())?;
    let request = parse_watch(&parts)?;
    let wait = Prefer::of(&parts.headers)?.wait;
    let offers: &[&str] = if wait.is_some() { &["application/json"] } else { &[SSE, NDJSON] };
    let form = Accept::of(&parts.headers).best(offers)?;
    let permit = state.permits.watch(&request_ctx.access)?;
    let (service, context, is_sse) = (&state.service, request_ctx.context(), form == SSE);
    let (read, mut age) = (request.read, None);
    let mut response = if let Some(found) = service.eventual(&namespace, &context).await? {
        let watch = service.watch_eventual(&namespace, found, request, &context).await?;
        Box::pin(eventual::respond(service, watch, wait, is_sse, permit)).await
    } else {
        let watch = service.watch(&namespace, request, context).await?;
        if let Some(wait) = wait {
            let response;
            (response, age) =
                poll::respond(state, watch, wait.min(REQUEST_TIMEOUT_MAX), permit).await?;
            response
        } else {
            age = watch.freshness().and_then(|freshness| freshness.age);
            let api = state.clone();
            let send = move |sender| async move { send_events(api, watch, is_sse, &sender).await };
            stream_response(body_of(service, permit, send), is_sse)
        }
    };
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    let read = (read != ReadMode::Linearizable).then_some((read, age));
    KvHeaders { read, ..KvHeaders::default() }.insert_headers(headers, state, request_ctx);
    Ok(response)
}

fn stream_response(body: Body, is_sse: bool) -> Response {
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    let kind = if is_sse { SSE } else { NDJSON };
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    // Proxies that buffer responses would delay events.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

fn parse_watch(parts: &Parts) -> Result<WatchRequest, HttpError> {
    let query = Query::of(parts.uri.query(), sets::WATCH.names())?;
    let range = watched(&query)?;
    // A browser that reconnects repeats the original query, so `Last-Event-ID` takes precedence
    // over it.
    let last = text_header(&parts.headers, "last-event-id")?.filter(|last| !last.is_empty());
    let resumed = last.is_some();
    let since = last.map(str::to_owned).or(query.get(&SINCE)?);
    let since = match since.as_deref() {
        None | Some("now") => Since::Now,
        Some("start") => Since::Start,
        Some(cursor) => Since::Cursor(cursor.to_owned()),
    };
    let initial = query.flag(&INITIAL)? && !resumed;
    if initial && matches!(since, Since::Cursor(_)) {
        return Err(HttpError::invalid("initial=1 goes with since=now, not with a cursor"));
    }
    let previous = query.flag(&PREV)?;
    let kinds = query.get(&KINDS)?.unwrap_or(Kinds::ALL);
    let read = query.read_mode()?;
    if query.has(&READ) && matches!(read, ReadMode::Linearizable | ReadMode::Session) {
        return Err(HttpError::invalid("a watch takes read=stale or read=bounded, or no read="));
    }
    Ok(WatchRequest { range, since, initial, previous, kinds, units: query.flag(&UNITS)?, read })
}

/// Sends the events of a watch until it ends.
async fn send_events(
    state: ApiState,
    mut watch: Watch,
    is_sse: bool,
    sender: &FrameSender,
) -> Result<(), TooSlow> {
    let memory = state.service.watch_memory();
    if is_sse {
        sender.send(&[format!("retry: {RETRY_MS}\n\n").as_bytes()]).await;
    }
    let mut cursor = watch.cursor();
    let mut is_last = false;
    while !is_last && let Some(event) = watch.next().await {
        let encoded = state.watch_events.encode(&state.service, watch.namespace(), event).await;
        is_last = encoded.is_err();
        let encoded = encoded.unwrap_or_else(|_exhausted| EncodedEvent::unavailable(&cursor));
        let encoded = encoded.with_freshness(&watch);
        cursor = Arc::clone(encoded.cursor());
        let [start, id, end] = encoded.json();
        // JSON on one line contains no line breaks, so one `data:` field is enough.
        let kind = encoded.kind().as_bytes();
        let sse = [b"event: ", kind, b"\nid: ", id, b"\ndata: ", start, id, end, b"\n\n"];
        let line = [start, id, end, b"\n"];
        let parts: &[&[u8]] = if is_sse { &sse } else { &line };
        if sender.try_send(parts) {
            // A watch that catches up might otherwise never yield.
            tokio::task::coop::consume_budget().await;
            continue;
        }
        let held_since = Instant::now();
        let release = async {
            watch.release_when_slow().await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = sender.send(parts) => {}
            () = memory.wanted_back(WatchShare::Events, held_since), if encoded.is_shared() => {
                return Err(TooSlow);
            }
            never = release => return never,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
