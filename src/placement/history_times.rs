//! The times at which change histories begin, and at which reshardings were committed.
//!
//! Why it exists: the stored changes do not show that a history was off, that a restore, a mode switch or a recovery
//! has replaced the keys, that older changes have no times, or that retired parents were dropped. A read by time must
//! not cross such a gap.
//!
//! The catalog has no clock. So an event first has only its epoch, and [`NoteTime`](crate::CatalogCommand::NoteTime) adds the time.
//! Relies on the proposer of that command to read the clock after the groups reject requests of earlier epochs.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, Mode, NamespaceEntry};
use super::change::Change;
use super::legacy::LegacyFeature;
use crate::limits::{RETIRED_CLOCK_MARGIN_MS, SHORT_HISTORY_MS_MAX};
use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_runtime::CollectBTree;

/// The time of an event. A pending one is greater than all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum EventTime {
    /// The event was before this time, in milliseconds since 1970.
    At(u64),
    /// The event was at this epoch.
    Pending(u64),
}

impl EventTime {
    const fn ms(self) -> Option<u64> {
        match self {
            Self::At(ms) => Some(ms),
            Self::Pending(_) => None,
        }
    }
}

/// The log entries that may belong to transactions without marks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Unmarked {
    /// The cluster was founded or recovered in a format with marks.
    #[default]
    None,
    /// An upgrade is finalized, and such transactions may still run.
    Pending,
    /// They have all ended within these indexes.
    UpTo(BTreeMap<GroupId, u64>),
}

/// The times of the events that limit change histories. Empty before format 4.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryTimes {
    /// The end of the last gap, or from format 5 on the creation of the namespace.
    starts: BTreeMap<NamespaceId, EventTime>,
    /// The commit of each resharding that still has its parents.
    commits: BTreeMap<u64, EventTime>,
    /// The last commit whose parents are dropped.
    dropped: Option<EventTime>,
    unmarked: Unmarked,
    /// For each namespace whose history was off, or whose mode was switched: an index of each of its groups since then.
    /// Part of format 5.
    #[serde(skip)]
    pub(super) erased: ErasedIndexes,
}

/// By namespace and group, the index up to which a history is erased, whatever times its changes carry.
pub(super) type ErasedIndexes = BTreeMap<NamespaceId, BTreeMap<GroupId, u64>>;

impl HistoryTimes {
    /// Notes that the transactions so far have no marks.
    pub(super) fn begin_control_records(&mut self) {
        self.unmarked = Unmarked::Pending;
    }

    /// Forgets a namespace that is purged.
    pub(super) fn forget(&mut self, namespace: NamespaceId) {
        self.starts.remove(&namespace);
        self.erased.remove(&namespace);
    }

    /// Notes that the parents of this operation and of earlier ones are dropped.
    pub(super) fn drop_parents(&mut self, operation: u64) {
        let newest = self.commits.range(..=operation).next_back();
        self.dropped = newest.map(|(_, time)| *time).or(self.dropped);
        self.commits.retain(|id, _| *id > operation);
    }
}

/// Returns whether the groups record the changes of a namespace.
fn has_history(entry: &NamespaceEntry) -> bool {
    entry.mode == Mode::Linearizable && entry.history_ms > 0
}

impl Catalog {
    /// Returns the time from which the history of a namespace has no gap, dropped parents included: 0 if it has
    /// never had one, and `None` until the last one has its time.
    pub fn history_start_ms(&self, namespace: NamespaceId) -> Option<u64> {
        let own = self.history_times.starts.get(&namespace).copied();
        own.max(self.history_times.dropped).map_or(Some(0), EventTime::ms)
    }

    /// Returns the indexes after which all transactions of a namespace have marks; none if they always had. Their
    /// groups may be retired. They are known once the history of a namespace in all groups has its start.
    pub fn last_unmarked(&self, namespace: NamespaceId) -> Option<BTreeMap<GroupId, u64>> {
        let is_from_format_4 = self.has_own_members(namespace);
        match &self.history_times.unmarked {
            Unmarked::Pending if !is_from_format_4 => None,
            Unmarked::UpTo(indexes) if !is_from_format_4 => Some(indexes.clone()),
            _ => Some(BTreeMap::new()),
        }
    }

