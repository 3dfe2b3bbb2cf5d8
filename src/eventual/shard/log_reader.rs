//! Reads the log of a shard: operations for other replicas, and recorded losses.
//!
//! Promises: a record that takes several entries is returned whole, and the next call begins at the first
//! entry of a record. Records that a crash or a trim has cut short are skipped.

use bytes::Bytes;

use super::Shard;
use super::open::RecordAssembler;
use super::types::{LogPage, LogUnavailable, LoggedOp, LossesSince, ReadError};
use tetrarch_model::eventual::{Record, dot_of, encode_op, is_piece};

impl Shard {
    /// Returns the applied operations of the log from an entry on.
    ///
    /// # Errors
    ///
    /// [`LogUnavailable::Trimmed`] when the log begins later.
    pub fn read_ops(&self, from: u64, bytes_max: usize) -> Result<LogPage, LogUnavailable> {
        let mut logged = LogPage { ops: Vec::new(), next: from };
        let (mut pieces, mut next) = (RecordAssembler::default(), from);
        loop {
            let entries = self.entries(next, bytes_max)?;
            let is_end = entries.is_empty();
            for (index, bytes) in entries {
                next = index + 1;
                if let Some(Record::Op(op)) = pieces.take_piece(&bytes)? {
                    let (dot, bytes) = (op.dot, encode_op(&op));
                    logged.ops.push(LoggedOp { index, dot, bytes });
                } else if let Some(dot) = dot_of(&bytes) {
                    logged.ops.push(LoggedOp { index, dot, bytes });
                }
                if pieces.is_empty() {
                    logged.next = next;
                }
            }
            // The next call begins at the first entry of a record.
            if pieces.is_empty() || is_end {
                return Ok(logged);
            }
        }
    }

    /// Returns the losses that were recorded from a log entry on. Blocks. The next call continues
    /// at the first entry of a record, which may span several.
    ///
    /// # Errors
    ///
    /// [`LogUnavailable::Trimmed`] when the log begins later.
    pub fn lost_since(&self, from: u64, bytes_max: usize) -> Result<LossesSince, LogUnavailable> {
        let mut since = LossesSince { records: Vec::new(), next: from };
        let (mut pieces, mut next) = (RecordAssembler::default(), from);
        loop {
            let entries = self.entries(next, bytes_max)?;
            if entries.is_empty() {
                return Ok(since);
            }
            for (index, bytes) in entries {
                next = index + 1;
                let whole = pieces.take_piece(&bytes)?;
                let record = match dot_of(&bytes) {
                    None if !is_piece(&bytes) => {
                        Some(Record::decode(&bytes).map_err(ReadError::from)?)
                    }
                    _ => whole,
                };
                if pieces.is_empty() {
                    since.next = next;
                }
                match record {
                    Some(Record::Final(lost)) => since.records.extend(lost),
                    Some(Record::Merge(merge)) => since.records.extend(merge.lost),
                    _ => {}
                }
            }
            if pieces.is_empty() {
                return Ok(since);
            }
        }
    }

    pub(super) fn entries(
        &self,
        from: u64,
        bytes_max: usize,
    ) -> Result<Vec<(u64, Bytes)>, LogUnavailable> {
        let tail = self.log_tail();
        if from <= self.base().index {
            return Err(LogUnavailable::Trimmed);
        }
        let group = self.inner.shard_rows.group;
        let entries = self.inner.log.read(group, from, tail.saturating_add(1), bytes_max);
        let entries = entries.map_err(ReadError::from)?;
        if let Some(last) = entries.last() {
            assert!(
                last.index <= tail,
                "the entry {} is read, and {tail} is the last visible one",
                last.index
            );
        }
        // The log may have been trimmed meanwhile; what was read would begin too late.
        if from <= self.base().index || entries.first().is_some_and(|first| first.index != from) {
            return Err(LogUnavailable::Trimmed);
        }
        Ok(entries.into_iter().map(|entry| (entry.index, entry.bytes)).collect())
    }
}
