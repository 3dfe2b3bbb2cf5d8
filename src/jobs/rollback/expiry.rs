//! Decides with which TTL or lease a rollback restores a value.
//!
//! The earlier value of a key may have been meant to expire. Restoring it with a fresh TTL, or without one, would let
//! it live longer than its writer asked for. So it gets only the time that is left until its original deadline:
//!
//! ```text
//! 12:00   put k=1 with a TTL of 10 minutes
//! 12:02   put k=2
//!
//! rollback to 12:01, made at 12:04   puts k=1 with 6 minutes left; a renewal gives 10 again
//! rollback to 12:01, made at 12:15   reports k as expired; with `keep_expired`, puts k=1 without a TTL
//! ```
//!
//! The time left is kept within the shortest and the longest allowed TTL. A value that was attached to a granted lease
//! is attached to it again, if the lease still lives and the client may use it; otherwise it counts as expired.
//!
//! Invariant: a value gets the deadline that it had, and never that of another value. One that has expired, or whose
//! deadline is not recorded, comes back only as a permanent key, and only if the rollback has `keep_expired`. So does
//! one that was replaced while the cluster time was unknown, which is otherwise refused.

use std::collections::BTreeMap;

use futures_util::FutureExt;

use super::limits::ROLLBACK_SAME_DEADLINE_MS;
use super::{Rollback, RollbackChange, RollbackStatus};
use tetrarch_model::{KeyExpiry, LeaseId, WriteOp};
use tetrarch_runtime::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN};
use tetrarch_service::history::deadlines::Expiry;
use tetrarch_service::locks::lease_access::LeaseUse;
use tetrarch_service::replica_read::ttl_states::TtlVersion;
use tetrarch_service::{ErrorCode, ServiceError, ceil_ms};

/// For each granted lease that one step has checked, whether keys can be attached to it.
#[derive(Default)]
pub(super) struct Leases(BTreeMap<LeaseId, bool>);

impl Leases {
    /// Returns a granted lease, if it lives and the client may attach keys to it.
    pub(super) async fn usable(
        &mut self,
        rollback: &Rollback<'_>,
        id: LeaseId,
    ) -> Result<Option<KeyExpiry>, ServiceError> {
        let is_usable = match self.0.get(&id) {
            Some(known) => *known,
            None => match rollback.check_lease(id).await {
                Ok(()) => true,
                Err(error) => match error.error_code() {
                    ErrorCode::LeaseNotFound | ErrorCode::Forbidden => false,
                    _ => return Err(error),
                },
            },
        };
        self.0.insert(id, is_usable);
        Ok(is_usable.then_some(KeyExpiry::Lease(id)))
    }
}

impl Rollback<'_> {
    async fn check_lease(&self, id: LeaseId) -> Result<(), ServiceError> {
        self.service.lease_get(id, self.context.clone()).boxed().await?;
        self.service.check_lease_use(id, LeaseUse::Attach, self.context).boxed().await?;
        Ok(())
    }
}

/// A change whose earlier value had a TTL that has ended since.
pub(super) struct PendingTtl {
    /// Its position among the changes.
    pub(super) position: usize,
    pub(super) earlier: TtlVersion,
    /// Whether the key has its earlier value, so that only a TTL would change it.
    pub(super) is_equal: bool,
    /// The present version of such a key, if it has a TTL.
    pub(super) present: Option<TtlVersion>,
}

impl PendingTtl {
    /// Gives the change the TTL that its earlier value has left, or sets its status to expired. Returns whether the key
    /// still needs the change.
    pub(super) fn complete(
        &self,
        change: &mut RollbackChange,
        earlier: Expiry,
        present: Option<Expiry>,
        keep_expired: bool,
        now_ms: u64,
    ) -> bool {
        let earlier_ms = earlier.deadline_ms();
        let present_ms = present.and_then(Expiry::deadline_ms);
        match (earlier_ms, &mut change.op) {
            (Some(deadline_ms), WriteOp::Put { expiry, .. }) if deadline_ms > now_ms => {
                let left_ms =
                    (deadline_ms - now_ms).clamp(ceil_ms(LEASE_TTL_MIN), ceil_ms(LEASE_TTL_MAX));
                *expiry = KeyExpiry::of_copy(left_ms, earlier.ttl_ms());
                return present_ms
                    .is_none_or(|ms| ms.abs_diff(deadline_ms) > ROLLBACK_SAME_DEADLINE_MS);
            }
            // A later write keeps the value alive, which is no reason to make it permanent.
            (Some(_), _) if self.is_equal && keep_expired => return false,
            (None, _) if self.is_equal && self.present.is_none() => return false,
            _ => {}
        }
        if keep_expired || !change.is_planned() {
            return true;
        }
        if earlier == Expiry::UnknownTime {
            let reason = "the deadline of the earlier value is unknown, since the clocks of the nodes disagreed when it \
                          was replaced: put the value again with a TTL, or use keep_expired (--keep-expired)";
            change.status = RollbackStatus::Refused;
            change.detail = Some(reason.to_owned());
        } else {
            change.status = RollbackStatus::Expired;
            let unknown =
                "the deadline of the earlier value is not recorded, so it may have passed";
            change.detail = earlier_ms.is_none().then(|| unknown.to_owned());
        }
        true
    }
}
