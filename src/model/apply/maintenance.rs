//! Applies the background work of leaders: expired leases, old idempotency records, deleted
//! namespaces.
//!
//! Promises: a lease that was renewed after the leader's check is left alone. One log entry does a
//! bounded part of the work and reports whether more is left. After `purged_all` no row belongs to
//! the namespace.
//!
//! Relies on no further request for a deleted namespace being accepted: its group knows the epoch
//! at which it was deleted.

use bytes::Bytes;

use super::etcd::delays_lease;
use super::transaction::postpones_expiry;
use super::write_batch::EntryWriteBatch;
use super::{ApplyError, View, lease, records};
use crate::command::Maintenance;
use crate::etcd::deleting_partitions;
use crate::etcd::rows::named_lease;
use crate::id::NamespaceId;
use crate::lease::{LeaseRow, LeaseState};
use crate::legacy::idempotency_v1;
use crate::limits::{
    ETCD_PAGE_EVENTS, MAINTENANCE_BYTES_MAX, MAINTENANCE_KEYS_MAX, PURGE_ROWS_MAX,
};
use crate::lock::LockRow;
use crate::reply::MaintenanceReply;
use crate::reshard::ReshardReply;
use crate::row::Row;
use crate::rows::{
    DATA, ETCD_EVENT, ETCD_LEASE, ETCD_PARTITION, ETCD_PAST, IDEMPOTENCY, LARGE_REPLY, LEASE, LOCK,
    RECORD, kind_rows, namespace_rows, purged_to_key, split_data_key, split_lease_key,
    split_lock_key,
};
use crate::ttl_index::TtlEntry;
use crate::usage::{NamespaceUsage, lock_overhead};

/// Does the requested background work.
pub(super) fn run(
    batch: &mut EntryWriteBatch<'_>,
    asked: &Maintenance,
) -> Result<MaintenanceReply, ApplyError> {
    let mut reply = MaintenanceReply::default();
    let has_granted =
        !asked.remote_expired.is_empty() || asked.expired_leases.iter().any(|(id, _)| !id.is_own());
    let deleting = if has_granted { deleting_partitions(batch.view)? } else { Vec::new() };
    for &(id, renewed) in &asked.expired_leases {
        let over = |row: &LeaseRow| !row.remote && row.renewed == renewed;
        if let Some(row) = batch.lease(id)?.filter(over)
            && !postpones_expiry(batch, id, &row)?
            && !delays_lease(batch.view, &deleting, id)?
        {
            let is_indexed = TtlEntry::of(id, &row).is_some();
            if reply.keys >= MAINTENANCE_KEYS_MAX
                || (is_indexed && batch.removed_bytes >= MAINTENANCE_BYTES_MAX)
            {
                reply.more = true;
                break;
            }
            batch.hold_lease(id, row);
            batch.changes.lease_log.note_expiry(id);
            reply.keys += lease::end(batch, id)?;
            reply.expired += 1;
        }
    }
    for &id in &asked.remote_expired {
        if let Some(row) = batch.lease(id)?.filter(|row| row.remote)
            && !postpones_expiry(batch, id, &row)?
            && !delays_lease(batch.view, &deleting, id)?
        {
            if reply.keys >= MAINTENANCE_KEYS_MAX {
                reply.more = true;
                break;
            }
            reply.keys += lease::end(batch, id)?;
            reply.remote_expired += 1;
        }
    }
    let (forgotten, more) = idempotency_v1::forget(batch, asked.idempotency_up_to, |_| true)?;
    reply.forgotten = forgotten;
    reply.more |= more;
    let (expired, more) = records::expire(batch, asked.idempotency_up_to)?;
    reply.forgotten += expired;
    reply.more |= more;
    // An intent may still write keys.
    if let Some((namespace, rows)) = asked.purge
        && batch.metadata.locks.get(batch.view)?.locks.iter().all(|it| it.namespace != namespace)
    {
        purge(batch, namespace, rows.min(PURGE_ROWS_MAX), &mut reply)?;
    }
    Ok(reply)
}

/// Removes some of a namespace's rows from a retired parent. The history does not record that, so a mark tells readers.
pub(super) fn purge_parent(
    batch: &mut EntryWriteBatch<'_>,
    namespace: NamespaceId,
) -> Result<ReshardReply, ApplyError> {
    if batch.metadata.seal.get(batch.view)?.sealed_at().is_none() {
        return Ok(ReshardReply::Refused("the group is not sealed".to_owned()));
    }
    batch.put(crate::rows::purged_from_parent_key(namespace), Some(Bytes::from_static(&[1])));
    let mut reply = MaintenanceReply::default();
    purge(batch, namespace, PURGE_ROWS_MAX, &mut reply)?;
    Ok(if reply.purged_all { ReshardReply::Done } else { ReshardReply::HasRows })
}

/// The kinds of rows that belong to a namespace, in their order.
const KINDS: [u8; 9] = [
    DATA,
    LOCK,
    IDEMPOTENCY,
    RECORD,
    LARGE_REPLY,
    ETCD_PARTITION,
    ETCD_LEASE,
    ETCD_EVENT,
    ETCD_PAST,
];

