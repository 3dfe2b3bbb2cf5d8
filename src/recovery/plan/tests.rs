//! Tests of the start of the new logs, of the new node, and of the checks of paths.

use tetrarch_consensus::raft::offline::{EntryId, LastVote};
use tetrarch_model::recovery::first_index_after;
use tetrarch_placement::CatalogCommand;

use super::*;

fn entry(term: u64, index: u64) -> EntryId {
    EntryId { term, leader: NodeId(1), index }
}

fn replica(last: Option<EntryId>) -> OfflineReplica {
    OfflineReplica {
        group: GroupId(1),
        checkpoint: None,
        last,
        committed: None,
        vote: None,
        voters: Vec::new(),
        missing_entry: None,
    }
}

#[test]
fn new_term_exceeds_all_entries_and_votes() {
    let written = replica(Some(entry(7, 40)));
    let origin = log_origin([&written, &replica(None)], 0).unwrap();
    assert_eq!(origin, LogOrigin { term: 8, recoveries: 1 });

    let vote = Some(LastVote { term: 9, leader: NodeId(2), is_elected: false });
    let voted = OfflineReplica { vote, ..replica(Some(entry(3, 90))) };
    assert_eq!(log_origin([&written, &voted], 0).unwrap().term, 10);
}

#[test]
fn recovery_number_exceeds_catalog_and_logs() {
    let recovered_twice = replica(Some(entry(1, first_index_after(2) + 5)));
    assert_eq!(log_origin([&recovered_twice], 1).unwrap().recoveries, 3);
    assert_eq!(log_origin([&recovered_twice], 4).unwrap().recoveries, 5);
}

#[test]
fn new_logs_begin_above_what_lost_nodes_may_have_added() {
    for last in [first_index_after(1) - 5, first_index_after(1) + 5, first_index_after(4) - 1] {
        let origin = log_origin([&replica(Some(entry(1, last)))], 0).unwrap();
        assert!(first_index_after(origin.recoveries) > last + UNSEEN_ENTRIES_MAX, "{last}");
    }
}

#[test]
fn recoveries_are_bounded() {
    assert_eq!(log_origin([], RECOVERIES_MAX - 1).unwrap().recoveries, RECOVERIES_MAX);
    assert!(matches!(log_origin([], RECOVERIES_MAX), Err(RecoveryError::TooOften)));
}

#[test]
fn new_node_has_an_old_address_and_a_new_incarnation() {
    let nodes = (1..=2).map(|id| (NodeId(id), format!("node-{id}:7101"), Incarnation(id)));
    let mut catalog = Catalog::unfounded();
    catalog.apply(&CatalogCommand::Found {
        cluster: ClusterId(1),
        nodes: nodes.collect(),
        groups: 2,
        replicas: 2,
    });
    let env = Env::tokio();

    let known = only_node(&catalog, NodeId(2), &env);
    assert_eq!((known.node, known.address.as_str()), (NodeId(2), "node-2:7101"));
    assert_ne!(known.incarnation, Incarnation(2));
    let fresh = only_node(&catalog, NodeId(9), &env);
    assert_eq!((fresh.node, fresh.address.as_str()), (NodeId(9), "node-1:7101"));
}

#[test]
fn source_must_exist_and_be_named_once() {
    let root = tempfile::tempdir().unwrap();
    let (old, new) = (root.path().join("old"), root.path().join("new"));
    let missing = check_paths(std::slice::from_ref(&old), &new);
    std::assert_matches!(missing, Err(RecoveryError::Directory { .. }));

    std::fs::create_dir(&old).unwrap();
    let twice = check_paths(&[old.clone(), old.join("../old")], &new);
    std::assert_matches!(twice, Err(RecoveryError::Twice(_)));
}

#[test]
fn new_directory_must_be_outside_the_sources() {
    let root = tempfile::tempdir().unwrap();
    let from = [root.path().join("old")];
    std::fs::create_dir(&from[0]).unwrap();
    for inside in [from[0].clone(), from[0].join("does/not/exist")] {
        let refused = check_paths(&from, &inside);
        std::assert_matches!(refused, Err(RecoveryError::Inside(_)));
    }
    check_paths(&from, &root.path().join("old-recovered")).unwrap();
}
