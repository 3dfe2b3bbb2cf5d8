//! One Raft group on this node: proposals, reads behind a barrier, leadership transfer, status.
//!
//! Promises: only the leader accepts proposals and linearizable reads; stopping the group rejects
//! new work before the group's task ends. Relies on: `reads`, `leader_transfer`, `proposal_queue`,
//! `read_barrier`, openraft.

mod leader_transfer;
mod leader_watch;
mod members;
mod reads;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{Config, ServerState, SnapshotPolicy, StepDownPolicy};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;
use tokio_util::task::TaskTracker;

use self::leader_watch::{known_leader, watch_leader};
use super::campaign_gate::CampaignGate;
use super::followers::Followers;
use super::log_store::LogStore;
use super::network::NetworkFactory;
use super::proposal_queue::ProposalQueue;
use super::request_counters::RequestCounters;
use super::state_machine::StateMachine;
use super::status::{GroupStatus, Role, VoterSets};
use super::txn_activity::TxnActivity;
use super::types::{LeaderId, LogId, Raft, StartError};
use crate::follower_commit::leader::FlushNotices;
use crate::follower_commit::replies::LocalReplies;
use crate::limits;
use crate::maintenance::lease_deadlines::SharedLeaseDeadlines;
use crate::maintenance::log_gc::behind::Behind;
use crate::membership::leader_balancer::known::KnownLeader;
use crate::metrics::ConsensusMetrics;
use crate::quiesce::messages::{EntryId, LeaderTerm};
use crate::quiesce::replica_state::QuiesceState;
use crate::quiesce::{QuiesceTiming, QuiesceView};
use crate::reads::check_leader::LeadershipChecker;
use crate::reads::read_barrier::Barrier;
use crate::reads::staleness::StalenessTracker;
use crate::reads::vote_tracker::VoteTracker;
use crate::resharding::changed_rows::ChangedRows;
use crate::sent_commit::SentCommit;
use crate::wanted_commit::WantedCommit;
use tetrarch_model::{GroupId, NamespaceId, NodeId};
use tetrarch_runtime::{CollectBTree, Env};
use tetrarch_storage::state::State;

/// Timing of a group, all derived from the heartbeat.
#[derive(Clone, Copy, Debug)]
pub struct RaftTiming {
    /// Interval between two heartbeats.
    pub heartbeat: Duration,
    /// Entries kept behind a checkpoint, so that a follower that was briefly away needs no snapshot.
    pub keep_entries: u64,
    /// When an idle group quiesces; `None`: never.
    pub quiesce: Option<QuiesceTiming>,
}

impl RaftTiming {
    /// Returns the openraft settings; the reason for each deviation from openraft's defaults is
    /// given here.
    ///
    /// # Errors
    ///
    /// When openraft finds the settings inconsistent.
    pub fn config(self) -> Result<Arc<Config>, openraft::ConfigError> {
        let heartbeat = u64::try_from(self.heartbeat.as_millis()).unwrap_or(u64::MAX);
        let config = Config {
            cluster_name: "tetrarch".to_owned(),
            heartbeat_interval: heartbeat,
            heartbeat_min_interval: Some(heartbeat),
            election_timeout_min: heartbeat * 3,
            election_timeout_max: heartbeat * 5,
            // A node that comes back must not disturb a leader that the other nodes follow.
            enable_pre_vote: Some(true),
            // A restarted leader would begin an election at once, and depose the node that has taken over.
            enable_leader_restore: Some(false),
            // `membership::replica_change` transfers leadership itself, to a target that it has
            // checked.
            removed_leader_step_down: StepDownPolicy::Never,
            // `check_quorum` does this instead, because it knows about quiesced groups.
            quorum_loss_probe_interval: None,
            snapshot_policy: SnapshotPolicy::Never,
            // Only `maintenance::log_gc` purges the log.
            max_in_snapshot_log_to_keep: u64::MAX,
            max_payload_entries: limits::APPEND_ENTRIES_MAX,
            max_append_entries: Some(4096),
            install_snapshot_timeout: 600_000,
            log_stage_capacity: Some(1),
            backoff: Some("20ms 40ms 80ms ...1s".to_owned()),
            ..Config::default()
        };
        config.validate().map(Arc::new)
    }
}

