//! The readiness of a node: what it can serve at this moment, and what prevents the rest.
//!
//! Promises: sends no requests, and never waits. A node that holds no replica of a group serves it
//! through the nodes that do, so it is ready only as long as it reaches most of them. Relies on the
//! consensus module for leaders and the age of their confirmation, and on the transport for the
//! connected nodes.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::READY_AGE_MAX;
use tetrarch_consensus::divergence::Finding;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::weakest_voters;

use super::routing::route::RoutingTable;
use super::{Coordinator, Service};

/// The kinds of requests that a node can serve.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    /// All keys, except those of eventual namespaces that delayed or broken links have not brought yet.
    /// That may last without end, and must not take the node out of service.
    pub overall: bool,
    /// Linearizable reads and writes of all keys.
    pub linearizable: bool,
    /// Stale reads of all keys.
    pub stale: bool,
    /// Eventual namespaces.
    pub eventual: bool,
    /// The reasons why the node does not serve the rest; empty when it serves everything.
    pub obstacles: Vec<String>,
}

impl Service {
    /// Returns what this node can serve at this moment.
    pub fn readiness(&self) -> Readiness {
        let coordinator = &*self.coordinator;
        let mut obstacles = Vec::new();
        if coordinator.env.tasks.are_waits_ended() {
            obstacles.push("the node is stopping".to_owned());
        }
        obstacles.extend((coordinator.health)());
        let mut is_healthy = obstacles.is_empty();
        obstacles.extend(coordinator.env.tasks.progress().text());
        let Some(routes) = coordinator.routing_table() else {
            if obstacles.is_empty() {
                obstacles.push("no catalog is known yet".to_owned());
            }
            return Readiness { obstacles, ..Readiness::default() };
        };
        if coordinator.access_changes.has_token_file() && !routes.catalog.access.is_required {
            // Until then the node refuses every client.
            obstacles.push("the cluster does not require tokens yet (admin-token-file)".to_owned());
            is_healthy = false;
        }
        let groups = coordinator.reachable(&routes);
        let named = |groups: &[GroupId]| {
            let names: Vec<String> = groups.iter().map(ToString::to_string).collect();
            names.join(", ")
        };
        if !groups.without_majority.is_empty() {
            let (without_majority, silent) =
                (named(&groups.without_majority), groups.silent.iter().collect::<Vec<_>>());
            let cause = coordinator.describe_unreachable(&silent);
            obstacles.push(format!("groups without a majority: {without_majority}; {cause}"));
        }
        if !groups.leaderless.is_empty() {
            obstacles
                .push(format!("groups without a confirmed leader: {}", named(&groups.leaderless)));
        }
        if !groups.unreachable.is_empty() {
            let unreachable = named(&groups.unreachable);
            obstacles.push(format!("groups with too few reachable nodes: {unreachable}"));
        }
        let linearizable = obstacles.is_empty();
        let of_shards = coordinator.shards.obstacle();
        let eventual = is_healthy && of_shards.is_none();
        obstacles.extend(of_shards);
        let stale = is_healthy && !groups.any_unreadable;
        let overall = linearizable && (eventual || coordinator.shards.waits_for_links());
        Readiness { overall, linearizable, stale, eventual, obstacles }
    }
}

/// The groups that this node cannot serve.
#[derive(Default)]
struct Unserved {
    /// Groups with a replica on this node that reach too few of the others for a majority.
    without_majority: Vec<GroupId>,
    /// The unreachable nodes of those groups.
    silent: BTreeSet<NodeId>,
    /// Groups with a replica on this node and a majority, but no leader that a quorum has
    /// confirmed.
    leaderless: Vec<GroupId>,
    /// Groups without a replica on this node that have too few reachable nodes.
    unreachable: Vec<GroupId>,
    /// Whether a group has no readable replica, here or on a reachable node.
    any_unreadable: bool,
}

impl Coordinator {
    fn reachable(&self, routes: &RoutingTable) -> Unserved {
        let findings = self.groups.findings();
        let is_quarantined = |group| findings.get(&group).is_some_and(Finding::is_quarantine);
        let statuses = self.groups.statuses();
        let hosted: BTreeSet<GroupId> = statuses.iter().map(|status| status.group).collect();
        // A leader that is only remembered from before a restart may lead no more: the local groups
        // must have received a leader that a quorum has confirmed since.
        let led: BTreeMap<GroupId, NodeId> = statuses
            .iter()
            .filter_map(|status| Some((status.group, status.leader?)))
            .filter(|(group, _)| {
                self.groups.staleness(*group).is_some_and(|age| age <= READY_AGE_MAX)
            })
            .collect();
        let mut unserved = Unserved::default();
        for (group, entry) in &routes.catalog.groups {
            let is_reached = |node: &&NodeId| self.transport.is_connected(**node);
            let others = entry.replicas.iter().filter(|node| **node != self.node);
            let (here, silent): (Vec<&NodeId>, Vec<&NodeId>) = others.partition(is_reached);
            let reached = here.len();
            unserved.any_unreadable |= reached == 0 && !hosted.contains(group);
            if entry.replicas.contains(&self.node) && !is_quarantined(*group) {
                // A reachable leader may reach nodes that this node does not.
                let leader = led.get(group);
                let is_led_elsewhere =
                    leader.is_some_and(|leader| *leader != self.node && is_reached(&leader));
                if (reached + 1) * 2 <= entry.replicas.len() && !is_led_elsewhere {
                    unserved.without_majority.push(*group);
                    unserved.silent.extend(silent);
                } else if leader.is_none() {
                    // A joint change needs a majority of voters that the catalog does not record yet.
                    let sets = self.known_voter_sets(&routes.catalog, *group).unwrap_or_default();
                    let runs = |node| node == self.node || self.transport.is_connected(node);
                    let (voters, running) = weakest_voters(&sets, runs);
                    if running * 2 <= voters.len() {
                        unserved.without_majority.push(*group);
                        unserved.silent.extend(voters.iter().filter(|node| !runs(**node)));
                    } else {
                        unserved.leaderless.push(*group);
                    }
                }
            } else if reached * 2 <= entry.replicas.len() {
                unserved.unreachable.push(*group);
            }
        }
        unserved
    }
}
