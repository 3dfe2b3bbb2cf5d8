//! The linearizable groups of a node of a test.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use tetrarch_consensus::divergence::{Finding, Pass};
use tetrarch_consensus::fitness::Lags;
use tetrarch_consensus::membership::gate::FinalizeError;
use tetrarch_consensus::raft::write_hold::HoldRequest;
use tetrarch_consensus::{
    CommandBytes, FollowerVote, GroupStatus, PendingUpgrade, PlacementReport, ProposeError,
    ReadError, Role,
};
use tetrarch_model::{GroupId, LeaseId, NamespaceId, NodeId};
use tetrarch_placement::Catalog;
use tetrarch_runtime::{Clock, Env, Instant, boxed};
use tetrarch_storage::state::{CheckpointRows, Digest};

use super::{World, status};
use crate::{LocalGroups, LocalRow};

#[derive(Clone, Debug)]
pub(super) struct FakeLocalGroups {
    pub(super) node: NodeId,
    /// The kills of the node before it was made.
    pub(super) life: u64,
    pub(super) hosts: bool,
    pub(super) world: Arc<World>,
    /// The clock of the node, by which its deadlines are measured.
    pub(super) clock: Arc<dyn Clock>,
}

impl FakeLocalGroups {
    pub(super) fn new(world: &Arc<World>, node: NodeId, hosts: bool, env: &Env) -> Arc<Self> {
        Arc::new(Self {
            node,
            life: world.life(node),
            hosts,
            world: Arc::clone(world),
            clock: Arc::clone(&env.clock),
        })
    }

    pub(super) fn applied_here(&self) -> u64 {
        let state = self.world.state.lock();
        state.held.get(&self.node).map_or(state.index, |held| held.index)
    }

    pub(super) fn leads(&self) -> Result<(), Option<NodeId>> {
        let leader = *self.world.leader.borrow();
        if leader == Some(self.node) && self.world.life(self.node) == self.life {
            Ok(())
        } else {
            Err(leader)
        }
    }
}

#[boxed]
impl LocalGroups for FakeLocalGroups {
    fn expected_work(&self, _: NamespaceId, _: tetrarch_model::work::WorkKind) -> usize {
        0
    }

    fn process_of(&self, _node: NodeId) -> Option<u64> {
        None
    }

    async fn propose(
        &self,
        group: GroupId,
        CommandBytes(command, _): CommandBytes,
        _: Instant,
    ) -> Result<(Bytes, u64), ProposeError> {
        let disturbance = self.world.state.lock().disturbance.clone();
        if let Some(rng) = disturbance {
            return self.propose_disturbed(&rng, group, command).await;
        }
        let done = self.propose_now(group, &command);
        // The response never arrives in the same poll in which the command is submitted.
        tokio::task::yield_now().await;
        done
    }

    fn expiry_lag_s(&self) -> u64 {
        0
    }

    fn lease_remaining(&self, _: GroupId, _: LeaseId) -> Option<Duration> {
        None
    }

    async fn wait_applied(
        &self,
        _: GroupId,
        index: u64,
        deadline: Instant,
    ) -> Result<(), ReadError> {
        if *self.world.is_opening.borrow() {
            return Err(ReadError::NotHere);
        }
        let mut applied = self.world.applied.subscribe();
        let reached = applied.wait_for(|_| self.applied_here() >= index);
        let remaining = deadline.since(self.clock.now());
        match tokio::time::timeout(remaining, reached).await {
            Ok(_) => Ok(()),
            Err(_) => Err(ReadError::TimedOut),
        }
    }

    async fn barrier(&self, _: GroupId, _: Instant) -> Result<u64, ReadError> {
        if !self.hosts {
            return Err(ReadError::NotHere);
        }
        self.leads().map_err(|leader| ReadError::NotLeader { leader })?;
        Ok(self.world.state.lock().index)
    }

    async fn read_index(&self, group: GroupId, deadline: Instant) -> Result<u64, ReadError> {
        self.barrier(group, deadline).await
    }

    fn get(&self, group: GroupId, key: &[u8]) -> Result<LocalRow, ReadError> {
        if !self.hosts {
            return Err(ReadError::NotHere);
        }
        let state = self.world.state.lock();
        let (index, rows) = state.applied_by(self.node);
        Ok(LocalRow { value: rows.get(&(group, Bytes::copy_from_slice(key))).cloned(), index })
    }

