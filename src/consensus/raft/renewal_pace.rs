//! Lets concurrent lease renewals share a round of consensus while the node is short of CPU.
//!
//! Why it exists: many clients that each renew now and then would get a round and a disk sync each, although none of
//! them is in a hurry. Promises: any other proposal ends the wait at once. A renewal waits only for a small part of the
//! time that its lease and its request have left. A client that renews alone does not wait. The wait also ends when
//! renewals stop arriving, as they do when all clients wait for their replies.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant as TokioInstant, timeout_at};

use crate::limits::{
    PROPOSAL_QUEUE_BATCH_ENTRIES_MAX, RENEWAL_ALONE_BATCHES, RENEWAL_BATCH_ENTRIES,
    RENEWAL_LEASE_PART, RENEWAL_SILENCE_GAPS, RENEWAL_SILENCE_MIN, RENEWAL_TIMEOUT_PART,
    RENEWAL_WAIT_MAX,
};
use crate::maintenance::lease_deadlines::SharedLeaseDeadlines;
use tetrarch_model::LeaseId;

/// How many gaps the average covers, about.
const AVERAGE_GAPS: u32 = 8;

/// What a group has seen of its last renewals.
#[derive(Debug, Default)]
pub(super) struct RenewalPace {
    /// The number of batches that still wait although each has a single renewal.
    waits_left: u32,
    /// The average time between two arrivals during a wait.
    gap: Duration,
    /// Whether the last batch began with nothing but renewals.
    was_renewal: bool,
}

/// Returns how long the renewal of a lease may wait; `None` if the deadline of the lease is not at hand.
pub(super) fn wait_max(
    deadlines: &SharedLeaseDeadlines,
    id: LeaseId,
    timeout: Duration,
) -> Option<Duration> {
    let left = deadlines.try_lock()?.time_left(id)?;
    Some(RENEWAL_WAIT_MAX.min(left / RENEWAL_LEASE_PART).min(timeout / RENEWAL_TIMEOUT_PART))
}

impl RenewalPace {
    /// Adds further proposals to a batch for as long as all in it may wait. `is_busy` says whether an earlier batch is
    /// still in flight.
    pub(super) async fn gather<T>(
        &mut self,
        waiting: &mut mpsc::Receiver<T>,
        batch: &mut Vec<T>,
        is_busy: bool,
        wait_max: impl Fn(&T) -> Option<Duration>,
    ) {
        let shortest = |proposals: &[T], first: usize| {
            let mut new = proposals.iter().skip(first);
            new.try_fold(RENEWAL_WAIT_MAX, |least, proposal| Some(least.min(wait_max(proposal)?)))
        };
        let wait = shortest(batch, 0);
        let overlaps = std::mem::replace(&mut self.was_renewal, wait.is_some()) && is_busy;
        let Some(wait) = wait else { return };
        let at_first = batch.len();
        if self.waits_left == 0 {
            if !overlaps && at_first == 1 {
                return;
            }
            self.waits_left = RENEWAL_ALONE_BATCHES;
            self.gap = RENEWAL_WAIT_MAX / RENEWAL_SILENCE_GAPS;
        }
        let mut arrived = TokioInstant::now();
        let mut due = arrived + wait;
        while arrived < due && batch.len() < RENEWAL_BATCH_ENTRIES {
            let known = batch.len();
            let silence = RENEWAL_SILENCE_MIN.max(self.gap * RENEWAL_SILENCE_GAPS);
            let more = waiting.recv_many(batch, PROPOSAL_QUEUE_BATCH_ENTRIES_MAX - known);
            let Ok(1..) = timeout_at(due.min(arrived + silence), more).await else { break };
            let Some(wait) = shortest(batch, known) else { return };
            let now = TokioInstant::now();
            self.gap =
                (self.gap * (AVERAGE_GAPS - 1) + (now - arrived).min(silence)) / AVERAGE_GAPS;
            (arrived, due) = (now, due.min(now + wait));
        }
        if batch.len() == at_first {
            self.gap /= 2;
        }
        self.waits_left = if batch.len() > 1 { RENEWAL_ALONE_BATCHES } else { self.waits_left - 1 };
    }
}

#[cfg(test)]
mod tests {
    use tetrarch_model::{LeaseEvent, LeaseState};
    use tetrarch_runtime::Instant;

    use super::*;

    /// How many milliseconds a proposal may wait.
    type Proposal = Option<u64>;

    const RENEWAL: Proposal = Some(50);

    const fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    /// Gathers a batch of renewals, with further proposals that each arrive after a gap. Returns its size and its wait.
    async fn gather(
        pace: &mut RenewalPace,
        first: usize,
        later: &[(u64, Proposal)],
    ) -> (usize, Duration) {
        let (queue, mut waiting) = mpsc::channel(16);
        let (mut batch, began) = (vec![RENEWAL; first], TokioInstant::now());
        let arrive = async {
            for (gap, proposal) in later {
                tokio::time::sleep(ms(*gap)).await;
                queue.try_send(*proposal).unwrap();
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = pace.gather(&mut waiting, &mut batch, false, |it| it.map(ms)) => {}
            () = arrive => {}
        }
        (batch.len(), began.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn renewals_wait_only_while_they_are_concurrent() {
        let pace = &mut RenewalPace::default();
        assert_eq!(gather(pace, 1, &[]).await, (1, ms(0)));
        assert_eq!(gather(pace, 2, &[(12, RENEWAL); 9]).await, (6, ms(50)));
        assert_eq!(gather(pace, 1, &[(12, RENEWAL); 9]).await, (5, ms(50)));
        for _ in 0..RENEWAL_ALONE_BATCHES {
            gather(pace, 1, &[]).await;
        }
        assert_eq!(gather(pace, 1, &[]).await, (1, ms(0)));
    }

    #[tokio::test(start_paused = true)]
    async fn write_or_urgent_renewal_ends_the_wait() {
        let pace = &mut RenewalPace::default();
        assert_eq!(gather(pace, 2, &[(7, None)]).await, (3, ms(7)));
        assert_eq!(gather(pace, 2, &[(7, Some(1))]).await, (3, ms(8)));
        assert_eq!(gather(pace, RENEWAL_BATCH_ENTRIES, &[]).await.1, ms(0));
    }

    #[tokio::test(start_paused = true)]
    async fn clients_that_all_wait_for_replies_are_hardly_delayed() {
        for later in [&[][..], &[(1, RENEWAL); 3]] {
            let pace = &mut RenewalPace::default();
            for _ in 0..10 {
                gather(pace, 5, later).await;
            }
            assert!(gather(pace, 5, later).await.1 < ms(10));
        }
    }

    #[test]
    fn wait_shrinks_with_the_lease_and_the_timeout() {
        let (deadlines, id) = (SharedLeaseDeadlines::default(), LeaseId(1));
        let wait = |passed, timeout| {
            deadlines.lock().set_now(Instant(0) + ms(passed));
            wait_max(&deadlines, id, ms(timeout))
        };
        assert_eq!(wait(0, 5_000), None);
        let lease = LeaseState { id, ttl_ms: 60_000, renewed: 1, remote: false, single_key: false };
        deadlines.lock().record(Instant(0), LeaseEvent::Renewed(lease));
        let waits = [wait(0, 5_000), wait(0, 40), wait(59_000, 5_000), wait(61_000, 5_000)];
        assert_eq!(waits, [50, 2, 5, 0].map(ms).map(Some));
    }
}
