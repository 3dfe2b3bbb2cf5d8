//! Asks the cluster to change its members and where their replicas are, as an operator does.
//!
//! Promises: each request is repeated at any node until it is accepted or refused, or its time is
//! over. Relies on: `request`.

use std::time::Duration;

use serde_json::{Value, json};
use tetrarch::model::{GroupId, NodeId};
use tokio::time::{Instant, sleep};

use super::plan::{Fault, FaultKind, Target};
use super::request::{RequestOutcome, patch, post, send};
use super::world::World;

const REMOVE: &str = "/v1/cluster/remove";
const CANCEL_REMOVAL: &str = "/v1/cluster/cancel-removal";
const REPLACE: &str = "/v1/cluster/replace";
const MOVE: &str = "/v1/cluster/move";
const SETTINGS: &str = "/v1/cluster/settings";

/// The pause between two attempts.
const RETRY: Duration = Duration::from_millis(200);

/// Requests the change that a fault stands for. Returns whether it was accepted.
pub async fn inject(world: &World, fault: &Fault) -> bool {
    match &fault.kind {
        FaultKind::Leave(target) => {
            let Some(node) = world.resolve(*target) else { return false };
            request(world, REMOVE, &json!({ "node": node }), fault.lasts).await
        }
        FaultKind::Replace(target, new) => {
            let Some(old) = world.resolve(*target) else { return false };
            request(world, REPLACE, &json!({ "old": old, "new": new }), fault.lasts).await
        }
        FaultKind::Move(group, from, to) => {
            let Some((from, to)) = ends(world, *group, *from, *to) else { return false };
            let body = json!({ "group": group, "from": from, "to": to });
            request(world, MOVE, &body, fault.lasts).await
        }
        FaultKind::Replicas(copies) => {
            request(world, SETTINGS, &json!({ "replicas": copies }), fault.lasts).await
        }
        FaultKind::CancelRemoval(target) => {
            let Some(node) = world.resolve(*target) else { return false };
            request(world, CANCEL_REMOVAL, &json!({ "node": node }), fault.lasts).await
        }
        FaultKind::LeaderZone(zone) => {
            request(world, SETTINGS, &json!({ "leader_zone": zone }), fault.lasts).await
        }
        _ => false,
    }
}

/// Sets the time after which a silent node is replaced.
pub async fn replace_after(world: &World, after: Duration) {
    let body = json!({ "replace_after_s": after.as_secs() });
    request(world, SETTINGS, &body, Duration::from_secs(10)).await;
}

/// Returns the nodes between which a replica moves: one that has it, and one that has none.
fn ends(world: &World, group: u64, from: usize, to: usize) -> Option<(u64, u64)> {
    let catalog = world.catalog()?;
    let replicas = &catalog.groups.get(&GroupId(group))?.replicas;
    let others = world.members().into_iter().filter(|id| !replicas.contains(&NodeId(*id)));
    let others: Vec<u64> = others.collect();
    let to = others.get(to % others.len().max(1))?;
    Some((replicas.get(from % replicas.len().max(1))?.0, *to))
}

/// Sends a request until it is accepted or refused, or the time is over. Returns whether it was
/// accepted.
async fn request(world: &World, path: &str, body: &Value, lasts: Duration) -> bool {
    let (end, text) = (Instant::now() + lasts, body.to_string());
    while !world.over.is_cancelled() {
        if let Some(node) = world.any_member(0) {
            let change = if path == SETTINGS { patch(path, &text) } else { post(path, &text) };
            let outcome = send(world, node, change).await;
            world.trace.log(&format!("node {node} is asked for {path} {text}: {outcome:?}"));
            let is_accepted = matches!(outcome, RequestOutcome::Applied(_));
            if is_accepted && world.resolve(Target::Down(0)).is_some() {
                world.member_history().commands_beside_dead += 1;
            }
            if is_accepted || outcome.is_refusal() {
                return is_accepted;
            }
        }
        if Instant::now() >= end {
            break;
        }
        sleep(RETRY).await;
    }
    false
}
