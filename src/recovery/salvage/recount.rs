//! Makes the rows of a group agree with each other after some of them were lost.
//!
//! Promises: afterwards the usage of each namespace equals its data rows, every key and every place of a
//! lock has its lease, and every lease lists and counts its dependents. A key or a place whose lease is
//! lost is removed and noted, since nothing would ever end it.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Context;
use super::doubts::{Certainty, Doubts};
use super::ranges::of_kind;
use super::rows::{GroupRows, invalid};
use tetrarch_model::etcd::rows::{history_bytes, named_lease, partition_of_row};
use tetrarch_model::etcd::{Partition, PartitionId};
use tetrarch_model::lease_clock::{ClockReading, stated_start_ms};
use tetrarch_model::ttl_index::{TtlEntry, TtlSummary};
use tetrarch_model::{
    GroupTotals, LeaseId, LeaseRow, LockRow, NamespaceId, NamespaceUsage, Ownership, Row, codec,
    rows,
};
use tetrarch_placement::{Layout, slot_of};
use tetrarch_storage::StorageError;

/// The bits of a lease's id that are its number.
const LEASE_NUMBER: u64 = (1 << 49) - 1;

struct Recount<'a> {
    group: GroupRows<'a>,
    owned: Ownership,
    leases: BTreeMap<LeaseId, LeaseRow>,
}

/// Computes usage, totals and the dependents of leases from the keys, locks and leases. Returns the
/// highest number in an ETag.
pub(super) fn recount(
    group: GroupRows<'_>,
    context: Context<'_>,
    doubts: &mut Doubts,
) -> Result<u64, StorageError> {
    let owned = group.decoded(rows::OWNED_KEY, Ownership::decode)?.unwrap_or_default();
    let mut count = Recount { group, owned, leases: BTreeMap::new() };
    group.for_each(&of_kind(rows::LEASE), &mut |key, row| {
        let row = LeaseRow { keys: 0, ..LeaseRow::decode(&row).map_err(invalid)? };
        count.leases.extend(rows::split_lease_key(&key).map(|id| (id, row)));
        Ok(())
    })?;
    group.remove(&of_kind(rows::ATTACHED))?;
    // Lost leases would keep their places for ever.
    group.remove(&of_kind(rows::LEASE_RESERVE))?;
    // The history of etcd's API may have gaps, and the new cluster compacts it anyway.
    let history = of_kind(rows::ETCD_EVENT).start..of_kind(rows::ETCD_PAST).end;
    group.for_each(&history, &mut |key, _row| {
        let is_deletion = partition_of_row(&key).is_some_and(|id| id.deletion_key() == key);
        if is_deletion { Ok(()) } else { group.put(&key, None) }
    })?;
    let highest = count.keys(context, doubts)?;
    count.locks(doubts)?;
    count.lease_names()?;
    count.index_ttls()?;
    count.store_leases(doubts)?;
    Ok(highest)
}

