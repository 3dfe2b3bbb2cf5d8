//! The fault of an upgrade: nodes change between two releases while the cluster works.

use fastrand::Rng;
use tetrarch_boxed::boxed;

use super::{Fault, FaultEffect, targets};
use crate::cluster::Cluster;

/// The name of the fault.
pub const UPGRADE: &str = "upgrade";
/// The nodes that change their release.
pub(super) const UPGRADES: &[&str] = &["one", "leaders", "all"];

/// The fault of a planned stop after which a node runs the other release; it goes back at the end.
#[derive(Debug)]
pub(super) struct Upgrade {
    fixed: Option<&'static str>,
    changed: Vec<u32>,
}

impl Upgrade {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, changed: Vec::new() }
    }
}

/// Changes the release of one node after the other.
async fn change(cluster: &Cluster, nodes: Vec<u32>) -> (FaultEffect, Vec<u32>) {
    let mut results = Vec::new();
    for node in nodes {
        results.push((node, cluster.change_release(node).await));
    }
    let changed = results.iter().filter(|(_, result)| result.is_ok()).map(|(node, _)| *node);
    let changed = changed.collect();
    (FaultEffect::of_nodes(results), changed)
}

#[boxed]
impl Fault for Upgrade {
    fn name(&self) -> &'static str {
        UPGRADE
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let variant = targets::variant(self.fixed, UPGRADES, rng);
        let targets = targets::targets(cluster, variant, rng).await;
        let (effect, changed) = change(cluster, targets).await;
        self.changed = changed;
        effect
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        change(cluster, std::mem::take(&mut self.changed)).await.0
    }
}
