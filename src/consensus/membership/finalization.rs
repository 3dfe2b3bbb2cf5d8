//! Finalizes an upgrade: changes the catalog to the newest format once every node knows it.
//!
//! Until then every node can go back to the previous release. An operator finalizes with a request to any node;
//! otherwise the driver of replica changes does it after a time that the nodes' settings name.
//!
//! Promises: nothing is finalized while a node runs an older release, or may do so.

use serde::{Deserialize, Serialize};

use super::observations::Observations;
use crate::raft::groups::Groups;
use tetrarch_model::NodeId;
use tetrarch_placement::{CATALOG_FORMAT, Catalog};
use tetrarch_runtime::boxed;

/// An upgrade that is not finalized.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingUpgrade {
    /// The nodes that run an older release.
    pub older: Vec<NodeId>,
    /// The nodes that do not answer, and may run an older release.
    pub silent: Vec<NodeId>,
    /// The nodes whose settings prevent that it is finalized without a request.
    pub held_back_by: Vec<NodeId>,
    /// When it is finalized without a request, in milliseconds from now.
    pub ms_left: Option<u64>,
}

impl PendingUpgrade {
    /// Returns why it cannot be finalized now. The nodes in `without` are gone for good, and need not answer.
    pub fn obstacle(&self, without: &[NodeId]) -> Option<String> {
        let silent = self.silent_except(without);
        let reasons = [
            sentence(
                &self.older,
                "runs an older release: upgrade it",
                "run an older release: upgrade them",
            ),
            sentence(
                &silent,
                "does not answer, and may run an older release: start it, replace it, or leave it out (--without)",
                "do not answer, and may run an older release: start them, replace them, or leave them out (--without)",
            ),
        ];
        let reasons: Vec<String> = reasons.into_iter().flatten().collect();
        (!reasons.is_empty()).then(|| reasons.join("; "))
    }

    /// Returns the nodes that do not answer, and are not among these.
    pub(super) fn silent_except(&self, without: &[NodeId]) -> Vec<NodeId> {
        self.silent.iter().copied().filter(|node| !without.contains(node)).collect()
    }
}

/// Returns a sentence about these nodes, if there are any: `of_one` or `of_many` follows their names.
pub(super) fn sentence(nodes: &[NodeId], of_one: &str, of_many: &str) -> Option<String> {
    let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    match nodes {
        [] => None,
        [node] => Some(format!("node {node} {of_one}")),
        _ => Some(format!("nodes {} {of_many}", ids.join(", "))),
    }
}

/// Returns what the upgrade waits for that is not finalized, from reports that are requested now.
#[boxed]
pub async fn pending_upgrade(groups: &Groups, catalog: &Catalog) -> PendingUpgrade {
    let nodes = present_nodes(catalog);
    Observations::ask(groups, nodes.clone()).await.pending_upgrade(&nodes, CATALOG_FORMAT)
}

/// Returns the nodes that must know a format before the catalog gets it.
pub(super) fn present_nodes(catalog: &Catalog) -> Vec<NodeId> {
    catalog.present_nodes().map(|(node, _)| node).collect()
}