/// The components that a group is built from.
#[derive(Debug)]
pub struct GroupParts {
    /// The group.
    pub id: GroupId,
    /// This node.
    pub node: NodeId,
    /// Its log.
    pub log: LogStore,
    /// Its state machine.
    pub machine: StateMachine,
    /// Its network to the other replicas.
    pub network: NetworkFactory,
    /// openraft's settings.
    pub config: Arc<Config>,
    /// Its applied state.
    pub state: State,
    /// Confirms the leadership of this node with a quorum.
    pub leadership_checker: Arc<LeadershipChecker>,
    /// Metrics of the consensus module.
    pub metrics: ConsensusMetrics,
}

/// The replica of a group on this node.
#[derive(Debug)]
pub struct Group {
    id: GroupId,
    node: NodeId,
    raft: Arc<Raft>,
    quiesce_state: Arc<QuiesceState>,
    behind: Behind,
    followers: Followers,
    flush_notices: FlushNotices,
    pub(crate) follower_commit_reads: Counter,
    local_replies: LocalReplies,
    proposals: ProposalQueue,
    barrier: Barrier,
    leadership_checker: Arc<LeadershipChecker>,
    vote_tracker: VoteTracker,
    sent_commit: SentCommit,
    wanted_commit: WantedCommit,
    state: State,
    /// Counts the tasks that apply to the state or write checkpoints of it.
    state_users: TaskTracker,
    staleness: StalenessTracker,
    leader: KnownLeader,
    /// Deleted namespaces of which the group no longer holds any data; see
    /// `maintenance::namespace_purge`.
    purged_namespaces: Mutex<BTreeSet<NamespaceId>>,
    env: Env,
    /// Set before the group's task is stopped, so that the end of the task is expected.
    closing: Arc<AtomicBool>,
    /// Linearizable reads since the start.
    reads: AtomicU64,
    requests: Arc<RequestCounters>,
    transactions: Arc<TxnActivity>,
    changed_rows: Arc<ChangedRows>,
    /// Held during a leadership transfer: a second transfer would release the held proposals too
    /// early.
    transfer_lock: tokio::sync::Mutex<()>,
}

impl Group {
    /// Starts the replica from its stored log and state.
    ///
    /// # Errors
    ///
    /// When openraft cannot read its storage.
    pub async fn start(parts: GroupParts, env: &Env) -> Result<Self, StartError> {
        let GroupParts {
            id,
            node,
            mut log,
            mut machine,
            network,
            config,
            state,
            leadership_checker,
            metrics,
        } = parts;
        let (vote_tracker, appended) = (log.vote_tracker(), Arc::clone(&log.appended));
        let lease = Duration::from_millis(config.election_timeout_max);
        let NetworkFactory { sent_commit, wanted_commit, behind, followers, flush_notices, .. } =
            network.clone();
        log.flush_notices = Some(flush_notices.clone());
        log.state = Some(state.clone());
        let local_replies = machine.local_replies.clone();
        let (state_users, requests) = (machine.users(), machine.requests());
        let (transactions, changed_rows) = (machine.transactions(), machine.changed_rows());
        machine.log = Some(log.clone());
        let raft = Raft::new(node.0, config, network, log, machine).await?;
        let shared_raft = followers.attach(raft.clone(), appended);
        let quiesce_state = Arc::new(QuiesceState::new(id, raft.clone(), lease));
        let closing = Arc::new(AtomicBool::new(false));
        let leader = watch_leader(id, node, &raft, env, &closing, &metrics);
        Ok(Self {
            id,
            node,
            behind,
            followers: followers.clone(),
            flush_notices,
            follower_commit_reads: metrics.follower_commit_reads.clone(),
            local_replies,
            proposals: ProposalQueue::start(
                raft.clone(),
                Arc::clone(&quiesce_state),
                leader.clone(),
                followers,
                env,
                metrics.clone(),
            ),
            barrier: Barrier::start(
                raft.clone(),
                Arc::clone(&quiesce_state),
                env,
                sent_commit.clone(),
                metrics,
            ),
            quiesce_state,
            leadership_checker,
            vote_tracker,
            sent_commit,
            wanted_commit,
            state,
            state_users,
            staleness: StalenessTracker::default(),
            raft: shared_raft,
            leader,
            purged_namespaces: Mutex::default(),
            env: env.clone(),
            closing,
            reads: AtomicU64::new(0),
            requests,
            transactions,
            changed_rows,
            transfer_lock: tokio::sync::Mutex::default(),
        })
    }

