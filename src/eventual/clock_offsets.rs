//! How far this node's clock is ahead of the clocks of the others.
//!
//! Where the later write wins, a clock that runs ahead wins unfairly; a node with such a clock
//! refuses to write there. This node compares a peer's time with its own time at the request.
//! However long the request was on its way, the difference never exceeds the true lead, so the
//! largest of several comparisons with a peer counts. Old comparisons expire: a node that is cut
//! off continues to write. Promises: neither network delay nor one wrong clock among several peers
//! stops a node's writes.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

use crate::limits::{CLOCK_SAMPLE_KEPT, CLOCK_SAMPLES_MAX};
use tetrarch_model::NodeId;
use tetrarch_runtime::Moment;

/// Comparisons with the peers' clocks.
#[derive(Debug, Default)]
pub(crate) struct ClockOffsets {
    samples: Mutex<BTreeMap<NodeId, VecDeque<(Moment, i64)>>>,
}

impl ClockOffsets {
    /// Records a peer's time. `mine_ms` is this node's time when it sent the request.
    pub(super) fn record(&self, node: NodeId, theirs_ms: u64, mine_ms: u64, now: Moment) {
        let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        let mut samples = self.samples.lock();
        let of_node = samples.entry(node).or_default();
        of_node.push_back((now, signed(mine_ms).saturating_sub(signed(theirs_ms))));
        while of_node.len() > CLOCK_SAMPLES_MAX {
            of_node.pop_front();
        }
    }

    /// Returns this node's lead in milliseconds: the median over the peers that answered lately, or
    /// the lower of the two middle values.
    pub(super) fn lead_ms(&self, now: Moment) -> u64 {
        let mut samples = self.samples.lock();
        for of_node in samples.values_mut() {
            of_node.retain(|(at, _)| now.since(*at) <= CLOCK_SAMPLE_KEPT);
        }
        samples.retain(|_, of_node| !of_node.is_empty());
        let max = |of_node: &VecDeque<(Moment, i64)>| of_node.iter().map(|(_, lead)| *lead).max();
        let mut leads: Vec<i64> = samples.values().filter_map(max).collect();
        leads.sort_unstable();
        let median = leads.get(leads.len().saturating_sub(1) / 2).copied().unwrap_or(0);
        u64::try_from(median).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const NOW: Moment = Moment(1_000_000_000_000);

    #[test]
    fn network_delay_does_not_count_as_a_clock_lead() {
        let clocks = ClockOffsets::default();
        // Sent at 1,000; an equal clock answered after 2,000 ms on the way.
        clocks.record(NodeId(2), 3_000, 1_000, NOW);
        assert_eq!(clocks.lead_ms(NOW), 0);
        // A clock that is 700 ms behind, first over a slow path and then over a fast one.
        clocks.record(NodeId(3), 2_300, 1_000, NOW);
        clocks.record(NodeId(3), 4_310, 5_000, NOW);
        clocks.record(NodeId(2), 4_310, 5_000, NOW);
        assert_eq!(clocks.lead_ms(NOW), 690);
    }

    #[test]
    fn one_wrong_clock_stops_no_other_node() {
        let clocks = ClockOffsets::default();
        clocks.record(NodeId(2), 10_000_000 - 3_600_000, 10_000_000, NOW);
        assert_eq!(clocks.lead_ms(NOW), 3_600_000, "either of the two may be wrong");
        clocks.record(NodeId(3), 10_000_000, 10_000_000, NOW);
        assert_eq!(clocks.lead_ms(NOW), 0);
    }

    #[test]
    fn clock_lead_is_detected_until_samples_expire() {
        let clocks = ClockOffsets::default();
        for node in 2..=5 {
            clocks.record(NodeId(node), 1_000, 6_000, NOW);
        }
        assert_eq!(clocks.lead_ms(NOW), 5_000);
        assert_eq!(clocks.lead_ms(NOW + CLOCK_SAMPLE_KEPT + Duration::from_secs(1)), 0);
    }

    #[test]
    fn clock_that_lags_is_no_lead() {
        let clocks = ClockOffsets::default();
        clocks.record(NodeId(2), 9_000, 1_000, NOW);
        assert_eq!(clocks.lead_ms(NOW), 0);
        assert_eq!(ClockOffsets::default().lead_ms(NOW), 0);
    }
}
