//! Merges the files of checkpoints in the background, and frees the space of garbage.
//!
//! Several neighbouring files of a similar size become one, so that reads search few files. All
//! files of a group become one base when half of their bytes are garbage (less on a short disk), or scans have skipped so many
//! removed rows that this is cheaper. Two threads merge, so that a long merge does not hold up short ones.
//!
//! Promises: a merge changes no row and no applied index, and holds `Group::moving` only to replace the
//! manifest. A merge that finds no space, or whose files were replaced meanwhile, leaves nothing behind.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::empty_ranges::EmptyRanges;
use super::group::Group;
use super::merge_choice::next_merge;
use super::{Inner, State};
use crate::budget::DiskPressure;
use crate::checkpoint::{Applied, Checkpoint, Cursor, NextRow, Parts, RowsFile};
use crate::limits::{
    GARBAGE_BYTES_MIN, GARBAGE_CHECK_EVERY, GARBAGE_CHECK_PER_GROUP, GARBAGE_PERCENT,
    GARBAGE_SHORT_PERCENT, INDEX_EMPTY_BYTES_MAX, MERGE_SHORT_BYTES, MERGE_SPACE_CHECK_BYTES,
    MERGE_SPACE_RETRY, MERGE_TICK, REFUSED_COPY_KEPT, SKIPPED_ROW_BYTES,
};
use crate::window::Window;
use crate::{GroupId, StorageError};
use tetrarch_runtime::Instant;

/// What is known of a group's files, and what is being done with them.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    /// The newest input of each running merge. Only files after all of them can be merged.
    merging: Vec<RowsFile>,
    /// Whether a running merge writes a base that frees garbage.
    pub(super) is_writing_base: bool,
    /// The bytes that a new base would have, if it is due.
    base_due: Option<u64>,
    /// When the garbage was estimated, and the applied index, the sizes and the threshold at that time.
    estimated: Option<(Instant, [u64; 4])>,
    /// The disk had no space: nothing is merged before this moment.
    paused_until: Option<Instant>,
    /// The bytes of a new base that is due, and for which the disk had no space.
    refused_base: Option<u64>,
    /// Whether the last base ran out of space although it seemed to fit.
    has_base_failed: bool,
    /// When a copy last lacked the space that the garbage takes.
    refused_at: Option<Instant>,
    /// The estimated bytes of garbage in the files.
    pub(super) garbage: u64,
}

impl Compaction {
    fn is_paused(&self, now: Instant) -> bool {
        self.paused_until.is_some_and(|until| now < until)
    }

    /// Returns the bytes of a new base that waits only for space.
    pub(super) fn base_without_space(&self) -> Option<u64> {
        self.refused_base.filter(|_| self.merging.is_empty())
    }

    /// Records that the group has a new base.
    pub(super) const fn forget_garbage(&mut self) {
        self.garbage = 0;
        self.base_due = None;
        self.refused_base = None;
        self.has_base_failed = false;
    }

    /// Makes the refused base due at once, since space was made for it.
    pub(super) fn retry_base(&mut self) {
        (self.base_due, self.paused_until) = (self.refused_base.take().or(self.base_due), None);
    }
}

/// The file that a merge writes.
#[derive(Clone, Copy, Debug)]
pub(super) struct MergeOutput<'a> {
    pub(super) group: GroupId,
    pub(super) applied: &'a Applied,
    pub(super) rows_max: u64,
    pub(super) is_base: bool,
}

/// Counts the output of a merge for the disk budget, until the merge ends.
pub(super) struct MergedBytes<'a> {
    all: &'a AtomicU64,
    own: u64,
}

impl MergedBytes<'_> {
    fn add(&mut self, bytes: u64) {
        self.own += bytes;
        self.all.fetch_add(bytes, Ordering::Relaxed);
    }
}

impl Drop for MergedBytes<'_> {
    fn drop(&mut self) {
        self.all.fetch_sub(self.own, Ordering::Relaxed);
    }
}

