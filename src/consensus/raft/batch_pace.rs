//! Decides how long a group waits between two batches of proposals while its node is short of CPU.
//!
//! Why it exists: a batch costs about the same whatever is in it. On busy nodes a batch takes longer
//! because it waits for a processor or a disk. If the next one waits as well, more proposals share
//! it, and the nodes have less to do. As the nodes get faster, the wait gets shorter.
//! There is no wait while keys are locked for a proposal, since others may need them.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, watch};

use crate::limits::{
    PROPOSAL_QUEUE_BUSY_PAUSE_MAX, PROPOSAL_QUEUE_BUSY_VALID, PROPOSAL_QUEUE_DELAY_MIN,
    PROPOSAL_QUEUE_PAUSE_ENTRIES_MIN, PROPOSAL_QUEUE_PAUSE_MAX, PROPOSAL_QUEUE_PAUSE_PART,
    PROPOSAL_QUEUE_SHORTEST_WINDOW,
};
use tetrarch_runtime::Instant;

/// How many batches the average duration covers, about.
const AVERAGE_BATCHES: u32 = 8;

/// After so many batches of one proposal each, nobody would share the next one.
const ALONE_BATCHES: u32 = 4;

/// The durations of a group's last batches.
#[derive(Debug, Default)]
pub(super) struct BatchPace {
    durations: Mutex<Option<Durations>>,
    /// Has a receiver for each urgent proposal.
    urgent: watch::Sender<()>,
    hurried: Notify,
}

#[derive(Clone, Copy, Debug)]
struct Durations {
    /// When the last batch finished.
    finished: Instant,
    last: Duration,
    last_entries: usize,
    /// The number of batches since the last one that several proposals shared.
    alone: u32,
    average: Duration,
    /// The shortest duration since `window_began`.
    shortest: Duration,
    /// The shortest duration in the window before that.
    shortest_before: Duration,
    window_began: Instant,
}

impl BatchPace {
    /// Ends the present pause, and allows none until the result is dropped.
    pub(super) fn hurry(&self) -> watch::Receiver<()> {
        let urgent = self.urgent.subscribe();
        self.hurried.notify_waiters();
        urgent
    }

    /// Pauses, unless or until a proposal is urgent.
    pub(super) async fn sleep(&self, pause: Duration) {
        let hurried = self.hurried.notified();
        if self.urgent.receiver_count() == 0 {
            tokio::time::timeout(pause, hurried).await.unwrap_or_default();
        }
    }

    /// Records a batch that has just finished.
    pub(super) fn record_batch(&self, now: Instant, entries: usize, took: Duration) {
        let mut known = self.durations.lock();
        let before = known.get_or_insert(Durations {
            finished: now,
            last: took,
            last_entries: entries,
            alone: ALONE_BATCHES,
            average: took,
            shortest: took,
            shortest_before: took,
            window_began: now,
        });
        before.finished = now;
        before.last = took;
        before.last_entries = entries;
        before.alone = if entries > 1 { 0 } else { before.alone.saturating_add(1) };
        before.average = (before.average * (AVERAGE_BATCHES - 1) + took) / AVERAGE_BATCHES;
        if now.since(before.window_began) > PROPOSAL_QUEUE_SHORTEST_WINDOW {
            before.shortest_before = before.shortest;
            before.shortest = took;
            before.window_began = now;
        }
        before.shortest = before.shortest.min(took);
    }

