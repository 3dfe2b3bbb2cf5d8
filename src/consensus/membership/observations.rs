//! Turns the reports of the nodes into the facts from which the planner decides.
//!
//! Promises: the times count from this node's own observations, so a new leader waits before it
//! calls a node stable or lost. Loads are averages over about half a minute.

use std::collections::BTreeMap;

use super::finalization::PendingUpgrade;
use super::node_report::{self, LeaderReport, NodeReport};
use crate::limits::READ_COST_US;
use crate::raft::groups::Groups;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::{PeerError, UNKNOWN_CHANNEL};
use tetrarch_placement::planner::WRITE_COST_US;
use tetrarch_placement::{CATALOG_FORMAT, ClusterFacts, GroupFacts, NodeFacts};
use tetrarch_runtime::{CollectBTree, Instant};
use tetrarch_storage::budget::DiskPressure;

/// The weight of a new measurement in an average, as one divided by this number.
const SMOOTHING: u64 = 8;

/// What is known of all nodes.
#[derive(Debug, Default)]
pub(super) struct Observations {
    nodes: BTreeMap<NodeId, ObservedNode>,
    groups: BTreeMap<GroupId, ObservedGroup>,
}

#[derive(Debug)]
struct ObservedNode {
    /// Since when it has answered without interruption, or has not answered.
    since: Instant,
    /// Its last report, if it answers.
    report: Result<NodeReport, PeerError>,
}

#[derive(Debug)]
struct ObservedGroup {
    leader: NodeId,
    /// When the leader last reported, and what.
    at: Instant,
    report: LeaderReport,
    load: u64,
    /// The writes that came through each node, in 1,000 seconds.
    writers: BTreeMap<NodeId, u64>,
}

impl ObservedGroup {
    fn new(at: Instant, leader: NodeId, report: &LeaderReport) -> Self {
        Self { leader, at, report: report.clone(), load: 0, writers: BTreeMap::new() }
    }
}

/// Returns the average after another measurement.
const fn smoothed(average: u64, measured: u64) -> u64 {
    (average * (SMOOTHING - 1) + measured) / SMOOTHING
}

impl Observations {
    /// Returns what these nodes report now.
    pub(super) async fn ask(groups: &Groups, nodes: Vec<NodeId>) -> Self {
        let reports = node_report::ask_all(groups, nodes).await;
        let mut observations = Self::default();
        observations.record_all(groups.env().clock.now(), reports);
        observations
    }

    /// Records the answers of all nodes of the cluster, and forgets nodes that were removed.
    pub(super) fn record_all(
        &mut self,
        now: Instant,
        reports: Vec<(NodeId, Result<NodeReport, PeerError>)>,
    ) {
        self.nodes.retain(|known, _| reports.iter().any(|(node, _)| node == known));
        for (node, report) in reports {
            self.record(now, node, report);
        }
        // Groups that a resharding has replaced.
        let reports: Option<Vec<_>> =
            self.nodes.values().map(|node| node.report.as_ref().ok()).collect();
        if let Some(reports) = reports {
            let held: std::collections::BTreeSet<GroupId> = reports
                .iter()
                .flat_map(|report| &report.replicas)
                .map(|it| it.group)
                .collect_btree();
            self.groups.retain(|group, _| held.contains(group));
        }
    }

    /// Records the answer of a node to the request for its report.
    fn record(&mut self, now: Instant, node: NodeId, report: Result<NodeReport, PeerError>) {
        for replica in report.iter().flat_map(|report| &report.replicas) {
            if let Some(led) = &replica.led {
                self.record_load(now, replica.group, node, led);
            }
        }
        let known = self.nodes.get(&node);
        let is_same = known.is_some_and(|known| known.report.is_ok() == report.is_ok());
        let since = known.filter(|_| is_same).map_or(now, |known| known.since);
        self.nodes.insert(node, ObservedNode { since, report });
    }

