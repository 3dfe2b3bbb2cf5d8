//! Reads and changes the rows of a group under its write lock, while a batch of entries is applied.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::group::Layers;
use super::{Change, Inner};
use crate::checkpoint::{Applied, HISTORY};
use crate::limits::HISTORY_SHARED_BYTES_MIN;
use crate::window::Window;
use crate::{Effect, GroupId, Recorded, StorageError};

/// Access to one group for a closure given to [`State::apply`](super::State::apply).
#[derive(Debug)]
pub struct Applying<'a> {
    pub(super) inner: &'a Inner,
    pub(super) group: GroupId,
    pub(super) layers: &'a mut Layers,
}

impl Applying<'_> {
    /// Returns the value of a key, including changes made earlier in the same closure.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.layers.get(&*self.inner.engine, self.group, key)
    }

    /// Returns at most `limit` rows from the key `from` on and below `to`, in key order, including
    /// changes made earlier in the same closure. The rows are copies, so that writing them back
    /// does not keep a block of a checkpoint in memory.
    pub fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        self.scan_within(from..to, limit, usize::MAX)
    }

    /// As [`Self::scan`], but ends with the row at which keys and values reach `bytes`.
    pub fn scan_within(
        &self,
        keys: std::ops::Range<&[u8]>,
        limit: usize,
        mut bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, StorageError> {
        let copy = Bytes::copy_from_slice;
        let window = Window { from: copy(keys.start), to: Some(copy(keys.end)), reverse: false };
        let mut rows = Vec::new();
        let mut scan = self.layers.scan(&*self.inner.engine, self.group, window, false)?;
        while rows.len() < limit && bytes > 0 {
            let Some((key, value)) = scan.next()? else { break };
            bytes = bytes.saturating_sub(key.len() + value.len());
            rows.push((copy(&key), copy(&value)));
        }
        Ok(rows)
    }

    /// Returns the row of a range that has at most one; `from` is below `to`. Filters do not answer for ranges, so it
    /// first reads only the files that have `companion`: a row that changes whenever that one is removed or replaced.
    pub fn only_row(
        &self,
        from: &[u8],
        to: &[u8],
        companion: &[u8],
    ) -> Result<Option<(Bytes, Bytes)>, StorageError> {
        let copy = Bytes::copy_from_slice;
        let window = Window { from: copy(from), to: Some(copy(to)), reverse: false };
        let files: Vec<_> =
            self.layers.base.iter().flat_map(|it| it.files_with(companion)).collect();
        let stored = crate::checkpoint::Cursor::new(&files, &window)?;
        match self.layers.merge_with(&*self.inner.engine, self.group, window, stored)?.next()? {
            Some((key, value)) => Ok(Some((copy(&key), copy(&value)))),
            None => Ok(self.scan(from, to, 1)?.pop()),
        }
    }

    /// Applies the changes of the entry `index`; they become visible when the closure returns.
    /// Changes with a `history` are recorded in the group's history. Keys and values may be kept
    /// without a copy, so they should own their memory and not be part of a larger buffer.
    /// A control record is only recorded.
    ///
    /// # Panics
    ///
    /// If the entry was applied before, or a key is in the range that checkpoints reserve for the
    /// history.
    pub fn put_effects(&mut self, index: u64, effects: impl IntoIterator<Item = Effect>) {
        assert!(
            self.layers.applied.as_ref().is_none_or(|applied| index > applied.index),
            "entry {index} was applied before: the applied index is {}",
            self.layers.index()
        );
        let (before, mut bytes) = (self.layers.active.bytes(), 0);
        for effect in effects {
            let is_row = !effect.is_control_record();
            let Effect { key, value, history: recorded } = effect;
            assert!(is_row || value.is_none(), "a mark has no new value");
            assert!(
                key.first().is_none_or(|first| *first < HISTORY),
                "keys from {HISTORY:#x} on are reserved for the history in checkpoints"
            );
            bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
            if is_row {
                self.layers.correct_digests(&*self.inner.engine, self.group, &key, value.as_ref());
            }
            if value.is_some() {
                self.layers.empty_ranges.get_mut().split_at(&key);
            }
            if let Some(Recorded { before, change_kind }) = recorded {
                let is_shared = self.is_shared(&key, before.as_ref());
                let seq = self.layers.history.next_seq(index);
                let change = Change { index, seq, key, before, after: value, change_kind };
                let spare = || self.inner.stored_chunks.take_block();
                self.layers.history.record(&change, is_shared, &spare);
                if is_row {
                    self.layers.active.put(&change.key, change.after);
                }
            } else {
                self.layers.active.put(&key, value);
            }
        }
        // One change of the shared counter for all effects; a negative difference wraps.
        let grown = self.layers.active.bytes().wrapping_sub(before);
        self.inner.memtable_bytes.fetch_add(grown, Ordering::Relaxed);
        self.inner.space.applied.fetch_add(bytes as u64, Ordering::Relaxed);
        self.inner.activity.count(bytes);
    }

    /// Returns whether a replaced value is long, and was written since the last history file. The change that
    /// wrote it has the same buffer, and their history file will have it once too.
    fn is_shared(&self, key: &[u8], before: Option<&Bytes>) -> bool {
        before.is_some_and(|before| {
            before.len() >= HISTORY_SHARED_BYTES_MIN
                && self.inner.checkpoints.is_incremental(self.group)
                && self.layers.active.shares(key, before)
        })
    }

    /// Sets the index up to which the log is applied.
    pub fn set_applied(&mut self, applied: Applied) {
        assert!(
            applied.index >= self.layers.index(),
            "the applied index of a group never decreases: {} after {}",
            applied.index,
            self.layers.index()
        );
        self.layers.applied = Some(applied);
    }

    /// Returns the index up to which the log is applied, with its `mark`.
    pub fn applied(&self) -> Option<&Applied> {
        self.layers.applied.as_ref()
    }
}
