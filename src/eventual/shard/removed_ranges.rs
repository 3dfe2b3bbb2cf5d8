//! Lets scans skip ranges of cells without live versions.
//!
//! The marker of a removal is a row until every member has acknowledged it, so a queue may begin with
//! 100,000 of them while a member is away. The first scan that passes them notes their range.
//!
//! Promises: a noted range has no visible cell with a live version. Relies on the lock of the visible
//! state: a range is read and noted under it, and the worker cuts out its rows before it shows them.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use super::Shard;
use super::read::Rows;
use super::rows::after;
use super::types::ReadError;
use super::write_batch::decode_cell;
use crate::limits::{REMOVED_RANGES_MAX, SHARD_LOOK_ROWS, SHARD_SCAN_ROWS};
use tetrarch_storage::Effect;

/// Ranges of rows that do not touch each other, the one that was extended last first.
#[derive(Debug, Default)]
pub(crate) struct RemovedRanges(VecDeque<Range<Bytes>>);

impl RemovedRanges {
    /// Moves the edge at which a scan begins past the range that contains it.
    fn skip(&self, scan: &mut Range<Bytes>, reverse: bool) {
        for range in &self.0 {
            if reverse && range.start < scan.end && scan.end <= range.end {
                scan.end = range.start.clone();
            } else if !reverse && range.contains(&scan.start) {
                scan.start = range.end.clone();
            }
        }
    }

    fn insert(&mut self, new: &Range<Bytes>) {
        // Copies, because the key of a row keeps its block in memory.
        let mut new = Bytes::copy_from_slice(&new.start)..Bytes::copy_from_slice(&new.end);
        self.0.retain(|old| {
            let touches = old.start <= new.end && new.start <= old.end;
            if touches {
                new = (&old.start).min(&new.start).clone()..(&old.end).max(&new.end).clone();
            }
            !touches
        });
        self.0.push_front(new);
        self.0.truncate(REMOVED_RANGES_MAX);
    }

    /// Cuts the rows that a batch writes out of the ranges. The effects are in the order of their keys.
    pub(super) fn cut_out(&mut self, effects: &[Effect]) {
        for _ in 0..self.0.len() {
            let Some(range) = self.0.pop_front() else { break };
            let at = |edge: &Bytes| effects.partition_point(|effect| effect.key < *edge);
            let within = effects.get(at(&range.start)..at(&range.end)).unwrap_or_default();
            let mut written = within.iter().filter(|effect| effect.value.is_some());
            let Some(first) = written.next() else {
                self.0.push_back(range);
                continue;
            };
            let last = written.next_back().unwrap_or(first);
            let sides = [range.start..first.key.clone(), after(&last.key)..range.end];
            self.0.extend(sides.into_iter().filter(|side| !side.is_empty()));
        }
        self.0.truncate(REMOVED_RANGES_MAX);
    }
}

impl Shard {
    /// Returns the first rows of a range of cells, but skips a long run without live versions at its
    /// beginning. Blocks.
    pub(super) fn rows_after_removed(
        &self,
        mut range: Range<Bytes>,
        reverse: bool,
        limit: usize,
    ) -> Result<Rows, ReadError> {
        loop {
            self.inner.removed_ranges.lock().skip(&mut range, reverse);
            let found = self.rows_up_to(&range, reverse, limit)?;
            if count_removed(found.0.iter().take(SHARD_LOOK_ROWS))? < SHARD_LOOK_ROWS {
                return Ok(found);
            }
            let _unchanged = self.inner.live.read();
            let (rows, _) = self.rows_up_to(&range, reverse, SHARD_SCAN_ROWS)?;
            let count = count_removed(rows.iter())?;
            let Some((last, _)) = rows.iter().take(count).next_back() else { continue };
            let removed;
            (removed, range) = match reverse {
                true => (last.clone()..range.end, range.start..last.clone()),
                false => (range.start..after(last), after(last)..range.end),
            };
            self.inner.removed_ranges.lock().insert(&removed);
        }
    }
}

/// Returns the number of cells before the first one with a live version.
fn count_removed<'a>(rows: impl Iterator<Item = &'a (Bytes, Bytes)>) -> Result<usize, ReadError> {
    let mut count = 0;
    for (row, value) in rows {
        if !decode_cell(row, value)?.2.live.is_empty() {
            break;
        }
        count += 1;
    }
    Ok(count)
}
