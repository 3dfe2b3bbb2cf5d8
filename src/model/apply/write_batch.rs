//! The changes of one log entry, visible to the later steps of the same entry.
//!
//! Promises: reads return the entry's own changes; each row changes once, and its change record has
//! the value from before the entry; [`EntryWriteBatch::clear`] undoes everything. Relies on the
//! [`MetadataCache`] for usage and totals, which it updates only in [`EntryWriteBatch::finish`].

use std::collections::BTreeMap;

use bytes::Bytes;

use super::effects::Effects;
use super::lease_log::PendingRecords;
use super::{ApplyError, Outcome, View};
use crate::apply::metadata_cache::MetadataCache;
use crate::codec;
use crate::command::{Ownership, RequestRules};
use crate::floor::{FLOOR_MIN, IndexOffset, etag_floor};
use crate::id::{NamespaceId, Slot};
use crate::lease::{LeaseEvent, LeaseId, LeaseRow, LeaseState};
use crate::legacy::lease_limit;
use crate::limits::{LEASE_KEYS_MAX, LEASES_MAX};
use crate::op::NamespaceSpec;
use crate::patch::Budget;
use crate::rejection::WriteRejection;
use crate::reply::Reply;
use crate::row::Row;
use crate::rows::{TTL_SUMMARY_KEY, attached_key, lease_key};
use crate::ttl_index::{TtlEntry, TtlSummary};
use crate::usage::{GroupTotals, NamespaceUsage, key_overhead};
use tetrarch_runtime::{Effect, Recorded};

/// The changes of one log entry.
pub(crate) struct EntryWriteBatch<'a> {
    pub(super) metadata: &'a mut MetadataCache,
    pub(crate) view: &'a dyn View,
    pub(crate) index: u64,
    /// The entry's number in ETags, revisions and fencing tokens: its index, plus the group's offset if
    /// the namespace has a floor.
    pub(super) number: u64,
    /// The floor of the request's namespace; 0 if it has none.
    floor: u64,
    /// Wall clock of the node that accepted the request.
    pub(super) at_ms: u64,
    pub(crate) rules: RequestRules,
    /// Whether the limits of leases and of their keys apply.
    pub(crate) limits_leases: bool,
    /// The budget for the entry's patches. Undone changes are not refunded, since they took their
    /// time.
    pub(super) patching: Budget,
    /// The bytes of the keys and values that the entry has removed.
    pub(super) removed_bytes: u64,
    /// Whether a key may be written again, since several transactions are run in a row.
    pub(super) allows_rewrites: bool,
    pub(super) changes: Changes,
}

#[derive(Clone, Default)]
pub(super) struct Changes {
    effects: Effects,
    leases: BTreeMap<LeaseId, Option<LeaseRow>>,
    /// The usage of the first changed namespace. Most entries have no other, and so allocate no map.
    usage: Option<(NamespaceId, NamespaceUsage)>,
    other_usage: BTreeMap<NamespaceId, NamespaceUsage>,
    totals: Option<GroupTotals>,
    /// The single-key leases whose keys were written or removed, as they were then.
    pub(super) ended_ttls: BTreeMap<LeaseId, LeaseRow>,
    pub(super) lease_log: PendingRecords,
    ttl_summary: Option<TtlSummary>,
    /// The changed rows of the TTL index, which no entry reads: the new TTL by deadline and lease.
    ttl_index: BTreeMap<(u64, LeaseId), Option<u64>>,
}

/// The lease on which a key or a lock queue place is about to depend.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaseReference {
    id: LeaseId,
    row: LeaseRow,
}

impl<'a> EntryWriteBatch<'a> {
    pub(super) fn new(
        metadata: &'a mut MetadataCache,
        view: &'a dyn View,
        index: u64,
        at_ms: u64,
    ) -> Self {
        let effects = Effects::reusing(std::mem::take(&mut metadata.spare_effects));
        Self {
            metadata,
            view,
            index,
            number: index,
            floor: 0,
            rules: RequestRules::default(),
            limits_leases: true,
            at_ms,
            patching: Budget::default(),
            removed_bytes: 0,
            allows_rewrites: false,
            changes: Changes { effects, ..Changes::default() },
        }
    }

