//! `GET /v1/ns/{ns}/watch`: changes as they happen, as SSE, as NDJSON, or by long polls.
//!
//! Promises: an event is sent as soon as it is available, with the cursor to resume from. Nothing
//! is read ahead for a client that reads nothing, and its connection is closed after a time. The
//! last event has the reason for the end.

use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::Response;
use bytes::Bytes;

use crate::limits::{WATCH_POLL_BYTES, WATCH_POLL_EVENTS};
use tetrarch_service::limits::REQUEST_TIMEOUT_MAX;
use tetrarch_service::{KeyRange, Kinds, Since, Watch, WatchEvent, WatchRequest, Watched};
use tetrarch_wire::{self as wire, KV_CURSOR, NDJSON, WatchPoll, WatchRow};

use super::keys::envelope::{envelope, json, text_or_64};
use super::parse::accept::{Accept, Prefer};
use super::parse::{Query, namespace_path, text_header};
use super::scan::{line, range_of};
use super::server::concurrency_limits::Permit;
use super::server::error::HttpError;
use super::server::response_headers::KvHeaders;
use super::{ApiState, RequestContext};
use crate::parameters::query::{
    END, END64, INITIAL, KEY, KEY64, KINDS, PREFIX, PREFIX64, PREV, SINCE, START, START64,
};
use crate::parameters::sets;

const SSE: &str = "text/event-stream";
const CURSOR_HEADER: HeaderName = HeaderName::from_static(KV_CURSOR);

/// How soon an SSE client reconnects, in milliseconds.
const RETRY_MS: u64 = 1_000;

/// Watches keys.
///
/// Returns a stream of events, or with `Prefer: wait=30` the events of one long poll.
#[utoipa::path(
    get,
    path = "/v1/ns/{ns}/watch",
    operation_id = "watch",
    tag = "keys",
    responses(
        (status = 200, description = "Events",
            content((String = "text/event-stream"), (wire::WatchEvent = "application/x-ndjson"),
                (WatchPoll = "application/json"))),
        (status = 204, description = "No event during a long poll; see KV-Cursor"),
    )
)]
pub(super) async fn watch(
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
    let permit = state.permits.watch()?;
    let watch = state.service.watch(&namespace, request, request_ctx.context()).await?;
    if let Some(wait) = wait {
        let polled = poll(watch, wait.min(REQUEST_TIMEOUT_MAX)).await;
        drop(permit);
        return Ok(long_poll_response(state, request_ctx, polled));
    }
    let kind = if form == SSE { SSE } else { NDJSON };
    let body = Body::from_stream(events(watch, kind == SSE, permit));
    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // Proxies that buffer responses would delay events.
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    KvHeaders::default().insert_headers(headers, state, request_ctx);
    Ok(response)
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
    Ok(WatchRequest { range, since, initial, previous, kinds })
}

/// Returns the key or range that the query selects.
pub(super) fn watched(query: &Query<'_>) -> Result<KeyRange, HttpError> {
    let Some(key) = query.either(&KEY, &KEY64)? else {
        return range_of(query).map(|(range, _)| range);
    };
    if [PREFIX, PREFIX64, START, START64, END, END64].iter().any(|bound| query.has(bound)) {
        return Err(HttpError::invalid("a watch takes a key, or prefix, start and end, not both"));
    }
    if key.is_empty() {
        return Err(HttpError::invalid("the key is empty: leave key= out to watch all keys"));
    }
    Ok(KeyRange::of_key(&key))
}

