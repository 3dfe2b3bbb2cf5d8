//! The progress of one record of an import, a key and its value, through the operations that write it.

use std::collections::VecDeque;

use crate::limits::IMPORT_RESTARTS_MAX;
use crate::record_ops::{Action, is_addition};
use crate::records::Record;
use tetrarch_client::BatchOp;
use tetrarch_wire::Outcome;

/// The error code of a node that lacks the earlier writes.
const SESSION_BEHIND: &str = "session_behind";

/// A record that is being written.
#[derive(Debug)]
pub(super) struct RecordWrite {
    pub(super) record: Record,
    pub(super) action: Action,
    /// The operations that were not acknowledged yet.
    pub(super) ops: VecDeque<BatchOp>,
    pub(super) has_several_ops: bool,
    /// Whether an operation was acknowledged.
    pub(super) has_begun: bool,
    /// Whether its operations replace a put that was too large.
    pub(super) is_fallback: bool,
    /// How often an operation was put back, to be sent again once the earlier requests are settled. It may have taken
    /// effect before.
    pub(super) restarts: u32,
}

impl RecordWrite {
    pub(super) fn new(record: Record, action: Action, ops: Vec<BatchOp>) -> Self {
        let has_several_ops = ops.len() > 1;
        Self {
            record,
            action,
            ops: ops.into(),
            has_several_ops,
            has_begun: false,
            is_fallback: false,
            restarts: 0,
        }
    }

    /// Replaces its put, which was too large, by these operations.
    pub(super) fn with_fallback(self, ops: VecDeque<BatchOp>) -> Self {
        Self { ops, has_several_ops: true, is_fallback: true, ..self }
    }

    /// Whether its next operation is the first of several, and so leaves the key incomplete.
    pub(super) const fn is_beginning(&self) -> bool {
        self.has_several_ops && !self.has_begun
    }

    /// Whether none of its operations can have had an effect.
    pub(super) const fn is_untouched(&self) -> bool {
        !self.has_begun && self.restarts == 0
    }

    /// Whether the import may have written its key before.
    pub(super) const fn follows_write(&self) -> bool {
        self.record.has_earlier || self.record.is_in_journal || !self.is_untouched()
    }

    pub(super) const fn may_restart(&self) -> bool {
        self.restarts < IMPORT_RESTARTS_MAX
    }

    /// Whether its operation has failed because only a failed node has the earlier writes, and may be sent again.
    pub(super) fn restarts_after(&self, code: Option<&str>, outcome: Outcome) -> bool {
        let may_count_twice =
            outcome == Outcome::Unknown && self.ops.front().is_some_and(is_addition);
        code == Some(SESSION_BEHIND) && self.may_restart() && !may_count_twice
    }
}
