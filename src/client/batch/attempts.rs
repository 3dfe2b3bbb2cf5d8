//! The results of one batch request over all its tries, and which operations must be sent again.
//!
//! Promises: an operation that a try may have executed keeps the outcome `unknown` until a node settles it.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use serde::Deserialize;

use super::missing::Missing;
use super::{BatchOp, BatchResult};
use crate::ClientError;
use crate::call::Repeat;
use crate::error::{OVERLOADED, STORED_REFUSALS, may_be_unstored};
use crate::retry::Answer;
use tetrarch_wire::{BatchEnd, Outcome};

/// A line of a batch response.
#[derive(Deserialize)]
#[serde(untagged)]
enum Line {
    End(BatchEnd),
    Result(BatchResult),
}

/// The operations that share an idempotency key, and their results so far.
pub(super) struct Attempts<'a> {
    ops: &'a [BatchOp],
    /// The operations as JSON.
    lines: Vec<Vec<u8>>,
    pub(super) results: Vec<Option<BatchResult>>,
    pub(super) repeat: Repeat,
    /// The first endpoint at which an operation without a final result may have taken effect; empty if it is
    /// not known which one.
    pub(super) tried_at: Option<String>,
    /// All such endpoints that are known.
    pub(super) unknown_at: BTreeSet<String>,
}

impl<'a> Attempts<'a> {
    pub(super) fn new(ops: &'a [BatchOp], repeat: Repeat) -> Self {
        let line = |op| serde_json::to_vec(op).expect("operations are plain JSON");
        let (lines, results) = ops.iter().map(|op| (line(op), None)).unzip();
        Self { ops, lines, results, repeat, tried_at: None, unknown_at: BTreeSet::new() }
    }

    /// Returns the operations from `start` on that fit into `bytes_max`, at least one, and their bytes. Those with
    /// a final result are not sent, and have none.
    pub(super) fn part(&self, start: usize, bytes_max: usize) -> (Range<usize>, usize) {
        let (mut part, mut bytes) = (start..start, 0);
        for line in self.lines.iter().skip(start) {
            if self.is_open(part.end) {
                if bytes > 0 && bytes + line.len() > bytes_max {
                    break;
                }
                bytes += line.len();
            }
            part.end += 1;
        }
        (part, bytes)
    }

    /// Whether an operation has no final result yet.
    pub(super) fn is_open(&self, at: usize) -> bool {
        let result = self.results.get(at).and_then(Option::as_ref);
        result.is_none_or(|result| !is_final(result, &self.repeat))
    }

    /// Returns for each operation of a part that must be sent again its error, if it has one.
    pub(super) fn causes(&self, part: &Range<usize>) -> impl Iterator<Item = Option<ClientError>> {
        let open = part.clone().filter(|at| self.is_open(*at));
        open.map(|at| ClientError::of_line(self.results.get(at)?.as_ref()?))
    }

    /// Returns the outcomes of the operations of a part that have a result.
    pub(super) fn outcomes(&self, part: &Range<usize>) -> impl Iterator<Item = Outcome> {
        self.results.get(part.clone()).into_iter().flatten().flatten().map(|result| result.outcome)
    }

    /// Whether an operation from `start` on must be sent again, and has an unknown outcome.
    pub(super) fn has_unknown(&self, start: usize) -> bool {
        let mut results = self.results.iter().skip(start).flatten();
        results.any(|it| it.outcome == Outcome::Unknown && !is_final(it, &self.repeat))
    }

    /// Records the last line of a response. Returns the reason if the server stopped reading for a cause that a retry
    /// does not change.
    pub(super) fn take_end(&mut self, part: &Range<usize>, end: BatchEnd) -> Option<String> {
        let code = end.code?;
        let detail = end.detail.unwrap_or_else(|| code.clone());
        if code == OVERLOADED {
            self.fill(part, &Missing::not_applied(&ClientError::not_applied(503, &code, &detail)));
        }
        (!matches!(&*code, "unavailable" | OVERLOADED | "undetermined" | "internal"))
            .then_some(detail)
    }

    /// Returns the writes of a part that have no final result yet.
    pub(super) fn open_writes(&self, part: &Range<usize>) -> Vec<usize> {
        let is_write = |line: &BatchOp| line.op.get.is_none() && line.op.get64.is_none();
        part.clone()
            .filter(|at| self.is_open(*at) && self.ops.get(*at).is_some_and(is_write))
            .collect()
    }