impl State {
    /// Removes the garbage of a group as on a short disk, for a while: a copy of it or of another group lacks space.
    pub fn compact_for_copy(&self, group: GroupId) {
        let inner = &*self.0.inner;
        if let Some(group) = inner.find(group) {
            group.compaction.lock().refused_at = Some(inner.env.clock.now());
        }
    }

    /// Does the background work of a state without threads: merges and indexes files, and removes garbage and
    /// expired history. With threads it returns at once.
    ///
    /// # Errors
    ///
    /// When a file cannot be read or written, which stops the node.
    pub fn compact(&self) -> Result<(), StorageError> {
        let inner = &*self.0.inner;
        if inner.background {
            return Ok(());
        }
        inner.check_groups()?;
        if inner.has_waiting_rows() {
            inner.request_flush()?;
        }
        while inner.merge_groups(u64::MAX)? {}
        inner.measure();
        inner.index_history_inline();
        Ok(())
    }
}

impl Inner {
    /// Runs a merging thread until the state is closed. The one for short merges also checks the groups.
    pub(super) fn merge_in_background(&self, is_short: bool) {
        let mut checked = self.env.clock.now();
        while self.check().is_ok() {
            if is_short && self.env.clock.now().since(checked) >= MERGE_TICK {
                checked = self.env.clock.now();
                // A failure has stopped the node, and ends this loop.
                drop(self.check_groups());
            }
            if !self
                .merge_groups(if is_short { MERGE_SHORT_BYTES } else { u64::MAX })
                .unwrap_or(false)
            {
                let mut guard = self.signals.lock.lock();
                if !self.stopping.load(Ordering::Acquire) {
                    self.signals.merge.wait_for(&mut guard, MERGE_TICK);
                }
            }
        }
    }

    pub(super) fn wake_mergers(&self) {
        self.signals.merge.notify_all();
    }

    /// Stops the node for an error, unless the state is being closed.
    pub(super) fn fail_unless_closed(&self, error: &StorageError) {
        if !self.stopping.load(Ordering::Acquire) {
            self.fail(error);
        }
    }

    /// Removes expired history, frees the memory of an idle node, and finds the groups with much garbage.
    pub(super) fn check_groups(&self) -> Result<(), StorageError> {
        self.lacks_space.store(false, Ordering::Relaxed);
        self.stored_chunks.tick();
        tetrarch_runtime::buffers::tick();
        let groups = self.all_groups();
        let checked = groups.iter().try_for_each(|group| {
            self.date_floor(group);
            self.remove_expired_history(group, groups.len())?;
            self.count_deletions(group)?;
            self.retry_base_with_space(group);
            self.estimate(group, groups.len())
        });
        let checked = checked.and_then(|()| self.free_history_space(&groups));
        let checked = checked.and_then(|()| self.free_memory_if_idle(&groups));
        self.update_history_threshold(&groups);
        self.measure();
        if !self.is_above_budget() {
            self.is_flush_refused.store(false, Ordering::Relaxed);
        }
        let has_empty_index = groups.iter().all(|group| group.layers.read().delta.rows == 0);
        let shrunk = checked.and_then(|()| {
            match has_empty_index && self.engine.disk_bytes() > INDEX_EMPTY_BYTES_MAX {
                true => self.engine.shrink(),
                false => Ok(()),
            }
        });
        shrunk.inspect_err(|error| self.fail_unless_closed(error))
    }

    /// Makes a refused base due if it fits now, before writes take the space. One that has failed keeps its pause.
    fn retry_base_with_space(&self, group: &Group) {
        let waiting = {
            let compaction = group.compaction.lock();
            compaction.base_without_space().filter(|_| !compaction.has_base_failed)
        };
        let Some(bytes) = waiting else { return };
        if self.check_space(self.plan_checkpoint(group).bytes_with_base(bytes)).is_ok() {
            group.compaction.lock().retry_base();
            self.wake_mergers();
        }
    }