    /// Returns how long a batch waits that could be submitted now.
    pub(super) fn pause(&self, now: Instant) -> Duration {
        let known = *self.durations.lock();
        let is_recent = |known: &Durations| now.since(known.finished) < PROPOSAL_QUEUE_BUSY_VALID;
        let Some(known) = known.filter(is_recent) else { return Duration::ZERO };
        // Clients that have just received their replies send their next requests in a moment; those
        // then share one batch.
        let is_shared = known.last_entries >= PROPOSAL_QUEUE_PAUSE_ENTRIES_MIN;
        let part = (known.last / PROPOSAL_QUEUE_PAUSE_PART).min(PROPOSAL_QUEUE_PAUSE_MAX);
        let shared = if is_shared { part } else { Duration::ZERO };
        let delay = known.average.saturating_sub(known.shortest.min(known.shortest_before));
        let is_busy = delay >= PROPOSAL_QUEUE_DELAY_MIN && known.alone < ALONE_BATCHES;
        let busy = if is_busy { delay.min(PROPOSAL_QUEUE_BUSY_PAUSE_MAX) } else { Duration::ZERO };
        shared.max(busy)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::poll;

    use super::*;

    const MOMENT: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn urgent_proposal_ends_and_prevents_pauses() {
        let pace = BatchPace::default();
        let mut pause = Box::pin(pace.sleep(MOMENT));
        assert!(poll!(&mut pause).is_pending());
        let urgent = pace.hurry();
        assert!(poll!(pause).is_ready());
        assert!(poll!(Box::pin(pace.sleep(MOMENT))).is_ready());
        drop(urgent);
        assert!(poll!(Box::pin(pace.sleep(MOMENT))).is_pending());
    }

    #[test]
    fn shared_batch_causes_proportional_pause() {
        let pace = BatchPace::default();
        assert_eq!(pace.pause(Instant(0)), Duration::ZERO, "no batch was recorded yet");
        pace.record_batch(Instant(0), PROPOSAL_QUEUE_PAUSE_ENTRIES_MIN, MOMENT * 2);
        assert_eq!(pace.pause(Instant(0)), MOMENT * 2 / PROPOSAL_QUEUE_PAUSE_PART);
        pace.record_batch(Instant(0), 1, MOMENT * 2);
        assert_eq!(
            pace.pause(Instant(0)),
            Duration::ZERO,
            "a single proposal does not wait for others"
        );
    }

    #[test]
    fn network_latency_causes_no_long_pause() {
        let pace = BatchPace::default();
        for _ in 0..100 {
            pace.record_batch(Instant(0), 400, MOMENT * 80);
            assert_eq!(pace.pause(Instant(0)), PROPOSAL_QUEUE_PAUSE_MAX);
        }
    }

    #[test]
    fn on_busy_nodes_the_pause_is_as_long_as_the_delay() {
        let pace = BatchPace::default();
        pace.record_batch(Instant(0), 2, MOMENT);
        for _ in 0..100 {
            pace.record_batch(Instant(0), 2, MOMENT * 5);
        }
        let pause = pace.pause(Instant(0));
        assert!((MOMENT * 3..=MOMENT * 4).contains(&pause), "{pause:?}");
        for _ in 0..100 {
            pace.record_batch(Instant(0), 2, MOMENT * 500);
        }
        assert_eq!(pace.pause(Instant(0)), PROPOSAL_QUEUE_BUSY_PAUSE_MAX);
        let later = Instant(0) + PROPOSAL_QUEUE_BUSY_VALID;
        assert_eq!(pace.pause(later), Duration::ZERO, "the group has been idle");
        for _ in 0..100 {
            pace.record_batch(Instant(0), 2, MOMENT);
        }
        assert_eq!(pace.pause(Instant(0)), Duration::ZERO, "the nodes are idle again");
    }

    #[test]
    fn single_client_never_waits_for_others() {
        let pace = BatchPace::default();
        for batch in 0..200 {
            pace.record_batch(Instant(0), 1, MOMENT * (1 + batch % 5));
            assert_eq!(pace.pause(Instant(0)), Duration::ZERO, "batch {batch}");
        }
    }

    #[test]
    fn shortest_duration_expires_after_two_windows() {
        let pace = BatchPace::default();
        pace.record_batch(Instant(0), 1, MOMENT);
        let mut now = Instant(0);
        for window in 0..3 {
            now = now + PROPOSAL_QUEUE_SHORTEST_WINDOW + MOMENT;
            for _ in 0..100 {
                pace.record_batch(now, 2, MOMENT * 80);
            }
            assert_eq!(
                pace.pause(now).is_zero(),
                window > 0,
                "the nodes are far apart now: {window}"
            );
        }
    }
}
