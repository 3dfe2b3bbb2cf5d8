//! Hides the changes that a partition no longer serves.
//!
//! Expired changes stay for as long as they share a chunk, a file or a group with a longer history. A reader of one
//! partition must not get them: a value that has left the history may be a secret. Only a long reader gets those that
//! its hold keeps (`holds`), and none from before the start of the history.
//!
//! The age of a change is the time since this process applied it, which no wrong clock affects. Changes from before
//! the process or from a catch-up, and those before the start of a history, are also judged by the times that they
//! carry, which are compared with the cluster time. Where the index of a start is known, no time hides a later change.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Inner;
use super::group::Group;
use super::history::partition_of;
use super::holds::{Holds, Reach};
use crate::StorageError;
use crate::limits::{
    HISTORY_CURSOR_GRACE_MS, HISTORY_PARTITION_BYTES, HISTORY_REPAIRED_FLOORS_MAX,
    HISTORY_SEARCH_EVERY_MS,
};
use crate::window::Window;
use tetrarch_runtime::limits::AGREED_CLOCKS_SPREAD_MS;

/// Which changes of a partition are served.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServedHistory {
    /// The greatest age, in milliseconds.
    pub age_ms: u64,
    /// The time up to which none is, in milliseconds since 1970; 0 if there is no such time.
    pub start_ms: u64,
    /// The index up to which none is.
    pub start_index: u64,
    /// The epoch since which the history is on; `None` while it is off.
    pub recorded_since: Option<u64>,
}

/// An index up to which changes are hidden, and a time that none of them exceeds.
pub(super) type Floor = (u64, u64);

/// What a group knows of the ages of its entries.
#[derive(Debug, Default)]
pub(super) struct EntryAges {
    /// For each time in milliseconds: the index up to which entries are older.
    pub(super) older_than: BTreeMap<u64, u64>,
    /// The cluster time when that was told.
    pub(super) told_ms: u64,
    /// The last entry that may be older than this process knows.
    pub(super) last_late: Option<u64>,
    /// The times of floors that were found to be in the future, each with the time at which that was noticed.
    repaired: BTreeMap<u64, u64>,
    /// The last searches by time, by partition and purpose.
    searches: BTreeMap<(Bytes, Purpose), Search>,
    /// The entries that long readers keep beyond their time.
    pub(super) holds: Holds,
}

impl EntryAges {
    /// Returns the index after which all entries are known to be younger than so many milliseconds.
    pub(super) fn younger_after(&self, ms: u64) -> u64 {
        let older = self.older_than.get(&ms).copied().unwrap_or(0);
        older.max(self.last_late.unwrap_or(u64::MAX))
    }
}

/// Whether a search is for the start of a history and not for its age, and its grace.
type Purpose = (bool, u64);

#[derive(Clone, Copy, Debug)]
struct Search {
    floor: Floor,
    /// The applied index, if no later change was found: further entries can then raise the floor.
    open_at: Option<u64>,
}

impl Inner {
    /// Returns the index up to which a cursor or a view at `index` must be refused, if it is below that. Readers of
    /// several partitions are not limited.
    pub(super) fn hidden_floor(
        &self,
        group: &Group,
        window: &Window,
        index: u64,
        reach: Reach,
    ) -> Result<Option<u64>, StorageError> {
        let partition = partition_of(&window.from);
        // The end of a whole partition is the next one.
        let is_within = |to: &Bytes| {
            to.starts_with(partition)
                || super::changes::end_of(partition).is_some_and(|end| {
                    to.strip_prefix(&end[..]).is_some_and(|rest| rest.iter().all(|byte| *byte == 0))
                })
        };
        if partition.len() < HISTORY_PARTITION_BYTES || !window.to.as_ref().is_some_and(is_within) {
            return Ok(None);
        }
        // A reader from the very start asks where the history begins, and needs no grace.
        let grace_ms = if index == 0 { 0 } else { HISTORY_CURSOR_GRACE_MS };
        let is_hidden = self.served_floor(group, partition, grace_ms, index, reach)?.0 > index;
        is_hidden.then(|| Ok(self.served_floor(group, partition, 0, index, reach)?.0)).transpose()
    }

