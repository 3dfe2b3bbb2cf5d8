//! The readiness of a node: what it can serve at this moment, and what prevents the rest.
//!
//! A load balancer asks whether clients would be better served at another node. A group that no node can serve is no
//! such case: if it made all nodes unready, the keys that work would be down too. A rolling restart asks whether the
//! node serves everything again, so a node that has not been ready yet needs all groups.
//!
//! Promises: sends no requests, and never waits. Relies on the consensus module for leaders, the age of their
//! confirmation and the fitness of this node, and on the transport for the connected nodes.

use std::collections::{BTreeMap, BTreeSet};

use super::health;
use crate::Admin;
use crate::limits::{READY_AGE_MAX, READY_CHECK_EVERY, READY_SLOW_GRACE};
use tetrarch_consensus::divergence::Finding;
use tetrarch_consensus::fitness::Symptom;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::Suspicion;
use tetrarch_placement::weakest_voters;
use tetrarch_runtime::{CollectBTree, Instant, boxed};
use tetrarch_service::routing::route::RoutingTable;

/// The kinds of requests that a node can serve.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    /// Whether clients should use this node. Keys of eventual namespaces that delayed or broken links have not brought
    /// yet do not count: that may last without end.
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

impl Admin {
    /// Returns when the node has been ready for the first time, so that this is known also if no client has asked.
    #[boxed]
    pub async fn wait_until_ready(self) {
        while self.state.first_ready.get().is_none() {
            tokio::time::sleep(READY_CHECK_EVERY).await;
            self.readiness();
        }
    }

    /// Returns what this node can serve at this moment.
    pub fn readiness(&self) -> Readiness {
        let coordinator = &*self.coordinator;
        let mut obstacles = Vec::new();
        if coordinator.env.tasks.are_waits_ended() {
            obstacles.push("the node is stopping".to_owned());
        }
        obstacles.extend((self.state.health)());
        let mut is_healthy = obstacles.is_empty();
        obstacles.extend(coordinator.env.tasks.progress().text());
        let Some(routes) = coordinator.routing_table() else {
            if obstacles.is_empty() {
                obstacles.push("no catalog is known yet".to_owned());
            }
            return Readiness { obstacles, ..Readiness::default() };
        };
        if self.state.access_changes.has_token_file() && !routes.catalog.access.is_required {
            // Until then the node refuses every client.
            obstacles.push("the cluster does not require tokens yet (admin-token-file)".to_owned());
            is_healthy = false;
        }
        let (is_running, groups) = (obstacles.is_empty(), self.reachable(&routes));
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
        let has_shards = eventual || coordinator.shards.waits_for_links();
        let is_whole = linearizable && has_shards;
        if is_whole {
            self.state.first_ready.get_or_init(|| coordinator.env.clock.now());
        }
        let was_ready = self.state.first_ready.get().is_some();
        let sickness = self.own_sickness();
        obstacles.extend(sickness.map(|it| format!("this node {}", health::sick::predicate(it))));
        let is_worse = sickness.is_some() || groups.is_own_fault(routes.catalog.groups.len());
        let overall = was_ready && is_running && has_shards && !is_worse;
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
    /// How many of those have a confirmed leader, behind which the replica here has fallen.
    behind: usize,
    /// How many of those had a confirmed leader a moment ago, as during a transfer of the leadership.
    electing: usize,
    /// The number of groups with a replica on this node.
    held: usize,
    /// Groups without a replica on this node that have too few reachable nodes.
    unreachable: Vec<GroupId>,
    /// Whether a group has no readable replica, here or on a reachable node.
    any_unreadable: bool,
}

impl Unserved {
    /// Returns whether the node serves none of so many groups, or lags in most of its own.
    const fn is_own_fault(&self, groups: usize) -> bool {
        let leaderless = self.leaderless.len() - self.electing;
        self.without_majority.len() + leaderless + self.unreachable.len() >= groups
            || self.behind * 2 > self.held
    }
}

impl Admin {
    /// Returns why the clients of this node would be better served at another one.
    fn own_sickness(&self) -> Option<Symptom> {
        let own = self
            .coordinator
            .groups
            .assessment()
            .borrow()
            .nodes
            .get(&self.coordinator.node)
            .copied();
        // If all missing nodes refuse connections, no majority is left elsewhere either.
        let is_down = |why: &Suspicion| matches!(why, Suspicion::Dead | Suspicion::Stopped);
        let are_others_down = self.coordinator.transport.suspects().borrow().values().all(is_down);
        let has_settled =
            |at: &Instant| self.coordinator.env.clock.now().since(*at) >= READY_SLOW_GRACE;
        let counts = |symptom: &Symptom| match symptom {
            Symptom::Absent => !are_others_down,
            Symptom::SlowLink | Symptom::CpuStarved => {
                self.state.first_ready.get().is_some_and(has_settled)
            }
            _ => symptom.is_unfit(),
        };
        own.map(|it| it.symptom).filter(counts)
    }

