//! Tests of mode switches in the catalog: an example of each step, and invariants under any order.

use proptest::prelude::*;

use super::*;
use crate::{CatalogCommand, CatalogReply};
use tetrarch_model::{ClusterId, Incarnation, NodeId};

const NAME: &str = "default";

fn founded() -> Catalog {
    let mut catalog = Catalog::unfounded();
    drop(catalog.apply(&CatalogCommand::Found {
        cluster: ClusterId(1),
        nodes: vec![(NodeId(1), "h1:7101".to_owned(), Incarnation(1))],
        groups: 4,
        replicas: 3,
    }));
    catalog
}

fn to_eventual() -> ModeSwitchTarget {
    ModeSwitchTarget {
        mode: Mode::Eventual,
        layout: Layout::Spread,
        history_ms: 0,
        data_type: Some(DataType::Lww),
        topology: Topology::Mesh,
        siblings: Siblings::Refuse,
        began_ms: 5,
    }
}

fn to_linearizable() -> ModeSwitchTarget {
    ModeSwitchTarget { mode: Mode::Linearizable, data_type: None, ..to_eventual() }
}

fn apply(catalog: &mut Catalog, command: &CatalogCommand) -> Result<u64, RejectionCode> {
    let before = catalog.clone();
    let reply = catalog.apply(command);
    assert_eq!(catalog.check(), Ok(()), "{command:?}");
    assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(&*catalog));
    match reply {
        CatalogReply::Refused { code, .. } => {
            assert_eq!(*catalog, before, "a refusal changes nothing");
            Err(code)
        }
        other => Ok(other.epoch().unwrap()),
    }
}

fn begin(catalog: &mut Catalog, to: ModeSwitchTarget) -> Result<u64, RejectionCode> {
    apply(catalog, &CatalogCommand::SwitchNamespace { name: NAME.to_owned(), to })
}

fn step(catalog: &mut Catalog, job: u64, step: ModeSwitchStep) -> Result<u64, RejectionCode> {
    apply(catalog, &CatalogCommand::StepSwitch { name: NAME.to_owned(), job, step })
}

fn entry(catalog: &Catalog) -> &NamespaceEntry {
    catalog.namespace(NAME).unwrap()
}

#[test]
fn only_the_copy_into_the_newest_target_is_sealed() {
    let mut catalog = founded();
    let job = begin(&mut catalog, to_eventual()).unwrap();
    step(&mut catalog, job, ModeSwitchStep::Copy).unwrap();
    let old = entry(&catalog).hidden().unwrap().id;
    let replace = || ModeSwitchStep::ReplaceTarget { target: old };
    let seal = |target| ModeSwitchStep::SealTarget { target, keys: 1 };
    assert_eq!(step(&mut catalog, job, replace()), Err(RejectionCode::NotFinalized));
    apply(&mut catalog, &CatalogCommand::Finalize { format: crate::CATALOG_FORMAT }).unwrap();
    step(&mut catalog, job, replace()).unwrap();
    let new = entry(&catalog).hidden().unwrap().id;
    assert!(new > old && catalog.deleted_namespaces.contains_key(&old));
    for late in [replace(), seal(old), ModeSwitchStep::Seal { keys: 1 }] {
        assert_eq!(step(&mut catalog, job, late), Err(RejectionCode::NotSwitching));
    }
    step(&mut catalog, job, seal(new)).unwrap();
    step(&mut catalog, job, ModeSwitchStep::Finish).unwrap();
    assert_eq!(entry(&catalog).id, new);
}

