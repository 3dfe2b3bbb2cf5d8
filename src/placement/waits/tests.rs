//! Tests of what changes wait for, and of the orders that are refused.

use super::*;
use crate::Topology;
use crate::departures::tests::{Cluster, drop_node, remove};
use crate::limits::REPLACE_AFTER_MS_DEFAULT;

impl Cluster {
    fn refusal(&self, command: PlacementCommand) -> String {
        refusal(&self.catalog, &self.facts, &CatalogCommand::Placement(command)).unwrap_or_default()
    }

    fn waits(&self) -> Vec<Wait> {
        waits(&self.catalog, &self.facts)
    }
}

fn replicas(replicas: u64) -> PlacementCommand {
    PlacementCommand::Configure {
        replicas: Some(replicas),
        replace_after_ms: None,
        leader_zone: None,
        copy_bytes_per_s: None,
    }
}

#[test]
fn removal_is_checked_against_the_nodes_that_answer() {
    for silent_ms in [1, REPLACE_AFTER_MS_DEFAULT] {
        let mut cluster = Cluster::new(4);
        assert_eq!(cluster.refusal(remove(3)), "");
        cluster.silence(4, silent_ms);
        let reason = cluster.refusal(remove(3));
        assert!(reason.contains("start node 4 first"), "{reason}");
        assert_eq!(cluster.refusal(drop_node(3)), reason);
        assert_eq!(cluster.refusal(remove(4)), "", "the dead node can be removed");
    }
}

#[test]
fn second_removal_beside_a_dead_node_is_accepted() {
    let mut cluster = Cluster::new(5);
    cluster.silence(5, 1);
    cluster.order(remove(5));
    assert_eq!(cluster.refusal(remove(4)), "");
    cluster.order(remove(4));
    assert_eq!(cluster.waits(), []);
}

#[test]
fn orders_that_need_a_missing_majority_are_refused() {
    let mut cluster = Cluster::new(5);
    let held = cluster.catalog.groups[&GroupId(1)].replicas.clone();
    let free = cluster.catalog.staying_voters().into_iter().find(|node| !held.contains(node));
    cluster.silence(held[0].0, 1);
    cluster.silence(held[1].0, 1);
    let change = ReplicaChange::new(free, Some(held[0]));
    let move_replica = PlacementCommand::PlanChange { group: GroupId(1), change };
    for command in [remove(held[0].0), move_replica, replicas(2)] {
        let reason = cluster.refusal(command);
        assert!(reason.contains("no majority, since nodes"), "{reason}");
    }
    cluster.order(remove(held[0].0));
    assert_eq!(cluster.refusal(remove(held[0].0)), "", "a repeated order changes nothing");
    assert_eq!(cluster.refusal(drop_node(held[0].0)), "");
    let silent = Obstacle::NoMajority(BTreeSet::from([held[0], held[1]]));
    let waits = cluster.waits();
    let [Wait::Groups { groups, obstacle, .. }] = &waits[..] else { panic!("{waits:?}") };
    assert!(groups.contains(&GroupId(1)) && *obstacle == silent, "{waits:?}");
}

#[test]
fn orders_that_need_a_silent_or_full_node_are_refused() {
    let mut cluster = Cluster::new(3);
    cluster.join(4);
    let change = ReplicaChange::new(Some(NodeId(4)), Some(NodeId(1)));
    let commands = [
        CatalogCommand::Replace { old: NodeId(1), new: NodeId(4) },
        CatalogCommand::Placement(PlacementCommand::PlanChange { group: GroupId(1), change }),
        CatalogCommand::Placement(replicas(4)),
    ];
    for command in commands {
        let reason = |cluster: &Cluster| refusal(&cluster.catalog, &cluster.facts, &command);
        cluster.start(4);
        assert_eq!(reason(&cluster), None);
        cluster.facts.nodes.get_mut(&NodeId(4)).unwrap().free_bytes = 0;
        assert!(reason(&cluster).unwrap().contains("the disk of node 4"), "{command:?}");
        cluster.silence(4, 1);
        assert!(reason(&cluster).unwrap().contains("does not answer"), "{command:?}");
    }
}

