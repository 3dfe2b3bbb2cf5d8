//! Tests of the problems that follow from facts: one for each kind.

use super::report::TransactionHealth;
use super::*;
use crate::cluster::{GroupInfo, ReplicaInfo};
use crate::limits::HEALTH_ELECTION_MAX;
use crate::{PlacementInfo, UpgradeInfo};
use tetrarch_consensus::Role;
use tetrarch_model::{ClusterId, Incarnation, Slot, SlotRange};
use tetrarch_placement::NodeState;
use tetrarch_runtime::clock::ms;
use tetrarch_service::testing::status;

mod changes;
mod copies;
pub(crate) mod homes;
mod lag;
mod regions;

const NOW: u64 = 1_700_000_000_000;
const DAY: u64 = 86_400_000;

fn node(id: u64) -> NodeInfo {
    NodeInfo {
        id: NodeId(id),
        address: format!("10.0.0.{id}:7101"),
        state: NodeState::Active,
        zone: String::new(),
        is_reader: false,
        is_drained: false,
        incarnation: Incarnation(id),
        leads: 1,
        replicas: 3,
        answered: Some((DAY, "0.7.0".to_owned())),
        process_id: None,
        started_ms: None,
    }
}

/// A group on three nodes, whose leader is the node of the same number.
fn group(id: u64, slots: Option<(u16, u16)>) -> GroupInfo {
    let slot = |number| Slot::new(number).unwrap();
    let leader = NodeId(id.clamp(1, 3));
    let replica = |node| {
        let role = if node == leader { Role::Leader } else { Role::Follower };
        let status = Some(status(id, Some(leader), role));
        ReplicaInfo { node, status, lag: Some(0), reported: None }
    };
    GroupInfo {
        id: GroupId(id),
        leader: Some(leader),
        preferred: leader,
        term: 1,
        committed: 9,
        applied: 9,
        last: 9,
        voters: (1..=3).map(NodeId).collect(),
        voter_sets: vec![(1..=3).map(NodeId).collect()],
        learners: Vec::new(),
        slots: slots
            .map(|(first, last)| SlotRange { first: slot(first), last: slot(last) })
            .into_iter()
            .collect(),
        replicas: (1..=3).map(NodeId).map(replica).collect(),
    }
}

/// Three nodes and three groups without any problem.
pub(super) fn healthy() -> Facts {
    let backups = BackupReport {
        found: BackupLocation::default(),
        every_s: 86_400,
        place: "/backups".to_owned(),
        last_success_ms: Some(NOW - DAY / 2),
        failure: None,
    };
    let machine = MachineReport {
        disk_free_bytes: Some(50 << 30),
        disk_total_bytes: Some(100 << 30),
        certificate_ends_ms: Some(NOW + 300 * DAY),
        backups: Some(backups),
        ..MachineReport::default()
    };
    let report = |id| (NodeId(id), HealthReport { machine: machine.clone(), ..Default::default() });
    Facts {
        now_ms: NOW,
        view: ClusterView {
            cluster: Some(ClusterId(1)),
            epoch: 1,
            answered_by: NodeId(1),
            nodes: (1..=3).map(node).collect(),
            groups: vec![
                group(0, None),
                group(1, Some((0, 4_095))),
                group(2, Some((4_096, 16_383))),
            ],
            homes: Vec::new(),
            placement: Some(PlacementInfo::default()),
            upgrade: None,
            fault_tolerance: None,
        },
        replicas: 3,
        leader_zone: None,
        reports: (1..=3).map(report).collect(),
        clock_offsets: (1..=3).map(|id| (NodeId(id), 0)).collect(),
        sick: BTreeMap::new(),
        ceilings: Vec::new(),
        namespaces: vec![NamespaceFacts {
            history_bytes: 0,
            overhead_bytes: 0,
            restored_from: None,
            links: None,
            own_state: None,
            id: NamespaceId(1),
            name: "orders".to_owned(),
            mode: Mode::Linearizable,
            layout: Layout::Spread,
            keys: Some(10),
            bytes: Some(100),
            quota: None,
        }],
        progress: None,
        last_backup: None,
        backups_forked_ms: None,
    }
}

