//! Carries a lost attempt from one proposal to the next, for writes that may be divided between their attempts.
//! These proposals also share their wait for a full disk.

use super::{ForwardError, FullDiskWaits, GroupResult, RequestRouter, RetryLoop, Routed};
use crate::error::ServiceError;
use crate::{Context, Coordinator};
use tetrarch_model::GroupId;
use tetrarch_runtime::boxed;

/// An attempt of a repeatable proposal that may have been applied, or may still be.
#[derive(Clone, Debug)]
pub struct LostAttempt {
    /// Why its outcome is unknown.
    pub reason: String,
    known_index: Option<u64>,
}

/// As [`super::execute_routed`], after the attempt `lost`, which it also sets. While that is set, an error does not
/// show that the writes had no effect.
#[boxed]
pub async fn execute_after<'a>(
    coordinator: &'a Coordinator,
    context: &Context,
    router: RequestRouter<'a>,
    mut first: Option<Routed>,
    lost: &mut Option<LostAttempt>,
    full_disks: &FullDiskWaits,
) -> Result<GroupResult, ServiceError> {
    let mut retries = RetryLoop::new(coordinator, context, router);
    retries.full_disks = Some(full_disks);
    if let Some(LostAttempt { reason, known_index }) = lost.take() {
        (retries.uncertain, retries.known_index, first) = (Some(reason), known_index, None);
    }
    let result = retries.run(&mut first).await;
    if let Some(reason) = retries.uncertain {
        let known_index = retries.known_index.or_else(|| first?.1.known_index());
        *lost = Some(LostAttempt { reason, known_index });
    }
    result.inspect(|done| full_disks.end(done.group))
}

impl RetryLoop<'_> {
    /// Fails if the next pause would exceed the wait for a full disk. A lost attempt is worth the whole timeout.
    pub(super) fn check_full_disk_wait(&self, group: GroupId) -> Result<(), ServiceError> {
        let is_refused =
            self.last.as_deref() == Some(&ForwardError::DiskFull) && self.uncertain.is_none();
        let Some(waits) = self.full_disks.filter(|_| is_refused) else { return Ok(()) };
        let remaining =
            waits.remaining(group, self.coordinator.env.clock.now(), self.context.deadline);
        if remaining < self.backoff.pause() {
            Err(self.deadline_error(Some(group)))
        } else {
            Ok(())
        }
    }
}
