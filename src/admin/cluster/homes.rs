//! The homes and the regions of the cluster, as its status shows them.
//!
//! A *home* is a namespace with a Raft group of its own, whose voters are in one zone. A *region* is the first part of
//! a node's zone: `eu` for `eu/rack-2`.

use std::collections::BTreeMap;

use super::{ClusterView, GroupInfo, tolerance};
use tetrarch_model::{GroupId, NodeId, zone};
use tetrarch_placement::{Catalog, Home, NodeState};

/// A home, from the catalog and from the reports of its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HomeInfo {
    /// What the catalog says of it.
    pub home: Home,
    /// Its voters in other zones.
    pub voters_outside: Vec<NodeId>,
    /// Whether its namespace is deleted.
    pub is_deleted: bool,
    /// The zones whose loss would cost it its majority; empty if it has no majority now.
    pub critical_zones: Vec<String>,
}

/// Returns the homes among these groups, sorted by name.
pub(crate) fn of_reports(catalog: &Catalog, groups: &[GroupInfo]) -> Vec<HomeInfo> {
    let mut homes = Vec::new();
    for group in groups {
        let Some(home) = catalog.home_of_group(group.id) else { continue };
        let alone = catalog.fault_tolerance(&[tolerance::voters_of(group)]);
        let has_majority = alone.nodes.is_some();
        let critical =
            alone.zones.into_iter().filter(|(_, zone)| has_majority && !zone.can_be_lost);
        let mut voters_outside = catalog.voters_outside(home);
        voters_outside.sort_unstable();
        homes.push(HomeInfo {
            home: home.clone(),
            voters_outside,
            is_deleted: catalog.is_deleted_home(home),
            critical_zones: critical.map(|(name, _)| name).collect(),
        });
    }
    homes.sort_by(|one, other| one.home.name.cmp(&other.home.name));
    homes
}

impl ClusterView {
    /// Returns the home to which a group belongs.
    pub fn home_of_group(&self, group: GroupId) -> Option<&HomeInfo> {
        self.homes.iter().find(|info| info.home.group == group)
    }

    /// Returns the nodes of each region. Removed nodes and those without a zone are left out.
    pub fn regions(&self) -> BTreeMap<&str, Vec<NodeId>> {
        let mut regions: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
        for node in self.nodes.iter().filter(|node| node.state != NodeState::Removed) {
            let region = zone::region(&node.zone);
            if !region.is_empty() {
                regions.entry(region).or_default().push(node.id);
            }
        }
        regions
    }
}
