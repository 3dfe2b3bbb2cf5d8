//! The readiness of a node: what it can serve at this moment, and what prevents the rest.
//!
//! A load balancer asks whether clients would be better served at another node. A group that no node can serve is no
//! such case: if it made all nodes unready, the keys that work would be down too. A rolling restart asks whether the
//! node serves everything again, so a node that has not been ready yet needs all groups.
//!
//! A *home*, a namespace with a Raft group of its own in one zone, is down whenever that zone is. So a starting node
//! waits only for the homes in which it votes. A client that needs another home asks for the readiness of that
//! namespace.
//!
//! An *obstacle* is a reason, as text, why the node cannot serve something. The *catalog* is the replicated description
//! of the cluster. A *shard* is this node's copy of an eventually consistent namespace. A node is *sick* if it runs but
//! is degraded, for example by a slow link.
//!
//! Promises: sends no requests, and never waits. Relies on the consensus module for leaders, the age of their
//! confirmation and the fitness of this node, and on the transport for the connected nodes.

use std::collections::BTreeSet;

use super::health;
use crate::Admin;
use crate::limits::{READY_AGE_MAX, READY_CHECK_EVERY, READY_CONNECT_MAX, READY_SLOW_GRACE};
use tetrarch_consensus::divergence::Finding;
use tetrarch_consensus::fitness::Symptom;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::Suspicion;
use tetrarch_placement::waits::listed;
use tetrarch_placement::{Catalog, Home, Mode, NamespaceEntry, weakest_voters};
use tetrarch_runtime::{Instant, boxed};

const NO_CATALOG: &str = "no catalog is known yet";

/// The kinds of requests that a node can serve.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readiness {
    /// Whether clients should use this node. Keys of eventual namespaces that delayed or broken links have not brought
    /// yet do not count: that may last without end.
    pub overall: bool,
    /// Linearizable reads and writes of all keys outside homes.
    pub linearizable: bool,
    /// Stale reads of those keys.
    pub stale: bool,
    /// Eventual namespaces.
    pub eventual: bool,
    /// The reasons why the node does not serve the rest; empty when it serves everything.
    pub obstacles: Vec<String>,
}

impl Admin {
    /// Polls the readiness until the node is ready for the first time, so that this is recorded even if no client asks.
    #[boxed]
    pub async fn wait_until_ready(self) {
        while self.state.first_ready.get().is_none() {
            tokio::time::sleep(READY_CHECK_EVERY).await;
            self.readiness();
        }
    }

    /// Returns what this node can serve at this moment.
    pub fn readiness(&self) -> Readiness {
        if let Some(refusal) = self.gate_refusal() {
            return Readiness { obstacles: vec![refusal], ..Readiness::default() };
        }
        let coordinator = &*self.coordinator;
        let catalog = self.service.catalog();
        let mut obstacles = self.own_obstacles(catalog.as_deref());
        let is_healthy = obstacles.is_empty();
        obstacles.extend(coordinator.env.tasks.progress().text());
        let Some(catalog) = catalog else {
            if obstacles.is_empty() {
                obstacles.push(NO_CATALOG.to_owned());
            }
            return Readiness { obstacles, ..Readiness::default() };
        };
        let is_running = obstacles.is_empty();
        let is_common = |group: &GroupId| catalog.home_of_group(*group).is_none();
        let common: Vec<GroupId> = catalog.groups.keys().copied().filter(is_common).collect();
        let groups = self.unserved(&catalog, &common);
        obstacles.extend(groups.describe(|silent| coordinator.describe_unreachable(silent)));
        let linearizable = obstacles.is_empty();
        let shard_obstacle =
            coordinator.shards.obstacle().or_else(|| self.unopened_shards(&catalog));
        let eventual = is_healthy && shard_obstacle.is_none();
        obstacles.extend(shard_obstacle);
        let homes = self.unserved(&catalog, &home_groups(&catalog));
        if homes.groups().next().is_some() {
            obstacles
                .push(format!("homes that are not served: {}", listed("group", homes.groups())));
        }
        let stale = is_healthy && !groups.any_unreadable;
        let has_shards = eventual || coordinator.shards.waits_for_links();
        if linearizable && has_shards && !self.awaits(&homes) {
            self.state.first_ready.get_or_init(|| coordinator.env.clock.now());
        }
        let was_ready = self.state.first_ready.get().is_some();
        let sickness = self.own_sickness();
        obstacles.extend(sickness.map(|why| format!("this node {}", health::sick::predicate(why))));
        let is_worse = sickness.is_some() || groups.is_own_fault(common.len());
        let overall = was_ready && is_running && has_shards && !is_worse;
        Readiness { overall, linearizable, stale, eventual, obstacles }
    }

