//! Finds out at the local replica what has become of the TTL of one version of a key.
//!
//! The row of the version has no deadline: it names a lease of that key alone. If the lease lives, it has the time
//! left. Otherwise the key's change history has the change that has ended it: an expiry, or a write whose log entry has
//! the deadline in a *control record*, an item of the history that changes no key. That need not be the next change,
//! since a write can keep the TTL:
//!
//! ```text
//! entry 10   put k=1 with a TTL   lease 7    the version in question
//! entry 14   put k=2, same TTL    lease 7
//! entry 19   put k=3, new TTL     lease 9    ends lease 7, and records its deadline
//! entry 25   put k=4, no TTL
//! ```
//!
//! A *granted* lease, one that a client has asked for, may belong to another group than its key. That *owner group* has
//! the lease, or its end in the *lease log*, the part of the history that records leases. The group of the key tells
//! only whether the version was replaced, or has expired with the lease.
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
use tetrarch_model::lease_log::{LEASE_LOG, LeaseEnd};
use tetrarch_model::rows::{
    LEASE_CHECKPOINT, LEASE_CLOCK_KEY, kind_rows, lease_checkpoint_key, lease_key,
};
use tetrarch_model::ttl_control_record::{CHANGE_TTL_CONTROL, EndedTtl, TtlControlRecord};
use tetrarch_model::{
    CHANGE_EXPIRE, GroupId, LeaseId, LeaseRow, Row, StoredClock, data_key, split_data_key,
};
use tetrarch_runtime::CollectBTree;
use tetrarch_storage::state::{Change, KeyChanges, KeyChangesQuery, KeyVersion, Page};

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
        Self::with_any_lease(key, row).filter(|version| version.lease.is_own())
    }

    /// Returns `None` for a row with neither a TTL nor a granted lease.
    pub(crate) fn with_any_lease(key: impl FnOnce() -> Bytes, row: &Row) -> Option<Self> {
        let lease = row.lease?;
        Some(Self { key: key(), lease, write_index: row.write_index, below: u64::MAX })
    }

    /// Returns what stands for a granted lease itself, in a query to its owner group.
    pub(crate) fn of_granted(lease: LeaseId) -> Self {
        Self { key: LeaseEnd::key(lease), lease, write_index: 0, below: u64::MAX }
    }

    /// Returns whether it stands for a granted lease, and not for a key.
    pub(crate) fn is_lease(&self) -> bool {
        split_data_key(&self.key).is_some_and(|(namespace, _)| namespace == LEASE_LOG)
    }

    /// Compares a change of the key with the one that has taken the lease of this version from it.
    fn order_of(&self, change: &KeyVersion, row_before: Option<&Bytes>) -> ChangeOrder {
        let row_after = change.row.as_ref();
        if row_after.and_then(Row::lease_of) == Some(self.lease) {
            return ChangeOrder::Earlier;
        }
        if row_before.and_then(Row::lease_of) == Some(self.lease) {
            return ChangeOrder::Same;
        }
        // Neither row has the lease: the change is from before this version, or from after the end of its lease.
        let row = row_after.or(row_before).and_then(|row| Row::decode(row).ok());
        if row.is_some_and(|row| row.write_index > self.write_index) {
            ChangeOrder::Later
        } else {
            ChangeOrder::Earlier
        }
    }
}

/// What one replica knows of the TTL of a version. Times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant explains its fields")]
pub enum TtlState {
    /// The lease lives, with this many milliseconds left. No node sends it: it keeps the numbers of the others.
    Running(u64),
    /// The lease has run out or was revoked, at this time if that is known.
    Expired(Option<u64>),
    /// A write has ended the lease before this deadline.
    Replaced(u64),
    /// A write has ended the lease without a control record, as in log entries up to release 0.4.0.
    Unrecorded,
    /// The history, which is complete from this time on, does not have the end of the lease.
    NotFound(u64),
    /// As `Running`, with the full TTL.
    RunningOf { left_ms: u64, ttl_ms: u64 },
    /// As `Replaced`, with the full TTL; or a granted lease was revoked before this deadline.
    EndedEarly { deadline_ms: u64, ttl_ms: u64 },
    /// The lease has ended early, at a node that did not know the cluster time.
    EndedAtUnknownTime,
}

