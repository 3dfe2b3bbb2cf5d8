//! Adds a new node to the cluster before it is built.
//!
//! Why it exists: `tetrarch serve --join` asks a member over HTTP, and a simulation has no sockets.
//! Here the same request enters at the member's router, and the answer becomes the same bootstrap
//! record.
//!
//! Promises: as on a real machine, the identity of the data directory is durable before a member
//! learns of it, and the node may stop at any moment and repeat all of it.

use std::sync::Arc;
use std::time::Duration;

use tetrarch::consensus::membership::identity::{BootstrapRecord, FoundingMember, Identity};
use tetrarch::model::{ClusterId, Incarnation, NodeId};
use tetrarch::storage::Disk;
use tetrarch::wire::{ChangeReply, JoinRequest, KnownNode, NODES_PATH};

use super::node_run::{NodeRun, address, chain};
use super::request::{RequestOutcome, post, send};
use super::world::World;

/// The pause between two attempts.
const RETRY: Duration = Duration::from_millis(500);

/// Gives a node's disk the record of its cluster, unless it has one. Asks the members until one
/// answers.
///
/// # Errors
///
/// When the disk fails.
pub async fn join(world: &World, node_run: &NodeRun, disk: &Arc<dyn Disk>) -> Result<(), String> {
    let identity = Identity::open(&**disk, NodeId(node_run.id), &node_run.env.rng);
    let identity = identity.map_err(|error| chain(&error))?;
    if identity.bootstrap_record.is_some() {
        return Ok(());
    }
    let id = node_run.id;
    let mut request = JoinRequest::new(id, address(id), identity.incarnation.to_string());
    (request.zone, request.reader) = (world.plan.zone(id), world.plan.is_reader(id));
    let body = serde_json::to_string(&request).expect("a request is JSON");
    loop {
        if let Some(member) = world.any_member(node_run.id) {
            let outcome = send(world, member, post(NODES_PATH, &body)).await;
            world
                .trace
                .log(&format!("node {} asks node {member} to join: {outcome:?}", node_run.id));
            if let RequestOutcome::Applied(response) = outcome {
                let joined: ChangeReply = serde_json::from_slice(&response.body)
                    .map_err(|error| format!("cannot read the answer: {error}"))?;
                let bootstrap_record = Some(record(&joined).ok_or("the answer has no cluster")?);
                let joined = Identity { bootstrap_record, ..identity };
                return joined.save(&**disk).map_err(|error| chain(&error));
            }
        }
        tokio::time::sleep(RETRY).await;
    }
}

fn record(joined: &ChangeReply) -> Option<BootstrapRecord> {
    let member = |node: &KnownNode| {
        Some(FoundingMember {
            node: NodeId(node.id),
            address: node.address.clone(),
            incarnation: Incarnation(number(&node.incarnation)?),
        })
    };
    Some(BootstrapRecord {
        cluster: ClusterId(number(joined.cluster.as_deref()?)?),
        members: joined.nodes.iter().map(member).collect::<Option<_>>()?,
        groups: joined.groups,
        replicas: 0,
    })
}

fn number(digits: &str) -> Option<u64> {
    u64::from_str_radix(digits, 16).ok()
}
