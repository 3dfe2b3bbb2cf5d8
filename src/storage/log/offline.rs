//! Reads the log of a stopped node without changing it, as far as it is readable.
//!
//! Promises: nothing is written. What is returned is what the node had at some moment: after the
//! first damage nothing more is read, since a later truncation or vote may be in the damaged part.
//! Relies on: `recover`, whose checks it shares.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::end_mark::EndMark;
use super::index::LogIndex;
use super::read;
use super::recover::{Recovery, segments};
use super::segment::SegmentPool;
use super::types::{Entry, GroupState, LogOptions};
use crate::{Disk, GroupId, OpenMode, StorageError};
use tetrarch_runtime::CollectBTree;

/// The log of a stopped node.
#[derive(Debug)]
pub struct OfflineLog {
    log_index: LogIndex,
    damage: Vec<StorageError>,
    lsn: u64,
}

impl OfflineLog {
    /// Reads the segments below `dir`. Damage is not an error: see [`OfflineLog::damage`].
    ///
    /// # Errors
    ///
    /// When the directory cannot be listed.
    pub fn open(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self, StorageError> {
        let names = disk.list(dir).map_err(|e| StorageError::io("list log directory", dir, e))?;
        let segment_bytes = LogOptions::default().segment_bytes;
        let pool = SegmentPool::open(Arc::clone(disk), dir, &[], segment_bytes)?;
        let (_obsolete, run) = segments(&names);
        let mut recovery = Recovery::new(disk, pool);
        let mut damage = Vec::new();
        let mark = EndMark::read(&**disk, dir).unwrap_or_else(|error| {
            damage.push(error);
            None
        });
        let read = recovery.read(dir, &run, OpenMode::Read);
        damage.extend(read.and_then(|()| recovery.check_end(dir, mark, segment_bytes)).err());
        damage.extend(recovery.check_floor(dir, run.first().copied()).err());
        damage.extend(recovery.check_holes(dir).err());
        let lsn = recovery.out.numbers.reported_lsn;
        Ok(Self { log_index: recovery.out.log_index, damage, lsn })
    }

    /// Returns the damage that was found. Everything that was written after it is missing here.
    pub fn damage(&self) -> &[StorageError] {
        &self.damage
    }

    /// Returns the number of the last batch that was read and is not provisional.
    pub fn lsn(&self) -> u64 {
        self.lsn
    }

    /// Returns all notes.
    pub fn notes(&self) -> BTreeMap<u64, Bytes> {
        self.log_index.notes.iter().map(|(key, (value, _))| (*key, value.clone())).collect_btree()
    }

    /// Returns the groups that have a record in the log.
    pub fn groups(&self) -> Vec<GroupId> {
        self.log_index.groups.keys().copied().collect()
    }

    /// Returns the state of a group; the default for an unknown group.
    pub fn state(&self, group: GroupId) -> GroupState {
        let Some(found) = self.log_index.groups.get(&group) else { return GroupState::default() };
        GroupState {
            vote: found.vote.as_ref().map(|(vote, _)| vote.clone()),
            committed: found.committed.as_ref().map(|(committed, _)| committed.clone()),
            purged: found.purged.as_ref().map(|(purged, _)| purged.clone()),
            first_index: found.last().map(|_| found.first),
            last_index: found.last(),
        }
    }

    /// Returns the last entry of a group before the first one that is missing.
    pub fn last_readable(&self, group: GroupId) -> Option<u64> {
        let found = self.log_index.groups.get(&group)?;
        let last = found.last()?;
        match (found.first..=last).find(|index| found.location(*index).is_none()) {
            Some(missing) => (missing > found.first).then(|| missing - 1),
            None => Some(last),
        }
    }

    /// Returns entries of a range, up to `bytes_max` in all but at least one. It ends before the first
    /// entry that is missing, and is empty if that is the first one of the range.
    ///
    /// # Errors
    ///
    /// When a file cannot be read, or an entry does not match its checksum.
    pub fn read(
        &self,
        group: GroupId,
        range: std::ops::Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        let mut entries = Vec::new();
        for run in read::plan(&self.log_index, group, range, bytes_max) {
            entries.extend(read::read_run(&run.segment, run.first, &run.locations)?);
        }
        Ok(entries)
    }
}
