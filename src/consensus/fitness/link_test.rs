//! Tests the link to another node with probes that are large enough to meet an MTU black hole, packet loss or a lack
//! of bandwidth.
//!
//! Each probe goes over the link and, at the same time, through a relay. The link fails if it is much slower than that.
//! A fixed limit would fail every link of a slow network, and any link while one of its nodes is busy. Between
//! distant sites that limit hides a retransmission, so the link also fails if several probes *stall*: they take much
//! longer than its fastest one, and the relayed probes do not vary as much.
//!
//! Promises: a test sends at most [`LINK_PROBES_MAX`] probes on each way, one at a time.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::avoided_links::LinkTest;
use super::limits::{
    LINK_PROBE_ALONE_MAX, LINK_PROBE_BYTES, LINK_PROBE_ROUND_TRIPS, LINK_PROBE_SLACK,
    LINK_PROBE_STALL, LINK_PROBE_WAIT_MAX, LINK_PROBES_MAX, LINK_STALLS_MAX, LINK_TEST_MAX,
    LINK_TEST_WITH_STALLS_MAX,
};
use crate::detour::Detour;
use crate::raft::groups::Groups;
use crate::rpc_channels::LINK_PROBE;
use tetrarch_peer::{PeerError, Priority};

static PAYLOAD: [u8; LINK_PROBE_BYTES] = [0; LINK_PROBE_BYTES];

/// What has become of a probe.
#[derive(Clone, Copy, Debug)]
enum Probe {
    /// It has returned after this time.
    Answered(Duration),
    TimedOut,
    Failed,
}

impl Probe {
    async fn of(call: impl Future<Output = Result<Bytes, PeerError>>) -> Self {
        let began = Instant::now();
        match call.await {
            Ok(_) => Self::Answered(began.elapsed()),
            Err(_) if began.elapsed() >= LINK_PROBE_WAIT_MAX => Self::TimedOut,
            Err(_) => Self::Failed,
        }
    }

    const fn time(self) -> Option<Duration> {
        match self {
            Self::Answered(time) => Some(time),
            Self::TimedOut => Some(LINK_PROBE_WAIT_MAX),
            Self::Failed => None,
        }
    }
}

/// The times of the probes that were answered on both ways.
#[derive(Debug, Default)]
struct ProbeTimes {
    direct: Vec<Duration>,
    relayed: Vec<Duration>,
}

impl ProbeTimes {
    fn add(&mut self, direct: Probe, relayed: Probe) {
        if let (Probe::Answered(direct), Probe::Answered(relayed)) = (direct, relayed) {
            self.direct.push(direct);
            self.relayed.push(relayed);
        }
    }

    /// Returns how many direct probes seem to have waited for a retransmission, and would have been faster through
    /// the relay. One further round trip is usual on a long link, and is no stall.
    fn stalls(&self, usual_round_trip: Duration) -> usize {
        let fastest = |times: &[Duration]| times.iter().copied().min().unwrap_or_default();
        let slowest_relayed = self.relayed.iter().copied().max().unwrap_or_default();
        let jitter = slowest_relayed.saturating_sub(fastest(&self.relayed));
        let margin = LINK_PROBE_STALL.max(usual_round_trip * 3 / 2);
        let limit = slowest_relayed.max(fastest(&self.direct) + jitter + margin);
        self.direct.iter().filter(|time| **time > limit).count()
    }
}

/// Returns whether the link is good enough to be used.
pub(super) async fn passes(groups: &Groups, test: LinkTest) -> bool {
    let began = Instant::now();
    let usual_round_trip = groups.fitness().meter.lock().usual_round_trip(test.node);
    let slack = LINK_PROBE_SLACK + usual_round_trip * LINK_PROBE_ROUND_TRIPS;
    let mut slowest_relayed = None;
    let mut times = ProbeTimes::default();
    for number in 0..LINK_PROBES_MAX {
        let (direct, relayed) = probe_both_ways(groups, test).await;
        slowest_relayed = slowest_relayed.max(relayed.time());
        let limit = slack + slowest_relayed.map_or(LINK_PROBE_ALONE_MAX, |time| time * 2);
        // The first probe meets TCP's slow start.
        if number > 0 {
            times.add(direct, relayed);
        }
        let stalls = times.stalls(usual_round_trip);
        if direct.time().is_none_or(|time| time > limit) || stalls > LINK_STALLS_MAX {
            tracing::info!(node = %test.node, ?direct, ?relayed, stalls, "the link to a node has failed a test");
            return false;
        }
        let duration = if stalls == 0 { LINK_TEST_MAX } else { LINK_TEST_WITH_STALLS_MAX };
        if began.elapsed() >= duration {
            break;
        }
    }
    true
}

/// Sends one probe over the link and one through the relay. They overtake queued data, which is load and no fault.
async fn probe_both_ways(groups: &Groups, LinkTest { node, relay }: LinkTest) -> (Probe, Probe) {
    let payload = || Bytes::from_static(&PAYLOAD);
    let transport = groups.transport();
    let direct =
        transport.call(node, LINK_PROBE, Priority::Control, payload(), LINK_PROBE_WAIT_MAX);
    let relayed = async {
        let relay = relay.ok_or_else(|| PeerError::not_sent("there is no relay"))?;
        let detours = groups.detours();
        detours
            .call_through(
                Detour { relay, to: node },
                LINK_PROBE,
                Priority::Control,
                &payload(),
                LINK_PROBE_WAIT_MAX,
            )
            .await
    };
    tokio::join!(Probe::of(direct), Probe::of(relayed))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stalls(probes_ms: &[(u64, u64)]) -> usize {
        let answered = |ms: u64| Probe::Answered(Duration::from_millis(ms));
        let mut times = ProbeTimes::default();
        for (direct, relayed) in probes_ms {
            times.add(answered(*direct), answered(*relayed));
        }
        times.stalls(Duration::from_millis(probes_ms[0].0))
    }

    #[test]
    fn probe_stalls_only_if_the_relayed_ones_are_steady() {
        assert_eq!(stalls(&[(80, 160), (280, 165), (85, 162), (480, 160)]), 2);
        assert_eq!(stalls(&[(80, 160), (280, 360), (85, 162)]), 0, "a busy node delays both ways");
        assert_eq!(stalls(&[(400, 160), (410, 165)]), 0, "a long link is no lossy one");
        assert_eq!(stalls(&[(20, 400), (180, 400)]), 0, "the relay is slower still");
        assert_eq!(stalls(&[(200, 300), (400, 300)]), 0, "one further round trip");
    }
}
