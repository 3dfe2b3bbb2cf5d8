//! Executes what the planner decides: adds, moves and removes replicas, and chooses leaders.
//!
//! ```text
//!   reports of all nodes -> facts -> plan -> catalog -> steps at the leaders of the groups -> catalog
//! ```
//!
//! The driver runs at the leader of the system group. Promises: each change is in the catalog before
//! its first step, and any later driver continues it. No group waits for another one.
//! Relies on: `placement::plan`, `replica_change`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;

use super::catalog_proposal::propose;
use super::finalization::{PendingUpgrade, present_nodes};
use super::node_report::{self, NodeReport};
use super::observations::Observations;
use super::placement_view::PlacementReport;
use super::replica_change::{self, MoveReply};
use crate::limits::{
    MOVE_REST, MOVE_STEP_MAX, MOVE_TICK, NODE_REPORT_REST, NODE_REPORT_TICK, PREFER_PAUSE,
};
use crate::raft::groups::Groups;
use crate::rpc_channels::REPLICA_CHANGE;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::{PeerError, Transport};
use tetrarch_placement::{
    Action, CATALOG_FORMAT, Catalog, CatalogCommand, NodeAttributes, NodeState, PlacementCommand,
    ReplicaChange, plan,
};
use tetrarch_runtime::{CollectBTree, Instant};

/// Runs on every node with a replica of the system group; acts only where that replica leads.
pub async fn drive(groups: Arc<Groups>) {
    let mut changes = groups.catalog();
    let mut driver = None;
    loop {
        let is_leading = groups.group(GroupId::SYSTEM).is_some_and(|group| group.is_leader());
        let catalog = changes.borrow_and_update().clone();
        let pause = if let Some(catalog) = catalog.filter(|_| is_leading) {
            let driver = driver.get_or_insert_with(|| Driver::new(Arc::clone(&groups)));
            driver.act(&catalog).await
        } else {
            if driver.take().is_some() {
                groups.placement_view().publish(None);
            }
            MOVE_TICK
        };
        let finished = async {
            match &mut driver {
                Some(driver) if !driver.running.is_empty() => driver.running.next().await,
                _ => std::future::pending().await,
            }
        };
        let finished = tokio::select! {
            finished = finished => finished,
            () = tokio::time::sleep(pause) => None,
            // A closed channel never completes this branch: the timer then sets the rate.
            Ok(()) = changes.changed() => None,
        };
        if let (Some(driver), Some(finished)) = (&mut driver, finished) {
            driver.end(finished).await;
        }
    }
}

/// A task that has finished.
enum Finished {
    Reports(Vec<(NodeId, Result<NodeReport, PeerError>)>),
    Step { group: GroupId, change: ReplicaChange, asked: Option<NodeId>, reply: MoveReply },
}

/// A planned change that is being executed.
#[derive(Debug)]
struct RunningChange {
    since: Instant,
    /// When the next step may be requested.
    next: Instant,
    is_asking: bool,
    hint: Option<NodeId>,
    step: String,
}

/// The state of the driver while this node leads the system group.
struct Driver {
    groups: Arc<Groups>,
    observations: Observations,
    asked_at: Option<Instant>,
    is_asking: bool,
    /// The epoch of the catalog from which the last plan was made; `None` if the facts have changed
    /// since.
    planned_epoch: Option<u64>,
    preferred_at: Option<Instant>,
    changes: BTreeMap<GroupId, RunningChange>,
    running: FuturesUnordered<BoxFuture<'static, Finished>>,
    /// The nodes that want to be readers and must vote, of which the log has warned.
    needed_voters: BTreeSet<NodeId>,
    change_ms: u64,
}

impl Driver {
    fn new(groups: Arc<Groups>) -> Self {
        Self {
            groups,
            observations: Observations::default(),
            asked_at: None,
            is_asking: false,
            planned_epoch: None,
            preferred_at: None,
            changes: BTreeMap::new(),
            running: FuturesUnordered::new(),
            needed_voters: BTreeSet::new(),
            change_ms: 0,
        }
    }

    fn now(&self) -> Instant {
        self.groups.env().clock.now()
    }

    /// Does what can be done now; returns when to look again.
    async fn act(&mut self, catalog: &Arc<Catalog>) -> Duration {
        self.request_reports(catalog);
        if self.pending_upgrade(catalog).is_some_and(|pending| pending.ms_left == Some(0)) {
            tracing::info!(format = CATALOG_FORMAT, "all nodes run the new release: finalizing");
            propose(&self.groups, &CatalogCommand::Finalize { format: CATALOG_FORMAT }).await;
        }
        if self.planned_epoch != Some(catalog.epoch) {
            self.planned_epoch = Some(catalog.epoch);
            self.execute_plan(catalog).await;
        }
        self.request_steps(catalog);
        self.publish(catalog);
        let is_changing = catalog.placement.as_ref().is_some_and(|p| !p.changes.is_empty());
        if is_changing { MOVE_TICK } else { MOVE_REST }
    }

