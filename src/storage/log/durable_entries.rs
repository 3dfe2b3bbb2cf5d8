//! Tells where durable entries are on the disk, for history files that link to their segments, and what
//! the log means for the disk budget.
//!
//! Promises: a segment keeps its name and its durable bytes while a caller holds it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use super::segment::Segment;
use super::shared::Shared;
use super::space::LogSpace;
use super::write_queue::WriteQueue;
use super::{Entry, GroupState, Log, read};
use crate::{GroupId, StorageError};
use tetrarch_runtime::CollectBTree;

/// A view of a log that does not keep it open. Without a log it has no entries.
#[derive(Clone, Debug, Default)]
pub struct DurableEntries(Weak<Shared>);

impl Log {
    /// Returns the view through which the state finds values in the segments.
    pub fn durable_entries(&self) -> DurableEntries {
        DurableEntries(Arc::downgrade(&self.shared))
    }

    /// Returns the state of each group on the disk, without the changes that wait in the queue.
    pub fn durable_states(&self) -> BTreeMap<GroupId, GroupState> {
        let queue = WriteQueue::recovered(&self.shared.log_index.lock());
        let states = queue.groups.iter().map(|(id, group)| (*id, group.state()));
        states.filter(|(_, state)| *state != GroupState::default()).collect_btree()
    }

    /// Returns the entries of a range that are on the disk, whatever waits in the queue; none if its first one is not.
    pub fn read_durable(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError> {
        let runs = read::plan(&self.shared.log_index.lock(), group, range, bytes_max);
        let mut entries = Vec::new();
        for run in runs {
            entries.extend(read::read_run(&run.segment, run.first, &run.locations)?);
        }
        Ok(entries)
    }
}

impl DurableEntries {
    /// Lets the next batches record the end of the log, and be provisional.
    pub(crate) fn allow_marks(&self) {
        if let Some(shared) = self.0.upgrade() {
            shared.writes_marks.store(true, Ordering::Release);
        }
    }

    /// Evicts durable entries from the log's cache until it has at most so many bytes.
    pub(crate) fn evict_above(&self, cache_bytes: usize) {
        let Some(shared) = self.0.upgrade() else { return };
        let mut queue = shared.queue.lock();
        queue.evict_above(cache_bytes);
        shared.metrics.cache_bytes.set(i64::try_from(queue.cache_size.bytes()).unwrap_or(0));
    }

    /// Returns the segment, the offset and the length of an entry, if it is durable and not purged.
    pub(crate) fn locate(&self, group: GroupId, index: u64) -> Option<(Arc<Segment>, u32, u32)> {
        let shared = self.0.upgrade()?;
        let log_index = shared.log_index.lock();
        let location = log_index.groups.get(&group)?.location(index)?;
        Some((Arc::clone(log_index.segments.get(&location.seq)?), location.offset, location.len))
    }

    /// Returns the size of a new segment.
    pub(crate) fn segment_bytes(&self) -> Option<u64> {
        Some(self.0.upgrade()?.options.segment_bytes)
    }

    /// Returns what the log needs of the disk, and what it can give back.
    pub(crate) fn space(&self) -> Option<LogSpace> {
        Some(LogSpace::of(&*self.0.upgrade()?))
    }

    /// Returns the number of the log's oldest segment.
    pub(crate) fn oldest_segment(&self) -> Option<u64> {
        self.0.upgrade()?.log_index.lock().segments.keys().next().copied()
    }
}