/// Removes some of a namespace's rows. Each call continues after the last removed row, since
/// removed rows slow down a scan until the next checkpoint.
fn purge(
    batch: &mut EntryWriteBatch<'_>,
    namespace: NamespaceId,
    rows_max: u32,
    reply: &mut MaintenanceReply,
) -> Result<(), ApplyError> {
    let position_key = purged_to_key(namespace);
    let position = batch.get(&position_key)?;
    let mut remaining = usize::try_from(rows_max).unwrap_or(usize::MAX);
    let mut last = None;
    for kind in KINDS {
        // Skip the scan if the key count is zero: it might have to pass very many removed rows.
        if kind == DATA && batch.usage(namespace)?.keys == 0 {
            continue;
        }
        let (first, to) = namespace_rows(kind, namespace);
        let from = match &position {
            Some(position) if *position >= first => successor(position),
            _ => first,
        };
        if from >= to || remaining == 0 {
            continue;
        }
        // Past versions have values, and a scan copies them.
        let limit = if kind == ETCD_PAST { remaining.min(ETCD_PAGE_EVENTS) } else { remaining };
        let rows = batch.view.scan(&from, &to, limit)?;
        remaining -= rows.len();
        for (key, _) in rows {
            remove(batch, namespace, &key)?;
            reply.purged += 1;
            last = Some(key);
        }
    }
    if last.is_some() {
        batch.put(position_key, last);
    } else if remaining > 0 && batch.usage(namespace)?.keys == 0 {
        batch.set_usage(namespace, NamespaceUsage::default());
        batch.put(position_key, None);
        reply.purged_all = true;
    } else {
        // Keys were written behind the position, or the limit allows no removal: start from the
        // beginning.
        batch.put(position_key, None);
    }
    Ok(())
}

/// Returns the smallest key greater than `key`.
fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

fn remove(
    batch: &mut EntryWriteBatch<'_>,
    namespace: NamespaceId,
    row_key: &Bytes,
) -> Result<(), ApplyError> {
    // A lease that ended earlier in this entry may have removed it.
    let Some(bytes) = batch.get(row_key)? else { return Ok(()) };
    match row_key.first() {
        Some(&LOCK) => {
            let queue = LockRow::decode(&bytes)?.queue;
            let name = split_lock_key(row_key).map_or(&[][..], |(_, name)| name);
            batch.count_overhead(namespace, lock_overhead(name, &queue), 0)?;
            for entry in queue {
                batch.detach(entry.lease, row_key)?;
            }
            batch.put(row_key.clone(), None);
        }
        Some(&IDEMPOTENCY) => idempotency_v1::purge(batch, row_key.clone(), &bytes)?,
        Some(&RECORD) => records::purge(batch, namespace, row_key.clone())?,
        Some(&(LARGE_REPLY | ETCD_PARTITION | ETCD_EVENT | ETCD_PAST)) => {
            batch.put(row_key.clone(), None);
        }
        Some(&ETCD_LEASE) => {
            // No client can renew the lease any more, and its time to live may be years.
            let id = named_lease(&bytes)?;
            batch.detach(id, row_key)?;
            batch.put(row_key.clone(), None);
            let row =
                batch.lease(id)?.map(|row| LeaseRow { ttl_ms: 1, renewed: batch.index, ..row });
            batch.set_lease(id, row)?;
        }
        _ => {
            let row = Row::decode(&bytes)?;
            let key = split_data_key(row_key).map_or(&[][..], |(_, key)| key);
            batch.remove_data(namespace, key, row_key, &row)?;
            batch.put(row_key.clone(), None);
        }
    }
    Ok(())
}

/// Returns whether the group has any row of a namespace: if so, a deleted one is not completely
/// removed.
///
/// # Errors
///
/// When the rows cannot be read.
#[cfg(test)]
pub(crate) fn namespace_has_rows(
    view: &dyn View,
    namespace: NamespaceId,
) -> Result<bool, ApplyError> {
    for kind in KINDS {
        let (from, to) = namespace_rows(kind, namespace);
        if !view.scan(&from, &to, 1)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(view.get(&crate::rows::usage_key(namespace))?.is_some()
        || view.get(&purged_to_key(namespace))?.is_some())
}

/// Leases that one scan of the rows returns.
const LEASES_AT_ONCE: usize = 1024;

/// Returns the leases that a replica holds in memory, from which a new leader sets its deadlines.
///
/// # Errors
///
/// When the rows cannot be read.
pub fn leases(view: &dyn View) -> Result<Vec<LeaseState>, ApplyError> {
    let (mut from, to) = kind_rows(LEASE);
    let mut leases = Vec::new();
    loop {
        let rows = view.scan(&from, &to, LEASES_AT_ONCE)?;
        for (key, row) in &rows {
            if let Some(id) = split_lease_key(key) {
                leases.extend(LeaseState::in_memory(id, &LeaseRow::decode(row)?));
            }
        }
        match rows.last() {
            Some((key, _)) if rows.len() == LEASES_AT_ONCE => from = successor(key),
            _ => return Ok(leases),
        }
    }
}