    /// Decides whether a group needs a new base, if that was not done lately.
    fn estimate(&self, group: &Group, groups: usize) -> Result<(), StorageError> {
        let refused_at = group.compaction.lock().refused_at;
        let is_refused =
            refused_at.is_some_and(|at| self.env.clock.now().since(at) < REFUSED_COPY_KEPT);
        let (percent, least) = match self.pressure() {
            DiskPressure::None if !is_refused => (GARBAGE_PERCENT, GARBAGE_BYTES_MIN),
            _ => (GARBAGE_SHORT_PERCENT, GARBAGE_BYTES_MIN.min(self.negligible_bytes())),
        };
        let (checkpoint, sizes, skipped) = {
            let layers = group.layers.read();
            let Some(base) = layers.base.clone() else { return Ok(()) };
            let sizes =
                [layers.index(), base.rows_files_bytes(), layers.history.bytes() as u64, percent];
            (base, sizes, layers.skipped_rows.load(Ordering::Relaxed))
        };
        let (now, total) = (self.env.clock.now(), checkpoint.rows_files_bytes());
        let every = GARBAGE_CHECK_EVERY
            .max(GARBAGE_CHECK_PER_GROUP * u32::try_from(groups).unwrap_or(u32::MAX));
        let slows_scans = self.checkpoints.is_incremental(group.id)
            && skipped.saturating_mul(SKIPPED_ROW_BYTES) > total.saturating_add(MERGE_SHORT_BYTES);
        {
            let mut compaction = group.compaction.lock();
            let is_known = compaction.estimated.is_some_and(|(at, known)| {
                now.since(at) < every || (known == sizes && !slows_scans)
            });
            compaction.refused_base.take_if(|_| total < least);
            if is_known || (total < least && !slows_scans) {
                return Ok(());
            }
            compaction.estimated = Some((now, sizes));
        }
        let garbage = self.garbage_bytes(group, &checkpoint)?;
        // Each manifest repeats the deletion vectors, so they go as soon as the disk has space again.
        let drops_vectors = checkpoint.has_deletion_vectors()
            && self.pressure() == DiskPressure::None
            && self.check_space(total).is_ok();
        let is_due = slows_scans || drops_vectors || garbage >= total / 100 * percent;
        let mut compaction = group.compaction.lock();
        // A merge that has ended meanwhile may have removed this garbage.
        let is_current =
            group.layers.read().base.as_ref().is_some_and(|base| base.base().is(checkpoint.base()));
        compaction.garbage = if is_current { garbage } else { 0 };
        compaction.base_due = (is_due && is_current).then(|| total.saturating_sub(garbage));
        compaction.refused_base = compaction.base_due.filter(|_| compaction.is_paused(now));
        self.wake_mergers();
        Ok(())
    }

    /// Makes one merge of at most so many bytes in each group that needs one; returns whether it made any.
    fn merge_groups(&self, bytes_max: u64) -> Result<bool, StorageError> {
        let mut merged = false;
        for group in self.all_groups() {
            merged |= self.merge(&group, bytes_max)?;
            // Only one of the two threads merges history files.
            merged |= bytes_max == u64::MAX && self.merge_history(&group)?;
        }
        Ok(merged)
    }

    /// Makes the next merge of a group if it reads at most so many bytes; returns whether it did. The caller
    /// does not hold `moving`.
    pub(super) fn merge(&self, group: &Group, bytes_max: u64) -> Result<bool, StorageError> {
        let now = self.env.clock.now();
        if group.compaction.lock().is_paused(now) {
            return Ok(false);
        }
        match self.try_merge(group, bytes_max) {
            Err(error)
                if error.is_refused_write() || matches!(error, StorageError::NoSpace { .. }) =>
            {
                tracing::warn!(group = group.id, %error, "the disk has no room for a merge of checkpoint files: trying again later");
                let mut compaction = group.compaction.lock();
                (compaction.paused_until, compaction.estimated) =
                    (Some(now + MERGE_SPACE_RETRY), None);
                Ok(false)
            }
            Err(StorageError::NoGroup) => Ok(false),
            merged => merged.inspect_err(|error| self.fail_unless_closed(error)),
        }
    }

