//! Finds out at the local replica what has become of the TTL of one version of a key.
//!
//! The row of the version has no deadline: it names a lease of that key alone. If the lease lives, it has the time
//! left. Otherwise the key's change history has the change that has ended it: an expiry, or a write whose log entry has
//! the deadline in a control record. That need not be the next change, since a write can keep the TTL:
//!
//! ```text
//! entry 10   put k=1 with a TTL   lease 7    the version in question
//! entry 14   put k=2, same TTL    lease 7
//! entry 19   put k=3, new TTL     lease 9    ends lease 7, and records its deadline
//! entry 25   put k=4, no TTL
//! ```
//!
//! Invariants: the result is never that of another version. The search is a binary search over log indexes, so it takes
//! a logarithmic number of lookups, however often the key was written since.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::ceil_ms;
use crate::local_groups::LocalGroups;
use tetrarch_consensus::ReadError;
use tetrarch_model::control_record::control_key;
use tetrarch_model::rows::{TTL_SUMMARY_KEY, lease_key};
use tetrarch_model::ttl_control_record::{CHANGE_TTL_CONTROL, TtlControlRecord, ttl_lease_of};
use tetrarch_model::ttl_index::{TtlEntry, TtlSummary};
use tetrarch_model::{CHANGE_EXPIRE, GroupId, LeaseId, LeaseRow, Row, data_key, split_data_key};
use tetrarch_runtime::CollectBTree;
use tetrarch_storage::state::{Change, KeyChangesQuery, KeyVersion};

/// A version of a key with a TTL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TtlVersion {
    /// The row key.
    pub key: Bytes,
    pub(crate) lease: LeaseId,
    pub(crate) write_index: u64,
    /// If the lease has ended, an entry below this index has ended it.
    pub(crate) below: u64,
}

impl TtlVersion {
    /// Returns `None` for a row without a TTL.
    pub fn of(key: impl FnOnce() -> Bytes, row: &Row) -> Option<Self> {
        let lease = row.lease.filter(|id| id.is_own())?;
        Some(Self { key: key(), lease, write_index: row.write_index, below: u64::MAX })
    }
}

/// What one replica knows of the TTL of a version. Times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TtlState {
    /// The lease lives, and has so many milliseconds left.
    Running(u64),
    /// The lease has run out or was revoked, at this time if that is known.
    Expired(Option<u64>),
    /// A write has ended the lease before this deadline.
    Replaced(u64),
    /// A write has ended the lease without a control record, as releases up to 0.4.0 do.
    Unrecorded,
    /// The history, which is complete from this time on, does not have the end of the lease.
    NotFound(u64),
}

/// Returns the deadlines in the control records among some changes.
pub fn recorded_deadlines(changes: &[Change]) -> BTreeMap<LeaseId, u64> {
    let marks = changes.iter().filter(|change| change.change_kind == CHANGE_TTL_CONTROL);
    marks
        .filter_map(|mark| TtlControlRecord::decode(mark.before.as_ref()?).ok())
        .flat_map(|it| it.0)
        .collect_btree()
}

/// Reads the TTLs of versions in one group. Blocks.
#[derive(Debug)]
pub struct TtlReader<'a> {
    groups: &'a dyn LocalGroups,
    group: GroupId,
    /// The control records that were read, by index: neighbouring keys are usually written together.
    marks: BTreeMap<u64, BTreeMap<LeaseId, u64>>,
}

impl<'a> TtlReader<'a> {
    /// Creates a reader of the local replica of a group.
    pub fn new(groups: &'a dyn LocalGroups, group: GroupId) -> Self {
        Self { groups, group, marks: BTreeMap::new() }
    }

    /// Returns what has become of the TTL of a version.
    pub fn state(&mut self, version: &TtlVersion) -> Result<TtlState, ReadError> {
        let (groups, group) = (self.groups, self.group);
        if let Some(left) = groups.lease_remaining(group, version.lease) {
            return Ok(TtlState::Running(ceil_ms(left)));
        }
        // A replica that has just started knows only the stored time of its lease clock.
        let lease = groups.get(group, &lease_key(version.lease))?;
        if let Some(row) = lease.value.and_then(|row| LeaseRow::decode(&row).ok()) {
            let summary = groups.get(group, TTL_SUMMARY_KEY)?.value;
            let clock_ms =
                summary.and_then(|it| TtlSummary::decode(&it).ok()).map_or(0, |it| it.time_ms);
            let left_ms =
                TtlEntry::of(version.lease, &row).map(|it| it.deadline_ms.saturating_sub(clock_ms));
            return Ok(TtlState::Running(left_ms.unwrap_or(u64::MAX).min(row.ttl_ms)));
        }
        Ok(match self.end(version, version.below.min(lease.index + 1))? {
            Err(floor_ms) => TtlState::NotFound(floor_ms),
            Ok(end) if end.kind == CHANGE_EXPIRE => TtlState::Expired(end.at_ms),
            Ok(end) => {
                self.mark(version, end.index)?.map_or(TtlState::Unrecorded, TtlState::Replaced)
            }
        })
    }

    /// Returns the change below an index that has ended the lease, or else the time at which the history begins.
    fn end(
        &self,
        version: &TtlVersion,
        mut below: u64,
    ) -> Result<Result<KeyVersion, u64>, ReadError> {
        let has_lease =
            |row: &Option<Bytes>| row.as_ref().and_then(ttl_lease_of) == Some(version.lease);
        let (mut after, mut floor_ms, mut halves) = (0, 0, true);
        while after + 1 < below {
            // Usually it is one of the newest changes, so every second lookup takes the newest.
            halves = !halves;
            let upto = if halves { after + (below - after) / 2 } else { below - 1 };
            let key = version.key.clone();
            let query =
                KeyChangesQuery { key, below: upto + 1, limit: 1, bytes_max: 1, until_ms: None };
            let mut found = self.groups.key_changes(self.group, &query)?;
            while let Some(below) = found.next.filter(|_| found.versions.is_empty()) {
                found = self
                    .groups
                    .key_changes(self.group, &KeyChangesQuery { below, ..query.clone() })?;
            }
            floor_ms = found.floor_ms;
            let Some((change, (_, before))) = found.versions.pop().zip(found.replaced) else {
                after = upto;
                continue;
            };
            if has_lease(&before) && !has_lease(&change.row) {
                return Ok(Ok(change));
            }
            let row = change.row.as_ref().or(before.as_ref()).and_then(|row| Row::decode(row).ok());
            if !has_lease(&change.row)
                && row.is_some_and(|row| row.write_index > version.write_index)
            {
                below = change.index;
            } else {
                after = upto;
            }
        }
        Ok(Err(floor_ms))
    }

    fn mark(&mut self, version: &TtlVersion, index: u64) -> Result<Option<u64>, ReadError> {
        let Some((namespace, _)) = split_data_key(&version.key) else { return Ok(None) };
        let deadlines = match self.marks.entry(index) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unread) => {
                // A read of only the key of control records may leave out those of TTLs.
                let (from, to) = (control_key(namespace), data_key(namespace, &[0, 0]));
                let found = self.groups.changes(self.group, index - 1, (&from, Some(&to)), 1)?;
                unread.insert(found.map(|it| recorded_deadlines(&it.changes)).unwrap_or_default())
            }
        };
        Ok(deadlines.get(&version.lease).copied())
    }
}