#[test]
fn finished_switch_replaces_the_old_namespace() {
    let mut catalog = founded();
    let old = entry(&catalog).id;
    let job = begin(&mut catalog, to_eventual()).unwrap();
    assert_eq!(begin(&mut catalog, to_eventual()), Ok(job), "the same again changes nothing");
    assert_eq!(entry(&catalog).epoch, job, "the freeze has an epoch of its own");
    let hidden = entry(&catalog).hidden().unwrap().id;
    assert!(hidden > old && catalog.entries().any(|entry| entry.id == hidden));
    assert_eq!(step(&mut catalog, job, ModeSwitchStep::Finish), Err(RejectionCode::NotSwitching));
    step(&mut catalog, job, ModeSwitchStep::Copy).unwrap();
    assert_eq!(
        step(&mut catalog, job + 1, ModeSwitchStep::Seal { keys: 3 }),
        Err(RejectionCode::NotSwitching)
    );
    let sealed = step(&mut catalog, job, ModeSwitchStep::Seal { keys: 3 }).unwrap();
    assert_eq!(step(&mut catalog, job, ModeSwitchStep::Seal { keys: 3 }), Ok(sealed), "once");
    assert_eq!((entry(&catalog).id, catalog.deleted_namespaces.len()), (old, 0));
    let done = step(&mut catalog, job, ModeSwitchStep::Finish).unwrap();
    let now = entry(&catalog);
    assert_eq!((now.id, now.mode, now.data_type), (hidden, Mode::Eventual, Some(DataType::Lww)));
    assert_eq!(
        now.switch.as_ref().map(|switch| (&switch.phase, switch.keys)),
        Some((&ModeSwitchPhase::Done, 3))
    );
    assert_eq!(catalog.deleted_namespaces.get(&old), Some(&done));
    assert_eq!(
        step(&mut catalog, job, ModeSwitchStep::Finish),
        Ok(done),
        "also when it is repeated"
    );
    // Switch back again.
    let back = begin(&mut catalog, to_linearizable()).unwrap();
    assert!(back > done && entry(&catalog).active_switch().is_some());
}

#[test]
fn stopped_switch_leaves_the_namespace_unchanged() {
    let mut catalog = founded();
    let before = entry(&catalog).clone();
    let job = begin(&mut catalog, to_eventual()).unwrap();
    let hidden = entry(&catalog).hidden().unwrap().id;
    step(&mut catalog, job, ModeSwitchStep::Copy).unwrap();
    step(&mut catalog, job, ModeSwitchStep::Stop { reason: "x".repeat(9999) }).unwrap();
    let now = entry(&catalog).clone();
    assert!(now.active_switch().is_none() && catalog.deleted_namespaces.contains_key(&hidden));
    assert_eq!(NamespaceEntry { switch: None, epoch: before.epoch, ..now.clone() }, before);
    let Some(ModeSwitchPhase::Stopped { reason }) = now.switch.map(|switch| switch.phase) else {
        panic!("the switch is not stopped");
    };
    assert!(reason.len() <= SWITCH_REASON_BYTES_MAX);
    assert_eq!(
        step(&mut catalog, job, ModeSwitchStep::Seal { keys: 1 }),
        Err(RejectionCode::NotSwitching)
    );
    let again = begin(&mut catalog, to_eventual()).unwrap();
    assert!(again > job && entry(&catalog).hidden().unwrap().id > hidden, "ids are given once");
}

#[test]
fn invalid_switch_and_concurrent_changes_are_refused() {
    let mut catalog = founded();
    assert_eq!(begin(&mut catalog, to_linearizable()), Err(RejectionCode::Invalid), "it is so");
    let untyped = ModeSwitchTarget { data_type: None, ..to_eventual() };
    assert_eq!(begin(&mut catalog, untyped), Err(RejectionCode::Invalid));
    begin(&mut catalog, to_eventual()).unwrap();
    let other = ModeSwitchTarget { data_type: Some(DataType::Mv), ..to_eventual() };
    assert_eq!(begin(&mut catalog, other), Err(RejectionCode::Switching));
    let change = CatalogCommand::ChangeNamespace {
        name: NAME.to_owned(),
        if_epoch: None,
        key_bytes_max: Some(9),
        value_bytes_max: None,
        quota: None,
        history_ms: None,
        topology: None,
    };
    assert_eq!(apply(&mut catalog, &change), Err(RejectionCode::Switching));
    let hidden = entry(&catalog).hidden().unwrap().id;
    let purged = CatalogCommand::Purged { namespace: hidden };
    assert_eq!(
        apply(&mut catalog, &purged),
        Err(RejectionCode::Invalid),
        "its rows are still needed"
    );
}

