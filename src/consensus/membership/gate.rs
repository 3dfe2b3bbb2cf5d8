//! The gate: keeps a node from serving while its catalog has a format below `SERVING_FORMAT_MIN`.
//!
//! Releases 0.1.0 to 0.5.0 have left such catalogs. Below the gate a node runs only the system group, and asks all nodes
//! which format they know. Once none is too old, the catalog is finalized to `SERVING_FORMAT_MIN`, and all other tasks
//! start. A node that replays an old log of the system group waits here too, until it reaches that entry.
//!
//! Promises: below the gate no data group is open, and the node stores nothing that the old release cannot read. So it
//! can go back to that release. Nodes of the old release keep serving as far as they have a majority without it.
//! Relies on: all other tasks being started by [`spawn_after`], and all requests being checked with [`refusal`].

#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures_util::future::join_all;

use super::finalization::{PendingUpgrade, present_nodes, sentence};
use super::member_list;
use super::observations::Observations;
use crate::limits::{CATALOG_PROPOSE_MAX, NODE_REPORT_MAX, NODE_REPORT_TICK};
use crate::raft::groups::Groups;
use crate::resharding::propose_at_leader;
use crate::rpc_channels::REFUSE_LEADERSHIP;
use tetrarch_model::{Command, GroupId, NodeId};
use tetrarch_peer::Rejected;
use tetrarch_placement::{CATALOG_FORMAT, Catalog, SERVING_FORMAT_MIN};
use tetrarch_runtime::{Env, boxed};

/// What a node waits for if no other node is the reason.
const AWAITS_LEADER: &str = "it waits for the leader of group 0";

/// Why an operator's request has not taken the cluster through the gate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FinalizeError {
    /// A node runs an old release, or may do so. Nothing was proposed.
    Waits(String),
    /// The system group has not confirmed the proposal, which may still be applied.
    Unconfirmed(String),
}

/// Returns why a node with this catalog serves nothing, and what to do; `None` above the gate.
pub fn refusal(node: NodeId, catalog: &Catalog, env: &Env) -> Option<String> {
    if catalog.has_serving_format() {
        return None;
    }
    let awaited = env.tasks.progress().text().unwrap_or_else(|| AWAITS_LEADER.to_owned());
    Some(format!(
        "node {node} serves nothing until the upgrade from release 0.5.0 or older is finalized: {awaited}"
    ))
}

/// Rejects the request of another node below the gate.
///
/// # Errors
///
/// With the text of [`refusal`].
pub fn check_peer_request(groups: &Groups) -> Result<(), Rejected> {
    let catalog = groups.catalog().borrow().clone();
    match catalog.and_then(|catalog| refusal(groups.node(), &catalog, groups.env())) {
        Some(reason) => Err(Rejected::new(reason)),
        None => Ok(()),
    }
}

/// Returns whether this node has a catalog with which it serves.
pub fn is_passed(groups: &Groups) -> bool {
    groups.catalog().borrow().as_deref().is_some_and(Catalog::has_serving_format)
}

/// Waits until this node has a catalog with which it serves.
fn passed(groups: &Groups) -> impl Future<Output = ()> + Send + use<> {
    let mut catalog = groups.catalog();
    async move {
        let serving =
            catalog.wait_for(|known| known.as_deref().is_some_and(Catalog::has_serving_format));
        let is_closed = serving.await.is_err();
        if is_closed {
            std::future::pending::<()>().await;
        }
    }
}

/// Starts a task as soon as this node has a catalog with which it serves.
pub fn spawn_after(
    groups: &Groups,
    name: &'static str,
    task: impl Future<Output = ()> + Send + 'static,
) {
    let gate = passed(groups);
    let task = Box::pin(task);
    groups.env().tasks.spawn(name, async move {
        gate.await;
        task.await;
    });
}

/// Takes the cluster through the gate once all nodes are new enough; returns when this node has passed it.
pub(crate) async fn run(groups: Arc<Groups>) {
    let keep_trying = async {
        loop {
            let catalog = groups.catalog().borrow().clone();
            if let Some(catalog) = catalog.filter(|catalog| !catalog.has_serving_format()) {
                try_to_pass(&groups, &catalog).await;
            }
            tokio::time::sleep(NODE_REPORT_TICK).await;
        }
    };
    tokio::select! {
        biased;
        () = passed(&groups) => groups.env().tasks.progress().clear(),
        () = keep_trying => {}
    }
}

