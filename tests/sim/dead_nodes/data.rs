//! Writes that are read again at the end of a run: large values, which take time on a slow link, and
//! writes of an eventual namespace, which at first only one node has.
//!
//! Promises: every write that was acknowledged is demanded, except an eventual one at a node that stays
//! dead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use tokio::time::sleep;

use crate::simulation::request::{RequestOutcome, get, post, send};
use crate::simulation::world::World;

/// The number of large values for each group.
const VALUES_PER_GROUP: u64 = 3;

/// The size of each.
const VALUE_BYTES: usize = 16 << 10;

const EVENTUAL_NAMESPACE: &str = r#"{"name":"notes","mode":"eventual","type":"lww"}"#;

/// The pause between two attempts, and between two eventual writes.
const PAUSE: Duration = Duration::from_millis(250);

/// A write that was acknowledged.
pub struct Written {
    path: String,
    value: String,
    /// The only node that is known to have it.
    only_at: Option<u64>,
}

fn put(write: &Written) -> Request<Body> {
    let request = Request::put(&write.path).body(Body::from(write.value.clone()));
    request.expect("the request is well formed")
}

/// Writes the large values, and creates the eventual namespace if the plan has one.
pub async fn fill(world: &World) -> Vec<Written> {
    let mut written = Vec::new();
    for key in 0..world.plan.groups * VALUES_PER_GROUP {
        let value = format!("{key:>8}").repeat(VALUE_BYTES / 8);
        let write = Written { path: format!("/v1/ns/default/keys/v{key}"), value, only_at: None };
        while !matches!(send(world, 1, put(&write)).await, RequestOutcome::Applied(_)) {
            sleep(PAUSE).await;
        }
        written.push(write);
    }
    let exists = || world.catalog().is_some_and(|catalog| catalog.namespace("notes").is_some());
    while world.plan.has_eventual_namespace && !exists() {
        send(world, 1, post("/v1/namespaces", EVENTUAL_NAMESPACE)).await;
        sleep(PAUSE).await;
    }
    written
}

/// Writes new keys of the eventual namespace at random nodes, until it is stopped.
pub async fn write_eventually(world: Arc<World>, stopping: Arc<AtomicBool>) -> Vec<Written> {
    let (mut written, mut key) = (Vec::new(), 0);
    while world.plan.has_eventual_namespace && !stopping.load(Ordering::Relaxed) {
        sleep(PAUSE).await;
        let Some(node) = world.any_member(0) else { continue };
        key += 1;
        let path = format!("/v1/ns/notes/keys/n{key}");
        let write = Written { path, value: format!("at node {node}"), only_at: Some(node) };
        if let RequestOutcome::Applied(_) = send(&world, node, put(&write)).await {
            world.trace.log(&format!("node {node} has acknowledged {}", write.path));
            written.push(write);
        }
    }
    written
}

/// Reads each write at one of the living members in turn, until that member has it; `missing` names the
/// write that is being read.
pub async fn read_all(world: &World, written: &[Written], missing: &mut String) {
    let members = world.living_members();
    for (write, node) in written.iter().zip(members.iter().cycle()) {
        if write.only_at.is_some_and(|node| world.is_dead(node)) {
            continue;
        }
        *missing = format!("{} ({:.20}) at node {node}", write.path, write.value);
        loop {
            match send(world, *node, get(&write.path)).await {
                RequestOutcome::Applied(response) if response.text() == write.value => break,
                RequestOutcome::Applied(response) if write.only_at.is_none() => {
                    let status = response.status;
                    return world.fail(format!("acknowledged is kept: {missing}: {status}"));
                }
                _ => sleep(PAUSE).await,
            }
        }
    }
}
