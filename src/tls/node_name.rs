//! The internal DNS name of a node, which nodes and clients verify.

use tetrarch_types::NodeId;

/// The domain of the names of nodes.
pub(super) const NODE_DOMAIN: &str = "tetrarch.internal";

/// Returns the DNS name in the certificate of a node that proves which node it is.
pub fn node_name(node: NodeId) -> String {
    format!("node-{}.{NODE_DOMAIN}", node.0)
}

/// Returns whether a DNS name is in the domain of the names of nodes.
pub fn is_node_name(name: &str) -> bool {
    name.ends_with(NODE_DOMAIN)
}
