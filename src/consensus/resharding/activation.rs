//! Gives committed children their slots, from which moment they serve.
//!
//! Promises: the driver does it at once, and so does the leader of a child when it gets the catalog. If that leader
//! is cut off from the driver, any other replica does it.

use std::sync::Arc;

use futures_util::future::join_all;

use super::limits::{ACTIVATION_ROUND_TRIPS, CALL_MAX, RETRY_MAX};
use super::messages;
use crate::raft::groups::Groups;
use tetrarch_model::{Command, GroupId, OWNED_KEY};

/// Sets the slots of those of the children that serve by this node's catalog.
pub(super) async fn activate(groups: &Arc<Groups>, children: impl Iterator<Item = GroupId>) {
    let Some(catalog) = groups.catalog().borrow().clone() else { return };
    let deadline = groups.env().clock.now() + CALL_MAX;
    let activate = async |child: GroupId| {
        let ranges = catalog.groups.get(&child)?.ranges.clone();
        let command = Command::SetOwnership { ranges, epoch: catalog.epoch };
        messages::propose(groups, child, &command, deadline).await.ok()
    };
    join_all(children.map(activate).collect::<Vec<_>>()).await;
}

/// Activates the children with a replica here that still have no slots a while after their commit.
pub(super) async fn help_leaders(groups: &Arc<Groups>) {
    let mut changes = groups.catalog();
    loop {
        changes.mark_unchanged();
        if !waiting(groups).is_empty() {
            tokio::time::sleep(groups.time_limit(RETRY_MAX, ACTIVATION_ROUND_TRIPS)).await;
            activate(groups, waiting(groups).into_iter()).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

fn waiting(groups: &Groups) -> Vec<GroupId> {
    let Some(catalog) = groups.catalog().borrow().clone() else { return Vec::new() };
    let founding = catalog.resharding.founding_groups;
    let is_waiting = |child: &GroupId| {
        founding > 0
            && child.0 > founding
            && catalog.assigns_replica(*child, groups.node())
            && groups.get(*child, OWNED_KEY).is_ok_and(|read| read.value.is_none())
    };
    catalog.shared_groups().into_iter().filter(is_waiting).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::testing::{test_env, test_node};
    use tetrarch_model::{ClusterId, Incarnation, NodeId};
    use tetrarch_peer::MemoryNetwork;
    use tetrarch_placement::{
        CATALOG_FORMAT, Catalog, CatalogCommand, HomeChange, Layout, Mode, NamespaceLimits,
        Topology,
    };

    /// Returns a catalog of three nodes, each with a replica of the founding group 1 and of a home.
    fn catalog_with_home() -> Catalog {
        let ids = [1, 2, 3].map(NodeId);
        let found = CatalogCommand::FoundInZones {
            format: CATALOG_FORMAT,
            cluster: ClusterId(1),
            nodes: ids.map(|id| (id, format!("h:{id}"), Incarnation(id.0))).into(),
            groups: 1,
            replicas: 3,
            zones: ids.map(|id| (id, format!("eu/{id}"))).into(),
        };
        let create = CatalogCommand::CreateNamespace {
            name: "orders".to_owned(),
            mode: Mode::Linearizable,
            layout: Layout::Home,
            limits: NamespaceLimits::default(),
            quota: None,
            history_ms: 1_000,
            data_type: None,
            topology: Topology::Mesh,
        };
        let home = HomeChange { zone: Some("eu".to_owned()), read_zones: None };
        let create_home = CatalogCommand::WithHomes {
            homes: BTreeMap::from([("orders".to_owned(), home)]),
            unreachable: BTreeSet::new(),
            command: Box::new(create),
        };
        let mut catalog = Catalog::unfounded();
        for command in [found, create_home] {
            let reply = catalog.apply(&command);
            assert!(reply.epoch().is_some(), "{reply:?}");
        }
        catalog
    }

    #[tokio::test(start_paused = true)]
    async fn child_without_slots_is_activated_and_a_home_is_not() {
        let mut catalog = catalog_with_home();
        let home = catalog.highest_group();
        assert!(catalog.home_of_group(home).is_some() && catalog.assigns_replica(home, NodeId(1)));
        let child = GroupId(home.0 + 1);
        let parent = catalog.groups.remove(&GroupId(1)).unwrap();
        catalog.groups.insert(child, parent);

        let (config, _rpc_server) = test_node(&MemoryNetwork::new(1), NodeId(1), test_env());
        config.catalog.send_replace(Some(Arc::new(catalog)));
        let groups = Groups::new(config).unwrap();
        for group in [home, child] {
            groups.open(group).await.unwrap();
        }
        assert_eq!(waiting(&groups), [child]);
    }
}
