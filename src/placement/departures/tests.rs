//! Tests of cancelled removals, of the order to drop writes, and of the links of nodes that leave.

use std::collections::BTreeSet;

use super::*;
use crate::limits::NODE_GONE_MS;
use crate::links::{holders, links, readers};
use crate::{
    Action, CATALOG_FORMAT, CatalogCommand, CatalogReply, Layout, LinkMode, NamespaceLimits,
    NodeFacts, OnlyNode, PlacementCommand, SiteLink, Topology, plan,
};
use tetrarch_model::eventual::DataType;
use tetrarch_model::{ClusterId, Incarnation};

/// A catalog with facts in which all nodes answer at first.
pub(crate) struct Cluster {
    pub(crate) catalog: Catalog,
    pub(crate) facts: ClusterFacts,
}

impl Cluster {
    pub(crate) fn new(nodes: u64) -> Self {
        Self::in_format(CATALOG_FORMAT, nodes)
    }

    fn in_format(format: u64, count: u64) -> Self {
        let mut cluster = Self { catalog: Catalog::unfounded(), facts: ClusterFacts::default() };
        let nodes = (1..=count).map(|n| (NodeId(n), format!("h:{n}"), Incarnation(n))).collect();
        let (id, groups, replicas) = (ClusterId(1), 12, 3);
        cluster.apply(&CatalogCommand::FoundInFormat {
            format,
            cluster: id,
            nodes,
            groups,
            replicas,
        });
        (1..=count).for_each(|node| cluster.start(node));
        cluster
    }

    #[track_caller]
    pub(crate) fn apply(&mut self, command: &CatalogCommand) {
        let reply = self.catalog.apply(command);
        assert!(reply.epoch().is_some(), "{command:?}: {reply:?}");
        assert_eq!(self.catalog.check(), Ok(()));
        assert_eq!(Catalog::decode(&self.catalog.encode()).as_ref(), Ok(&self.catalog));
    }

    #[track_caller]
    pub(crate) fn order(&mut self, command: PlacementCommand) {
        self.apply(&CatalogCommand::Placement(command));
    }

    #[track_caller]
    fn refused(&mut self, command: PlacementCommand) -> RejectionCode {
        let before = self.catalog.clone();
        let reply = self.catalog.apply(&CatalogCommand::Placement(command));
        let CatalogReply::Refused { code, .. } = reply else { panic!("{reply:?}") };
        assert_eq!(self.catalog, before);
        code
    }

    pub(crate) fn start(&mut self, node: u64) {
        let (stable_ms, free_bytes) = (60_000, 1 << 40);
        let facts = NodeFacts { stable_ms, free_bytes, has_handed_over: true, silent_ms: 0 };
        self.facts.nodes.insert(NodeId(node), facts);
    }

    pub(crate) fn silence(&mut self, node: u64, silent_ms: u64) {
        self.facts.nodes.insert(NodeId(node), NodeFacts { silent_ms, ..NodeFacts::default() });
    }

    pub(crate) fn join(&mut self, id: u64) {
        let (node, address, incarnation) = (NodeId(id), format!("h:{id}"), Incarnation(id));
        self.apply(&CatalogCommand::AddNode { node, address, incarnation });
        self.start(id);
    }

    fn replace(&mut self, old: u64, new: u64) {
        self.join(new);
        self.apply(&CatalogCommand::Replace { old: NodeId(old), new: NodeId(new) });
    }

    pub(crate) fn create_eventual(&mut self, topology: Topology) {
        self.apply(&CatalogCommand::CreateNamespace {
            name: "far".to_owned(),
            mode: Mode::Eventual,
            layout: Layout::Spread,
            limits: NamespaceLimits::default(),
            quota: None,
            history_ms: 0,
            data_type: Some(DataType::Lww),
            topology,
        });
    }

    /// Executes plans until none is left; every change ends at once.
    pub(crate) fn settle(&mut self) {
        for _ in 0..1_000 {
            let actions = plan(&self.catalog, &self.facts);
            if actions.is_empty() {
                return;
            }
            actions.into_iter().map(Action::command).for_each(|command| self.order(command));
            for (group, change) in self.catalog.placement.clone().unwrap().changes {
                self.order(PlacementCommand::FinishChange { group, change });
            }
        }
        panic!("the plans do not come to rest");
    }

    fn state(&self, node: u64) -> NodeState {
        self.catalog.nodes[&NodeId(node)].state
    }

    fn stored(&self) -> &Topology {
        &self.catalog.namespaces["far"].topology
    }

