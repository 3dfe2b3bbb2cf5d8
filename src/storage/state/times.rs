//! Finds the place of a time in a history, and tells how far back in time a history reaches.
//!
//! A change carries the time at the node that accepted it, so times do not ascend in a log. Each chunk and each
//! file therefore knows its lowest and highest time, and a search reads the first one that has a later time.
//!
//! Promises: no dropped change is later than the time of its floor, as far as clocks agree. Where nothing better is
//! known, that is the time at which the loss was noticed. Applying a change computes nothing for this module.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::chunk::{ChangeRef, Chunk};
use super::group::Group;
use super::history::{Change, History, partition_of};
use super::history_format::{StoredChange, change_key};
use super::holds::Reach;
use super::served_history::Floor;
use super::{Inner, State};
use crate::checkpoint::{Checkpoint, HistoryFile, HistoryFloors, Times};
use crate::limits::HISTORY_FUTURE_MS_MAX;
use crate::{GroupId, StorageError};
use tetrarch_runtime::CONTROL_KIND_MIN;

/// The kind of the control records that have nothing but the time of their entry.
pub(super) const TIME_CONTROL_KIND: u8 = CONTROL_KIND_MIN + 1;

/// The kind of the control records with the deadlines of replaced values.
const TTL_CONTROL_KIND: u8 = CONTROL_KIND_MIN + 2;

/// Returns the time that a change itself carries, in milliseconds since 1970, from its kind, its key, its old value
/// and its new value. Only a control record is sure to come with its old value.
pub type TimeOf = fn(u8, &[u8], Option<&[u8]>, Option<&[u8]>) -> Option<u64>;

/// The place of a time in the history of a partition. It is part of the peer protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeIndex {
    /// The first entry above the floor with a change of the partition that is later than the time.
    pub first_later: Option<u64>,
    /// The lowest time from that entry on; `None` without it.
    pub oldest_ms: Option<u64>,
    /// The applied index, up to which the history was searched.
    pub applied: u64,
    /// The history of the partition is complete after this index.
    pub floor: u64,
    /// No change of the partition up to `floor` is later; 0 if the floor is.
    pub floor_ms: u64,
}

impl Change {
    /// Returns the time that the change itself carries.
    pub(super) fn time(&self, time_of: TimeOf) -> Option<u64> {
        time_of(self.change_kind, &self.key, self.before.as_deref(), self.after.as_deref())
    }
}

/// Returns the times of some changes.
pub(super) fn times_of<'a>(changes: impl Iterator<Item = ChangeRef<'a>>, time_of: TimeOf) -> Times {
    let (mut all, mut changes) = (Times::new(), changes.peekable());
    while let Some(partition) = changes.peek().map(|change| change.partition()) {
        let times = all.entry(Bytes::copy_from_slice(partition)).or_default();
        while let Some(change) = changes.next_if(|change| change.partition() == partition) {
            let time = change.time(time_of);
            times.oldest_ms = earlier(times.oldest_ms, time);
            times.newest_ms = times.newest_ms.max(time.unwrap_or(0));
            times.has_marks |=
                change.key() == partition && change.change_kind() != TIME_CONTROL_KIND;
        }
    }
    all
}

fn earlier(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}

/// The history of one partition at one applied index, without the open chunk.
pub(super) struct PartitionHistory<'a> {
    partition: &'a [u8],
    applied: u64,
    pub(super) floor: u64,
    pub(super) floor_ms: u64,
    stored: Option<Checkpoint>,
    /// The sealed chunks, oldest first.
    pub(super) chunks: Vec<Arc<Chunk>>,
}

impl PartitionHistory<'_> {
    /// Returns the files with changes above the floor, oldest first, each with the index of the last one.
    pub(super) fn files(&self) -> Vec<(&Arc<HistoryFile>, u64)> {
        let all = self.stored.iter().flat_map(|checkpoint| &checkpoint.parts().history);
        all.filter_map(|file| Some((file, file.partitions.get(self.partition)?.last)))
            .filter(|(_, last)| *last > self.floor)
            .collect()
    }
}

