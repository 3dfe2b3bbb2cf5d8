//! Tests which ages leaders report, and what a node keeps of the reports.

use super::*;
use crate::raft::types::LeaderId;
use crate::testing::{SuspendedClock, WAIT_MAX, poll_until, test_env, test_node};
use tetrarch_peer::MemoryNetwork;
use tetrarch_placement::Catalog;
use tetrarch_runtime::Env;

const ID: GroupId = GroupId(4);

/// Makes node 1 the leader of a group with these voters.
async fn lead(groups: &Groups, voters: &[u64]) -> Arc<Group> {
    let group = groups.open(ID).await.unwrap();
    let voters: BTreeSet<u64> = voters.iter().copied().collect();
    group.raft().initialize(voters).await.unwrap();
    let wait = group.raft().wait(Some(WAIT_MAX));
    wait.applied_index_at_least(Some(1), "an entry of its own").await.unwrap();
    group
}

/// Returns the groups of node 1, which leads, and the replica of node 2, the other voter.
async fn pair(network: &MemoryNetwork, env: Env) -> (Groups, Arc<Group>) {
    let (config, _rpc_server) = test_node(network, NodeId(1), env);
    let (other, rpc_server) = test_node(network, NodeId(2), test_env());
    let (groups, other) = (Groups::new(config).unwrap(), Arc::new(Groups::new(other).unwrap()));
    rpc_server.open(Arc::clone(&other));
    let follower = other.open(ID).await.unwrap();
    lead(&groups, &[1, 2]).await;
    assert_eq!(ages(&groups).await, [Duration::ZERO]);
    (groups, follower)
}

async fn ages(groups: &Groups) -> Vec<Duration> {
    let reports = local_commit_reports(groups).await;
    reports.iter().map(|report| Duration::from_micros(report.age_us)).collect()
}

#[tokio::test(start_paused = true)]
async fn only_voter_is_confirmed_at_any_moment() {
    let (config, _rpc_server) = test_node(&MemoryNetwork::new(1), NodeId(1), test_env());
    let groups = Groups::new(config).unwrap();
    let group = lead(&groups, &[1]).await;
    assert_eq!(ages(&groups).await, [Duration::ZERO]);
    group.raft().add_learner(2, openraft::EmptyNode {}, false).await.unwrap();
    tokio::time::sleep(COMMIT_REPORTS_INTERVAL).await;
    assert_eq!(ages(&groups).await, [Duration::ZERO], "a learner does not vote");
}

#[tokio::test(start_paused = true)]
async fn age_grows_once_a_quorum_has_voted_for_another_leader() {
    let (groups, follower) = pair(&MemoryNetwork::new(1), test_env()).await;
    // openraft goes on to count acknowledgements.
    follower.vote_tracker().record_vote(LeaderId { term: 9, node_id: 2 });
    let deposed = Duration::from_secs(2);
    tokio::time::sleep(deposed).await;
    assert!(!has_lost_quorum(&groups.group(ID).unwrap(), groups.heartbeat()));
    let ages = ages(&groups).await;
    assert!(matches!(ages[..], [age] if age >= deposed), "{ages:?}");
}

#[tokio::test(start_paused = true)]
async fn late_confirmation_counts_from_its_question() {
    let network = MemoryNetwork::new(1);
    let (groups, _follower) = pair(&network, test_env()).await;
    tokio::time::sleep(COMMIT_REPORTS_INTERVAL).await;
    let delay = CONFIRMATION_WAIT_MAX * 2;
    network.set_slow(NodeId(2), NodeId(1), Some((delay, delay)));
    let asked = groups.env().clock.now();
    let old = ages(&groups).await;
    assert!(matches!(old[..], [age] if age >= COMMIT_REPORTS_INTERVAL), "{old:?}");
    tokio::time::sleep(delay).await;
    let since_question = groups.env().clock.now().since(asked);
    assert_eq!(ages(&groups).await, [since_question]);
}

#[tokio::test(start_paused = true)]
async fn check_for_a_report_counts_as_no_read() {
    let (groups, _follower) = pair(&MemoryNetwork::new(1), test_env()).await;
    let metrics = groups.metrics();
    assert_eq!((metrics.barrier_rounds.get(), metrics.barrier_reads.get()), (0, 0));
    assert_eq!(groups.group(ID).unwrap().reads(), 0);
}