    /// Returns why this node cannot serve the writes and the linearizable reads of a namespace; nothing if it can. The
    /// texts name no namespace. A sickness does not count, since it is judged by nodes that the namespace may not need.
    ///
    /// `may_know` says whether the client may learn that the namespace does not exist. If not, an unknown name gets the
    /// answer for a namespace whose keys are spread over all groups outside homes.
    pub fn namespace_obstacles(&self, name: &str, may_know: bool) -> Vec<String> {
        if let Some(refusal) = self.gate_refusal() {
            return vec![refusal];
        }
        let coordinator = &*self.coordinator;
        let catalog = self.service.catalog();
        let mut obstacles = self.own_obstacles(catalog.as_deref());
        let Some(catalog) = catalog else {
            obstacles
                .push(coordinator.env.tasks.progress().text().unwrap_or(NO_CATALOG.to_owned()));
            return obstacles;
        };
        let groups = match catalog.namespace(name) {
            Some(entry) if entry.mode == Mode::Eventual => {
                obstacles.extend(self.shard_obstacle(entry));
                return obstacles;
            }
            Some(entry) => catalog.groups_of(entry),
            None if may_know => {
                obstacles
                    .push("this node knows no such namespace, or it is being restored".to_owned());
                return obstacles;
            }
            None => catalog.shared_groups(),
        };
        let is_home = groups.iter().any(|group| catalog.home_of_group(*group).is_some());
        let mut unserved = self.unserved(&catalog, &groups);
        if is_home {
            // Its voters may all be connected to this node, and yet have no quorum.
            let is_silent = |group: &&GroupId| {
                !unserved.contains(**group) && !self.has_confirmed_leader(**group)
            };
            let silent: Vec<GroupId> = groups.iter().filter(is_silent).copied().collect();
            unserved.leaderless.extend(silent);
        } else {
            // A home does not need the rest of the start, which waits for the system group.
            obstacles.extend(coordinator.env.tasks.progress().text());
        }
        obstacles.extend(unserved.describe(|silent| match is_home {
            true => coordinator.describe_unreachable_home(silent),
            false => coordinator.describe_unreachable(silent),
        }));
        obstacles.extend(self.lag_obstacle(&catalog, &groups));
        obstacles
    }

    /// Returns whether a quorum has lately confirmed a leader of a group, of which this node may have no replica.
    fn has_confirmed_leader(&self, group: GroupId) -> bool {
        self.coordinator.leader_confirmed_ago(group).is_some_and(|age| age <= READY_AGE_MAX)
    }

    /// Names those of these groups whose voter or read replica here is far behind. A learner that is being added does
    /// not count: the node forwards as it did before.
    fn lag_obstacle(&self, catalog: &Catalog, groups: &[GroupId]) -> Option<String> {
        let node = self.coordinator.node;
        let lags = self.coordinator.groups.lags(node);
        let is_behind = |group: &GroupId| {
            let votes =
                catalog.groups.get(group).is_some_and(|entry| entry.replicas.contains(&node));
            (votes || catalog.is_reader_of(*group, node))
                && lags.get(group).is_some_and(|lag| lag.cause.is_far_behind())
        };
        let behind: Vec<GroupId> = groups.iter().copied().filter(is_behind).collect();
        behind.first()?;
        Some(format!(
            "groups whose replica here has not caught up: {}; `tetrarch cluster health` says why",
            numbers(&behind)
        ))
    }

