//! How far this node's clock is ahead of most clocks, and the time without that lead.
//!
//! A timestamp from the future would win against every concurrent write, also after the clock is
//! corrected. So a node that is ahead of a majority dates its operations by the clocks of that
//! majority. A peer's time is kept relative to this node's monotonic clock: a jump of this node's
//! wall clock, and its correction, count at once. A comparison gives a range, because the peer has
//! read its clock at any moment of the round trip. An older comparison that a newer one contradicts
//! is from before a jump of the peer's clock, and is dropped. Old comparisons also expire.
//!
//! Promises: neither network delay nor the clocks of half of the nodes that answer, this one
//! included, change this node's time. No clock of another node moves it forward.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;
use std::time::Duration;

use parking_lot::Mutex;

use crate::limits::{CLOCK_SAMPLE_KEPT, CLOCK_SAMPLES_MAX, MAX_DRIFT_MS};
use crate::steady_time::SteadyTime;
use tetrarch_model::NodeId;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{Clock, Instant};

/// A request for a peer's time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReading {
    /// When this node sent the request.
    pub(crate) asked: Instant,
    /// The peer's wall clock.
    pub(crate) theirs_ms: u64,
    /// When the answer arrived.
    pub(crate) answered: Instant,
}

impl ClockReading {
    /// Returns the earliest time that the peer's clock can show now.
    fn earliest_ms(&self, now: Instant) -> u64 {
        self.theirs_ms.saturating_add(now.since(self.answered).as_millis().try_into().unwrap_or(0))
    }

    /// Returns the latest time that the peer's clock can show now.
    fn latest_ms(&self, now: Instant) -> u64 {
        self.theirs_ms.saturating_add(now.since(self.asked).as_millis().try_into().unwrap_or(0))
    }
}

/// Comparisons with the peers' clocks.
#[derive(Debug, Default)]
pub(crate) struct ClockOffsets {
    samples: Mutex<BTreeMap<NodeId, VecDeque<ClockReading>>>,
    /// The newest comparison with each peer, however old.
    newest: Mutex<BTreeMap<NodeId, ClockReading>>,
    /// This run's wall clock, compared with its monotonic one.
    own: Mutex<Option<SteadyTime>>,
}

impl ClockOffsets {
    /// Reads the wall clock, and returns the time without its recent steps. A new shard starts from it.
    pub(super) fn follow_own(&self, clock: &dyn Clock) -> SteadyTime {
        let mut own = self.own.lock();
        let (now, wall_ms) = (clock.now(), clock.wall_ms());
        let before = own.unwrap_or_else(|| SteadyTime::new(now, wall_ms));
        *own.insert(before.following(now, wall_ms))
    }

    /// Records a peer's time, and drops the comparisons by which it would be earlier.
    pub(super) fn record(&self, node: NodeId, reading: ClockReading) {
        let now = reading.answered;
        self.newest.lock().insert(node, reading);
        let mut samples = self.samples.lock();
        let of_node = samples.entry(node).or_default();
        of_node.retain(|older| older.latest_ms(now) >= reading.earliest_ms(now));
        of_node.push_back(reading);
        while of_node.len() > CLOCK_SAMPLES_MAX {
            of_node.pop_front();
        }
    }

    /// Returns by how many milliseconds this node's clock is certainly ahead of more than half of the
    /// clocks: its own, and those of the peers that answered lately.
    pub(super) fn lead_ms(&self, clock: &dyn Clock) -> u64 {
        self.lead_of(clock.wall_ms(), clock)
    }

    /// Returns the time by which this node dates operations and judges their dates: its wall clock,
    /// without a lead that exceeds [`MAX_DRIFT_MS`].
    pub(super) fn time_ms(&self, clock: &dyn Clock) -> u64 {
        let wall_ms = clock.wall_ms();
        let lead_ms = self.lead_of(wall_ms, clock);
        if lead_ms > MAX_DRIFT_MS && !planted::active(Bug::ClockStaysAhead) {
            wall_ms - lead_ms
        } else {
            wall_ms
        }
    }

    /// Returns the earliest time that a peer's clock can show now, if the peer has answered within `age_max`.
    pub(super) fn peer_time_ms(
        &self,
        node: NodeId,
        age_max: Duration,
        clock: &dyn Clock,
    ) -> Option<u64> {
        let newest = *self.newest.lock().get(&node)?;
        let now = clock.now();
        (now.since(newest.answered) <= age_max).then(|| newest.earliest_ms(now))
    }

    /// Returns the times that a peer's clock can show now, if the peer has answered lately.
    pub(super) fn peer_range_ms(&self, node: NodeId, now: Instant) -> Option<RangeInclusive<u64>> {
        let newest = *self.newest.lock().get(&node)?;
        let is_recent = now.since(newest.answered) <= CLOCK_SAMPLE_KEPT;
        is_recent.then(|| newest.earliest_ms(now)..=newest.latest_ms(now))
    }