impl TtlState {
    /// Returns the state that a control record describes.
    fn of_record(ended: Option<&EndedTtl>) -> Self {
        let Some(EndedTtl { deadline_ms, ttl_ms }) = ended.copied() else {
            return Self::Unrecorded;
        };
        match (deadline_ms, ttl_ms) {
            (None, _) => Self::EndedAtUnknownTime,
            (Some(deadline_ms), None) => Self::Replaced(deadline_ms),
            (Some(deadline_ms), Some(ttl_ms)) => Self::EndedEarly { deadline_ms, ttl_ms },
        }
    }
}

/// Returns the TTLs in the control records among some changes.
fn recorded_ttls(changes: &[Change]) -> BTreeMap<LeaseId, EndedTtl> {
    changes
        .iter()
        .filter(|change| change.change_kind == CHANGE_TTL_CONTROL)
        .filter_map(|change| TtlControlRecord::decode(change.before.as_ref()?).ok())
        .flat_map(|record| record.ended())
        .collect_btree()
}

/// The result of a search for the change that has taken a lease from a key.
enum Detachment {
    Found(KeyVersion),
    /// The history, which is complete from this time on, does not have it.
    BeforeHistory(u64),
}

/// Where a change of a key is, compared with the change that has taken a lease from the key.
enum ChangeOrder {
    Earlier,
    Same,
    Later,
}

/// Reads the TTLs of versions in one group. Blocks.
#[derive(Debug)]
pub(super) struct TtlReader<'a> {
    groups: &'a dyn LocalGroups,
    group: GroupId,
    /// The control records that were read, by index: neighbouring keys are usually written together.
    records: BTreeMap<u64, BTreeMap<LeaseId, EndedTtl>>,
}

impl<'a> TtlReader<'a> {
    /// Creates a reader of the local replica of a group.
    pub(super) fn new(groups: &'a dyn LocalGroups, group: GroupId) -> Self {
        Self { groups, group, records: BTreeMap::new() }
    }

    /// Returns what has become of the TTL of a version. That stands for one of three things:
    ///
    /// * A key with a lease of its own. The lease's row has the answer, or else the key's history.
    /// * A granted lease, in its owner group. The lease's row has the answer, or else the lease log.
    /// * A key with a granted lease. Only the key's row and history count, and the lease is assumed to have ended.
    pub(super) fn state(&mut self, version: &TtlVersion) -> Result<TtlState, ReadError> {
        let is_granted = !version.lease.is_own();
        let is_key_of_granted = is_granted && !version.is_lease();
        let stored = self.groups.get(self.group, &lease_key(version.lease))?;
        let lease = stored.value.and_then(|row| LeaseRow::decode(&row).ok());
        // The row of a `remote` lease only stands for one that another group owns.
        if let Some(lease) = lease.filter(|lease| !lease.remote && !is_key_of_granted) {
            let left_ms = self.left_ms(version.lease, &lease)?;
            return Ok(TtlState::RunningOf { left_ms, ttl_ms: lease.full_ttl_ms() });
        }
        if version.is_lease() {
            return self.end_of_granted(version);
        }
        let mut applied = stored.index;
        if is_key_of_granted {
            // A key outside the owner group is deleted a moment after its lease has ended, so it may still be here.
            let present = self.groups.get(self.group, &version.key)?;
            let row = present.value.and_then(|row| Row::decode(&row).ok());
            if row.is_some_and(|row| row.lease == Some(version.lease)) {
                return Ok(TtlState::Expired(None));
            }
            applied = present.index;
        }
        let below = version.below.min(applied + 1);
        Ok(match self.detachment(version, below)? {
            Detachment::BeforeHistory(floor_ms) => TtlState::NotFound(floor_ms),
            Detachment::Found(end) if end.kind == CHANGE_EXPIRE => TtlState::Expired(end.at_ms),
            Detachment::Found(_) if is_key_of_granted => TtlState::Unrecorded,
            Detachment::Found(end) => self.recorded_state(version, end.index)?,
        })
    }

    /// Returns the time that a lease has left. A follower knows some leases only by the stored lease clock.
    fn left_ms(&self, id: LeaseId, lease: &LeaseRow) -> Result<u64, ReadError> {
        if let Some(left) = self.groups.lease_remaining(self.group, id) {
            return Ok(ceil_ms(left));
        }
        let age_ms = self.age_by_stored_clock(lease)?;
        Ok(lease.ttl_ms.saturating_sub(age_ms))
    }

