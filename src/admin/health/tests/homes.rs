//! Tests of the problems of homes, and of what homes change in other problems.

use tetrarch_placement::waits::{Obstacle, Wait};
use tetrarch_placement::{
    CATALOG_FORMAT, Catalog, CatalogCommand, HomeChange, NamespaceLimits, Topology,
};

use super::*;
use crate::ChangeWait;
use crate::cluster::{homes, tolerance};

const ZONES: [&str; 6] = ["us/a", "us/b", "us/c", "eu/a", "eu/b", "eu/c"];
const HOME: GroupId = GroupId(3);

/// Returns the command that creates a home.
pub(crate) fn creation(name: &str, zone: &str) -> CatalogCommand {
    let command = CatalogCommand::CreateNamespace {
        name: name.to_owned(),
        mode: Mode::Linearizable,
        layout: Layout::Home,
        limits: NamespaceLimits::default(),
        quota: None,
        history_ms: 1_000,
        data_type: None,
        topology: Topology::Mesh,
    };
    let home = HomeChange { zone: Some(zone.to_owned()), read_zones: None };
    let homes = [(name.to_owned(), home)].into();
    CatalogCommand::WithHomes { homes, unreachable: BTreeSet::new(), command: Box::new(command) }
}

/// Returns a catalog of six nodes, in which the nodes 4 to 6 in `eu` have the home `carts`.
pub(crate) fn catalog() -> Catalog {
    let mut catalog = Catalog::default();
    catalog.apply(&CatalogCommand::FoundInZones {
        format: CATALOG_FORMAT,
        cluster: ClusterId(1),
        nodes: (1..=6).map(|id| (NodeId(id), format!("n{id}:1"), Incarnation(id))).collect(),
        groups: 2,
        replicas: 3,
        zones: (1..).map(NodeId).zip(ZONES.map(str::to_owned)).collect(),
    });
    catalog.apply(&creation("carts", "eu"));
    assert_eq!(catalog.home_of_group(HOME).unwrap().name, "carts");
    catalog
}

/// Deletes the namespace of that home, which keeps its group.
pub(crate) fn delete(catalog: &mut Catalog) {
    catalog.apply(&CatalogCommand::DeleteNamespace { name: "carts".to_owned() });
    assert_eq!(catalog.live_homes().count(), 0);
}

/// Returns the facts of that cluster without these nodes. The other groups are on the nodes 1 to 3.
pub(super) fn facts_of(catalog: &Catalog, dead: &[u64]) -> Facts {
    let mut facts = healthy();
    for id in 4..=6 {
        facts.view.nodes.push(node(id));
        facts.reports.insert(NodeId(id), facts.reports[&NodeId(1)].clone());
    }
    for (node, zone) in facts.view.nodes.iter_mut().zip(ZONES) {
        node.zone = zone.to_owned();
    }
    let slot = catalog.homes.keys().next().unwrap().get();
    let mut home = group(HOME.0, Some((slot, slot)));
    for replica in &mut home.replicas {
        replica.node.0 += 3;
    }
    home.leader = Some(NodeId(6));
    home.voters = [6, 4, 5].map(NodeId).to_vec();
    home.voter_sets = vec![home.voters.iter().copied().collect()];
    facts.view.groups.push(home);
    dead.iter().for_each(|id| kill(&mut facts, *id, 60_000));
    facts.view.homes = homes::of_reports(catalog, &facts.view.groups);
    facts.view.fault_tolerance = Some(tolerance::of_reports(catalog, &facts.view.groups));
    facts
}

pub(super) fn find(facts: &Facts, code: &str) -> Problem {
    let found = problems(facts);
    found.iter().find(|one| one.code == code).unwrap_or_else(|| panic!("{found:#?}")).clone()
}

#[test]
fn zone_of_a_home_can_be_lost_and_names_it() {
    let facts = facts_of(&catalog(), &[]);
    let tolerance = facts.view.fault_tolerance.as_ref().unwrap();
    assert!(tolerance.zones["eu"].can_be_lost && !tolerance.zones["us"].can_be_lost);
    assert_eq!(only(&facts).title, "The cluster does not survive the loss of zone us");
    assert_eq!(facts.view.homes[0].critical_zones, ["eu"]);
    assert_eq!(facts.view.regions()["eu"], [4, 5, 6].map(NodeId));

    let facts = facts_of(&catalog(), &[4]);
    assert_eq!(facts.view.fault_tolerance.unwrap().nodes, Some(0), "the home needs both others");
    assert_eq!(facts.view.homes[0].critical_zones, ["eu", "eu/b", "eu/c"]);
}

