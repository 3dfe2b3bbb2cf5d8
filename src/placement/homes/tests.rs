//! Tests of creating, moving and dropping homes in the catalog.

use std::collections::BTreeMap;

use super::*;
use crate::restore::{RestoreCommand, RestoreSource, RestoreTarget};
use crate::{
    CATALOG_FORMAT, CatalogCommand, CatalogReply, Mode, NamespaceLimits, NodeAttributes,
    PlacementCommand, RejectionCode, ReplicaChange, Topology,
};
use tetrarch_model::{ClusterId, Incarnation};

/// Founds a cluster with one node for each of the zones, which spaces separate.
fn founded_in(zones: &str, format: u64) -> Catalog {
    let zones: BTreeMap<NodeId, String> =
        (1..).map(NodeId).zip(zones.split(' ').map(str::to_owned)).collect();
    let nodes = zones.keys().map(|id| (*id, format!("h:{id}"), Incarnation(id.0))).collect();
    let mut catalog = Catalog::unfounded();
    let cluster = ClusterId(1);
    done(
        &mut catalog,
        &CatalogCommand::FoundInZones { format, cluster, nodes, groups: 3, replicas: 3, zones },
    );
    catalog
}

fn two_regions() -> Catalog {
    founded_in("eu/a eu/b eu/c us/a us/b us/c", CATALOG_FORMAT)
}

fn done(catalog: &mut Catalog, command: &CatalogCommand) {
    let reply = catalog.apply(command);
    assert!(reply.epoch().is_some(), "{command:?}: {reply:?}");
    assert_eq!(catalog.check(), Ok(()));
    assert_eq!(Catalog::decode(&catalog.encode()).as_ref(), Ok(&*catalog));
}

fn refused(catalog: &mut Catalog, command: &CatalogCommand) -> (RejectionCode, String) {
    let before = catalog.clone();
    let CatalogReply::Refused { code, reason } = catalog.apply(command) else {
        panic!("{command:?} was accepted");
    };
    assert_eq!(*catalog, before);
    (code, reason)
}

fn creation(name: &str, layout: Layout) -> CatalogCommand {
    CatalogCommand::CreateNamespace {
        name: name.to_owned(),
        mode: Mode::Linearizable,
        layout,
        limits: NamespaceLimits::default(),
        quota: None,
        history_ms: 1_000,
        data_type: None,
        topology: Topology::Mesh,
    }
}

fn change_if(name: &str, if_epoch: Option<u64>) -> CatalogCommand {
    CatalogCommand::ChangeNamespace {
        name: name.to_owned(),
        if_epoch,
        key_bytes_max: None,
        value_bytes_max: None,
        quota: None,
        history_ms: None,
        topology: None,
    }
}

fn with_home(name: &str, home: HomeChange, command: CatalogCommand) -> CatalogCommand {
    let homes = BTreeMap::from([(name.to_owned(), home)]);
    CatalogCommand::WithHomes { homes, unreachable: BTreeSet::new(), command: Box::new(command) }
}

fn zone(zone: &str) -> HomeChange {
    HomeChange { zone: Some(zone.to_owned()), read_zones: None }
}

/// Returns the command that creates a home.
pub(crate) fn create_home(name: &str, in_zone: &str) -> CatalogCommand {
    with_home(name, zone(in_zone), creation(name, Layout::Home))
}

/// Returns the command that moves a home.
pub(crate) fn move_home(name: &str, to_zone: &str) -> CatalogCommand {
    with_home(name, zone(to_zone), change_if(name, None))
}

/// Returns the home of a namespace.
pub(crate) fn home_named(catalog: &Catalog, name: &str) -> Home {
    catalog.home_of(catalog.namespaces[name].id).unwrap().clone()
}

fn delete(catalog: &mut Catalog, name: &str) -> Home {
    let home = home_named(catalog, name);
    done(catalog, &CatalogCommand::DeleteNamespace { name: name.to_owned() });
    home
}

