//! Tests of the events that begin a history, and of the longest history in each format.

use super::*;
use crate::limits::HISTORY_MS_MAX;
use crate::restore::{RestoreCommand, RestoreSource, RestoreTarget};
use crate::{CatalogCommand, CatalogReply, Layout, NamespaceLimits, OnlyNode, RejectionCode};
use tetrarch_model::{ClusterId, Incarnation, NodeId};

const NAME: &str = "default";

fn founded(format: u64) -> Catalog {
    let mut catalog = Catalog::default();
    let (cluster, nodes) = (ClusterId(1), vec![(NodeId(1), "h:1".to_owned(), Incarnation(1))]);
    apply(
        &mut catalog,
        &CatalogCommand::FoundInFormat { format, cluster, nodes, groups: 2, replicas: 1 },
    );
    catalog
}

fn apply(catalog: &mut Catalog, command: &CatalogCommand) -> u64 {
    let reply = catalog.apply(&CatalogCommand::decode(&command.encode()).unwrap());
    catalog.check().unwrap();
    assert_eq!(Catalog::decode(&catalog.encode()).unwrap(), *catalog);
    reply.epoch().unwrap_or_else(|| panic!("{reply:?}"))
}

fn set_history(ms: u64) -> CatalogCommand {
    CatalogCommand::ChangeNamespace {
        name: NAME.to_owned(),
        if_epoch: None,
        key_bytes_max: None,
        value_bytes_max: None,
        quota: None,
        history_ms: Some(ms),
        topology: None,
    }
}

fn start(catalog: &Catalog) -> Option<u64> {
    catalog.history_start_ms(catalog.namespaces[NAME].id)
}

/// Checks that the last change has ended a gap, which only a command of its own epoch dates, and only once.
fn check_gap(catalog: &mut Catalog) {
    let epoch = catalog.epoch;
    let note = |epoch, at_ms| CatalogCommand::NoteTime {
        epoch,
        at_ms,
        except: BTreeSet::new(),
        indexes: BTreeMap::new(),
    };
    assert_eq!(apply(catalog, &note(epoch - 1, 1)), epoch);
    assert_eq!((start(catalog), catalog.has_undated()), (None, true));
    assert_eq!(catalog.undated_namespaces().map(|(_, at)| at).collect::<Vec<_>>(), [epoch]);
    for at_ms in [500, 900] {
        assert_eq!(apply(catalog, &note(epoch, at_ms)), epoch + 1);
        assert_eq!((start(catalog), catalog.has_undated()), (Some(500), false));
    }
}

#[test]
fn only_a_history_that_was_off_begins_again() {
    let catalog = &mut founded(4);
    apply(catalog, &set_history(HISTORY_MS_MAX));
    assert_eq!((start(catalog), catalog.has_undated()), (Some(0), false));
    apply(catalog, &set_history(0));
    apply(catalog, &set_history(1));
    check_gap(catalog);
}

#[test]
fn times_begin_when_the_upgrade_is_finalized() {
    let catalog = &mut founded(3);
    apply(catalog, &set_history(0));
    apply(catalog, &set_history(1));
    assert!(!catalog.has_undated());
    apply(catalog, &CatalogCommand::Finalize { format: 4 });
    check_gap(catalog);
}

#[test]
fn only_namespaces_from_before_an_upgrade_lack_marks() {
    let catalog = &mut founded(3);
    let (old, new) = (catalog.namespaces[NAME].id, catalog.next_namespace);
    assert_eq!(founded(4).last_unmarked(old), Some(BTreeMap::new()));
    let epoch = apply(catalog, &CatalogCommand::Finalize { format: 4 });
    assert_eq!(catalog.last_unmarked(old), None);
    let at = |index| BTreeMap::from([(GroupId(1), index), (GroupId(2), index)]);
    for index in [7, 9] {
        let (except, indexes) = (BTreeSet::new(), at(index));
        apply(catalog, &CatalogCommand::NoteTime { epoch, at_ms: 1, except, indexes });
        assert_eq!(catalog.last_unmarked(old), Some(at(7)));
        assert_eq!(catalog.last_unmarked(new), Some(BTreeMap::new()));
    }
}

