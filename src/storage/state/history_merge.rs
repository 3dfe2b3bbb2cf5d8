//! Merges small history files, so that their number does not grow with the time for which they are kept.
//!
//! Why it exists: each purge of the log and each backup adds a file to a group, however few its changes are.
//!
//! A merge takes all files of some consecutive checkpoints, and writes their changes as the last of these would have.
//! So files with different indexes never overlap. Promises: a merge changes no result of a read, and holds
//! `Group::moving` only to replace the manifest. One that cannot end leaves nothing behind.

use std::ops::Range;
use std::sync::Arc;

use super::Inner;
use super::chunk::Chunk;
use super::group::Group;
use super::retention::Expiry;
use super::stored_history::StoredChanges;
use crate::StorageError;
use crate::budget::DiskPressure;
use crate::checkpoint::{Checkpoint, HistoryFile};
use crate::limits::{
    HISTORY_MERGE_BYTES_MAX, HISTORY_MERGE_CHECKPOINTS_MAX, HISTORY_MERGE_FILES_MIN,
    HISTORY_MERGE_RETENTION_PART, MERGE_FILES, MERGE_SIMILAR_BYTES,
};
use crate::window::Window;

/// The history files that one checkpoint has added.
#[derive(Clone, Copy, Debug)]
struct Added {
    files: usize,
    bytes: u64,
    written_ms: u64,
    /// The longest time that a merged file with them may span; `None` if they must not be merged.
    span_ms: Option<u64>,
}

impl Added {
    fn of(files: &[Arc<HistoryFile>], expiry: &Expiry, floor: u64) -> Self {
        let span_ms = |file: &Arc<HistoryFile>| -> Option<u64> {
            // A file up to the floor may be damaged.
            if file.index <= floor || !file.segments.is_empty() {
                return None;
            }
            // `None` is the lowest value.
            let kept_ms =
                file.partitions.keys().map(|name| expiry.kept_ms(name)).min().flatten()?;
            let span_ms = kept_ms / HISTORY_MERGE_RETENTION_PART;
            Some(if expiry.has_expired(file) { u64::MAX } else { span_ms })
        };
        Self {
            files: files.len(),
            bytes: files.iter().map(|file| file.bytes).sum(),
            written_ms: files.last().map_or(0, |file| file.written_ms),
            span_ms: files.iter().map(span_ms).min().flatten(),
        }
    }
}

/// Returns the oldest run of checkpoints that is worth a merge. Unless it is tiny, none of them has more than half
/// of its bytes, so a change is written only a few times. The first checkpoint is in no run, since only its
/// predecessor would tell how old its changes are.
fn next_run(all: &[Added]) -> Option<Range<usize>> {
    all.iter().zip(1..).find_map(|(previous, start): (&Added, usize)| {
        let (mut bytes, mut largest, mut span_ms, mut run) = (0, 0, Some(u64::MAX), None);
        for (added, count) in all.iter().skip(start).zip(1..=HISTORY_MERGE_CHECKPOINTS_MAX) {
            bytes += added.bytes;
            (largest, span_ms) = (added.bytes.max(largest), added.span_ms.min(span_ms));
            let spanned_ms = added.written_ms.abs_diff(previous.written_ms);
            if bytes > HISTORY_MERGE_BYTES_MAX || Some(spanned_ms) > span_ms {
                break;
            }
            if count >= MERGE_FILES && (largest <= bytes / 2 || bytes <= MERGE_SIMILAR_BYTES) {
                run = Some(start..start + count);
            }
        }
        run
    })
}

