//! How far this node's clock is ahead of the clocks of the others.
//!
//! Where the later write wins, a clock that runs ahead wins unfairly; a node with such a clock
//! refuses to write there. This node compares a peer's time with its own time at the request.
//! However long the request was on its way, the difference never exceeds the true lead, so the
//! largest of several comparisons with a peer counts. The difference to its own time at the answer
//! is never below the true lead: an older comparison that exceeds it is from before one of the two
//! clocks was corrected, and is dropped. Old comparisons also expire: a node that is cut off
//! continues to write. Promises: neither network delay nor one wrong clock among several peers
//! stops a node's writes.

use std::collections::{BTreeMap, VecDeque};

use parking_lot::Mutex;

use crate::limits::{CLOCK_SAMPLE_KEPT, CLOCK_SAMPLES_MAX};
use tetrarch_model::NodeId;
use tetrarch_runtime::Moment;

/// The wall clocks of a request for a peer's time, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReading {
    /// This node's time when it sent the request.
    pub(crate) asked_ms: u64,
    /// The peer's time.
    pub(crate) theirs_ms: u64,
    /// This node's time when the answer arrived.
    pub(crate) answered_ms: u64,
}

/// Comparisons with the peers' clocks.
#[derive(Debug, Default)]
pub(crate) struct ClockOffsets {
    samples: Mutex<BTreeMap<NodeId, VecDeque<(Moment, i64)>>>,
}

impl ClockOffsets {
    /// Records a peer's time, and drops the comparisons that it contradicts.
    pub(super) fn record(&self, node: NodeId, reading: ClockReading, now: Moment) {
        let signed = |ms: u64| i64::try_from(ms).unwrap_or(i64::MAX);
        let lead_at = |mine_ms: u64| signed(mine_ms).saturating_sub(signed(reading.theirs_ms));
        let highest = lead_at(reading.answered_ms);
        // This node's clock may have been set back during the request.
        let lowest = lead_at(reading.asked_ms).min(highest);
        let mut samples = self.samples.lock();
        let of_node = samples.entry(node).or_default();
        of_node.retain(|(_, lead)| *lead <= highest);
        of_node.push_back((now, lowest));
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

    fn record(clocks: &ClockOffsets, node: u64, [asked_ms, theirs_ms, answered_ms]: [u64; 3]) {
        clocks.record(NodeId(node), ClockReading { asked_ms, theirs_ms, answered_ms }, NOW);
    }

    #[test]
    fn network_delay_does_not_count_as_a_clock_lead() {
        let clocks = ClockOffsets::default();
        // An equal clock, 2,000 ms away.
        record(&clocks, 2, [1_000, 3_000, 5_000]);
        assert_eq!(clocks.lead_ms(NOW), 0);
        // A clock that is 700 ms behind, first over a slow path and then over a fast one.
        record(&clocks, 3, [1_000, 2_300, 5_000]);
        record(&clocks, 3, [5_000, 4_310, 5_020]);
        record(&clocks, 2, [5_000, 4_310, 5_020]);
        assert_eq!(clocks.lead_ms(NOW), 690);
    }

    #[test]
    fn slow_comparison_does_not_hide_a_known_lead() {
        let clocks = ClockOffsets::default();
        record(&clocks, 2, [1_000, 300, 1_000]);
        record(&clocks, 2, [5_000, 6_300, 7_000]);
        assert_eq!(clocks.lead_ms(NOW), 700);
    }

    #[test]
    fn lead_ends_with_the_first_comparison_after_a_correction() {
        for (correction, reading) in [
            ("this clock was set back", [6_000, 6_010, 6_020]),
            ("this clock was set back during the request", [11_000, 6_010, 6_020]),
            ("the peer's clock was set forward", [11_000, 11_010, 11_020]),
        ] {
            let clocks = ClockOffsets::default();
            record(&clocks, 2, [6_000, 1_010, 6_020]);
            assert_eq!(clocks.lead_ms(NOW), 4_990);
            record(&clocks, 2, reading);
            assert!(clocks.lead_ms(NOW) <= 10, "{correction}: {}", clocks.lead_ms(NOW));
        }
    }

    #[test]
    fn one_wrong_clock_stops_no_other_node() {
        let clocks = ClockOffsets::default();
        record(&clocks, 2, [10_000_000, 10_000_000 - 3_600_000, 10_000_000]);
        assert_eq!(clocks.lead_ms(NOW), 3_600_000, "either of the two may be wrong");
        record(&clocks, 3, [10_000_000; 3]);
        assert_eq!(clocks.lead_ms(NOW), 0);
    }

    #[test]
    fn clock_lead_is_detected_until_samples_expire() {
        let clocks = ClockOffsets::default();
        for node in 2..=5 {
            record(&clocks, node, [6_000, 1_000, 6_000]);
        }
        assert_eq!(clocks.lead_ms(NOW), 5_000);
        assert_eq!(clocks.lead_ms(NOW + CLOCK_SAMPLE_KEPT + Duration::from_secs(1)), 0);
    }

    #[test]
    fn clock_that_lags_is_no_lead() {
        let clocks = ClockOffsets::default();
        record(&clocks, 2, [1_000, 9_000, 1_000]);
        assert_eq!(clocks.lead_ms(NOW), 0);
        assert_eq!(ClockOffsets::default().lead_ms(NOW), 0);
    }
}
