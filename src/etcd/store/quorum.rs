//! Tells whether this node is cut off from the quorum, for clients that then want to use another one.
//!
//! Promises: an election, a resharding, a slow disk or a pause of this process is no such case, since many clients give
//! up after `no leader`. It takes both: no sign of a leader, and no connections to a majority.

use std::sync::Arc;

use super::EtcdNamespace;
use crate::store::limits::ETCD_CUT_OFF_AFTER;
use tetrarch_model::{GroupId, Slot};
use tetrarch_placement::{Catalog, weakest_voters};
use tetrarch_service::Coordinator;

impl EtcdNamespace {
    /// Returns whether this node is cut off from the group of a partition.
    pub(super) fn is_leaderless(&self, slot: Slot) -> bool {
        let coordinator = &self.service.coordinator;
        let Some(routes) = coordinator.routing_table() else { return false };
        routes.group(slot).is_some_and(|group| is_cut_off_from(coordinator, &routes.catalog, group))
    }

    /// Returns whether this node reaches the quorum of no group that can hold keys of the namespace.
    pub fn lacks_quorum(&self) -> bool {
        let of_all = |catalog: Arc<Catalog>| {
            catalog
                .groups
                .keys()
                .filter(|group| catalog.home_of_group(**group).is_none())
                .all(|group| is_cut_off_from(&self.service.coordinator, &catalog, *group))
        };
        self.is_leaderless(self.main_slot())
            && (!self.is_partitioned() || self.service.catalog().is_some_and(of_all))
    }
}

fn is_cut_off_from(coordinator: &Coordinator, catalog: &Catalog, group: GroupId) -> bool {
    if coordinator.groups.confirmation_age(group).is_some_and(|age| age < ETCD_CUT_OFF_AFTER) {
        return false;
    }
    let is_reached = |node| {
        let lost = || coordinator.transport.lost_since(node).unwrap_or(coordinator.started);
        node == coordinator.node
            || coordinator.transport.is_connected(node)
            || coordinator.env.clock.now().since(lost()) < ETCD_CUT_OFF_AFTER
    };
    // A node without a replica gets no confirmations, and needs only the leader.
    if !coordinator.groups.hosts(group) && coordinator.leaders.known(group).is_some_and(is_reached)
    {
        return false;
    }
    coordinator.known_voter_sets(catalog, group).is_some_and(|sets| {
        let (voters, reached) = weakest_voters(&sets, is_reached);
        reached <= voters.len() / 2
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tetrarch_placement::Layout;

    use super::*;
    use crate::store::testing::TestEtcd;
    use tetrarch_service::testing::LinkState;

    #[tokio::test(start_paused = true)]
    async fn only_a_node_without_a_leader_and_a_majority_lacks_the_quorum() {
        for layout in [Layout::Etcd, Layout::Kubernetes] {
            let etcd = TestEtcd::new(layout).await;
            etcd.world.set_age(None);
            etcd.world.set_link(2, LinkState::Closed);
            tokio::time::advance(ETCD_CUT_OFF_AFTER).await;
            assert!(!etcd.namespace.lacks_quorum(), "two of three can elect a leader");
            etcd.world.set_link(3, LinkState::Closed);
            assert!(etcd.namespace.lacks_quorum());
            etcd.world.set_age(Some(Duration::ZERO));
            assert!(!etcd.namespace.lacks_quorum(), "a leader has just been confirmed");
        }
    }
}