    fn record_load(&mut self, now: Instant, group: GroupId, leader: NodeId, report: &LeaderReport) {
        let Some(known) = self.groups.get_mut(&group) else {
            self.groups.insert(group, ObservedGroup::new(now, leader, report));
            return;
        };
        // A new or restarted leader counts anew, but the clients are the same.
        if known.leader == leader && report.writes >= known.report.writes {
            let ms = u64::try_from(now.since(known.at).as_millis()).unwrap_or(u64::MAX).max(1);
            let writes = report.writes - known.report.writes;
            let reads = report.reads.saturating_sub(known.report.reads);
            let cost = (writes * WRITE_COST_US + reads * READ_COST_US).saturating_mul(1_000) / ms;
            known.load = smoothed(known.load, cost);
            let mut own = writes;
            let mut by_node: BTreeMap<NodeId, u64> = BTreeMap::new();
            for (node, count) in &report.forwarded {
                let before = known.report.forwarded.get(node).copied().unwrap_or(0);
                let forwarded = count.saturating_sub(before);
                own = own.saturating_sub(forwarded);
                by_node.insert(*node, forwarded);
            }
            by_node.insert(leader, own);
            for node in by_node.keys() {
                known.writers.entry(*node).or_default();
            }
            for (node, rate) in &mut known.writers {
                let writes = by_node.get(node).copied().unwrap_or(0);
                *rate = smoothed(*rate, writes.saturating_mul(1_000_000) / ms);
            }
        }
        (known.leader, known.at, known.report) = (leader, now, report.clone());
    }

    /// Returns the last report of a node, if it answers.
    pub(super) fn report(&self, node: NodeId) -> Option<&NodeReport> {
        self.nodes.get(&node)?.report.as_ref().ok()
    }

    /// Returns the newest catalog format that all nodes that answer know.
    pub(super) fn common_format(&self) -> u64 {
        let formats = self.nodes.values().filter_map(|node| known_format(&node.report));
        formats.fold(CATALOG_FORMAT, u64::min)
    }

    /// Returns what the change of the catalog to a format waits for.
    pub(super) fn pending_upgrade(&self, nodes: &[NodeId], format: u64) -> PendingUpgrade {
        let is_older = |report| known_format(report).is_some_and(|known| known < format);
        let mut pending = PendingUpgrade::default();
        let mut reports = Vec::new();
        for &node in nodes {
            match self.nodes.get(&node).map(|node| &node.report) {
                Some(report) if is_older(report) => pending.older.push(node),
                Some(Ok(report)) => reports.push((node, report)),
                Some(Err(_)) | None => pending.silent.push(node),
            }
        }
        let holds_back = reports.iter().filter(|(_, report)| report.finalize_after_ms.is_none());
        pending.held_back_by = holds_back.map(|(node, _)| *node).collect();
        if pending.obstacle(&[]).is_none() && pending.held_back_by.is_empty() {
            let after = reports.iter().filter_map(|(_, report)| report.finalize_after_ms).max();
            let uptime = reports.iter().map(|(_, report)| report.uptime_ms).min();
            pending.ms_left = after.zip(uptime).map(|(after, up)| after.saturating_sub(up));
        }
        pending
    }