    /// Gives the entry a number above the floor of its namespace; 0 is no floor.
    pub(super) fn count_above(&mut self, floor: u64) -> Result<(), ApplyError> {
        (self.number, self.floor) = (self.index, floor);
        if floor > 0 {
            let least = IndexOffset::above(etag_floor(floor), self.index);
            self.number = self.metadata.raise_offset(self.view, least)?.number(self.index);
        }
        Ok(())
    }

    /// Returns whether the entry is the one that has written a row, or an earlier one. An entry without
    /// a floor, such as the end of a lease, cannot tell that of a row that has one.
    pub(super) const fn is_at_or_before(&self, row: &Row) -> bool {
        row.write_index >= self.number && (self.floor > 0 || row.write_index < FLOOR_MIN)
    }

    /// Returns the floor of the request's namespace; 0 if it has none.
    pub(super) const fn floor(&self) -> u64 {
        self.floor
    }

    /// Makes room for this many more changes.
    pub(super) fn reserve(&mut self, changes: usize) {
        self.changes.effects.reserve(changes);
    }

    /// Undoes all changes.
    pub(super) fn clear(&mut self) {
        self.changes = Changes::default();
    }

    /// Returns the outcome with all changes.
    pub(super) fn finish(self, reply: Reply) -> Outcome {
        let Changes { effects, leases, usage, other_usage, totals, ttl_summary, ttl_index, .. } =
            self.changes;
        let mut effects = effects.into_vec();
        effects.extend(
            ttl_summary.map(|it| Effect::plain(Bytes::from_static(TTL_SUMMARY_KEY), it.row())),
        );
        effects.extend(ttl_index.into_iter().map(|((deadline_ms, id), ttl_ms)| {
            let entry = TtlEntry { deadline_ms, id, ttl_ms: ttl_ms.unwrap_or(0) };
            Effect::plain(entry.key(), ttl_ms.map(|_| entry.value()))
        }));
        let mut events = Vec::with_capacity(leases.len());
        for (id, row) in leases {
            effects.push(Effect::plain(lease_key(id), row.map(|row| row.encode())));
            let held = row.and_then(|row| LeaseState::in_memory(id, &row));
            events.push(held.map_or(LeaseEvent::Ended(id), LeaseEvent::Renewed));
        }
        for (namespace, usage) in usage.into_iter().chain(other_usage) {
            self.metadata.set_usage(namespace, usage);
        }
        if let Some(totals) = totals {
            self.metadata.set_totals(totals);
        }
        Outcome { reply, effects, leases: events }
    }

