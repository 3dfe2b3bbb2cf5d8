//! Limits the granted leases of a group, so that no tenant can take all of them.
//!
//! Up to [`GRANTED_LEASES_MAX`] every grant succeeds. A reserve follows, in which a tenant gets another lease only
//! while it holds fewer there than are free. Only leases of the reserve have rows here:
//!
//! | key after the kind | value |
//! |---|---|
//! | | their number |
//! | id 8 | the tenant |
//! | tenant 16 | the number of that tenant |
//!
//! Promises: the reserve is there however many leases a merge or a restore has brought. A resharding does not
//! copy these rows, so each child begins with a whole reserve.

use bytes::Bytes;

use super::ApplyError;
use super::write_batch::EntryWriteBatch;
use crate::codec;
use crate::id::NamespaceId;
use crate::lease::{LeaseId, LeaseUser};
use crate::legacy::lease_limit;
use crate::limits::{GRANTED_LEASES_MAX, GRANTED_LEASES_RESERVE};
use crate::rejection::WriteRejection;
use crate::rows::LEASE_RESERVE;

const WHAT: &str = "reserve of leases";

type Tenant = [u8; 16];

/// Checks that the group may grant a lease, and counts it. The tenant is the user, or else the namespace.
pub(super) fn admit(
    batch: &mut EntryWriteBatch<'_>,
    id: LeaseId,
    user: Option<LeaseUser>,
    namespace: Option<NamespaceId>,
) -> Result<Result<(), WriteRejection>, ApplyError> {
    if !batch.rules.has_lease_reserve {
        return lease_limit::check(batch);
    }
    if !batch.limits_leases || batch.leases_in_memory()? < GRANTED_LEASES_MAX {
        return Ok(Ok(()));
    }
    let of_namespace = u128::from(namespace.map_or(0, |id| id.0)).to_be_bytes();
    let tenant: Tenant = user.map_or(of_namespace, |user| user.0);
    if count(batch, &tenant)? + count(batch, &[])? >= GRANTED_LEASES_RESERVE {
        return Ok(Err(WriteRejection::TooManyLeases { limit: GRANTED_LEASES_MAX }));
    }
    batch.put(row_key(&id.0.to_be_bytes()), Some(codec::encode(&tenant, &[])));
    add(batch, tenant, 1).map(Ok)
}

/// Returns the place of a lease that has ended to the reserve, if it had one there.
pub(super) fn release(batch: &mut EntryWriteBatch<'_>, id: LeaseId) -> Result<(), ApplyError> {
    if id.is_own() {
        return Ok(());
    }
    let key = row_key(&id.0.to_be_bytes());
    let Some(row) = batch.get(&key)? else { return Ok(()) };
    batch.put(key, None);
    add(batch, codec::decode_whole(WHAT, &row)?, -1)
}

fn row_key(rest: &[u8]) -> Bytes {
    [&[LEASE_RESERVE], rest].concat().into()
}

fn count(batch: &EntryWriteBatch<'_>, of: &[u8]) -> Result<u64, ApplyError> {
    Ok(batch
        .get(&row_key(of))?
        .map(|row| codec::decode_whole(WHAT, &row))
        .transpose()?
        .unwrap_or(0))
}

fn add(batch: &mut EntryWriteBatch<'_>, tenant: Tenant, leases: i64) -> Result<(), ApplyError> {
    for of in [&tenant[..], &[]] {
        let sum = count(batch, of)?.saturating_add_signed(leases);
        batch.put(row_key(of), (sum > 0).then(|| codec::encode(&sum, &[])));
    }
    Ok(())
}