fn events(
    mut watch: Watch,
    sse: bool,
    permit: Permit,
) -> impl futures_util::Stream<Item = Result<Bytes, std::convert::Infallible>> {
    async_stream::stream! {
        if sse {
            yield Ok(Bytes::from(format!("retry: {RETRY_MS}\n\n")));
        }
        while let Some(event) = watch.next().await {
            let event = wire_event(&event);
            let mut text = Vec::new();
            if sse {
                text.extend_from_slice(b"event: ");
                text.extend_from_slice(event.kind.as_bytes());
                text.extend_from_slice(b"\nid: ");
                text.extend_from_slice(event.cursor.as_bytes());
                // JSON on one line contains no line breaks, so one `data:` field is enough.
                text.extend_from_slice(b"\ndata: ");
                line(&mut text, &event);
                text.push(b'\n');
            } else {
                line(&mut text, &event);
            }
            yield Ok(Bytes::from(text));
        }
        drop(permit);
    }
}

/// Returns the available events, or waits for the first one; without bookmarks.
async fn poll(mut watch: Watch, wait: Duration) -> WatchPoll {
    let mut events: Vec<wire::WatchEvent> = Vec::new();
    let mut bytes = 0;
    let end = tokio::time::Instant::now() + wait;
    while events.len() < WATCH_POLL_EVENTS && bytes < WATCH_POLL_BYTES {
        // After the first event, only those that are available at once are added.
        let until = if events.is_empty() { end } else { tokio::time::Instant::now() };
        let Ok(Some(event)) = tokio::time::timeout_at(until, watch.next()).await else { break };
        match event {
            WatchEvent::Bookmark { .. } => {}
            event => {
                bytes += size(&event);
                events.push(wire_event(&event));
            }
        }
    }
    WatchPoll { events, cursor: watch.cursor().to_string() }
}

fn size(event: &WatchEvent) -> usize {
    match event {
        WatchEvent::Change(change) => {
            let value =
                |row: &Option<tetrarch_model::Row>| row.as_ref().map_or(0, |r| r.value.len());
            change.key.len() + value(&change.row) + value(&change.previous)
        }
        _ => 0,
    }
}

fn long_poll_response(
    state: &ApiState,
    request_ctx: &RequestContext,
    WatchPoll { events, cursor }: WatchPoll,
) -> Response {
    let value = HeaderValue::try_from(&cursor).expect("base64url is a header value");
    let mut response = if events.is_empty() {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::NO_CONTENT;
        response
    } else {
        json(StatusCode::OK, &WatchPoll { events, cursor })
    };
    let headers = response.headers_mut();
    headers.insert(CURSOR_HEADER, value);
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert("preference-applied", HeaderValue::from_static("wait"));
    KvHeaders::default().insert_headers(headers, state, request_ctx);
    response
}

fn wire_event(event: &WatchEvent) -> wire::WatchEvent {
    let plain = |kind: &str, cursor: &str| wire::WatchEvent {
        kind: kind.to_owned(),
        cursor: cursor.to_owned(),
        ..wire::WatchEvent::default()
    };
    match event {
        WatchEvent::Change(change) => changed(change),
        WatchEvent::Synced { cursor } => plain("synced", cursor),
        WatchEvent::Bookmark { cursor } => plain("bookmark", cursor),
        WatchEvent::End { reason, cursor } => {
            wire::WatchEvent { reason: Some(reason.name().to_owned()), ..plain("end", cursor) }
        }
    }
}

fn changed(change: &Watched) -> wire::WatchEvent {
    let (key, key64) = text_or_64(&change.key);
    let row = change.row.as_ref().map(|row| {
        let full = envelope(&[], change.group, row, true);
        WatchRow {
            value: full.value,
            value64: full.value64,
            etag: full.etag,
            revision: full.revision,
            created: full.created,
            version: full.version,
            modified: full.modified,
            content_type: full.content_type,
            lease: full.lease,
        }
    });
    let previous =
        change.previous.as_ref().map(|row| envelope(&change.key, change.group, row, true));
    wire::WatchEvent {
        kind: change.kind.name().to_owned(),
        key,
        key64,
        group: Some(change.group.0),
        index: Some(change.index),
        seq: (!change.initial).then_some(change.seq),
        row,
        previous,
        initial: change.initial,
        reason: None,
        cursor: change.cursor.to_string(),
    }
}

#[cfg(test)]
mod tests;