    /// `wall_ms` must have been read before this call, so that a pause between the two adds no lead.
    fn lead_of(&self, wall_ms: u64, clock: &dyn Clock) -> u64 {
        let mut samples = self.samples.lock();
        let now = clock.now();
        samples.retain(|_, of_node| {
            of_node.retain(|sample| now.since(sample.answered) <= CLOCK_SAMPLE_KEPT);
            !of_node.is_empty()
        });
        let latest = |of_node: &VecDeque<ClockReading>| {
            of_node.iter().map(|sample| sample.latest_ms(now)).min()
        };
        let mut times: Vec<u64> = samples.values().filter_map(latest).chain([wall_ms]).collect();
        times.sort_unstable();
        times.get(times.len() / 2).map_or(0, |median| wall_ms.saturating_sub(*median))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A clock at a monotonic time and a wall time, both in milliseconds.
    #[derive(Debug)]
    struct At(u64, u64);

    impl Clock for At {
        fn now(&self) -> Instant {
            Instant(0) + Duration::from_millis(self.0)
        }

        fn wall_ms(&self) -> u64 {
            self.1
        }
    }

    fn record(clocks: &ClockOffsets, nodes: &[u64], [asked, theirs_ms, answered]: [u64; 3]) {
        let (asked, answered) = (At(asked, 0).now(), At(answered, 0).now());
        for node in nodes {
            clocks.record(NodeId(*node), ClockReading { asked, theirs_ms, answered });
        }
    }

    #[test]
    fn network_delay_does_not_count_as_a_clock_lead() {
        let clocks = ClockOffsets::default();
        // Equal clocks, which are read at the very beginning of a round trip of 4 s.
        record(&clocks, &[2, 3], [1_000, 1_000, 5_000]);
        assert_eq!(clocks.lead_ms(&At(5_000, 5_000)), 0);
    }

    #[test]
    fn slow_comparison_does_not_hide_a_known_lead() {
        let clocks = ClockOffsets::default();
        record(&clocks, &[2, 3], [1_000, 300, 1_000]);
        record(&clocks, &[2, 3], [5_000, 6_300, 7_000]);
        assert_eq!(clocks.lead_ms(&At(7_000, 7_000)), 700);
    }

    #[test]
    fn jump_and_correction_of_this_clock_count_at_once() {
        let clocks = ClockOffsets::default();
        record(&clocks, &[2, 3], [1_000, 1_000, 1_000]);
        assert_eq!(clocks.time_ms(&At(2_000, 9_000_000)), 2_000);
        assert_eq!(clocks.lead_ms(&At(3_000, 3_000)), 0);
        assert_eq!(clocks.time_ms(&At(3_000, 3_000 + MAX_DRIFT_MS)), 3_000 + MAX_DRIFT_MS);
    }

    #[test]
    fn lead_ends_with_the_first_comparison_after_the_correction_of_a_peer() {
        let clocks = ClockOffsets::default();
        record(&clocks, &[2, 3], [6_000, 1_010, 6_020]);
        assert_eq!(clocks.lead_ms(&At(6_020, 6_020)), 4_990);
        record(&clocks, &[2], [11_000, 11_010, 11_020]);
        assert_eq!(clocks.lead_ms(&At(11_020, 11_020)), 0);
    }

    #[test]
    fn only_a_majority_of_the_clocks_shows_a_lead() {
        let (clocks, now) = (ClockOffsets::default(), At(9_000, 9_000));
        let (slow, right) = ([9_000, 7_000, 9_000], [9_000; 3]);
        for (node, reading, lead) in [(2, slow, 0), (3, right, 0), (4, slow, 0), (5, slow, 2_000)] {
            record(&clocks, &[node], reading);
            assert_eq!(clocks.lead_ms(&now), lead, "with node {node}");
        }
    }

    #[test]
    fn clock_lead_is_detected_until_samples_expire() {
        let clocks = ClockOffsets::default();
        record(&clocks, &[2, 3], [6_000, 1_000, 6_000]);
        let end = 6_000 + u64::try_from(CLOCK_SAMPLE_KEPT.as_millis()).unwrap();
        assert_eq!(clocks.lead_ms(&At(end, end)), 5_000);
        assert_eq!(clocks.lead_ms(&At(end + 1, end + 1)), 0);
    }

    #[test]
    fn clocks_that_are_ahead_do_not_move_this_one() {
        let clocks = ClockOffsets::default();
        record(&clocks, &[2, 3], [1_000, 9_000, 1_000]);
        assert_eq!(clocks.time_ms(&At(1_000, 1_000)), 1_000);
    }
}