    /// Returns what the upgrade waits for, if one is not finalized.
    fn pending_upgrade(&self, catalog: &Catalog) -> Option<PendingUpgrade> {
        (catalog.format() < CATALOG_FORMAT)
            .then(|| self.observations.pending_upgrade(&present_nodes(catalog), CATALOG_FORMAT))
    }

    /// Requests the reports of all nodes if the last ones are old.
    fn request_reports(&mut self, catalog: &Catalog) {
        let now = self.now();
        let is_moving = catalog.placement.as_ref().is_some_and(|p| !p.changes.is_empty())
            || catalog.present_nodes().any(|(_, entry)| entry.state != NodeState::Active);
        let every = if is_moving { NODE_REPORT_TICK } else { NODE_REPORT_REST };
        if self.is_asking || self.asked_at.is_some_and(|asked| now.since(asked) < every) {
            return;
        }
        (self.is_asking, self.asked_at) = (true, Some(now));
        let groups = Arc::clone(&self.groups);
        let nodes = present_nodes(catalog);
        self.running.push(Box::pin(async move {
            Finished::Reports(node_report::ask_all(&groups, nodes).await)
        }));
    }

    /// Records a zone or role that a node reports and the catalog lacks; returns whether it did.
    async fn describe_nodes(&mut self, catalog: &Catalog) -> bool {
        for (node, entry) in catalog.present_nodes() {
            let known = NodeAttributes {
                zone: catalog.zone(node).to_owned(),
                is_reader: catalog.is_reader(node),
            };
            let is_staying = matches!(entry.state, NodeState::Active | NodeState::Joining);
            let report = self.observations.report(node);
            let Some(report) = report.filter(|r| is_staying && r.attributes != known) else {
                self.needed_voters.remove(&node);
                continue;
            };
            let attributes = catalog.recordable_attributes(node, &report.attributes);
            if attributes != report.attributes && self.needed_voters.insert(node) {
                tracing::warn!(
                    %node,
                    "the node runs with --reader, but keeps its votes, since too few other nodes \
                     vote; add a node, or restart it without --reader"
                );
            }
            let is_new = attributes != known;
            let describe = PlacementCommand::DescribeNode { node, attributes };
            if is_new && propose_placement(&self.groups, describe).await {
                return true;
            }
        }
        false
    }

    /// Plans, and records the plan in the catalog.
    async fn execute_plan(&mut self, catalog: &Catalog) {
        let now = self.now();
        if self.describe_nodes(catalog).await {
            // The plan would be made from what is no longer true.
            return;
        }
        let facts = self.observations.facts(now);
        for action in plan(catalog, &facts) {
            if matches!(action, Action::Prefer { .. }) {
                if self.preferred_at.is_some_and(|at| now.since(at) < PREFER_PAUSE) {
                    continue;
                }
                self.preferred_at = Some(now);
            }
            if let Action::FinishRemoval { node } = action
                && !catalog.needs_no_handover(node, &facts)
                && !confirms_handover(&self.groups, catalog, node).await
            {
                continue;
            }
            tracing::info!(?action, "planned");
            propose_placement(&self.groups, action.command()).await;
        }
    }

    /// Requests the next step of every planned change whose last step has ended.
    fn request_steps(&mut self, catalog: &Catalog) {
        let planned = catalog.placement.iter().flat_map(|placement| &placement.changes);
        let planned: BTreeMap<GroupId, ReplicaChange> =
            planned.map(|(group, change)| (*group, *change)).collect_btree();
        self.changes.retain(|group, _| planned.contains_key(group));
        let now = self.now();
        for (group, change) in planned {
            let running = self.changes.entry(group).or_insert_with(|| RunningChange {
                since: now,
                next: now,
                is_asking: false,
                hint: None,
                step: "it begins".to_owned(),
            });
            if running.is_asking || now < running.next {
                continue;
            }
            running.is_asking = true;
            let leader = likely_leader(&self.groups, catalog, group, running.hint.take());
            let groups = Arc::clone(&self.groups);
            self.running.push(Box::pin(async move {
                let reply = match leader {
                    Some(leader) => request_step(&groups, group, change, leader).await,
                    None => MoveReply::NotLeader { leader: None },
                };
                Finished::Step { group, change, asked: leader, reply }
            }));
        }
    }