    /// Returns the facts for the planner.
    pub(super) fn facts(&self, now: Instant) -> ClusterFacts {
        let ms = |since: Instant| u64::try_from(now.since(since).as_millis()).unwrap_or(u64::MAX);
        let nodes = self.nodes.iter().map(|(node, observed)| {
            let facts = match &observed.report {
                Ok(report) => NodeFacts {
                    // A node that has just answered is not silent.
                    stable_ms: if report.is_disk_in_trouble {
                        0
                    } else {
                        ms(observed.since).max(1)
                    },
                    silent_ms: 0,
                    free_bytes: report.free_bytes,
                    has_handed_over: report.has_handed_over,
                },
                Err(_) => {
                    NodeFacts { silent_ms: ms(observed.since).max(1), ..NodeFacts::default() }
                }
            };
            (*node, facts)
        });
        let mut groups: BTreeMap<GroupId, GroupFacts> = BTreeMap::new();
        let reports = self.nodes.values().filter_map(|node| node.report.as_ref().ok());
        let diverged =
            reports.clone().flat_map(|report| &report.later.diverged).copied().collect_btree();
        let unwanted_parents =
            reports.clone().filter_map(|it| it.later.unwanted_parent).collect_btree();
        let is_scarce = |node: &NodeId| {
            self.report(*node).is_some_and(|it| it.later.pressure >= DiskPressure::Scarce)
        };
        let scarce_disks = self.nodes.keys().copied().filter(is_scarce).collect_btree();
        let mut history_bytes: BTreeMap<GroupId, u64> = BTreeMap::new();
        for (group, bytes) in reports.clone().flat_map(|report| &report.later.history_bytes) {
            let most = history_bytes.entry(*group).or_default();
            *most = (*most).max(*bytes);
        }
        for replica in reports.flat_map(|report| &report.replicas) {
            // A replica that is still being made is smaller than the others.
            let facts = groups.entry(replica.group).or_default();
            facts.bytes = facts.bytes.max(replica.bytes);
        }
        for (group, observed) in &self.groups {
            groups.entry(*group).or_default().load = observed.load;
        }
        let writers =
            self.groups.iter().map(|(group, observations)| (*group, observations.writers.clone()));
        ClusterFacts {
            nodes: nodes.collect_btree(),
            groups,
            writers: writers.collect_btree(),
            diverged,
            unwanted_parents,
            scarce_disks,
            history_bytes,
        }
    }
}

