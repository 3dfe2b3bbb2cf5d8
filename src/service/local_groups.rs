//! The interface that the service needs of the linearizable groups of its node.
//!
//! Why it exists: the decisions of the service (which node to try, what may be repeated, when to
//! give up) are tested against groups that fail on command; the real ones need three nodes and an
//! election. `consensus::Groups` is the only other implementation, a line per method.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use tetrarch_consensus::divergence::{Finding, Pass};
use tetrarch_consensus::fitness::{Assessment, Lags};
use tetrarch_consensus::membership::{finalization, gate, placement_view};
use tetrarch_consensus::raft::write_hold::HoldRequest;
use tetrarch_consensus::reads::commit_reports;
use tetrarch_consensus::reads::history_holds::GroupHold;
use tetrarch_consensus::resharding::{self, ReshardProgress};
use tetrarch_consensus::{
    CommandBytes, FollowerVote, GroupStatus, Groups, LocalReply, PendingUpgrade, PlacementReport,
    ProposeError, ReadError,
};
use tetrarch_model::work::WorkKind;
use tetrarch_model::{GroupId, LeaseId, NamespaceId, NodeId};
use tetrarch_placement::Catalog;
use tetrarch_runtime::{Instant, boxed};
use tetrarch_storage::state::{CheckpointRows, Digest, HistoryTrimmed, Page, PageRows};

use super::replica_read::LocalReader;

/// A row in the local replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalRow {
    /// The encoded row; `None` when there is none.
    pub value: Option<Bytes>,
    /// The index of the group that the value reflects, exactly.
    pub index: u64,
}

/// The linearizable groups of this node.
#[boxed]
pub trait LocalGroups: LocalReader {
    /// Returns the id of this process, or of the one that last connected as another node.
    fn process_of(&self, node: NodeId) -> Option<u64>;

    /// Returns as how many further bytes a command is charged, by what the last ones of its kind have read here.
    fn expected_work(&self, namespace: NamespaceId, kind: WorkKind) -> usize;

    /// Proposes a command to the group. The command is submitted once the future was polled:
    /// dropping it neither cancels the command nor tells its outcome.
    async fn propose(
        &self,
        group: GroupId,
        command: CommandBytes,
        deadline: Instant,
    ) -> Result<(Bytes, u64), ProposeError>;

    /// Does that for several commands; `None` if it has proposed none, since one might hold up the others.
    async fn propose_all(
        &self,
        group: GroupId,
        commands: Vec<Bytes>,
        deadline: Instant,
    ) -> Option<Vec<Result<(Bytes, u64), ProposeError>>> {
        let propose = |command: Bytes| self.propose(group, command.into(), deadline);
        Some(futures_util::future::join_all(commands.into_iter().map(propose)).await)
    }

    /// Prepares for the local replica's reply to a write that is about to be forwarded, if it can have one.
    fn expect_reply(&self, _group: GroupId) -> Option<LocalReply> {
        None
    }

    /// Waits until a local read reflects everything that was acknowledged before the call.
    /// Cancel-safe.
    async fn barrier(&self, group: GroupId, deadline: Instant) -> Result<u64, ReadError>;

    /// Returns the index that a linearizable read at another node's replica must reflect.
    /// Cancel-safe.
    async fn read_index(&self, group: GroupId, deadline: Instant) -> Result<u64, ReadError>;

    /// Waits until the local replica has applied an index. Cancel-safe.
    async fn wait_applied(
        &self,
        group: GroupId,
        index: u64,
        deadline: Instant,
    ) -> Result<(), ReadError>;

    /// Returns about how long a lease still lives; `None` where its owner group has no leader or
    /// the lease has ended.
    fn lease_remaining(&self, group: GroupId, lease: LeaseId) -> Option<Duration>;

    /// Returns by how many seconds the groups led here are behind with the expiry of keys.
    fn expiry_lag_s(&self) -> u64;

    /// Returns a page of the rows of leases, which may omit those of single keys. Blocks the thread.
    fn granted_leases(
        &self,
        group: GroupId,
        page: Page,
    ) -> Result<Result<PageRows, HistoryTrimmed>, ReadError> {
        self.page(group, page)
    }

    /// Reads a row of the local replica.
    fn get(&self, group: GroupId, key: &[u8]) -> Result<LocalRow, ReadError>;

    /// Returns the epoch of the catalog in the local replica of the system group; the node may know a later one.
    fn applied_epoch(&self) -> u64;

    /// Returns whether the local replica may have intents or decisions of transactions across groups.
    fn has_transactions(&self, group: GroupId) -> bool;

    /// Returns an index after which the local replica has applied no step of such a transaction.
    fn last_transaction_step(&self, group: GroupId) -> u64;

    /// Returns the leader, as far as the local replica knows it.
    fn leader(&self, group: GroupId) -> Option<NodeId>;

    /// Returns a receiver of leader changes; `None` without a local replica.
    fn watch_leader(&self, group: GroupId) -> Option<watch::Receiver<Option<NodeId>>>;

    /// Returns the greatest possible age of a local read; `None` when it is unknown.
    fn staleness(&self, group: GroupId) -> Option<Duration>;