    async fn end(&mut self, finished: Finished) {
        let now = self.now();
        match finished {
            Finished::Reports(reports) => {
                self.is_asking = false;
                self.observations.record_all(now, reports);
                self.planned_epoch = None;
            }
            Finished::Step { group, change, asked, reply } => {
                let Some(running) = self.changes.get_mut(&group) else { return };
                running.is_asking = false;
                running.next = now + MOVE_TICK;
                match reply {
                    MoveReply::Done | MoveReply::Completed => {
                        let took = u64::try_from(now.since(running.since).as_millis());
                        let took = took.unwrap_or(u64::MAX);
                        let known = self.change_ms;
                        self.change_ms = if known == 0 { took } else { (3 * known + took) / 4 };
                        tracing::info!(%group, ?change, took, "replicas changed");
                        let command = match reply {
                            MoveReply::Completed => {
                                PlacementCommand::CompleteChange { group, change }
                            }
                            _ => PlacementCommand::FinishChange { group, change },
                        };
                        propose_placement(&self.groups, command).await;
                    }
                    MoveReply::Pending { what } => {
                        tracing::debug!(%group, what, "replicas are changing");
                        (running.hint, running.step) = (asked, what);
                    }
                    MoveReply::NotLeader { leader } => running.hint = leader,
                    MoveReply::Added { node, index } => {
                        running.hint = asked;
                        let command = PlacementCommand::CountReplica { group, node, index };
                        propose_placement(&self.groups, command).await;
                    }
                }
            }
        }
    }

    fn publish(&self, catalog: &Catalog) {
        self.groups.placement_view().publish(Some(PlacementReport {
            facts: self.observations.facts(self.now()),
            upgrade: self.pending_upgrade(catalog),
            steps: self.changes.iter().map(|(group, c)| (*group, c.step.clone())).collect_btree(),
            change_ms: self.change_ms,
        }));
    }
}

/// Returns whether a node that has reported its handover confirms it by this catalog. The report may
/// be from a removal that was cancelled, after which the node has accepted writes again.
async fn confirms_handover(groups: &Groups, catalog: &Catalog, node: NodeId) -> bool {
    if node == groups.node() {
        return node_report::here(groups).has_handed_over;
    }
    node_report::prepared_replica(groups, node, GroupId::SYSTEM, catalog.epoch).await.is_some()
        && node_report::ask(groups, node).await.is_ok_and(|report| report.has_handed_over)
}

async fn propose_placement(groups: &Groups, command: PlacementCommand) -> bool {
    propose(groups, &CatalogCommand::Placement(command)).await
}

/// Requests one step from the presumed leader of a group.
async fn request_step(
    groups: &Arc<Groups>,
    group: GroupId,
    change: ReplicaChange,
    leader: NodeId,
) -> MoveReply {
    if leader == groups.node() {
        let step = replica_change::step(groups, group, change);
        let stuck =
            |_elapsed| MoveReply::Pending { what: "the group did not answer in time".to_owned() };
        return tokio::time::timeout(MOVE_STEP_MAX, step).await.unwrap_or_else(stuck);
    }
    let transport = groups.detours();
    match REPLICA_CHANGE.call(transport, leader, &(group, change), MOVE_STEP_MAX).await {
        Ok(reply) => reply,
        Err(error) => {
            tracing::info!(%group, node = %leader, %error, "cannot request a step, trying another node");
            MoveReply::NotLeader { leader: None }
        }
    }
}

/// Returns a connected node that probably leads a group: the one that was named last, the one that
/// this node knows, or any that holds it.
fn likely_leader(
    groups: &Groups,
    catalog: &Catalog,
    group: GroupId,
    hint: Option<NodeId>,
) -> Option<NodeId> {
    let replicas = catalog.placed_group(group).map_or(&[][..], |entry| &entry.replicas);
    let added = catalog.change_of(group).and_then(|change| change.add);
    let holders: Vec<NodeId> = replicas.iter().copied().chain(added).collect();
    // The first candidate varies: a replica may answer and yet know no leader.
    let turn = usize::try_from(groups.env().rng.below(64)).unwrap_or(0);
    let in_turn = holders.iter().copied().cycle().skip(turn).take(holders.len());
    let reachable = |node: &NodeId| *node == groups.node() || groups.detours().is_connected(*node);
    // A replica here that no leader reaches yet names the last one that it had heard of, for ever.
    let own = groups.leader(group).filter(|_| turn % 4 > 0);
    hint.into_iter().chain(own).chain(in_turn).find(reachable)
}
