//! Remembers which nodes have been silent lately, for the leader balancer. Pure.
//!
//! Why it exists: a node that pauses again and again would lose its leaderships in each pause and get
//! them back after it. Each change stalls the requests of a group and delays the end of its leases.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::limits::{SILENCE_DELAY_FIRST, SILENCE_DELAY_MAX, SILENCES_KEPT_MAX};
use tetrarch_model::NodeId;
use tetrarch_runtime::Moment;

#[derive(Debug)]
struct Silence {
    is_over: bool,
    /// When the node was last seen to be silent.
    last: Moment,
    /// How long after that it counts as unstable.
    delay: Duration,
}

/// The last silence of each node.
#[derive(Debug, Default)]
pub(super) struct Silences(BTreeMap<NodeId, Silence>);

impl Silences {
    /// Records which nodes are silent now.
    pub(super) fn record(&mut self, now: Moment, silent: &BTreeSet<NodeId>) {
        self.0.retain(|node, silence| {
            if !silence.is_over {
                silence.last = now;
            }
            silence.is_over |= !silent.contains(node);
            now.since(silence.last) < SILENCES_KEPT_MAX
        });
        for node in silent {
            let delay = match self.0.get(node) {
                None => Duration::ZERO,
                Some(silence) if !silence.is_over => silence.delay,
                Some(silence) => (silence.delay * 2).clamp(SILENCE_DELAY_FIRST, SILENCE_DELAY_MAX),
            };
            self.0.insert(*node, Silence { is_over: false, last: now, delay });
        }
    }

    /// Returns from when on a node counts as stable; `None` if it has not been silent lately.
    pub(super) fn stable_from(&self, node: NodeId) -> Option<Moment> {
        self.0.get(&node).map(|silence| silence.last + silence.delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    /// Lets the node be silent for a second; returns for how many seconds it is unstable afterwards.
    fn delay_after_silence(silences: &mut Silences, second: u64) -> u64 {
        let at = |ms| Moment::default() + Duration::from_millis(second * 1000 + ms);
        silences.record(at(0), &BTreeSet::from([NODE]));
        silences.record(at(500), &BTreeSet::from([NODE]));
        silences.record(at(1000), &BTreeSet::new());
        silences.stable_from(NODE).unwrap().since(at(1000)).as_secs()
    }

    #[test]
    fn repeated_silence_delays_the_return_of_leaderships() {
        let mut silences = Silences::default();
        assert_eq!(silences.stable_from(NODE), None);
        let delays =
            [0, 5, 10, 15, 20, 90].map(|second| delay_after_silence(&mut silences, second));
        assert_eq!(delays, [0, 4, 8, 16, 16, 0]);
    }
}