#[test]
fn dead_node_of_three_can_be_replaced_or_done_without() {
    let mut cluster = Cluster::new(3);
    cluster.silence(3, 1);
    assert_eq!(cluster.waits(), [], "nothing is changing");
    assert_eq!(cluster.refusal(replicas(5)), "", "it is the number for a larger cluster");
    assert_eq!(cluster.refusal(replicas(2)), "");
    cluster.join(4);
    let replace = CatalogCommand::Replace { old: NodeId(3), new: NodeId(4) };
    assert_eq!(refusal(&cluster.catalog, &cluster.facts, &replace), None);
}

#[test]
fn removal_names_the_node_that_failed_meanwhile() {
    let mut cluster = Cluster::new(4);
    cluster.order(remove(3));
    assert_eq!(cluster.waits(), []);
    cluster.silence(4, 1);
    let text = cluster.waits().first().unwrap().to_string();
    assert!(text.starts_with("node 3 cannot leave yet: group"), "{text}");
    assert!(text.contains("node 4 does not answer: start it"), "{text}");
    cluster.order(PlacementCommand::CancelRemoval { node: NodeId(3) });
    assert_eq!(cluster.waits(), []);
}

#[test]
fn cancelled_move_names_the_majority_that_its_new_voters_lack() {
    let (mut cluster, group) = (Cluster::new(3), GroupId(1));
    cluster.join(4);
    let change = ReplicaChange::new(Some(NodeId(4)), Some(NodeId(1)));
    cluster.order(PlacementCommand::PlanChange { group, change });
    cluster.silence(4, 1);
    cluster.order(PlacementCommand::CancelChange { group });
    assert_eq!(cluster.waits(), [], "the old and the new voters have a majority");
    cluster.silence(2, 1);
    let obstacle = Obstacle::NoMajority(BTreeSet::from([NodeId(2), NodeId(4)]));
    let wait = Wait::Groups {
        groups: vec![group],
        leaving: BTreeSet::new(),
        obstacle,
        are_retired: false,
    };
    assert_eq!(cluster.waits(), [wait]);
}

#[test]
fn emptied_node_says_why_it_stays() {
    let (mut cluster, node) = (Cluster::new(4), NodeId(4));
    cluster.create_eventual(Topology::Mesh);
    cluster.facts.nodes.get_mut(&node).unwrap().has_handed_over = false;
    cluster.order(remove(4));
    cluster.settle();
    assert_eq!(cluster.waits(), [Wait::Handover(node)]);
    cluster.silence(4, 1);
    assert_eq!(cluster.waits(), [Wait::DropOrder(node)]);
    cluster.order(drop_node(4));
    assert_eq!(cluster.waits(), [Wait::Silence(node)]);
}

#[test]
fn long_lists_are_shortened() {
    assert_eq!(listed("node", [1]), "node 1");
    assert_eq!(listed("group", 1..=20), "groups 1, 2, 3, 4, 5, 6, 7, 8 and 12 more");
}

#[test]
fn leader_reports_a_change_that_does_not_end() {
    let (mut cluster, group) = (Cluster::new(3), GroupId(1));
    cluster.join(4);
    let change = ReplicaChange::new(Some(NodeId(4)), Some(NodeId(1)));
    cluster.order(PlacementCommand::PlanChange { group, change });
    let reported = |step: String| reported_waits(&cluster.catalog, &[(group, step)].into());
    assert_eq!(reported("node 4 is catching up".to_owned()), []);
    let waits = reported(format!("{BLOCKED_STEP}the link is too slow"));
    assert_eq!(
        waits[0].to_string(),
        "the change of group 1 does not end, since the link is too slow"
    );
}