fn restore_into_homes(names: &[&str]) -> CatalogCommand {
    let source = RestoreSource {
        backup: "b".to_owned(),
        namespace: "old".to_owned(),
        ..RestoreSource::default()
    };
    let target = RestoreTarget {
        source,
        mode: Mode::Linearizable,
        layout: Layout::Home,
        limits: NamespaceLimits::default(),
        quota: None,
        history_ms: 0,
        data_type: None,
    };
    let targets = names.iter().map(|name| ((*name).to_owned(), target.clone())).collect();
    CatalogCommand::WithHomes {
        homes: names.iter().map(|name| ((*name).to_owned(), zone("eu"))).collect(),
        unreachable: BTreeSet::new(),
        command: Box::new(CatalogCommand::Restore(RestoreCommand::Begin { targets })),
    }
}

#[test]
fn a_home_gets_a_group_in_its_zone_and_changes_no_shared_one() {
    let mut catalog = two_regions();
    let before = catalog.clone();
    done(&mut catalog, &create_home("orders", "us"));
    let home = home_named(&catalog, "orders");
    assert_eq!(catalog.groups_of(&catalog.namespaces["orders"]), [home.group]);
    assert_eq!(catalog.groups[&home.group].replicas.len(), 3);
    assert_eq!(catalog.voters_outside(&home), []);
    assert_eq!(catalog.groups_of(&catalog.namespaces["default"]), before.shared_groups());
    assert_eq!(catalog.newest_group(), before.newest_group());
    assert_eq!((catalog.data_groups(), catalog.resharding.founding_groups), (3, 3));
    let epoch = catalog.epoch;
    done(&mut catalog, &create_home("orders", "us"));
    assert_eq!(catalog.epoch, epoch, "a repetition changes nothing");
}

#[test]
fn invalid_homes_are_refused_with_their_cause() {
    let mut catalog = two_regions();
    done(&mut catalog, &create_home("orders", "eu"));
    let stale = with_home("orders", zone("us"), change_if("orders", Some(1)));
    for (command, expected, words) in [
        (create_home("new", "eu/a"), RejectionCode::TooFewNodes, "zone eu/a has 1"),
        (create_home("new", "ap"), RejectionCode::TooFewNodes, "regions eu and us"),
        (create_home("new", ""), RejectionCode::Invalid, "empty"),
        (create_home("orders", "us"), RejectionCode::NamespaceExists, "another home"),
        (creation("new", Layout::Home), RejectionCode::Invalid, "need a home"),
        (move_home("default", "eu"), RejectionCode::Invalid, "has no home"),
        (stale, RejectionCode::NamespaceChanged, "look at it again"),
        (restore_into_homes(&["orders"]), RejectionCode::Invalid, "delete orders first"),
    ] {
        let (code, reason) = refused(&mut catalog, &command);
        assert!(code == expected && reason.contains(words), "{code:?}: {reason}");
    }
}

#[test]
fn homes_need_a_finalized_upgrade() {
    let mut catalog = founded_in("eu eu eu", 5);
    for command in [create_home("orders", "eu"), creation("orders", Layout::Home)] {
        assert_eq!(refused(&mut catalog, &command).0, RejectionCode::NotFinalized);
    }
}

#[test]
fn a_slot_is_used_again_only_after_its_group_is_dropped() {
    let mut catalog = two_regions();
    for number in 0..Slot::HOMES {
        catalog.apply(&create_home(&format!("n{number}"), "eu"));
    }
    let mut led: BTreeMap<NodeId, usize> = BTreeMap::new();
    for home in catalog.live_homes() {
        *led.entry(catalog.groups[&home.group].preferred).or_default() += 1;
    }
    assert_eq!(led.into_values().collect::<BTreeSet<_>>(), [85, 86].into());
    let old = delete(&mut catalog, "n7");
    assert_eq!(catalog.deleted_home_groups("n7"), [old.group]);
    assert_eq!(
        refused(&mut catalog, &create_home("more", "us")).0,
        RejectionCode::TooManyNamespaces
    );
    done(&mut catalog, &CatalogCommand::Purged { namespace: old.namespace });
    assert!(catalog.is_dropped(old.group));
    done(&mut catalog, &create_home("n7", "us"));
    let new = home_named(&catalog, "n7");
    assert_eq!(Slot::of_home(new.namespace.0), Slot::of_home(old.namespace.0));
    assert!(new.group > old.group);
    assert_eq!(catalog.first_index_of(&new) - catalog.first_index_of(&old), 1 << HOME_INDEX_BITS);
}

