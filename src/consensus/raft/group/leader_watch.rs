//! Follows who leads a group, and stops the node if the group's task ends by itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;

use crate::membership::leader_balancer::known::KnownLeader;
use crate::metrics::ConsensusMetrics;
use crate::raft::types::Raft;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::Env;

/// Starts the task that records who leads a group, until the group's task ends.
pub(super) fn watch_leader(
    id: GroupId,
    node: NodeId,
    raft: &Raft,
    env: &Env,
    closing: &Arc<AtomicBool>,
    metrics: &ConsensusMetrics,
) -> KnownLeader {
    let leader = KnownLeader::new(node);
    let changes = metrics.leader_changes.clone();
    let (closed, tasks, known) = (Arc::clone(closing), env.tasks.clone(), leader.clone());
    let (mut metrics, mut stored_vote) = (raft.server_metrics(), raft.watch_vote_progress());
    env.tasks.spawn("leader watch", async move {
        loop {
            let (vote, now) = {
                let metrics = metrics.borrow_watched();
                (metrics.vote, known_leader(node, metrics.state, metrics.current_leader))
            };
            if known.record_leader(vote.leader_id, now) && now.is_some() {
                changes.inc();
            }
            // The metrics of a follower change with each append, but its leader only with its vote.
            let followed = now.filter(|leader| *leader != node);
            if vote.committed && followed == Some(NodeId(vote.leader_id.node_id)) {
                stored_vote.wait_until(|stored| *stored != Some(vote)).await.ok();
            }
            if metrics.changed().await.is_err() {
                // The group's task has ended. Tasks that wait for a leader must try another
                // node. If this node did not stop the group, an invariant was violated and the
                // node must stop.
                known.clear();
                if !closed.load(Ordering::Acquire) && !tasks.is_stopping() {
                    tasks.fail(format!("group {id} stopped by itself"));
                }
                return;
            }
        }
    });
    leader
}

/// Returns the leader that a replica knows. A replica that led before it was deleted here, and is being
/// made again, keeps its vote for itself; openraft reports it as the leader because of that vote.
pub(super) fn known_leader(
    node: NodeId,
    state: ServerState,
    reported: Option<u64>,
) -> Option<NodeId> {
    reported.map(NodeId).filter(|leader| *leader != node || state == ServerState::Leader)
}