    /// Returns each home that is not deleted, and whether this node can serve it.
    pub fn served_homes(&self) -> Vec<(Home, bool)> {
        let Some(catalog) = self.service.catalog() else { return Vec::new() };
        let is_healthy = self.own_obstacles(Some(&catalog)).is_empty();
        let has_started = self.coordinator.env.tasks.progress().text().is_none();
        let unserved = self.unserved(&catalog, &home_groups(&catalog));
        let is_served = |group| {
            is_healthy
                && !unserved.contains(group)
                && (has_started || self.has_confirmed_leader(group))
        };
        catalog.live_homes().map(|home| (home.clone(), is_served(home.group))).collect()
    }

    /// Returns what keeps this node from serving anything.
    fn own_obstacles(&self, catalog: Option<&Catalog>) -> Vec<String> {
        let mut obstacles = Vec::new();
        if self.coordinator.env.tasks.are_waits_ended() {
            obstacles.push("the node is stopping".to_owned());
        }
        obstacles.extend((self.state.health)());
        let is_open = catalog.is_some_and(|catalog| !catalog.access.is_required);
        if is_open && self.state.access_changes.has_token_file() {
            // Until then the node refuses every client.
            obstacles.push("the cluster does not require tokens yet (admin-token-file)".to_owned());
        }
        obstacles
    }

    /// Says how many eventual namespaces a starting node has yet to open. One that is created later opens in a moment.
    fn unopened_shards(&self, catalog: &Catalog) -> Option<String> {
        if self.state.first_ready.get().is_some() {
            return None;
        }
        let eventual = catalog.entries().filter(|entry| entry.mode == Mode::Eventual);
        let left =
            eventual.filter(|entry| self.coordinator.shards.shard(entry.id).is_none()).count();
        (left > 0).then(|| format!("this node is opening its eventual namespaces: {left} left"))
    }

    fn shard_obstacle(&self, entry: &NamespaceEntry) -> Option<String> {
        let shards = &self.coordinator.shards;
        if shards.shard(entry.id).is_some_and(|shard| shard.replica_state().check_write().is_ok()) {
            return None;
        }
        Some(shards.obstacle().unwrap_or("this node has not received the namespace".to_owned()))
    }

    /// Returns whether a starting node has to wait for these homes: it votes in one that can be served.
    fn awaits(&self, homes: &Unserved) -> bool {
        let uptime = self.coordinator.env.clock.now().since(self.coordinator.started);
        let may_connect = uptime < READY_CONNECT_MAX && !homes.without_majority.is_empty();
        may_connect || !homes.leaderless.is_empty()
    }
}

/// Returns the groups of the homes that are not deleted.
pub(crate) fn home_groups(catalog: &Catalog) -> Vec<GroupId> {
    catalog.live_homes().map(|home| home.group).collect()
}

/// The groups that this node cannot serve.
#[derive(Default)]
pub(crate) struct Unserved {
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
    /// Groups that refuse the catalog of this node as too old.
    fenced: Vec<GroupId>,
    /// Whether a group has no readable replica, here or on a reachable node.
    any_unreadable: bool,
}

impl Unserved {
    fn groups(&self) -> impl Iterator<Item = &GroupId> {
        [&self.without_majority, &self.leaderless, &self.unreachable, &self.fenced]
            .into_iter()
            .flatten()
    }

    pub(crate) fn contains(&self, group: GroupId) -> bool {
        self.groups().any(|unserved| *unserved == group)
    }

