//! Acquires and releases locks. Each place in a lock's queue depends on a lease, and the first
//! place holds the lock.
//!
//! Promises: places are served in the order in which they were taken, and their tokens are the log
//! indices at which they were. A new holder's lease gets its full time to live again. Every change
//! is in the change history, so that a client can wait for a lock by watching it. Locks count as overhead of
//! their namespace, which its quota limits.

use bytes::Bytes;

use super::key::check_length;
use super::quota::check_growth;
use super::write_batch::EntryWriteBatch;
use super::{ApplyError, CHANGE_DELETE, CHANGE_EXPIRE, CHANGE_PUT};
use crate::id::NamespaceId;
use crate::lease::{LeaseId, LeaseRow};
use crate::limits::{LOCK_OWNER_BYTES_MAX, LOCK_QUEUE_MAX};
use crate::lock::{LockQueueEntry, LockRow};
use crate::op::{HolderProof, LockOp, NamespaceSpec};
use crate::rejection::{BoundedField, WriteRejection};
use crate::reply::LockReply;
use crate::rows::lock_key;
use crate::usage::{NamespaceUsage, lock_overhead};
use tetrarch_runtime::limits::KEY_BYTES_MAX;
use tetrarch_runtime::planted::{self, Bug};

/// The present state of a lock.
struct ExistingLock {
    namespace: NamespaceId,
    name: Bytes,
    row_key: Bytes,
    before: Option<Bytes>,
    row: LockRow,
}

fn find(
    batch: &EntryWriteBatch<'_>,
    namespace: NamespaceId,
    name: &[u8],
) -> Result<ExistingLock, ApplyError> {
    let row_key = lock_key(namespace, name);
    let before = batch.get(&row_key)?;
    let row = before.as_ref().map(LockRow::decode).transpose()?.unwrap_or_default();
    let name = row_key.slice(row_key.len() - name.len()..);
    Ok(ExistingLock { namespace, name, row_key, before, row })
}

/// Returns the place that holds a lock.
pub(super) fn holder(
    batch: &EntryWriteBatch<'_>,
    namespace: NamespaceId,
    name: &[u8],
) -> Result<Option<LockQueueEntry>, ApplyError> {
    Ok(find(batch, namespace, name)?.row.queue.into_iter().next())
}

/// Applies an operation on a lock.
pub(super) fn run(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    op: &LockOp,
) -> Result<LockReply, ApplyError> {
    match op {
        LockOp::Acquire { name, lease, owner, queue, .. } => {
            let checked =
                check_length(BoundedField::Key, name.len(), KEY_BYTES_MAX).and_then(|()| {
                    check_length(BoundedField::Owner, owner.len(), LOCK_OWNER_BYTES_MAX)
                });
            if let Err(rejection) = checked {
                return Ok(LockReply::Rejected(rejection));
            }
            let existing = find(batch, space.id, name)?;
            let mut token = batch.number;
            if planted::active(Bug::FencingTokenReset) {
                token = existing.row.queue.last().map_or(1, |last| last.token + 1);
            }
            let entry = LockQueueEntry { lease: *lease, token, owner: owner.clone() };
            acquire(batch, existing, entry, *queue, space.quota)
        }
        LockOp::Release { name, by, .. } => {
            let existing = find(batch, space.id, name)?;
            release(batch, existing, *by)
        }
    }
}

