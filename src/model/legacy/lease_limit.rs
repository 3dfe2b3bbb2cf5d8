//! The limit of leases in the log entries of releases 0.1.0 to 0.3.0, which counts leases of every kind.
//!
//! Later entries have the rule `has_lease_reserve`, by which only grants are limited: a remote lease has passed that
//! limit in its owner group, and a key's TTL soon leaves the memory.

use crate::apply::ApplyError;
use crate::apply::write_batch::EntryWriteBatch;
use crate::limits::{LEASES_MAX, LEASES_MAX_SLOTS};
use crate::rejection::WriteRejection;

/// Checks that the group may have one more lease of any kind, if the entry is subject to this limit.
pub(crate) fn check(
    batch: &mut EntryWriteBatch<'_>,
) -> Result<Result<(), WriteRejection>, ApplyError> {
    if batch.rules.has_lease_reserve {
        return Ok(Ok(()));
    }
    let leases = batch.leases_in_memory()?;
    let mut limit = LEASES_MAX;
    if leases >= limit && batch.has_imports()? {
        limit = LEASES_MAX * batch.owned()?.slots().div_ceil(LEASES_MAX_SLOTS).max(1);
    }
    let is_full = batch.limits_leases && leases >= limit;
    Ok(if is_full { Err(WriteRejection::TooManyLeases { limit }) } else { Ok(()) })
}
