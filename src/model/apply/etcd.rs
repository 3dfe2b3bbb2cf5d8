//! Applies the writes to a partition with the semantics of etcd.
//!
//! Promises: a refused request changes nothing. Only a change of a key raises the revision. The usage of a namespace
//! includes its history, and its counter is the highest revision of its partitions in the group.

mod compaction;
mod deletion;
mod revision;
mod txn;

pub use deletion::continue_deletion;
pub(super) use deletion::{delays_lease, delays_revocation};
pub(super) use revision::Expiry;

use super::write_batch::{EntryWriteBatch, cost};
use super::{ApplyError, CHANGE_DELETE, CHANGE_PUT, key, lease_reserve};
use crate::codec;
use crate::etcd::rows::named_lease;
use crate::etcd::{
    Done, EtcdLease, EtcdOp, EtcdReply, EtcdRequest, Grant, GrantKind, KeyValue, Partition,
    PartitionId, Refusal,
};
use crate::lease::{LeaseId, LeaseRow};
use crate::limits::ETCD_CHANGES_MAX;
use crate::rejection::WriteRejection;
use crate::row::Row;
use crate::rows::{data_key, lease_user_key};
use crate::usage::{key_overhead, overhead_limit};

/// Why an operation ends early.
enum Stop {
    Refused(Refusal),
    Failed(ApplyError),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}

impl From<ApplyError> for Stop {
    fn from(error: ApplyError) -> Self {
        Self::Failed(error)
    }
}

/// Applies a request.
pub(super) fn run(
    batch: &mut EntryWriteBatch<'_>,
    request: &EtcdRequest,
) -> Result<EtcdReply, ApplyError> {
    let before = state(batch, request.partition)?;
    // The limits count in each group, and the cluster of a backup may have had more groups.
    let is_restore =
        matches!(request.op, EtcdOp::Load(_) | EtcdOp::Grant(Grant { kind: GrantKind::Any, .. }));
    batch.limits_leases = !(is_restore && batch.rules.has_lease_reserve);
    let done = match &request.op {
        EtcdOp::ContinueDeletion => deletion::step(batch, request.partition).map_err(Stop::from),
        EtcdOp::Txn(_) | EtcdOp::LargeTxn(_) | EtcdOp::Put(_) if before.is_deleting => {
            Ok(Done::Blocked)
        }
        EtcdOp::Txn(asked) | EtcdOp::LargeTxn(asked) => txn::run(batch, request, before, asked),
        EtcdOp::Put(asked) => txn::put(batch, request, before, asked),
        EtcdOp::Grant(asked) => grant(batch, request, asked),
        EtcdOp::Compact { revision, is_checked } => {
            compaction::compact(batch, request, *revision, *is_checked)
        }
        EtcdOp::Trim => compaction::trim(batch, request.partition).map_err(Stop::from),
        EtcdOp::Load(keys) => load(batch, request, before, keys),
    };
    match done {
        Ok(done) => {
            Ok(EtcdReply { revision: state(batch, request.partition)?.revision, result: Ok(done) })
        }
        Err(Stop::Refused(refusal)) => {
            batch.clear();
            Ok(EtcdReply { revision: before.revision, result: Err(refusal) })
        }
        Err(Stop::Failed(error)) => Err(error),
    }
}

/// Returns the state of a partition, including the entry's changes.
fn state(batch: &EntryWriteBatch<'_>, id: PartitionId) -> Result<Partition, ApplyError> {
    Partition::of_row(batch.get(&id.state_key())?.as_ref(), batch.floor())
}

fn set_state(
    batch: &mut EntryWriteBatch<'_>,
    id: PartitionId,
    state: Partition,
) -> Result<(), ApplyError> {
    batch.put(id.state_key(), Some(state.encode()));
    let mut usage = batch.usage(id.namespace)?;
    usage.counter = usage.counter.max(state.revision);
    batch.set_usage(id.namespace, usage);
    Ok(())
}

/// Refuses an entry after which the namespace exceeds its quota.
fn check_quota(batch: &mut EntryWriteBatch<'_>, request: &EtcdRequest) -> Result<(), Stop> {
    let Some(limit) = request.quota else { return Ok(()) };
    let usage = batch.usage(request.partition.namespace)?;
    if limit == 0 || usage.bytes > limit || usage.overhead > overhead_limit(limit) {
        return Err(Refusal::NoSpace.into());
    }
    Ok(())
}

/// Returns the native lease of an id, unless this group knows that it has ended.
fn native_lease(
    batch: &mut EntryWriteBatch<'_>,
    request: &EtcdRequest,
    id: i64,
) -> Result<LeaseId, Stop> {
    let native = match &request.leases {
        Some(leases) => leases.iter().find(|(known, _)| *known == id).map(|(_, native)| *native),
        None => {
            batch.get(&request.partition.lease_key(id))?.as_ref().map(named_lease).transpose()?
        }
    };
    let native = native.ok_or(Refusal::LeaseNotFound)?;
    let is_alive = batch.lease(native)?.is_some_and(|row| !row.remote);
    match is_alive || !batch.owned()?.owns(native.slot()) {
        true => Ok(native),
        false => Err(Refusal::LeaseNotFound.into()),
    }
}