    /// Whether a patch of a part has no final result yet.
    pub(super) fn has_patch(&self, part: &Range<usize>) -> bool {
        let is_patch = |line: &BatchOp| line.op.patch.is_some() || line.op.patch64.is_some();
        part.clone().any(|at| self.is_open(at) && self.ops.get(at).is_some_and(is_patch))
    }

    /// Whether an operation of a part has no final result, and may have taken effect.
    pub(super) fn is_unsettled(&self, part: &Range<usize>) -> bool {
        let is_refused = |result: &BatchResult| result.outcome == Outcome::NotApplied;
        let result = |at: usize| self.results.get(at).and_then(Option::as_ref);
        part.clone().any(|at| self.is_open(at) && !result(at).is_some_and(is_refused))
    }

    /// The body with the operations of a part that have no final result yet. An empty line stands for
    /// every other one, since the server identifies an operation by its line number.
    pub(super) fn body(&self, part: &Range<usize>) -> Bytes {
        let mut body = Vec::new();
        for (at, line) in self.lines.iter().enumerate() {
            if part.contains(&at) && self.is_open(at) {
                body.extend_from_slice(line);
            }
            body.push(b'\n');
        }
        body.into()
    }

    /// Records that the request with a part has failed. Unless it certainly had no effect, it may
    /// have made the operations that it had, whatever their earlier results say.
    pub(super) fn record_failure(&mut self, part: &Range<usize>, error: &ClientError) {
        if error.outcome() != Outcome::NotApplied {
            self.record_unknown(part);
            self.tried_at.get_or_insert_default();
        }
    }

    /// Records that a request may have made the operations of a part that have no final result.
    pub(super) fn record_unknown(&mut self, part: &Range<usize>) {
        for result in self.results.get_mut(part.clone()).unwrap_or_default() {
            result.take_if(|result| !is_final(result, &self.repeat));
        }
        self.fill(part, &Missing::UNKNOWN);
    }

    /// Gives the operations of a part that have no result this one.
    pub(super) fn fill(&mut self, part: &Range<usize>, missing: &Missing) {
        let numbered = (1_u64..).zip(self.ops).zip(&mut self.results);
        for ((n, op), result) in numbered.take(part.end).skip(part.start) {
            result.get_or_insert_with(|| missing.result(n, op));
        }
    }
}

/// Whether a result is final: a retry would not change it, or might make the operation twice.
fn is_final(result: &BatchResult, repeat: &Repeat) -> bool {
    let is_risky = *repeat == Repeat::IfSure && result.outcome != Outcome::NotApplied;
    !is_transient(result.status) || is_risky
}

pub(super) fn is_transient(status: u16) -> bool {
    status != 408 && ClientError::is_retryable_status(status)
}

/// Whether an operation was refused before its group decided. That proves nothing about an earlier try.
fn is_turned_away(result: &BatchResult) -> bool {
    let is_not_stored = result.code.as_deref().is_some_and(|code| {
        !STORED_REFUSALS.contains(&code) || (!result.replayed && may_be_unstored(code, "", false))
    });
    result.outcome == Outcome::NotApplied && (is_transient(result.status) || is_not_stored)
}

/// Copies the results of a response. Returns its last line.
/// Operations stay in `unanswered` only if the response was cut short, as a
/// proxy may do without an error: they may have taken effect.
pub(super) fn take(
    answer: &Answer,
    results: &mut [Option<BatchResult>],
    unanswered: &mut BTreeSet<usize>,
) -> Option<BatchEnd> {
    let mut last = None;
    for line in answer.body.split(|byte| *byte == b'\n') {
        match serde_json::from_slice::<Line>(line) {
            Ok(Line::Result(result)) => {
                let at = result.n.checked_sub(1).and_then(|at| usize::try_from(at).ok());
                let Some((at, slot)) = at.and_then(|at| Some((at, results.get_mut(at)?))) else {
                    continue;
                };
                unanswered.remove(&at);
                let was_unknown = slot.as_ref().is_some_and(|old| old.outcome == Outcome::Unknown);
                let outcome = if was_unknown && is_turned_away(&result) {
                    Outcome::Unknown
                } else {
                    result.outcome
                };
                *slot = Some(BatchResult { outcome, ..result });
            }
            Ok(Line::End(summary)) => {
                unanswered.clear();
                last = Some(summary);
            }
            // The last line, or a line type of a later release.
            Err(_) => {}
        }
    }
    last
}
