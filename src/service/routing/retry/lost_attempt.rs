//! Carries a lost attempt from one proposal to the next, for writes that may be divided between their attempts.

use super::{GroupResult, RequestRouter, RetryLoop, Routed};
use crate::error::ServiceError;
use crate::{Context, Coordinator};

/// An attempt of a repeatable proposal that may have been applied, or may still be.
#[derive(Clone, Debug)]
pub(crate) struct LostAttempt {
    pub(crate) reason: String,
    known_index: Option<u64>,
}

/// As [`super::execute_routed`], after the attempt `lost`, which it also sets. While that is set, an error does not
/// show that the writes had no effect.
pub(crate) async fn execute_after(
    coordinator: &Coordinator,
    context: &Context,
    router: RequestRouter<'_>,
    mut first: Option<Routed>,
    lost: &mut Option<LostAttempt>,
) -> Result<GroupResult, ServiceError> {
    let mut retries = RetryLoop::new(coordinator, context, router);
    if let Some(LostAttempt { reason, known_index }) = lost.take() {
        (retries.uncertain, retries.known_index, first) = (Some(reason), known_index, None);
    }
    let result = retries.run(&mut first).await;
    if let Some(reason) = retries.uncertain {
        let known_index = retries.known_index.or_else(|| first?.1.known_index());
        *lost = Some(LostAttempt { reason, known_index });
    }
    result
}