    /// Returns the milliseconds since the last renewal of a lease; 0 if the rows of the clock are not valid.
    fn age_by_stored_clock(&self, lease: &LeaseRow) -> Result<u64, ReadError> {
        // The reading comes first: a later one would overstate the age of a lease that was renewed meanwhile.
        let reading = self.groups.get(self.group, LEASE_CLOCK_KEY)?.value;
        let mut rows = Vec::new();
        if let Some(reading) = reading {
            rows.push((Bytes::from_static(LEASE_CLOCK_KEY), reading));
        }
        let checkpoint = Page {
            from: lease_checkpoint_key(lease.renewed),
            to: Some(kind_rows(LEASE_CHECKPOINT).1),
            reverse: false,
            at: None,
            limit: 1,
            bytes_max: 1,
            keys_only: false,
        };
        if let Ok(page) = self.groups.page(self.group, checkpoint)? {
            rows.extend(page.rows);
        }
        let mut clock = StoredClock::default();
        for (key, row) in &rows {
            if clock.add_row(key, row).is_err() {
                return Ok(0);
            }
        }
        Ok(clock.age_ms(lease.renewed))
    }

    /// Returns what the lease log says of the end of a granted lease.
    fn end_of_granted(&self, lease: &TtlVersion) -> Result<TtlState, ReadError> {
        let found = self.newest_change(&lease.key, u64::MAX)?;
        let payload = found.replaced.and_then(|(_, payload)| payload);
        Ok(match payload.and_then(|payload| LeaseEnd::decode(&payload).ok()) {
            Some(LeaseEnd::Expired) => TtlState::Expired(None),
            Some(LeaseEnd::Revoked { deadline_ms, ttl_ms }) => {
                TtlState::EndedEarly { deadline_ms, ttl_ms }
            }
            Some(LeaseEnd::RevokedAtUnknownTime) => TtlState::EndedAtUnknownTime,
            None => TtlState::NotFound(found.floor_ms),
        })
    }

    /// Returns the newest change of a key below an index, if the history has one.
    fn newest_change(&self, key: &Bytes, below: u64) -> Result<KeyChanges, ReadError> {
        let mut query =
            KeyChangesQuery { key: key.clone(), below, limit: 1, bytes_max: 1, until_ms: None };
        loop {
            let found = self.groups.held_key_changes(self.group, &query)?;
            match found.next {
                Some(next) if found.versions.is_empty() => query.below = next,
                _ => return Ok(found),
            }
        }
    }

    /// Searches for the change below an index that has taken the lease from the key.
    fn detachment(&self, version: &TtlVersion, mut below: u64) -> Result<Detachment, ReadError> {
        // The change is above `after` and below `below`, if the history has it.
        let mut after = 0;
        let mut floor_ms = 0;
        let mut takes_newest = true;
        while after + 1 < below {
            let up_to = if takes_newest { below - 1 } else { after + (below - after) / 2 };
            // Usually it is one of the newest changes, so every second lookup takes the newest.
            takes_newest = !takes_newest;
            let mut found = self.newest_change(&version.key, up_to + 1)?;
            floor_ms = found.floor_ms;
            let Some((change, (_, row_before))) = found.versions.pop().zip(found.replaced) else {
                after = up_to;
                continue;
            };
            match version.order_of(&change, row_before.as_ref()) {
                ChangeOrder::Earlier => after = up_to,
                ChangeOrder::Same => return Ok(Detachment::Found(change)),
                ChangeOrder::Later => below = change.index,
            }
        }
        Ok(Detachment::BeforeHistory(floor_ms))
    }

    /// Returns what the control record of an entry says of a lease.
    fn recorded_state(&mut self, version: &TtlVersion, index: u64) -> Result<TtlState, ReadError> {
        let Some((namespace, _)) = split_data_key(&version.key) else {
            return Ok(TtlState::Unrecorded);
        };
        let ttls = match self.records.entry(index) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unread) => {
                // A read of only the key of control records may leave out those of TTLs. So the range is a little
                // wider: it has their key, which is the empty one, and the next possible key, `[0]`.
                let from = control_key(namespace);
                let to = data_key(namespace, &[0, 0]);
                let found =
                    self.groups.held_changes(self.group, index - 1, (&from, Some(&to)), 1)?;
                unread.insert(found.map(|entry| recorded_ttls(&entry.changes)).unwrap_or_default())
            }
        };
        Ok(TtlState::of_record(ttls.get(&version.lease)))
    }
}