    /// The group's id.
    pub fn id(&self) -> GroupId {
        self.id
    }

    /// openraft's handle, for this package only.
    pub(crate) fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Switches the replica between quiesced and active.
    pub(crate) fn quiesce_state(&self) -> &QuiesceState {
        &self.quiesce_state
    }

    /// Tracks followers that lag behind.
    pub(crate) fn behind(&self) -> &Behind {
        &self.behind
    }

    /// The distance and the progress of the followers.
    pub(crate) fn followers(&self) -> &Followers {
        &self.followers
    }

    /// Returns whether a commit of this leader needs a distant follower.
    pub(crate) fn has_distant_quorum(&self) -> bool {
        self.followers.distance().is_some()
    }

    /// The flush notices that this replica sends while it leads.
    pub(crate) fn flush_notices(&self) -> &FlushNotices {
        &self.flush_notices
    }

    /// The forwarded writes that wait for this replica.
    pub(crate) fn local_replies(&self) -> &LocalReplies {
        &self.local_replies
    }

    /// Decides whether this replica may campaign.
    pub(crate) fn campaign_gate(&self) -> &CampaignGate {
        &self.quiesce_state.campaign_gate
    }

    /// The queue for proposals.
    pub(crate) fn proposals(&self) -> &ProposalQueue {
        &self.proposals
    }

    /// Tracks the maximum staleness of local reads.
    pub(crate) fn staleness(&self) -> &StalenessTracker {
        &self.staleness
    }

    /// The rows that have changed behind the copier of a resharding.
    pub(crate) fn changed_rows(&self) -> &ChangedRows {
        &self.changed_rows
    }

    /// Sends the followers this commit index without delay.
    pub(crate) fn want_commit(&self, index: u64) {
        self.wanted_commit.want(index);
    }

    /// The newest vote of this replica.
    pub(crate) fn vote_tracker(&self) -> &VoteTracker {
        &self.vote_tracker
    }

