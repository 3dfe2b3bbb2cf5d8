//! Watches of eventual namespaces, in the same three forms as those of linearizable ones.
//!
//! Promises: a `put` has the fields of an item of a scan. `index` rises with each change, because clients
//! drop a change whose `group` and `index` they have passed. The text of a change is charged to the memory
//! budget until it is sent, and a client that holds up other watches is cut off.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use serde::Serialize;
use tokio::time::Instant;

use super::limits::WATCH_MEMORY_WAIT;
use super::sender::{FrameSender, TooSlow, body_of};
use super::{RETRY_MS, stream_response};
use crate::handlers::eventual::render;
use crate::limits::{WATCH_POLL_BYTES, WATCH_POLL_EVENTS};
use crate::request::key_selection::text_or_64;
use tetrarch_eventual::storage_group_id;
use tetrarch_model::NamespaceId;
use tetrarch_service::eventual::{EventualChange, EventualEvent, EventualWatch};
use tetrarch_service::limits::{REQUEST_TIMEOUT_MAX, WATCH_BOOKMARK_EVERY};
use tetrarch_service::{Kind, Service, UserPermit, WatchMemory, WatchReservation, WatchShare};
use tetrarch_wire::{KV_CURSOR, ScanName};

/// The JSON of a change: it has the row of its key, or else the name.
#[derive(Serialize)]
struct ChangeJson<'a, R> {
    #[serde(rename = "type")]
    kind: &'a str,
    #[serde(flatten)]
    row: Option<R>,
    #[serde(flatten)]
    name: Option<ScanName>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    value_omitted: bool,
    group: u64,
    index: u64,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    initial: bool,
    cursor: &'a str,
}

/// An event that is ready to be sent.
struct Encoded {
    kind: &'static str,
    json: Vec<u8>,
    memory: Option<WatchReservation>,
}

fn text_of(event: &impl Serialize) -> Vec<u8> {
    let mut text = serde_json::to_vec(event).expect("wire types are written into memory");
    text.shrink_to_fit();
    text
}

fn encode(event: EventualEvent, namespace: NamespaceId, cursor: &str) -> Encoded {
    let (kind, reason) = match event {
        EventualEvent::Change(change) => return encode_change(*change, namespace, cursor),
        EventualEvent::Synced => ("synced", None),
        EventualEvent::Bookmark => ("bookmark", None),
        EventualEvent::End(reason) => ("end", Some(reason.name().to_owned())),
    };
    let mut event = super::encoding::event_of(kind);
    event.reason = reason;
    cursor.clone_into(&mut event.cursor);
    Encoded { kind, json: text_of(&event), memory: None }
}

fn encode_change(change: EventualChange, namespace: NamespaceId, cursor: &str) -> Encoded {
    let EventualChange { kind, key, view, initial, number, mut memory } = change;
    let row = view.map(|view| render::row(&key, namespace, &view, true));
    let name = row.is_none().then(|| text_or_64(&key));
    let json = text_of(&ChangeJson {
        kind: kind.name(),
        value_omitted: kind == Kind::Put && row.is_none(),
        row,
        name: name.map(|(key, key64)| ScanName { key, key64, ..ScanName::default() }),
        group: storage_group_id(namespace),
        index: number,
        initial,
        cursor,
    });
    memory.resize(json.len() + size_of::<Encoded>());
    Encoded { kind: kind.name(), json, memory: Some(memory) }
}

/// Returns the response of a long poll if there is a time to wait, and otherwise a stream.
pub(super) async fn respond(
    service: &Service,
    watch: EventualWatch,
    wait: Option<Duration>,
    is_sse: bool,
    permit: UserPermit,
) -> Response {
    if let Some(wait) = wait {
        return long_poll(service, watch, wait.min(REQUEST_TIMEOUT_MAX), permit).await;
    }
    let (memory, cursor) = (service.watch_memory().clone(), watch.cursor());
    let send = move |sender| async move { send_events(watch, is_sse, &memory, &sender).await };
    with_cursor(stream_response(body_of(service, permit, send), is_sse), &cursor)
}

