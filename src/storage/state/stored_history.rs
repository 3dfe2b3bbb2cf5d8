//! Writes recorded changes to history files, and reads them in order or by key.
//!
//! ```text
//! rows     key of a changed row -> for each of its changes: index u64 | number u32 (big-endian)
//! history  the changes in their order, as `history_format` encodes them
//! ```
//!
//! A checkpoint adds one file for the partitions whose histories are kept about equally long, so that
//! a long history does not keep a short one on the disk. Promises: only the changes of small files are written
//! again (`history_merge`), and only a short value is repeated as the old value of a change in the same file. Long
//! new values may stay in the log (`logged_values`). Reads take a bounded amount of memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use ahash::RandomState;
use bytes::Bytes;
use indexmap::IndexMap;

use super::Inner;
use super::chunk::ChangeRef;
use super::group::Layers;
use super::history::{Change, Overlay, partition_of};
use super::history_format::{Position, StoredChange, change_key, take_position, write_change};
use super::retention::Expiry;
use super::times::times_of;
use crate::checkpoint::{
    Applied, Checkpoint, Extent, HistoryFile, HistoryHeader, PartitionSummary, Summary, Table,
    TableCursor, Writer,
};
use crate::limits::{HISTORY_PARTITION_BYTES, HISTORY_REFERENCE_BYTES_MIN};
use crate::window::{Window, long_key_head};
use crate::{GroupId, StorageError};
use tetrarch_runtime::CollectBTree;

impl Inner {
    /// Writes changes to new files, for the checkpoint with this index and time.
    pub(super) fn store_history<'a>(
        &self,
        group: GroupId,
        changes: impl Iterator<Item = ChangeRef<'a>>,
        expiry: &Expiry,
        index: u64,
        written_ms: u64,
    ) -> Result<Vec<Arc<HistoryFile>>, StorageError> {
        let mut partitions: BTreeMap<&[u8], (u32, PartitionSummary)> = BTreeMap::new();
        let mut classes: BTreeMap<u32, Vec<ChangeRef<'_>>> = BTreeMap::new();
        for change in changes {
            let partition = change.partition();
            let (class, summary) = partitions.entry(partition).or_insert_with(|| {
                let counted_after =
                    expiry.promised_after(partition).max(change.index().saturating_sub(1));
                (
                    expiry.class(partition),
                    PartitionSummary { counted_after, ..PartitionSummary::default() },
                )
            });
            summary.last = change.index();
            if change.index() > summary.counted_after {
                summary.replaced_bytes += change.replaced_bytes();
            }
            classes.entry(*class).or_default().push(change);
        }
        let write = |(class, changes): (u32, Vec<ChangeRef<'_>>)| {
            let of_class = partitions.iter().filter(|(_, (found, _))| *found == class);
            let summary: Summary = of_class
                .map(|(name, (_, summary))| (Bytes::copy_from_slice(name), *summary))
                .collect_btree();
            let counted =
                changes.iter().copied().filter(|it| !self.skips_control_record(it.change_kind()));
            let times = self.has_times().then(|| times_of(counted, self.options.time_of));
            let metadata = HistoryHeader { written_ms, partitions: summary, times }.encode();
            let logged = self.logged_values(group, &changes, (expiry, class));
            let (header, segments) = (Applied { index, metadata }, logged.segments.into_values());
            self.checkpoints.write_history(group, header, segments, |writer| {
                write_changes(writer, &changes, &logged.extents)
            })
        };
        classes.into_iter().map(write).collect()
    }
}

