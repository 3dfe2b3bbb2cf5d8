//! Measures how much later than usual other nodes answer this one, and how long its own tasks and writes wait. Pure.
//!
//! Two kinds of work are timed for each node. The request for its commit reports is made in any case, and shows
//! a short CPU or a full socket. The appends of the groups led here show a link that cannot carry them.
//!
//! Promises: a report has quantiles of ten seconds, so that a single pause changes none. A distance that a node has
//! always had is no delay. Work that is still waiting counts with its age.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::limits::{
    APPEND_DELAY_DIVISOR, BASELINE_PERIOD, DELAY_REPORTED_MIN_MS, LINK_DOWN_AFTER, LOAD_BYTES_MIN,
    PEAK_DECAY_DIVISOR, SLOW_DELAY_MIN_MS, WINDOW_SAMPLES, WRITE_SAMPLES_MIN,
};
use super::report::{Delay, FitnessReport, Link, ms};
use crate::limits::CONFIRMATION_WAIT_MAX;
use tetrarch_model::NodeId;
use tetrarch_peer::{Suspects, Suspicion};
use tetrarch_runtime::{CollectBTree, Instant};

/// The appends of all groups led here to one node, since the last sample.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Replication {
    /// The age of the oldest one without an answer.
    pub(super) waited: Duration,
    /// The bytes of those that were answered.
    pub(super) bytes: u64,
    /// Whether a replica there is catching up.
    pub(super) is_catching_up: bool,
}

/// The measurements of a node.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    peers: BTreeMap<NodeId, Peer>,
    suspected_since: BTreeMap<NodeId, (Suspicion, Instant)>,
    stalls: Window<u32>,
    /// `None` for a sample without a write.
    writes: Window<Option<u32>>,
    /// The most bytes that one link has carried in a window lately.
    peak_bytes: u64,
    /// The result of the last sample, without suspicions.
    measured: FitnessReport,
}

#[derive(Debug, Default)]
struct Peer {
    /// When the call began that has no answer yet.
    called_at: Option<Instant>,
    /// The time of the last call.
    latest: Duration,
    baseline: Baseline,
    calls: Window<u32>,
    /// For how many samples in a row a quarter of the calls in the window has been slow.
    often_late_for: usize,
    appends: Window<u32>,
    bytes: Window<u64>,
    catching_up: Window<bool>,
}

impl Peer {
    fn record_call(&mut self, time: Duration) {
        self.calls.push(ms(self.baseline.excess(time)));
        let is_often_late = self.calls.delay().high_ms >= SLOW_DELAY_MIN_MS;
        self.often_late_for = if is_often_late { self.often_late_for + 1 } else { 0 };
    }

    /// Returns the delay of the calls. Packet loss may never delay half of them, so the high estimate also becomes
    /// the low one if it has lasted for a whole window, and recent calls still show it.
    fn call_delay(&self) -> Delay {
        let delay = self.calls.delay();
        let mut recent = self.calls.0.iter().rev().take(WINDOW_SAMPLES / 2);
        let goes_on = recent.any(|time| *time >= SLOW_DELAY_MIN_MS);
        if self.often_late_for >= WINDOW_SAMPLES && goes_on {
            return Delay { low_ms: delay.high_ms, ..delay };
        }
        delay
    }
}

/// The latest samples.
#[derive(Debug, Default)]
struct Window<T>(VecDeque<T>);

impl<T> Window<T> {
    fn push(&mut self, sample: T) {
        if self.0.len() == WINDOW_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(sample);
    }
}

impl Window<u32> {
    /// Returns the quantiles of a full window, in which missing samples are 0. So is one too short to be reported.
    fn delay(&self) -> Delay {
        let long = self.0.iter().copied().filter(|time| *time >= DELAY_REPORTED_MIN_MS);
        let mut long: Vec<u32> = long.collect();
        long.sort_unstable();
        let below = |count: usize| long.iter().nth_back(count).copied().unwrap_or(0);
        Delay { high_ms: below(WINDOW_SAMPLES / 4), low_ms: below(WINDOW_SAMPLES / 2) }
    }
}

/// The shortest time of a call in this period and in the one before.
#[derive(Debug, Default)]
struct Baseline {
    began: Instant,
    shortest: [Option<Duration>; 2],
}

impl Baseline {
    fn record(&mut self, now: Instant, time: Duration) {
        let [present, before] = self.shortest;
        if now.since(self.began) >= BASELINE_PERIOD {
            *self = Self { began: now, shortest: [Some(time), present] };
        } else {
            self.shortest = [Some(present.map_or(time, |known| known.min(time))), before];
        }
    }

    fn usual(&self) -> Option<Duration> {
        self.shortest.iter().flatten().min().copied()
    }

    /// Returns by how much a time exceeds the baseline and a quarter of it, which is left for jitter.
    fn excess(&self, time: Duration) -> Duration {
        self.usual().map_or(Duration::ZERO, |usual| time.saturating_sub(usual + usual / 4))
    }
}

impl Meter {
    /// Records that a request for commit reports is sent.
    pub(crate) fn call_began(&mut self, now: Instant, node: NodeId) {
        self.peers.entry(node).or_default().called_at = Some(now);
    }