#[test]
fn deleting_a_namespace_ends_its_switch() {
    let mut catalog = founded();
    let name = "jobs".to_owned();
    let create = CatalogCommand::CreateNamespace {
        name: name.clone(),
        mode: Mode::Linearizable,
        layout: Layout::Spread,
        limits: crate::NamespaceLimits::default(),
        quota: None,
        history_ms: 0,
        data_type: None,
        topology: Topology::Mesh,
    };
    apply(&mut catalog, &create).unwrap();
    let to = to_eventual();
    let job = apply(&mut catalog, &CatalogCommand::SwitchNamespace { name: name.clone(), to });
    apply(&mut catalog, &CatalogCommand::DeleteNamespace { name: name.clone() }).unwrap();
    assert_eq!(catalog.deleted_namespaces.len(), 2, "what it was, and what it was to become");
    let step = CatalogCommand::StepSwitch { name, job: job.unwrap(), step: ModeSwitchStep::Copy };
    assert_eq!(apply(&mut catalog, &step), Err(RejectionCode::UnknownNamespace));
}

proptest! {
    #[test]
    fn no_order_of_steps_breaks_the_catalog(orders in proptest::collection::vec((0_u8..7, 0_u64..9), 1..40)) {
        let mut catalog = founded();
        let mut ids = std::collections::BTreeSet::from([entry(&catalog).id]);
        for (kind, back) in orders {
            let job = catalog.epoch.saturating_sub(back);
            let active = entry(&catalog).active_switch().map_or(job, |s| if back < 6 { s.job } else { job });
            let before = entry(&catalog).hidden().map(|hidden| hidden.id);
            let _refused_or_not = match kind {
                0 => begin(&mut catalog, to_eventual()),
                1 => begin(&mut catalog, to_linearizable()),
                2 => step(&mut catalog, active, ModeSwitchStep::Copy),
                3 => step(&mut catalog, active, ModeSwitchStep::Seal { keys: back }),
                4 | 5 => step(&mut catalog, active, ModeSwitchStep::Finish),
                _ => step(&mut catalog, active, ModeSwitchStep::Stop { reason: String::new() }),
            };
            let hidden = entry(&catalog).hidden().map(|hidden| hidden.id);
            if hidden.is_some() && hidden != before {
                prop_assert!(ids.insert(hidden.unwrap()), "an id was given twice");
            }
        }
    }
}

fn complete_switch(catalog: &mut Catalog, name: &str, to: ModeSwitchTarget) {
    let job =
        apply(catalog, &CatalogCommand::SwitchNamespace { name: name.to_owned(), to }).unwrap();
    for step in [ModeSwitchStep::Copy, ModeSwitchStep::Seal { keys: 0 }, ModeSwitchStep::Finish] {
        apply(catalog, &CatalogCommand::StepSwitch { name: name.to_owned(), job, step }).unwrap();
    }
}

#[test]
fn switch_keeps_quota_and_settings_from_format_7_on() {
    for (format, is_kept) in [(6, false), (7, true)] {
        let mut catalog = founded();
        apply(&mut catalog, &CatalogCommand::Finalize { format }).unwrap();
        let create = CatalogCommand::CreateNamespace {
            name: "orders".to_owned(),
            mode: Mode::Linearizable,
            layout: Layout::Ordered,
            limits: crate::NamespaceLimits::default(),
            quota: Some(1_000),
            history_ms: 77,
            data_type: None,
            topology: Topology::Mesh,
        };
        apply(&mut catalog, &create).unwrap();
        let linearizable = ModeSettings::of(&catalog.namespaces["orders"]);
        complete_switch(&mut catalog, "orders", to_eventual());
        let eventual = ModeSettings::of(&catalog.namespaces["orders"]);
        assert_eq!(
            catalog.settings_for_switch("orders", Mode::Linearizable) == linearizable,
            is_kept
        );
        complete_switch(&mut catalog, "orders", to_linearizable());
        assert_eq!(catalog.settings_for_switch("orders", Mode::Eventual) == eventual, is_kept);
        assert_eq!(catalog.namespaces["orders"].quota, is_kept.then_some(1_000));
        apply(&mut catalog, &CatalogCommand::DeleteNamespace { name: "orders".to_owned() })
            .unwrap();
        assert!(catalog.settings_before_switch.is_empty());
    }
}
