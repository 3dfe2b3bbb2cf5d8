//! Freezes the old namespace: no client writes to it any more, and all acknowledged writes are
//! known.
//!
//! ```text
//!   eventual      every node closes its replica, durably, and returns its vector; the driver waits
//!                 until it has the operations of all vectors
//!   linearizable  every group that can hold its keys rejects requests routed before the freeze
//! ```
//!
//! Why it exists: the copy must include every acknowledged write. Promises: once [`Freeze::close`]
//! has returned, every write of the namespace that was or will ever be acknowledged is visible to
//! the reads of the copy. A node that does not respond is named in the status, and the switch waits
//! for it: its acknowledged writes may exist nowhere else. Relies on the write fence of the
//! eventual shard, which survives a crash of its node, and on `epoch_fence`.

use futures_util::future::join_all;

use super::JobError;
use super::messages::{FreezeReply, FreezeRequest};
use crate::limits::{SWITCH_CALL_MAX, SWITCH_STEP_MAX};
use crate::rpc_server::SWITCH_FREEZE;
use tetrarch_eventual::{AccessMode, Shard};
use tetrarch_model::eventual::{Vector, WriteFence};
use tetrarch_model::{NamespaceId, NodeId};
use tetrarch_placement::{Catalog, Mode, NamespaceEntry};
use tetrarch_service::routing::retry::wait_until;
use tetrarch_service::{Context, Coordinator};

/// The namespace to close, and the job.
pub(super) struct Freeze<'a> {
    pub(super) coordinator: &'a Coordinator,
    pub(super) catalog: &'a Catalog,
    /// The old namespace.
    pub(super) from: &'a NamespaceEntry,
    /// The epoch at which it is closed.
    pub(super) epoch: u64,
    /// Whether it is closed for reads too.
    pub(super) sealed: bool,
}

impl Freeze<'_> {
    /// Closes the old namespace on all nodes, and waits until this node has all its writes.
    pub(super) async fn close(&self) -> Result<(), JobError> {
        let Self { coordinator, catalog, from, epoch, sealed } = *self;
        if from.mode == Mode::Linearizable {
            let context = context(coordinator);
            return Ok(coordinator.raise_epoch(catalog.groups_of(from), epoch, &context).await?);
        }
        let request = FreezeRequest::Close { namespace: from.id, epoch, sealed };
        let vector =
            call_all_nodes(coordinator, catalog, &request, "has not closed the namespace yet")
                .await?;
        let shard = shard(coordinator, from.id)?;
        let deadline = coordinator.env.clock.now() + SWITCH_CALL_MAX;
        if shard.wait_for(&vector, deadline).await {
            return Ok(());
        }
        let missing = shard.vector().missing(&vector);
        let here = coordinator.node;
        Err(JobError::Wait(format!(
            "node {here} has not received {missing} writes of other nodes yet"
        )))
    }

    /// Stops the switch if the closed namespace has a write twice: no node can take the duplicate back while it is closed.
    pub(super) async fn check_duplicates(&self) -> Result<(), JobError> {
        if self.from.mode == Mode::Linearizable {
            return Ok(());
        }
        let found = shard(self.coordinator, self.from.id)?.key_with_due_take_back().await;
        let Some(key) = found.map_err(|error| JobError::Wait(error.to_string()))? else {
            return Ok(());
        };
        Err(JobError::Blocked(format!(
            "two nodes have executed a retried write of the key {:?}, and its duplicate is not taken back yet: \
             start the switch again when the namespace has converged",
            String::from_utf8_lossy(&key)
        )))
    }
}

/// Waits until every node has all operations of the vector.
pub(super) async fn wait_for_all_nodes(
    coordinator: &Coordinator,
    catalog: &Catalog,
    namespace: NamespaceId,
    vector: &Vector,
) -> Result<(), JobError> {
    let request = FreezeRequest::Has { namespace, vector: vector.clone() };
    call_all_nodes(coordinator, catalog, &request, "does not have the copy yet").await.map(drop)
}

pub(super) fn context(coordinator: &Coordinator) -> Context {
    Context::new(coordinator.env.clock.now() + SWITCH_STEP_MAX, "switch")
}