/// Replaces a data row, with its usage and its dependence on a lease. The row before is given as stored and as
/// decoded.
fn replace(
    batch: &mut EntryWriteBatch<'_>,
    id: PartitionId,
    key: &[u8],
    before: Option<(bytes::Bytes, Row)>,
    after: Option<&Row>,
) -> Result<(), Stop> {
    let row_key = data_key(id.namespace, key);
    if let Some((_, row)) = &before {
        batch.remove_data(id.namespace, key, &row_key, row)?;
    }
    if let Some(row) = after {
        if let Some(lease) = row.lease {
            batch.attach_unchecked(lease, &row_key, false)?;
            batch.count_extra(row, u64::saturating_add)?;
            // The name of the lease depends on it too.
            if batch.limits_leases
                && batch.lease(lease)?.is_some_and(|lease| lease.keys > ETCD_CHANGES_MAX + 1)
            {
                return Err(Refusal::TooManyLeaseKeys.into());
            }
        }
        let mut usage = batch.usage(id.namespace)?;
        (usage.keys, usage.bytes) = (usage.keys + 1, usage.bytes + cost(key, &row.value));
        usage.overhead = batch.changed_overhead(usage.overhead, 0, key_overhead(None));
        batch.set_usage(id.namespace, usage);
    }
    let kind = if after.is_some() { CHANGE_PUT } else { CHANGE_DELETE };
    batch.put_recorded(row_key, before.map(|(bytes, _)| bytes), after.map(Row::encode), kind);
    Ok(())
}

/// Returns the row of a version.
fn row_of(
    batch: &EntryWriteBatch<'_>,
    id: PartitionId,
    version: &KeyValue,
    lease: Option<LeaseId>,
) -> Row {
    Row {
        created: version.created,
        write_index: batch.number,
        revision: version.revision,
        version: version.version,
        modified_ms: batch.at_ms,
        lease,
        etcd_lease: lease.map(|_| EtcdLease { id: version.lease, slot: id.slot }),
        content_type: None,
        value: version.value.clone(),
    }
}

fn grant(
    batch: &mut EntryWriteBatch<'_>,
    request: &EtcdRequest,
    asked: &Grant,
) -> Result<Done, Stop> {
    let Grant { id, native, ttl_ms, user, kind } = *asked;
    let (name, index) = (request.partition.lease_key(id), batch.index);
    if let Some(known) = batch.get(&name)?.as_ref().map(named_lease).transpose()? {
        // The same native id shows a repetition of this request.
        if kind == GrantKind::New && known != native {
            return Err(Refusal::LeaseExists.into());
        }
        if ttl_ms == 0 {
            super::lease::end(batch, known)?;
        }
        let mut row = batch.lease(known)?.map(|row| LeaseRow { ttl_ms, ..row.renewed_at(index) });
        if let GrantKind::Resumed { left_ms } = kind {
            row = row.map(|row| row.resumed(left_ms));
        }
        batch.set_lease(known, row)?;
        return Ok(Done::Granted(known));
    }
    if matches!(kind, GrantKind::Existing | GrantKind::Resumed { .. }) {
        return Ok(Done::All);
    }
    if batch.lease(native)?.is_some() {
        return Err(Refusal::LeaseExists.into());
    }
    check_quota(batch, request)?;
    let admitted = lease_reserve::admit(batch, native, user, Some(request.partition.namespace))?;
    if let Err(WriteRejection::TooManyLeases { limit }) = admitted {
        return Err(Refusal::TooManyLeases(limit).into());
    }
    let row = LeaseRow { ttl_ms, granted: index, renewed: index, remote: false, keys: 0 };
    batch.set_lease(native, Some(row))?;
    if let Some(user) = user {
        batch.put(lease_user_key(native), Some(user.encode()));
    }
    batch.attach_unchecked(native, &name, false)?;
    batch.put(name, Some(codec::encode(&native, &[])));
    Ok(Done::Granted(native))
}

/// Stores the keys of a restore. A key whose lease has ended meanwhile counts as deleted.
fn load(
    batch: &mut EntryWriteBatch<'_>,
    request: &EtcdRequest,
    state: Partition,
    keys: &[KeyValue],
) -> Result<Done, Stop> {
    let id = request.partition;
    for version in keys {
        if version.revision > state.revision {
            return Err(Refusal::FutureRevision.into());
        }
        let row = match (version.version, version.lease) {
            (0, _) => None,
            (_, 0) => Some(row_of(batch, id, version, None)),
            (_, lease) => match native_lease(batch, request, lease) {
                Ok(native) => Some(row_of(batch, id, version, Some(native))),
                Err(Stop::Refused(_)) => None,
                Err(failed) => return Err(failed),
            },
        };
        let before = key::read(batch, &data_key(id.namespace, &version.key))?;
        if before.is_some() || row.is_some() {
            replace(batch, id, &version.key, before, row.as_ref())?;
        }
    }
    // The end of a lease does not know the floor, and so needs this row.
    set_state(batch, id, state)?;
    Ok(Done::All)
}

#[cfg(test)]
mod tests;