/// Kills a node: it does not answer, and the others lost it this many milliseconds ago.
fn kill(facts: &mut Facts, id: u64, age_ms: u64) {
    let id = NodeId(id);
    facts.reports.remove(&id);
    facts.clock_offsets.remove(&id);
    for report in facts.reports.values_mut() {
        report.lost_nodes.push((id, Some(age_ms)));
    }
    facts.view.nodes.iter_mut().filter(|node| node.id == id).for_each(|node| node.answered = None);
    for group in &mut facts.view.groups {
        let lost = group.replicas.iter_mut().filter(|replica| replica.node == id);
        lost.for_each(|replica| replica.status = None);
    }
}

/// Makes the followers of a group elect another leader, if its own one is gone.
fn elect(facts: &mut Facts, leader: u64) {
    for group in &mut facts.view.groups {
        group.leader = Some(NodeId(leader));
        for status in group.replicas.iter_mut().filter_map(|replica| replica.status.as_mut()) {
            status.leader = Some(NodeId(leader));
        }
        let new = group.replicas.iter_mut().find(|replica| replica.node == NodeId(leader));
        new.unwrap().status.as_mut().unwrap().role = Role::Leader;
    }
}

fn report(facts: &mut Facts, id: u64) -> &mut HealthReport {
    facts.reports.get_mut(&NodeId(id)).unwrap()
}

/// Returns the only problem.
fn only(facts: &Facts) -> Problem {
    let mut found = problems(facts);
    assert_eq!(found.len(), 1, "{found:#?}");
    found.remove(0)
}

fn codes(facts: &Facts) -> Vec<&'static str> {
    problems(facts).iter().map(|problem| problem.code).collect()
}

#[test]
fn a_healthy_cluster_has_no_problems() {
    assert_eq!(problems(&healthy()), []);
}

#[test]
fn one_dead_node_of_three_is_a_warning() {
    let mut facts = healthy();
    kill(&mut facts, 3, 60_000);
    elect(&mut facts, 1);
    let problem = only(&facts);
    assert_eq!((problem.code, problem.severity), ("node_unreachable", Severity::Warning));
    assert_eq!((problem.subject, problem.since_ms), (NodeId(3).into(), Some(NOW - 60_000)));
    assert_eq!(
        problem.effect,
        "All keys can be read and written. 2 groups and the system group have 2 of 3 copies: the failure of \
         one more node would stop them."
    );
    assert_eq!(problem.command.as_deref(), Some("tetrarch cluster replace 3 --with NEW_NODE"));
}

#[test]
fn an_old_intent_is_a_problem() {
    let mut facts = healthy();
    for (oldest_ms, found) in [(9_999, &[][..]), (10_000, &["transaction_open"])] {
        let health = TransactionHealth { committed: 0, conflicts: 0, oldest_ms: Some(oldest_ms) };
        report(&mut facts, 2).transactions = Some(health);
        assert_eq!(codes(&facts), found);
    }
}

#[test]
fn dead_node_is_removable_with_enough_others() {
    let mut facts = healthy();
    facts.view.nodes.push(node(4));
    kill(&mut facts, 3, 60_000);
    elect(&mut facts, 1);
    assert_eq!(only(&facts).command.as_deref(), Some("tetrarch cluster remove 3"));
}

#[test]
fn outage_start_uses_the_reports_of_all_nodes() {
    let mut facts = healthy();
    kill(&mut facts, 3, 60_000);
    elect(&mut facts, 1);
    report(&mut facts, 1).lost_nodes = vec![(NodeId(3), Some(70_000))];
    assert_eq!(only(&facts).since_ms, Some(NOW - 60_000), "node 2 still reached it before");
    report(&mut facts, 1).lost_nodes = vec![(NodeId(3), None)];
    assert_eq!(only(&facts).since_ms, Some(NOW - 60_000));
    report(&mut facts, 2).lost_nodes = vec![(NodeId(3), None)];
    assert_eq!(only(&facts).since_ms, None);
}

#[test]
fn short_election_is_no_problem() {
    let mut facts = healthy();
    kill(&mut facts, 2, 1_500);
    for id in [1, 3] {
        report(&mut facts, id).unconfirmed = vec![(GroupId(2), Some(2_000))];
    }
    let problem = only(&facts);
    assert_eq!(problem.code, "node_unreachable");
    assert!(problem.effect.contains("in progress for 1 group:"), "{}", problem.effect);
    let age = ms(HEALTH_ELECTION_MAX) + 1;
    for id in [1, 3] {
        report(&mut facts, id).unconfirmed = vec![(GroupId(2), Some(age))];
    }
    let found = problems(&facts);
    assert_eq!((found[0].code, found[0].since_ms), ("no_leader", Some(NOW - age)));
    assert_eq!(found[0].subject.group, Some(GroupId(2)));
    assert!(found[0].effect.starts_with("About 75 % of the keys can be neither"));
    // One replica has heard of a leader a moment ago.
    report(&mut facts, 3).unconfirmed.clear();
    assert_eq!(codes(&facts), ["node_unreachable"]);
}

