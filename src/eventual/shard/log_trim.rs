//! Trims a shard's log, by size and by age, behind a durable checkpoint.
//!
//! No other node has to agree. A reader that needs a trimmed entry receives rows instead, so a node
//! that is away for long never fills the disks of the others. Promises: a durable checkpoint
//! contains all that is trimmed, and the log start keeps the vector of the cut (rule R2).

use super::Shard;
use super::open::RecordAssembler;
use super::types::{LogStart, ReadError, decode_op};
use crate::limits::{EVENTUAL_LOG_HELD_FACTOR, EVENTUAL_TRIM_STEP_BYTES};
use tetrarch_model::eventual::{Record, dot_of, is_piece};
use tetrarch_storage::StorageError;

/// Keeps the log from being trimmed from an entry on, within limits, until it is dropped.
#[derive(Debug)]
pub(crate) struct LogHold {
    shard: Shard,
    id: u64,
}

impl Drop for LogHold {
    fn drop(&mut self) {
        self.shard.inner.log_holds.lock().remove(&self.id);
    }
}

impl Shard {
    /// Keeps all entries that come from now on. A reader that receives rows needs them afterwards.
    pub(crate) fn hold_log(&self) -> LogHold {
        let from = self.log_tail() + 1;
        let mut holds = self.inner.log_holds.lock();
        let id = holds.last_key_value().map_or(0, |(last, _)| last + 1);
        holds.insert(id, from);
        LogHold { shard: self.clone(), id }
    }

    /// Writes a checkpoint; returns false if the disk has no space for it. Blocks.
    pub(crate) fn checkpoint_if_space(&self) -> Result<bool, ReadError> {
        match self.inner.shard_rows.state.checkpoint_if_space(self.inner.shard_rows.group) {
            Err(StorageError::NoSpace { .. }) => Ok(false),
            written => Ok(written.map(|_| true)?),
        }
    }

    /// Trims the log if it has more than `bytes_max` bytes, or entries that are too old. Blocks.
    pub(crate) fn trim(&self, bytes: u64, bytes_max: u64) -> Result<(), ReadError> {
        let excess = if bytes > bytes_max { bytes - bytes_max / 4 * 3 } else { 0 };
        let held = self.inner.log_holds.lock().values().min().copied();
        let may_hold = bytes <= bytes_max.saturating_mul(EVENTUAL_LOG_HELD_FACTOR);
        let end = held.filter(|_| may_hold).unwrap_or(u64::MAX);
        let Some(mut log_start) = self.cut(excess, end)? else { return Ok(()) };
        let state = &self.inner.shard_rows.state;
        let group = self.inner.shard_rows.group;
        let covered = || state.current_checkpoint(group).map_or(0, |there| there.applied().index);
        if covered() < log_start.index && !self.checkpoint_if_space()? {
            // The entries of the last checkpoint may be what takes the space of the next one.
            let Some(earlier) = self.cut(excess, end.min(covered() + 1))? else { return Ok(()) };
            log_start = earlier;
        }
        let cut = log_start.index;
        assert!(
            cut <= covered(),
            "the log is trimmed to {cut}, its checkpoint ends at {}",
            covered()
        );
        assert!(
            cut <= self.log_tail(),
            "the log is trimmed to {cut}, and applied to {}",
            self.log_tail()
        );
        assert!(cut < end, "the log is trimmed to {cut}, and a reader holds it from {end}");
        self.inner.log_positions.lock().move_start(&log_start);
        self.inner.log.purge(group, log_start.mark(), Box::new(|_result| {}));
        Ok(())
    }

    /// Returns the new log start, before the entry `end`; `None` if nothing is to be trimmed.
    ///
    /// Only operations can have an age, and all entries before one that is too old are trimmed with it.
    /// To find out that nothing is too old, this reads up to the first entry with an age, but at most
    /// one step of others. Behind more of them only the log's size counts.
    fn cut(&self, excess: u64, end: u64) -> Result<Option<LogStart>, ReadError> {
        let (group, log, tail) = (self.inner.shard_rows.group, &self.inner.log, self.log_tail());
        let age = self.inner.log_age();
        let Some(mut next) = log.state(group).first_index else { return Ok(None) };
        let mut log_start = self.base();
        let mut vector = log_start.vector.clone();
        let (mut freed, mut is_cut, mut undecided) = (0_u64, false, 0);
        let (mut pieces, mut gathered) = (RecordAssembler::default(), 0);
        while next <= tail && undecided < EVENTUAL_TRIM_STEP_BYTES {
            // A single entry, unless much of the log is to be trimmed.
            let step = if is_cut || freed < excess { EVENTUAL_TRIM_STEP_BYTES } else { 1 };
            let entries = log.read(group, next, tail + 1, step)?;
            if entries.is_empty() {
                break;
            }
            for entry in entries {
                let mut dot = dot_of(&entry.bytes);
                let op = dot.and_then(|_| decode_op(&entry.bytes).ok());
                let mut is_old = op.and_then(|op| age.is_old(&op));
                // The log is cut only behind the last part of a record, which counts as one entry.
                match pieces.take_piece(&entry.bytes)? {
                    Some(Record::Op(op)) => (dot, is_old) = (Some(op.dot), age.is_old(&op)),
                    None if is_piece(&entry.bytes) => {
                        (gathered, next) = (gathered + entry.bytes.len() as u64, entry.index + 1);
                        continue;
                    }
                    Some(_) | None => {}
                }
                let is_excess = freed < excess;
                if entry.index >= end || (!is_excess && is_old == Some(false)) {
                    return Ok(is_cut.then_some(log_start));
                }
                freed += std::mem::take(&mut gathered) + entry.bytes.len() as u64;
                next = entry.index + 1;
                // Operations that came with a state sync are in the vector from the beginning.
                if let Some(dot) = dot.filter(|dot| !vector.covers(*dot)) {
                    vector.advance(dot);
                }
                if !is_excess && is_old.is_none() {
                    undecided += entry.bytes.len();
                    continue;
                }
                log_start.index = entry.index;
                log_start.vector.join(&vector);
                (is_cut, undecided) = (true, 0);
            }
        }
        Ok(is_cut.then_some(log_start))
    }
}
