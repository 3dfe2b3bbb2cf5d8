//! The results of a batch as lines, each with the status that its operation would have had alone.

use std::collections::{BTreeSet, VecDeque};

use axum::http::StatusCode;
use bytes::Bytes;

use super::lines::{ParsedLine, ParsedOp};
use crate::request::error::{HttpError, short_detail, status, wire_outcome};
use crate::request::json_text::{JsonText, Pieces};
use crate::request::key_selection::text_or_64;
use crate::request::parse::etag;
use crate::request::trace::FinishedRecord;
use tetrarch_model::{KeyReply, Row};
use tetrarch_service::memory::Reservation;
use tetrarch_service::{BatchOpResult, EntityTag, ErrorCode, ErrorKind, Outcome, ServiceError};
use tetrarch_wire::{self as wire, BatchResult};

/// The results of a chunk, as the lines of the response.
#[derive(Debug, Default)]
pub(super) struct ChunkResults {
    pub(super) parts: VecDeque<Part>,
    pub(super) totals: Totals,
    pub(super) traced: Vec<FinishedRecord>,
}

/// Consecutive results, or the place of one that is missing.
#[derive(Debug)]
pub(super) enum Part {
    Text(Pieces),
    /// A read whose value did not fit into the memory of the chunk.
    Dropped(DroppedRead),
}

/// A read that must be repeated.
#[derive(Debug)]
pub(super) struct DroppedRead {
    pub(super) number: u64,
    pub(super) id: Option<String>,
    pub(super) key: Bytes,
}

/// Sums over results.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    /// The number of results.
    pub(super) ops: u64,
    /// The number of results that are errors.
    pub(super) failed: u64,
    /// The number of reads.
    pub(super) reads: usize,
    /// The length of their values.
    pub(super) read_bytes: usize,
}

impl Totals {
    fn count(&mut self, result: &BatchResult, is_read: bool) {
        self.ops += 1;
        self.failed += u64::from(result.status >= 400);
        if is_read {
            self.reads += 1;
            self.read_bytes += value_bytes(result);
        }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.ops += other.ops;
        self.failed += other.failed;
        self.reads += other.reads;
        self.read_bytes += other.read_bytes;
    }
}

fn value_bytes(result: &BatchResult) -> usize {
    let siblings = result.siblings.iter().flatten().flat_map(|it| [&it.value, &it.value64]);
    let values = [&result.value, &result.value64].into_iter().chain(siblings);
    values.flatten().map(String::len).sum()
}

/// A line whose operation is being executed, or that was refused.
#[derive(Debug)]
pub(super) struct WaitingLine {
    number: u64,
    id: Option<String>,
    refusal: Option<Box<HttpError>>,
    /// The key, if the line reads it.
    read: Option<Bytes>,
    traced: Option<Box<(Bytes, usize)>>,
}

/// Separates the operations of the lines from what their results need. `convert` returns the
/// operation as the coordinator takes it.
pub(super) fn divide<Op>(
    lines: Vec<ParsedLine>,
    convert: impl Fn(u64, ParsedOp) -> Option<Op>,
) -> (Vec<WaitingLine>, Vec<Op>) {
    let mut ops = Vec::with_capacity(lines.len());
    let waiting = |ParsedLine { number, id, step, traced }: ParsedLine| {
        let read = step.as_ref().ok().filter(|op| op.is_read()).map(|op| op.key().clone());
        let step = step.map(|op| ops.extend(convert(number, op)));
        WaitingLine { number, id, refusal: step.err().map(Box::new), read, traced }
    };
    let waiting = lines.into_iter().map(waiting).collect();
    (waiting, ops)
}

