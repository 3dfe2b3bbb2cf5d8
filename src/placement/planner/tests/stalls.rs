//! Tests that a change that cannot proceed delays no other, and that the planner says why it waits.

use super::*;

#[test]
fn groups_without_a_majority_block_no_repair() {
    for is_planned_before in [false, true] {
        let mut cluster = Cluster::new(5, 24, 3);
        cluster.settle();
        let dead = BTreeSet::from([NodeId(3), NodeId(4)]);
        let groups = cluster.catalog.groups.keys().copied().skip(1);
        let (stuck, others): (Vec<_>, Vec<_>) =
            groups.partition(|group| dead.is_subset(&cluster.voters(*group)));
        assert!(stuck.len() > CHANGES_MAX);
        for group in stuck.iter().copied().take(CHANGES_MAX).filter(|_| is_planned_before) {
            let to = [1, 2].map(NodeId).into_iter().find(|n| !cluster.voters(group).contains(n));
            let change = ReplicaChange::new(to, Some(NodeId(3)));
            cluster.apply_placement(PlacementCommand::PlanChange { group, change });
        }
        cluster.set_silent(3, LOST_MS);
        cluster.set_silent(4, LOST_MS);
        let left = work_left(&cluster.catalog, &cluster.facts).changes;
        let stalled = cluster.planned().len() as u64;
        assert_eq!(cluster.settle() + stalled, left, "the estimate is right");
        assert!(others.iter().all(|group| cluster.live_copies(*group) == 3));
        let reason = "it has no majority, since nodes 3, 4 do not answer";
        let expected: Vec<_> = stuck.iter().map(|group| (*group, reason.to_owned())).collect();
        assert_eq!(obstacles(&cluster.catalog, &cluster.facts), expected);
    }
}

#[test]
fn changes_to_a_silent_node_give_up_their_places() {
    let mut cluster = Cluster::new(5, 24, 3);
    cluster.settle();
    cluster.join(6);
    cluster.record_plan();
    let waiting = cluster.planned();
    assert_eq!(waiting.len(), CHANGES_MAX);
    cluster.apply_placement(PlacementCommand::RemoveNode { node: NodeId(1) });
    cluster.set_silent(6, 1_000);
    cluster.record_plan();
    assert_eq!(cluster.planned(), waiting, "one late report begins no more changes");
    cluster.set_silent(6, NODE_STABLE_MS);
    cluster.record_plan();
    assert_eq!(cluster.finishable().len(), CHANGES_MAX);
    let next = cluster.next(*waiting.keys().next().unwrap());
    assert!(next.ends_with("to node 6, but node 6 does not answer"), "{next}");
}

#[test]
fn move_from_a_dead_node_to_a_leaving_one_is_finished() {
    let mut cluster = Cluster::new(5, 12, 3);
    cluster.settle();
    cluster.set_silent(5, NODE_GONE_MS);
    cluster.apply_placement(PlacementCommand::RemoveNode { node: NodeId(5) });
    let lacks_4 = |group: &GroupId| !cluster.voters(*group).contains(&NodeId(4));
    let group = cluster.catalog.groups_on(NodeId(5)).find(lacks_4).unwrap();
    let change = ReplicaChange::new(Some(NodeId(4)), Some(NodeId(5)));
    cluster.apply_placement(PlacementCommand::PlanChange { group, change });
    cluster.apply_placement(PlacementCommand::RemoveNode { node: NodeId(4) });
    cluster.record_plan();
    assert_eq!(cluster.planned()[&group], change);
    cluster.settle();
    assert_eq!((cluster.held(), cluster.catalog.groups_on(NodeId(4)).count()), (vec![12; 3], 0));
}

#[test]
fn leaving_node_keeps_its_copies_while_others_are_lost() {
    let mut cluster = Cluster::new(5, 12, 3);
    cluster.settle();
    cluster.apply_placement(PlacementCommand::RemoveNode { node: NodeId(1) });
    cluster.set_silent(3, LOST_MS);
    cluster.set_silent(5, LOST_MS);
    let group = GroupId(5);
    cluster.catalog.groups.get_mut(&group).unwrap().replicas = [1, 2, 4].map(NodeId).to_vec();
    cluster.settle();
    assert_eq!(cluster.live_copies(group), 3);
    assert_eq!(cluster.next(group), "a copy cannot leave its node, since nodes 3, 5 do not answer");
}

#[test]
fn explanation_names_a_leader_that_is_not_where_it_should_be() {
    let mut cluster = Cluster::in_zones("a b c", 3, 3);
    let group = GroupId(3);
    let next = |cluster: &Cluster, leader: Option<u64>| {
        explain(&cluster.catalog, &cluster.facts, group, leader.map(NodeId)).unwrap().next
    };
    assert_eq!(next(&cluster, Some(1)), "nothing: no move would spread copies or load better");
    assert_eq!(next(&cluster, None), "it elects a leader");
    let transfer = "node 2 hands the leadership to node 1 when that node";
    assert_eq!(next(&cluster, Some(2)), format!("{transfer} has caught up"));
    cluster.set_silent(1, 1_000);
    assert_eq!(next(&cluster, Some(2)), format!("{transfer} answers again"));
    cluster.set_live(1);
    cluster.set_leader_zone("c");
    assert_eq!(next(&cluster, Some(1)), "next, node 3 leads it");
    cluster.set_silent(3, 1_000);
    assert!(next(&cluster, Some(1)).starts_with("node 3 should lead it, but does not answer"));
    cluster.facts = ClusterFacts::default();
    assert!(next(&cluster, Some(1)).starts_with("unknown"));
}

#[test]
fn new_driver_does_not_cancel_the_removal_of_a_fourth_voter() {
    let mut cluster = Cluster::new(5, 3, 3);
    cluster.settle();
    cluster.set_silent(5, LOST_MS);
    let change = ReplicaChange::new(None, Some(NodeId(5)));
    cluster.apply_placement(PlacementCommand::PlanChange { group: GroupId::SYSTEM, change });
    cluster.finish(GroupId::SYSTEM, change);
    cluster.record_plan();
    assert_eq!(cluster.planned()[&GroupId::SYSTEM].add, None);
    // The new driver has only just noticed the silence.
    cluster.set_silent(5, 1);
    cluster.record_plan();
    assert!(!cluster.planned()[&GroupId::SYSTEM].is_cancelled);
}
