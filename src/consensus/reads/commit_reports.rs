//! Commit reports between nodes, from which `staleness` computes the maximum staleness of local
//! reads.
//!
//! Twice a second, each node requests from each other node the commit reports of all groups that
//! the other node leads: one small call per pair of nodes, whatever the number of groups.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::watch::WatchReceiver;
use serde::{Deserialize, Serialize};

use crate::limits::{COMMIT_REPORTS_INTERVAL, RAFT_CALL_TIMEOUT_MIN};
use crate::raft::codec;
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use crate::raft::types::LeaderId;
use crate::reads::newest_commits::ConfirmedCommit;
use crate::rpc_channels::COMMIT_REPORTS;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::Priority;
use tetrarch_runtime::Moment;

/// A leader's commit index, and how recently a quorum confirmed the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitReport {
    /// The group.
    pub group: GroupId,
    /// The last committed entry.
    pub committed: u64,
    /// Microseconds since a quorum last confirmed this leader.
    pub age_us: u64,
}

/// Returns the reports of all groups that this node leads.
pub fn local_commit_reports(groups: &Groups) -> Vec<CommitReport> {
    let (mut reports, now) = (Vec::new(), groups.env().clock.now());
    for group in groups.all() {
        let Ok(leader) = group.raft().as_leader() else { continue };
        // Read before the commit index: everything committed until then is at or below that index.
        let acked = leader.last_quorum_acked().and_then(|at| groups.instants().moment(at));
        let is_alone = is_only_voter(groups, &group, leader.to_committed_leader_id());
        let confirmed = acked.max(quiesced_since(groups, &group)).max(is_alone.then_some(now));
        let Some(confirmed) = confirmed else { continue };
        let age_us = micros(now.since(confirmed));
        let data = group.raft().data_metrics();
        let Some(committed) = data.borrow_watched().cluster_committed else { continue };
        // Until its first entry is committed, a new leader does not know how far the previous
        // leader had committed. That a quorum confirms its leadership says nothing about that.
        if committed.leader_id != leader.to_committed_leader_id() {
            continue;
        }
        reports.push(CommitReport { group: group.id(), committed: committed.index, age_us });
    }
    reports
}

/// Returns whether this leader is the only voter. It is then a quorum at any moment, though no node
/// ever answers it. Learners do not vote.
fn is_only_voter(groups: &Groups, group: &Group, leader: LeaderId) -> bool {
    let metrics = group.raft().server_metrics();
    let voters = Arc::clone(&metrics.borrow_watched().membership_config);
    group.vote_tracker().is_for(leader) && voters.membership().voter_ids().eq([groups.node().0])
}