#[test]
fn unavailable_home_is_named_and_needs_no_recovery() {
    let facts = facts_of(&catalog(), &[4, 5]);
    let problem = find(&facts, "home_unavailable");
    assert_eq!(problem.title, "Namespace carts in zone eu is unavailable");
    assert_eq!((problem.severity, problem.since_ms), (Severity::Critical, Some(NOW - 60_000)));
    assert!(problem.remedy.contains("--drop-writes` for nodes 4 and 5"), "{problem:?}");
    let (before_deletion, _) = problem.remedy.split_once("ns delete").unwrap();
    assert!(before_deletion.contains("save the copy on node 6"), "{problem:?}");
    let effect = find(&facts, "node_unreachable").effect;
    assert!(effect.starts_with("1 home is unavailable. All other keys can be"), "{effect}");
    for problem in problems(&facts) {
        let text = format!("{problem:?}");
        assert!(!text.contains("recover") && !text.contains('%'), "{text}");
        assert_eq!(text.contains("carts"), problem.subject.namespace.is_some(), "{text}");
    }
    let tolerance = facts.view.fault_tolerance.unwrap();
    assert_eq!((tolerance.nodes, tolerance.without_majority), (Some(1), [HOME].into()));
}

#[test]
fn cut_off_node_advises_no_deletion() {
    let facts = facts_of(&catalog(), &[2, 3, 4, 5]);
    let effect = find(&facts, "no_majority").effect;
    assert!(effect.starts_with("No key of namespaces without a home can be"), "{effect}");
    assert!(find(&facts, "home_unavailable").remedy.ends_with("ask a node in zone eu."));
}

#[test]
fn dead_node_that_a_home_needs_is_replaced_in_its_zone() {
    let problem = find(&facts_of(&catalog(), &[4]), "node_unreachable");
    assert!(problem.remedy.contains("start a new node in zone eu"), "{problem:?}");
    assert_eq!(problem.command.unwrap(), "tetrarch cluster replace 4 --with NEW_NODE");
}

#[test]
fn deleted_home_without_a_majority_is_a_warning() {
    let mut catalog = catalog();
    delete(&mut catalog);
    assert_eq!(codes(&facts_of(&catalog, &[])), [""; 0]);
    let facts = facts_of(&catalog, &[4, 5, 6]);
    assert!(find(&facts, "home_deletion_waits").remedy.ends_with("remove nodes 4, 5 and 6."));
    let command = find(&facts_of(&catalog, &[4, 5]), "node_unreachable").command;
    assert_eq!(command.unwrap(), "tetrarch cluster remove 4 --drop-writes");
    assert_eq!(crate::overview::health(&problems(&facts)), "warning");
}

#[test]
fn voters_outside_are_a_problem_only_if_the_move_waits() {
    let mut catalog = catalog();
    catalog.homes.values_mut().for_each(|home| home.zone = "ap".to_owned());
    let mut facts = facts_of(&catalog, &[]);
    assert_eq!(codes(&facts), ["zone_holds_majority"]);
    let obstacle = Obstacle::NoNodeInZone("ap".to_owned());
    let cause =
        Wait::Groups { groups: vec![HOME], leaving: BTreeSet::new(), obstacle, are_retired: false };
    facts.view.placement.as_mut().unwrap().waits =
        vec![ChangeWait { text: cause.to_string(), cause }];
    assert_eq!(codes(&facts), ["home_outside_zone", "zone_holds_majority"]);
    assert!(find(&facts, "home_outside_zone").remedy.contains("add a node there"));
}

#[test]
fn stalled_home_is_named() {
    let mut facts = facts_of(&catalog(), &[]);
    report(&mut facts, 6).stalled_groups = vec![(HOME, 6_000)];
    assert_eq!(
        find(&facts, "writes_stalled").title,
        "Namespace carts in zone eu completes no writes"
    );
}

#[test]
fn drain_does_not_wait_for_a_home_that_is_down() {
    let mut facts = facts_of(&catalog(), &[4, 6]);
    facts.view.nodes[5].is_drained = true;
    let reason = "it is a home in zone eu, and has no majority".to_owned();
    assert_eq!(facts.view.drains().next().unwrap().groups_left, [(HOME, Some(reason))]);
}