fn write_changes(
    writer: &mut Writer,
    changes: &[ChangeRef<'_>],
    extents: &BTreeMap<Position, Extent>,
) -> Result<(), StorageError> {
    for (change, earlier) in changes.iter().zip(write_keys(writer, changes)?) {
        let before = change.before().filter(|before| before.len() >= HISTORY_REFERENCE_BYTES_MIN);
        // A change that was not recorded may lie between the two, so the values are compared.
        let earlier = before.and_then(|before| {
            let found = changes.get(earlier? as usize)?;
            let after = found.after()?;
            (std::ptr::eq(after, before) || after == before).then(|| found.position())
        });
        write_change(writer, &change_key(change.position()), *change, earlier)?;
        if let Some(extent) = extents.get(&change.position()) {
            writer.omit_end(*extent)?;
        }
    }
    Ok(())
}

/// Writes the rows that lead from keys to their changes. Returns for each change the number of the previous one of
/// its key. With these chains only the keys need a sort, and not the changes. Marks get no such row.
#[allow(clippy::indexing_slicing, reason = "the numbers are those of `changes`")]
fn write_keys(
    writer: &mut Writer,
    changes: &[ChangeRef<'_>],
) -> Result<Vec<Option<u32>>, StorageError> {
    let mut newest = IndexMap::with_hasher(RandomState::new());
    let numbered = changes.iter().zip(0u32..);
    let earlier: Vec<_> = numbered
        .map(
            |(it, number)| {
                if it.is_control_record() { None } else { newest.insert(it.key(), number) }
            },
        )
        .collect();
    let mut keys: Vec<_> =
        newest.into_iter().map(|(key, last)| (long_key_head(key), key, last)).collect();
    keys.sort_unstable();
    let mut positions = Vec::new();
    for (_, key, last) in keys {
        positions.clear();
        for number in std::iter::successors(Some(last), |number| earlier[*number as usize]) {
            let [_, position @ ..] = change_key(changes[number as usize].position());
            positions.push(position);
        }
        positions.reverse();
        writer.push(key, positions.as_flattened())?;
    }
    Ok(earlier)
}

/// Returns the entries of the partitions that can have keys of a window.
fn within<'a, T>(
    partitions: &'a BTreeMap<Bytes, T>,
    window: &'a Window,
) -> impl Iterator<Item = &'a T> {
    let from = (std::ops::Bound::Included(partition_of(&window.from)), std::ops::Bound::Unbounded);
    // An empty window asks for the floor of its partition.
    let is_below_end = |name: &Bytes| {
        window.to.as_ref().is_none_or(|to| name < to) || name == partition_of(&window.from)
    };
    partitions
        .range::<[u8], _>(from)
        .take_while(move |(name, _)| is_below_end(name))
        .map(|(_, entry)| entry)
}

impl Layers {
    /// Returns the index after which the history of a window is complete.
    pub(super) fn history_floor(&self, window: &Window) -> u64 {
        let dropped =
            self.base.iter().flat_map(|base| within(&base.parts().floors.partitions, window));
        dropped.copied().fold(self.history.floor(), u64::max)
    }

    /// Returns the checkpoint if its history files can have changes after an index.
    pub(super) fn stored_after(&self, after: u64) -> Option<Checkpoint> {
        self.base.as_ref().filter(|base| base.history_stored_up_to() > after).cloned()
    }
}

/// Returns the files that can have changes of a window after an index, from the oldest on.
fn files_after<'a>(
    checkpoint: &'a Checkpoint,
    after: u64,
    window: &'a Window,
) -> impl Iterator<Item = &'a Arc<HistoryFile>> {
    let files = &checkpoint.parts().history;
    let newer = files.iter().skip(files.partition_point(|file| file.index <= after));
    let is_control_key = window.from.len() == HISTORY_PARTITION_BYTES && window.has_one_key();
    newer.filter(move |file| {
        within(&file.partitions, window).any(|partition| partition.last > after)
            && (!is_control_key || file.times(&window.from).is_none_or(|times| times.has_marks))
    })
}

/// Returns whether a file may have changes of a window. Its keys show that, unless the window can have marks.
fn may_have_changes(table: &Arc<Table>, window: &Window) -> Result<bool, StorageError> {
    let (from, to) = (&window.from, window.to.as_deref().unwrap_or_default());
    let is_of_keys = from.len() > HISTORY_PARTITION_BYTES
        && from.get(..HISTORY_PARTITION_BYTES) == to.get(..HISTORY_PARTITION_BYTES);
    if !is_of_keys {
        return Ok(true);
    }
    let first = TableCursor::new(Arc::clone(table), window.clone()).next()?;
    Ok(first.is_some_and(|(key, _)| window.contains(&key)))
}