    /// Returns the indexes up to which the history of a namespace is erased, since it was off or its mode was switched.
    pub fn erased_indexes(&self, namespace: NamespaceId) -> BTreeMap<GroupId, u64> {
        self.history_times.erased.get(&namespace).cloned().unwrap_or_default()
    }

    /// Returns the index up to which a group's changes of a namespace are no history: they are erased, or a restore or a
    /// mode switch has written them, with other times than those of the writes that they repeat.
    pub fn history_start_index(&self, namespace: NamespaceId, group: GroupId) -> u64 {
        let erased = self.history_times.erased.get(&namespace).and_then(|it| it.get(&group));
        self.restores.min_index(namespace, group).max(erased.copied().unwrap_or(0))
    }

    /// Returns whether [`Self::last_unmarked`] waits for the indexes of a [`NoteTime`](crate::CatalogCommand::NoteTime).
    pub const fn lacks_last_unmarked(&self) -> bool {
        matches!(self.history_times.unmarked, Unmarked::Pending)
    }

    /// Returns a time after the commit of a resharding whose parents are retired, once it is known.
    pub fn committed_ms(&self, lineage: u64) -> Option<u64> {
        self.history_times.commits.get(&lineage)?.ms()
    }

    /// Returns whether an event waits for [`NoteTime`](crate::CatalogCommand::NoteTime).
    pub fn has_undated(&self) -> bool {
        self.has_undated_except(&BTreeSet::new())
    }

    /// Returns whether such an event is not a gap of one of these namespaces.
    pub fn has_undated_except(&self, except: &BTreeSet<NamespaceId>) -> bool {
        let HistoryTimes { starts, commits, dropped, .. } = &self.history_times;
        let starts = starts.iter().filter(|(id, _)| !except.contains(*id)).map(|(_, time)| time);
        starts.chain(commits.values()).chain(dropped).any(|time| time.ms().is_none())
    }

    /// Returns the namespaces whose last gap has no time yet, each with the epoch at which the gap ended.
    pub fn undated_namespaces(&self) -> impl Iterator<Item = (&NamespaceEntry, u64)> {
        self.namespaces.values().filter_map(|entry| {
            match self.history_times.starts.get(&entry.id)? {
                EventTime::Pending(epoch) => Some((entry, *epoch)),
                EventTime::At(_) => None,
            }
        })
    }

    /// Returns the newest resharding up to which all parents have outlasted a history above a day at this time.
    pub fn expired_lineage(&self, now_ms: u64) -> Option<u64> {
        self.history_times.commits.first_key_value()?;
        let kept_ms = u64::try_from(self.longest_history().as_millis()).ok();
        let kept_ms = kept_ms.filter(|ms| *ms > SHORT_HISTORY_MS_MAX)?;
        let latest = EventTime::At(now_ms.checked_sub(kept_ms + RETIRED_CLOCK_MARGIN_MS)?);
        let expired = self.history_times.commits.iter().take_while(|(_, time)| **time <= latest);
        expired.last().map(|(id, _)| *id)
    }

    /// Notes that the present change ends a gap in the history of a namespace.
    pub(super) fn begin_history(&mut self, entry: &NamespaceEntry) {
        if self.had(LegacyFeature::KeyHistory) && has_history(entry) {
            self.history_times.starts.insert(entry.id, EventTime::Pending(self.epoch + 1));
        }
    }

    /// Notes that the present change turns the history of a namespace off. See [`Self::is_recorded`].
    pub(super) fn end_history(&mut self, namespace: NamespaceId) {
        if self.had(LegacyFeature::HistoryGenerations) {
            self.history_times.starts.insert(namespace, EventTime::Pending(self.epoch + 1));
        }
    }

    /// Returns whether the history of a namespace needs its writes. After it was turned off, it does until its groups
    /// are fenced: a reader that meets an unrecorded write then also learns that its catalog is outdated.
    pub fn is_recorded(&self, entry: &NamespaceEntry) -> bool {
        entry.history_ms > 0
            || matches!(self.history_times.starts.get(&entry.id), Some(EventTime::Pending(_)))
    }