/// Returns the newest catalog format that a node knows, if it has answered.
fn known_format(report: &Result<NodeReport, PeerError>) -> Option<u64> {
    match report {
        Ok(report) => Some(report.format),
        // Release 0.1.0 does not know the request.
        Err(PeerError::Refused { reason }) if reason == UNKNOWN_CHANNEL => Some(1),
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::membership::node_report::ReplicaReport;
    use tetrarch_placement::NodeAttributes;

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    fn report(led: Option<u64>) -> Result<NodeReport, PeerError> {
        let forwarded = BTreeMap::from([(NodeId(3), led.unwrap_or(0) * 3 / 4)]);
        let led = led.map(|writes| LeaderReport { writes, reads: 0, forwarded });
        Ok(NodeReport {
            attributes: NodeAttributes::default(),
            free_bytes: 7,
            is_disk_in_trouble: false,
            has_handed_over: true,
            replicas: vec![ReplicaReport { group: GroupId(1), bytes: 5, led }],
            format: CATALOG_FORMAT,
            uptime_ms: 0,
            finalize_after_ms: None,
            later: node_report::LaterFields::default(),
        })
    }

    fn older() -> Result<NodeReport, PeerError> {
        Err(PeerError::Refused { reason: UNKNOWN_CHANNEL.to_owned() })
    }

    fn silent() -> Result<NodeReport, PeerError> {
        Err(PeerError::NotSent { reason: "no connection".to_owned() })
    }

    #[test]
    fn node_stability_counts_from_last_change() {
        let mut observations = Observations::default();
        let facts =
            |observations: &Observations, now| observations.facts(at(now)).nodes[&NodeId(1)];
        for second in 1..=3 {
            observations.record(at(second), NodeId(1), report(None));
        }
        assert_eq!(
            (facts(&observations, 4).stable_ms, facts(&observations, 4).silent_ms),
            (3_000, 0)
        );
        observations.record(at(5), NodeId(1), silent());
        observations.record(at(6), NodeId(1), silent());
        assert_eq!(
            (facts(&observations, 9).stable_ms, facts(&observations, 9).silent_ms),
            (0, 4_000)
        );
    }

    #[test]
    fn removed_node_no_longer_counts() {
        let mut observations = Observations::default();
        observations.record_all(at(1), vec![(NodeId(1), report(None)), (NodeId(2), older())]);
        assert_eq!(observations.common_format(), 1);
        observations.record_all(at(2), vec![(NodeId(1), report(None))]);
        assert_eq!(observations.common_format(), CATALOG_FORMAT);
        assert!(!observations.facts(at(2)).nodes.contains_key(&NodeId(2)));
    }

    #[test]
    fn common_format_is_that_of_the_oldest_node() {
        let second = || report(None).map(|report| NodeReport { format: 2, ..report });
        for (other, format) in [(silent(), CATALOG_FORMAT), (second(), 2), (older(), 1)] {
            let mut observations = Observations::default();
            observations.record_all(at(1), vec![(NodeId(1), report(None)), (NodeId(2), other)]);
            assert_eq!(observations.common_format(), format);
        }
    }

    #[test]
    fn upgrade_waits_for_all_nodes_then_its_time() {
        let nodes = [1, 2, 3].map(NodeId);
        let mut observations = Observations::default();
        let has_run = |uptime_ms, finalize_after_ms| {
            report(None).map(|report| NodeReport { uptime_ms, finalize_after_ms, ..report })
        };
        let obstacle = |observations: &Observations, without: &[NodeId]| {
            observations
                .pending_upgrade(&nodes, CATALOG_FORMAT)
                .obstacle(without)
                .unwrap_or_default()
        };

        observations.record(at(1), NodeId(1), has_run(500, Some(1_000)));
        observations.record(at(1), NodeId(2), older());
        let waits = obstacle(&observations, &[]);
        assert!(waits.contains("node 2 runs an older") && waits.contains("node 3 does"), "{waits}");
        let outdated = report(None).map(|report| NodeReport { format: 1, ..report });
        observations.record(at(2), NodeId(2), outdated);
        observations.record(at(2), NodeId(3), older());
        let waits = obstacle(&observations, &[NodeId(3)]);
        assert!(waits.contains("nodes 2, 3 run an older release"), "{waits}");

        observations.record(at(3), NodeId(2), has_run(300, Some(2_000)));
        observations.record(at(3), NodeId(3), silent());
        assert_eq!(obstacle(&observations, &[NodeId(3)]), "", "node 3 is gone for good");
        assert_eq!(
            observations.pending_upgrade(&nodes, CATALOG_FORMAT).ms_left,
            None,
            "node 3 has not answered"
        );
        let time_left = |observations: &Observations| {
            let pending = observations.pending_upgrade(&nodes, CATALOG_FORMAT);
            (pending.ms_left, pending.held_back_by)
        };
        observations.record(at(4), NodeId(3), has_run(9_000, None));
        assert_eq!(time_left(&observations), (None, vec![NodeId(3)]));
        observations.record(at(4), NodeId(3), has_run(9_000, Some(1)));
        assert_eq!(time_left(&observations), (Some(1_700), Vec::new()));
        observations.record(at(4), NodeId(2), has_run(2_300, Some(2_000)));
        observations.record(at(4), NodeId(1), has_run(2_500, Some(1_000)));
        assert_eq!(time_left(&observations), (Some(0), Vec::new()));
    }

    #[test]
    fn load_decays_under_a_leader_that_has_counted_nothing() {
        let mut observations = Observations::default();
        for second in 0..10 {
            observations.record(at(second), NodeId(1), report(Some(second * 1_000)));
        }
        assert!(observations.facts(at(10)).load(GroupId(1)) > 0);
        let mut idle = report(Some(0));
        idle.as_mut().unwrap().replicas[0].led = Some(LeaderReport::default());
        for second in 10..100 {
            observations.record(at(second), NodeId(2), idle.clone());
        }
        assert_eq!(observations.facts(at(100)).load(GroupId(1)), 0);
    }

    #[test]
    fn group_load_survives_leader_change() {
        let mut observations = Observations::default();
        for second in 0..60 {
            observations.record(at(second), NodeId(1), report(Some((second + 1) * 1_000)));
        }
        let load = observations.facts(at(60)).groups[&GroupId(1)].load;
        assert!((35_000..=40_000).contains(&load), "1,000 writes a second: {load}");
        let writers = &observations.facts(at(60)).writers[&GroupId(1)];
        assert!(writers[&NodeId(3)] > 2 * writers[&NodeId(1)], "three quarters: {writers:?}");
        observations.record(at(60), NodeId(2), report(Some(60_000)));
        assert_eq!(observations.facts(at(60)).groups[&GroupId(1)].load, load);
    }
}