/// Returns when a quiesced leader was last confirmed. It sends no Raft heartbeats; it is confirmed
/// because all other replicas agreed to it. None of them had then begun to store a vote for another
/// candidate, so no other leader can have been elected before.
fn quiesced_since(groups: &Groups, group: &Group) -> Option<Moment> {
    groups.quiesce()?.confirmed(group.id(), group.quiesce_view().vote)
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Answers a peer that requests the reports of this node.
pub fn answer(groups: &Groups) -> Bytes {
    codec::encode(&local_commit_reports(groups))
}

/// Requests the reports of one peer and records them. A peer that does not answer is asked again
/// later.
async fn fetch(groups: &Groups, peer: NodeId) {
    let requested_at = groups.env().clock.now();
    let call = groups.transport().call(
        peer,
        COMMIT_REPORTS,
        Priority::Control,
        groups.fitness().request(),
        // Watches need the reports on every link that is fast enough for the heartbeats.
        (RAFT_CALL_TIMEOUT_MIN * 4).max(groups.heartbeat()),
    );
    let Ok(answer) = call.await else { return };
    match codec::decode::<Vec<CommitReport>>("commit reports", &answer) {
        Ok(reports) => record(groups, &reports, requested_at),
        Err(error) => tracing::warn!(%peer, %error, "cannot decode the commit reports"),
    }
}

fn record(groups: &Groups, reports: &[CommitReport], requested_at: Moment) {
    for report in reports {
        // A moment before this node's clock began cannot be represented.
        let age = report.age_us.checked_mul(1000);
        let moment = age.and_then(|age| requested_at.0.checked_sub(age));
        let Some(at) = moment.map(Moment) else { continue };
        let commit = ConfirmedCommit { index: report.committed, at };
        groups.newest_commits().record(report.group, commit);
        if let Some(group) = groups.group(report.group) {
            group.staleness().record_report(report.committed, at);
        }
    }
}

/// Requests the reports of all peers, for ever.
pub async fn run(groups: Arc<Groups>) {
    let mut tick = tokio::time::interval(COMMIT_REPORTS_INTERVAL);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        groups.instants().read(&*groups.env().clock);
        let now = groups.env().clock.now();
        record(&groups, &local_commit_reports(&groups), now);
        let peers = groups.peer_verifier().other_members();
        let fetches = peers
            .into_iter()
            .filter(|peer| groups.transport().is_connected(*peer))
            .map(|peer| fetch(&groups, peer));
        futures_util::future::join_all(fetches).await;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::testing::{SuspendedClock, WAIT_MAX, test_env, test_node};
    use tetrarch_peer::MemoryNetwork;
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

    #[tokio::test(start_paused = true)]
    async fn only_voter_is_confirmed_at_any_moment() {
        let (config, _rpc_server) = test_node(&MemoryNetwork::new(1), NodeId(1), test_env());
        let groups = Groups::new(config).unwrap();
        let group = lead(&groups, &[1]).await;
        let ages =
            || local_commit_reports(&groups).iter().map(|report| report.age_us).collect::<Vec<_>>();
        assert_eq!(ages(), [0], "confirmed now, not only at its election");
        group.raft().add_learner(2, openraft::EmptyNode {}, false).await.unwrap();
        assert_eq!(ages(), [0], "a learner does not vote");
    }

    #[tokio::test(start_paused = true)]
    async fn suspended_leader_ignores_earlier_replies() {
        let network = MemoryNetwork::new(1);
        let clock = Arc::new(SuspendedClock::default());
        let env = Env { clock: Arc::clone(&clock) as Arc<_>, ..test_env() };
        let (config, _rpc_server) = test_node(&network, NodeId(1), env);
        let (other, rpc_server) = test_node(&network, NodeId(2), test_env());
        let (groups, follower) =
            (Groups::new(config).unwrap(), Arc::new(Groups::new(other).unwrap()));
        rpc_server.open(Arc::clone(&follower));
        follower.open(ID).await.unwrap();
        groups.instants().read(&*clock);
        let group = lead(&groups, &[1, 2]).await;
        let mut metrics = group.raft().metrics();
        while local_commit_reports(&groups).is_empty() {
            metrics.changed().await.unwrap();
        }
        network.detach(NodeId(2));
        // The last reply and the suspension must not share an instant.
        tokio::time::sleep(Duration::from_millis(1)).await;
        let minute = Duration::from_secs(60);
        clock.suspend(minute);
        groups.instants().read(&*clock);
        let reports = local_commit_reports(&groups);
        let ages: Vec<u64> = reports.iter().map(|report| report.age_us).collect();
        assert!(ages.iter().all(|age| *age >= micros(minute)), "{ages:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn report_of_a_group_without_a_replica_is_kept() {
        let (config, _rpc_server) = test_node(&MemoryNetwork::new(1), NodeId(1), test_env());
        let groups = Groups::new(config).unwrap();
        record(&groups, &[CommitReport { group: ID, committed: 7, age_us: 1 }], Moment(3_000));
        let commit = ConfirmedCommit { index: 7, at: Moment(2_000) };
        assert_eq!(groups.newest_commits().of(ID), Some(commit));
    }

    #[tokio::test(start_paused = true)]
    async fn confirmation_before_start_gives_no_bound() {
        let (config, _rpc_server) = test_node(&MemoryNetwork::new(1), NodeId(1), test_env());
        let groups = Groups::new(config).unwrap();
        lead(&groups, &[1]).await;
        let report = |age_us| [CommitReport { group: ID, committed: 0, age_us }];
        record(&groups, &report(2_000_000), Moment(1_000_000_000));
        assert_eq!(groups.staleness(ID), None);
        record(&groups, &report(1_000_000), Moment(1_000_000_000));
        assert!(groups.staleness(ID).is_some());
    }
}