#[test]
fn lost_majority_names_the_nodes_to_start() {
    let mut facts = healthy();
    kill(&mut facts, 2, 60_000);
    kill(&mut facts, 3, 30_000);
    let found = problems(&facts);
    assert_eq!(codes(&facts), ["no_majority", "node_unreachable", "node_unreachable"]);
    assert!(found.iter().all(|problem| problem.severity == Severity::Critical));
    assert_eq!(found[0].since_ms, Some(NOW - 30_000), "since the second one");
    assert!(found[0].effect.starts_with("No key can be read or written."), "{}", found[0].effect);
    assert!(found[0].remedy.starts_with("Start 1 of the nodes 2 and 3 again"));
    assert_eq!(found[1].command, None, "no replica can move now");
    facts.namespaces[0].mode = Mode::Eventual;
    let effect = &problems(&facts)[0].effect;
    assert!(effect.starts_with("No key of linearizable namespaces can be"), "{effect}");
}

#[test]
fn node_that_others_reach_is_only_disconnected() {
    let mut facts = healthy();
    facts.view.nodes[2].answered = None;
    facts.reports.remove(&NodeId(3));
    report(&mut facts, 1).lost_nodes = vec![(NodeId(3), Some(9_000))];
    let problem = only(&facts);
    assert_eq!((problem.code, problem.since_ms), ("nodes_disconnected", Some(NOW - 9_000)));
    assert_eq!(problem.title, "Nodes 1 and 3 do not reach each other");
}

#[test]
fn a_node_with_an_old_catalog_does_not_hide_a_dead_one() {
    let mut facts = healthy();
    kill(&mut facts, 3, 60_000);
    let old = report(&mut facts, 2);
    (old.lost_nodes, old.members) = (Vec::new(), Some([NodeId(1), NodeId(2)].into()));
    *old = HealthReport::decode(&old.encode()).unwrap();
    assert_eq!(codes(&facts), ["node_unreachable"]);
}

#[test]
fn slow_and_starting_nodes_are_told_apart() {
    let mut facts = healthy();
    facts.view.nodes[2].answered = None;
    facts.reports.remove(&NodeId(3));
    assert_eq!((only(&facts).code, only(&facts).subject.node), ("node_slow", Some(NodeId(3))));
    let mut facts = healthy();
    report(&mut facts, 1).lost_nodes = vec![(NodeId(3), None)];
    assert_eq!(only(&facts).code, "nodes_disconnected");
    facts.view.nodes[0].answered = Some((500, "0.7.0".to_owned()));
    assert_eq!(problems(&facts), []);
}

#[test]
fn starting_node_reports_its_progress() {
    let mut facts = healthy();
    facts.progress = Some("it waits until all founding members are up".to_owned());
    assert_eq!((only(&facts).code, only(&facts).severity), ("node_starting", Severity::Warning));
    let view = ClusterView::unknown(NodeId(1));
    let facts = Facts { view, reports: BTreeMap::new(), namespaces: Vec::new(), ..facts };
    let problem = only(&facts);
    assert_eq!((problem.severity, problem.subject), (Severity::Critical, NodeId(1).into()));
    assert_eq!(problem.remedy, "At the moment it waits until all founding members are up.");
}

#[test]
fn replicas_that_move_are_reported() {
    let mut facts = healthy();
    let placement = facts.view.placement.as_mut().unwrap();
    (placement.left.changes, placement.left.bytes) = (2, 3 << 20);
    let problem = only(&facts);
    assert_eq!((problem.code, problem.severity), ("replicas_move", Severity::Notice));
    assert!(problem.effect.contains("2 changes and 3.0 MiB are left"), "{}", problem.effect);
}

