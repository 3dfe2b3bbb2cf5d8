//! Asks the replicas of a namespace about their disks.
//!
//! Promises: a node that does not respond never counts as full.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;

use super::EtcdNamespace;
use tetrarch_admin::health::{MachineReport, lack_space};
use tetrarch_admin::rpc_server::HEALTH_REPORT;
use tetrarch_model::NodeId;
use tetrarch_runtime::CollectBTree;

impl EtcdNamespace {
    /// Returns the reports of those nodes that respond.
    pub(super) async fn machines(
        &self,
        nodes: BTreeSet<NodeId>,
    ) -> BTreeMap<NodeId, MachineReport> {
        let admin = &self.store.admin;
        let ask = |node| async move {
            if node == self.service.node() {
                return Some((node, admin.machine()));
            }
            Some((node, admin.call_node(node, &HEALTH_REPORT).await?.decode().ok()?.machine))
        };
        join_all(nodes.into_iter().map(ask)).await.into_iter().flatten().collect_btree()
    }

    /// Returns whether full disks leave a group of the namespace without a majority that has space.
    pub(super) async fn has_full_disks(&self) -> bool {
        let Some(catalog) = self.service.catalog() else { return false };
        let (main, leaders) =
            (catalog.group_of(self.main_slot()), &self.service.coordinator.leaders);
        let groups: Vec<_> = catalog
            .groups
            .iter()
            .filter(|(id, it)| Some(**id) == main || (self.is_partitioned() && it.is_shared()))
            .map(|(_, group)| &group.replicas)
            .collect();
        // A status must not wait for a dead node.
        let is_asked = |node: &NodeId| *node == self.service.node() || !leaders.is_avoided(*node);
        let nodes = groups.iter().copied().flatten().copied().filter(is_asked).collect_btree();
        let machines = self.machines(nodes).await;
        let is_full = |node: &NodeId| machines.get(node).map(MachineReport::is_disk_full);
        groups.iter().any(|replicas| lack_space(replicas.iter().map(is_full)))
    }
}

#[cfg(test)]
mod tests {
    use tetrarch_consensus::ProposeError;
    use tetrarch_model::etcd::Put;
    use tetrarch_placement::Layout;

    use crate::store::EtcdError;
    use crate::store::testing::TestEtcd;
    use tetrarch_service::testing::LinkState;
    use tetrarch_service::{ErrorCode, ErrorKind};

    #[tokio::test(start_paused = true)]
    async fn namespace_is_full_while_no_majority_has_space() {
        for layout in [Layout::Etcd, Layout::Kubernetes] {
            let etcd = TestEtcd::new(layout).await;
            let _others = (etcd.node(2, true).await, etcd.node(3, true).await);
            let is_full_with = async |nodes: &[u64]| {
                *etcd.full_disks.lock() = nodes.to_vec();
                etcd.namespace.is_full(&etcd.context()).await.unwrap()
            };
            assert!(is_full_with(&[2, 3]).await);
            assert!(!is_full_with(&[2]).await);
            etcd.world.set_link(3, LinkState::Closed);
            assert!(is_full_with(&[2]).await);
            etcd.world.set_link(2, LinkState::Closed);
            assert!(!is_full_with(&[]).await);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn refused_put_names_the_disk_and_keeps_its_native_code() {
        let etcd = TestEtcd::new(Layout::Etcd).await;
        (0..1000).for_each(|_| etcd.world.refuse_next(ProposeError::DiskFull));
        let put = Put { key: "k".into(), ..Put::default() };
        let refused = etcd.namespace.put(put, &etcd.context()).await;
        let Err(EtcdError::Service(error)) = refused else { panic!("{refused:?}") };
        assert!(matches!(error.kind, ErrorKind::DiskFull { .. }), "{error}");
        assert_eq!(error.error_code(), ErrorCode::Overloaded);
    }
}
