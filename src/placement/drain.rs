//! Drained nodes, which keep their replicas and votes, but lead only the groups that no other node can lead.
//!
//! Promises: as [`change`](super::change). A node stays drained until an operator undoes that, or the node is
//! removed. A node that replaces it is not drained. The command needs catalog format 5.

use super::catalog::{Catalog, NodeState};
use super::change::{CatalogRejection, Change, refuse};
use super::command::RejectionCode;
use tetrarch_model::NodeId;

impl Catalog {
    /// Returns whether an operator keeps leadership off a node.
    pub fn is_drained(&self, node: NodeId) -> bool {
        self.drained.contains(&node)
    }

    /// Returns those of the nodes that are not drained, or all of them if there is none.
    pub fn undrained_or_all(&self, nodes: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
        let (drained, others): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| self.is_drained(*node));
        if others.is_empty() { drained } else { others }
    }

    pub(super) fn set_drained(
        &mut self,
        node: NodeId,
        is_drained: bool,
    ) -> Result<Change, CatalogRejection> {
        let Some(entry) = self.nodes.get(&node) else {
            let reason =
                format!("there is no node {node}; `tetrarch cluster status` lists the nodes");
            return refuse(RejectionCode::UnknownNode, reason);
        };
        if is_drained && entry.state == NodeState::Removed {
            let reason = format!("node {node} was removed, so it leads nothing and needs no drain");
            return refuse(RejectionCode::NodeRemoved, reason);
        }
        let is_new =
            if is_drained { self.drained.insert(node) } else { self.drained.remove(&node) };
        Ok(if is_new { Change::Made } else { Change::None })
    }
}