#[test]
fn releases_clocks_and_node_count_are_checked() {
    let mut facts = healthy();
    facts.view.nodes[1].answered = Some((DAY, "0.6.0".to_owned()));
    let problem = only(&facts);
    assert_eq!(problem.code, "releases_differ");
    assert!(problem.effect.ends_with("0.6.0 on node 2, 0.7.0 on nodes 1 and 3."));

    let mut facts = healthy();
    facts.view.upgrade = Some(UpgradeInfo {
        format: 6,
        next_format: 7,
        waits_for: None,
        held_back_by: Vec::new(),
        time_left: None,
    });
    assert_eq!(only(&facts).command.as_deref(), Some("tetrarch cluster finalize"));

    // The clock of the node that responds is the wrong one.
    let mut facts = healthy();
    facts.clock_offsets = [(1, 0), (2, 4_000), (3, 4_100)].map(|(id, ms)| (NodeId(id), ms)).into();
    let problem = only(&facts);
    assert_eq!((problem.code, problem.subject.node), ("clock_differs", Some(NodeId(1))));
    assert_eq!(problem.title, "The clock of node 1 is 4000 ms behind");
    facts.clock_offsets.remove(&NodeId(3));
    let problem = only(&facts);
    assert_eq!(problem.title, "The clocks of nodes 1 and 2 differ by 4000 ms");
    assert_eq!(problem.subject.node, None, "one against one blames neither");

    let mut facts = healthy();
    facts.view.nodes.truncate(1);
    facts.reports.retain(|id, _| *id == NodeId(1));
    facts.clock_offsets.clear();
    facts.view.groups.iter_mut().for_each(|group| {
        (group.leader, group.voters) = (Some(NodeId(1)), vec![NodeId(1)]);
        group.voter_sets = vec![[NodeId(1)].into()];
        group.replicas[0].status.as_mut().unwrap().role = Role::Leader;
        group.replicas.truncate(1);
    });
    let problem = only(&facts);
    assert_eq!((problem.code, problem.severity), ("too_few_nodes", Severity::Notice));
}

#[test]
fn disks_logs_and_certificates_are_checked() {
    let of = |change: fn(&mut MachineReport)| {
        let mut facts = healthy();
        change(&mut report(&mut facts, 2).machine);
        let Problem { code, severity, subject, since_ms, .. } = only(&facts);
        assert_eq!(subject.node, Some(NodeId(2)));
        (code, severity, since_ms)
    };
    assert_eq!(
        of(|machine| machine.disk_trouble = Some(("it is full".to_owned(), 7_000))),
        ("disk_in_trouble", Severity::Warning, Some(NOW - 7_000))
    );
    assert_eq!(
        of(|machine| machine.log_failure = Some("an error".to_owned())),
        ("log_failed", Severity::Critical, None)
    );
    assert_eq!(
        of(|machine| machine.disk_free_bytes = Some(9 << 30)),
        ("disk_nearly_full", Severity::Warning, None)
    );
    assert_eq!(
        of(|machine| machine.certificate_ends_ms = Some(NOW + 13 * DAY)),
        ("certificate_ends", Severity::Warning, None)
    );
    assert_eq!(
        of(|machine| machine.certificate_ends_ms = Some(NOW - 5)),
        ("certificate_ends", Severity::Critical, Some(NOW - 5))
    );
}

#[test]
fn a_backup_failure_of_any_node_is_reported() {
    for (node, last_success_ms) in [(1, Some(NOW)), (3, Some(NOW)), (2, None)] {
        let mut facts = healthy();
        for (id, report) in &mut facts.reports {
            let backups = report.machine.backups.as_mut().unwrap();
            backups.last_success_ms = last_success_ms;
            backups.failure = (id.0 == node).then(|| "it hangs".to_owned());
        }
        let found = only(&facts);
        assert_eq!((found.code, found.severity), (BACKUP_LATE, Severity::Warning));
        assert!(found.remedy.contains(&format!("node {node}")), "{}", found.remedy);
    }
}

#[test]
fn a_recorded_backup_becomes_late_without_a_schedule() {
    let with = |age: u64, every_s| {
        let mut facts = healthy();
        facts.reports.values_mut().for_each(|report| report.machine.backups = None);
        let (cluster, at_ms, place) = (ClusterId(1), NOW - age, "/b".to_owned());
        facts.last_backup = Some(LastBackup { cluster, at_ms, place, every_s });
        problems(&facts).iter().map(|found| (found.code, found.severity)).collect::<Vec<_>>()
    };
    assert_eq!(with(2 * DAY, None), []);
    assert_eq!(with(2 * DAY + 1, None), [(BACKUP_LATE, Severity::Notice)]);
    assert_eq!(with(3 * DAY, Some(7 * 86_400)), []);
    assert_eq!(with(DAY, Some(3_600)), [(BACKUP_LATE, Severity::Warning)]);
}