impl Inner {
    /// Makes the next merge of a group's history files; returns whether it did. The caller does not hold `moving`.
    pub(super) fn merge_history(&self, group: &Group) -> Result<bool, StorageError> {
        if !self.has_times() || self.pressure() > DiskPressure::None {
            return Ok(false);
        }
        // Not the one of the layers: with changes of later files, the output could not be in the manifest.
        let base = self.checkpoints.current(group.id);
        let has_many = |base: &Checkpoint| base.parts().history.len() > HISTORY_MERGE_FILES_MIN;
        let Some(base) = base.filter(has_many) else { return Ok(false) };
        let error = match self.try_merge_history(group, &base) {
            Ok(is_merged) => return Ok(is_merged),
            Err(error) => error,
        };
        if !error.is_refused_write() && !matches!(error, StorageError::NoSpace { .. }) {
            self.lose_history(&base, error).inspect_err(|error| self.fail_unless_closed(error))?;
        }
        Ok(false)
    }

    fn try_merge_history(&self, group: &Group, base: &Checkpoint) -> Result<bool, StorageError> {
        let floor = group.layers.read().history.floor();
        let (files, expiry) = (&base.parts().history, self.expiry(group, floor));
        let checkpoints = files.chunk_by(|one, other| one.index == other.index);
        let added: Vec<_> = checkpoints.map(|files| Added::of(files, &expiry, floor)).collect();
        let Some(run) = next_run(&added) else { return Ok(false) };
        let before = |end: usize| added.iter().take(end).map(|it| it.files).sum::<usize>();
        let (older, inputs) = files.split_at(before(run.end)).0.split_at(before(run.start));
        let (previous, last) = older.last().zip(inputs.last()).expect("a run follows a checkpoint");
        self.check()?;
        self.check_space(inputs.iter().map(|file| file.bytes).sum())?;
        // After a crash the floor is that of the manifest, which may be below the present one.
        let chunk = read_changes(base, previous.index.max(base.parts().floors.all), last.index)?;
        let outputs =
            self.store_history(group.id, chunk.since(0), &expiry, last.index, last.written_ms)?;
        let written: u64 = outputs.iter().map(|file| file.written_bytes()).sum();
        self.metrics.merge_written_bytes.inc_by(written);

        let _moving = group.moving.lock();
        self.check()?;
        let Some(old) = group.layers.read().base.clone() else { return Ok(false) };
        let mut parts = old.parts().clone();
        let up_to = |index: u64| parts.history.partition_point(|file| file.index <= index);
        let range = up_to(previous.index)..up_to(last.index);
        let replaced: Vec<_> = parts.history.splice(range, outputs).collect();
        // Files may have expired meanwhile, and an install replaces all.
        if !replaced.iter().map(Arc::as_ptr).eq(inputs.iter().map(Arc::as_ptr)) {
            return Ok(false);
        }
        assert!(
            parts.history.is_sorted_by_key(|file| file.index),
            "group {}: the merge up to index {} has put the history files out of order",
            group.id,
            last.index
        );
        let checkpoint = self.checkpoints.commit(parts)?;
        group.layers.write().base = Some(checkpoint);
        Ok(true)
    }
}

/// Reads the stored changes after an index, up to those of the checkpoint at `last`.
fn read_changes(base: &Checkpoint, mut after: u64, last: u64) -> Result<Chunk, StorageError> {
    let (mut chunk, all) = (Chunk::default(), Window::all());
    while after < last
        && let Some(mut stored) = StoredChanges::after(base, after, &all)?
        && stored.last <= last
    {
        while let Some(change) = stored.next(&all)? {
            chunk.push(&change, &|| None);
        }
        after = stored.last;
    }
    Ok(chunk)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_files_stay_few_short_and_are_written_a_few_times() {
        let (mut all, mut merged) = (Vec::new(), 0);
        for written_ms in 0..2_000 {
            all.push(Added { files: 1, bytes: 10_000, written_ms, span_ms: Some(500) });
            while let Some(run) = next_run(&all) {
                let bytes: u64 = all[run.clone()].iter().map(|added| added.bytes).sum();
                let output = Added { bytes, ..all[run.end - 1] };
                merged += bytes;
                all.splice(run, [output]);
            }
        }
        assert!(all.len() < 64, "{all:?}");
        assert!(all.windows(2).all(|pair| pair[1].written_ms - pair[0].written_ms <= 500));
        assert!(merged < 8 * 2_000 * 10_000, "{merged}");
    }
}