#[test]
fn recovery_begins_a_history() {
    let only = OnlyNode { node: NodeId(1), address: "h:1".to_owned(), incarnation: Incarnation(2) };
    check_gap(&mut founded(4).recovered(ClusterId(2), 1, only, &BTreeSet::new()).unwrap());
}

#[test]
fn finished_or_aborted_restore_begins_a_history() {
    let (backup, namespace) = ("b".to_owned(), "old".to_owned());
    let target = RestoreTarget {
        source: RestoreSource { backup, namespace, ..RestoreSource::default() },
        mode: Mode::Linearizable,
        layout: Layout::Spread,
        limits: NamespaceLimits::default(),
        quota: None,
        history_ms: HISTORY_MS_MAX,
        data_type: None,
    };
    let begin = CatalogCommand::Restore(RestoreCommand::Begin {
        targets: [(NAME.to_owned(), target)].into(),
    });
    let mut filling = founded(4);
    let (run, namespaces) = (apply(&mut filling, &begin), 1);
    apply(
        &mut filling,
        &CatalogCommand::Restore(RestoreCommand::Start { run, namespaces, floor: 0 }),
    );
    let finish = RestoreCommand::Finish { run, namespaces, indexes: BTreeMap::new() };
    for end in [finish, RestoreCommand::Abort { name: NAME.to_owned() }] {
        let catalog = &mut filling.clone();
        apply(catalog, &CatalogCommand::Restore(end));
        check_gap(catalog);
    }
}

#[test]
fn format_3_refuses_a_long_history_with_the_released_reply() {
    let long = set_history(90_000_000);
    let reason = "history is kept for at most 86400000 ms, not 90000000; an archive of backups keeps older changes";
    let refused = CatalogReply::Refused { code: RejectionCode::Invalid, reason: reason.to_owned() };
    assert_eq!(founded(3).apply(&long), refused);
    let reply = founded(4).apply(&set_history(HISTORY_MS_MAX + 1));
    assert!(matches!(reply, CatalogReply::Refused { reason, .. } if reason.contains("90 days;")));
}

#[test]
fn parents_of_a_long_history_expire_by_the_wall_clock() {
    let catalog = &mut founded(4);
    for (operation, at_ms) in [(5, 1_000), (6, 2_000)] {
        catalog.note_commit(operation);
        catalog.note_time(u64::MAX, at_ms, &BTreeSet::new());
    }
    catalog.note_commit(7);
    assert_eq!(catalog.expired_lineage(u64::MAX), None, "the history is short");
    apply(catalog, &set_history(HISTORY_MS_MAX));
    let expired = |ms: u64| catalog.expired_lineage(HISTORY_MS_MAX + RETIRED_CLOCK_MARGIN_MS + ms);
    assert_eq!([999, 1_000, 9_000].map(expired), [None, Some(5), Some(6)]);
    for (operation, start_ms) in [(6, Some(2_000)), (5, Some(2_000)), (7, None)] {
        catalog.history_times.drop_parents(operation);
        assert_eq!((start(catalog), catalog.committed_ms(operation)), (start_ms, None));
    }
    catalog.note_time(u64::MAX, 3_000, &BTreeSet::new());
    assert_eq!(start(catalog), Some(3_000));
}

#[test]
fn time_in_the_future_is_repaired_only_in_the_epoch_that_has_shown_it() {
    let catalog = &mut founded(6);
    apply(catalog, &set_history(0));
    apply(catalog, &set_history(1));
    check_gap(catalog);
    let epoch = catalog.epoch;
    for (epoch, now_ms, expected) in [(epoch - 1, 100, 500), (epoch, 600, 500), (epoch, 100, 100)] {
        apply(catalog, &CatalogCommand::RepairTimes { epoch, now_ms });
        assert_eq!(start(catalog), Some(expected));
    }
}

#[test]
fn recording_stops_only_after_the_fence() {
    let catalog = &mut founded(6);
    apply(catalog, &set_history(0));
    assert!(catalog.is_recorded(&catalog.namespaces[NAME]));
    check_gap(catalog);
    assert!(!catalog.is_recorded(&catalog.namespaces[NAME]));
}