    /// Returns how long ago a majority last confirmed a leader of a group, as far as the local replica
    /// knows.
    fn confirmation_age(&self, group: GroupId) -> Option<Duration>;

    /// Returns the groups led here that wait to complete a write, each with the time since it has completed one.
    fn write_waits(&self) -> Vec<(GroupId, Duration)> {
        Vec::new()
    }

    /// Returns the catalog, as far as this node knows it.
    fn catalog(&self) -> watch::Receiver<Option<Arc<Catalog>>>;

    /// Returns a receiver of which nodes are sick, and which links are broken.
    fn assessment(&self) -> watch::Receiver<Assessment>;

    /// Returns the status of the local replica.
    fn status(&self, group: GroupId) -> Option<GroupStatus>;

    /// Returns the status of each local replica.
    fn statuses(&self) -> Vec<GroupStatus>;

    /// Counts writes that another node has forwarded to a group led here.
    fn count_forwarded(&self, group: GroupId, from: NodeId, writes: u64);

    /// Asks the driver of replica changes, wherever it runs; `None` if it does not answer.
    async fn placement(&self) -> Option<PlacementReport>;

    /// Asks the driver of resharding, wherever it runs; `None` if it does not answer.
    async fn reshard_progress(self: Arc<Self>) -> Option<ReshardProgress>;

    /// Returns the newest vote of the local replica.
    fn vote(&self, group: GroupId) -> Option<FollowerVote>;

    /// Returns a read index without a round trip, if this leader and the follower that has sent its vote are a
    /// quorum.
    fn read_index_by_vote(&self, group: GroupId, vote: FollowerVote) -> Option<u64>;

    /// Asks all nodes what the upgrade waits for that is not finalized.
    async fn pending_upgrade(&self, catalog: &Catalog) -> PendingUpgrade;

    /// Finalizes an upgrade from a format in which no node serves. See [`gate::finalize`].
    async fn pass_gate(
        self: Arc<Self>,
        catalog: &Catalog,
        without: &[NodeId],
    ) -> Result<(), gate::FinalizeError>;

    /// Asks a node to hold back the writes of its groups for a moment, or to release them; returns
    /// whether it has confirmed that.
    async fn hold_writes(&self, node: NodeId, request: HoldRequest) -> bool;

    /// Takes or renews holds on the history at all replicas. Returns those that they have given up for disk space.
    async fn hold_history(&self, _holds: Vec<GroupHold>) -> Vec<GroupHold> {
        Vec::new()
    }

    /// Returns whether a backup holds all changes of the local replica after an index.
    fn is_held_for_backup(&self, _group: GroupId, _after: u64) -> bool {
        false
    }

    /// Returns whether the local replica has given up a hold for disk space within the last minutes.
    fn has_given_up_hold(&self, _group: GroupId) -> bool {
        false
    }

    /// Returns how long the next cut of a namespace should wait, so that its writers get their time.
    fn pause_before_hold(&self, namespace: NamespaceId) -> Duration;

    /// Returns the digest of the local replica; `None` when it is not complete by the deadline.
    /// Blocks.
    fn digest(&self, group: GroupId, until: Instant) -> Result<Option<Digest>, ReadError>;

    /// Asks their leaders how current the replicas are that do not know it yet.
    async fn confirm_new_replicas(&self);

    /// Takes the next step in a comparison of a group's replicas.
    async fn compare_replicas(&self, pass: &mut Pass, deadline: Instant);

    /// Returns the divergences that this node knows of its replicas.
    fn findings(&self) -> BTreeMap<GroupId, Finding>;

    /// Returns the lagging replicas of a node: of this one as they are now, of another as it has last reported them.
    fn lags(&self, node: NodeId) -> Lags;

    /// Returns the present rows of the local replica. Blocks.
    fn checkpoint(&self, group: GroupId) -> Result<CheckpointRows, ReadError>;
}

tetrarch_runtime::debug_as_name!(LocalGroups);

#[boxed]
impl LocalGroups for Groups {
    fn expected_work(&self, namespace: NamespaceId, kind: WorkKind) -> usize {
        self.work_meter.estimate(namespace, kind)
    }

    fn process_of(&self, node: NodeId) -> Option<u64> {
        self.peer_verifier().process_of(node)
    }

    async fn propose(
        &self,
        group: GroupId,
        command: CommandBytes,
        deadline: Instant,
    ) -> Result<(Bytes, u64), ProposeError> {
        let proposed = Self::propose(self, group, command, deadline).await?;
        Ok((proposed.reply, proposed.index))
    }

    async fn propose_all(
        &self,
        group: GroupId,
        commands: Vec<Bytes>,
        deadline: Instant,
    ) -> Option<Vec<Result<(Bytes, u64), ProposeError>>> {
        Self::propose_all(self, group, commands, deadline).await
    }

    fn expect_reply(&self, group: GroupId) -> Option<LocalReply> {
        Self::expect_reply(self, group)
    }

    async fn barrier(&self, group: GroupId, deadline: Instant) -> Result<u64, ReadError> {
        Self::barrier(self, group, deadline).await
    }

