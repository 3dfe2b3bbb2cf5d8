//! Remembers which nodes have failed lately, and lets each wait longer for its leaderships after each failure. Pure.
//!
//! Why it exists: a node that fails again and again would lose its leaderships each time and get them back
//! afterwards. Each change stalls the requests of a group and delays the end of its leases.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::limits::BackoffSteps;
use tetrarch_model::NodeId;
use tetrarch_runtime::Instant;

#[derive(Debug)]
struct Episode {
    is_over: bool,
    /// When the node was last seen to fail.
    last: Instant,
    /// How long after that it counts as unstable.
    delay: Duration,
}

/// The last episode of one kind of failure at each node.
#[derive(Debug, Default)]
pub(super) struct Episodes(BTreeMap<NodeId, Episode>);

impl Episodes {
    /// Records which nodes fail now.
    pub(super) fn record(&mut self, now: Instant, failing: &BTreeSet<NodeId>, steps: BackoffSteps) {
        self.0.retain(|node, episode| {
            if !episode.is_over {
                episode.last = now;
            }
            episode.is_over |= !failing.contains(node);
            now.since(episode.last) < steps.kept
        });
        for node in failing {
            let delay = match self.0.get(node) {
                None => steps.first,
                Some(it) if !it.is_over || now.since(it.last) < steps.gap_max => it.delay,
                Some(it) => (it.delay * 2).clamp(steps.second, steps.max),
            };
            self.0.insert(*node, Episode { is_over: false, last: now, delay });
        }
    }

    /// Returns from when on a node counts as stable; `None` if it has not failed lately.
    pub(super) fn stable_from(&self, node: NodeId) -> Option<Instant> {
        self.0.get(&node).map(|episode| episode.last + episode.delay)
    }
}

#[cfg(test)]
mod tests {
    use super::super::limits::{OUTAGE_BACKOFF, SLOWNESS_BACKOFF};
    use super::*;

    const NODE: NodeId = NodeId(2);

    /// Lets the node fail for a second at each start; returns for how many seconds it is unstable afterwards.
    fn delays(steps: BackoffSteps, starts: [u64; 6]) -> [u64; 6] {
        let mut episodes = Episodes::default();
        assert_eq!(episodes.stable_from(NODE), None);
        starts.map(|second| {
            let at = |ms| Instant::default() + Duration::from_millis(second * 1000 + ms);
            episodes.record(at(0), &BTreeSet::from([NODE]), steps);
            episodes.record(at(500), &BTreeSet::from([NODE]), steps);
            episodes.record(at(1000), &BTreeSet::new(), steps);
            episodes.stable_from(NODE).unwrap().since(at(1000)).as_secs()
        })
    }

    #[test]
    fn repeated_failure_delays_the_return_of_leaderships() {
        assert_eq!(delays(OUTAGE_BACKOFF, [0, 5, 10, 15, 20, 90]), [0, 4, 8, 16, 16, 0]);
        assert_eq!(delays(SLOWNESS_BACKOFF, [0, 5, 40, 100, 200, 900]), [24, 24, 48, 90, 90, 24]);
    }
}
