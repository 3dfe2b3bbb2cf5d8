//! Tests of what a cluster can lose, against trying every loss.

use proptest::prelude::*;

use super::*;
use crate::{CATALOG_FORMAT, CatalogCommand};
use tetrarch_model::{ClusterId, Incarnation};

fn ids(nodes: &[u64]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

/// Returns a cluster with a node in each of these zones, and one data group.
fn cluster(zones: &[&str]) -> Catalog {
    let nodes = (1..).zip(zones).map(|(id, _)| (NodeId(id), format!("n{id}:1"), Incarnation(id)));
    let mut catalog = Catalog::default();
    catalog.apply(&CatalogCommand::FoundInZones {
        format: CATALOG_FORMAT,
        cluster: ClusterId(1),
        nodes: nodes.collect(),
        groups: 1,
        replicas: 3,
        zones: (1..).zip(zones).map(|(id, zone)| (NodeId(id), (*zone).to_owned())).collect(),
    });
    assert!(catalog.is_founded());
    catalog
}

fn group(group: u64, voters: &[u64], answering: &[u64]) -> GroupVoters {
    GroupVoters {
        group: GroupId(group),
        sets: vec![ids(voters)],
        answering: ids(answering),
        lagging: ids(&[]),
    }
}

fn losable(tolerance: &FaultTolerance) -> Vec<&str> {
    tolerance.zones.iter().filter(|(_, zone)| zone.can_be_lost).map(|(name, _)| &**name).collect()
}

#[test]
fn only_nodes_that_answer_count() {
    let catalog = cluster(&["a", "b", "c"]);
    let all = catalog.recorded_fault_tolerance(&ids(&[1, 2, 3]));
    assert_eq!((all.nodes, losable(&all)), (Some(1), vec!["a", "b", "c"]));
    assert!(all.critical_nodes.is_empty());
    let two = catalog.recorded_fault_tolerance(&ids(&[1, 2]));
    assert_eq!((two.nodes, losable(&two)), (Some(0), vec!["c"]));
    assert_eq!(two.critical_nodes, ids(&[1, 2]));
    assert!(two.zones.values().all(|zone| zone.majority_of.is_empty()));
    let one = catalog.recorded_fault_tolerance(&ids(&[1]));
    assert_eq!((one.nodes, losable(&one)), (None, vec![]));
}

#[test]
fn five_nodes_with_three_copies_can_lose_one() {
    let tolerance = cluster(&[""; 5]).recorded_fault_tolerance(&ids(&[1, 2, 3, 4, 5]));
    assert_eq!((tolerance.nodes, tolerance.zones.len()), (Some(1), 0));
}

#[test]
fn lagging_voter_cannot_stand_in_for_another() {
    let (catalog, all) = (cluster(&["a", "b", "c"]), [1, 2, 3]);
    let with = |lagging: &[u64]| {
        catalog.fault_tolerance(&[GroupVoters { lagging: ids(lagging), ..group(0, &all, &all) }])
    };
    let one = with(&[3]);
    assert_eq!(
        (one.nodes, &one.critical_nodes, losable(&one)),
        (Some(0), &ids(&[1, 2]), vec!["c"])
    );
    let two = with(&[2, 3]);
    assert_eq!((two.nodes, two.critical_nodes), (Some(0), ids(&all)), "the quorum is not lost");
}

#[test]
fn system_group_and_regions_count() {
    let catalog = cluster(&["eu/a", "eu/a", "eu/a", "eu/b", "eu/c"]);
    let all = [1, 2, 3, 4, 5];
    let tolerance = catalog.fault_tolerance(&[group(0, &all, &all), group(1, &[1, 4, 5], &all)]);
    assert_eq!(losable(&tolerance), ["eu/b", "eu/c"]);
    assert_eq!(tolerance.zones["eu/a"].majority_of, [GroupId::SYSTEM]);
    assert!(tolerance.zones["eu"].has_all_voters && !tolerance.zones["eu/a"].has_all_voters);
}

#[test]
fn joint_membership_needs_a_majority_of_both_sets() {
    let catalog = cluster(&["a", "b", "c", "d"]);
    let tolerance = |voters: &[u64], answering| {
        let sets = vec![ids(&[1, 2, 3]), ids(&[1, 2, 4])];
        catalog.fault_tolerance(&[GroupVoters { sets, ..group(1, voters, answering) }])
    };
    let nodes = |voters, answering| tolerance(voters, answering).nodes;
    assert_eq!(nodes(&[1, 2, 3, 4], &[1, 2]), Some(0), "two of four are a majority of both");
    assert_eq!(nodes(&[1, 2, 3, 4], &[1, 3]), None);
    assert_eq!(tolerance(&[1, 2, 3, 4], &[1, 2, 4]).critical_nodes, ids(&[1, 2]));
}

proptest! {
    #[test]
    fn tolerance_is_what_trying_every_loss_finds(
        voters in proptest::collection::vec(1_u32..64, 1..4),
        answering in 0_u32..64,
    ) {
        let catalog = cluster(&["a", "a", "b", "b", "c", "c"]);
        let nodes = |mask: u32| (0..6).filter(move |at| mask >> at & 1 == 1).map(|at| NodeId(at + 1));
        let groups = (0..).zip(&voters).map(|(id, mask)| GroupVoters {
            lagging: ids(&[]),
            group: GroupId(id),
            sets: vec![nodes(*mask).collect()],
            answering: nodes(answering).collect(),
        });
        let tolerance = catalog.fault_tolerance(&groups.collect::<Vec<_>>());
        let survives = |lost: u32| {
            voters.iter().all(|set| (set & answering & !lost).count_ones() * 2 > set.count_ones())
        };
        let fatal = (0..64_u32).filter(|lost| !survives(*lost)).map(u32::count_ones).min().unwrap();
        prop_assert_eq!(tolerance.nodes, u64::from(fatal).checked_sub(1));
        let stopped = (0..).zip(&voters).filter(|(_, set)| (*set & answering).count_ones() * 2 <= set.count_ones());
        prop_assert_eq!(&tolerance.without_majority, &stopped.map(|(id, _)| GroupId(id)).collect());
        for (name, lost) in [("a", 0b11), ("b", 0b1100), ("c", 0b11_0000)] {
            let can_be_lost = tolerance.zones.get(name).map_or(survives(0), |zone| zone.can_be_lost);
            prop_assert_eq!(can_be_lost, survives(lost));
        }
    }
}