/// Asks all nodes for their formats, and finalizes the upgrade or reports what it waits for.
async fn try_to_pass(groups: &Arc<Groups>, catalog: &Catalog) {
    let nodes = present_nodes(catalog);
    let observations = Observations::ask(groups, nodes.clone()).await;
    let pending = observations.pending_upgrade(&nodes, SERVING_FORMAT_MIN);
    let progress = groups.env().tasks.progress();
    if let Some(reason) = obstacle(&pending, &[]) {
        if progress.set(reason.clone()) {
            tracing::warn!(reason, "this node serves nothing until the upgrade is finalized");
        }
        leave_leadership_to(groups, &pending.older).await;
        return;
    }
    if !is_responsible(groups, catalog, &observations).await {
        progress.set(AWAITS_LEADER);
        return;
    }
    tracing::info!(format = SERVING_FORMAT_MIN, "no node runs an old release: finalizing");
    if let Err(reason) = propose_format(groups, catalog, SERVING_FORMAT_MIN).await {
        tracing::warn!(reason, "cannot finalize the upgrade, retrying");
        progress.set(format!("it retries the finalization, which has failed: {reason}"));
    }
}

/// Returns which nodes keep the cluster below the gate, and what to do.
fn obstacle(pending: &PendingUpgrade, without: &[NodeId]) -> Option<String> {
    let older = sentence(&pending.older, "runs", "run").map(|nodes_run| {
        format!(
            "{nodes_run} release 0.5.0 or older, from which there is no rolling upgrade: start all nodes with the new \
             release, or put the upgraded ones back on the old release"
        )
    });
    let silent = sentence(
        &pending.silent_except(without),
        "does not answer: start it",
        "do not answer: start them",
    );
    let silent = silent.map(|start| {
        let ids: Vec<String> = pending.silent.iter().map(ToString::to_string).collect();
        format!(
            "{start} with the new release, or leave out what is gone for good with `tetrarch cluster finalize --without {}`",
            ids.join(",")
        )
    });
    let reasons: Vec<String> = older.into_iter().chain(silent).collect();
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

/// Returns whether this node should propose the finalization, and its catalog has all nodes that have joined.
///
/// The leader of the system group proposes it. A leader of release 0.6.0 has no gate, so its followers act for it.
async fn is_responsible(groups: &Groups, catalog: &Catalog, observations: &Observations) -> bool {
    let Some(leader) = groups.leader(GroupId::SYSTEM) else { return false };
    if leader == groups.node() {
        let deadline = groups.env().clock.now() + CATALOG_PROPOSE_MAX;
        let is_confirmed = groups.barrier(GroupId::SYSTEM, deadline).await.is_ok();
        let newest_epoch = groups.catalog().borrow().as_ref().map(|newest| newest.epoch);
        return is_confirmed && newest_epoch == Some(catalog.epoch);
    }
    if observations.report(leader).is_none_or(|report| report.format > SERVING_FORMAT_MIN) {
        return false;
    }
    let members = member_list::ask(&**groups.transport(), leader).await;
    members.is_some_and(|members| members.epoch == catalog.epoch)
}

/// Lets one of the old nodes lead the system group, since this node refuses their changes of the catalog.
async fn leave_leadership_to(groups: &Groups, older: &[NodeId]) {
    let refusals = older.iter().map(async |&node| {
        let transport = &**groups.transport();
        let sent = REFUSE_LEADERSHIP.call_at_any_distance(transport, node, &true, NODE_REPORT_MAX);
        if let Err(error) = sent.await {
            tracing::debug!(%node, %error, "cannot tell an old node to keep its leaderships");
        }
    });
    join_all(refusals).await;
    if let Some(system) = groups.group(GroupId::SYSTEM).filter(|group| group.is_leader()) {
        system.transfer_leader_to_any(|voter| older.contains(&voter)).await;
    }
}

/// Takes the cluster through the gate on an operator's request, to the newest format that all nodes know. `catalog` must
/// be the newest one. The nodes in `without` are gone for good, and need not answer.
///
/// # Errors
///
/// See [`FinalizeError`].
#[boxed]
pub async fn finalize(
    groups: &Arc<Groups>,
    catalog: &Catalog,
    without: &[NodeId],
) -> Result<(), FinalizeError> {
    let nodes = present_nodes(catalog);
    let observations = Observations::ask(groups, nodes.clone()).await;
    let pending = observations.pending_upgrade(&nodes, SERVING_FORMAT_MIN);
    if let Some(reason) = obstacle(&pending, without) {
        return Err(FinalizeError::Waits(reason));
    }
    let format = observations.common_format();
    assert!((SERVING_FORMAT_MIN..=CATALOG_FORMAT).contains(&format), "no node is too old");
    propose_format(groups, catalog, format).await.map_err(FinalizeError::Unconfirmed)
}

/// Proposes the commands that give the catalog a format. Each may be repeated.
async fn propose_format(
    groups: &Arc<Groups>,
    catalog: &Catalog,
    format: u64,
) -> Result<(), String> {
    let deadline = groups.env().clock.now() + CATALOG_PROPOSE_MAX;
    for command in catalog.upgrade_commands(format) {
        // The catalog refuses no finalization, and the other commands only if their move has ended or cannot be made.
        propose_at_leader(groups, GroupId::SYSTEM, &Command::Catalog(command.encode()), deadline)
            .await?;
    }
    Ok(())
}