pub(super) fn shard(coordinator: &Coordinator, namespace: NamespaceId) -> Result<Shard, JobError> {
    coordinator
        .shards
        .shard(namespace)
        .ok_or_else(|| JobError::wait("the namespace is not open on this node yet"))
}

/// Sends a request to every node of the cluster; returns the union of their vectors.
async fn call_all_nodes(
    coordinator: &Coordinator,
    catalog: &Catalog,
    request: &FreezeRequest,
    lacks: &str,
) -> Result<Vector, JobError> {
    let call_one = |node: NodeId| async move {
        let reply = if node == coordinator.node {
            handle_request(coordinator, request.clone()).await
        } else {
            call_node(coordinator, node, request).await
        };
        (node, reply)
    };
    let nodes = catalog.present_nodes().map(|(node, _)| call_one(node));
    let (mut all, mut missing) = (Vector::default(), Vec::new());
    for (node, reply) in join_all(nodes).await {
        match reply {
            FreezeReply::Has(vector) => all.join(&vector),
            FreezeReply::Failed(reason) => missing.push(format!("node {node} {lacks}: {reason}")),
        }
    }
    if missing.is_empty() { Ok(all) } else { Err(JobError::Wait(missing.join("; "))) }
}

pub(super) async fn call_node(
    coordinator: &Coordinator,
    node: NodeId,
    request: &FreezeRequest,
) -> FreezeReply {
    let timeout = SWITCH_CALL_MAX;
    let call = SWITCH_FREEZE.call(&coordinator.leaders.detours, node, request, timeout);
    match tokio::time::timeout(timeout, call).await {
        Ok(Ok(reply)) => reply,
        Ok(Err(error)) => FreezeReply::Failed(error.to_string()),
        Err(_elapsed) => FreezeReply::Failed("no response".to_owned()),
    }
}

/// Executes a request from the driver of a mode switch.
pub(crate) async fn handle_request(
    coordinator: &Coordinator,
    request: FreezeRequest,
) -> FreezeReply {
    // The timeout is shorter than that of the driver, so that the driver gets the reason.
    let timeout = SWITCH_CALL_MAX * 3 / 4;
    let reply = async {
        match request {
            FreezeRequest::Close { namespace, epoch, sealed } => {
                close(coordinator, namespace, WriteFence { epoch, sealed }).await
            }
            FreezeRequest::Has { namespace, vector } => has(coordinator, namespace, &vector).await,
        }
    };
    match tokio::time::timeout(timeout, reply).await {
        Ok(reply) => reply,
        Err(_elapsed) => FreezeReply::Failed("timed out".to_owned()),
    }
}

async fn close(
    coordinator: &Coordinator,
    namespace: NamespaceId,
    fence: WriteFence,
) -> FreezeReply {
    let shard = open(coordinator, namespace).await;
    // The shard must use a catalog that closes the namespace before the closure is stored durably.
    let mut changes = coordinator.shards.changed();
    while shard.settings().epoch < fence.epoch {
        if changes.changed().await.is_err() {
            return FreezeReply::Failed("the node is stopping".to_owned());
        }
    }
    let closed = match shard.access_mode() {
        AccessMode::ReadWrite => false,
        AccessMode::ReadOnly => !fence.sealed,
        AccessMode::Closed => true,
    };
    if !closed {
        return FreezeReply::Failed("its catalog shows that the switch was stopped".to_owned());
    }
    match shard.fence_writes(fence).await {
        Ok(()) => FreezeReply::Has((*shard.vector()).clone()),
        Err(stop) => FreezeReply::Failed(stop.to_string()),
    }
}

async fn has(coordinator: &Coordinator, namespace: NamespaceId, vector: &Vector) -> FreezeReply {
    let shard = open(coordinator, namespace).await;
    wait_until(shard.vectors(), |seen| seen.includes(vector)).await;
    FreezeReply::Has((*shard.vector()).clone())
}

/// Returns the shard, once it is open on this node.
pub(super) async fn open(coordinator: &Coordinator, namespace: NamespaceId) -> Shard {
    let mut changes = coordinator.shards.changed();
    loop {
        if let Some(shard) = coordinator.shards.shard(namespace) {
            return shard;
        }
        if changes.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
