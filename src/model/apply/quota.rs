//! Counts the overhead of namespaces, and checks a change of their usage against the quota.
//!
//! The *overhead* is what a namespace stores beside its keys and values: the metadata of keys, and locks. It has a
//! limit of its own, which follows from the quota.
//!
//! Promises: a change that adds nothing is never refused. Overhead is added only by entries of catalog format 6, so
//! the replay of older ones gives the rows that they gave at first. It is subtracted by all entries, and never
//! falls below zero.

use super::ApplyError;
use super::write_batch::EntryWriteBatch;
use crate::id::NamespaceId;
use crate::rejection::WriteRejection;
use crate::usage::{NamespaceUsage, overhead_limit};

impl EntryWriteBatch<'_> {
    /// Returns the overhead of a namespace after that of one row has changed from `old` to `new`.
    pub(super) const fn changed_overhead(&self, overhead: u64, old: u64, new: u64) -> u64 {
        if new <= old {
            overhead.saturating_sub(old - new)
        } else if self.rules.has_lease_log {
            // The flag stands for catalog format 6, which brought both features.
            overhead.saturating_add(new - old)
        } else {
            overhead
        }
    }

    /// Counts that the overhead of one row changes from `old` to `new`.
    pub(super) fn count_overhead(
        &mut self,
        namespace: NamespaceId,
        old: u64,
        new: u64,
    ) -> Result<(), ApplyError> {
        let mut usage = self.usage(namespace)?;
        usage.overhead = self.changed_overhead(usage.overhead, old, new);
        self.set_usage(namespace, usage);
        Ok(())
    }
}

/// Rejects a change after which a part of the usage has grown, and is above its limit.
pub(super) fn check_growth(
    quota: Option<u64>,
    before: NamespaceUsage,
    after: NamespaceUsage,
) -> Result<(), WriteRejection> {
    let Some(limit) = quota else { return Ok(()) };
    if after.bytes > before.bytes && after.bytes > limit {
        return Err(WriteRejection::Quota { used: before.bytes, limit });
    }
    check_overhead(quota, before, after)
}

/// Rejects a change after which the overhead has grown, and is above its limit.
pub(super) fn check_overhead(
    quota: Option<u64>,
    before: NamespaceUsage,
    after: NamespaceUsage,
) -> Result<(), WriteRejection> {
    let Some(limit) = quota else { return Ok(()) };
    if after.overhead > before.overhead && after.overhead > overhead_limit(limit) {
        return Err(WriteRejection::Overhead);
    }
    Ok(())
}