impl State {
    /// Returns where the changes of a partition begin that are later than a time. A change that is dated far in the
    /// future counts as later only if no earlier one follows it, and may then be as old as the one before it. Blocks
    /// while it reads about one file.
    ///
    /// # Errors
    ///
    /// [`StorageError::NoGroup`]. A damaged history file is no error, and raises the floor.
    pub fn index_at(
        &self,
        group: GroupId,
        partition: &[u8],
        at_ms: u64,
    ) -> Result<TimeIndex, StorageError> {
        let inner = &*self.0.inner;
        let floor = inner.floor_for_search(group, partition, Reach::Served)?;
        Ok(inner.search_time(group, partition, floor, at_ms)?.0)
    }
}

/// A search for the first entry after a time. It takes changes in their order.
struct TimeSearch {
    at_ms: u64,
    now_ms: u64,
    /// The entry that was found, and until then the last one.
    entry: u64,
    is_found: bool,
    /// The lowest time from that entry on.
    oldest_ms: Option<u64>,
    /// The last entry before it whose time is known not to be later, and that time.
    last_earlier: Floor,
    /// The first entry after that one which is dated far in the future.
    misdated: Option<u64>,
}

impl TimeSearch {
    fn pass(&mut self, index: u64, ms: u64) {
        (self.last_earlier, self.misdated) = ((index, ms), None);
    }

    fn add(&mut self, index: u64, time: Option<u64>) {
        if !self.is_found && index != self.entry {
            (self.entry, self.oldest_ms) = (index, None);
        }
        self.oldest_ms = earlier(self.oldest_ms, time);
        let latest = self.now_ms.saturating_add(HISTORY_FUTURE_MS_MAX);
        match time.filter(|_| !self.is_found) {
            Some(ms) if ms <= self.at_ms => self.pass(index, ms),
            Some(ms) if ms > latest => self.misdated = self.misdated.or(Some(index)),
            later => self.is_found |= later.is_some(),
        }
    }

    fn add_chunk(&mut self, history: &PartitionHistory<'_>, chunk: &Chunk, time_of: TimeOf) {
        let Some(times) = chunk.times(time_of).get(history.partition) else { return };
        if self.is_found {
            self.oldest_ms = earlier(self.oldest_ms, times.oldest_ms);
            return;
        }
        let own = chunk.since(history.floor).filter(|it| it.partition() == history.partition);
        if times.newest_ms > self.at_ms {
            own.for_each(|change| self.add(change.index(), change.time(time_of)));
        } else if let Some(last) = own.last() {
            self.pass(last.index(), times.newest_ms);
        }
    }

    fn add_file(
        &mut self,
        inner: &Inner,
        history: &PartitionHistory<'_>,
        file: &Arc<HistoryFile>,
        last: u64,
    ) -> Result<(), StorageError> {
        if let Some(times) = file.times(history.partition).filter(|_| self.is_found) {
            self.oldest_ms = earlier(self.oldest_ms, times.oldest_ms);
            return Ok(());
        }
        let newest_ms = file.newest_ms(history.partition, self.now_ms);
        if !self.is_found && newest_ms <= self.at_ms {
            self.pass(last, newest_ms);
            return Ok(());
        }
        inner.metrics.history_files.searched.inc();
        let table = file.table()?;
        let first = table.history_block_of(&change_key((history.floor + 1, 0)))?;
        for number in first..table.history_blocks().end {
            for StoredChange { change, .. } in StoredChange::of_block(&table, number)? {
                if change.index > history.floor && partition_of(&change.key) == history.partition {
                    self.add(change.index, change.time(inner.options.time_of));
                }
            }
        }
        Ok(())
    }
}

impl Inner {
    /// Returns whether a change does not count for the summary of a file.
    pub(super) fn skips_control_record(&self, kind: u8) -> bool {
        kind == TTL_CONTROL_KIND && self.has_current_formats()
    }