    fn reachable(&self, routes: &RoutingTable) -> Unserved {
        let findings = self.coordinator.groups.findings();
        let is_quarantined = |group| findings.get(&group).is_some_and(Finding::is_quarantine);
        let statuses = self.coordinator.groups.statuses();
        let hosted: BTreeSet<GroupId> = statuses.iter().map(|status| status.group).collect_btree();
        // A leader that is only remembered from before a restart may lead no more: the local groups
        // must have received a leader that a quorum has confirmed since.
        let led: BTreeMap<GroupId, NodeId> = statuses
            .iter()
            .filter_map(|status| Some((status.group, status.leader?)))
            .filter(|(group, _)| {
                self.coordinator.groups.staleness(*group).is_some_and(|age| age <= READY_AGE_MAX)
            })
            .collect_btree();
        let mut unserved = Unserved::default();
        for (group, entry) in &routes.catalog.groups {
            let is_reached = |node: &&NodeId| self.coordinator.transport.is_connected(**node);
            let others = entry.replicas.iter().filter(|node| **node != self.coordinator.node);
            let (here, silent): (Vec<&NodeId>, Vec<&NodeId>) = others.partition(is_reached);
            let reached = here.len();
            unserved.any_unreadable |= reached == 0 && !hosted.contains(group);
            if entry.replicas.contains(&self.coordinator.node) && !is_quarantined(*group) {
                unserved.held += 1;
                // A reachable leader may reach nodes that this node does not.
                let leader = led.get(group);
                let is_led_elsewhere = leader
                    .is_some_and(|leader| *leader != self.coordinator.node && is_reached(&leader));
                if (reached + 1) * 2 <= entry.replicas.len() && !is_led_elsewhere {
                    unserved.without_majority.push(*group);
                    unserved.silent.extend(silent);
                } else if leader.is_none() {
                    // A joint change needs a majority of voters that the catalog does not record yet.
                    let sets = self
                        .coordinator
                        .known_voter_sets(&routes.catalog, *group)
                        .unwrap_or_default();
                    let runs = |node| {
                        node == self.coordinator.node
                            || self.coordinator.transport.is_connected(node)
                    };
                    let (voters, running) = weakest_voters(&sets, runs);
                    if running * 2 <= voters.len() {
                        unserved.without_majority.push(*group);
                        unserved.silent.extend(voters.iter().filter(|node| !runs(**node)));
                    } else {
                        unserved.leaderless.push(*group);
                        let age = self.coordinator.groups.confirmation_age(*group);
                        let is_confirmed = age.is_some_and(|age| age <= READY_AGE_MAX / 2);
                        let is_stale = self
                            .coordinator
                            .groups
                            .staleness(*group)
                            .is_none_or(|it| it > READY_AGE_MAX);
                        unserved.behind += usize::from(is_confirmed && is_stale);
                        unserved.electing += usize::from(is_confirmed && !is_stale);
                    }
                }
            } else if reached * 2 <= entry.replicas.len() {
                unserved.unreachable.push(*group);
            }
        }
        unserved
    }
}