    async fn read_index(&self, group: GroupId, deadline: Instant) -> Result<u64, ReadError> {
        Self::read_index(self, group, deadline).await
    }

    async fn wait_applied(
        &self,
        group: GroupId,
        index: u64,
        deadline: Instant,
    ) -> Result<(), ReadError> {
        Self::wait_applied(self, group, index, deadline).await
    }

    fn lease_remaining(&self, group: GroupId, lease: LeaseId) -> Option<Duration> {
        Self::lease_remaining(self, group, lease)
    }

    fn expiry_lag_s(&self) -> u64 {
        Self::expiry_lag_s(self)
    }

    fn granted_leases(
        &self,
        group: GroupId,
        page: Page,
    ) -> Result<Result<PageRows, HistoryTrimmed>, ReadError> {
        Self::granted_leases(self, group, &page).map(Ok)
    }

    fn get(&self, group: GroupId, key: &[u8]) -> Result<LocalRow, ReadError> {
        let read = Self::get(self, group, key)?;
        Ok(LocalRow { value: read.value, index: read.index })
    }

    fn has_transactions(&self, group: GroupId) -> bool {
        self.replica(group).is_some_and(|group| group.has_transactions())
    }

    fn last_transaction_step(&self, group: GroupId) -> u64 {
        self.replica(group).map_or(u64::MAX, |group| group.last_transaction_step())
    }

    fn leader(&self, group: GroupId) -> Option<NodeId> {
        Self::leader(self, group)
    }

    fn watch_leader(&self, group: GroupId) -> Option<watch::Receiver<Option<NodeId>>> {
        Self::watch_leader(self, group)
    }

    fn applied_epoch(&self) -> u64 {
        Self::applied_epoch(self)
    }

    fn staleness(&self, group: GroupId) -> Option<Duration> {
        Self::staleness(self, group)
    }

    fn confirmation_age(&self, group: GroupId) -> Option<Duration> {
        Self::confirmation_age(self, group)
    }

    fn write_waits(&self) -> Vec<(GroupId, Duration)> {
        Self::write_waits(self)
    }

    fn catalog(&self) -> watch::Receiver<Option<Arc<Catalog>>> {
        Self::catalog(self)
    }

    fn assessment(&self) -> watch::Receiver<Assessment> {
        Self::assessment(self)
    }

    fn status(&self, group: GroupId) -> Option<GroupStatus> {
        Some(self.group(group)?.status())
    }

    fn statuses(&self) -> Vec<GroupStatus> {
        Self::statuses(self)
    }

    fn count_forwarded(&self, group: GroupId, from: NodeId, writes: u64) {
        if let Some(group) = self.group(group) {
            group.requests().count_forwarded(from, writes);
        }
    }

    async fn placement(&self) -> Option<PlacementReport> {
        placement_view::ask(self).await
    }

    async fn reshard_progress(self: Arc<Self>) -> Option<ReshardProgress> {
        resharding::progress(&self).await
    }

    fn vote(&self, group: GroupId) -> Option<FollowerVote> {
        self.group(group)?.follower_vote()
    }

    fn read_index_by_vote(&self, group: GroupId, vote: FollowerVote) -> Option<u64> {
        self.group(group)?.read_index_by_vote(vote)
    }

    async fn pending_upgrade(&self, catalog: &Catalog) -> PendingUpgrade {
        finalization::pending_upgrade(self, catalog).await
    }

    async fn pass_gate(
        self: Arc<Self>,
        catalog: &Catalog,
        without: &[NodeId],
    ) -> Result<(), gate::FinalizeError> {
        gate::finalize(&self, catalog, without).await
    }

    async fn hold_writes(&self, node: NodeId, request: HoldRequest) -> bool {
        Self::hold_writes(self, node, request).await.is_ok()
    }

    async fn hold_history(&self, holds: Vec<GroupHold>) -> Vec<GroupHold> {
        Self::hold_history(self, holds).await
    }

    fn is_held_for_backup(&self, group: GroupId, after: u64) -> bool {
        self.state().is_held_for_backup(group.0, after)
    }

    fn has_given_up_hold(&self, group: GroupId) -> bool {
        self.state().has_given_up_hold(group.0)
    }

    fn pause_before_hold(&self, namespace: NamespaceId) -> Duration {
        Self::pause_before_hold(self, namespace)
    }

    fn digest(&self, group: GroupId, until: Instant) -> Result<Option<Digest>, ReadError> {
        Self::digest(self, group, until)
    }

    async fn confirm_new_replicas(&self) {
        commit_reports::confirm_new_replicas(self).await;
    }

    async fn compare_replicas(&self, pass: &mut Pass, deadline: Instant) {
        pass.step(self, deadline).await;
    }

    fn findings(&self) -> BTreeMap<GroupId, Finding> {
        Self::findings(self)
    }

    fn lags(&self, node: NodeId) -> Lags {
        Self::lags(self, node)
    }

    fn checkpoint(&self, group: GroupId) -> Result<CheckpointRows, ReadError> {
        Self::checkpoint(self, group)
    }
}