    /// Returns a reason for each kind of group. `advise` says what to do about silent voters.
    fn describe(&self, advise: impl Fn(&[&NodeId]) -> String) -> Vec<String> {
        let mut reasons = Vec::new();
        if !self.without_majority.is_empty() {
            let advice = advise(&Vec::from_iter(&self.silent));
            let groups = numbers(&self.without_majority);
            reasons.push(format!("groups without a majority: {groups}; {advice}"));
        }
        if !self.leaderless.is_empty() {
            let groups = numbers(&self.leaderless);
            reasons.push(format!("groups without a confirmed leader: {groups}"));
        }
        if !self.unreachable.is_empty() {
            let groups = numbers(&self.unreachable);
            reasons.push(format!("groups with too few reachable nodes: {groups}"));
        }
        if !self.fenced.is_empty() {
            let groups = numbers(&self.fenced);
            reasons.push(format!("groups that need a newer catalog than this node has: {groups}"));
        }
        reasons
    }

    /// Returns whether the node serves none of the `groups` that were checked, or lags in most of those that it holds.
    /// A group that only changes its leader counts as served.
    const fn is_own_fault(&self, groups: usize) -> bool {
        let leaderless = self.leaderless.len() - self.electing;
        self.without_majority.len() + leaderless + self.unreachable.len() >= groups
            || self.behind * 2 > self.held
    }
}

fn numbers(groups: &[GroupId]) -> String {
    let numbers: Vec<String> = groups.iter().map(ToString::to_string).collect();
    numbers.join(", ")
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
        own.map(|diagnosis| diagnosis.symptom).filter(counts)
    }

    /// Returns those of these groups that this node cannot serve.
    pub(crate) fn unserved(&self, catalog: &Catalog, groups: &[GroupId]) -> Unserved {
        let findings = self.coordinator.groups.findings();
        let is_quarantined = |group| findings.get(&group).is_some_and(Finding::is_quarantine);
        let mut unserved = Unserved::default();
        for group in groups {
            let Some(entry) = catalog.groups.get(group) else { continue };
            let status = self.coordinator.groups.status(*group);
            let is_reached = |node: &&NodeId| self.coordinator.transport.is_connected(**node);
            let others = entry.replicas.iter().filter(|node| **node != self.coordinator.node);
            let (connected, silent): (Vec<&NodeId>, Vec<&NodeId>) = others.partition(is_reached);
            let reached = connected.len();
            unserved.any_unreadable |= reached == 0 && !self.coordinator.groups.hosts(*group);
            if entry.replicas.contains(&self.coordinator.node) && !is_quarantined(*group) {
                unserved.held += 1;
                // A leader that is only remembered from before a restart may lead no more: the replica
                // must have received a leader that a quorum has confirmed since.
                let staleness = self.coordinator.groups.staleness(*group);
                let is_stale = staleness.is_none_or(|age| age > READY_AGE_MAX);
                let leader = status.and_then(|status| status.leader).filter(|_| !is_stale);
                // A reachable leader may reach nodes that this node does not.
                let is_led_elsewhere = leader
                    .is_some_and(|leader| leader != self.coordinator.node && is_reached(&&leader));
                if (reached + 1) * 2 <= entry.replicas.len() && !is_led_elsewhere {
                    unserved.without_majority.push(*group);
                    unserved.silent.extend(silent);
                } else if leader.is_none() {
                    // A joint change needs a majority of voters that the catalog does not record yet.
                    let sets =
                        self.coordinator.known_voter_sets(catalog, *group).unwrap_or_default();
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
                        unserved.behind += usize::from(is_confirmed && is_stale);
                        unserved.electing += usize::from(is_confirmed && !is_stale);
                    }
                }
            } else if reached * 2 <= entry.replicas.len() {
                unserved.unreachable.push(*group);
            }
            if self.coordinator.min_epoch(*group) > catalog.epoch {
                unserved.fenced.push(*group);
            }
        }
        unserved
    }
}
