//! Lists the recorded versions of one key, from the newest on.
//!
//! A version is what one entry has left of the key: a read can see nothing between two changes of an entry.
//!
//! Promises: no version above the floor is left out. Each call does a bounded amount of work, so the caller calls
//! repeatedly. The `history_index` only spares reads.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::chunk::ChangeRef;
use super::history::{Change, History, partition_of};
use super::history_format::{Position, StoredChange, change_key};
use super::holds::Reach;
use super::times::{PartitionHistory, TimeOf};
use super::{Inner, State};
use crate::checkpoint::{HistoryFile, Table};
use crate::limits::{KEY_CHANGES_FILES_MAX, KEY_CHANGES_SKIPPED_BYTES, KEY_CHANGES_VERSIONS_MAX};
use crate::window::{Window, successor};
use crate::{GroupId, StorageError};

/// A request for versions of a key. It is part of the peer protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyChangesQuery {
    /// The key of the row.
    pub key: Bytes,
    /// Only entries with lower indexes count.
    pub below: u64,
    /// The most versions; 0 counts as 1.
    pub limit: usize,
    /// The bytes of rows after which no further version is added.
    pub bytes_max: usize,
    /// Skips the newest versions while their time is later than this. An unknown time is not.
    pub until_ms: Option<u64>,
}

/// The last change of a key in one entry. It is part of the peer protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyVersion {
    /// The index of the entry.
    pub index: u64,
    /// The kind of change, defined by the caller.
    pub kind: u8,
    /// The time of the change, or else that of its entry's mark.
    pub at_ms: Option<u64>,
    /// The new value; `None` if the row was removed.
    pub row: Option<Bytes>,
}

/// Some versions of a key. It is part of the peer protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyChanges {
    /// The versions, newest first. There may be none although `next` is set.
    pub versions: Vec<KeyVersion>,
    /// The index of the oldest version that this call has returned or skipped, and the row before that entry.
    pub replaced: Option<(u64, Option<Bytes>)>,
    /// `below` of the next call; `None` only if no older version is above the floor.
    pub next: Option<u64>,
    /// The history of the key is complete after this index.
    pub floor: u64,
    /// No change of the key's partition up to `floor` is later; 0 if the floor is.
    pub floor_ms: u64,
}

/// A version, and the row before its entry.
type Replacement = (KeyVersion, Option<Bytes>);

impl State {
    /// Returns recorded versions of a key. Blocks.
    ///
    /// # Errors
    ///
    /// [`StorageError::NoGroup`]. A damaged history file is no error, and raises the floor.
    pub fn key_changes(
        &self,
        group: GroupId,
        query: &KeyChangesQuery,
    ) -> Result<KeyChanges, StorageError> {
        self.key_changes_in_reach(group, query, Reach::Served)
    }

    /// Does the same with the expired changes that a hold keeps, for the work of a reader that has the hold.
    ///
    /// # Errors
    ///
    /// Those of [`State::key_changes`].
    pub fn held_key_changes(
        &self,
        group: GroupId,
        query: &KeyChangesQuery,
    ) -> Result<KeyChanges, StorageError> {
        self.key_changes_in_reach(group, query, Reach::Held)
    }

    fn key_changes_in_reach(
        &self,
        group: GroupId,
        query: &KeyChangesQuery,
        reach: Reach,
    ) -> Result<KeyChanges, StorageError> {
        let inner = &*self.0.inner;
        let (key, time_of) = (&query.key, inner.options.time_of);
        let window = Window { from: key.clone(), to: Some(successor(key)), reverse: false };
        let of_open = |history: &History, floor: u64| {
            let own =
                history.open_since(floor).filter(|it| it.key() == key && !it.is_control_record());
            versions_of(own.filter(|change| change.index() < query.below), time_of)
        };
        inner.search_history(group, partition_of(key), reach, of_open, |history, open| {
            let (floor, floor_ms) = (history.floor, history.floor_ms);
            let found =
                KeyChanges { versions: Vec::new(), replaced: None, next: None, floor, floor_ms };
            let mut page = VersionPage { query, found, seen: 0, bytes: 0, skipped_bytes: 0 };
            let wanted = floor + 1..query.below;
            let sealed = history.chunks.iter().rev().flat_map(|chunk| {
                versions_of(
                    chunk.within(&window).filter(|it| wanted.contains(&it.index())),
                    time_of,
                )
            });
            for (version, before) in open.into_iter().chain(sealed) {
                if page.ends_before(version.index) {
                    return Ok(page.found);
                }
                page.add(version, before);
            }
            page.add_files(inner, group, history)?;
            Ok(page.found)
        })
    }
}

/// Returns the versions that changes of one key have made, newest first.
fn versions_of<'a>(
    changes: impl Iterator<Item = ChangeRef<'a>>,
    time_of: TimeOf,
) -> Vec<Replacement> {
    let mut changes: Vec<_> = changes.collect();
    changes.sort_by_key(|change| change.position());
    let entries = changes.chunk_by(|one, other| one.index() == other.index()).rev();
    let versions = entries.filter_map(|entry| {
        let (first, last) = (entry.first()?, entry.last()?);
        let at_ms = last.time(time_of).or_else(|| last.recorded_time(time_of));
        let (index, kind, row) = (last.index(), last.change_kind(), last.owned_after());
        Some((KeyVersion { index, kind, at_ms, row }, first.owned_before()))
    });
    versions.collect()
}

