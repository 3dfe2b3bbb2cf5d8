//! Applies the commands of a resharding: seals a parent, and fills a child.
//!
//! Promises: a child with all imports has the keys, locks, leases and idempotency records of its slots as the
//! sealed parents have them. Imports leave no history, and ignore quotas and limits. No lease ends early, and the
//! time of the copy counts for each.

mod export;

use std::collections::BTreeMap;

use bytes::Bytes;

use super::lease_clock::set_time;
use super::write_batch::{EntryWriteBatch, cost};
use super::{ApplyError, MetadataCache, Outcome, View, records};
use crate::codec;
use crate::command::Ownership;
use crate::etcd::Partition;
use crate::etcd::rows::{history_bytes, named_lease, partition_of_row};
use crate::floor::IndexOffset;
use crate::id::GroupId;
use crate::lease::{LeaseId, LeaseRow};
use crate::lease_clock::renewed_at;
use crate::lock::LockRow;
use crate::reply::Reply;
use crate::reshard::{
    BASE_DISTANCE, Import, MovedLease, MovedRow, Reshard, ReshardReply, SealStage, SealState,
    Summary,
};
use crate::row::Row;
use crate::rows::{
    COPY_TIMES_KEY, OWNED_KEY, lease_checkpoint_key, lease_user_key, split_data_key, split_lock_key,
};
use crate::rows::{ETCD_LEASE, ETCD_PARTITION};
use crate::transaction::decode_table;
use crate::usage::{key_overhead, lock_overhead};

pub use export::{Exporter, Locate, is_moved, namespace_of};

/// The step in which a child keeps the ages of leases. The indexes below its base stand for these steps.
const AGE_STEP_MS: u64 = 100;

/// The time of a child's lease clock at which the copy has begun.
const COPY_START_MS: u64 = BASE_DISTANCE * AGE_STEP_MS;

/// Applies a command.
pub(super) fn apply(
    metadata: &mut MetadataCache,
    view: &dyn View,
    index: u64,
    command: &Reshard,
) -> Result<Outcome, ApplyError> {
    let mut batch = EntryWriteBatch::new(metadata, view, index, 0);
    let reply = match *command {
        Reshard::Probe => ReshardReply::Done,
        Reshard::Drain { operation } => seal(&mut batch, operation, None)?,
        Reshard::Seal { operation, base } => seal(&mut batch, operation, Some(base))?,
        Reshard::Unseal { operation } => unseal(&mut batch, operation)?,
        Reshard::Purge(namespace) => super::maintenance::purge_parent(&mut batch, namespace)?,
        Reshard::Import(ref asked) => {
            let reply = import(&mut batch, asked)?;
            if reply == ReshardReply::Done && asked.summary.is_some() {
                let outcome = batch.finish(Reply::None);
                let reply = Reply::Reshard(ReshardReply::Imported(metadata.all_usage(view)?));
                return Ok(Outcome { reply, ..outcome });
            }
            reply
        }
    };
    Ok(batch.finish(Reply::Reshard(reply)))
}

fn refused(reason: &str) -> ReshardReply {
    ReshardReply::Refused(reason.to_owned())
}

/// Drains a parent, and seals it if there is a `base`.
fn seal(
    batch: &mut EntryWriteBatch<'_>,
    operation: u64,
    base: Option<u64>,
) -> Result<ReshardReply, ApplyError> {
    let state = batch.metadata.seal.get(batch.view)?;
    match (operation.cmp(&state.operation), &state.stage) {
        (std::cmp::Ordering::Equal, SealStage::Sealed { index, .. }) => {
            return Ok(ReshardReply::Sealed(*index));
        }
        (std::cmp::Ordering::Equal, SealStage::Draining)
        | (std::cmp::Ordering::Greater, SealStage::Open) => {}
        _ => return Ok(refused("the operation is aborted")),
    }
    let Ownership { ranges, epoch } = batch.owned()?.clone();
    if ranges.is_empty() {
        return Ok(refused("the group does not own its slots yet"));
    }
    *batch.metadata.seal.get_mut(batch.view)? = SealState { operation, stage: SealStage::Draining };
    if !batch.metadata.locks.get(batch.view)?.locks.is_empty() {
        return Ok(ReshardReply::HasIntents);
    }
    let index = batch.index;
    match base {
        None => Ok(ReshardReply::Done),
        Some(base) if index >= base => {
            Ok(refused("the group has reached the first index of the new ones"))
        }
        Some(_) => {
            batch.metadata.seal.get_mut(batch.view)?.stage = SealStage::Sealed { index, ranges };
            set_ownership(batch, Ownership { ranges: Vec::new(), epoch });
            Ok(ReshardReply::Sealed(index))
        }
    }
}