fn acquire(
    batch: &mut EntryWriteBatch<'_>,
    mut existing: ExistingLock,
    entry: LockQueueEntry,
    queue: bool,
    quota: Option<u64>,
) -> Result<LockReply, ApplyError> {
    let entries = &existing.row.queue;
    if let Some(known) = entries.iter().position(|known| known.lease == entry.lease) {
        let token = entries.get(known).map_or(0, |known| known.token);
        return Ok(position_reply(token, known));
    }
    let reference = match batch.lease_reference(entry.lease)? {
        Ok(reference) => reference,
        Err(rejection) => return Ok(LockReply::Rejected(rejection)),
    };
    if let (Some(holder), false) = (existing.row.holder(), queue) {
        let waiting = u64::try_from(entries.len() - 1).unwrap_or(u64::MAX);
        return Ok(LockReply::Busy { holder: holder.clone(), waiting });
    }
    if entries.len() >= LOCK_QUEUE_MAX {
        let limit = u64::try_from(LOCK_QUEUE_MAX).unwrap_or(u64::MAX);
        return Ok(LockReply::Rejected(WriteRejection::LockQueueFull { limit }));
    }
    let reply = position_reply(entry.token, entries.len());
    let old_overhead = lock_overhead(&existing.name, entries);
    existing.row.queue.push(entry);
    let new_overhead = lock_overhead(&existing.name, &existing.row.queue);
    let used = batch.usage(existing.namespace)?;
    let overhead = batch.changed_overhead(used.overhead, old_overhead, new_overhead);
    let after = NamespaceUsage { overhead, ..used };
    // Release 0.5.0 sets this rule also for locks, and ignores it.
    let is_used_up = batch.rules.is_quota_used_up && batch.rules.has_lease_log;
    if is_used_up || check_growth(quota, used, after).is_err() {
        return Ok(LockReply::Rejected(WriteRejection::Overhead));
    }
    batch.set_usage(existing.namespace, after);
    batch.attach(reference, &existing.row_key, false)?;
    let value = Some(existing.row.encode());
    batch.put_recorded(existing.row_key, existing.before, value, CHANGE_PUT);
    Ok(reply)
}

fn position_reply(token: u64, ahead: usize) -> LockReply {
    match u64::try_from(ahead).unwrap_or(u64::MAX) {
        0 => LockReply::Held { token },
        ahead => LockReply::Queued { token, ahead },
    }
}

fn release(
    batch: &mut EntryWriteBatch<'_>,
    existing: ExistingLock,
    by: HolderProof,
) -> Result<LockReply, ApplyError> {
    let is_it = |entry: &LockQueueEntry| match by {
        HolderProof::Token(token) => entry.token == token,
        HolderProof::Lease(lease) | HolderProof::Waiter(lease) => entry.lease == lease,
    };
    let Some(entry) = existing.row.queue.iter().find(|entry| is_it(entry)) else {
        return Ok(LockReply::NotHeld);
    };
    if matches!(by, HolderProof::Waiter(_)) && existing.row.holder().is_some_and(is_it) {
        return Ok(LockReply::Held { token: entry.token });
    }
    let lease = entry.lease;
    batch.detach(lease, &existing.row_key)?;
    leave(batch, existing, lease, CHANGE_DELETE)?;
    Ok(LockReply::Released)
}

/// Removes the places of a lease that has ended from a lock's queue.
pub(super) fn remove_lease(
    batch: &mut EntryWriteBatch<'_>,
    namespace: NamespaceId,
    name: &[u8],
    lease: LeaseId,
) -> Result<(), ApplyError> {
    let existing = find(batch, namespace, name)?;
    leave(batch, existing, lease, CHANGE_EXPIRE)
}

/// Removes a lease's place from the queue. `note` is the kind of change recorded if the queue
/// becomes empty.
fn leave(
    batch: &mut EntryWriteBatch<'_>,
    existing: ExistingLock,
    lease: LeaseId,
    note: u8,
) -> Result<(), ApplyError> {
    let ExistingLock { namespace, name, row_key, before, mut row } = existing;
    let held = row.holder().map(|entry| entry.token);
    let old_overhead = lock_overhead(&name, &row.queue);
    row.queue.retain(|entry| entry.lease != lease);
    batch.count_overhead(namespace, old_overhead, lock_overhead(&name, &row.queue))?;
    let Some(holder) = row.holder() else {
        batch.put_recorded(row_key, before, None, note);
        return Ok(());
    };
    if Some(holder.token) != held {
        renew(batch, holder.lease)?;
    }
    let value = Some(row.encode());
    batch.put_recorded(row_key, before, value, CHANGE_PUT);
    Ok(())
}

/// Restarts the time to live of a new holder's lease. For a remote lease the owner group is not
/// involved: the holder renews it there.
fn renew(batch: &mut EntryWriteBatch<'_>, id: LeaseId) -> Result<(), ApplyError> {
    match batch.lease(id)? {
        Some(row) if !row.remote => {
            let renewed = batch.index;
            batch.set_lease(id, Some(LeaseRow { renewed, ..row }))
        }
        _ => Ok(()),
    }
}
