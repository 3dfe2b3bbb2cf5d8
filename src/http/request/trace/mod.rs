//! `GET /v1/ns/{ns}/trace`: records the requests to a namespace at this node, with their results.
//!
//! Why it exists: a user's own traffic shows best what another mode would cost and lose. Only the
//! HTTP API sees the reads, so requests are recorded here, and only while a client reads the
//! recording.
//!
//! ```text
//!   middleware --(anything recorded?)--> TracedRequest --> response --> queue --> stream
//! ```
//!
//! Promises: while nothing is recorded, a request costs one more relaxed load. A recording ends
//! with its stream, its time or its number of requests, whichever comes first. It never delays a
//! request: records that arrive faster than the client reads them are left out, and counted in the
//! stream. Values are never recorded.

mod keys;
mod record;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant as TokioInstant, sleep_until};
use xxhash_rust::xxh3::xxh3_64;

use super::parse::{Query, namespace_path};
use crate::ApiState;
use crate::limits::{
    TRACE_QUEUE_RECORDS, TRACE_TICK, TRACE_TIME_DEFAULT, TRACE_TIME_MAX, TRACES_MAX,
};
use crate::request::context::RequestContext;
use crate::request::error::HttpError;
use crate::request::json_text::line;
use crate::request::parameters::query::{DURATION, RECORDS, SALT};
use crate::request::parameters::sets;
use crate::request::response_headers::KvHeaders;
use record::{PendingRecord, op};
use tetrarch_runtime::limits::TRACE_RECORDS_MAX;
use tetrarch_runtime::{Env, Instant};
use tetrarch_service::Outcome;
use tetrarch_wire::{
    NDJSON, TRACE_PER_KEY, TRACE_VERSION, TraceEnd, TraceHead, TraceMissed, TraceRecord,
};

pub(crate) use keys::KeyTrace;
pub(crate) use record::{FinishedRecord, RequestOrigin};

/// The number of recordings in this process.
static RUNNING: AtomicUsize = AtomicUsize::new(0);

/// Returns whether anything is recorded in this process.
pub(crate) fn is_on() -> bool {
    RUNNING.load(Ordering::Relaxed) > 0
}

/// The recordings of one HTTP server.
#[derive(Clone, Debug, Default)]
pub(crate) struct TraceRecorder(Arc<Mutex<Vec<Arc<Recording>>>>);

/// A recording.
#[derive(Debug)]
struct Recording {
    namespace: String,
    began: Instant,
    salt: Option<u64>,
    is_per_key: bool,
    queue: mpsc::Sender<TraceRecord>,
    /// Requests that did not fit into the queue and are not reported in the stream yet.
    missed: AtomicU64,
}

/// A request in progress that at least one recording includes.
#[derive(Debug)]
pub(crate) struct TracedRequest {
    record: PendingRecord,
    recordings: Vec<Arc<Recording>>,
    keys: Option<KeyTrace>,
}

impl TraceRecorder {
    /// Begins to observe a request; returns `None` if no recording includes it.
    pub(crate) fn observe_request(
        &self,
        route: &str,
        request: &mut Request,
    ) -> Option<TracedRequest> {
        // Only the listener of etcd's API knows its namespace, and has begun the trace.
        if let keys @ Some(_) = request.extensions().get::<KeyTrace>().cloned() {
            return Some(TracedRequest {
                record: PendingRecord::of("etcd", request),
                recordings: Vec::new(),
                keys,
            });
        }
        let op = op(route, request.method())?;
        let namespace = namespace_path(request.uri().path()).ok()?;
        let (recordings, keys) = (self.recordings(&namespace, false), self.key_trace(&namespace));
        match &keys {
            Some(keys) if op == "txn" => drop(request.extensions_mut().insert(keys.clone())),
            Some(keys) => keys.add_target(op, request.uri()),
            None if recordings.is_empty() => return None,
            None => {}
        }
        Some(TracedRequest { record: PendingRecord::of(op, request), recordings, keys })
    }

    /// Begins to collect the keys of a request; returns `None` if no recording needs them.
    pub(crate) fn key_trace(&self, namespace: &str) -> Option<KeyTrace> {
        KeyTrace::new(self.recordings(namespace, true))
    }

    /// Adds lines of a batch, which may be older than the recordings.
    pub(crate) fn add_lines(
        &self,
        namespace: &str,
        lines: &[FinishedRecord],
        span: (Instant, Instant),
    ) {
        let recordings = self.recordings(namespace, true);
        lines.iter().for_each(|line| line.add_to(&recordings, span));
    }

    fn recordings(&self, namespace: &str, is_per_key: bool) -> Vec<Arc<Recording>> {
        if !is_on() {
            return Vec::new();
        }
        let all = self.0.lock();
        all.iter()
            .filter(|one| one.namespace == namespace && one.is_per_key == is_per_key)
            .cloned()
            .collect()
    }

    /// Begins a recording; returns `None` if the maximum number is running.
    fn begin(&self, recording: Recording) -> Option<RecordingGuard> {
        let mut all = self.0.lock();
        if all.len() >= TRACES_MAX {
            return None;
        }
        let recording = Arc::new(recording);
        all.push(Arc::clone(&recording));
        RUNNING.fetch_add(1, Ordering::Relaxed);
        Some(RecordingGuard { recording, all: self.clone() })
    }
}

impl TracedRequest {
    /// Adds the answered request to the recordings.
    pub(crate) fn answered(self, response: &Response, outcome: Outcome, span: (Instant, Instant)) {
        let answered = self.record.answered(response, outcome);
        answered.add_to(&self.recordings, span);
        if let Some(keys) = self.keys {
            keys.answered(answered, span);
        }
    }
}

