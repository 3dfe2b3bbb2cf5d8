//! Tests of the links of each topology.

use proptest::prelude::*;

use super::*;
use crate::topology::SiteLink;
use tetrarch_model::Incarnation;

fn nodes(ids: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
    ids.into_iter().map(NodeId).collect()
}

fn reached(links: &[Link], start: NodeId) -> BTreeSet<NodeId> {
    let mut reached = BTreeSet::from([start]);
    loop {
        let before = reached.len();
        for link in links {
            if reached.contains(&link.from) {
                reached.insert(link.to);
            }
        }
        if reached.len() == before {
            return reached;
        }
    }
}

fn site(from: u64, to: u64) -> SiteLink {
    SiteLink {
        from: NodeId(from),
        to: NodeId(to),
        mode: LinkMode::Interval(50),
        bytes_per_s: Some(7),
        hours: Some((22, 4)),
    }
}

proptest! {
    #[test]
    fn mesh_ring_and_hub_connect_all_nodes(
        ids in prop::collection::btree_set(1..200_u64, 1..12),
        hub in 1..200_u64,
    ) {
        let nodes = nodes(ids);
        for topology in [Topology::Mesh, Topology::Ring, Topology::Hub(NodeId(hub))] {
            let links = links(&topology, &nodes);
            for &start in &nodes {
                prop_assert_eq!(reached(&links, start), nodes.clone());
            }
            let pairs: BTreeSet<_> = links.iter().map(|l| (l.from, l.to)).collect();
            prop_assert_eq!(pairs.len(), links.len());
            prop_assert!(links.iter().all(|link| link.from != link.to));
            if nodes.len() > 1 {
                prop_assert!(readers(&topology, &nodes).is_empty());
            }
        }
    }
}

#[test]
fn a_ring_has_two_neighbours_for_each_node() {
    let links = links(&Topology::Ring, &nodes(1..=5));
    assert_eq!(links.len(), 10);
    assert!(links.iter().all(|link| link.scope == LinkScope::All));
    let of_one: Vec<_> = links.iter().filter(|l| l.to == NodeId(1)).map(|l| l.from.0).collect();
    assert_eq!(of_one, [2, 5]);
}

#[test]
fn missing_hub_falls_back_to_a_mesh() {
    let three = nodes(1..=3);
    assert_eq!(links(&Topology::Hub(NodeId(9)), &three), links(&Topology::Mesh, &three));
    assert_eq!(links(&Topology::Hub(NodeId(2)), &three).len(), 4);
}

#[test]
fn site_links_keep_settings_and_define_readers() {
    let topology = Topology::Links(vec![site(1, 2), site(2, 1), site(2, 3), site(1, 9)]);
    let three = nodes(1..=4);
    let links = links(&topology, &three);
    assert_eq!(links.len(), 3, "node 9 is not there");
    assert!(links.iter().all(|l| l.hours == Some((22, 4)) && l.bytes_per_s == Some(7)));
    assert_eq!(readers(&topology, &three), nodes([3]), "4 is an island and no reader");
}

#[test]
fn holders_exclude_only_removed_nodes() {
    let entry = |state| NodeEntry { address: "a:1".to_owned(), incarnation: Incarnation(1), state };
    let all = BTreeMap::from([
        (NodeId(1), entry(NodeState::Active)),
        (NodeId(2), entry(NodeState::Joining)),
        (NodeId(3), entry(NodeState::Replaced { by: NodeId(2) })),
        (NodeId(4), entry(NodeState::Removed)),
    ]);
    assert_eq!(holders(&all), nodes(1..=3));
}

#[test]
fn topology_by_zones_needs_a_finalized_upgrade() {
    let change = |topology| crate::CatalogCommand::ChangeNamespace {
        name: "notes".to_owned(),
        if_epoch: None,
        key_bytes_max: None,
        value_bytes_max: None,
        quota: None,
        history_ms: None,
        topology: Some(topology),
    };
    assert_eq!([Topology::Ring, Topology::Zones].map(|it| change(it).min_format()), [1, 4]);
}

#[test]
fn connects_all_needs_permanent_push_paths() {
    let push = |from, to| SiteLink { mode: LinkMode::Push, hours: None, ..site(from, to) };
    let circle = vec![push(1, 2), push(2, 3), push(3, 1)];
    let nodes = nodes(1..=3);
    assert!(connects_all(&Topology::Links(circle.clone()), &nodes));
    assert!(connects_all(&Topology::Mesh, &nodes));
    assert!(!connects_all(&Topology::Links(circle[..2].to_vec()), &nodes));
    let slow = vec![circle[0].clone(), circle[1].clone(), site(3, 1)];
    assert!(!connects_all(&Topology::Links(slow), &nodes));
}