fn with_cursor(mut response: Response, cursor: &str) -> Response {
    let cursor = HeaderValue::try_from(cursor).expect("base64url is a header value");
    response.headers_mut().insert(KV_CURSOR, cursor);
    response
}

/// Sends the events of a watch until it ends.
async fn send_events(
    mut watch: EventualWatch,
    is_sse: bool,
    memory: &WatchMemory,
    sender: &FrameSender,
) -> Result<(), TooSlow> {
    if is_sse {
        sender.send(&[format!("retry: {RETRY_MS}\n\n").as_bytes()]).await;
    }
    let mut is_last = false;
    while !is_last {
        let event = watch.next(Instant::now() + WATCH_BOOKMARK_EVERY, WATCH_MEMORY_WAIT).await;
        is_last = matches!(event, EventualEvent::End(_));
        let cursor = watch.cursor();
        let event = encode(event, watch.namespace(), &cursor);
        let (kind, id, json) = (event.kind.as_bytes(), cursor.as_bytes(), event.json.as_slice());
        let sse: [&[u8]; 7] = [b"event: ", kind, b"\nid: ", id, b"\ndata: ", json, b"\n\n"];
        let line: [&[u8]; 2] = [json, b"\n"];
        let parts: &[&[u8]] = if is_sse { &sse } else { &line };
        if sender.try_send(parts) {
            continue;
        }
        let release = async {
            watch.release_when_slow().await;
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = sender.send(parts) => {}
            () = memory.wanted_back(WatchShare::Events, Instant::now()), if event.memory.is_some() => {
                return Err(TooSlow);
            }
            never = release => return never,
        }
    }
    Ok(())
}

/// Returns the available events, or waits for the first one; without bookmarks.
async fn available(watch: &mut EventualWatch, wait: Duration) -> Vec<Encoded> {
    let (mut events, mut bytes) = (Vec::<Encoded>::new(), 0);
    let (mut until, mut memory_wait) = (Instant::now() + wait, WATCH_MEMORY_WAIT);
    while events.len() < WATCH_POLL_EVENTS && bytes < WATCH_POLL_BYTES {
        let event = watch.next(until, memory_wait).await;
        let is_end = matches!(event, EventualEvent::End(_));
        // The next poll meets the end again, unless only memory was short.
        if matches!(event, EventualEvent::Bookmark) || (is_end && !events.is_empty()) {
            break;
        }
        let event = encode(event, watch.namespace(), &watch.cursor());
        bytes += event.json.len();
        events.push(event);
        if is_end {
            break;
        }
        (until, memory_wait) = (Instant::now(), Duration::ZERO);
    }
    events
}

/// Returns the text of a `WatchPoll` with at least one event.
fn poll_text<'a>(events: &'a [Encoded], cursor: &'a str) -> Vec<&'a [u8]> {
    let mut parts: Vec<&[u8]> = Vec::new();
    for event in events {
        let before: &[u8] = if parts.is_empty() { br#"{"events":["# } else { b"," };
        parts.extend([before, event.json.as_slice()]);
    }
    parts.extend([r#"],"cursor":""#, cursor, r#""}"#].map(str::as_bytes));
    parts
}

async fn long_poll(
    service: &Service,
    mut watch: EventualWatch,
    wait: Duration,
    permit: UserPermit,
) -> Response {
    let events = available(&mut watch, wait).await;
    let cursor = watch.cursor();
    let mut response = with_cursor(Response::new(Body::empty()), &cursor);
    let headers = response.headers_mut();
    headers.insert("preference-applied", HeaderValue::from_static("wait"));
    if events.is_empty() {
        *response.status_mut() = StatusCode::NO_CONTENT;
        return response;
    }
    let length: usize = poll_text(&events, &cursor).into_iter().map(<[u8]>::len).sum();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::CONTENT_LENGTH, length.into());
    let memory = service.watch_memory().clone();
    let send = move |sender: FrameSender| async move {
        let parts = poll_text(&events, &cursor);
        tokio::select! {
            biased;
            () = sender.send(&parts) => Ok(()),
            () = memory.wanted_back(WatchShare::Events, Instant::now()) => Err(TooSlow),
        }
    };
    *response.body_mut() = body_of(service, permit, send);
    response
}