/// Adds to an overlay what the history files have for it.
pub(super) fn add_to_overlay(
    checkpoint: &Checkpoint,
    overlay: &mut Overlay,
) -> Result<(), StorageError> {
    let (at, window) = (overlay.at(), overlay.window().clone());
    for file in files_after(checkpoint, at, &window) {
        if overlay.is_complete() {
            break;
        }
        let table = file.table()?;
        let mut keys = TableCursor::new(Arc::clone(&table), overlay.window().clone());
        while let Some((key, mut positions)) =
            keys.next()?.filter(|(key, _)| overlay.window().contains(key))
        {
            let mut positions = std::iter::from_fn(|| take_position(&mut positions));
            let first = positions.find(|(index, _)| *index > at);
            let Some(position) = first.filter(|_| !overlay.has(&key)) else { continue };
            let change = StoredChange::at(&table, position)?.complete(&table)?;
            // A copy does not keep the new value in memory.
            overlay.add(&key, || change.before.as_deref().map(Bytes::copy_from_slice));
        }
    }
    Ok(())
}

/// The changes that one checkpoint has added, in their order.
#[derive(Debug)]
pub(super) struct StoredChanges {
    /// The index of that checkpoint.
    pub(super) last: u64,
    files: Vec<FileChanges>,
}

#[derive(Debug)]
struct FileChanges {
    table: Arc<Table>,
    blocks: std::ops::Range<usize>,
    /// The rest of the present block, the last change first.
    changes: Vec<StoredChange>,
}

impl StoredChanges {
    /// Starts with the first changes after an index that can be of a window; `None` if no file has any.
    pub(super) fn after(
        checkpoint: &Checkpoint,
        after: u64,
        window: &Window,
    ) -> Result<Option<Self>, StorageError> {
        let mut found = files_after(checkpoint, after, window).peekable();
        let Some(last) = found.peek().map(|file| file.index) else { return Ok(None) };
        let mut files = Vec::new();
        for file in found.take_while(|file| file.index == last) {
            let table = file.table()?;
            if !may_have_changes(&table, window)? {
                continue;
            }
            let blocks =
                table.history_block_of(&change_key((after + 1, 0)))?..table.history_blocks().end;
            let mut changes = FileChanges { table, blocks, changes: Vec::new() };
            while changes.peek()?.is_some_and(|(index, _)| index <= after) {
                changes.changes.pop();
            }
            files.push(changes);
        }
        Ok(Some(Self { last, files }))
    }

    /// Returns the next change. One that is not of the window may lack its old value.
    pub(super) fn next(&mut self, window: &Window) -> Result<Option<Change>, StorageError> {
        let mut first: Option<(Position, &mut FileChanges)> = None;
        for file in &mut self.files {
            if let Some(position) =
                file.peek()?.filter(|own| first.as_ref().is_none_or(|(other, _)| own < other))
            {
                first = Some((position, file));
            }
        }
        let next = first.and_then(|(_, file)| Some((file.changes.pop()?, &file.table)));
        let Some((stored, table)) = next else { return Ok(None) };
        if !window.contains(&stored.change.key) {
            return Ok(Some(stored.change));
        }
        stored.read_ahead(table);
        stored.complete(table).map(Some)
    }
}

impl FileChanges {
    /// Returns the index and the number of the next change.
    fn peek(&mut self) -> Result<Option<Position>, StorageError> {
        while self.changes.is_empty()
            && let Some(number) = self.blocks.next()
        {
            self.changes = StoredChange::of_block(&self.table, number)?;
            self.changes.reverse();
        }
        Ok(self.changes.last().map(StoredChange::position))
    }
}
