//! Grants, renews and ends leases, and removes what depends on them.
//!
//! Promises: a lease and everything in this group that depends on it are removed in one log entry.
//! In the change history each key is a change of its own. The keys of a [partition](crate::etcd) share one revision.

use bytes::Bytes;

use super::etcd::Expiry;
use super::write_batch::EntryWriteBatch;
use super::{ApplyError, CHANGE_EXPIRE, key, lease_log, lease_reserve, lock};
use crate::codec;
use crate::etcd::PartitionId;
use crate::lease::{LeaseId, LeaseRow, LeaseUser};
use crate::op::LeaseOp;
use crate::rejection::WriteRejection;
use crate::reply::LeaseReply;
use crate::rows::{
    ETCD_LEASE, attached_rows, lease_key, lease_user_key, split_attached_key, split_data_key,
    split_lock_key,
};

/// Applies an operation on a lease.
pub(super) fn run(batch: &mut EntryWriteBatch<'_>, op: &LeaseOp) -> Result<LeaseReply, ApplyError> {
    let at = batch.index;
    match *op {
        LeaseOp::Grant { id, ttl_ms } => grant(batch, id, ttl_ms, None),
        LeaseOp::GrantTo { id, ttl_ms, user } => grant(batch, id, ttl_ms, Some(user)),
        LeaseOp::Renew { id } => Ok(match local_lease(batch, id)? {
            Some(row) => {
                batch.replace_lease(id, Some(row), Some(row.renewed_at(at)))?;
                LeaseReply::Renewed { ttl_ms: row.full_ttl_ms(), at }
            }
            None => LeaseReply::Missing,
        }),
        LeaseOp::Revoke { id } => revoke(batch, id, 0),
        LeaseOp::RevokeCounted { id, remote_keys, owner_slots } => {
            let is_merged = batch.owned()?.slots() > owner_slots;
            revoke(batch, id, if is_merged { 0 } else { remote_keys })
        }
    }
}

fn revoke(
    batch: &mut EntryWriteBatch<'_>,
    id: LeaseId,
    remote_keys: u64,
) -> Result<LeaseReply, ApplyError> {
    let Some(row) = local_lease(batch, id)? else { return Ok(LeaseReply::Missing) };
    lease_log::note_revocation(batch, id, &row)?;
    let keys = end(batch, id)?.saturating_add(remote_keys);
    Ok(LeaseReply::Revoked { keys, at: batch.index })
}

/// Returns a lease that this group owns. The row of a remote lease does not tell whether it is
/// alive.
fn local_lease(batch: &EntryWriteBatch<'_>, id: LeaseId) -> Result<Option<LeaseRow>, ApplyError> {
    Ok(batch.lease(id)?.filter(|row| !row.remote))
}

fn grant(
    batch: &mut EntryWriteBatch<'_>,
    id: LeaseId,
    ttl_ms: u64,
    owner: Option<LeaseUser>,
) -> Result<LeaseReply, ApplyError> {
    let at = batch.index;
    if ttl_ms == 0 || id.is_own() {
        let reason = "a lease lives longer than nothing, and its id is not of a key".to_owned();
        return Ok(LeaseReply::Rejected(WriteRejection::Invalid { reason }));
    }
    let user = owner.map(|user| user.encode());
    Ok(match batch.lease(id)? {
        // A user does not get the lease of another user by a grant with the same id.
        Some(row)
            if row.ttl_ms == ttl_ms
                && (user.is_none() || batch.get(&lease_user_key(id))? == user) =>
        {
            LeaseReply::Granted { id, ttl_ms, at }
        }
        Some(row) => LeaseReply::Rejected(WriteRejection::LeaseExists { ttl_ms: row.ttl_ms }),
        None => match lease_reserve::admit(batch, id, owner, None)? {
            Err(rejection) => LeaseReply::Rejected(rejection),
            Ok(()) => {
                let (granted, renewed) = (at, at);
                let row = LeaseRow { ttl_ms, granted, renewed, remote: false, keys: 0 };
                batch.set_lease(id, Some(row))?;
                if user.is_some() {
                    batch.put(lease_user_key(id), user);
                }
                LeaseReply::Granted { id, ttl_ms, at }
            }
        },
    })
}

/// Ends a lease. Returns how many keys and lock queue places were removed with it.
pub(super) fn end(batch: &mut EntryWriteBatch<'_>, id: LeaseId) -> Result<u64, ApplyError> {
    let (from, to) = attached_rows(id);
    let rows = if id.is_own() {
        Vec::from_iter(batch.view.only_row(&from, &to, &lease_key(id))?)
    } else {
        // Prepared transactions may have added some beyond `LEASE_KEYS_MAX`.
        batch.view.scan(&from, &to, usize::MAX)?
    };
    let (mut keys, mut expiry) = (0, Expiry::default());
    for (attached, ordered) in rows {
        // An earlier step of this entry may have removed it.
        if batch.is_changed(&attached) && batch.get(&attached)?.is_none() {
            continue;
        }
        let row_key = match split_attached_key(&attached) {
            Some((_, row_key)) => attached.slice_ref(row_key),
            None => continue,
        };
        let ordered = codec::decode_whole("attachment", &ordered)?;
        end_one(batch, id, &row_key, ordered, &mut expiry)?;
        batch.put(attached, None);
        // The name of a lease of etcd's API is no key. Replies are stored, and release 0.3.0 counts it.
        keys += u64::from(row_key.first() != Some(&ETCD_LEASE) || !batch.rules.has_lease_reserve);
    }
    expiry.finish(batch)?;
    batch.set_lease(id, None)?;
    lease_reserve::release(batch, id)?;
    if !id.is_own() && batch.get(&lease_user_key(id))?.is_some() {
        batch.put(lease_user_key(id), None);
    }
    Ok(keys)
}

fn end_one(
    batch: &mut EntryWriteBatch<'_>,
    id: LeaseId,
    row_key: &Bytes,
    ordered: bool,
    expiry: &mut Expiry,
) -> Result<(), ApplyError> {
    if row_key.first() == Some(&ETCD_LEASE) {
        batch.put(row_key.clone(), None);
    }
    if let Some((namespace, name)) = split_lock_key(row_key) {
        return lock::remove_lease(batch, namespace, name, id);
    }
    let Some((namespace, key)) = split_data_key(row_key) else { return Ok(()) };
    let Some((bytes, row)) = key::read(batch, row_key)? else { return Ok(()) };
    batch.remove_data(namespace, key, row_key, &row)?;
    if let Some(lease) = row.etcd_lease {
        expiry.record(batch, PartitionId { namespace, slot: lease.slot }, key, bytes.clone())?;
    } else if ordered {
        let mut usage = batch.usage(namespace)?;
        usage.counter += 1;
        batch.set_usage(namespace, usage);
    }
    // The row does not tell whether the namespace keeps a change history. If it does not, nothing
    // reads this record.
    batch.put_recorded(row_key.clone(), Some(bytes), None, CHANGE_EXPIRE);
    Ok(())
}
