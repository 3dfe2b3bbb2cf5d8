//! Finds the leaders that are farther from the client than another replica of their group.
//!
//! A read sent to such a leader would leave the client's zone, so it goes to an endpoint, which takes the nearest
//! replica. The client counts as being in the zones of its endpoints. If no node advertises one of their addresses, as
//! behind a load balancer, it is in the zone of the node that has described the cluster.
//!
//! Promises: without zones no leader is far, and that of a home never is. The Python and TypeScript clients have the same
//! rule and test cases.

use std::collections::HashMap;

use super::EndpointSelector;
use tetrarch_types::id::Slot;
use tetrarch_types::zone::nearness;
use tetrarch_wire::{ClusterStatus, GroupView};

/// How many leading parts the zones of nodes share with the client's.
#[derive(Debug, Default)]
pub(super) struct Nearness {
    by_url: HashMap<String, usize>,
    /// That of the nearest replica of each shared group.
    by_group: HashMap<u64, usize>,
}

impl Nearness {
    /// Returns whether another replica of a group is nearer than the node at a URL.
    pub(super) fn is_far(&self, group: u64, url: &str) -> bool {
        let known = self.by_url.get(url).zip(self.by_group.get(&group));
        known.is_some_and(|(own, nearest)| own < nearest)
    }
}

impl EndpointSelector {
    /// Returns the nearness of the nodes; `None` if the status lacks their zones.
    pub(super) fn nearness(&self, status: &ClusterStatus) -> Option<Nearness> {
        let (view, described) = (&status.view, &status.placement.as_ref()?.nodes);
        let zones: HashMap<u64, &str> =
            described.iter().map(|node| (node.id, node.zone.as_str())).collect();
        let zone_of = |node: u64| zones.get(&node).copied().unwrap_or_default();
        let endpoints =
            view.nodes.iter().filter(|node| self.endpoints.contains(&self.url(&node.address)));
        let mut own_zones: Vec<&str> = endpoints.map(|node| zone_of(node.id)).collect();
        if own_zones.is_empty() {
            own_zones.push(zone_of(view.answered_by));
        }
        let of_node =
            |node: u64| own_zones.iter().map(|own| nearness(own, zone_of(node))).max().unwrap_or(0);
        let of_group = |group: &GroupView| {
            let replicas = group.voters.iter().chain(&group.learners);
            Some((group.id, replicas.copied().map(of_node).max()?))
        };
        let is_shared =
            |group: &&GroupView| group.slots.iter().all(|[first, _]| *first < Slot::COUNT);
        Some(Nearness {
            by_url: view
                .nodes
                .iter()
                .map(|node| (self.url(&node.address), of_node(node.id)))
                .collect(),
            by_group: view.groups.iter().filter(is_shared).filter_map(of_group).collect(),
        })
    }
}
