//! Moves the replicas of replaced nodes as release 0.1.0 does it, one safe step at a time.
//!
//! `placement_driver` uses this as long as a node of that release may be in the cluster. The driver
//! takes the next move from `placement`, requests the next step from the leader of that
//! group (add a learner, wait until it has caught up, joint membership change), and records the
//! finished move in the catalog. Every step can be repeated: if a driver dies, the next one
//! continues.
//!
//! The driver also makes every node a learner of the system group, because every node needs the
//! catalog.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use serde::{Deserialize, Serialize};

use crate::limits::{CATALOG_PROPOSE_MAX, MOVE_LAG_MAX, MOVE_STEP_MAX};
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::rpc_channels::REPLICA_MOVE;
use tetrarch_model::{Command, GroupId, NodeId, Reply};
use tetrarch_peer::Transport;
use tetrarch_placement::{
    Catalog, CatalogCommand, CatalogReply, MoveFacts, MoveStep, NodeState, ReplicaMove, move_step,
    next_move,
};
use tetrarch_runtime::CollectBTree;

/// The reply of a group's leader to a request for the next step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveReply {
    /// The move is complete.
    Done,
    /// The move is not complete: request the next step again.
    Pending {
        /// What the move waits for.
        what: String,
    },
    /// This node does not lead the group.
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// A node was added as a learner. This must be recorded in the catalog before it gets a vote;
    /// only steps of planned changes answer so.
    Added {
        /// The node.
        node: NodeId,
        /// The log index of the membership that contains it.
        index: u64,
    },
    /// The change is cancelled, but its new voters were committed before, so it is complete. Only
    /// steps of planned changes answer so, from catalog format 3 on.
    Completed,
}

/// Takes the next step of a move, if this node leads the group.
pub(crate) async fn step(groups: &Groups, asked: &ReplicaMove) -> MoveReply {
    let Some(group) = groups.group(asked.group).filter(|group| group.is_leader()) else {
        return MoveReply::NotLeader { leader: groups.leader(asked.group) };
    };
    let pending = |what: String| MoveReply::Pending { what };
    let Some(catalog) = groups.catalog().borrow().clone() else {
        return pending("no catalog yet".to_owned());
    };
    let facts = facts(&group, asked.to);
    group.quiesce_state().ensure_awake().await;
    if !is_settled(&group) {
        return pending("the last membership change is not committed yet".to_owned());
    }
    if asked.from == groups.node() {
        let is_ready = |voter: &NodeId| *voter != asked.from && group.is_nearly_caught_up(*voter);
        let next = groups.best_successor(facts.voters.iter().copied().filter(is_ready));
        let Some(next) = next else { return pending("no other voter has caught up".to_owned()) };
        group.transfer_leader(next).await;
        return MoveReply::NotLeader { leader: Some(next) };
    }
    match move_step(&catalog, asked, &facts) {
        MoveStep::Done => pending("this node's catalog is behind".to_owned()),
        MoveStep::RecordMoved => MoveReply::Done,
        MoveStep::WaitCaughtUp => pending("the new replica is catching up".to_owned()),
        MoveStep::AddLearner => match group.add_learner(asked.to).await {
            Ok(()) => pending("learner added".to_owned()),
            Err(error) => pending(error),
        },
        MoveStep::ChangeMembership => {
            let Some(wanted) = asked.voters_after(&catalog) else {
                return pending("this node's catalog is behind".to_owned());
            };
            let wanted: BTreeSet<u64> = wanted.into_iter().map(|node| node.0).collect_btree();
            match group.change_voters(wanted, false).await {
                Ok(()) => pending("membership changed".to_owned()),
                Err(error) => pending(error),
            }
        }
    }
}

/// Returns whether the present membership is committed; another leader may still undo one that is
/// not.
pub(crate) fn is_settled(group: &Group) -> bool {
    let metrics = group.raft().metrics();
    let metrics = metrics.borrow_watched();
    metrics.membership_config.log_id() == metrics.committed_membership_config.log_id()
}

fn facts(group: &Group, to: NodeId) -> MoveFacts {
    let target_caught_up = group.is_within(to, MOVE_LAG_MAX);
    let metrics = group.raft().metrics();
    let metrics = metrics.borrow_watched();
    let membership = metrics.membership_config.membership();
    MoveFacts {
        voters: membership.voter_ids().map(NodeId).collect_btree(),
        learners: membership.non_write_voter_ids().map(NodeId).collect_btree(),
        joint: membership.get_joint_config().len() > 1,
        target_caught_up,
    }
}

