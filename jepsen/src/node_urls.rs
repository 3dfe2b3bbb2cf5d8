//! The nodes that clients use, with their URLs.
//!
//! Why it exists: nodes join and leave while clients read and write. Promises: all clones share one
//! list, so that a change applies to the next request of every client.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

/// Returns the port at which a node with this port serves etcd's API, if it does.
pub fn etcd_port(port: u16) -> u16 {
    port.saturating_add(1)
}

/// The shared list of nodes, by number.
#[derive(Clone, Debug, Default)]
pub struct NodeUrls {
    urls: Arc<RwLock<BTreeMap<u32, String>>>,
}

impl NodeUrls {
    /// Returns the numbers of the nodes.
    pub fn numbers(&self) -> Vec<u32> {
        self.urls.read().keys().copied().collect()
    }

    /// Returns the base URL of a node, if clients use it.
    pub fn url(&self, node: u32) -> Option<String> {
        self.urls.read().get(&node).cloned()
    }

    /// Returns all nodes with their base URLs.
    pub fn all(&self) -> BTreeMap<u32, String> {
        self.urls.read().clone()
    }

    /// Lets clients use a node.
    pub fn add(&self, node: u32, url: String) {
        self.urls.write().insert(node, url);
    }

    /// Lets no client use a node any more.
    pub fn remove(&self, node: u32) {
        self.urls.write().remove(&node);
    }
}

impl FromIterator<(u32, String)> for NodeUrls {
    fn from_iter<T: IntoIterator<Item = (u32, String)>>(nodes: T) -> Self {
        Self { urls: Arc::new(RwLock::new(nodes.into_iter().collect())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_applies_to_all_clones() {
        let nodes: NodeUrls = [(1, "http://a".to_owned())].into_iter().collect();
        let same = nodes.clone();
        nodes.add(4, "http://b".into());
        nodes.remove(1);
        assert_eq!((same.numbers(), same.url(4)), (vec![4], Some("http://b".into())));
        assert_eq!(same.url(1), None);
    }
}
