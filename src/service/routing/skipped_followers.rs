//! Remembers the near followers that were slower than the direct way to the leader.
//!
//! Why it exists: a node without a replica saves a round trip by a follower in its region. The follower's pings say
//! nothing about its own link to the leader, so only requests show whether that works.
//!
//! Promises: a follower that fails again soon after it was tried is skipped for twice as long.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::limits::{NEAR_FOLLOWER_SKIPPED_MAX, NEAR_FOLLOWER_SKIPPED_MIN};
use tetrarch_model::NodeId;
use tetrarch_runtime::Instant;

/// Until when each follower is skipped, and for how long that is.
#[derive(Debug, Default)]
pub(crate) struct SkippedFollowers(Mutex<BTreeMap<NodeId, (Instant, Duration)>>);

impl SkippedFollowers {
    pub(crate) fn add(&self, node: NodeId, now: Instant) {
        let mut skipped = self.0.lock();
        skipped.retain(|_, (until, time)| now < *until + *time);
        let time = match skipped.get(&node) {
            Some((until, _)) if now < *until => return,
            Some((_, time)) => NEAR_FOLLOWER_SKIPPED_MAX.min(*time * 2),
            None => NEAR_FOLLOWER_SKIPPED_MIN,
        };
        skipped.insert(node, (now + time, time));
    }

    pub(crate) fn contains(&self, node: NodeId, now: Instant) -> bool {
        self.0.lock().get(&node).is_some_and(|(until, _)| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_doubles_while_a_follower_keeps_failing() {
        let (skipped, node) = (SkippedFollowers::default(), NodeId(2));
        let at = |seconds| Instant(0) + Duration::from_secs(seconds);
        let end_after_failure = |second| {
            skipped.add(node, at(second));
            (second..).find(|later| !skipped.contains(node, at(*later))).unwrap()
        };
        assert_eq!([0, 1, 5, 16, 36, 76, 300].map(end_after_failure), [5, 5, 15, 36, 76, 136, 305]);
    }
}