    fn in_use(&self) -> Topology {
        self.catalog.topology_of(&self.catalog.namespaces["far"]).into_owned()
    }

    fn pairs(&self) -> BTreeSet<(u64, u64)> {
        let links = links(&self.in_use(), &holders(&self.catalog.nodes));
        links.iter().map(|link| (link.from.0, link.to.0)).collect()
    }
}

pub(crate) fn remove(node: u64) -> PlacementCommand {
    PlacementCommand::RemoveNode { node: NodeId(node) }
}

fn cancel(node: u64) -> PlacementCommand {
    PlacementCommand::CancelRemoval { node: NodeId(node) }
}

pub(crate) fn drop_node(node: u64) -> PlacementCommand {
    PlacementCommand::DropNode { node: NodeId(node), successor: None }
}

fn manual(pairs: &[(u64, u64)]) -> Topology {
    let link = |&(from, to): &(u64, u64)| {
        let (from, to) = (NodeId(from), NodeId(to));
        SiteLink { from, to, mode: LinkMode::Manual, bytes_per_s: None, hours: None }
    };
    Topology::Links(pairs.iter().map(link).collect())
}

#[test]
fn node_gets_its_share_again_after_a_cancelled_removal() {
    let mut cluster = Cluster::new(4);
    cluster.facts.nodes.get_mut(&NodeId(4)).unwrap().has_handed_over = false;
    cluster.order(remove(4));
    cluster.settle();
    assert_eq!(cluster.catalog.groups_on(NodeId(4)).count(), 0);
    cluster.order(cancel(4));
    let epoch = cluster.catalog.epoch;
    cluster.order(cancel(4));
    assert_eq!((cluster.state(4), cluster.catalog.epoch), (NodeState::Active, epoch));
    cluster.settle();
    assert!(cluster.catalog.groups_on(NodeId(4)).count() >= 8);

    cluster.start(4);
    cluster.order(remove(4));
    cluster.settle();
    assert_eq!(cluster.refused(cancel(4)), RejectionCode::NodeRemoved);
    assert_eq!(cluster.refused(cancel(9)), RejectionCode::UnknownNode);
}

#[test]
fn joining_node_joins_again_after_a_cancelled_removal() {
    let mut cluster = Cluster::new(3);
    cluster.join(4);
    cluster.order(remove(4));
    cluster.order(cancel(4));
    assert_eq!(cluster.state(4), NodeState::Joining);
}

#[test]
fn silent_node_with_eventual_namespaces_leaves_only_on_order() {
    let mut cluster = Cluster::new(4);
    cluster.create_eventual(Topology::Mesh);
    cluster.silence(4, 100 * NODE_GONE_MS);
    cluster.settle();
    assert_eq!(cluster.state(4), NodeState::Active, "`replace-after` moves replicas only");
    cluster.order(drop_node(4));
    cluster.order(cancel(4));
    cluster.order(remove(4));
    cluster.settle();
    assert_eq!(cluster.state(4), NodeState::Leaving, "the order ends with its removal");
    cluster.order(drop_node(4));
    cluster.settle();
    assert_eq!((cluster.state(4), cluster.catalog.departures.len()), (NodeState::Removed, 0));
}

#[test]
fn silent_node_without_eventual_namespaces_leaves_by_itself() {
    let mut cluster = Cluster::new(4);
    cluster.silence(4, NODE_GONE_MS);
    cluster.order(remove(4));
    cluster.settle();
    assert_eq!(cluster.state(4), NodeState::Removed);
}

#[test]
fn node_with_a_full_disk_leaves_unless_it_may_have_unsent_writes() {
    for (has_eventual, state) in [(false, NodeState::Removed), (true, NodeState::Leaving)] {
        let mut cluster = Cluster::new(4);
        if has_eventual {
            cluster.create_eventual(Topology::Mesh);
        }
        let full = NodeFacts { stable_ms: 0, silent_ms: 0, free_bytes: 0, has_handed_over: false };
        cluster.facts.nodes.insert(NodeId(4), full);
        cluster.order(remove(4));
        cluster.settle();
        assert_eq!(cluster.state(4), state);
    }
}

#[test]
fn answering_node_hands_over_despite_the_order_to_drop() {
    let mut cluster = Cluster::new(4);
    cluster.create_eventual(Topology::Mesh);
    cluster.facts.nodes.get_mut(&NodeId(4)).unwrap().has_handed_over = false;
    cluster.order(drop_node(4));
    cluster.settle();
    assert_eq!(cluster.state(4), NodeState::Leaving);
}

