//! Records that are flushed together, their changes, and the callbacks of their commands.
//!
//! One sync serves all queued commands. Promises: records are applied and logged in the same order.
//! A record that is too long for one log entry takes several, and is valid only with the last.

use std::sync::Arc;

use bytes::Bytes;

use super::types::{ReadError, ShardStopped};
use super::write_batch::WriteBatch;
use tetrarch_model::eventual::{Record, Vector, encode_op};
use tetrarch_storage::log::Entry;

/// Splits long bytes into parts.
fn pieces(bytes: &Bytes, len: usize) -> impl Iterator<Item = Bytes> + '_ {
    (0..bytes.len()).step_by(len.max(1)).map(move |at| bytes.slice(at..(at + len).min(bytes.len())))
}

/// Called once the batch is visible, or has failed.
pub(crate) type CommitCallback = Box<dyn FnOnce(&Result<Arc<Vector>, ShardStopped>) + Send>;

/// Commands that are flushed together.
pub(crate) struct CommitBatch {
    pub(crate) writes: WriteBatch,
    pub(crate) entries: Vec<Entry>,
    /// The bytes of the entries.
    pub(crate) bytes: usize,
    pub(crate) answers: Vec<CommitCallback>,
    next: u64,
    entry_bytes_max: usize,
    pub(crate) has_ack: bool,
    /// Whether a check for final losses has finished.
    pub(crate) is_settled: bool,
}

impl CommitBatch {
    /// Creates an empty batch. Its first record becomes the log entry `next`.
    pub(crate) fn new(writes: WriteBatch, next: u64, entry_bytes_max: usize) -> Self {
        Self {
            writes,
            entries: Vec::new(),
            bytes: 0,
            answers: Vec::new(),
            next,
            entry_bytes_max,
            has_ack: false,
            is_settled: false,
        }
    }

    /// Applies a record, and adds it to the log entries.
    pub(crate) fn record(&mut self, record: &Record) -> Result<(), ReadError> {
        self.writes.apply(record)?;
        let bytes = match record {
            Record::Op(op) => encode_op(op),
            _ => record.encode(),
        };
        if bytes.len() <= self.entry_bytes_max {
            self.push(bytes);
            return Ok(());
        }
        // The other half is space for the envelope of a part.
        let pieces: Vec<Bytes> = pieces(&bytes, self.entry_bytes_max / 2).collect();
        let count = pieces.len() as u64;
        for (at, bytes) in (0..).zip(pieces) {
            self.push(Record::Piece { at, left: count - 1 - at, bytes }.encode());
        }
        Ok(())
    }

    fn push(&mut self, bytes: Bytes) {
        let max = self.entry_bytes_max;
        assert!(
            bytes.len() <= max,
            "a log entry has {} bytes, and the limit is {max}",
            bytes.len()
        );
        self.bytes += bytes.len();
        self.entries.push(Entry { index: self.next, bytes });
        self.next += 1;
    }
}
