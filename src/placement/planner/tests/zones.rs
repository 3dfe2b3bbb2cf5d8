//! Tests that no zone holds a majority of a group if the nodes allow otherwise.

use super::*;

/// Returns the most voters that a group has in a zone that begins with one of these names.
fn most_in(cluster: &Cluster, group: GroupId, zones: &[&str]) -> usize {
    let voters = cluster.voters(group);
    let count =
        |zone| voters.iter().filter(|n| cluster.catalog.zone(**n).starts_with(zone)).count();
    zones.iter().map(|zone| count(*zone)).max().unwrap()
}

#[test]
fn three_zones_of_several_nodes_can_lose_any_zone() {
    for (zones, replicas) in
        [("a a a b b b c c c", 3), ("a a a b b c c", 3), ("a a a b b b c c c", 5)]
    {
        let mut cluster = Cluster::in_zones(zones, 18, replicas);
        cluster.settle();
        assert_eq!(cluster.voters(GroupId::SYSTEM).len(), 5);
        for group in cluster.catalog.groups.keys() {
            let most = most_in(&cluster, *group, &["a", "b", "c"]);
            assert!(2 * most < cluster.voters(*group).len(), "{zones}: group {group}");
        }
    }
}

#[test]
fn existing_majority_in_one_zone_is_moved_apart() {
    let mut cluster = Cluster::in_zones("a a a b b b c c c", 3, 3);
    cluster.settle();
    let system = cluster.catalog.groups.get_mut(&GroupId::SYSTEM).unwrap();
    (system.replicas, system.preferred) = ([1, 2, 3, 4, 7].map(NodeId).to_vec(), NodeId(1));
    assert!(cluster.next(GroupId::SYSTEM).starts_with("next, it moves from node"));
    assert_eq!(cluster.settle(), 1);
    assert_eq!(most_in(&cluster, GroupId::SYSTEM, &["a", "b", "c"]), 2);
}

#[test]
fn system_group_has_three_voters_if_five_would_need_one_zone() {
    let mut cluster = Cluster::in_zones("a a a b c", 4, 3);
    cluster.settle();
    assert_eq!(most_in(&cluster, GroupId::SYSTEM, &["a", "b", "c"]), 1);
    cluster.join(6);
    cluster.zone(6, "b");
    cluster.set_silent(6, 1_000);
    cluster.settle();
    assert_eq!(cluster.voters(GroupId::SYSTEM).len(), 3, "node 6 cannot be the fifth voter");
    cluster.set_live(6);
    cluster.settle();
    assert_eq!(cluster.voters(GroupId::SYSTEM).len(), 5);
    assert_eq!(most_in(&cluster, GroupId::SYSTEM, &["a", "b", "c"]), 2);
}

#[test]
fn every_part_of_a_zone_name_is_a_failure_domain() {
    let zones = "eu/n/1 eu/n/2 eu/n/3 eu/n/4 eu/s/1 eu/w/1";
    let mut cluster = Cluster::in_zones(zones, 6, 3);
    cluster.settle();
    for group in cluster.catalog.groups.keys() {
        assert_eq!(most_in(&cluster, *group, &["eu/n"]), 1, "group {group}");
    }
}

#[test]
fn explanation_names_the_zone_that_a_group_needs() {
    let mut cluster = Cluster::in_zones("a a b", 3, 3);
    cluster.settle();
    let next = cluster.next(GroupId(1));
    assert!(next.ends_with("it has no majority without zone a"), "{next}");
}

#[test]
fn leaders_follow_the_writers_to_a_replica_in_their_region() {
    let mut cluster = Cluster::in_zones("eu/a eu/b eu/c us/a us/b us/c ap/a ap/b ap/c", 9, 3);
    cluster.set_leader_zone(tetrarch_model::zone::WRITERS);
    cluster.settle();
    let groups = cluster.catalog.shared_groups();
    let mut regions_after = |writes: &[(u64, u64)]| {
        let writers: BTreeMap<_, _> =
            writes.iter().map(|(node, count)| (NodeId(*node), *count)).collect();
        cluster.facts.writers = groups.iter().map(|group| (*group, writers.clone())).collect();
        cluster.settle();
        let zone_of =
            |group: &GroupId| cluster.catalog.zone(cluster.catalog.groups[group].preferred);
        let regions = groups.iter().map(zone_of).map(tetrarch_model::zone::region);
        let mut regions: Vec<String> = regions.map(str::to_owned).collect();
        regions.dedup();
        regions
    };
    assert_eq!(regions_after(&[(1, 1_000_000)]), ["eu"]);
    assert_eq!(regions_after(&[(1, 1_000_000), (4, 1_500_000)]), ["eu"], "too few for a move");
    let spread_over_us = [(1, 1_000_000), (4, 800_000), (5, 800_000), (6, 800_000)];
    assert_eq!(regions_after(&spread_over_us), ["us"]);
}
