//! The recordings with one record for each key of a request, which `tetrarch kv top` reads.
//!
//! Promises: a request has one record for each distinct key or range that it names, with an equal share of its bytes.
//! One that fails before its keys are known has a record without a key. One without a response counts as missed.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use axum::http::Uri;
use axum::response::Response;
use hyper::body::{Frame, SizeHint};
use parking_lot::Mutex;

use super::Recording;
use super::record::FinishedRecord;
use crate::request::key_selection::key_of;
use crate::request::parameters::query::{KEY, KEY64, PREFIX, PREFIX64};
use crate::request::parse::{Query, lock_of};
use tetrarch_model::end_of_prefix;
use tetrarch_model::etcd::Span;
use tetrarch_runtime::Instant;
use tetrarch_wire::TRACE_RANGE;

/// Collects the keys of a request, and records them when its last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct KeyTrace(Arc<Mutex<Collected>>);

#[derive(Debug)]
struct Collected {
    recordings: Vec<Arc<Recording>>,
    /// Each key, and whether it is the prefix of a range.
    keys: BTreeSet<(Bytes, bool)>,
    answered: Option<(FinishedRecord, (Instant, Instant))>,
    /// The bytes of the response, if they are counted while it is sent.
    sent: Option<u64>,
}

impl KeyTrace {
    /// Returns `None` if there is no recording.
    pub(super) fn new(recordings: Vec<Arc<Recording>>) -> Option<Self> {
        let collected = Collected { recordings, keys: BTreeSet::new(), answered: None, sent: None };
        (!collected.recordings.is_empty()).then(|| Self(Arc::new(Mutex::new(collected))))
    }

    /// Adds a key, or the prefix of a range.
    pub(crate) fn add(&self, key: &[u8], is_range: bool) {
        // A copy, since the key may share the memory of a large request.
        self.0.lock().keys.insert((Bytes::copy_from_slice(key), is_range));
    }

    /// Adds the key, prefix or lock that a request of the native API has in its URL.
    pub(super) fn add_target(&self, op: &str, uri: &Uri) {
        let query = Query::any(uri.query());
        let target = match op {
            "batch" | "txn" => None,
            "lock" => lock_of(uri).ok().map(|(_, name)| (name.into(), false)),
            "list" | "delete-prefix" | "watch" => match query.either(&KEY, &KEY64) {
                Ok(Some(key)) => Some((key, false)),
                _ => query.either(&PREFIX, &PREFIX64).ok().map(|it| (it.unwrap_or_default(), true)),
            },
            _ => key_of(uri).ok().map(|(_, key)| (key, false)),
        };
        if let Some((key, is_range)) = target {
            self.add(&key, is_range);
        }
    }

    /// Adds a key of etcd's API, or the prefix that all keys of a range have.
    pub(crate) fn add_span(&self, span: &Span) {
        if span.is_single() {
            return self.add(&span.from, false);
        }
        let to = span.to.as_deref().unwrap_or_default();
        let common = span.from.iter().zip(to).take_while(|(from, to)| from == to).count();
        let whole = span.from.get(..=common).filter(|prefix| end_of_prefix(prefix) == span.to);
        self.add(whole.or(span.from.get(..common)).unwrap_or_default(), true);
    }

    pub(super) fn answered(&self, record: FinishedRecord, span: (Instant, Instant)) {
        self.0.lock().answered = Some((record, span));
    }

    /// Counts the bytes of a response while it is sent. The records follow at its end.
    pub(crate) fn count(self, response: Response) -> Response {
        response.map(|body| Body::new(CountedBody(body, self)))
    }
}

impl Drop for Collected {
    fn drop(&mut self) {
        let Some((mut one, span)) = self.answered.take() else {
            for recording in &self.recordings {
                recording.missed.fetch_add(self.keys.len() as u64, Ordering::Relaxed);
            }
            return;
        };
        let count = self.keys.len().max(1) as u64;
        one.record.bytes /= count;
        one.record.answer_bytes = self.sent.or(one.record.answer_bytes).map(|bytes| bytes / count);
        if self.keys.is_empty() && one.record.status >= 400 {
            one.add_to(&self.recordings, span);
        }
        for (key, is_range) in std::mem::take(&mut self.keys) {
            (one.key, one.record.kind) = (Some(key), is_range.then(|| TRACE_RANGE.to_owned()));
            one.add_to(&self.recordings, span);
        }
    }
}

struct CountedBody(Body, KeyTrace);

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Self(body, KeyTrace(collected)) = &mut *self;
        Pin::new(body).poll_frame(context).map_ok(|frame| {
            *collected.lock().sent.get_or_insert(0) +=
                frame.data_ref().map_or(0, Bytes::len) as u64;
            frame
        })
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
