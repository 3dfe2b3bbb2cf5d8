//! Creates the trace record of a request and its response.
//!
//! Promises: of a body only the length is recorded, and of a patch the name of its operation.
//! Nothing here delays or refuses a request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::{HeaderMap, Method, header};
use axum::response::Response;
use http_body_util::BodyExt;
use parking_lot::Mutex;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::super::parse::Query;
use super::Recording;
use crate::limits::{TRACE_PEEK_BYTES, TRACE_TAG_BYTES_MAX};
use crate::request::key_selection::{key_address, text_or_64};
use crate::request::parameters::query::READ;
use crate::request::parameters::{Names, ParameterSet, sets};
use tetrarch_runtime::Instant;
use tetrarch_service::Outcome;
use tetrarch_wire::{
    self as wire, BatchResult, JSON_PATCH, KV_CONTEXT, KV_OP, KV_RECEIPT, MERGE_PATCH, TraceRecord,
};

/// The address of the client. It is known for each connection, and attached to a request only while
/// something is recorded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestOrigin(pub(crate) SocketAddr);

/// The record of a request in progress.
#[derive(Debug)]
pub(super) struct PendingRecord {
    record: TraceRecord,
    key: Option<Bytes>,
    observed_body: Arc<ObservedBody>,
}

/// What is recorded of a request's body.
#[derive(Debug, Default)]
struct ObservedBody {
    bytes: AtomicU64,
    /// The beginning of a patch.
    head: Mutex<Vec<u8>>,
}

/// Returns the name of an operation in a trace; `None` if the route is not about keys.
pub(super) fn op(route: &str, method: &Method) -> Option<&'static str> {
    let rest = route.strip_prefix("/v1/ns/{ns}/")?;
    Some(match (rest, method) {
        ("keys/{*key}" | "key", &Method::GET) => "get",
        ("keys/{*key}" | "key", &Method::HEAD) => "head",
        ("keys/{*key}" | "key", &Method::PUT) => "put",
        ("keys/{*key}" | "key", &Method::DELETE) => "delete",
        ("keys/{*key}" | "key", &Method::PATCH) => "patch",
        ("keys", &Method::GET) => "list",
        ("keys", &Method::DELETE) => "delete-prefix",
        ("batch", _) => "batch",
        ("txn", _) => "txn",
        ("watch", _) => "watch",
        ("locks/{*name}" | "lock", _) => "lock",
        _ => return None,
    })
}

impl PendingRecord {
    /// Begins a record from the head of a request, and observes its body from now on.
    pub(super) fn of(op: &'static str, request: &mut Request) -> Self {
        let observed_body = Arc::new(ObservedBody::default());
        let headers = request.headers();
        let tag = |name: &str| headers.get(name).map(|value| short(value.as_bytes()));
        let kind =
            (op == "patch").then(|| media_type(headers)).and_then(|patch| match patch.as_str() {
                MERGE_PATCH => Some("merge"),
                JSON_PATCH => Some("json-patch"),
                _ => None,
            });
        let keeps_head = op == "patch" && media_type(headers) == KV_OP;
        let key = matches!(op, "get" | "head" | "put" | "delete" | "patch")
            .then(|| Some(key_address(request.uri(), any_key_parameter()).ok()?.key))
            .flatten();
        let read = Query::of(request.uri().query(), any_key_parameter()).ok();
        let record = TraceRecord {
            op: op.to_owned(),
            kind: kind.map(str::to_owned),
            client: request
                .extensions()
                .get::<RequestOrigin>()
                .map(|RequestOrigin(address)| address.to_string()),
            read: read.and_then(|query| query.get(&READ).ok().flatten()),
            if_match: tag(header::IF_MATCH.as_str()),
            if_none_match: tag(header::IF_NONE_MATCH.as_str()),
            context: tag(KV_CONTEXT),
            ..TraceRecord::default()
        };
        if !request.body().is_end_stream() {
            let observed = Arc::clone(&observed_body);
            let body = std::mem::take(request.body_mut());
            *request.body_mut() = Body::new(body.map_frame(move |frame| {
                if let Some(data) = frame.data_ref() {
                    observed.observe(data, keeps_head);
                }
                frame
            }));
        }
        Self { record, key, observed_body }
    }

    /// Completes the record. It is the same for all recordings, except for their own start times
    /// and hashes.
    pub(super) fn answered(mut self, response: &Response, outcome: Outcome) -> FinishedRecord {
        let record = &mut self.record;
        record.bytes = self.observed_body.bytes.load(Ordering::Relaxed);
        if record.kind.is_none() && record.op == "patch" {
            record.kind = kind_of(&self.observed_body.head.lock()).map(str::to_owned);
        }
        record.answer_bytes = response.body().size_hint().exact();
        record.status = response.status().as_u16();
        record.outcome = match outcome {
            Outcome::Applied if record.status < 400 => "applied",
            Outcome::Applied | Outcome::NotApplied => "not_applied",
            Outcome::Unknown => "unknown",
        }
        .to_owned();
        let headers = response.headers();
        let made = headers.get(KV_RECEIPT).or_else(|| headers.get(header::ETAG));
        record.made = made.map(|value| short(value.as_bytes()));
        FinishedRecord { record: self.record, key: self.key }
    }
}

