//! Reads the log of a stopped node without changing it, as far as it is readable.
//!
//! Promises: nothing is written. What is returned is what the node had at some moment: after the
//! first damage nothing more is read, since a later truncation or vote may be in the damaged part.
//! Relies on: `recover`, whose checks it shares.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::format::{SECTOR, SegmentHeader};
use super::index::LogIndex;
use super::recover::{Recovery, check_version, corrupt, find_batch, segments};
use super::segment::{Segment, SegmentPool, segment_path};
use super::types::{Entry, GroupState, LogOptions};
use super::{read, recover};
use crate::{Disk, GroupId, OpenMode, StorageError};

/// The log of a stopped node.
#[derive(Debug)]
pub struct OfflineLog {
    log_index: LogIndex,
    damage: Vec<StorageError>,
    lsn: u64,
}

/// The last segment with a valid header, whose end is checked when no other follows.
struct LastSegment {
    path: std::path::PathBuf,
    header: SegmentHeader,
    bytes: Vec<u8>,
    end: recover::End,
}

impl OfflineLog {
    /// Reads the segments below `dir`. Damage is not an error: see [`OfflineLog::damage`].
    ///
    /// # Errors
    ///
    /// When the directory cannot be listed.
    pub fn open(disk: &Arc<dyn Disk>, dir: &Path) -> Result<Self, StorageError> {
        let names = disk.list(dir).map_err(|e| StorageError::io("list log directory", dir, e))?;
        let pool =
            SegmentPool::open(Arc::clone(disk), dir, &[], LogOptions::default().segment_bytes)?;
        let (_obsolete, run) = segments(&names);
        let mut recovery = Recovery::new(disk, pool);
        let (mut damage, mut last) = (Vec::new(), None);
        for (at, seq) in run.iter().enumerate() {
            let is_last = at + 1 == run.len();
            let read = examine(&mut recovery, &**disk, &segment_path(dir, *seq), *seq, is_last);
            match read {
                Ok(None) => {}
                Ok(found) => last = found,
                Err(error) => {
                    damage.push(error);
                    last = None;
                    break;
                }
            }
        }
        if let Some(LastSegment { path, header, bytes, end }) = last {
            damage.extend(recovery.check_nothing_after(&path, &header, &bytes, &end).err());
        }
        damage.extend(recovery.check_floor(dir, run.first().copied()).err());
        damage.extend(recovery.check_holes(dir).err());
        let lsn = recovery.out.numbers.lsn;
        Ok(Self { log_index: recovery.out.log_index, damage, lsn })
    }

    /// Returns the damage that was found. Everything that was written after it is missing here.
    pub fn damage(&self) -> &[StorageError] {
        &self.damage
    }

    /// Returns the number of the last batch that was read.
    pub fn lsn(&self) -> u64 {
        self.lsn
    }

    /// Returns all notes.
    pub fn notes(&self) -> BTreeMap<u64, Bytes> {
        self.log_index.notes.iter().map(|(key, (value, _))| (*key, value.clone())).collect()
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

/// Reads a segment into the index. Returns `None` for one that was just being started when the node
/// stopped.
fn examine(
    recovery: &mut Recovery,
    disk: &dyn Disk,
    path: &Path,
    seq: u64,
    is_last: bool,
) -> Result<Option<LastSegment>, StorageError> {
    let failed = |error| StorageError::io("read log segment", path, error);
    let file = disk.open(path, OpenMode::Read).map_err(failed)?;
    let len = file.len().map_err(failed)?;
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
    let count = file.read_at(0, &mut bytes).map_err(failed)?;
    bytes.truncate(count);
    let Some(header) = SegmentHeader::decode(&bytes).filter(|header| header.seq == seq) else {
        let has_batches = find_batch(&bytes, SECTOR, |batch| batch.seq == seq).is_some();
        if !is_last || has_batches || (recovery.before.is_none() && seq > 1) {
            return Err(corrupt(path, 0, "the segment header is damaged"));
        }
        return Ok(None);
    };
    check_version(path, header.version)?;
    recovery.check_first_lsn(path, &header)?;
    recovery.raise_floor(path, seq, header.floor)?;
    let segment = Segment { seq, path: path.to_owned(), file, len };
    recovery.out.log_index.segments.insert(seq, Arc::new(segment));
    let end = recovery.batches(path, &header, &bytes)?;
    recovery.before = Some((path.to_owned(), end));
    Ok(Some(LastSegment { path: path.to_owned(), header, bytes, end }))
}