/// Returns the results of the given lines, whose text takes its memory from the reservation. Lines
/// that were not refused take the coordinator's results in order.
pub(super) fn all<T>(
    lines: Vec<WaitingLine>,
    done: Vec<T>,
    dropped: &BTreeSet<u64>,
    memory: &mut Reservation,
    convert: impl Fn(u64, T) -> BatchResult,
) -> ChunkResults {
    let mut text =
        JsonText::with_capacity(if dropped.is_empty() { RESULT_BYTES * lines.len() } else { 0 });
    let mut results = ChunkResults::default();
    let mut done = done.into_iter();
    for WaitingLine { number, id, refusal, read, traced } in lines {
        let mut result = match refusal {
            Some(error) => BatchResult {
                outcome: wire_outcome(error.outcome),
                replayed: error.kv_headers.replayed,
                ..failed(number, error.code, error.detail)
            },
            None => match done.next() {
                Some(done) => convert(number, done),
                None => {
                    let reason = "the coordinator returned too few results".to_owned();
                    refused(number, &ServiceError::from(ErrorKind::Internal { reason }))
                }
            },
        };
        match read {
            Some(key) if dropped.contains(&number) => {
                if !text.is_empty() {
                    results.parts.push_back(Part::Text(std::mem::take(&mut text).held(memory)));
                }
                results.parts.push_back(Part::Dropped(DroppedRead { number, id, key }));
            }
            read => {
                result.id = id;
                results.totals.count(&result, read.is_some());
                results.traced.extend(
                    traced
                        .map(|line| FinishedRecord::of_line(*line, &result, value_bytes(&result))),
                );
                text.line(&result);
            }
        }
    }
    if !text.is_empty() {
        results.parts.push_back(Part::Text(text.held(memory)));
    }
    results
}

/// Returns the result of a line that has an error and had no effect.
pub(crate) fn failed(number: u64, code: ErrorCode, detail: String) -> BatchResult {
    BatchResult {
        code: Some(code.as_str().to_owned()),
        detail: Some(short_detail(detail)),
        ..empty(number, status(code))
    }
}

/// The usual length of the result of a put.
const RESULT_BYTES: usize = 96;

/// Returns a result that has only a status.
pub(crate) fn empty(n: u64, status: StatusCode) -> BatchResult {
    let outcome =
        if status.is_success() { wire::Outcome::Applied } else { wire::Outcome::NotApplied };
    BatchResult {
        id: None,
        n,
        status: status.as_u16(),
        outcome,
        etag: None,
        revision: None,
        code: None,
        detail: None,
        value: None,
        value64: None,
        siblings: None,
        receipt: None,
        context: None,
        replayed: false,
    }
}

/// Returns the result of an operation that a group executed.
pub(super) fn success(number: u64, done: BatchOpResult) -> BatchResult {
    let BatchOpResult { reply, tag_group: group, replayed, .. } = done;
    let tag = |at| Some(etag::text(EntityTag { group, at }));
    let result = match reply {
        KeyReply::Put { created, at, revision, .. } => {
            let status = if created { StatusCode::CREATED } else { StatusCode::NO_CONTENT };
            BatchResult { etag: tag(at), revision: Some(revision), ..empty(number, status) }
        }
        KeyReply::Deleted { existed: true, revision, .. } => {
            BatchResult { revision: Some(revision), ..empty(number, StatusCode::NO_CONTENT) }
        }
        KeyReply::Patched { at, revision, row, .. } => {
            let result_with_value = result_with_value(number, &row);
            BatchResult { etag: tag(at), revision: Some(revision), ..result_with_value }
        }
        KeyReply::Found(Some(row)) => {
            let result_with_value = result_with_value(number, &row);
            BatchResult {
                etag: tag(row.write_index),
                revision: Some(row.revision),
                ..result_with_value
            }
        }
        KeyReply::Deleted { existed: false, .. } | KeyReply::Found(None) => {
            failed(number, ErrorCode::KeyNotFound, "the key does not exist".to_owned())
        }
        // The coordinator returns these two as errors.
        KeyReply::PreconditionFailed { .. } | KeyReply::Rejected(_) => {
            empty(number, StatusCode::CONFLICT)
        }
    };
    BatchResult { replayed, ..result }
}

fn result_with_value(number: u64, row: &Row) -> BatchResult {
    let (value, value64) = text_or_64(&row.value);
    BatchResult { value, value64, ..empty(number, StatusCode::OK) }
}

/// Returns the result of an operation that failed.
pub(crate) fn refused(number: u64, error: &ServiceError) -> BatchResult {
    let tag = match &error.kind {
        ErrorKind::PreconditionFailed { tag, .. } => tag.map(etag::text),
        _ => None,
    };
    let is_internal = matches!(error.kind, ErrorKind::Internal { .. });
    let detail =
        if is_internal { "the cause is in the node's log".to_owned() } else { error.to_string() };
    let outcome: Outcome = error.outcome();
    BatchResult {
        etag: tag,
        outcome: wire_outcome(outcome),
        replayed: error.replayed,
        ..failed(number, error.error_code(), detail)
    }
}
