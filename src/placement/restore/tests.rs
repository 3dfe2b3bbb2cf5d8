//! Tests of restores in the catalog.

use super::*;
use crate::{
    CATALOG_FORMAT, CatalogCommand, CatalogReply, ModeSwitchTarget, OnlyNode, RejectionCode,
    Siblings, Topology,
};
use tetrarch_model::{ClusterId, Incarnation};

fn founded(format: u64) -> Catalog {
    let mut catalog = Catalog::default();
    let nodes = vec![(NodeId(1), "node-1:7001".to_owned(), Incarnation(1))];
    let cluster = ClusterId(1);
    catalog.apply(&CatalogCommand::FoundInFormat {
        format,
        cluster,
        nodes,
        groups: 2,
        replicas: 1,
    });
    catalog
}

/// Applies a command, and checks what must hold after every one.
fn apply(catalog: &mut Catalog, command: &CatalogCommand) -> Result<u64, RejectionCode> {
    let before = catalog.clone();
    let reply = catalog.apply(&CatalogCommand::decode(&command.encode()).unwrap());
    catalog.check().unwrap();
    assert_eq!(&Catalog::decode(&catalog.encode()).unwrap(), catalog);
    if let CatalogReply::Refused { code, .. } = reply {
        assert_eq!(*catalog, before);
        return Err(code);
    }
    Ok(reply.epoch().unwrap())
}

fn step(catalog: &mut Catalog, command: RestoreCommand) -> Result<u64, RejectionCode> {
    apply(catalog, &CatalogCommand::Restore(command))
}

fn begin(catalog: &mut Catalog, backup: &str, names: &[&str]) -> Result<u64, RejectionCode> {
    let (backup, namespace) = (backup.to_owned(), "old".to_owned());
    let target = RestoreTarget {
        source: RestoreSource { backup, namespace, steps: 9, ..RestoreSource::default() },
        mode: Mode::Linearizable,
        layout: Layout::Spread,
        limits: NamespaceLimits { key_bytes_max: 5, value_bytes_max: 6 },
        quota: Some(7),
        history_ms: 0,
        data_type: None,
    };
    let targets = names.iter().map(|name| ((*name).to_owned(), target.clone())).collect();
    step(catalog, RestoreCommand::Begin { targets })
}

fn started(catalog: &mut Catalog, backup: &str, names: &[&str]) -> u64 {
    let run = begin(catalog, backup, names).unwrap();
    let namespaces = u64::try_from(names.len()).unwrap();
    step(catalog, RestoreCommand::Start { run, namespaces, floor: 0 }).unwrap();
    run
}

fn advance(catalog: &mut Catalog, run: u64, name: &str, steps: u64) -> Result<u64, RejectionCode> {
    let progress = [(name.to_owned(), RestoreProgress { steps, ..RestoreProgress::default() })];
    step(catalog, RestoreCommand::Advance { run, progress: progress.into() })
}

fn finish(catalog: &mut Catalog, run: u64, namespaces: u64) -> Result<u64, RejectionCode> {
    step(catalog, RestoreCommand::Finish { run, namespaces, indexes: [(GroupId(1), 70)].into() })
}

#[test]
fn namespaces_open_together_when_all_are_complete() {
    let catalog = &mut founded(CATALOG_FORMAT);
    let run = started(catalog, "b1", &["default", "orders"]);
    let filled = catalog.namespace(&restore_alias(run, "default")).unwrap().clone();
    assert_ne!(filled.id, NamespaceId(1));
    assert_eq!((filled.limits, filled.quota), (NamespaceLimits::default(), None));
    advance(catalog, run, "default", 9).unwrap();
    assert_eq!(advance(catalog, run, "orders", 10), Err(RejectionCode::Invalid));
    assert_eq!(finish(catalog, run, 2), Err(RejectionCode::Invalid));
    assert_eq!((catalog.namespace("default"), catalog.namespace("orders")), (None, None));
    advance(catalog, run, "orders", 9).unwrap();
    finish(catalog, run, 2).unwrap();
    let open = catalog.namespace("default").unwrap();
    assert_eq!((open.id, open.limits.key_bytes_max, open.quota), (filled.id, 5, Some(7)));
    assert!(catalog.floors.contains_key(&open.id));
    assert_eq!(catalog.restores.min_index(open.id, GroupId(1)), 70);
    assert_eq!(catalog.namespace(&restore_alias(run, "default")), None);
}

#[test]
fn each_run_keeps_its_own_end_from_format_5_on() {
    let restore = |catalog: &mut Catalog, names: &[&str], end| {
        let (run, indexes) = (started(catalog, "b1", names), [(GroupId(1), end)].into());
        for name in names {
            advance(catalog, run, name, 9).unwrap();
        }
        let namespaces = u64::try_from(names.len()).unwrap();
        step(catalog, RestoreCommand::Finish { run, namespaces, indexes }).unwrap();
    };
    let catalog = &mut founded(4);
    restore(catalog, &["a"], 10);
    restore(catalog, &["b"], 20);
    apply(catalog, &CatalogCommand::Finalize { format: 5 }).unwrap();
    restore(catalog, &["c", "d"], 30);
    restore(catalog, &["e"], 40);
    let ids = ["a", "b", "c", "d", "e"].map(|name| catalog.namespaces[name].id);
    let restores = &mut catalog.restores;
    assert_eq!(ids.map(|id| restores.min_index(id, GroupId(1))), [20, 20, 30, 30, 40]);
    assert_eq!(ids.map(|id| restores.has_inexact_end(id)), [true, true, false, false, false]);
    let runs_left = ids.map(|id| {
        restores.forget(id);
        restores.finished.indexes.len()
    });
    assert_eq!(runs_left, [2, 2, 2, 1, 0]);
}

