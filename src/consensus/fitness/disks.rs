//! Tracks on which nodes the disk hangs or is full.
//!
//! A node checks only its own disk. Its requests for commit reports, which go to all other nodes
//! anyway, say whether the disk is in trouble. A node that reports nothing about its disk counts as well.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::limits::{DISK_REPORT_MAX, DISK_WELL_AFTER};
use tetrarch_model::NodeId;
use tetrarch_runtime::Instant;

/// The state of this node's disk, and of the other nodes' disks.
#[derive(Debug, Default)]
pub(crate) struct DiskTrouble {
    /// When trouble began here, and when it was last seen; `None` while the disk is healthy.
    own: Mutex<Option<(Instant, Instant)>>,
    /// When each other node last reported that its disk is in trouble.
    others: Mutex<BTreeMap<NodeId, Instant>>,
}

impl DiskTrouble {
    /// Records a check of this node's disk. Returns since when the disk has been in trouble, if it
    /// is. A disk has recovered once it has been without trouble for [`DISK_WELL_AFTER`].
    pub(crate) fn record_check(&self, now: Instant, is_in_trouble: bool) -> Option<Instant> {
        let mut own = self.own.lock();
        *own = match *own {
            Some((began, _)) if is_in_trouble => Some((began, now)),
            None if is_in_trouble => Some((now, now)),
            known => known.filter(|(_, last)| now.since(*last) < DISK_WELL_AFTER),
        };
        own.map(|(began, _)| began)
    }

    /// Returns whether this node's own disk is well.
    pub(crate) fn is_own_well(&self, now: Instant) -> bool {
        self.own.lock().is_none_or(|(_, last)| now.since(last) >= DISK_WELL_AFTER)
    }

    /// Returns since when this node's own disk has been in trouble.
    pub(crate) fn own_trouble_since(&self, now: Instant) -> Option<Instant> {
        let own = *self.own.lock();
        own.filter(|(_, last)| now.since(*last) < DISK_WELL_AFTER).map(|(began, _)| began)
    }

    /// Returns whether another node's disk is well.
    pub(crate) fn is_well(&self, now: Instant, node: NodeId) -> bool {
        let reported_at = self.others.lock().get(&node).copied();
        reported_at.is_none_or(|reported_at| now.since(reported_at) >= DISK_REPORT_MAX)
    }

    /// Returns the other nodes whose disk is in trouble.
    pub(crate) fn troubled_nodes(&self, now: Instant) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.others.lock().keys().copied().collect();
        nodes.retain(|node| !self.is_well(now, *node));
        nodes
    }

    /// Returns whether this node's requests for commit reports say that its disk is in trouble.
    pub(crate) fn reports_trouble(&self) -> bool {
        self.own.lock().is_some()
    }

    /// Records the state of another node's disk from its request.
    pub(crate) fn record_request(&self, now: Instant, from: NodeId, is_in_trouble: bool) {
        let mut others = self.others.lock();
        if is_in_trouble {
            if others.insert(from, now).is_none() {
                tracing::warn!(
                    node = %from,
                    "another node's disk is in trouble: no leadership is transferred to it"
                );
            }
        } else if others.remove(&from).is_some() {
            tracing::info!(node = %from, "another node's disk has recovered");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const OTHER: NodeId = NodeId(2);
    const TICK: Duration = Duration::from_millis(200);

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn disk_recovers_after_time_without_trouble() {
        let fitness = DiskTrouble::default();
        assert_eq!(fitness.record_check(at(5), false), None);
        assert_eq!(fitness.record_check(at(6), true), Some(at(6)));
        assert_eq!(fitness.record_check(at(9), true), Some(at(6)));
        let well = at(9) + DISK_WELL_AFTER;
        assert_eq!(fitness.record_check(Instant(well.0 - 1), false), Some(at(6)));
        assert_eq!(fitness.record_check(well, false), None);
        let again = well + TICK;
        assert_eq!(fitness.record_check(again, true), Some(again), "the trouble starts again");
    }

    #[test]
    fn node_is_unfit_while_it_reports_disk_trouble() {
        let (reporter, receiver) = (DiskTrouble::default(), DiskTrouble::default());
        let report = |now| receiver.record_request(now, NodeId(1), reporter.reports_trouble());
        report(at(1));
        assert!(receiver.is_well(at(1), NodeId(1)) && receiver.is_well(at(1), OTHER));
        reporter.record_check(at(2), true);
        report(at(2));
        assert!(!receiver.is_well(at(2), NodeId(1)) && receiver.is_well(at(2), OTHER));
        assert!(receiver.is_well(at(2) + DISK_REPORT_MAX, NodeId(1)), "its last report is too old");
        report(at(6));
        reporter.record_check(at(2) + DISK_WELL_AFTER, false);
        report(at(7));
        assert!(receiver.is_well(at(7), NodeId(1)));
    }
}