impl Recount<'_> {
    /// Makes a row depend on its lease; returns whether the lease exists.
    fn attach(&mut self, id: LeaseId, key: &[u8], ordered: bool) -> Result<bool, StorageError> {
        if !id.is_own() && !self.owned.owns(id.slot()) {
            // The leader asks the owner group whether such a lease is alive.
            let at = self.group.state.applied_index(self.group.group.0);
            let remote = LeaseRow { ttl_ms: 0, granted: at, renewed: at, remote: true, keys: 0 };
            self.leases.entry(id).or_insert(remote);
        }
        let Some(lease) = self.leases.get_mut(&id) else { return Ok(false) };
        lease.keys += 1;
        self.group.put(&rows::attached_key(id, key), Some(codec::encode(&ordered, &[])))?;
        Ok(true)
    }

    fn keys(&mut self, context: Context<'_>, doubts: &mut Doubts) -> Result<u64, StorageError> {
        let (group, mut highest) = (self.group, 0);
        let mut usage: BTreeMap<NamespaceId, NamespaceUsage> = BTreeMap::new();
        group.for_each(&of_kind(rows::FIGURES), &mut |key, row| {
            let counter = NamespaceUsage::decode(&row).map_err(invalid)?.counter;
            let empty = NamespaceUsage { counter, ..NamespaceUsage::default() };
            usage.extend(rows::split_usage_key(&key).map(|namespace| (namespace, empty)));
            Ok(())
        })?;
        let (ordered, mut partitions) = (context.ordered(), BTreeMap::<PartitionId, u64>::new());
        let etcd: BTreeMap<NamespaceId, Layout> = context.etcd_layouts();
        group.for_each(&of_kind(rows::DATA), &mut |row_key, row| {
            let Some((namespace, key)) = rows::split_data_key(&row_key) else { return Ok(()) };
            let row = Row::decode(&row).map_err(invalid)?;
            let (usage, ordered) =
                (usage.entry(namespace).or_default(), ordered.contains(&namespace));
            highest = row.write_index.max(highest);
            if ordered {
                usage.counter = usage.counter.max(row.revision);
            }
            if let Some(layout) = etcd.get(&namespace) {
                let id = PartitionId { namespace, slot: slot_of(namespace, *layout, key) };
                let revision = partitions.entry(id).or_default();
                *revision = row.revision.max(*revision);
                usage.counter = usage.counter.max(row.revision);
            }
            if let Some(lease) = row.lease
                && !self.attach(lease, &row_key, ordered)?
            {
                doubts.set(Bytes::copy_from_slice(&row_key), Certainty::Lost);
                return group.put(&row_key, None);
            }
            if let Some(lease) = row.lease.and_then(|id| self.leases.get_mut(&id)) {
                lease.keys += row.extra_dependents();
            }
            usage.keys += 1;
            usage.bytes += (key.len() + row.value.len()) as u64;
            Ok(())
        })?;
        group.for_each(&of_kind(rows::ETCD_PAST), &mut |key, deletion| {
            if let Some(id) = partition_of_row(&key) {
                usage.entry(id.namespace).or_default().bytes += history_bytes(&key, &deletion);
            }
            Ok(())
        })?;
        for (id, revision) in partitions {
            let state = Partition::read(&group, id, 0).map_err(invalid)?;
            group.put(
                &id.state_key(),
                Some(state.jumped_to(revision.max(state.revision)).encode()),
            )?;
        }
        for (namespace, usage) in usage {
            let row = (usage != NamespaceUsage::default()).then(|| usage.encode());
            group.put(&rows::usage_key(namespace), row)?;
        }
        Ok(highest)
    }

    /// Makes the ids of etcd's API depend on their leases, and removes those whose leases are lost.
    fn lease_names(&mut self) -> Result<(), StorageError> {
        let group = self.group;
        group.for_each(&of_kind(rows::ETCD_LEASE), &mut |key, row| {
            let is_alive = self.attach(named_lease(&row).map_err(invalid)?, &key, false)?;
            if is_alive { Ok(()) } else { group.put(&key, None) }
        })
    }

    fn locks(&mut self, doubts: &mut Doubts) -> Result<(), StorageError> {
        let group = self.group;
        group.for_each(&of_kind(rows::LOCK), &mut |key, row| {
            let places = LockRow::decode(&row).map_err(invalid)?.queue;
            let (before, mut queue) = (places.len(), Vec::new());
            for place in places {
                if self.attach(place.lease, &key, false)? {
                    queue.push(place);
                }
            }
            if queue.len() == before {
                return Ok(());
            }
            doubts.doubt(Bytes::copy_from_slice(&key));
            group.put(&key, (!queue.is_empty()).then(|| LockRow { queue }.encode()))
        })
    }

    /// Builds the TTL index again. A lost lease clock continues from the latest time that a row states.
    fn index_ttls(&self) -> Result<(), StorageError> {
        let (group, mut summary) = (self.group, TtlSummary::default());
        let mut reading = ClockReading::read(&group).map_err(invalid)?;
        let starts = self.leases.values().filter_map(|lease| stated_start_ms(lease.renewed));
        if let Some(latest_ms) = starts.max().filter(|_| reading == ClockReading::default()) {
            reading.time_ms = TtlSummary::read(&group).map_err(invalid)?.time_ms.max(latest_ms);
            group.put(rows::LEASE_CLOCK_KEY, Some(codec::encode(&reading, &[])))?;
        }
        summary.time_ms = reading.time_ms;
        group.remove(&of_kind(rows::TTL_INDEX))?;
        let used = self.leases.iter().filter(|(_, lease)| lease.keys > 0);
        for entry in used.filter_map(|(id, lease)| TtlEntry::of(*id, lease)) {
            summary.add(&entry);
            group.put(&entry.key(), Some(entry.value()))?;
        }
        group.put(rows::TTL_SUMMARY_KEY, summary.row())
    }

    fn store_leases(self, doubts: &mut Doubts) -> Result<(), StorageError> {
        let group = self.group;
        let totals = group.decoded(rows::TOTALS_KEY, GroupTotals::decode)?.unwrap_or_default();
        let mut totals = GroupTotals { leases: 0, once_records: 0, idempotency_bytes: 0, ..totals };
        for (id, lease) in &self.leases {
            // These leases end with their last dependent.
            let is_over = lease.keys == 0 && (id.is_own() || lease.remote);
            group.put(&rows::lease_key(*id), (!is_over).then(|| lease.encode()))?;
            totals.leases += u64::from(!is_over);
            if id.is_own() {
                totals.own_newest = totals.own_newest.max(id.0 & LEASE_NUMBER);
            }
            if is_over {
                doubts.set(rows::lease_key(*id), Certainty::Lost);
            }
        }
        group.for_each(&of_kind(rows::LEASE_USER), &mut |key, _user| {
            let id = key.last_chunk().map(|id| LeaseId(u64::from_be_bytes(*id)));
            let exists = id.is_some_and(|id| self.leases.contains_key(&id));
            if exists { Ok(()) } else { group.put(&key, None) }
        })?;
        group.for_each(&of_kind(rows::IDEMPOTENCY), &mut |key, row| {
            totals.once_records += 1;
            totals.idempotency_bytes += (key.len() + row.len()) as u64;
            Ok(())
        })?;
        group.put(rows::TOTALS_KEY, (totals != GroupTotals::default()).then(|| totals.encode()))
    }
}