/// Returns the query parameters of all requests about keys. The handler refuses those that are not
/// its own.
fn any_key_parameter() -> impl Names {
    let all =
        [sets::GET_KEY, sets::PUT_KEY, sets::DELETE_KEY, sets::PATCH_KEY, sets::SCAN, sets::WATCH];
    all.into_iter().flat_map(ParameterSet::eventual_names)
}

/// A complete record, and the key of its request.
#[derive(Clone, Debug)]
pub(crate) struct FinishedRecord {
    pub(super) record: TraceRecord,
    pub(super) key: Option<Bytes>,
}

impl FinishedRecord {
    /// Returns the record of a line of a batch, which has this key and length, and whose result has values so long.
    pub(crate) fn of_line(
        (key, bytes): (Bytes, usize),
        result: &BatchResult,
        value_bytes: usize,
    ) -> Self {
        let outcome = match result.outcome {
            wire::Outcome::Applied => "applied",
            wire::Outcome::NotApplied => "not_applied",
            wire::Outcome::Unknown => "unknown",
        };
        let record = TraceRecord {
            op: "batch".to_owned(),
            bytes: bytes as u64,
            answer_bytes: Some(value_bytes as u64),
            status: result.status,
            outcome: outcome.to_owned(),
            ..TraceRecord::default()
        };
        Self { record, key: Some(key) }
    }

    /// Adds the record to the recordings that have room, and counts it as missed in the others.
    pub(super) fn add_to(&self, recordings: &[Arc<Recording>], span: (Instant, Instant)) {
        for recording in recordings {
            if let Ok(capacity_left) = recording.queue.try_reserve() {
                capacity_left.send(self.for_recording(recording.began, span, recording.salt));
            } else {
                recording.missed.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Returns the record for one recording: with times since its start, and with hashes if it has
    /// a salt.
    fn for_recording(
        &self,
        began: Instant,
        span: (Instant, Instant),
        salt: Option<u64>,
    ) -> TraceRecord {
        let micros = |from: Instant, to: Instant| {
            u64::try_from(to.since(from).as_micros()).unwrap_or(u64::MAX)
        };
        let mut record = self.record.clone();
        record.at_us = micros(began, span.0);
        record.took_us = micros(span.0, span.1);
        let Some(salt) = salt else {
            if let Some(key) = &self.key {
                (record.key, record.key64) = text_or_64(key);
            }
            return record;
        };
        let hash = |bytes: &[u8]| format!("{:016x}", xxh3_64_with_seed(bytes, salt));
        record.key_hash = self.key.as_ref().map(|key| hash(key));
        for text in [
            &mut record.client,
            &mut record.if_match,
            &mut record.if_none_match,
            &mut record.context,
            &mut record.made,
        ] {
            *text = text.take().map(|text| if text == "*" { text } else { hash(text.as_bytes()) });
        }
        record
    }
}

impl ObservedBody {
    fn observe(&self, data: &Bytes, keeps_head: bool) {
        self.bytes.fetch_add(u64::try_from(data.len()).unwrap_or(u64::MAX), Ordering::Relaxed);
        if keeps_head {
            let mut head = self.head.lock();
            let capacity_left = TRACE_PEEK_BYTES.saturating_sub(head.len()).min(data.len());
            head.extend_from_slice(data.get(..capacity_left).unwrap_or_default());
        }
    }
}

/// Returns the media type of the body, in lower case and without parameters.
fn media_type(headers: &HeaderMap) -> String {
    let content_type = headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let content_type = content_type.and_then(|text| text.split(';').next()).unwrap_or_default();
    content_type.trim().to_ascii_lowercase()
}

/// Returns the name of a kv-op's operation: the first known name in its JSON. An amount that is not
/// written as an integer has a name of its own, since a counter refuses it.
fn kind_of(head: &[u8]) -> Option<&'static str> {
    let text = String::from_utf8_lossy(head);
    let name = text.split('"').nth(1)?;
    Some(match name {
        "add" if text.contains(['.', 'e', 'E']) => "add-fraction",
        "add" => "add",
        "max" => "max",
        "min" => "min",
        "append" => "append",
        "set_add" => "set-add",
        "set_remove" => "set-remove",
        "fields" => "fields",
        _ => return None,
    })
}

/// Returns a tag as it is, or its hash if it is long. Equal tags give equal texts.
fn short(bytes: &[u8]) -> String {
    match std::str::from_utf8(bytes) {
        Ok(text) if text.len() <= TRACE_TAG_BYTES_MAX => text.to_owned(),
        _ => format!("{:016x}", xxh3_64(bytes)),
    }
}

#[cfg(test)]
mod tests {
    use super::kind_of;

    #[test]
    fn additions_of_fractions_have_their_own_kind() {
        for (body, kind) in [
            (r#"{"add":-25}"#, "add"),
            (r#"{ "add": "25" }"#, "add"),
            (r#"{"add":0.25}"#, "add-fraction"),
            (r#"{"add":"0.25"}"#, "add-fraction"),
            (r#"{"add":25e-2}"#, "add-fraction"),
        ] {
            assert_eq!(kind_of(body.as_bytes()), Some(kind), "{body}");
        }
    }
}