/// Collects versions up to the limits, newest first.
struct VersionPage<'a> {
    query: &'a KeyChangesQuery,
    found: KeyChanges,
    /// The number of versions that were added or skipped.
    seen: usize,
    bytes: usize,
    skipped_bytes: usize,
}

impl VersionPage<'_> {
    /// Returns whether the version with this index is left to the next call.
    fn ends_before(&mut self, index: u64) -> bool {
        let count = self.found.versions.len();
        let is_full =
            count > 0 && (count >= self.query.limit || self.bytes >= self.query.bytes_max);
        let ends = is_full
            || self.seen >= KEY_CHANGES_VERSIONS_MAX
            || self.skipped_bytes >= KEY_CHANGES_SKIPPED_BYTES;
        self.found.next = ends.then_some(index + 1);
        ends
    }

    fn add(&mut self, version: KeyVersion, before: Option<Bytes>) {
        let bytes = version.row.as_ref().map_or(0, Bytes::len);
        let is_later = version.at_ms.zip(self.query.until_ms).is_some_and(|(at, until)| at > until);
        self.seen += 1;
        self.found.replaced = Some((version.index, before));
        if is_later && self.found.versions.is_empty() {
            self.skipped_bytes += bytes;
        } else {
            self.bytes += bytes;
            self.found.versions.push(version);
        }
    }

    fn add_files(
        &mut self,
        inner: &Inner,
        group: GroupId,
        history: &PartitionHistory<'_>,
    ) -> Result<(), StorageError> {
        let mut files = history.files();
        files.truncate(files.partition_point(|(_, last)| last + 1 < self.query.below) + 1);
        let (index, metrics) = (&inner.history_index, &inner.metrics.history_files);
        let (mut searched, mut misses, mut is_index_read) = (0, 0, false);
        while self.found.next.is_none() {
            let remaining = files.len();
            if !is_index_read && index.is_worth_reading(misses, remaining) {
                index.retain_candidates(group, &self.query.key, &mut files);
                metrics.skipped.inc_by((remaining - files.len()) as u64);
                is_index_read = true;
            }
            let Some((file, last)) = files.pop() else { break };
            if searched == KEY_CHANGES_FILES_MAX {
                self.found.next = Some(last + 1);
            } else {
                searched += 1;
                metrics.searched.inc();
                let has_key = self.add_file(file, inner.options.time_of)?;
                misses = if has_key { 0 } else { misses + 1 };
            }
        }
        Ok(())
    }

    /// Adds the versions in a file; returns whether it has the key.
    fn add_file(&mut self, file: &Arc<HistoryFile>, time_of: TimeOf) -> Result<bool, StorageError> {
        let table = file.table()?;
        let Some(row) = table.get(&self.query.key)? else { return Ok(false) };
        let (all, _) = row.as_chunks::<12>();
        let below = |index: u64| all.partition_point(|it| position(it).0 < index);
        let wanted = all.get(below(self.found.floor + 1)..below(self.query.below));
        let entries = wanted.unwrap_or_default().chunk_by(|a, b| position(a).0 == position(b).0);
        for (first, last) in entries.rev().filter_map(|entry| entry.first().zip(entry.last())) {
            let (first, last) = (position(first), position(last));
            if self.ends_before(last.0) {
                break;
            }
            let (version, before) = stored_version(&table, first, last, time_of)?;
            self.add(version, before);
        }
        Ok(true)
    }
}

/// Decodes one position in the row of a key.
const fn position(bytes: &[u8; 12]) -> Position {
    let [index @ .., a, b, c, d] = *bytes;
    (u64::from_be_bytes(index), u32::from_be_bytes([a, b, c, d]))
}

/// Reads a version from the first and the last change of a key in one entry.
fn stored_version(
    table: &Table,
    first: Position,
    last: Position,
    time_of: TimeOf,
) -> Result<Replacement, StorageError> {
    let mut change = StoredChange::at(table, first)?.complete(table)?;
    let before = change.before.take();
    if last != first {
        change = StoredChange::at(table, last)?.change;
    }
    let at_ms = match change.time(time_of) {
        None => recorded_time(table, &change, time_of)?,
        own => own,
    };
    // A copy does not keep the old value in memory.
    let row = change.after.as_deref().map(Bytes::copy_from_slice);
    Ok((KeyVersion { index: change.index, kind: change.change_kind, at_ms, row }, before))
}

/// Returns the time of a control record that the entry of a stored change has for its partition. Marks end their entry.
fn recorded_time(table: &Table, of: &Change, time_of: TimeOf) -> Result<Option<u64>, StorageError> {
    let last = table.history_block_of(&change_key((of.index, u32::MAX)))?;
    for number in (table.history_blocks().start..=last).rev() {
        let changes = StoredChange::of_block(table, number)?.into_iter().map(|it| it.change);
        for change in changes.rev().skip_while(|change| change.index > of.index) {
            if !change.is_control_record() {
                return Ok(None);
            }
            let is_own = partition_of(&change.key) == partition_of(&of.key);
            if let Some(ms) = change.time(time_of).filter(|_| is_own) {
                return Ok(Some(ms));
            }
        }
    }
    Ok(None)
}