fn unseal(batch: &mut EntryWriteBatch<'_>, operation: u64) -> Result<ReshardReply, ApplyError> {
    let state = batch.metadata.seal.get_mut(batch.view)?;
    if operation >= state.operation {
        let before = std::mem::replace(state, SealState { operation, stage: SealStage::Open });
        if let SealStage::Sealed { ranges, .. } = before.stage {
            let epoch = batch.owned()?.epoch;
            set_ownership(batch, Ownership { ranges, epoch });
        }
    }
    Ok(ReshardReply::Done)
}

fn set_ownership(batch: &mut EntryWriteBatch<'_>, owned: Ownership) {
    batch.put(Bytes::from_static(OWNED_KEY), Some(owned.encode()));
    batch.metadata.set_owned(owned);
}

fn import(batch: &mut EntryWriteBatch<'_>, asked: &Import) -> Result<ReshardReply, ApplyError> {
    let known = batch.metadata.imports.get(batch.view)?.0.get(&asked.parent).copied();
    let (copier, next) = known.unwrap_or((asked.copier, 0));
    if copier == asked.copier && asked.sequence < next {
        return Ok(ReshardReply::Done);
    }
    if copier != asked.copier || asked.sequence > next || *batch.owned()? != Ownership::default() {
        return Ok(refused("the copy was interrupted"));
    }
    batch.metadata.imports.get_mut(batch.view)?.0.insert(asked.parent, (copier, next + 1));
    batch.reserve(asked.rows.len());
    let mut moved_records = Vec::new();
    for row in &asked.rows {
        match row {
            MovedRow::Named { key, row, is_ordered } => {
                import_named(batch, key, row.as_ref(), *is_ordered)?;
            }
            MovedRow::Lease(id, lease) => import_lease(batch, *id, lease.as_ref(), None)?,
            MovedRow::TimedLease(id, lease, at_ms) => {
                import_lease(batch, *id, Some(lease), Some(*at_ms))?;
            }
            MovedRow::FullTtl(id, ttl_ms) => {
                if let Some(row) = batch.lease(*id)? {
                    let resumed = LeaseRow { ttl_ms: *ttl_ms, ..row }.resumed(row.ttl_ms);
                    batch.set_lease(*id, Some(resumed))?;
                }
            }
            MovedRow::CountsOverhead => batch.rules.has_lease_log = true,
            MovedRow::CopyTime(ms) => {
                let mut times = copy_times(batch)?;
                times.insert(asked.parent, *ms);
                batch.put(Bytes::from_static(COPY_TIMES_KEY), Some(codec::encode(&times, &[])));
            }
            MovedRow::Record(key, row) | MovedRow::RecordV3(key, row) => {
                moved_records.push((key, row));
            }
        }
    }
    records::import(batch, &moved_records)?;
    if let Some(summary) = &asked.summary {
        import_summary(batch, summary)?;
        add_copy_time(batch)?;
    }
    Ok(ReshardReply::Done)
}

/// Replaces a key, a lock or a row of a partition, with its usage and its attachments.
fn import_named(
    batch: &mut EntryWriteBatch<'_>,
    row_key: &Bytes,
    row: Option<&Bytes>,
    is_ordered: bool,
) -> Result<(), ApplyError> {
    let before = batch.get(row_key)?;
    let (mut old, mut new, mut data) = (Vec::new(), Vec::new(), None);
    if let Some((namespace, key)) = split_data_key(row_key) {
        let mut usage = batch.usage(namespace)?;
        if let Some(before) = before.as_ref().map(Row::decode).transpose()? {
            (usage.keys, usage.bytes) = (
                usage.keys.saturating_sub(1),
                usage.bytes.saturating_sub(cost(key, &before.value)),
            );
            let overhead = key_overhead(before.content_type.as_deref());
            usage.overhead = batch.changed_overhead(usage.overhead, overhead, 0);
            old.extend(before.lease);
            batch.count_extra(&before, u64::saturating_sub)?;
        }
        if let Some(row) = row.map(Row::decode).transpose()? {
            (usage.keys, usage.bytes) = (usage.keys + 1, usage.bytes + cost(key, &row.value));
            let overhead = key_overhead(row.content_type.as_deref());
            usage.overhead = batch.changed_overhead(usage.overhead, 0, overhead);
            new.extend(row.lease);
            data = Some(row);
        }
        batch.set_usage(namespace, usage);
    } else if let Some(partition) = partition_of_row(row_key) {
        let mut usage = batch.usage(partition.namespace)?;
        let bytes = |row: Option<&Bytes>| row.map_or(0, |row| history_bytes(row_key, row));
        usage.bytes = usage.bytes.saturating_sub(bytes(before.as_ref())) + bytes(row);
        match row_key.first() {
            Some(&ETCD_PARTITION) => {
                usage.counter = usage.counter.max(Partition::of_row(row, 0)?.revision);
            }
            Some(&ETCD_LEASE) => {
                old.extend(before.as_ref().map(named_lease).transpose()?);
                new.extend(row.map(named_lease).transpose()?);
            }
            _ => {}
        }
        batch.set_usage(partition.namespace, usage);
    } else if let Some((namespace, name)) = split_lock_key(row_key) {
        let old_queue = before.as_ref().map(LockRow::decode).transpose()?.unwrap_or_default().queue;
        let new_queue = row.map(LockRow::decode).transpose()?.unwrap_or_default().queue;
        old.extend(old_queue.iter().map(|place| place.lease));
        new.extend(new_queue.iter().map(|place| place.lease));
        let old_overhead = lock_overhead(name, &old_queue);
        batch.count_overhead(namespace, old_overhead, lock_overhead(name, &new_queue))?;
    }
    for id in old.iter().filter(|id| !new.contains(id)) {
        batch.detach(*id, row_key)?;
    }
    for id in new.iter().filter(|id| !old.contains(id)) {
        batch.attach_unchecked(*id, row_key, is_ordered && split_data_key(row_key).is_some())?;
    }
    data.iter().try_for_each(|row| batch.count_extra(row, u64::saturating_add))?;
    if before.is_some() || row.is_some() {
        batch.put(row_key.clone(), row.cloned());
    }
    Ok(())
}