    /// Returns the leader, as far as this replica knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader.get()
    }

    /// Watches the leader.
    pub fn watch_leader(&self) -> watch::Receiver<Option<NodeId>> {
        self.leader.watch()
    }

    /// Returns whether this replica leads.
    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.node)
    }

    /// Returns the term in which this replica leads, if it does.
    pub fn leader_term(&self) -> Option<u64> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        (metrics.state == ServerState::Leader).then_some(metrics.vote.leader_id.term)
    }

    /// When the group's leases end, as counted by the maintenance driver.
    pub(crate) fn deadlines(&self) -> &SharedLeaseDeadlines {
        &self.proposals.deadlines
    }

    /// Returns the deleted namespaces of which the group is known to hold no data, for good.
    pub(crate) fn purged_namespaces(&self) -> BTreeSet<NamespaceId> {
        self.purged_namespaces.lock().clone()
    }

    pub(crate) fn set_purged_namespaces(&self, purged: BTreeSet<NamespaceId>) {
        *self.purged_namespaces.lock() = purged;
    }

    /// Returns the last index that `target` is known to hold, if this replica leads.
    pub(crate) fn match_index(&self, target: NodeId) -> Option<u64> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let replication = metrics.replication.as_ref()?;
        replication.get(&target.0).copied().flatten().map(|id| id.index)
    }

    /// Returns the index of the last entry here; 0 if there is none.
    pub(crate) fn last_index(&self) -> u64 {
        self.raft.data_metrics().borrow_watched().last_log.map_or(0, |id| id.index)
    }

    /// Counts the requests that make up the group's load.
    pub fn requests(&self) -> &RequestCounters {
        &self.requests
    }

    /// Returns whether the replica may have intents or decisions of transactions across groups.
    pub fn has_transactions(&self) -> bool {
        self.transactions.has_open()
    }

    /// Returns an index after which the replica has applied no step of a transaction across groups.
    pub fn last_transaction_step(&self) -> u64 {
        self.transactions.last_step()
    }

    /// Returns the number of linearizable reads since the start.
    pub(crate) fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    /// Returns the status of this replica, for operators and for placement.
    pub fn status(&self) -> GroupStatus {
        let metrics = self.raft.metrics();
        let m = metrics.borrow_watched();
        let membership = m.membership_config.membership();
        let replication: BTreeMap<NodeId, u64> = m
            .replication
            .iter()
            .flatten()
            .filter_map(|(node, id)| id.map(|id| (NodeId(*node), id.index)))
            .collect_btree();
        GroupStatus {
            group: self.id,
            leader: known_leader(self.node, m.state, m.current_leader),
            term: m.current_term,
            role: role(m.state),
            last: m.last_log_index,
            committed: m.local_committed.map(|id| id.index),
            applied: m.last_applied.map(|id| id.index),
            snapshot: m.snapshot.map(|id| id.index),
            purged: m.purged.map(|id| id.index),
            replication,
            voters: membership.voter_ids().map(NodeId).collect(),
            voter_sets: VoterSets::of(membership.get_joint_config()),
            learners: membership.non_write_voter_ids().map(NodeId).collect(),
            waiting: self.proposals.waiting(),
        }
    }

    /// Returns the voters that this replica uses, and the entry that introduced them, which may not
    /// be on its disk yet. During a joint change there are two sets.
    pub fn voter_sets(&self) -> Option<(LogId, Vec<BTreeSet<u64>>)> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let used = &metrics.membership_config;
        Some(((*used.log_id())?, used.membership().get_joint_config().clone()))
    }

    /// Returns the state of the replica that the quiesce rules need.
    pub(crate) fn quiesce_view(&self) -> QuiesceView {
        let leader_term = |id: &LeaderId| LeaderTerm { term: id.term, node: NodeId(id.node_id) };
        let metrics = self.raft.metrics();
        let m = metrics.borrow_watched();
        let role = role(m.state);
        let last = m.last_log_index;
        let followers = m.replication.iter().flatten();
        let is_settled = role == Role::Leader
            && m.membership_config.membership().get_joint_config().len() == 1
            && followers.into_iter().all(|(_, at)| at.map(|id| id.index) == last)
            && self.proposals.waiting() == 0
            // A leader that has transferred its leadership accepts nothing more: its followers must
            // be able to campaign.
            && self.leader.successor().is_none()
            && self.transfer_lock.try_lock().is_ok();
        QuiesceView {
            role,
            vote: leader_term(&m.vote.leader_id),
            has_leader: m.vote.committed,
            latest_vote: self.vote_tracker.latest_vote().as_ref().map(leader_term),
            last,
            applied: m
                .last_applied
                .map(|id| EntryId { leader_term: leader_term(&id.leader_id), index: id.index }),
            activity_count: self.quiesce_state.activity_count(),
            is_ticking: self.quiesce_state.is_ticking(),
            is_replicated: is_settled,
        }
    }

    /// Stops the replica; it acknowledges nothing afterwards.
    pub async fn stop(&self) {
        self.closing.store(true, Ordering::Release);
        self.proposals.close();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(group = %self.id, %error, "the group's task had already ended");
        }
    }

    /// Returns whether this node has begun to stop the replica.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.load(Ordering::Acquire)
    }

    /// Waits until no task of the stopped replica uses its state. openraft applies entries and writes
    /// checkpoints in tasks of their own, which end later than the group's.
    pub(super) async fn state_released(&self) {
        self.state_users.close();
        self.state_users.wait().await;
    }
}

const fn role(state: ServerState) -> Role {
    match state {
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Stopped,
    }
}

#[cfg(test)]
mod tests;