    /// Returns whether a gap or a resharding has a time after this one.
    pub fn has_time_after(&self, ms: u64) -> bool {
        let HistoryTimes { starts, commits, dropped, .. } = &self.history_times;
        starts.values().chain(commits.values()).chain(dropped).any(|time| time.ms() > Some(ms))
    }

    /// Applies a [`RepairTimes`](crate::CatalogCommand::RepairTimes). Each event was before the present, so that is a safe time for it.
    pub(super) fn repair_times(&mut self, epoch: u64, now_ms: u64) -> Change {
        if epoch != self.epoch || !self.has_time_after(now_ms) {
            return Change::None;
        }
        let HistoryTimes { starts, commits, dropped, .. } = &mut self.history_times;
        for time in starts.values_mut().chain(commits.values_mut()).chain(dropped) {
            if time.ms() > Some(now_ms) {
                *time = EventTime::At(now_ms);
            }
        }
        Change::Made
    }

    /// Notes that the namespaces from an id on were created at a time, before which they have no history.
    pub(super) fn date_new_namespaces(&mut self, first: NamespaceId, at_ms: u64) {
        if self.had(LegacyFeature::VersionDetails) {
            for entry in self.namespaces.values().filter(|it| it.id >= first && has_history(it)) {
                self.history_times.starts.entry(entry.id).or_insert(EventTime::At(at_ms));
            }
        }
    }

    /// Notes that no history reaches back before an epoch.
    pub(super) fn begin_all_histories(&mut self, epoch: u64) {
        let pending = EventTime::Pending(epoch);
        let recorded = self.namespaces.values().filter(|entry| has_history(entry));
        self.history_times = HistoryTimes {
            starts: recorded.map(|entry| (entry.id, pending)).collect_btree(),
            commits: self.resharding.lineage.iter().map(|past| (past.id, pending)).collect_btree(),
            dropped: None,
            unmarked: Unmarked::None,
            erased: BTreeMap::new(),
        };
    }

    /// Notes that the present change commits a resharding.
    pub(super) fn note_commit(&mut self, operation: u64) {
        if self.had(LegacyFeature::KeyHistory) {
            self.history_times.commits.insert(operation, EventTime::Pending(self.epoch + 1));
        }
    }

    /// Applies a [`NoteTime`](crate::CatalogCommand::NoteTime). Only the first indexes count.
    pub(super) fn note_time_and_indexes(
        &mut self,
        epoch: u64,
        at_ms: u64,
        except: &BTreeSet<NamespaceId>,
        indexes: &BTreeMap<GroupId, u64>,
    ) -> Change {
        if self.had(LegacyFeature::VersionDetails) {
            let erased = self.undated_namespaces().filter(|(it, since)| {
                (it.recorded_since == *since || it.switch.is_some()) && *since <= epoch
            });
            let ids: Vec<_> =
                erased.map(|(it, _)| it.id).filter(|id| !except.contains(id)).collect();
            for id in ids {
                // A home needs only the index of its own group, and the others need none of a home.
                let home = self.home_of(id);
                let mut own = indexes.clone();
                own.retain(|group, _| self.home_of_group(*group) == home);
                self.history_times.erased.insert(id, own);
            }
        }
        let change = self.note_time(epoch, at_ms, except);
        if indexes.is_empty() || !self.lacks_last_unmarked() {
            return change;
        }
        self.history_times.unmarked = Unmarked::UpTo(indexes.clone());
        Change::Made
    }

    fn note_time(&mut self, epoch: u64, at_ms: u64, except: &BTreeSet<NamespaceId>) -> Change {
        let HistoryTimes { starts, commits, dropped, .. } = &mut self.history_times;
        let mut change = Change::None;
        let starts = starts.iter_mut().filter(|(id, _)| !except.contains(*id));
        for time in starts.map(|(_, time)| time).chain(commits.values_mut()).chain(dropped) {
            if matches!(*time, EventTime::Pending(since) if since <= epoch) {
                *time = EventTime::At(at_ms);
                change = Change::Made;
            }
        }
        change
    }
}

#[cfg(test)]
mod tests;
