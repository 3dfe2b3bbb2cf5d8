//! Tests of the first assignment: distinct replicas, evenly spread leaders, group 0 on all nodes.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

fn nodes(count: u64) -> Vec<NodeId> {
    // The ids are neither dense nor start at a round number.
    (0..count).map(|n| NodeId(7 + n * 10)).collect()
}

/// Returns the difference between the largest and the smallest count per node.
fn spread<'a>(nodes: &[NodeId], held: &(impl Iterator<Item = &'a NodeId> + Clone)) -> usize {
    let counts = nodes.iter().map(|node| held.clone().filter(|&held| held == node).count());
    let (least, max) =
        counts.fold((usize::MAX, 0), |(least, max), count| (least.min(count), max.max(count)));
    max - least
}

fn check_invariants(count: u64, groups: u64, replicas: u64) {
    let case = format!("{count} nodes, {groups} groups, {replicas} replicas");
    let nodes = nodes(count);
    let assigned = assign(&nodes, groups, replicas);
    assert_eq!(assigned.len() as u64, groups + 1, "{case}");

    for (group, entry) in &assigned {
        let distinct: BTreeSet<_> = entry.replicas.iter().collect();
        let wanted = if group.0 == 0 { count } else { replicas.min(count) };
        assert_eq!(distinct.len() as u64, wanted, "group {group}, {case}");
        assert_eq!(entry.replicas.len() as u64, wanted, "group {group}, {case}");
        assert_eq!(entry.founders, entry.replicas, "group {group}, {case}");
        assert_eq!(entry.replicas.first(), Some(&entry.preferred), "group {group}, {case}");
        let index = usize::try_from(group.0 % count).unwrap();
        assert_eq!(entry.preferred, nodes[index], "group {group}, {case}");
        assert_eq!(entry.ranges.is_empty(), group.0 == 0, "group {group}, {case}");
    }

    let data = || assigned.iter().filter(|(group, _)| group.0 > 0).map(|(_, entry)| entry);
    assert!(spread(&nodes, &data().map(|entry| &entry.preferred)) <= 1, "leaders, {case}");
    let held = spread(&nodes, &data().flat_map(|entry| &entry.replicas));
    assert!(held as u64 <= replicas.min(count), "replicas, {case}: {held} apart");
}

#[test]
fn leaders_are_even_on_clusters_of_every_usual_size() {
    for count in [1, 2, 3, 5, 7] {
        for groups in [1, 2, 16, 24, 40, 56, 100, 1000] {
            for replicas in [1, 3, 5] {
                check_invariants(count, groups, replicas);
            }
        }
    }
}

proptest! {
    #[test]
    fn assignment_keeps_its_invariants(count in 1u64..12, groups in 16u64..300, replicas in 1u64..9) {
        check_invariants(count, groups, replicas);
    }

    #[test]
    fn assignment_ignores_the_order_of_nodes(
        shuffled in Just(nodes(7)).prop_shuffle(),
    ) {
        prop_assert_eq!(assign(&shuffled, 24, 3), assign(&nodes(7), 24, 3));
    }
}

#[test]
fn three_nodes_with_24_groups_match_the_readme() {
    let assigned = assign(&[NodeId(3), NodeId(1), NodeId(2)], 24, 3);
    let of = |group| assigned.get(&GroupId(group)).unwrap();
    assert_eq!(of(0).preferred, NodeId(1));
    assert_eq!(of(1).preferred, NodeId(2));
    assert_eq!(of(2).replicas, [3, 1, 2].map(NodeId));
    assert_eq!(of(24).preferred, NodeId(1));
}

#[test]
#[should_panic(expected = "at least one node")]
fn assignment_to_no_nodes_panics() {
    drop(assign(&[], 16, 3));
}
