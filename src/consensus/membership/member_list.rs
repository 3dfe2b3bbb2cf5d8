//! The members of the cluster as another node knows them.
//!
//! Why it exists: a node learns the members from the catalog, which it gets from them. If all nodes
//! that it knew have left the cluster while it was away, it can only ask those that connect to it.
//!
//! Promises: a list replaces what this node knows only if it belongs to a newer catalog. Relies on
//! the handshake, which has shown that both nodes belong to the same cluster.

use serde::{Deserialize, Serialize};

use crate::limits::MEMBER_LIST_MAX;
use crate::rpc_channels::MEMBER_LIST;
use tetrarch_model::{GroupId, Incarnation, NodeId};
use tetrarch_peer::Transport;
use tetrarch_placement::Catalog;

/// The members at one epoch of the catalog.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberList {
    /// The epoch.
    pub epoch: u64,
    /// All nodes that were not removed: id, address, data directory.
    pub nodes: Vec<(NodeId, String, Incarnation)>,
    /// The voters of the system group.
    pub voters: Vec<NodeId>,
}

impl MemberList {
    /// Returns the members of a catalog.
    pub fn of(catalog: &Catalog) -> Self {
        let node = |(node, entry): (NodeId, &tetrarch_placement::NodeEntry)| {
            (node, entry.address.clone(), entry.incarnation)
        };
        let system = catalog.groups.get(&GroupId::SYSTEM);
        Self {
            epoch: catalog.epoch,
            nodes: catalog.present_nodes().map(node).collect(),
            voters: system.map(|system| system.replicas.clone()).unwrap_or_default(),
        }
    }

    /// Returns the address of a node.
    pub fn address(&self, node: NodeId) -> Option<&str> {
        self.nodes.iter().find(|(known, ..)| *known == node).map(|(_, address, _)| &**address)
    }
}

/// Asks another node for the members that it knows; `None` if it does not answer, or knows none.
pub(super) async fn ask(transport: &dyn Transport, node: NodeId) -> Option<MemberList> {
    MEMBER_LIST.call_at_any_distance(transport, node, &(), MEMBER_LIST_MAX).await.ok()?
}
