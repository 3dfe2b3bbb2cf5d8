//! The heartbeats of a leader to one follower, which may answer later than the next heartbeat is due.
//!
//! openraft has one heartbeat in flight, and counts the leader's lease from the time at which that was due. A follower
//! that answers late would get fewer heartbeats, and renew a lease that has nearly expired. The leader would then refuse
//! writes although it has a quorum. So heartbeats go out at their interval, and a late reply counts for the newest one:
//!
//! ```text
//!   0 ms     heartbeat 1 is sent
//!   300 ms   no reply yet: openraft is told so, and heartbeat 2 is sent
//!   400 ms   the reply to 1 arrives, and renews the lease as of 300 ms
//! ```
//!
//! Promises: the lease lasts while the replies of a quorum keep arriving, as with etcd's `CheckQuorum`. A conflict is
//! reported only for the request that caused it. Relies on nothing being decided by the lease except whether to accept
//! proposals and votes: reads confirm their leader in `reads::check_leader`.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout_at};

use super::network::network;
use super::types::{AppendError, AppendResponse, LogId, RpcError};
use tetrarch_runtime::planted::{self, Bug};

type HeartbeatResult = Result<AppendResponse, RpcError>;

/// The heartbeats that one follower has not answered yet.
#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    /// The number of the heartbeat that openraft waits for. It may not have been sent.
    newest: u64,
    /// Each call returns its number. The mutex is never locked: it only lets references cross threads.
    calls: Mutex<FuturesUnordered<BoxFuture<'static, (u64, HeartbeatResult)>>>,
}

impl Heartbeats {
    /// Begins the next heartbeat, whose call starts in [`Self::next_reply`].
    pub(super) fn push(&mut self, call: BoxFuture<'static, HeartbeatResult>, is_suspected: bool) {
        self.newest += 1;
        let number = self.newest;
        let calls = self.calls.get_mut();
        // It is not known when these replies have arrived, so they renew no lease.
        while let Some(Some(_ended)) = calls.next().now_or_never() {}
        // A node that hangs must not find the heartbeats of several seconds when it resumes.
        if !is_suspected || calls.is_empty() {
            calls.push(call.map(move |result| (number, result)).boxed());
        }
    }

    /// Returns the result of the newest heartbeat, or the reply to an earlier one if that arrives first. `matched` is the
    /// entry that the newest one names: the last that the follower is known to have.
    pub(super) async fn next_reply(
        &mut self,
        interval: Duration,
        matched: Option<LogId>,
    ) -> HeartbeatResult {
        // openraft's timer is a little late. A reply that arrives between two waits would be lost, in each interval.
        let next_is_due = Instant::now() + interval + interval / 8;
        let calls = self.calls.get_mut();
        while let Ok(Some((number, result))) = timeout_at(next_is_due, calls.next()).await {
            match result {
                _ if number == self.newest => return result,
                _ if planted::active(Bug::LateHeartbeatDropped) => {}
                // openraft asserts that a reply repeats the entry of its request.
                Ok(Ok(_)) => return Ok(Ok(matched)),
                Ok(Err(AppendError::HigherVote(_))) => return result,
                Ok(Err(AppendError::Conflict { .. })) | Err(_) => {}
            }
        }
        Err(network("no reply to a heartbeat yet"))
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, sleep_until};

    use super::super::types::LeaderId;
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(300);
    const PERIOD: Duration = Duration::from_millis(302);

    /// Sends ten heartbeats that get this reply after a round trip. Returns how many of them openraft sees answered.
    async fn answered(round_trip_ms: u64, reply: fn() -> AppendResponse) -> usize {
        let mut heartbeats = Heartbeats::default();
        let mut answered = 0;
        let began = Instant::now();
        for number in 1..=10 {
            let call = sleep(Duration::from_millis(round_trip_ms)).map(move |()| Ok(reply()));
            heartbeats.push(call.boxed(), false);
            answered += usize::from(heartbeats.next_reply(INTERVAL, None).await.is_ok());
            sleep_until(began + PERIOD * number).await;
        }
        answered
    }

    #[tokio::test(start_paused = true)]
    async fn late_replies_count_unless_they_are_conflicts() {
        let conflict = || {
            let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, 7);
            Err(AppendError::Conflict { log_id, hint: None })
        };
        for round_trip_ms in 1..=1_000 {
            let answered = answered(round_trip_ms, || Ok(None)).await;
            assert!(
                answered >= 9 - usize::try_from(round_trip_ms / 300).unwrap(),
                "{round_trip_ms} ms: {answered}"
            );
        }
        assert_eq!(answered(1, conflict).await, 10);
        assert_eq!(answered(400, conflict).await, 0);
    }
}