    fn has_transactions(&self, _: GroupId) -> bool {
        self.hosts
    }

    fn last_transaction_step(&self, _: GroupId) -> u64 {
        self.applied_here()
    }

    fn leader(&self, _: GroupId) -> Option<NodeId> {
        if self.hosts { *self.world.leader.borrow() } else { None }
    }

    fn watch_leader(&self, _: GroupId) -> Option<watch::Receiver<Option<NodeId>>> {
        self.hosts.then(|| self.world.leader.subscribe())
    }

    fn applied_epoch(&self) -> u64 {
        self.catalog().borrow().as_ref().map_or(0, |catalog| catalog.epoch)
    }

    fn staleness(&self, _: GroupId) -> Option<Duration> {
        self.world.state.lock().age
    }

    fn confirmation_age(&self, _: GroupId) -> Option<Duration> {
        self.world.state.lock().age
    }

    fn catalog(&self) -> watch::Receiver<Option<Arc<Catalog>>> {
        if let Some(held) = self.world.state.lock().held.get(&self.node) {
            return held.catalog.subscribe();
        }
        let state = self.world.state.lock();
        state.held_catalogs.get(&self.node).unwrap_or(&self.world.catalog).subscribe()
    }

    fn count_forwarded(&self, _group: GroupId, _from: NodeId, _writes: u64) {}

    async fn placement(&self) -> Option<PlacementReport> {
        self.world.state.lock().placement.clone()
    }

    async fn reshard_progress(
        self: Arc<Self>,
    ) -> Option<tetrarch_consensus::resharding::ReshardProgress> {
        None
    }

    fn vote(&self, _: GroupId) -> Option<FollowerVote> {
        None
    }

    fn read_index_by_vote(&self, _: GroupId, _: FollowerVote) -> Option<u64> {
        None
    }

    fn pause_before_hold(&self, _namespace: NamespaceId) -> Duration {
        Duration::ZERO
    }

    async fn hold_writes(&self, _node: NodeId, _request: HoldRequest) -> bool {
        false
    }

    async fn pending_upgrade(&self, _catalog: &Catalog) -> PendingUpgrade {
        self.world.state.lock().pending_upgrade.clone()
    }

    async fn pass_gate(
        self: Arc<Self>,
        _catalog: &Catalog,
        _without: &[NodeId],
    ) -> Result<(), FinalizeError> {
        Err(FinalizeError::Waits("the nodes of this world report no formats".to_owned()))
    }

    fn assessment(&self) -> watch::Receiver<tetrarch_consensus::fitness::Assessment> {
        self.world.assessment.subscribe()
    }

    fn status(&self, group: GroupId) -> Option<GroupStatus> {
        let leader = *self.world.leader.borrow();
        let role = if leader == Some(self.node) { Role::Leader } else { Role::Follower };
        let voter_sets = self.world.state.lock().voter_sets.clone();
        self.hosts.then(|| GroupStatus { voter_sets, ..status(group.0, leader, role) })
    }

    fn statuses(&self) -> Vec<GroupStatus> {
        (0..9).filter_map(|id| self.status(GroupId(id))).collect()
    }

    fn digest(&self, group: GroupId, until: Instant) -> Result<Option<Digest>, ReadError> {
        if self.clock.now() >= until {
            return Ok(None);
        }
        let state = self.world.state.lock();
        let rows = state.rows.keys().filter(|(of, _)| *of == group).count() as u64;
        Ok(Some(Digest { applied: state.index, rows, digest: group.0 }))
    }

    async fn confirm_new_replicas(&self) {}

    async fn compare_replicas(&self, pass: &mut Pass, _deadline: Instant) {
        // These replicas share their rows.
        pass.next = None;
    }

    fn lags(&self, node: NodeId) -> Lags {
        self.world.state.lock().lags.get(&node).cloned().unwrap_or_default()
    }

    fn findings(&self) -> BTreeMap<GroupId, Finding> {
        BTreeMap::new()
    }

    fn checkpoint(&self, _group: GroupId) -> Result<CheckpointRows, ReadError> {
        // These replicas have no files.
        Err(ReadError::NotHere)
    }
}