#[tokio::test(start_paused = true)]
async fn suspended_leader_ignores_earlier_replies() {
    let network = MemoryNetwork::new(1);
    let clock = Arc::new(SuspendedClock::default());
    let env = Env { clock: Arc::clone(&clock) as Arc<_>, ..test_env() };
    let (groups, _follower) = pair(&network, env).await;
    network.detach(NodeId(2));
    let minute = Duration::from_secs(60);
    clock.suspend(minute);
    let ages = ages(&groups).await;
    assert!(matches!(ages[..], [age] if age >= minute), "{ages:?}");
}

#[tokio::test(start_paused = true)]
async fn report_of_a_group_without_a_replica_is_kept() {
    let (config, _rpc_server) = test_node(&MemoryNetwork::new(1), NodeId(1), test_env());
    let groups = Groups::new(config).unwrap();
    record(&groups, &[CommitReport { group: ID, committed: 7, age_us: 1 }], Instant(3_000));
    let commit = ConfirmedCommit { index: 7, at: Instant(2_000) };
    assert_eq!(groups.newest_commits().of(ID), Some(commit));
}

#[tokio::test(start_paused = true)]
async fn confirmation_is_forgotten_with_its_replica() {
    let (groups, _follower) = pair(&MemoryNetwork::new(1), test_env()).await;
    let groups = Arc::new(groups);
    let claim = groups.group(ID).unwrap().claim().unwrap();
    let is_confirmed = || confirmations::confirmed_at(&groups, &claim).is_some();
    forget_removed_groups(&groups);
    assert!(is_confirmed());
    groups.remove_replica(ID).await.unwrap();
    groups.env().tasks.spawn("commit reports", run(Arc::clone(&groups)));
    poll_until(COMMIT_REPORTS_INTERVAL, WAIT_MAX, || !is_confirmed()).await;
}

#[tokio::test(start_paused = true)]
async fn report_is_forgotten_only_once_its_group_is_dropped() {
    let (config, _rpc_server) = test_node(&MemoryNetwork::new(1), NodeId(1), test_env());
    let mut catalog = Catalog::unfounded();
    catalog.resharding.highest_group = ID.0;
    config.catalog.send_replace(Some(Arc::new(catalog)));
    let groups = Groups::new(config).unwrap();
    let newer_than_catalog = GroupId(ID.0 + 1);
    let reports =
        [ID, newer_than_catalog].map(|group| CommitReport { group, committed: 7, age_us: 0 });
    record(&groups, &reports, Instant(1));
    forget_removed_groups(&groups);
    assert_eq!(groups.newest_commits().of(ID), None);
    assert!(groups.newest_commits().of(newer_than_catalog).is_some());
}

#[tokio::test(start_paused = true)]
async fn confirmation_before_start_gives_no_bound() {
    let (config, _rpc_server) = test_node(&MemoryNetwork::new(1), NodeId(1), test_env());
    let groups = Groups::new(config).unwrap();
    lead(&groups, &[1]).await;
    let report = |age_us| [CommitReport { group: ID, committed: 0, age_us }];
    record(&groups, &report(2_000_000), Instant(1_000_000_000));
    assert_eq!(groups.staleness(ID), None);
    record(&groups, &report(1_000_000), Instant(1_000_000_000));
    assert!(groups.staleness(ID).is_some());
}

#[tokio::test(start_paused = true)]
async fn relayed_request_says_nothing_about_the_relay() {
    let (config, _rpc_server) = test_node(&MemoryNetwork::new(1), NodeId(1), test_env());
    let groups = Groups::new(config).unwrap();
    let is_fit = || groups.fitness().is_fit(groups.env().clock.now(), NodeId(2));
    let mut report = groups.fitness_report();
    report.is_disk_in_trouble = true;
    let direct =
        answer(&groups, NodeId(2), ReportsRequest { fitness: Some(report), epoch: None }).await;
    assert!(direct.fitness.is_some() && !is_fit());
    let request = COMMIT_REPORTS.decode_request(&vec![1, 1, 0, 1].into()).unwrap();
    let relayed = answer(&groups, NodeId(2), request).await;
    assert_eq!(COMMIT_REPORTS.encode_reply(&relayed), [1, 0][..]);
    assert!(!is_fit());
}
