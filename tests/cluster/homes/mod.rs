//! Homes: namespaces with a group of their own, whose voters are all in one zone.

mod api;
mod backups;
pub(crate) mod health;
mod members;
mod restarts;

use crate::support::cluster::{Cluster, Shape};

/// The flag for commands that must succeed: a new home needs an election, which is slow on a busy machine.
pub(crate) const PATIENT: &str = "--timeout=60s";

/// Starts a cluster with one founding member for each item, which is its zone.
pub(crate) async fn start(zones: &[&str]) -> Cluster {
    start_with(zones, Shape::default()).await
}

/// Does the same with further options.
pub(crate) async fn start_with(zones: &[&str], shape: Shape) -> Cluster {
    let founders = zones.len() as u64;
    let zones = zones.iter().map(|zone| (*zone).to_owned()).collect();
    Cluster::start(&Shape { founders, zones, ..shape }).await
}
