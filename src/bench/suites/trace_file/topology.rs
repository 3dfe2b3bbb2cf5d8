//! What a recording notes about the cluster, so that a replay can tell where the clients are.
//!
//! Why it exists: the node that received a request shows the client's region only if the client
//! chose it for being near. The client libraries choose the leader of the key instead.
//!
//! Promises: what the cluster does not answer is left out, and fails no recording.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use tetrarch_client::Client;
use tetrarch_wire::{ClusterStatus, TraceRecord};

/// The number of keys whose leaders are looked up.
const SAMPLED_KEYS_MAX: usize = 64;

/// The fields about the cluster in the last line of a trace file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Topology {
    /// The zone of each active node, recorded or not; the text is empty if a node has none.
    pub zones: BTreeMap<u64, String>,
    /// The percentage of the sampled requests that arrived at the leader of their key. It is unknown
    /// if the keys are hashed, or a leader changed during the recording.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_leader_percent: Option<u64>,
}

/// Returns whether it is a read that any replica may serve, which no client sends to a leader.
pub(crate) fn is_weak_read(record: &TraceRecord) -> bool {
    record.read.as_deref().is_some_and(|mode| mode != "linearizable")
}

/// Collects the [`Topology`] during a recording.
pub(super) struct TopologyProbe<'a> {
    client: &'a Client,
    status_before: Option<ClusterStatus>,
    /// For the first keys, the number of requests at each node.
    requests: BTreeMap<String, BTreeMap<u64, u64>>,
}

impl<'a> TopologyProbe<'a> {
    pub(super) async fn begin(client: &'a Client) -> Self {
        let status_before = client.cluster_status().await.ok().map(|document| document.status);
        Self { client, status_before, requests: BTreeMap::new() }
    }

    pub(super) fn observe(&mut self, record: &TraceRecord) {
        let Some((key, node)) = record.key.as_ref().zip(record.node) else { return };
        let is_sampled = self.requests.len() < SAMPLED_KEYS_MAX || self.requests.contains_key(key);
        if is_sampled && !is_weak_read(record) {
            *self.requests.entry(key.clone()).or_default().entry(node).or_default() += 1;
        }
    }

    pub(super) async fn finish(self, namespace: &str) -> Topology {
        let zones = self.status_before.as_ref().and_then(zones).unwrap_or_default();
        Topology { zones, at_leader_percent: self.at_leader_percent(namespace).await }
    }

    async fn at_leader_percent(&self, namespace: &str) -> Option<u64> {
        let lookups = self.requests.keys().map(|key| self.client.route(namespace, key.as_bytes()));
        let routes = join_all(lookups).await;
        let mut at_leader = 0;
        for (route, by_node) in routes.into_iter().zip(self.requests.values()) {
            at_leader += by_node.get(&route.ok()?.leader?).copied().unwrap_or(0);
        }
        let status_after = self.client.cluster_status().await.ok()?.status;
        if terms(self.status_before.as_ref()?) != terms(&status_after) {
            return None;
        }
        (100 * at_leader).checked_div(self.requests.values().flat_map(BTreeMap::values).sum())
    }
}

fn zones(status: &ClusterStatus) -> Option<BTreeMap<u64, String>> {
    let placed = &status.placement.as_ref()?.nodes;
    let zone_of = |id| placed.iter().find(|node| node.id == id).map(|node| node.zone.clone());
    let active = status.view.nodes.iter().filter(|node| node.state == "active");
    Some(active.map(|node| (node.id, zone_of(node.id).unwrap_or_default())).collect())
}

/// Returns the Raft term of each group, which changes with its leader.
fn terms(status: &ClusterStatus) -> Vec<(u64, u64)> {
    status.view.groups.iter().map(|group| (group.id, group.term)).collect()
}