/// Keeps a recording running until it is dropped.
#[derive(Debug)]
struct RecordingGuard {
    recording: Arc<Recording>,
    all: TraceRecorder,
}

impl Drop for RecordingGuard {
    fn drop(&mut self) {
        self.all.0.lock().retain(|one| !Arc::ptr_eq(one, &self.recording));
        RUNNING.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Records the requests to a namespace at this node.
///
/// Returns one line for each answered request about the namespace's keys: the operation, the
/// client, the time, the condition, the size and the result. Values are never recorded.
///
/// With `Prefer: per-key`, it returns one line for each key instead, also of transactions, batches and etcd's API
/// (`op` is `etcd`). A range has the `kind` `range`, and its prefix as `key`.
#[cfg_attr(test, utoipa::path(
    get,
    path = "/v1/ns/{ns}/trace",
    operation_id = "trace",
    tag = "operations",
    responses((status = 200, description = "A first line, one line per request, a final line",
        content((TraceRecord = "application/x-ndjson"))))
))]
pub(crate) async fn trace(
    state: &ApiState,
    request_ctx: &RequestContext,
    request: Request,
) -> Result<Response, HttpError> {
    let (parts, _) = request.into_parts();
    let namespace = namespace_path(parts.uri.path())?;
    let query = Query::of(parts.uri.query(), sets::TRACE.names())?;
    let duration = query.get(&DURATION)?.unwrap_or(TRACE_TIME_DEFAULT);
    let max = query.get(&RECORDS)?.unwrap_or(TRACE_RECORDS_MAX);
    if duration > TRACE_TIME_MAX || !(1..=TRACE_RECORDS_MAX).contains(&max) {
        let hours = TRACE_TIME_MAX.as_secs() / 3_600;
        let detail = format!("a trace has at most {hours}h and {TRACE_RECORDS_MAX} records");
        return Err(HttpError::invalid(detail));
    }
    let salt = query.get(&SALT)?.map(|salt| xxh3_64(salt.as_bytes()));
    state.service.check_namespace_exists(&namespace, &request_ctx.context()).await?;
    let env = state.service.env();
    let (queue, receiver) = mpsc::channel(TRACE_QUEUE_RECORDS);
    let head = TraceHead {
        trace: TRACE_VERSION,
        namespace: namespace.clone(),
        node: Some(state.service.node().0),
        began_ms: env.clock.wall_ms(),
        hashed: salt.is_some(),
        ..TraceHead::default()
    };
    let began = env.clock.now();
    let missed = AtomicU64::new(0);
    let is_per_key = parts.headers.get_all("prefer").iter().any(|value| value == TRACE_PER_KEY);
    let recording = Recording { namespace, began, salt, is_per_key, queue, missed };
    let guard = state.traces.begin(recording);
    let guard = guard.ok_or_else(|| {
        HttpError::overloaded("this node is at its limit of concurrent recordings")
    })?;
    let lines = lines(head, guard, receiver, TokioInstant::now() + duration, max, env.clone());
    let mut response = Response::new(Body::from_stream(lines));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(NDJSON));
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
    if is_per_key {
        headers.insert("preference-applied", HeaderValue::from_static(TRACE_PER_KEY));
    }
    KvHeaders::default().insert_headers(headers, state, request_ctx);
    Ok(response)
}

fn lines(
    head: TraceHead,
    guard: RecordingGuard,
    mut receiver: mpsc::Receiver<TraceRecord>,
    until: TokioInstant,
    max: u64,
    env: Env,
) -> impl futures_util::Stream<Item = Result<Bytes, !>> {
    async_stream::stream! {
        let mut text = Vec::new();
        line(&mut text, &head);
        yield Ok(Bytes::from(text));
        let (mut records, mut missed) = (0, 0);
        let end = loop {
            if records >= max {
                break "records";
            }
            let tick = until.min(TokioInstant::now() + TRACE_TICK);
            let record = tokio::select! {
                biased;
                () = env.tasks.waits_ended() => break "stopping",
                record = receiver.recv() => record,
                () = sleep_until(tick) => {
                    if TokioInstant::now() >= until {
                        break "time";
                    }
                    // The empty line shows the client that the recording goes on, and this node
                    // whether the client is there.
                    yield Ok(Bytes::from_static(b"\n"));
                    continue;
                }
            };
            let mut text = Vec::new();
            let gap = guard.recording.missed.swap(0, Ordering::Relaxed);
            if gap > 0 {
                missed += gap;
                line(&mut text, &TraceMissed { missed: gap });
            }
            // Send all waiting records together, so that a busy namespace does not need a packet
            // per line.
            let mut next = record;
            while let Some(record) = next {
                line(&mut text, &record);
                records += 1;
                let capacity_left = records < max && text.len() < CHUNK_BYTES;
                next = capacity_left.then(|| receiver.try_recv().ok()).flatten();
            }
            yield Ok(Bytes::from(text));
            if TokioInstant::now() >= until {
                break "time";
            }
        };
        if records < max {
            missed += receiver.len() as u64;
        }
        missed += guard.recording.missed.swap(0, Ordering::Relaxed);
        let mut text = Vec::new();
        line(&mut text, &TraceEnd { end: end.to_owned(), records, missed });
        drop(guard);
        yield Ok(Bytes::from(text));
    }
}

/// Maximum number of bytes of records that are sent together.
const CHUNK_BYTES: usize = 64 * 1024;
