//! A node whose data groups go on while its catalog stays behind, as after a partition.

use tokio::sync::watch;

use super::World;
use tetrarch_model::NodeId;

impl World {
    /// Keeps the catalog of a node as it is. Receivers from before follow the newest catalog.
    pub fn hold_catalog(&self, node: u64) {
        let catalog = watch::Sender::new(self.catalog.borrow().clone());
        self.state.lock().held_catalogs.insert(NodeId(node), catalog);
        self.follow_catalog(node);
    }

    /// Lets the catalog of a node catch up.
    pub fn release_catalog(&self, node: u64) {
        let held = self.state.lock().held_catalogs.remove(&NodeId(node)).unwrap();
        held.send_replace(self.catalog.borrow().clone());
        self.follow_catalog(node);
    }
}