#[test]
fn a_name_is_used_again_only_after_its_group_is_dropped() {
    let mut catalog = two_regions();
    done(&mut catalog, &create_home("orders", "eu"));
    let old = delete(&mut catalog, "orders");
    let spread = creation("orders", Layout::Spread);
    for command in [create_home("orders", "us"), spread.clone(), restore_into_homes(&["orders"])] {
        assert_eq!(refused(&mut catalog, &command).0, RejectionCode::HomeNotDropped);
    }
    done(&mut catalog, &CatalogCommand::Purged { namespace: old.namespace });
    done(&mut catalog, &spread);
}

#[test]
fn a_restore_creates_its_homes_and_an_abort_deletes_them() {
    let mut catalog = two_regions();
    done(&mut catalog, &restore_into_homes(&["a", "b"]));
    let first = home_named(&catalog, "a");
    assert_ne!(first.group, home_named(&catalog, "b").group);
    // A second run takes over one that has not started.
    done(&mut catalog, &restore_into_homes(&["a", "b"]));
    assert_eq!((home_named(&catalog, "a"), catalog.homes.len()), (first, 2));
    done(&mut catalog, &CatalogCommand::Restore(RestoreCommand::Abort { name: "a".to_owned() }));
    assert_eq!(catalog.live_homes().count(), 1);
}

#[test]
fn only_readers_in_the_named_zones_get_a_copy() {
    let mut catalog = founded_in("eu eu eu eu us ap", CATALOG_FORMAT);
    for node in (4..=6).map(NodeId) {
        let attributes = NodeAttributes { zone: catalog.zone(node).to_owned(), is_reader: true };
        let describe = PlacementCommand::DescribeNode { node, attributes };
        done(&mut catalog, &CatalogCommand::Placement(describe));
    }
    done(&mut catalog, &create_home("orders", "eu"));
    let group = home_named(&catalog, "orders").group;
    assert_eq!(catalog.learners(group), [NodeId(4)].into());
    let read_in_us = HomeChange { zone: None, read_zones: Some(["us".to_owned()].into()) };
    done(&mut catalog, &with_home("orders", read_in_us, change_if("orders", None)));
    assert_eq!(catalog.learners(group), [NodeId(4), NodeId(5)].into());
    assert!(
        catalog.assigns_replica(group, NodeId(5)) && !catalog.assigns_replica(group, NodeId(6))
    );
}

#[test]
fn orders_that_would_take_nodes_from_a_home_are_refused() {
    let mut catalog = two_regions();
    done(&mut catalog, &create_home("orders", "eu"));
    let group = home_named(&catalog, "orders").group;
    let change = ReplicaChange::new(Some(NodeId(4)), Some(NodeId(1)));
    let removal = CatalogCommand::Placement(PlacementCommand::RemoveNode { node: NodeId(1) });
    let more_copies = PlacementCommand::Configure {
        replicas: Some(5),
        replace_after_ms: None,
        leader_zone: None,
        copy_bytes_per_s: None,
    };
    for command in [
        removal.clone(),
        CatalogCommand::Replace { old: NodeId(1), new: NodeId(4) },
        CatalogCommand::Placement(PlacementCommand::PlanChange { group, change }),
        CatalogCommand::Placement(more_copies),
    ] {
        let (_, reason) = refused(&mut catalog, &command);
        assert!(reason.contains("zone eu") && reason.contains("orders"), "{reason}");
    }
    delete(&mut catalog, "orders");
    done(&mut catalog, &removal);
}