/// Replaces a lease that the child owns. One that has ended stays as a remote lease while other parents have
/// sent rows that depend on it.
fn import_lease(
    batch: &mut EntryWriteBatch<'_>,
    id: LeaseId,
    lease: Option<&MovedLease>,
    copied_at_ms: Option<u64>,
) -> Result<(), ApplyError> {
    let (keys, index) = (batch.lease(id)?.map_or(0, |row| row.keys), batch.index);
    if !id.is_own() {
        batch.put(lease_user_key(id), lease.and_then(|lease| lease.user.clone()));
    }
    let Some(lease) = lease else {
        let remote = LeaseRow { ttl_ms: 0, granted: index, renewed: index, remote: true, keys };
        return batch.set_lease(id, (keys > 0).then_some(remote));
    };
    let renewed = if let Some(at_ms) = copied_at_ms {
        renewed_at(COPY_START_MS.saturating_add(at_ms).saturating_sub(lease.age_ms))
    } else {
        let mark = BASE_DISTANCE.saturating_sub(lease.age_ms / AGE_STEP_MS).max(1);
        set_time(batch, COPY_START_MS)?;
        batch.put(lease_checkpoint_key(mark), Some(codec::encode(&(mark * AGE_STEP_MS), &[])));
        mark
    };
    let granted = if lease.is_renewed { 0 } else { renewed };
    batch.set_lease(
        id,
        Some(LeaseRow { ttl_ms: lease.ttl_ms, granted, renewed, remote: false, keys }),
    )
}

fn copy_times(batch: &EntryWriteBatch<'_>) -> Result<BTreeMap<GroupId, u64>, ApplyError> {
    Ok(decode_table(batch.get(COPY_TIMES_KEY)?.as_ref())?)
}

/// Advances the lease clock by the time that has passed in the copies of all parents. A copier that began before
/// the upgrade was finalized reports none.
fn add_copy_time(batch: &mut EntryWriteBatch<'_>) -> Result<(), ApplyError> {
    let times = copy_times(batch)?;
    if times.is_empty() {
        return Ok(());
    }
    let parents = batch.metadata.imports.get(batch.view)?.0.keys();
    let shortest = parents.map(|parent| times.get(parent).copied()).min().flatten();
    set_time(batch, COPY_START_MS.saturating_add(shortest.unwrap_or(0)))
}

fn import_summary(batch: &mut EntryWriteBatch<'_>, summary: &Summary) -> Result<(), ApplyError> {
    let mut totals = batch.totals()?;
    totals.own_newest = totals.own_newest.max(summary.own_newest);
    batch.set_totals(totals);
    batch
        .metadata
        .raise_offset(batch.view, IndexOffset::above(summary.last_number, batch.index))?;
    records::raise_expired(batch, summary.records_expired)?;
    batch.metadata.decisions.get_mut(batch.view)?.extend(summary.decisions.iter().cloned());
    // A child that is split again before it has removed a decision leaves it to several children.
    let mut seen = std::collections::BTreeSet::new();
    batch.metadata.decisions.get_mut(batch.view)?.retain(|decision| seen.insert(decision.id));
    for (namespace, counter) in &summary.counters {
        let mut usage = batch.usage(*namespace)?;
        usage.counter = usage.counter.max(*counter);
        batch.set_usage(*namespace, usage);
    }
    Ok(())
}

#[cfg(test)]
mod tests;