async fn ask_leader(groups: &Arc<Groups>, next: &ReplicaMove, leader: NodeId) -> MoveReply {
    if leader == groups.node() {
        let stuck =
            |_elapsed| MoveReply::Pending { what: "the group did not answer in time".to_owned() };
        return tokio::time::timeout(MOVE_STEP_MAX, step(groups, next)).await.unwrap_or_else(stuck);
    }
    let request = (next.group, next.from, next.to);
    match REPLICA_MOVE.call(groups.detours(), leader, &request, MOVE_STEP_MAX).await {
        Ok(reply) => reply,
        Err(error) => {
            tracing::info!(
                group = %next.group,
                node = %leader,
                %error,
                "cannot request a move step, trying another replica"
            );
            MoveReply::NotLeader { leader: None }
        }
    }
}

/// The moves of replicas from replaced nodes, until all nodes can move replicas by themselves.
#[derive(Debug, Default)]
pub(crate) struct OlderMoves {
    /// The presumed leader of the moving group.
    hint: Option<(GroupId, NodeId)>,
}

impl OlderMoves {
    /// Requests the next step; returns whether nothing is left to do.
    pub(crate) async fn advance(&mut self, groups: &Arc<Groups>, catalog: &Catalog) -> bool {
        let Some(system) = groups.group(GroupId::SYSTEM) else { return false };
        let is_complete = add_learners(&system, catalog).await;
        let Some(next) = next_move(catalog) else { return is_complete };
        self.hint = advance(groups, catalog, &next, self.hint).await;
        false
    }
}

/// Proposes a change of the catalog, and logs why it failed; returns whether it was made.
pub(crate) async fn propose(groups: &Groups, command: &CatalogCommand) -> bool {
    let deadline = groups.env().clock.now() + CATALOG_PROPOSE_MAX;
    let bytes = Command::Catalog(command.encode()).encode();
    match groups.propose(GroupId::SYSTEM, bytes, deadline).await {
        // Every catalog command can be repeated, and the next tick repeats it.
        Err(error) => {
            tracing::info!(?command, %error, "catalog command failed, retrying");
            false
        }
        Ok(proposed) => {
            let refusal = refusal(&proposed.reply);
            if let Some(reason) = &refusal {
                tracing::warn!(?command, reason, "the catalog rejected a command");
            }
            refusal.is_none()
        }
    }
}

fn refusal(reply: &Bytes) -> Option<String> {
    let Ok(Reply::Catalog(reply)) = Reply::decode(reply) else { return None };
    match CatalogReply::decode(&reply) {
        Ok(CatalogReply::Refused { reason, .. }) => Some(reason),
        Ok(CatalogReply::Done { .. } | CatalogReply::Namespace { .. }) | Err(_) => None,
    }
}

/// Adds every node as a learner of the system group; returns whether all of them were members
/// already.
async fn add_learners(system: &Group, catalog: &Catalog) -> bool {
    let status = system.status();
    let mut is_complete = true;
    for (node, entry) in &catalog.nodes {
        let is_member = status.voters.contains(node) || status.learners.contains(node);
        let wants = matches!(entry.state, NodeState::Active | NodeState::Joining);
        if wants && !is_member {
            is_complete = false;
            system.quiesce_state().ensure_awake().await;
            let add = system.add_learner(*node);
            let Ok(added) = tokio::time::timeout(CATALOG_PROPOSE_MAX, add).await else {
                return false;
            };
            match added {
                Ok(()) => tracing::info!(%node, "node added to the learners of the system group"),
                Err(error) => {
                    tracing::info!(
                        %node,
                        %error,
                        "cannot add a learner to the system group, retrying"
                    );
                }
            }
        }
    }
    is_complete
}

/// Requests one step of a move; returns the presumed leader of the moving group.
async fn advance(
    groups: &Arc<Groups>,
    catalog: &Catalog,
    next: &ReplicaMove,
    hint: Option<(GroupId, NodeId)>,
) -> Option<(GroupId, NodeId)> {
    let hinted = hint.filter(|(group, _)| *group == next.group).map(|(_, node)| node);
    let leader = likely_leader(groups, catalog, next.group, hinted)?;
    match ask_leader(groups, next, leader).await {
        MoveReply::Done => {
            tracing::info!(group = %next.group, from = %next.from, to = %next.to, "replica moved");
            let (group, from, to) = (next.group, next.from, next.to);
            propose(groups, &CatalogCommand::Moved { group, from, to }).await;
            None
        }
        MoveReply::Pending { what } => {
            tracing::debug!(group = %next.group, what, "replica move in progress");
            Some((next.group, leader))
        }
        MoveReply::NotLeader { leader } => leader.map(|node| (next.group, node)),
        MoveReply::Added { .. } | MoveReply::Completed => Some((next.group, leader)),
    }
}

/// Returns a connected node that probably leads a group: the one that was named last, the one that
/// this node knows, or any that holds it.
pub(crate) fn likely_leader(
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
