//! Limits how fast this node sends checkpoints and old entries, so that new replicas do not slow the
//! clients down.
//!
//! All groups share the limit, which is a setting of the cluster; `catch_up` decides what counts.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use tetrarch_placement::Catalog;
use tetrarch_runtime::{Env, Instant};

/// The limit, and when the next bytes may be sent. Clones share it.
#[derive(Clone, Debug)]
pub struct CopyPace {
    env: Env,
    catalog: watch::Receiver<Option<Arc<Catalog>>>,
    next: Arc<Mutex<Instant>>,
    /// Held by the one stream of entries that waits for `next`.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl CopyPace {
    /// Creates the limit; nothing was sent yet.
    pub fn new(env: Env, catalog: watch::Receiver<Option<Arc<Catalog>>>) -> Self {
        Self { env, catalog, next: Arc::default(), turn: Arc::default() }
    }

    /// Waits until these bytes of entries may be sent. The streams of all groups wait one after the other:
    /// together they would hold a checkpoint back for so long that its receiver gives up.
    pub async fn wait_for_entries(&self, bytes: usize) {
        let (pace, (mut done, is_done)) = (self.clone(), oneshot::channel::<()>());
        // A task of its own, because a stream whose window is full does not poll its requests.
        self.env.tasks.spawn("copy pace", async move {
            let waited = async {
                let _turn = pace.turn.lock().await;
                pace.wait(bytes).await;
            };
            tokio::select! {
                biased;
                () = done.closed() => {}
                () = waited => {}
            }
        });
        // The task drops the sender when the wait is over.
        drop(is_done.await);
    }

    /// Waits until these bytes may be sent.
    pub async fn wait(&self, bytes: usize) {
        let rate = {
            let catalog = self.catalog.borrow();
            let placement = catalog.as_ref().and_then(|catalog| catalog.placement.as_ref());
            placement.and_then(|placement| placement.settings.copy_bytes_per_s)
        };
        let Some(rate) = rate else { return };
        let now = self.env.clock.now();
        let takes = u128::from(bytes as u64) * 1_000_000_000 / u128::from(rate.max(1));
        let takes = Duration::from_nanos(u64::try_from(takes).unwrap_or(u64::MAX));
        let begins = {
            let mut next = self.next.lock();
            let begins = (*next).max(now);
            *next = begins + takes;
            begins
        };
        let pause = begins.since(now);
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_placement::PlacementState;

    #[tokio::test(start_paused = true)]
    async fn transfers_share_the_configured_rate() {
        let mut catalog = Catalog::unfounded();
        let mut placement = PlacementState::default();
        placement.settings.copy_bytes_per_s = Some(1_000_000);
        catalog.placement = Some(placement);
        let sender = watch::Sender::new(Some(Arc::new(catalog)));
        let pace = CopyPace::new(Env::tokio(), sender.subscribe());
        let send = |pace: CopyPace| async move {
            for _ in 0..10 {
                pace.wait(100_000).await;
            }
        };
        let began = tokio::time::Instant::now();
        tokio::join!(send(pace.clone()), send(pace.clone()));
        let took = began.elapsed();
        assert!((1_900..=2_000).contains(&took.as_millis()), "2 MB at 1 MB a second: {took:?}");
        sender.send_replace(None);
        let began = tokio::time::Instant::now();
        send(pace).await;
        assert!(began.elapsed().as_millis() <= 200, "no limit but the one that was taken before");
    }
}
