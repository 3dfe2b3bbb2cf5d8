//! Tests of the problems of replicas that lag, and of data that outgrows a disk.

use super::*;
use crate::limits::HEALTH_LAG_ENTRIES;
use tetrarch_consensus::AwaitedCopy;
use tetrarch_consensus::fitness::{Lag, LagCause};
use tetrarch_storage::budget::DiskUsage;

const MIB: u64 = 1 << 20;

/// Returns a cluster in which the replica of group 1 on node 3 lags.
fn lagging(cause: LagCause, is_stuck: bool) -> Facts {
    let mut facts = healthy();
    facts.view.groups[1].replicas[2].reported = Some(Lag { cause, is_stuck });
    facts
}

#[test]
fn state_sync_without_space_is_named() {
    let mut facts = healthy();
    facts.namespaces[0].mode = Mode::Eventual;
    let refused_syncs = [(NamespaceId(1), 3 * MIB)].into();
    let sent = HealthReport { refused_syncs, ..HealthReport::default() }.encode();
    report(&mut facts, 2).refused_syncs = HealthReport::decode(&sent).unwrap().refused_syncs;
    let problem = only(&facts);
    assert_eq!(problem.title, "Node 2 has no disk space for namespace orders");
    assert!(problem.effect.contains("3.0 MiB more"), "{}", problem.effect);
}

#[test]
fn each_lagging_voter_is_named_with_its_cause() {
    let no_space = AwaitedCopy::NoSpace { needed: 500 * MIB, available: 20 * MIB };
    let receiving = AwaitedCopy::Receiving { received: MIB, total: 3 * MIB };
    let cases = [
        (LagCause::Copy(no_space), Severity::Warning, "needs 500.0 MiB, and has 20.0 MiB"),
        (LagCause::Copy(receiving), Severity::Warning, "received 1.0 MiB of 3.0 MiB"),
        (LagCause::Copy(AwaitedCopy::Requested), Severity::Warning, "No transfer has begun"),
        (LagCause::Behind { ms: 45_000 }, Severity::Warning, "45 seconds behind"),
        (LagCause::Unconfirmed, Severity::Notice, "hears of no leader"),
    ];
    for (cause, severity, text) in cases {
        let problem = only(&lagging(cause, false));
        assert_eq!((problem.code, problem.severity), ("replicas_lag", severity));
        assert_eq!(problem.subject, NodeId(3).into());
        assert!(
            problem.effect.contains(text) && problem.effect.contains("do not stop"),
            "{problem:?}"
        );
    }
}

#[test]
fn voter_that_reports_nothing_lags_by_its_entries() {
    let mut facts = healthy();
    facts.view.groups[1].replicas[2].lag = Some(HEALTH_LAG_ENTRIES);
    assert_eq!(problems(&facts), []);
    facts.view.groups[1].replicas[2].lag = Some(HEALTH_LAG_ENTRIES + 1);
    assert!(only(&facts).effect.contains("10001 entries"));
}

#[test]
fn learner_is_named_only_if_it_is_stuck() {
    let with_learner = |is_stuck| {
        let mut facts = lagging(LagCause::Behind { ms: 200_000 }, is_stuck);
        let group = &mut facts.view.groups[1];
        group.learners = group.voters.split_off(2);
        group.voter_sets = vec![group.voters.iter().copied().collect()];
        problems(&facts).into_iter().find(|problem| problem.code == "replicas_lag")
    };
    assert_eq!(with_learner(false), None);
    let problem = with_learner(true).unwrap();
    assert!(problem.effect.contains("no vote") && problem.remedy.contains("does not catch up"));
}

#[test]
fn voter_without_rows_is_no_part_of_a_majority() {
    let mut facts = lagging(LagCause::Copy(AwaitedCopy::Requested), false);
    kill(&mut facts, 2, 60_000);
    elect(&mut facts, 1);
    assert_eq!(codes(&facts), ["no_majority", "node_unreachable", "replicas_lag"]);
    assert!(problems(&facts)[0].remedy.starts_with("Start node 2 again"));
}

#[test]
fn disk_is_too_small_long_before_it_is_full() {
    let with = |live: u64, files: u64, free: u64| {
        let mut facts = healthy();
        let usage = DiskUsage { keys: files * MIB, available: free * MIB, ..DiskUsage::default() };
        let machine = &mut report(&mut facts, 3).machine;
        machine.live_bytes = Some(live * MIB);
        machine.data_bytes = Some(files * MIB);
        machine.disk_usage = Some(usage);
        machine.disk_free_bytes = Some(free * MIB);
        machine.disk_total_bytes = Some(1_000 * MIB);
        facts
    };
    let half_full = only(&with(500, 500, 500));
    assert_eq!((half_full.code, half_full.subject), ("disk_nearly_full", NodeId(3).into()));
    assert!(half_full.remedy.contains("at least 250.0 MiB"), "{}", half_full.remedy);
    assert_eq!(codes(&with(500, 0, 1_000)), ["disk_nearly_full"], "its copies have yet to arrive");
    assert_eq!(problems(&with(400, 700, 300)), [], "obsolete values are part of the formula");
    assert_eq!(problems(&with(5, 10, 120)), [], "other programs use most of the disk");
}

#[test]
fn no_problem_calls_all_keys_writable_while_writes_stall() {
    let mut facts = healthy();
    kill(&mut facts, 3, 60_000);
    elect(&mut facts, 1);
    report(&mut facts, 1).stalled_groups = vec![(GroupId(1), 6_000)];
    assert_eq!(codes(&facts), ["writes_stalled", "node_unreachable"]);
    let effect = problems(&facts).remove(1).effect;
    assert!(effect.starts_with("Some writes time out"), "{effect}");
}