#[test]
fn only_the_same_source_takes_over_and_ends_the_earlier_run() {
    let catalog = &mut founded(CATALOG_FORMAT);
    let first = started(catalog, "b1", &["default", "orders"]);
    advance(catalog, first, "orders", 4).unwrap();
    advance(catalog, first, "default", 9).unwrap();
    assert_eq!(begin(catalog, "b2", &["new", "orders"]), Err(RejectionCode::OtherRestore));
    let second = started(catalog, "b1", &["orders"]);
    assert_eq!(catalog.restore_of("orders").unwrap().progress.steps, 4);
    assert_eq!(catalog.namespace(&restore_alias(first, "orders")), None);
    assert!(catalog.namespace(&restore_alias(second, "orders")).is_some());
    assert_eq!(advance(catalog, first, "orders", 9), Err(RejectionCode::RestoreSuperseded));
    assert_eq!(finish(catalog, first, 2), Err(RejectionCode::RestoreSuperseded));
}

#[test]
fn a_run_that_has_not_started_leaves_the_namespaces_as_they_were() {
    let catalog = &mut founded(CATALOG_FORMAT);
    let before = catalog.namespaces.clone();
    let first = begin(catalog, "b1", &["default", "orders"]).unwrap();
    assert_eq!(catalog.namespace(&restore_alias(first, "default")), None);
    let run = begin(catalog, "b2", &["default", "orders"]).unwrap();
    let late = RestoreCommand::Start { run: first, namespaces: 2, floor: 0 };
    assert_eq!(step(catalog, late), Err(RejectionCode::RestoreSuperseded));
    step(catalog, RestoreCommand::Cancel { run }).unwrap();
    assert_eq!((&catalog.namespaces, &catalog.restores), (&before, &Restores::default()));
}

#[test]
fn giving_up_deletes_what_was_written() {
    let catalog = &mut founded(CATALOG_FORMAT);
    started(catalog, "b1", &["default", "orders", "users"]);
    let filled: Vec<_> = catalog.namespaces.values().map(|entry| entry.id).collect();
    let abort = |name: &str| RestoreCommand::Abort { name: name.to_owned() };
    step(catalog, abort("default")).unwrap();
    step(catalog, abort("orders")).unwrap();
    apply(catalog, &CatalogCommand::DeleteNamespace { name: "users".to_owned() }).unwrap();
    assert!(filled.iter().all(|id| catalog.deleted_namespaces.contains_key(id)));
    assert_eq!((catalog.namespaces.len(), &catalog.restores), (1, &Restores::default()));
    assert_eq!(catalog.namespace("default").unwrap().limits, NamespaceLimits::default());
    assert_eq!(step(catalog, abort("default")), Err(RejectionCode::UnknownName));
}

#[test]
fn a_run_cannot_give_up_the_restore_that_another_has_taken_over() {
    let catalog = &mut founded(CATALOG_FORMAT);
    let runs = [(); 2].map(|()| started(catalog, "b1", &["orders"]));
    let [earlier, later] =
        runs.map(|run| RestoreCommand::Abort { name: restore_alias(run, "orders") });
    assert_eq!(step(catalog, earlier), Err(RejectionCode::UnknownName));
    assert!(catalog.restore_of("orders").is_some());
    step(catalog, later).unwrap();
    assert!(catalog.restore_of("orders").is_none());
}

#[test]
fn a_switch_and_a_restore_exclude_each_other() {
    let catalog = &mut founded(CATALOG_FORMAT);
    let to = ModeSwitchTarget {
        mode: Mode::Eventual,
        layout: Layout::Spread,
        history_ms: 0,
        data_type: Some(DataType::Lww),
        topology: Topology::Mesh,
        siblings: Siblings::Refuse,
        began_ms: 0,
    };
    let switch = |name: &str| CatalogCommand::SwitchNamespace { name: name.into(), to: to.clone() };
    started(catalog, "b1", &["orders"]);
    assert_eq!(apply(catalog, &switch("orders")), Err(RejectionCode::Restoring));
    apply(catalog, &switch("default")).unwrap();
    assert_eq!(begin(catalog, "b1", &["default"]), Err(RejectionCode::Switching));
}

#[test]
fn a_recovered_cluster_writes_an_unfinished_restore_again() {
    let catalog = &mut founded(CATALOG_FORMAT);
    let run = started(catalog, "b1", &["orders"]);
    advance(catalog, run, "orders", 4).unwrap();
    let only =
        OnlyNode { node: NodeId(1), address: "node-1:7001".into(), incarnation: Incarnation(2) };
    let catalog = &mut catalog.recovered(ClusterId(2), 1, only, &BTreeSet::new()).unwrap();
    assert_eq!(catalog.namespace("orders"), None);
    assert_eq!(catalog.restore_of("orders").unwrap().progress.steps, 0);
    assert_eq!(advance(catalog, run, "orders", 9), Err(RejectionCode::RestoreSuperseded));
}

#[test]
fn a_catalog_of_format_2_has_no_restores() {
    assert_eq!(begin(&mut founded(2), "b1", &["orders"]), Err(RejectionCode::NotFinalized));
}