    /// Records its answer, for which the node has waited for others for some time.
    pub(crate) fn call_answered(&mut self, now: Instant, node: NodeId, waited: Duration) {
        let peer = self.peers.entry(node).or_default();
        let Some(began) = peer.called_at.take() else { return };
        peer.latest = now.since(began).saturating_sub(waited);
        peer.baseline.record(now, peer.latest);
    }

    /// Records that the call has ended in another way. Only a timeout says that the node is slow.
    pub(crate) fn call_ended(&mut self, now: Instant, node: NodeId, is_timeout: bool) {
        let peer = self.peers.entry(node).or_default();
        let began = peer.called_at.take().filter(|_| is_timeout);
        peer.latest = began.map_or(Duration::ZERO, |began| now.since(began));
    }

    /// Returns the shortest time of a call to a node in the last ten to twenty minutes; zero if there was none.
    pub(super) fn usual_round_trip(&self, node: NodeId) -> Duration {
        self.peers.get(&node).and_then(|peer| peer.baseline.usual()).unwrap_or_default()
    }

    /// Samples this node: how late its timer was, its longest write, and its round trips to the other voting nodes.
    pub(super) fn sample_machine(
        &mut self,
        stall: Duration,
        write_time: Option<Duration>,
        mut distances: Vec<Duration>,
    ) {
        self.stalls.push(ms(stall));
        self.measured.stall = self.stalls.delay();
        self.writes.push(write_time.map(ms));
        let mut writes: Vec<u32> = self.writes.0.iter().flatten().copied().collect();
        self.measured.latest_write_ms =
            writes.iter().rev().take(WRITE_SAMPLES_MIN).copied().max().unwrap_or(0);
        writes.sort_unstable();
        let is_enough = writes.len() >= WRITE_SAMPLES_MIN;
        let median = writes.get(writes.len().saturating_sub(1) / 2).filter(|_| is_enough);
        self.measured.write_ms = median.copied().unwrap_or(0);
        distances.sort_unstable();
        let farthest = distances.iter().take(distances.len().div_ceil(2)).next_back();
        self.measured.distance_ms = farthest.copied().map_or(0, ms);
    }

    /// Samples all other members.
    pub(super) fn sample_peers(&mut self, now: Instant, members: &BTreeMap<NodeId, Replication>) {
        self.peers.retain(|node, _| members.contains_key(node));
        for (node, replication) in members {
            let peer = self.peers.entry(*node).or_default();
            // An outage must not leave the node slow.
            if self.suspected_since.contains_key(node) {
                peer.latest = Duration::ZERO;
                continue;
            }
            let age = peer.called_at.map_or(Duration::ZERO, |began| now.since(began));
            let call = peer.latest.max(age.saturating_sub(CONFIRMATION_WAIT_MAX));
            peer.record_call(call);
            peer.appends.push(ms(peer.baseline.excess(replication.waited) / APPEND_DELAY_DIVISOR));
            peer.bytes.push(replication.bytes);
            peer.catching_up.push(replication.is_catching_up);
        }
        let carried = |peer: &Peer| peer.bytes.0.iter().sum::<u64>();
        let most = self.peers.values().map(carried).max().unwrap_or(0);
        self.peak_bytes = most.max(self.peak_bytes - self.peak_bytes / PEAK_DECAY_DIVISOR);
        self.measured.load_bytes =
            if most >= LOAD_BYTES_MIN.max(self.peak_bytes / 2) { most } else { 0 };
        let link = |(node, peer): (&NodeId, &Peer)| {
            let (call, append, bytes) = (peer.call_delay(), peer.appends.delay(), carried(peer));
            let carries_less = bytes < most - most / 4 || bytes < self.peak_bytes / 2;
            let high_ms = call.high_ms.max(append.high_ms);
            let low_ms = call.low_ms.max(if carries_less { append.low_ms } else { 0 });
            (high_ms > 0).then_some((*node, Link::Late(Delay { high_ms, low_ms })))
        };
        self.measured.links = self.peers.iter().filter_map(link).collect_btree();
        let catches_up = |(node, peer): &(&NodeId, &Peer)| {
            let samples = peer.catching_up.0.iter().filter(|it| **it).count();
            samples > WINDOW_SAMPLES / 4 && !self.suspected_since.contains_key(node)
        };
        self.measured.catching_up =
            self.peers.iter().filter(catches_up).map(|it| *it.0).collect_btree();
    }

    /// Returns the report, given the present suspicions.
    pub(super) fn report(&mut self, now: Instant, suspects: &Suspects) -> FitnessReport {
        let since = |node| self.suspected_since.get(node).map_or(now, |(_, since)| *since);
        self.suspected_since =
            suspects.iter().map(|(id, why)| (*id, (*why, since(id)))).collect_btree();
        let mut report = self.measured.clone();
        report.links.extend(self.suspected_since.iter().map(|(node, (why, since))| {
            let is_down = *why == Suspicion::Unreachable || now.since(*since) >= LINK_DOWN_AFTER;
            (*node, if is_down { Link::Down } else { Link::Suspected })
        }));
        report
    }

