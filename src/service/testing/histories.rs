//! The views and histories of the fake groups, for scans and watches.
//!
//! Promises: a page at an earlier index has the rows of that index. Relies on one index for all
//! groups.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use tetrarch_consensus::{ConfirmedCommit, ReadError};
use tetrarch_model::{GroupId, NodeId, Row};
use tetrarch_storage::state::{
    Change, Changes, HistoryTrimmed, KeyChanges, KeyChangesQuery, Page, PageRows, TimeIndex,
};

use super::super::LocalReader;
use super::key_histories::{FakeHistory, own_time};
use super::{FakeLocalGroups, LinkState, World};

impl World {
    /// Trims all histories up to this index.
    pub fn trim(&self, floor: u64) {
        let mut state = self.state.lock();
        state.floor = floor;
        let trimmed = state.history.iter().filter(|(_, change)| change.index <= floor);
        let floor_ms =
            trimmed.filter_map(|(_, change)| own_time(change)).fold(state.floor_ms, u64::max);
        state.floor_ms = floor_ms;
        state.history.retain(|(_, change)| change.index > floor);
    }

    /// Lets a node without replicas say that it is about to open them.
    pub fn set_opening(&self, node: u64) {
        self.state.lock().opening = Some(NodeId(node));
    }

    /// Returns all retained changes of a group but the marks: index, number and key.
    pub fn changes(&self, group: GroupId) -> Vec<(u64, u32, Bytes)> {
        let state = self.state.lock();
        let of_group =
            state.history.iter().filter(|(id, it)| *id == group && !it.is_control_record());
        of_group.map(|(_, change)| (change.index, change.seq, change.key.clone())).collect()
    }

    /// Dates the newest change, a put, earlier in the history, as a slow clock would.
    pub fn backdate(&self, ms: u64) {
        let mut state = self.state.lock();
        let bytes = state.history.last_mut().unwrap().1.after.as_mut().unwrap();
        let mut row = Row::decode(bytes).unwrap();
        row.modified_ms -= ms;
        *bytes = row.encode();
    }

    /// Returns the newest index of all groups.
    pub fn index(&self) -> u64 {
        self.state.lock().index
    }
}

impl FakeLocalGroups {
    fn history(&self, group: GroupId) -> Result<FakeHistory, ReadError> {
        if !self.hosts {
            return Err(ReadError::NotHere);
        }
        let applied = self.applied_here();
        let state = self.world.state.lock();
        let own =
            state.history.iter().filter(|(id, change)| *id == group && change.index <= applied);
        let changes = own.map(|(_, change)| change.clone()).collect();
        Ok(FakeHistory { changes, floor: state.floor, floor_ms: state.floor_ms })
    }
}

impl LocalReader for FakeLocalGroups {
    fn page(
        &self,
        group: GroupId,
        page: Page,
    ) -> Result<Result<PageRows, HistoryTrimmed>, ReadError> {
        if !self.hosts {
            return Err(ReadError::NotHere);
        }
        let state = self.world.state.lock();
        let (index, rows) = state.applied_by(self.node);
        let at = page.at.unwrap_or(index);
        if at < state.floor {
            return Ok(Err(HistoryTrimmed { floor: state.floor }));
        }
        let of_group = rows.iter().filter(|((id, _), _)| *id == group);
        let mut rows: BTreeMap<Bytes, Bytes> =
            of_group.map(|((_, key), row)| (key.clone(), row.clone())).collect();
        for (_, change) in state.history.iter().rev().filter(|(id, _)| *id == group) {
            if change.index > at && !change.is_control_record() {
                match &change.before {
                    Some(row) => rows.insert(change.key.clone(), row.clone()),
                    None => rows.remove(&change.key),
                };
            }
        }
        let within = |key: &Bytes| *key >= page.from && page.to.as_ref().is_none_or(|to| key < to);
        rows.retain(|key, _| within(key));
        let mut rows: Vec<_> = rows.into_iter().collect();
        if page.reverse {
            rows.reverse();
        }
        let more = rows.len() > page.limit;
        rows.truncate(page.limit);
        if page.keys_only {
            rows.iter_mut().for_each(|(_, row)| *row = Bytes::new());
        }
        Ok(Ok(PageRows { rows, at, more }))
    }

    fn changes(
        &self,
        group: GroupId,
        after: u64,
        within: (&[u8], Option<&[u8]>),
        _: usize,
    ) -> Result<Result<Changes, HistoryTrimmed>, ReadError> {
        if !self.hosts {
            return Err(ReadError::NotHere);
        }
        let (from, to) = within;
        let applied = self.applied_here();
        let state = self.world.state.lock();
        if after < state.floor {
            return Ok(Err(HistoryTrimmed { floor: state.floor }));
        }
        let wanted = |(id, change): &&(GroupId, Change)| {
            *id == group
                && change.index > after
                && change.index <= applied
                && change.key >= from
                && to.is_none_or(|to| change.key < to)
        };
        let changes = state.history.iter().filter(wanted).map(|(_, c)| c.clone()).collect();
        let floor = state.floor;
        Ok(Ok(Changes { changes, floor, upto: applied.max(after), applied }))
    }

    fn key_changes(
        &self,
        group: GroupId,
        query: &KeyChangesQuery,
    ) -> Result<KeyChanges, ReadError> {
        Ok(self.history(group)?.key_changes(query))
    }

    fn index_at(
        &self,
        group: GroupId,
        partition: &[u8],
        at_ms: u64,
    ) -> Result<TimeIndex, ReadError> {
        let applied = self.applied_here();
        Ok(self.history(group)?.index_at(partition, at_ms, applied))
    }

    fn applied_watch(&self, _: GroupId) -> watch::Receiver<u64> {
        if !self.hosts {
            return watch::channel(0).1;
        }
        if let Some(held) = self.world.state.lock().held.get(&self.node) {
            return held.applied.subscribe();
        }
        self.world.newest.subscribe()
    }

    fn hosts(&self, _: GroupId) -> bool {
        self.hosts
    }

    fn is_opening(&self, _: GroupId) -> bool {
        self.world.state.lock().opening == Some(self.node)
    }

    /// There is no report without a leader, of a silent group, or at a node whose link is closed.
    fn newest_commit(&self, group: GroupId) -> Option<ConfirmedCommit> {
        let has_leader = self.world.leader.borrow().is_some();
        let state = self.world.state.lock();
        let is_cut_off = state.links.get(&self.node) == Some(&LinkState::Closed);
        let is_reported = has_leader && !is_cut_off && state.silent != Some(group);
        is_reported.then(|| ConfirmedCommit { index: state.index, at: self.clock.now() })
    }

    fn heartbeat(&self) -> Duration {
        Duration::from_millis(300)
    }
}
