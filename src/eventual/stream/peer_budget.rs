//! Limits the memory that the streams of all namespaces to and from one node hold together.
//!
//! Why it exists: each stream has a window of megabytes, and a node that was away needs ten thousand streams at once.
//!
//! Promises: streams get their turns in the order in which they ask. Links with a bandwidth limit take no part, since
//! they would hold the budget while they pause.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

use crate::stream::limits::{PEER_STATE_SYNCS_MAX, PEER_UNCREDITED_BYTES_MAX};

const NEVER_CLOSED: &str = "the semaphores of a budget are never closed";

/// What the streams to and from one node share.
#[derive(Debug)]
pub(super) struct PeerBudget {
    /// The bytes of operations that may still be sent before the node has applied others.
    bytes: Arc<Semaphore>,
    state_syncs: Semaphore,
}

impl Default for PeerBudget {
    fn default() -> Self {
        Self {
            bytes: Arc::new(Semaphore::new(PEER_UNCREDITED_BYTES_MAX)),
            state_syncs: Semaphore::new(PEER_STATE_SYNCS_MAX),
        }
    }
}

impl PeerBudget {
    /// Waits until a further state sync may be received from the node.
    pub(super) async fn state_sync(&self) -> SemaphorePermit<'_> {
        self.state_syncs.acquire().await.expect(NEVER_CLOSED)
    }

    /// Returns an empty reservation for a stream to the node.
    pub(super) fn reservation(&self) -> Reservation {
        Reservation::new(&self.bytes)
    }
}

/// The bytes of a budget that one stream or buffer holds.
#[derive(Debug)]
pub(super) struct Reservation(OwnedSemaphorePermit);

impl Reservation {
    /// Returns an empty reservation of a budget, which has a permit for each byte.
    pub(super) fn new(budget: &Arc<Semaphore>) -> Self {
        Self(Arc::clone(budget).try_acquire_many_owned(0).expect(NEVER_CLOSED))
    }

    /// Adds bytes if they are free now; returns whether they were.
    pub(super) fn try_add(&mut self, bytes: usize) -> bool {
        let Ok(bytes) = u32::try_from(bytes) else { return false };
        let free = Arc::clone(self.0.semaphore()).try_acquire_many_owned(bytes);
        free.map(|permit| self.0.merge(permit)).is_ok()
    }

    /// Waits for further bytes, without borrowing this reservation. Pass them to [`Self::add`].
    pub(super) fn wait_for(&self, bytes: usize) -> impl Future<Output = Self> + use<> {
        let bytes = u32::try_from(bytes).expect("no more is asked for than a budget has");
        let budget = Arc::clone(self.0.semaphore());
        async move { Self(budget.acquire_many_owned(bytes).await.expect(NEVER_CLOSED)) }
    }

    pub(super) fn add(&mut self, more: Self) {
        self.0.merge(more.0);
    }

    /// Frees all but so many bytes.
    pub(super) fn shrink_to(&mut self, bytes: u64) {
        let kept = usize::try_from(bytes).unwrap_or(usize::MAX);
        drop(self.0.split(self.0.num_permits().saturating_sub(kept)));
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn stream_waits_until_another_has_its_credit() {
        let budget = PeerBudget::default();
        let (mut first, mut second) = (budget.reservation(), budget.reservation());
        assert!(first.try_add(PEER_UNCREDITED_BYTES_MAX));
        assert!(!second.try_add(100));
        let mut waiting = pin!(second.wait_for(100));
        assert!(waiting.as_mut().now_or_never().is_none());
        first.shrink_to(PEER_UNCREDITED_BYTES_MAX as u64 - 100);
        assert!(!first.try_add(1), "the stream that waits has its turn first");
        second.add(waiting.now_or_never().unwrap());
        drop(second);
        assert!(first.try_add(100));
    }
}