    /// Returns a row, including the entry's changes.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ApplyError> {
        match self.changes.effects.get(key) {
            Some(effect) => Ok(effect.value.clone()),
            None => Ok(self.view.get(key)?),
        }
    }

    /// Returns whether the entry has changed a row.
    pub(super) fn is_changed(&self, key: &[u8]) -> bool {
        self.changes.effects.get(key).is_some()
    }

    /// Changes a row without a record in the change history.
    pub(crate) fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        self.change(Effect::plain(key, value));
    }

    /// Changes a row with a record in the change history. `before` is the row as the entry sees it
    /// now.
    pub(super) fn put_recorded(
        &mut self,
        key: Bytes,
        before: Option<Bytes>,
        value: Option<Bytes>,
        note: u8,
    ) {
        self.change(Effect { key, value, history: Some(Recorded { before, change_kind: note }) });
    }

    fn change(&mut self, effect: Effect) {
        match self.changes.effects.get_mut(&effect.key) {
            Some(earlier) => {
                earlier.value = effect.value;
                match (&mut earlier.history, &effect.history) {
                    (Some(earlier), Some(now)) => earlier.change_kind = now.change_kind,
                    // Purged rows leave no history, not even of a change earlier in this entry.
                    (recorded, _) => *recorded = None,
                }
            }
            None => self.changes.effects.add(effect),
        }
    }

    /// Returns the group's ownership.
    pub(crate) fn owned(&mut self) -> Result<&Ownership, ApplyError> {
        self.metadata.owned(self.view)
    }

    /// Returns a namespace's usage, including the entry's changes.
    pub(super) fn usage(&mut self, namespace: NamespaceId) -> Result<NamespaceUsage, ApplyError> {
        let first = self.changes.usage.as_ref().filter(|(id, _)| *id == namespace);
        match first.map(|(_, usage)| usage).or_else(|| self.changes.other_usage.get(&namespace)) {
            Some(usage) => Ok(*usage),
            None => self.metadata.usage(self.view, namespace),
        }
    }

    /// Sets a namespace's usage.
    pub(super) fn set_usage(&mut self, namespace: NamespaceId, usage: NamespaceUsage) {
        if self.changes.usage.is_none_or(|(id, _)| id == namespace) {
            self.changes.usage = Some((namespace, usage));
        } else {
            self.changes.other_usage.insert(namespace, usage);
        }
    }

    /// Returns the group's totals, including the entry's changes.
    pub(crate) fn totals(&mut self) -> Result<GroupTotals, ApplyError> {
        match self.changes.totals {
            Some(totals) => Ok(totals),
            None => self.metadata.totals(self.view),
        }
    }

    /// Sets the group's totals.
    pub(crate) fn set_totals(&mut self, totals: GroupTotals) {
        self.changes.totals = Some(totals);
    }

    /// Returns the revision of the next change in a namespace.
    pub(super) fn next_revision(&mut self, space: &NamespaceSpec) -> Result<u64, ApplyError> {
        Ok(self.newest_revision(space)? + u64::from(space.ordered))
    }

    /// Returns the revision of the newest change in a namespace.
    pub(super) fn newest_revision(&mut self, space: &NamespaceSpec) -> Result<u64, ApplyError> {
        Ok(if space.ordered { self.usage(space.id)?.counter.max(self.floor) } else { self.number })
    }

    /// Returns a lease, including the entry's changes.
    pub(super) fn lease(&self, id: LeaseId) -> Result<Option<LeaseRow>, ApplyError> {
        if let Some(row) = self.changes.leases.get(&id) {
            return Ok(*row);
        }
        Ok(self.view.get(&lease_key(id))?.map(|bytes| LeaseRow::decode(&bytes)).transpose()?)
    }

    /// Keeps the present row of a lease that the entry is about to change, so that it is not read again.
    pub(super) fn hold_lease(&mut self, id: LeaseId, row: LeaseRow) {
        self.changes.leases.insert(id, Some(row));
    }

    /// Creates, changes or removes a lease.
    pub(super) fn set_lease(
        &mut self,
        id: LeaseId,
        row: Option<LeaseRow>,
    ) -> Result<(), ApplyError> {
        self.replace_lease(id, self.lease(id)?, row)
    }

    /// Does what [`Self::set_lease`] does, for a caller that knows the present row.
    pub(super) fn replace_lease(
        &mut self,
        id: LeaseId,
        before: Option<LeaseRow>,
        row: Option<LeaseRow>,
    ) -> Result<(), ApplyError> {
        if let Some(entry) = before.and_then(|row| TtlEntry::of(id, &row)) {
            self.ttl_summary()?.remove(&entry);
            self.changes.ttl_index.insert((entry.deadline_ms, id), None);
        }
        if let Some(entry) = row.and_then(|row| TtlEntry::of(id, &row)) {
            self.ttl_summary()?.add(&entry);
            self.changes.ttl_index.insert((entry.deadline_ms, id), Some(entry.ttl_ms));
        }
        let mut totals = self.totals()?;
        self.changes.lease_log.note(id, before, row, &totals);
        let existed = before.is_some();
        if existed != row.is_some() {
            totals.leases = if existed { totals.leases - 1 } else { totals.leases + 1 };
            self.set_totals(totals);
        }
        self.changes.leases.insert(id, row);
        Ok(())
    }

    /// Returns whether the entry has changed the TTL index.
    pub(super) const fn changes_ttl_index(&self) -> bool {
        self.changes.ttl_summary.is_some()
    }

    /// Returns the summary of the TTL index, for a change.
    pub(super) fn ttl_summary(&mut self) -> Result<&mut TtlSummary, ApplyError> {
        if !self.changes_ttl_index() {
            self.changes.ttl_summary = Some(TtlSummary::read(self.view)?);
        }
        Ok(self.changes.ttl_summary.get_or_insert_default())
    }

    /// Returns the number of leases that count for the limits, or more if these are far away: all but those in the
    /// TTL index.
    pub(crate) fn leases_in_memory(&mut self) -> Result<u64, ApplyError> {
        let all = self.totals()?.leases;
        Ok(all.saturating_sub(match &self.changes.ttl_summary {
            Some(summary) => summary.keys(),
            None if all < LEASES_MAX => 0,
            None => TtlSummary::read(self.view)?.keys(),
        }))
    }

    /// Returns whether a resharding has made the group.
    pub(crate) fn has_imports(&mut self) -> Result<bool, ApplyError> {
        Ok(!self.metadata.imports.get(self.view)?.0.is_empty())
    }

    /// Checks that a key or lock may depend on a granted lease. A remote lease is accepted without
    /// a check: the sender has looked it up at the owner group, and this group's leader keeps
    /// checking it.
    pub(super) fn lease_reference(
        &mut self,
        id: LeaseId,
    ) -> Result<Result<LeaseReference, WriteRejection>, ApplyError> {
        if id.is_own() {
            return Ok(Err(WriteRejection::NoLease(id)));
        }
        if let Some(row) = self.lease(id)? {
            // A merge has brought dependents of a lease that has ended to its owner group.
            if row.remote && self.owned()?.owns(id.slot()) {
                return Ok(Err(WriteRejection::NoLease(id)));
            }
            let full = self.limits_leases && row.keys >= LEASE_KEYS_MAX;
            let rejection = WriteRejection::TooManyKeys { limit: LEASE_KEYS_MAX };
            return Ok(if full { Err(rejection) } else { Ok(LeaseReference { id, row }) });
        }
        let owned = self.owned()?;
        // No lease leads into a home or out of it: one side would depend on the other's region.
        let is_home = owned.ranges.iter().any(|range| range.first.is_home());
        if owned.owns(id.slot()) || is_home || id.is_of_home() {
            return Ok(Err(WriteRejection::NoLease(id)));
        }
        let index = self.index;
        let row = LeaseRow { ttl_ms: 0, granted: index, renewed: index, remote: true, keys: 0 };
        Ok(lease_limit::check(self)?.map(|()| LeaseReference { id, row }))
    }

    /// Creates the lease of one key, which has `left_ms` of its time to live left. `at_once` means that the key gives up
    /// such a lease at the same time.
    pub(super) fn key_lease(
        &mut self,
        slot: Slot,
        ttl_ms: u64,
        left_ms: u64,
        at_once: bool,
    ) -> Result<Result<LeaseReference, WriteRejection>, ApplyError> {
        if left_ms == 0 {
            let reason = "a time to live of nothing".to_owned();
            return Ok(Err(WriteRejection::Invalid { reason }));
        }
        if !at_once && let Err(rejection) = lease_limit::check(self)? {
            return Ok(Err(rejection));
        }
        let number = self.next_key_lease()?;
        let (granted, renewed) = (self.index, self.index);
        let whole = LeaseRow { ttl_ms, granted, renewed, remote: false, keys: 0 };
        let row = if left_ms < ttl_ms { whole.resumed(left_ms) } else { whole };
        Ok(Ok(LeaseReference { id: LeaseId::own(slot, number), row }))
    }

    /// Returns the number in the id of the next single-key lease: the log index, unless it is taken
    /// already, since one entry may create several leases.
    fn next_key_lease(&mut self) -> Result<u64, ApplyError> {
        // An id from before a restore must not come again. Ids have 49 bits for a floor of 53.
        let least = self.index.max(self.floor >> 4);
        Ok(least.max(self.totals()?.own_newest + 1))
    }

    /// Makes a row depend on a lease.
    pub(super) fn attach(
        &mut self,
        reference: LeaseReference,
        row_key: &[u8],
        ordered: bool,
    ) -> Result<LeaseId, ApplyError> {
        let LeaseReference { id, mut row } = reference;
        if id.is_own() {
            let mut totals = self.totals()?;
            totals.own_newest = self.next_key_lease()?;
            self.set_totals(totals);
        }
        row.keys += 1;
        // The id of a single-key lease is new.
        let before = if id.is_own() { None } else { self.lease(id)? };
        self.replace_lease(id, before, Some(row))?;
        self.put(attached_key(id, row_key), Some(codec::encode(&ordered, &[])));
        Ok(id)
    }

    /// Makes a row depend on a lease without any check. A lease without a row counts as remote, in a resharding
    /// until it is imported itself.
    pub(super) fn attach_unchecked(
        &mut self,
        id: LeaseId,
        row_key: &[u8],
        ordered: bool,
    ) -> Result<(), ApplyError> {
        let index = self.index;
        let remote = LeaseRow { ttl_ms: 0, granted: index, renewed: index, remote: true, keys: 0 };
        let row = self.lease(id)?.unwrap_or(remote);
        self.set_lease(id, Some(LeaseRow { keys: row.keys + 1, ..row }))?;
        self.put(attached_key(id, row_key), Some(codec::encode(&ordered, &[])));
        Ok(())
    }

    /// Ends a row's dependence on a lease. A single-key lease ends with it, and a remote one with
    /// its last dependent.
    pub(super) fn detach(&mut self, id: LeaseId, row_key: &[u8]) -> Result<(), ApplyError> {
        self.put(attached_key(id, row_key), None);
        let Some(before) = self.lease(id)? else { return Ok(()) };
        let row = LeaseRow { keys: before.keys.saturating_sub(1), ..before };
        if id.is_own() {
            self.changes.ended_ttls.insert(id, before);
        }
        let over = id.is_own() || (row.remote && row.keys == 0);
        self.replace_lease(id, Some(before), (!over).then_some(row))
    }

    /// Adds or subtracts the [`Row::extra_dependents`] of a row that is attached.
    pub(super) fn count_extra(
        &mut self,
        row: &Row,
        op: fn(u64, u64) -> u64,
    ) -> Result<(), ApplyError> {
        let (Some(id), extra @ 1..) = (row.lease, row.extra_dependents()) else { return Ok(()) };
        let lease = self.lease(id)?.map(|lease| LeaseRow { keys: op(lease.keys, extra), ..lease });
        self.set_lease(id, lease)
    }

    /// Removes a data row, its usage and its dependence on a lease.
    pub(super) fn remove_data(
        &mut self,
        namespace: NamespaceId,
        key: &[u8],
        row_key: &Bytes,
        row: &Row,
    ) -> Result<(), ApplyError> {
        if let Some(lease) = row.lease {
            self.count_extra(row, u64::saturating_sub)?;
            self.detach(lease, row_key)?;
        }
        let mut usage = self.usage(namespace)?;
        usage.bytes = usage.bytes.saturating_sub(cost(key, &row.value));
        self.removed_bytes += cost(key, &row.value);
        usage.keys = usage.keys.saturating_sub(1);
        usage.overhead = usage.overhead.saturating_sub(key_overhead(row.content_type.as_deref()));
        self.set_usage(namespace, usage);
        Ok(())
    }
}

/// Returns the bytes that a key and its value add to a namespace's usage.
pub(super) fn cost(key: &[u8], value: &[u8]) -> u64 {
    u64::try_from(key.len() + value.len()).unwrap_or(u64::MAX)
}