    /// Returns the floor of the served history. It may be too low if it is at most `index`.
    pub(super) fn served_floor(
        &self,
        group: &Group,
        partition: &[u8],
        grace_ms: u64,
        index: u64,
        reach: Reach,
    ) -> Result<Floor, StorageError> {
        let served = self.retention.lock().clone().and_then(|it| it.served(group.id, partition));
        let Some(served) = served else { return Ok((0, 0)) };
        let (age_ms, ages) = (served.age_ms + grace_ms, group.ages.lock());
        let counted =
            ages.older_than.get(&age_ms).map(|it| (*it, ages.told_ms.saturating_sub(age_ms)));
        let last_late = ages.last_late.unwrap_or(u64::MAX);
        let held = ages.holds.reach(partition, served.recorded_since, index, reach);
        drop(ages);
        let mut floor = counted.unwrap_or_default();
        let now_ms = self.env.cluster_time().earliest_ms;
        if floor.0.max(index) < last_late {
            let every = &HISTORY_SEARCH_EVERY_MS;
            let step_ms = (age_ms / 20).clamp(*every.start(), *every.end());
            let until_ms = now_ms.saturating_sub(age_ms) / step_ms * step_ms;
            let (last, ms) = self.floor_at(group, partition, (false, grace_ms), until_ms)?;
            floor = floor.max((last.min(last_late), ms));
        }
        floor.0 = held.map_or(floor.0, |held| held.min(floor.0));
        if served.start_ms > 0 {
            // A start that is not yet known is the present.
            let start_ms = if served.start_ms == u64::MAX { now_ms } else { served.start_ms };
            let has_grace = grace_ms > 0 && now_ms < start_ms + grace_ms;
            let until_ms = if has_grace { start_ms.saturating_sub(grace_ms) } else { start_ms };
            let (last, ms) = self.floor_at(group, partition, (true, grace_ms), until_ms)?;
            let hidden = match served.start_index {
                0 => last,
                index if has_grace => last.min(index),
                index => index,
            };
            floor = floor.max((hidden, ms.min(now_ms)));
        }
        Ok(floor)
    }

    /// Returns the time of a floor, unless a wrong clock has put it into the future. No dropped change can be later than
    /// the moment at which this process has first seen the floor, so that is its time then.
    pub(super) fn repaired_floor_ms(&self, group: &Group, floor_ms: u64) -> u64 {
        let Some(now_ms) = self.env.cluster_time().majority_ms() else { return floor_ms };
        let repaired = &mut group.ages.lock().repaired;
        if floor_ms > now_ms.saturating_add(AGREED_CLOCKS_SPREAD_MS) {
            if repaired.len() >= HISTORY_REPAIRED_FLOORS_MAX && !repaired.contains_key(&floor_ms) {
                repaired.pop_first();
            }
            repaired.entry(floor_ms).or_insert(now_ms);
        }
        repaired.get(&floor_ms).copied().unwrap_or(floor_ms)
    }

    /// Returns the last entry that has changed a partition before the first one after a time.
    fn floor_at(
        &self,
        group: &Group,
        partition: &[u8],
        purpose: Purpose,
        until_ms: u64,
    ) -> Result<Floor, StorageError> {
        let (name, applied) =
            ((Bytes::copy_from_slice(partition), purpose), *group.announced.borrow());
        let known = group.ages.lock().searches.get(&name).copied();
        let is_valid =
            |it: &Search| it.floor.1 == until_ms && it.open_at.is_none_or(|at| at >= applied);
        if let Some(known) = known.filter(is_valid) {
            return Ok(known.floor);
        }
        let (found, last_earlier) = self.search_time(group.id, partition, (0, 0), until_ms)?;
        let open_at = found.first_later.is_none().then_some(found.applied);
        let floor = (last_earlier, until_ms);
        let (retention, mut ages) = (self.retention.lock().clone(), group.ages.lock());
        if known.is_none()
            && let Some(retention) = retention
        {
            ages.searches.retain(|(name, _), _| retention.served(group.id, name).is_some());
        }
        ages.searches.insert(name, Search { floor, open_at });
        Ok(floor)
    }
}