    /// Returns the suspicions of the last report, each with its start.
    pub(super) fn suspected_since(&self) -> BTreeMap<NodeId, (Suspicion, Instant)> {
        self.suspected_since.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEAR: NodeId = NodeId(2);
    const OTHER: NodeId = NodeId(3);

    /// A meter, and the number of its samples.
    #[derive(Default)]
    struct Run(Meter, u64);

    impl Run {
        /// Takes samples in which the call to `OTHER` takes so long. Returns the link to it.
        fn calls(&mut self, samples: usize, call_ms: u64) -> Option<Link> {
            self.sample(samples, call_ms, [(0, 0); 2])
        }

        /// Does the same, with the wait and the bytes of the appends to `NEAR` and to `OTHER`.
        fn sample(&mut self, samples: usize, call_ms: u64, both: [(u64, u64); 2]) -> Option<Link> {
            let both = both.map(|(waited, bytes)| Replication {
                waited: Duration::from_millis(waited),
                bytes,
                is_catching_up: false,
            });
            let mut now = Instant::default();
            for _ in 0..samples {
                self.1 += 1;
                now = Instant::default() + Duration::from_millis(self.1 * 250);
                for (node, time) in [(NEAR, 0), (OTHER, call_ms)] {
                    self.0.call_began(now, node);
                    self.0.call_answered(now + Duration::from_millis(time), node, Duration::ZERO);
                }
                self.0.sample_peers(now, &[NEAR, OTHER].into_iter().zip(both).collect());
            }
            self.0.report(now, &Suspects::new()).links.get(&OTHER).copied()
        }
    }

    const fn late(high_ms: u32, low_ms: u32) -> Option<Link> {
        Some(Link::Late(Delay { high_ms, low_ms }))
    }

    #[test]
    fn only_a_lasting_delay_is_reported() {
        let mut run = Run::default();
        assert_eq!(run.calls(100, 0), None);
        assert_eq!(run.calls(WINDOW_SAMPLES / 4, 400), None);
        assert_eq!(run.calls(WINDOW_SAMPLES / 4, 400), late(400, 0));
        assert_eq!(run.calls(1, 400), late(400, 400));
        assert_eq!(run.calls(WINDOW_SAMPLES / 2, 0), late(400, 0));
        assert_eq!(run.calls(WINDOW_SAMPLES / 4, 0), None);
    }

    #[test]
    fn delay_of_a_third_of_the_calls_counts_once_it_has_lasted() {
        let mut run = Run::default();
        let mut lose_packets = |rounds| {
            let round = |_| (run.calls(2, 0), run.calls(1, 200)).1;
            (0..rounds).map(round).last().flatten()
        };
        assert_eq!(lose_packets(WINDOW_SAMPLES / 3), late(200, 0));
        assert_eq!(lose_packets(WINDOW_SAMPLES / 3), late(200, 200));
        assert_eq!(run.calls(WINDOW_SAMPLES / 2, 0), None);
    }

    #[test]
    fn distance_is_no_delay_once_it_is_usual() {
        assert_eq!(Run::default().calls(100, 300), None);
        let mut run = Run::default();
        run.calls(1, 4);
        assert_eq!(run.calls(100, 305), late(300, 300));
        assert_eq!(run.calls(2 * 600 * 4, 305), None);
    }

    #[test]
    fn wait_for_a_link_that_carries_the_most_is_load() {
        let all = WINDOW_SAMPLES;
        assert_eq!(Run::default().sample(all, 0, [(0, 900), (2_000, 300)]), late(500, 500));
        let mut run = Run::default();
        assert_eq!(run.sample(all, 0, [(2_000, 900), (2_000, 900)]), late(500, 0));
        assert_eq!(run.sample(all, 0, [(2_000, 90), (2_000, 90)]), late(500, 500), "it used to");
    }

    #[test]
    fn short_silence_is_no_broken_link() {
        let (mut meter, now) = (Meter::default(), Instant::default());
        let suspects = Suspects::from([(NEAR, Suspicion::Silent), (OTHER, Suspicion::Unreachable)]);
        let mut broken = |now| meter.report(now, &suspects).broken_links().collect::<Vec<_>>();
        assert_eq!(broken(now), [(NEAR, false), (OTHER, true)]);
        assert_eq!(broken(now + LINK_DOWN_AFTER), [(NEAR, true), (OTHER, true)]);
    }

    #[test]
    fn one_slow_write_is_no_slow_disk() {
        let mut meter = Meter::default();
        let mut write_ms = |time: Option<u64>| {
            meter.sample_machine(Duration::ZERO, time.map(Duration::from_millis), Vec::new());
            meter.measured.write_ms
        };
        let sparse = [Some(900), None, None].repeat(WRITE_SAMPLES_MIN);
        let medians: Vec<u32> = sparse.into_iter().map(&mut write_ms).collect();
        assert_eq!((medians[0], medians[11], medians[12]), (0, 0, 900));
        assert_eq!((0..WINDOW_SAMPLES).map(|_| write_ms(None)).last(), Some(0));
    }
}