#[test]
fn late_or_missing_backup_is_reported() {
    let with = |last_success_ms, failure: Option<&str>| {
        let mut facts = healthy();
        for report in facts.reports.values_mut() {
            let backups = report.machine.backups.as_mut().unwrap();
            (backups.last_success_ms, backups.failure) =
                (last_success_ms, failure.map(str::to_owned));
        }
        problems(&facts)
    };
    assert_eq!(with(Some(NOW - 2 * DAY), None), []);
    assert_eq!(with(None, None), [], "the nodes have not looked yet");
    let late = &with(Some(NOW - 2 * DAY - 1), None)[0];
    assert_eq!((late.code, late.severity), ("backup_late", Severity::Warning));
    assert_eq!(late.since_ms, Some(NOW - DAY - 1), "since it was due");
    assert_eq!(with(Some(0), None), [], "the nodes run for a day only");
    assert_eq!(with(Some(0), Some("no space"))[0].title, "There is no backup yet");
    let failed = &with(Some(NOW), Some("no space"))[0];
    assert_eq!((failed.code, failed.since_ms), (BACKUP_LATE, None));
    assert_eq!(failed.title, "The last backup has failed");
    let mut facts = healthy();
    facts.reports.values_mut().for_each(|report| report.machine.backups = None);
    assert_eq!((only(&facts).code, only(&facts).severity), ("no_backups", Severity::Notice));
    // A node whose report is missing may make some.
    facts.reports.remove(&NodeId(3));
    assert_eq!(problems(&facts), []);
}

#[test]
fn quotas_and_eventual_namespaces_are_checked() {
    let mut facts = healthy();
    for (quota, severity) in
        [(112, None), (111, Some(Severity::Warning)), (100, Some(Severity::Critical))]
    {
        facts.namespaces[0].quota = Some(quota);
        assert_eq!(problems(&facts).first().map(|problem| problem.severity), severity, "{quota}");
    }
    assert_eq!(only(&facts).command.as_deref(), Some("tetrarch ns set orders --quota 200"));

    let mut facts = healthy();
    facts.namespaces[0].mode = Mode::Eventual;
    let state =
        EventualHealth { namespace: NamespaceId(1), behind_ms: Some(61_000), ..Default::default() };
    report(&mut facts, 2).eventual = vec![state];
    let problem = only(&facts);
    assert_eq!((problem.code, problem.since_ms), ("namespace_lags", Some(NOW - 61_000)));
    report(&mut facts, 2).eventual = vec![EventualHealth { is_diverged: true, ..state }];
    assert_eq!(codes(&facts), ["namespace_diverged", "namespace_lags"]);
    assert_eq!(problems(&facts)[0].subject.namespace.as_deref(), Some("orders"));
}

#[test]
fn actors_of_several_namespaces_fill_a_session() {
    let mut facts = healthy();
    let state =
        |id, actors| EventualHealth { namespace: NamespaceId(id), actors, ..Default::default() };
    report(&mut facts, 1).eventual = vec![state(1, 600)];
    assert_eq!(problems(&facts), []);
    report(&mut facts, 1).eventual.push(state(2, 400));
    assert_eq!(only(&facts).code, "sessions_nearly_full");
}

#[test]
fn report_decodes_with_appended_fields() {
    let mut facts = healthy();
    let mut sent = report(&mut facts, 1).clone();
    sent.lost_nodes.push((NodeId(2), Some(5)));
    let mut bytes = sent.encode().to_vec();
    assert_eq!(HealthReport::decode(&bytes.clone().into()).unwrap(), sent);
    // Release 0.6.0 does not send the last part: a version byte, two flags, an option and an empty map.
    let without_exposure = bytes[..bytes.len() - 5].to_vec();
    assert_eq!(HealthReport::decode(&without_exposure.into()).unwrap(), sent);
    bytes.push(7);
    assert_eq!(HealthReport::decode(&bytes.into()).unwrap(), sent);
    HealthReport::decode(&bytes::Bytes::from_static(&[2, 0])).unwrap_err();
}
