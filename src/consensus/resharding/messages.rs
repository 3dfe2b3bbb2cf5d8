//! The requests of a resharding between nodes, and the proposal of a command to a group that is led anywhere.
//!
//! Promises: every request may be repeated. None waits for a node that is suspected.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::copier::{self, CopyOrder, CopyStatus};
use super::limits::{CALL_MAX, RETRY_FIRST, RETRY_MAX};
use crate::ProposeError;
use crate::membership::node_report::answer_prepared;
use crate::raft::groups::Groups;
use crate::rpc_channels::{REPLICA_READY, RESHARD_COPY, RESHARD_PROGRESS, RESHARD_PROPOSE};
use tetrarch_model::reshard::{Reshard, ReshardReply};
use tetrarch_model::{Command, GroupId, NodeId, Reply};
use tetrarch_peer::{CallChannel, Transport};
use tetrarch_runtime::{Backoff, Instant, boxed};

/// What the driver does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReshardProgress {
    /// The stage.
    pub stage: ReshardStage,
    /// The bytes of rows that the copiers of the operation have walked through.
    pub copied_bytes: u64,
    /// About how many bytes the parents have.
    pub total_bytes: u64,
}

/// The stage of the driver.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReshardStage {
    /// The cluster has the wanted groups.
    #[default]
    Idle,
    /// No operation can begin, for this reason.
    Waiting(String),
    /// Rows are being copied.
    Copying,
    /// The parents of an aborted operation are being unsealed.
    Undoing,
}

/// The index and the reply of a proposal, or the leader that is known and why it has failed.
pub(crate) type ProposalResult = Result<(u64, Bytes), (Option<NodeId>, String)>;

/// Waits until one of some nodes is suspected, and returns that as the reason of a failure.
pub(super) async fn suspicion(groups: &Groups, nodes: &[NodeId]) -> String {
    let (mut suspects, mut relays) = (groups.detours().suspects(), groups.assessment());
    loop {
        if let Some(node) = nodes.iter().find(|node| is_suspected(groups, **node)) {
            return format!("node {node} does not answer");
        }
        tokio::select! {
            biased;
            Ok(()) = suspects.changed() => {}
            Ok(()) = relays.changed() => {}
            else => return pending().await,
        }
    }
}

fn is_suspected(groups: &Groups, node: NodeId) -> bool {
    groups.detours().suspicion(node).is_some()
}

/// Calls another node.
async fn ask<Q, R>(
    groups: &Groups,
    node: NodeId,
    call: &CallChannel<Q, R>,
    request: &Q,
) -> Result<R, String> {
    let transport = groups.detours();
    let timeout = transport.time_limit(&[node], CALL_MAX * 2, 4);
    tokio::select! {
        biased;
        reply = call.call(transport, node, request, timeout) => {
            reply.map_err(|error| format!("node {node}: {error}"))
        }
        reason = suspicion(groups, std::slice::from_ref(&node)) => Err(reason),
    }
}

async fn propose_at(groups: &Groups, node: NodeId, id: GroupId, command: Bytes) -> ProposalResult {
    if node == groups.node() {
        return propose_here(groups, id, command).await;
    }
    ask(groups, node, &RESHARD_PROPOSE, &(id, command)).await.map_err(|reason| (None, reason))?
}

/// Proposes a command to a group that this node leads.
pub(crate) async fn propose_here(groups: &Groups, id: GroupId, command: Bytes) -> ProposalResult {
    let deadline = groups.env().clock.now() + CALL_MAX;
    match groups.propose(id, command, deadline).await {
        Ok(proposed) => {
            // A copier or a read may wait for this entry at a follower.
            groups.group(id).inspect(|group| group.want_commit(proposed.index));
            Ok((proposed.index, proposed.reply))
        }
        Err(ProposeError::NotLeader { leader }) => Err((leader, "it has no leader".to_owned())),
        Err(error) => Err((None, error.to_string())),
    }
}

/// Proposes a command that may be repeated, until it is applied. Returns its index and its reply.
pub(crate) async fn propose(
    groups: &Arc<Groups>,
    group: GroupId,
    command: &Command,
    deadline: Instant,
) -> Result<(u64, Reply), String> {
    let (command, mut last) = (command.encode(), "it does not answer".to_owned());
    let attempts = async {
        let (mut backoff, mut hint) = (Backoff::new(RETRY_FIRST, RETRY_MAX), groups.leader(group));
        for turn in 0.. {
            let known = groups.leader(group);
            hint = hint.filter(|node| !is_suspected(groups, *node));
            if let Some(node) = hint.or_else(|| replica_in_turn(groups, group, turn)) {
                (hint, last) =
                    match Box::pin(propose_at(groups, node, group, command.clone())).await {
                        Ok(applied) => return Some(applied),
                        Err(failure) => failure,
                    };
            }
            let elected = tokio::time::timeout(backoff.pause(), other_leader(groups, group, known));
            hint = elected.await.ok().or(hint);
            backoff.grow();
        }
        None
    };
    let applied = tokio::time::timeout(deadline.since(groups.env().clock.now()), attempts).await;
    let (index, reply) = applied.ok().flatten().ok_or_else(|| format!("group {group}: {last}"))?;
    Ok((index, Reply::decode(&reply).map_err(|error| error.to_string())?))
}

