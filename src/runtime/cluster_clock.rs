//! The cluster time: the wall time on which the clocks of a majority of the nodes agree.
//!
//! Deadlines and the times of changes are written by one node and read by another, so one wrong clock must not decide
//! them. The node compares its clock with those of its peers every few seconds, and keeps the result relative to its
//! monotonic clock. It uses its own wall clock while that matches the result, and the result otherwise:
//!
//! ```text
//! own clock   peers                 cluster time
//! 12:00:00    12:00:00, 12:00:00    12:00:00, by its own clock
//! 13:00:00    12:00:00, 12:00:00    12:00:00
//! 13:00:00    12:00:00, no answer   that of the last agreement; unknown if there was none since the start
//! ```
//!
//! Promises: the clocks of a minority, and a jump of this node's clock, change the time by no more than
//! [`CLUSTER_TIME_TOLERANCE_MS`] and the spread of the majority. The only node of a cluster uses its wall clock.

use std::ops::RangeInclusive;

use parking_lot::RwLock;

use crate::limits::{AGREED_CLOCKS_SPREAD_MS, CLOCK_AGREEMENT_KEPT, CLUSTER_TIME_TOLERANCE_MS};
use crate::planted::{self, Bug};
use crate::{Clock, Instant};

/// What confirms a [`ClusterTime`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeSource {
    /// The clocks of a majority agree.
    Majority,
    /// The cluster has no other clock.
    OnlyNode,
    /// No majority is known to agree, so the time may be wrong.
    Unknown,
}

/// A reading of the cluster time. All times are in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterTime {
    /// The best estimate.
    pub ms: u64,
    /// The earliest known clock while no majority has agreed; otherwise the estimate.
    pub earliest_ms: u64,
    /// The latest known clock while no majority has agreed; otherwise the estimate.
    pub latest_ms: u64,
    /// What confirms the estimate.
    pub source: TimeSource,
}

impl ClusterTime {
    const fn exactly(ms: u64, source: TimeSource) -> Self {
        Self { ms, earliest_ms: ms, latest_ms: ms, source }
    }

    /// Returns the time, unless it is unknown.
    pub fn known_ms(&self) -> Option<u64> {
        (self.source != TimeSource::Unknown).then_some(self.ms)
    }

    /// Returns the time if several clocks confirm it. Only then does it prove a stored time wrong: the only node cannot
    /// tell whether its clock was ahead then, or is behind now.
    pub fn majority_ms(&self) -> Option<u64> {
        (self.source == TimeSource::Majority).then_some(self.ms)
    }
}

/// The times between which some clocks were at one instant.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    at: Instant,
    earliest_ms: u64,
    latest_ms: u64,
}

impl Bounds {
    /// Returns the bounds of clocks, each of which is known only within a range.
    fn of(clocks: &[RangeInclusive<u64>], at: Instant) -> Option<Self> {
        let earliest_ms = clocks.iter().map(|clock| *clock.start()).min()?;
        let latest_ms = clocks.iter().map(|clock| *clock.end()).max()?;
        Some(Self { at, earliest_ms, latest_ms })
    }

    const fn spread_ms(&self) -> u64 {
        self.latest_ms.saturating_sub(self.earliest_ms)
    }

    /// Returns the bounds at a later instant.
    fn advanced(&self, now: Instant) -> Self {
        let passed_ms = u64::try_from(now.since(self.at).as_millis()).unwrap_or(u64::MAX);
        Self {
            at: now,
            earliest_ms: self.earliest_ms.saturating_add(passed_ms),
            latest_ms: self.latest_ms.saturating_add(passed_ms),
        }
    }
}

/// What the comparisons have shown.
#[derive(Clone, Copy, Debug, Default)]
enum Comparison {
    /// There are no other nodes, or this process is no node.
    #[default]
    OnlyNode,
    /// No majority has agreed yet. These are the bounds of the peers that have answered.
    Disagreed(Option<Bounds>),
    /// The bounds of the last majority that has agreed.
    Agreed(Bounds),
}

/// The source of the cluster time at one node.
#[derive(Debug, Default)]
pub struct ClusterClock(RwLock<Comparison>);

impl ClusterClock {
    /// Notes what the clocks of some peers show now. The cluster has `nodes` nodes, or an unknown number.
    pub fn compare(&self, clock: &dyn Clock, peers: &[RangeInclusive<u64>], nodes: Option<usize>) {
        let now = clock.now();
        let own_ms = clock.wall_ms();
        let mut clocks = peers.to_vec();
        clocks.push(own_ms..=own_ms);
        let agreed = nodes.and_then(|nodes| closest_majority(&mut clocks, nodes, now));
        let mut comparison = self.0.write();
        *comparison = match (agreed, *comparison) {
            _ if nodes == Some(1) => Comparison::OnlyNode,
            (Some(bounds), _) | (None, Comparison::Agreed(bounds)) => Comparison::Agreed(bounds),
            (None, _) => Comparison::Disagreed(Bounds::of(peers, now)),
        };
    }

    /// Returns whether this node has peers, and has neither an agreement nor the time of any of them.
    pub fn awaits_first_answer(&self) -> bool {
        matches!(*self.0.read(), Comparison::Disagreed(None))
    }