#[test]
fn cancelled_change_can_be_completed() {
    let (mut cluster, group) = (Cluster::new(3), GroupId(1));
    cluster.join(4);
    let change = ReplicaChange::new(Some(NodeId(4)), Some(NodeId(3)));
    cluster.order(PlacementCommand::PlanChange { group, change });
    cluster.order(PlacementCommand::CountReplica { group, node: NodeId(4), index: 7 });
    cluster.order(PlacementCommand::CancelChange { group });
    let change = ReplicaChange { is_cancelled: true, ..change };
    cluster.order(PlacementCommand::CompleteChange { group, change });
    let replicas = &cluster.catalog.groups[&group].replicas;
    assert!(replicas.contains(&NodeId(4)) && !replicas.contains(&NodeId(3)), "{replicas:?}");
    assert_eq!(cluster.catalog.counts_from(group, NodeId(4)), Some(7));
    let again = PlacementCommand::CompleteChange { group, change };
    assert_eq!(cluster.refused(again), RejectionCode::NotPlanned);
}

#[test]
fn successors_inherit_links() {
    let mut cluster = Cluster::new(3);
    cluster.create_eventual(manual(&[(1, 2), (2, 3)]));
    cluster.replace(1, 4);
    cluster.replace(2, 5);
    let inherited = [(1, 2), (2, 3), (4, 2), (1, 5), (4, 5), (5, 3)];
    assert_eq!(cluster.pairs(), inherited.into_iter().chain([(1, 4), (2, 5)]).collect());
    cluster.settle();
    assert_eq!((cluster.state(1), cluster.state(2)), (NodeState::Removed, NodeState::Removed));
    assert_eq!(cluster.pairs(), BTreeSet::from([(4, 5), (5, 3)]));
    let Topology::Links(stored) = cluster.stored() else { panic!("it has links") };
    assert!(stored.len() == 2 && stored.iter().all(|link| link.mode == LinkMode::Manual));
}

#[test]
fn cancelled_replacement_leaves_the_links_as_they_were() {
    let mut cluster = Cluster::new(3);
    cluster.create_eventual(manual(&[(1, 3)]));
    cluster.replace(3, 4);
    let read_replicas = readers(&cluster.in_use(), &holders(&cluster.catalog.nodes));
    assert_eq!(read_replicas, BTreeSet::from([NodeId(3), NodeId(4)]));
    cluster.order(cancel(3));
    assert_eq!(cluster.in_use(), manual(&[(1, 3)]));
    assert_eq!(cluster.catalog.namespaces["far"].epoch, cluster.catalog.epoch);
}

#[test]
fn hub_goes_to_the_successor_or_becomes_a_mesh() {
    let mut cluster = Cluster::new(4);
    cluster.create_eventual(Topology::Hub(NodeId(2)));
    cluster.replace(2, 5);
    assert_eq!(cluster.in_use(), Topology::Hub(NodeId(5)));
    cluster.settle();
    assert_eq!(*cluster.stored(), Topology::Hub(NodeId(5)));
    cluster.order(remove(5));
    cluster.settle();
    assert_eq!(*cluster.stored(), Topology::Mesh);
}

#[test]
fn recovery_takes_lost_nodes_out_of_topologies() {
    for (before, after) in
        [(Topology::Hub(NodeId(2)), Topology::Mesh), (manual(&[(1, 2)]), manual(&[]))]
    {
        let mut cluster = Cluster::new(4);
        cluster.create_eventual(before);
        cluster.order(drop_node(1));
        let only = OnlyNode { node: NodeId(1), address: "h:1".into(), incarnation: Incarnation(9) };
        cluster.catalog = cluster.catalog.recovered(ClusterId(2), 1, only, &[].into()).unwrap();
        assert_eq!((cluster.stored(), cluster.catalog.departures.len()), (&after, 0));
    }
}

#[test]
fn format_2_stays_as_release_0_2_0_has_it() {
    let mut cluster = Cluster::in_format(2, 3);
    cluster.create_eventual(manual(&[(1, 2)]));
    let entry = cluster.catalog.namespaces["far"].clone();
    cluster.replace(1, 4);
    assert_eq!(cluster.refused(cancel(1)), RejectionCode::NotFinalized);
    assert_eq!(cluster.refused(drop_node(1)), RejectionCode::NotFinalized);
    cluster.settle();
    assert_eq!(
        (cluster.state(1), &cluster.catalog.namespaces["far"]),
        (NodeState::Removed, &entry)
    );
}