    fn try_merge(&self, group: &Group, bytes_max: u64) -> Result<bool, StorageError> {
        let turn = self.space.base_turn.try_lock();
        let may_begin = turn.is_some() || self.pressure() == DiskPressure::None;
        let base_bytes = {
            let mut compaction = group.compaction.lock();
            let bytes = group.layers.read().base.as_ref().map_or(0, Checkpoint::rows_files_bytes);
            let is_free = compaction.merging.is_empty() && bytes <= bytes_max;
            compaction.base_due.take_if(|_| is_free && may_begin)
        };
        let base_bytes = base_bytes.filter(|bytes| self.has_space_for_base(group, *bytes));
        let _turn = turn.filter(|_| base_bytes.is_some());
        if base_bytes.is_some() {
            // The removals that are still in memory must be in the files.
            let _moving = group.moving.lock();
            self.check()?;
            let old = self.checkpoints.current(group.id).map(|old| old.base().clone());
            let new = self.checkpoint(group)?;
            if old.is_none_or(|old| !old.is(new.base())) {
                return Ok(true);
            }
        }
        let has_vectors =
            group.layers.read().base.as_ref().is_some_and(Checkpoint::has_deletion_vectors);
        let free_space = if has_vectors { self.free_bytes() } else { 0 };
        let Some((inputs, is_base)) = claim(group, base_bytes.is_some(), bytes_max, free_space)
        else {
            return Ok(false);
        };
        let bytes =
            base_bytes.unwrap_or_else(|| inputs.iter().map(RowsFile::remaining_bytes).sum());
        let merged =
            self.check_space(bytes).and_then(|()| self.merge_files(group, &inputs, is_base));
        let mut compaction = group.compaction.lock();
        if base_bytes.is_some() {
            (compaction.has_base_failed, compaction.is_writing_base) = (merged.is_err(), false);
        }
        compaction.merging.retain(|claimed| !inputs.iter().any(|file| file.is(claimed)));
        merged.map(|()| true)
    }

    /// Returns whether a new base of about this size fits. If not, the garbage is estimated again later, and
    /// smaller merges go on.
    fn has_space_for_base(&self, group: &Group, bytes: u64) -> bool {
        let Err(error) = self.check_space(self.plan_checkpoint(group).bytes_with_base(bytes))
        else {
            group.compaction.lock().refused_base = None;
            return true;
        };
        tracing::warn!(group = group.id, %error, "the disk has no room to rewrite a checkpoint without its garbage: trying again later");
        let mut compaction = group.compaction.lock();
        compaction.estimated = Some((self.env.clock.now(), [0; 4]));
        compaction.refused_base = Some(bytes);
        false
    }