    /// Returns the cluster time.
    pub fn read(&self, clock: &dyn Clock) -> ClusterTime {
        let own_ms = clock.wall_ms();
        let comparison = *self.0.read();
        match comparison {
            _ if planted::active(Bug::OwnClockDecides) => {
                ClusterTime::exactly(own_ms, TimeSource::Majority)
            }
            Comparison::OnlyNode => ClusterTime::exactly(own_ms, TimeSource::OnlyNode),
            Comparison::Agreed(bounds) => agreed_time(own_ms, bounds, clock.now()),
            Comparison::Disagreed(None) => ClusterTime::exactly(own_ms, TimeSource::Unknown),
            Comparison::Disagreed(Some(peers)) => {
                let peers = peers.advanced(clock.now());
                ClusterTime {
                    ms: own_ms,
                    earliest_ms: own_ms.min(peers.earliest_ms),
                    latest_ms: own_ms.max(peers.latest_ms),
                    source: TimeSource::Unknown,
                }
            }
        }
    }
}

/// Returns the bounds of the majority whose clocks are closest to each other, if they agree.
fn closest_majority(
    clocks: &mut [RangeInclusive<u64>],
    nodes: usize,
    now: Instant,
) -> Option<Bounds> {
    clocks.sort_by_key(|clock| *clock.start());
    let majorities = clocks.windows(nodes / 2 + 1).filter_map(|majority| Bounds::of(majority, now));
    let closest = majorities.min_by_key(Bounds::spread_ms)?;
    (closest.spread_ms() <= AGREED_CLOCKS_SPREAD_MS).then_some(closest)
}

fn agreed_time(own_ms: u64, agreed: Bounds, now: Instant) -> ClusterTime {
    let majority = agreed.advanced(now);
    let earliest_ms = majority.earliest_ms.saturating_sub(CLUSTER_TIME_TOLERANCE_MS);
    let latest_ms = majority.latest_ms.saturating_add(CLUSTER_TIME_TOLERANCE_MS);
    if (earliest_ms..=latest_ms).contains(&own_ms) {
        return ClusterTime::exactly(own_ms, TimeSource::Majority);
    }
    // Without a new comparison it is open whether the wall clock has jumped, or the monotonic one has stood still.
    let is_recent = now.since(agreed.at) <= CLOCK_AGREEMENT_KEPT;
    let source = if is_recent { TimeSource::Majority } else { TimeSource::Unknown };
    ClusterTime::exactly(majority.earliest_ms.midpoint(majority.latest_ms), source)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const NOON: u64 = 1_800_000_000_000;
    const HOUR: u64 = 3_600_000;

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

    fn compared(own_ms: u64, peers: &[u64], nodes: usize) -> ClusterClock {
        let peers: Vec<_> = peers.iter().map(|ms| *ms..=*ms).collect();
        let clock = ClusterClock::default();
        clock.compare(&At(0, own_ms), &peers, Some(nodes));
        clock
    }

    #[test]
    fn wrong_clock_of_a_minority_does_not_count() {
        for wrong in [NOON - HOUR, NOON + HOUR] {
            let own = compared(wrong, &[NOON, NOON], 3).read(&At(7, wrong + 7));
            let other = compared(NOON, &[wrong, NOON], 3).read(&At(7, NOON + 7));
            assert_eq!([own.known_ms(), other.known_ms()], [Some(NOON + 7); 2]);
        }
    }

    #[test]
    fn time_is_unknown_until_a_majority_agrees() {
        for (peers, nodes) in [(&[][..], 3), (&[NOON + HOUR], 3), (&[NOON], 5)] {
            assert_eq!(compared(NOON, peers, nodes).read(&At(0, NOON)).known_ms(), None);
        }
        let time = compared(NOON, &[NOON - HOUR, NOON + HOUR], 3).read(&At(0, NOON));
        assert_eq!(time.known_ms(), None);
        assert_eq!((time.earliest_ms, time.latest_ms), (NOON - HOUR, NOON + HOUR));
    }

    #[test]
    fn agreement_outlasts_a_partition_and_a_jump_of_the_own_clock() {
        let clock = compared(NOON, &[NOON], 3);
        clock.compare(&At(1_000, NOON + HOUR), &[], Some(3));
        assert_eq!(clock.read(&At(1_000, NOON + HOUR)).known_ms(), Some(NOON + 1_000));
        assert_eq!(clock.read(&At(HOUR, NOON + HOUR)).known_ms(), Some(NOON + HOUR));
        let unconfirmed = clock.read(&At(HOUR, NOON));
        assert_eq!((unconfirmed.ms, unconfirmed.known_ms()), (NOON + HOUR, None));
    }

    #[test]
    fn slow_link_does_not_move_a_correct_clock() {
        let clock = ClusterClock::default();
        clock.compare(&At(0, NOON), &[NOON - 4_000..=NOON, NOON - 4_000..=NOON], Some(3));
        assert_eq!(clock.read(&At(0, NOON)).known_ms(), Some(NOON));
    }

    #[test]
    fn only_node_follows_its_clock() {
        let time = compared(NOON, &[], 1).read(&At(0, NOON + HOUR));
        assert_eq!(time, ClusterTime::exactly(NOON + HOUR, TimeSource::OnlyNode));
    }
}