/// Waits until a replica here knows another leader.
async fn other_leader(groups: &Groups, group: GroupId, known: Option<NodeId>) -> NodeId {
    let other = async {
        let mut leader = groups.watch_leader(group)?;
        *leader.wait_for(|now| now.is_some() && *now != known).await.ok()?
    };
    match other.await {
        Some(leader) => leader,
        None => pending().await,
    }
}

/// Returns the preferred leader of a group, and in later turns its other replicas that are connected.
fn replica_in_turn(groups: &Groups, group: GroupId, turn: usize) -> Option<NodeId> {
    let catalog = groups.catalog().borrow().clone()?;
    let entry = catalog.hosted_group(group)?;
    let nodes = std::iter::once(&entry.preferred).chain(&entry.replicas).copied();
    let is_reachable = |node: &NodeId| {
        *node == groups.node()
            || (groups.detours().is_connected(*node) && !is_suspected(groups, *node))
    };
    let nodes: Vec<NodeId> = nodes.filter(is_reachable).collect();
    nodes.get(turn.checked_rem(nodes.len())?).copied()
}

/// Proposes a step of a resharding. A refusal is an error.
pub(super) async fn step(
    groups: &Arc<Groups>,
    group: GroupId,
    step: Reshard,
    deadline: Instant,
) -> Result<(u64, ReshardReply), String> {
    match propose(groups, group, &Command::Reshard(step), deadline).await? {
        (_, Reply::Reshard(ReshardReply::Refused(reason))) => {
            Err(format!("group {group}: {reason}"))
        }
        (index, Reply::Reshard(reply)) => Ok((index, reply)),
        (_, other) => Err(format!("group {group} has answered {other:?}")),
    }
}

/// Fails if one of these nodes has not opened its replicas since its start. It opens new ones only after them, which
/// may take longer than an import waits. Nodes that do not answer are left to the plan.
pub(super) async fn check_started(groups: &Groups, nodes: BTreeSet<NodeId>) -> Result<(), String> {
    let checks = nodes.into_iter().map(|node| async move {
        // Every catalog has at least this epoch.
        let (group, epoch) = (GroupId::SYSTEM, 1);
        let prepared = if node == groups.node() {
            Ok(answer_prepared(groups, group, epoch))
        } else {
            ask(groups, node, &REPLICA_READY, &(group, epoch)).await
        };
        match prepared {
            Ok(None) => Err(format!("node {node} is still opening its replicas")),
            Ok(Some(_)) | Err(_) => Ok(()),
        }
    });
    join_all(checks).await.into_iter().collect()
}

/// Gives an order to a copier, and returns its status.
pub(super) async fn copy(
    groups: &Arc<Groups>,
    node: NodeId,
    order: CopyOrder,
) -> Result<CopyStatus, String> {
    if node == groups.node() {
        return Ok(copier::order(groups, order).await);
    }
    ask(groups, node, &RESHARD_COPY, &order).await
}

/// Asks the driver what it does, wherever it runs; `None` if it does not answer.
#[boxed]
pub async fn progress(groups: &Arc<Groups>) -> Option<ReshardProgress> {
    let leader = groups.leader(GroupId::SYSTEM)?;
    if leader == groups.node() {
        return progress_here(groups);
    }
    ask(groups, leader, &RESHARD_PROGRESS, &()).await.ok()?
}

/// Returns what the driver does, if it runs at this node.
pub(crate) fn progress_here(groups: &Groups) -> Option<ReshardProgress> {
    groups.reshard_tasks.progress.lock().clone()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{test_env, test_node};
    use tetrarch_peer::MemoryNetwork;

    #[tokio::test(start_paused = true)]
    async fn resharding_waits_for_nodes_that_open_their_replicas() {
        let (network, nodes) = (MemoryNetwork::new(1), [NodeId(1), NodeId(2)]);
        let started = nodes.map(|node| {
            let (config, rpc_server) = test_node(&network, node, test_env());
            let groups = Arc::new(Groups::new(config).unwrap());
            rpc_server.open(Arc::clone(&groups));
            (groups, rpc_server)
        });
        let driver = &started[0].0;
        for (groups, _) in &started {
            groups.open(GroupId::SYSTEM).await.unwrap();
            let reason = format!("node {} is still opening its replicas", groups.node());
            assert_eq!(check_started(driver, nodes.into()).await, Err(reason));
            groups.set_reconciled_epoch(1);
        }
        assert_eq!(check_started(driver, nodes.into()).await, Ok(()));
    }
}