    /// Replaces neighbouring files by one, which is a base if the first one is.
    pub(super) fn merge_files(
        &self,
        group: &Group,
        inputs: &[RowsFile],
        is_base: bool,
    ) -> Result<(), StorageError> {
        let (Some(first), Some(last)) = (inputs.first(), inputs.last()) else { return Ok(()) };
        let started = self.env.clock.now();
        let mut rows = Cursor::new(inputs, &Window::all())?;
        let rows_max = inputs.iter().map(|file| file.table.totals().rows).sum();
        let output =
            MergeOutput { group: group.id, applied: last.table.applied(), rows_max, is_base };
        let (output, _counted) = self.write_merged(output, &mut || rows.next_to_merge())?;
        let output = output.merged_from(inputs);
        let _moving = group.moving.lock();
        self.check()?;
        let Some(old) = group.layers.read().base.clone() else { return Ok(()) };
        let mut files = old.parts().rows.clone();
        // An install replaces all files, and no other merge takes these.
        let Some(at) = files.iter().position(|file| file.is(first)) else { return Ok(()) };
        // A base has no tombstones, so the deleted rows of an older file would reappear.
        assert!(!is_base || at == 0, "group {}: a base would follow {at} older files", group.id);
        let replaced: Vec<_> = files.splice(at..at + inputs.len(), [output]).collect();
        assert!(
            replaced.iter().zip(inputs).all(|(one, other)| one.is(other)),
            "a merge replaces its inputs"
        );
        // The output would bring back the rows that a checkpoint has deleted from the inputs meanwhile.
        if !replaced.iter().zip(inputs).all(|(now, read)| now.has_vector_of(read)) {
            return Ok(());
        }
        let checkpoint = self.checkpoints.commit(Parts { rows: files, ..old.parts().clone() })?;
        let mut compaction = group.compaction.lock();
        let mut layers = group.layers.write();
        let freed = old.rows_files_bytes().saturating_sub(checkpoint.rows_files_bytes());
        compaction.garbage = compaction.garbage.saturating_sub(freed);
        layers.base = Some(checkpoint);
        if is_base {
            *layers.skipped_rows.get_mut() = 0;
            *layers.empty_ranges.get_mut() = EmptyRanges::default();
            compaction.forget_garbage();
        }
        self.metrics.merge_seconds.observe(self.env.clock.now().since(started).as_secs_f64());
        Ok(())
    }

    /// Writes the output of a merge. It gives up when the disk has no space left, or the state is closed.
    pub(super) fn write_merged(
        &self,
        output: MergeOutput<'_>,
        rows: &mut NextRow<'_>,
    ) -> Result<(RowsFile, MergedBytes<'_>), StorageError> {
        let MergeOutput { group, applied, rows_max, is_base } = output;
        let (mut unchecked, mut written) = (0, MergedBytes { all: &self.space.merged, own: 0 });
        let mut next = || {
            if self.stopping.load(Ordering::Relaxed) {
                return Err(StorageError::NoGroup);
            }
            // Other files grow meanwhile, and the log must keep some space.
            if unchecked >= MERGE_SPACE_CHECK_BYTES {
                self.check_space(MERGE_SPACE_CHECK_BYTES)?;
                written.add(std::mem::take(&mut unchecked));
            }
            let row = rows()?;
            unchecked += match &row {
                Some((key, Some(value))) => (key.len() + value.len()) as u64,
                Some((key, None)) if !is_base => key.len() as u64,
                _ => 0,
            };
            Ok(row)
        };
        let file = self.checkpoints.write_rows((group, applied), rows_max, is_base, &mut next)?;
        self.metrics.merge_written_bytes.inc_by(file.table.bytes());
        Ok((file, written))
    }

    pub(super) fn all_groups(&self) -> Vec<Arc<Group>> {
        self.groups.read().values().cloned().collect()
    }
}

/// Chooses the files of a group's next merge and keeps other merges from them. Also returns whether they
/// begin with the base.
fn claim(
    group: &Group,
    takes_all: bool,
    bytes_max: u64,
    free_space: u64,
) -> Option<(Vec<RowsFile>, bool)> {
    let mut compaction = group.compaction.lock();
    let checkpoint =
        group.layers.read().base.clone().filter(|base| !base.parts().floors.is_in_base)?;
    let files = &checkpoint.parts().rows;
    let is_claimed = |file: &RowsFile| compaction.merging.iter().any(|claimed| claimed.is(file));
    let free = files.iter().rposition(is_claimed).map_or(0, |at| at + 1);
    let run = match takes_all && free == 0 {
        true => 0..files.len(),
        false => next_merge(group.id, files.get(free..)?, bytes_max, free_space)?,
    };
    let inputs = files.get(free + run.start..free + run.end)?.to_vec();
    compaction.merging.extend(inputs.last().cloned());
    compaction.is_writing_base |= takes_all;
    Some((inputs, free + run.start == 0))
}
