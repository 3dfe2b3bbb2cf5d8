//! A long poll: the events that are available, or the first one that arrives, in one response.
//!
//! Promises: a response without events is sent only while all groups of the watch are confirmed.
//! The response is made of the shared events; when memory is short, it has fewer of them. It ends
//! within a unit only if that is its first one.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::Response;
use tokio::time::{Instant, timeout_at};

use super::encoding::EncodedEvent;
use super::sender::{FrameSender, TooSlow, body_of};
use crate::ApiState;
use crate::limits::{
    WATCH_POLL_BYTES, WATCH_POLL_EVENTS, WATCH_POLL_UNIT_BYTES, WATCH_POLL_UNIT_WAIT,
};
use crate::request::error::HttpError;
use tetrarch_model::Row;
use tetrarch_service::memory::MemoryExhausted;
use tetrarch_service::{ServiceError, UserPermit, Watch, WatchEvent, WatchReservation, WatchShare};
use tetrarch_wire::KV_CURSOR;

/// The content of a response.
struct Polled {
    /// Each event, with the memory of the parts that it does not share.
    events: Vec<(EncodedEvent, WatchReservation)>,
    cursor: Arc<str>,
}

/// Waits for events. Returns the response, and the age of its cursor if that is known.
pub(super) async fn respond(
    state: &ApiState,
    mut watch: Watch,
    wait: Duration,
    permit: UserPermit,
) -> Result<(Response, Option<Duration>), HttpError> {
    let polled = poll(state, &mut watch, wait).await.map_err(ServiceError::from)?;
    // The watch may have returned more events than the response has.
    let freshness = watch.freshness().filter(|_| polled.cursor == watch.cursor());
    let age = freshness.and_then(|freshness| freshness.age);
    drop(watch);
    let mut response = Response::new(Body::empty());
    let headers = response.headers_mut();
    let cursor = HeaderValue::try_from(&*polled.cursor).expect("base64url is a header value");
    headers.insert(KV_CURSOR, cursor);
    headers.insert("preference-applied", HeaderValue::from_static("wait"));
    if polled.events.is_empty() {
        *response.status_mut() = StatusCode::NO_CONTENT;
        return Ok((response, age));
    }
    let length: usize = polled.json().flatten().map(<[u8]>::len).sum();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(header::CONTENT_LENGTH, length.into());
    let memory = state.service.watch_memory().clone();
    let send = move |sender: FrameSender| async move {
        let parts: Vec<&[u8]> = polled.json().flatten().collect();
        tokio::select! {
            biased;
            () = sender.send(&parts) => Ok(()),
            () = memory.wanted_back(WatchShare::Events, Instant::now()) => Err(TooSlow),
        }
    };
    *response.body_mut() = body_of(&state.service, permit, send);
    Ok((response, age))
}

/// The parts of the text of one event in the response.
type Parts<'a> = [&'a [u8]; 4];

impl Polled {
    /// Returns the text of a `WatchPoll` with at least one event.
    fn json(&self) -> impl Iterator<Item = Parts<'_>> {
        let events = self.events.iter().enumerate().map(|(number, (event, _))| {
            let [start, cursor, end] = event.json();
            let before: &[u8] = if number == 0 { br#"{"events":["# } else { b"," };
            [before, start, cursor, end]
        });
        let end: Parts<'_> = [b"]", br#","cursor":""#, self.cursor.as_bytes(), br#""}"#];
        events.chain([end])
    }
}

/// Returns the available events, or waits for the first one; without bookmarks.
async fn poll(
    state: &ApiState,
    watch: &mut Watch,
    wait: Duration,
) -> Result<Polled, MemoryExhausted> {
    let (memory, namespace) = (state.service.watch_memory(), watch.namespace());
    let encode = |event| state.watch_events.encode(&state.service, namespace, event);
    let own_bytes = |event: &EncodedEvent| {
        size_of::<(EncodedEvent, WatchReservation, Parts<'_>)>() + event.cursor().len()
    };
    let first = next_event(watch, Instant::now() + wait).await;
    let is_over = first.is_none();
    let Some(first) = first.or_else(|| watch.end_if_unconfirmed()) else {
        return Ok(Polled { events: Vec::new(), cursor: watch.cursor() });
    };
    let mut bytes = size(&first);
    let first = encode(first).await?.with_freshness(watch);
    let mut cursor = Arc::clone(first.cursor());
    let reserved = memory.charge(WatchShare::Events, own_bytes(&first));
    let mut events = vec![(first, reserved)];
    let unit_deadline = Instant::now() + WATCH_POLL_UNIT_WAIT;
    // The number of events before the open unit.
    let mut whole = 0;
    loop {
        if !watch.is_in_unit() {
            whole = events.len();
        }
        // After the first event or unit, only those that are available at once are added.
        let (until, is_full) = match whole {
            0 => (unit_deadline, bytes >= WATCH_POLL_UNIT_BYTES),
            _ => (Instant::now(), events.len() >= WATCH_POLL_EVENTS || bytes >= WATCH_POLL_BYTES),
        };
        if is_over || is_full {
            break;
        }
        let Some(event) = next_event(watch, until).await else {
            cursor = watch.cursor();
            break;
        };
        bytes += size(&event);
        let Ok(Ok(event)) = timeout_at(until, encode(event)).await else { break };
        let event = event.with_freshness(watch);
        let reserved = match memory.try_reserve(WatchShare::Events, own_bytes(&event)) {
            None if whole == 0 => {
                let wait = until.saturating_duration_since(Instant::now());
                Box::pin(memory.reserve(WatchShare::Events, own_bytes(&event), wait)).await.ok()
            }
            reserved => reserved,
        };
        let Some(reserved) = reserved else { break };
        cursor = Arc::clone(event.cursor());
        events.push((event, reserved));
    }
    if (1..events.len()).contains(&whole) {
        events.truncate(whole);
        cursor = events.last().map_or(cursor, |(last, _)| Arc::clone(last.cursor()));
    }
    Ok(Polled { events, cursor })
}

/// Returns the next event that is not a bookmark, if there is one in time.
async fn next_event(watch: &mut Watch, until: Instant) -> Option<WatchEvent> {
    loop {
        match timeout_at(until, watch.next()).await.ok()?? {
            WatchEvent::Bookmark { .. } => {}
            event => return Some(event),
        }
    }
}

fn size(event: &WatchEvent) -> usize {
    let WatchEvent::Change(change) = event else { return 0 };
    let value = |row: &Option<Row>| row.as_ref().map_or(0, |row| row.value.len());
    change.key.len() + value(&change.row) + value(&change.previous)
}
