//! The routing table of the newest catalog that this node knows.
//!
//! Why it exists: a request needs the table several times, and the catalog hardly ever changes.
//! Promises: a table is built once for each catalog; while there is no newer one, getting it costs
//! a shared lock and no more.

use std::sync::Arc;

use parking_lot::RwLock;
use tokio::sync::watch;

use tetrarch_placement::Catalog;

use super::route::RoutingTable;

/// The catalog of this node, and its routing table.
#[derive(Debug)]
pub struct CurrentTable(RwLock<Latest>);

#[derive(Debug)]
struct Latest {
    catalog: watch::Receiver<Option<Arc<Catalog>>>,
    /// The table of the catalog that was read last; `None` before the cluster is bootstrapped.
    table: Option<Arc<RoutingTable>>,
}

impl CurrentTable {
    /// Follows the catalog of a node.
    pub(crate) fn of(catalog: watch::Receiver<Option<Arc<Catalog>>>) -> Self {
        let mut latest = Latest { catalog, table: None };
        latest.refresh();
        Self(RwLock::new(latest))
    }

    /// Returns the routing table of a bootstrapped cluster.
    pub(crate) fn get(&self) -> Option<Arc<RoutingTable>> {
        let latest = self.0.read();
        if let Ok(false) = latest.catalog.has_changed() {
            return latest.table.clone();
        }
        drop(latest);
        self.0.write().refresh()
    }

    /// Follows another catalog from now on: in tests, the replicas of a node can stop.
    #[cfg(any(test, feature = "testing"))]
    pub fn follow(&self, catalog: watch::Receiver<Option<Arc<Catalog>>>) {
        let mut latest = self.0.write();
        latest.catalog = catalog;
        latest.refresh();
    }
}

impl Latest {
    fn refresh(&mut self) -> Option<Arc<RoutingTable>> {
        let catalog = self.catalog.borrow_and_update().clone().filter(|c| c.is_founded());
        let is_known = |catalog: &Arc<Catalog>| {
            self.table.as_ref().is_some_and(|table| Arc::ptr_eq(&table.catalog, catalog))
        };
        if !catalog.as_ref().is_some_and(is_known) {
            let earlier = self.table.as_deref();
            self.table = catalog.map(|catalog| Arc::new(RoutingTable::of(catalog, earlier)));
        }
        self.table.clone()
    }
}