    /// Returns the place of a time above a floor, and the last entry before it that is not later.
    pub(super) fn search_time(
        &self,
        group: GroupId,
        partition: &[u8],
        floor: Floor,
        at_ms: u64,
    ) -> Result<(TimeIndex, u64), StorageError> {
        let (time_of, now_ms) = (self.options.time_of, self.env.cluster_time().ms.max(at_ms));
        let of_open = |history: &History, floor: u64| -> Vec<(u64, Option<u64>)> {
            let own = history.open_since(floor).filter(|it| it.partition() == partition);
            own.map(|change| (change.index(), change.time(time_of))).collect()
        };
        self.search_above(group, partition, floor, of_open, |history, open| {
            let (last_earlier, misdated) = ((0, history.floor_ms), None);
            let mut search = TimeSearch {
                at_ms,
                now_ms,
                entry: 0,
                is_found: false,
                oldest_ms: None,
                last_earlier,
                misdated,
            };
            for (file, last) in history.files() {
                search.add_file(self, history, file, last)?;
            }
            for chunk in &history.chunks {
                search.add_chunk(history, chunk, time_of);
            }
            for (index, time) in open {
                search.add(index, time);
            }
            let oldest_ms = search.oldest_ms.filter(|_| search.is_found);
            let found = TimeIndex {
                first_later: search.misdated.or(search.is_found.then_some(search.entry)),
                oldest_ms: earlier(oldest_ms, search.misdated.map(|_| search.last_earlier.1)),
                applied: history.applied,
                floor: history.floor,
                floor_ms: history.floor_ms,
            };
            Ok((found, search.last_earlier.0))
        })
    }

    fn floor_for_search(
        &self,
        group: GroupId,
        partition: &[u8],
        reach: Reach,
    ) -> Result<Floor, StorageError> {
        self.served_floor(&*self.find(group).ok_or(StorageError::NoGroup)?, partition, 0, 0, reach)
    }

    /// Gives the floor of a group the present time, if it was raised without one.
    pub(super) fn date_floor(&self, group: &Group) {
        if group.layers.read().history.floor_ms().is_none() {
            group.layers.write().history.date_floor(self.env.cluster_time().ms);
        }
    }

    /// Gives the floors of a new manifest their times, if it may have them.
    pub(super) fn date_floors(&self, floors: &mut HistoryFloors, all_ms: Option<u64>) {
        if self.has_times() {
            floors.set_times(all_ms, self.env.cluster_time().ms);
        }
    }

    /// Runs a search in the served history of a partition. `of_open` gets the floor, and copies from the open chunk under
    /// the group's lock. After a damaged file, the search starts again above that file.
    pub(super) fn search_history<O, R>(
        &self,
        group: GroupId,
        partition: &[u8],
        reach: Reach,
        of_open: impl Fn(&History, u64) -> O,
        search: impl Fn(&PartitionHistory<'_>, O) -> Result<R, StorageError>,
    ) -> Result<R, StorageError> {
        self.search_above(
            group,
            partition,
            self.floor_for_search(group, partition, reach)?,
            of_open,
            search,
        )
    }

    fn search_above<O, R>(
        &self,
        group: GroupId,
        partition: &[u8],
        hidden: Floor,
        of_open: impl Fn(&History, u64) -> O,
        search: impl Fn(&PartitionHistory<'_>, O) -> Result<R, StorageError>,
    ) -> Result<R, StorageError> {
        loop {
            self.check_failure()?;
            let found = self.find(group).ok_or(StorageError::NoGroup)?;
            self.date_floor(&found);
            let layers = found.layers.read();
            let applied = layers.applied.as_ref().ok_or(StorageError::NoGroup)?.index;
            let or_now = |ms: Option<u64>| ms.unwrap_or_else(|| self.env.cluster_time().ms);
            let (mut floor, mut floor_ms) =
                (layers.history.floor(), or_now(layers.history.floor_ms()));
            if let Some(floors) = layers.base.as_ref().map(|base| &base.parts().floors) {
                floor = floor.max(floors.partitions.get(partition).copied().unwrap_or(0));
                floor_ms = floor_ms.max(or_now(floors.partition_ms(partition)));
            }
            if hidden.0 > floor {
                (floor, floor_ms) = (hidden.0.min(applied), floor_ms.max(hidden.1));
            }
            let chunks = layers.history.sealed_since(floor).cloned().collect();
            let (stored, open) = (layers.stored_after(floor), of_open(&layers.history, floor));
            drop(layers);
            let floor_ms = self.repaired_floor_ms(&found, floor_ms);
            let history = PartitionHistory { partition, applied, floor, floor_ms, stored, chunks };
            match (search(&history, open), &history.stored) {
                (Err(error), Some(checkpoint)) => self.lose_history(checkpoint, error)?,
                (result, _) => return result,
            };
        }
    }
}
