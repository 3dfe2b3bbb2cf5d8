//! All Raft groups of this node: opens, finds and stops them, proposes to them and reads from them.
//!
//! Promises: each group is opened once; a message never creates a group: a group without a replica
//! here is `NotHere`. Relies on: `group`, the shared log and state, the peer transport.

mod accepted;
mod open;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use tokio::sync::{Notify, Semaphore, watch};

use super::copy_pace::CopyPace;
use super::format_gate;
use super::group::{Group, RaftTiming};
use super::incoming::IncomingCopies;
use super::proposal_queue::{self, Proposed};
use super::state_machine::CatalogSender;
use super::status::GroupStatus;
use super::types::CommandBytes;
use super::work_meter::WorkMeter;
use super::write_hold::WriteHolds;
use crate::detour::Detours;
use crate::disk_space::FullDisks;
use crate::divergence::Findings;
use crate::divergence::digests::OpenDigests;
use crate::error::{ProposeError, ReadError};
use crate::fitness::Fitness;
use crate::limits::LEADER_CONFIRMED_LATELY;
use crate::maintenance::lease_table::LeaseTable;
use crate::membership::catalog_copies::{self, CatalogCopies};
use crate::membership::node_report::SelfDescription;
use crate::membership::peer_verifier::PeerVerifier;
use crate::membership::placement_view::PlacementView;
use crate::membership::rollback_detector::RollbackDetector;
use crate::metrics::ConsensusMetrics;
use crate::quiesce::service::QuiesceService;
use crate::raft::stalled_writes::StalledWrites;
use crate::reads::check_leader::LeadershipChecker;
use crate::reads::confirmations::Confirmations;
use crate::reads::newest_commits::NewestCommits;
use crate::resharding::ReshardTasks;
use crate::takeover::Takeovers;
use tetrarch_model::{Command, GroupId, NodeId};
use tetrarch_peer::Transport;
use tetrarch_placement::Catalog;
use tetrarch_runtime::clock::Instant;
use tetrarch_runtime::{Env, boxed, causes};
use tetrarch_storage::log::{DiskProblem, Log};
use tetrarch_storage::state::{Read, State};
use tetrarch_storage::{Disk, StorageError};

use self::accepted::Accepted;
pub use self::open::OpenError;

/// The components that the groups are built from.
#[derive(Debug)]
pub struct GroupsConfig {
    /// This node.
    pub node: NodeId,
    /// Clock, random numbers and tasks.
    pub env: Env,
    /// The node's data directory.
    pub disk: Arc<dyn Disk>,
    /// The node's log.
    pub log: Log,
    /// The node's applied state.
    pub state: State,
    /// The peer transport.
    pub transport: Arc<dyn Transport>,
    /// Detects other nodes whose logs were rolled back.
    pub rollback_detector: Arc<RollbackDetector>,
    /// Verifies the peers that connect.
    pub peer_verifier: Arc<PeerVerifier>,
    /// The channel on which the catalog is published.
    pub catalog: CatalogSender,
    /// Timing of the groups.
    pub timing: RaftTiming,
    /// Metrics of the consensus module.
    pub metrics: ConsensusMetrics,
    /// What only the layers above know of this node.
    pub about: SelfDescription,
}

/// The groups of this node.
#[derive(Debug)]
pub struct Groups {
    config: GroupsConfig,
    timing: RwLock<(RaftTiming, Arc<openraft::Config>)>,
    open: RwLock<BTreeMap<GroupId, Arc<Group>>>,
    accepted: RwLock<Accepted>,
    pub(super) incoming: IncomingCopies,
    opening: tokio::sync::Mutex<()>,
    leases: RwLock<BTreeMap<GroupId, Arc<LeaseTable>>>,
    /// Created with the first group.
    leadership_checker: OnceLock<Arc<LeadershipChecker>>,
    lease_notify: Arc<Notify>,
    quiesce: Option<Arc<QuiesceService>>,
    pub(crate) confirmations: Confirmations,
    pub(crate) newest_commits: NewestCommits,
    pub(crate) catalog_copies: CatalogCopies,
    pub(crate) takeovers: Takeovers,
    pub(super) write_holds: WriteHolds,
    pub(super) stalled_writes: StalledWrites,
    pub(crate) reshard_tasks: ReshardTasks,
    pub(crate) findings: Findings,
    pub(crate) digests: OpenDigests,
    fitness: Fitness,
    detours: Detours,
    pub(crate) relayed_bytes: Arc<Semaphore>,
    pub(crate) full_disks: FullDisks,
    /// Measures the work of the commands that the replicas here apply.
    pub work_meter: Arc<WorkMeter>,
    /// The newest epoch to which the replicas here correspond.
    reconciled_epoch: AtomicU64,
    placement_view: PlacementView,
    pub(crate) pace: CopyPace,
    started: Instant,
}

impl Groups {
    pub(crate) fn disk(&self) -> Arc<dyn Disk> {
        Arc::clone(&self.config.disk)
    }

    /// Creates the set of groups, with no group open yet.
    ///
    /// # Errors
    ///
    /// When the settings are inconsistent, or the catalog may be quarantined.
    pub fn new(config: GroupsConfig) -> Result<Self, OpenError> {
        let timing = RwLock::new((config.timing, config.timing.config()?));
        let (node, run) = (config.node, config.peer_verifier.process_id());
        let pace = CopyPace::new(config.env.clone(), config.catalog.subscribe());
        let quiesce =
            config.timing.quiesce.map(|times| Arc::new(QuiesceService::new(node, run, times)));
        let findings = Findings::open(Arc::clone(&config.disk), config.env.clone());
        let fitness = Fitness::default();
        let retention = crate::maintenance::history_retention::NamespaceRetention::new;
        config.state.set_retention(Arc::new(retention(config.catalog.subscribe())));
        let groups = Self {
            detours: Detours::new(Arc::clone(&config.transport), fitness.watch())
                .verified_by(&config.rollback_detector),
            relayed_bytes: Arc::new(Semaphore::new(crate::limits::RELAYED_BYTES_MAX)),
            findings: findings.map_err(OpenError::Findings)?,
            digests: OpenDigests::default(),
            catalog_copies: CatalogCopies::new(&config),
            started: config.env.clock.now(),
            work_meter: Arc::new(WorkMeter::new(Arc::clone(&config.env.clock))),
            config,
            quiesce,
            timing,
            open: RwLock::default(),
            accepted: RwLock::new(Accepted::All),
            incoming: IncomingCopies::default(),
            opening: tokio::sync::Mutex::default(),
            leases: RwLock::default(),
            leadership_checker: OnceLock::new(),
            lease_notify: Arc::default(),
            confirmations: Confirmations::default(),
            newest_commits: NewestCommits::default(),
            takeovers: Takeovers::default(),
            stalled_writes: StalledWrites::default(),
            write_holds: WriteHolds::default(),
            reshard_tasks: ReshardTasks::default(),
            fitness,
            full_disks: FullDisks::default(),
            reconciled_epoch: AtomicU64::new(0),
            placement_view: PlacementView::default(),
            pace,
        };
        match groups.is_quarantined(GroupId::SYSTEM) {
            true => Err(OpenError::Quarantined { group: GroupId::SYSTEM }),
            false => Ok(groups),
        }
    }

    /// Sets the heartbeat of all groups that are opened from now on. The heartbeat depends on the
    /// number of groups, which is known only once the node has a bootstrap record.
    ///
    /// # Errors
    ///
    /// When the settings are inconsistent.
    pub fn set_heartbeat(&self, heartbeat: Duration) -> Result<(), OpenError> {
        let timing = RaftTiming { heartbeat, ..self.timing() };
        let config = timing.config()?;
        *self.timing.write() = (timing, config);
        Ok(())
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.config.node
    }

    /// Clock, random numbers and tasks.
    pub fn env(&self) -> &Env {
        &self.config.env
    }

    /// The peer transport.
    pub fn transport(&self) -> &Arc<dyn Transport> {
        &self.config.transport
    }

    /// The peer transport, with a way around broken links.
    pub fn detours(&self) -> &Detours {
        &self.detours
    }

    /// Verifies the peers that connect.
    pub fn peer_verifier(&self) -> &Arc<PeerVerifier> {
        &self.config.peer_verifier
    }

    pub(crate) fn rollback_detector(&self) -> &RollbackDetector {
        &self.config.rollback_detector
    }

    /// The node's log.
    pub fn log(&self) -> &Log {
        &self.config.log
    }

    /// The node's applied state.
    pub fn state(&self) -> &State {
        &self.config.state
    }

    pub(crate) fn metrics(&self) -> &ConsensusMetrics {
        &self.config.metrics
    }

    /// Tracks which nodes are fit to lead.
    pub(crate) fn fitness(&self) -> &Fitness {
        &self.fitness
    }

    /// What only the layers above know of this node.
    pub(crate) fn about(&self) -> &SelfDescription {
        &self.config.about
    }

    /// When this node started.
    pub(crate) const fn started(&self) -> Instant {
        self.started
    }

    /// What the driver of replica changes knows, if it runs here.
    pub fn placement_view(&self) -> &PlacementView {
        &self.placement_view
    }

    /// Returns the newest epoch of the catalog to which the replicas here correspond.
    pub(crate) fn reconciled_epoch(&self) -> u64 {
        self.reconciled_epoch.load(Ordering::Acquire)
    }

    pub(crate) fn set_reconciled_epoch(&self, epoch: u64) {
        self.reconciled_epoch.fetch_max(epoch, Ordering::AcqRel);
    }

    /// The quiesce service; `None` if groups never quiesce.
    pub(crate) fn quiesce(&self) -> Option<&Arc<QuiesceService>> {
        self.quiesce.as_ref()
    }

    pub(crate) fn timing(&self) -> RaftTiming {
        self.timing.read().0
    }

    /// Returns the index of the last entry that a group's log has here, or had before it was purged.
    fn last_index(&self, id: GroupId) -> Option<u64> {
        let log = self.config.log.state(id.0);
        log.last_index.or_else(|| log.purged.map(|purged| purged.index))
    }

    /// Returns the index after the last entry of a group's log here.
    pub(crate) fn next_index(&self, id: GroupId) -> u64 {
        self.last_index(id).map_or(0, |last| last + 1)
    }

    /// Lets a replica vote and campaign if it counts, and forbids both if it does not; returns whether
    /// this is final unless the catalog changes.
    pub(crate) fn update_counts(&self, group: &Group) -> bool {
        let from = match &*self.config.catalog.borrow() {
            Some(catalog) => catalog.counts_from(group.id(), self.config.node),
            None => Some(0),
        };
        let last = self.last_index(group.id());
        let counts = from.is_some_and(|from| from == 0 || last >= Some(from));
        if counts != group.campaign_gate().counts() {
            group.campaign_gate().set_counts(group.raft(), counts);
        }
        counts || from.is_none()
    }

    /// Returns an open group in which this node takes part.
    pub fn group(&self, id: GroupId) -> Option<Arc<Group>> {
        self.replica(id).filter(|group| group.campaign_gate().is_accepted())
    }

    pub(crate) fn lease_table(&self, id: GroupId) -> Option<Arc<LeaseTable>> {
        self.leases.read().get(&id).cloned()
    }

    /// Returns whether any replica here has a lease.
    pub(crate) fn has_leases(&self) -> bool {
        self.leases.read().values().any(|table| table.count() > 0)
    }

    /// Notified when a lease of any replica here changes.
    pub(crate) fn lease_notify(&self) -> &Arc<Notify> {
        &self.lease_notify
    }

    /// Returns the number of open groups.
    pub(crate) fn count(&self) -> usize {
        self.open.read().len()
    }

    /// Returns all open groups in which this node takes part, in the order of their ids.
    pub fn all(&self) -> Vec<Arc<Group>> {
        self.replicas().into_iter().filter(|group| group.campaign_gate().is_accepted()).collect()
    }

    /// Proposes a command to a group led here and waits until it is applied here.
    ///
    /// # Errors
    ///
    /// See [`ProposeError`]; only `Unknown` may have been applied.
    pub async fn propose(
        &self,
        group: GroupId,
        command: impl Into<CommandBytes>,
        deadline: Instant,
    ) -> Result<Proposed, ProposeError> {
        let CommandBytes(command, ticket) = command.into();
        let group = self.group(group).ok_or(ProposeError::NotHere)?;
        if self.may_be_held(group.id()) {
            Box::pin(self.write_holds.wait(&*self.config.env.clock, &command, deadline)).await?;
        }
        let format = format_gate::format(group.id(), self.config.catalog.borrow().as_deref());
        if !format_gate::allows(format, &command) {
            let remaining = deadline.since(self.config.env.clock.now());
            Box::pin(format_gate::check(group.id(), self.catalog(), &command, remaining)).await?;
        }
        if let Some(epoch) = Command::fence_epoch(&command) {
            Box::pin(catalog_copies::check_fence(self, group.id(), epoch, deadline)).await?;
        }
        self.admit(&group, &command)?;
        group.proposals().propose(&self.config.env, CommandBytes(command, ticket), deadline).await
    }

    /// Proposes commands as [`Self::propose`] does, and returns the result of each. Proposes none and returns
    /// `None` if there is no replica here, or one of them may have to wait first.
    pub async fn propose_all(
        &self,
        group: GroupId,
        commands: Vec<Bytes>,
        deadline: Instant,
    ) -> Option<Vec<Result<(Bytes, u64), ProposeError>>> {
        let format = format_gate::format(group, self.config.catalog.borrow().as_deref());
        let is_open = !self.may_be_held(group)
            && commands.iter().all(|command| Command::fence_epoch(command).is_none())
            && commands.iter().all(|command| format_gate::allows(format, command));
        let group = self.group(group).filter(|_| is_open)?;
        let enqueue = |command: Bytes| {
            self.admit(&group, &command)?;
            group.proposals().enqueue(command.into(), deadline)
        };
        let pending: Vec<_> = commands.into_iter().map(enqueue).collect();
        let mut timer = pin!(tokio::time::sleep(deadline.since(self.config.env.clock.now())));
        let mut results = Vec::with_capacity(pending.len());
        for pending in pending {
            let result = async { group.proposals().result(pending?, timer.as_mut()).await };
            results.push(result.await.map(|proposed| (proposed.reply, proposed.index)));
        }
        Some(results)
    }

    /// Checks that the disks and the expiry of keys can take a command.
    fn admit(&self, group: &Group, command: &Bytes) -> Result<(), ProposeError> {
        let followers = self.quorum_pressure(group);
        proposal_queue::admit(self.log(), self.state(), followers, command)?;
        if self.lease_table(group.id()).is_some_and(|leases| !leases.throttle.admit(command)) {
            return Err(ProposeError::Overloaded);
        }
        Ok(())
    }

    /// Passes the read barrier of a group led here; see `reads::read_barrier`.
    ///
    /// # Errors
    ///
    /// See [`ReadError`].
    pub async fn barrier(&self, group: GroupId, deadline: Instant) -> Result<u64, ReadError> {
        self.group(group).ok_or(ReadError::NotHere)?.barrier(deadline).await
    }

    /// Reads a row of a local replica, with the index that it reflects.
    ///
    /// # Errors
    ///
    /// When there is no replica here or the state cannot be read.
    pub fn get(&self, group: GroupId, key: &[u8]) -> Result<Read, ReadError> {
        let replica = self.replica(group).ok_or(ReadError::NotHere)?;
        let read = self.config.state.get(group.0, key).map_err(|error| self.read_failed(&error))?;
        replica.requests().count_read(read.value.as_ref().map_or(0, Bytes::len));
        Ok(read)
    }

    /// Converts a failed read of the state into a read error; a corrupt state stops the node.
    pub(crate) fn read_failed(&self, error: &StorageError) -> ReadError {
        if matches!(error, StorageError::Corrupt { .. }) {
            // The next start checks every checkpoint and reports what to do.
            self.config.env.tasks.fail(causes(error));
        }
        ReadError::Stopped { reason: error.to_string() }
    }

    /// Returns the leader of a group, as far as the replica here knows.
    pub fn leader(&self, group: GroupId) -> Option<NodeId> {
        self.group(group)?.leader()
    }

    /// Watches the leader of a group that has a replica here.
    pub fn watch_leader(&self, group: GroupId) -> Option<watch::Receiver<Option<NodeId>>> {
        Some(self.group(group)?.watch_leader())
    }

    /// Returns the maximum staleness of a local read; see `reads::staleness`.
    pub fn staleness(&self, group: GroupId) -> Option<Duration> {
        let applied = self.config.state.applied(group.0).map(|a| a.index);
        self.group(group)?.staleness().age(applied, self.config.env.clock.now())
    }

    /// Returns how long ago a majority last confirmed a leader of a group, as far as the replica here
    /// knows.
    pub fn confirmation_age(&self, group: GroupId) -> Option<Duration> {
        let newest = self.group(group)?.staleness().newest()?;
        Some(self.config.env.clock.now().since(newest))
    }

    /// Returns whether a majority has confirmed a leader of a group lately.
    pub(crate) fn has_leader(&self, group: GroupId) -> bool {
        self.confirmation_age(group).is_some_and(|age| age < LEADER_CONFIRMED_LATELY)
    }

    /// Returns the current problem of this node's disk, if there is one.
    pub fn disk_problem(&self) -> Option<DiskProblem> {
        self.log().disk_problem(self.disk_pressure())
    }

    /// Returns since when this node's disk has been in trouble.
    pub fn disk_in_trouble_since(&self) -> Option<Instant> {
        self.fitness.disks.own_trouble_since(self.config.env.clock.now())
    }

    /// Watches the catalog.
    pub fn catalog(&self) -> watch::Receiver<Option<Arc<Catalog>>> {
        self.config.catalog.subscribe()
    }

    /// Waits until everything appended to the log is durable, or can never be.
    #[boxed]
    pub async fn flush_log(&self) {
        let (done, flushed) = tokio::sync::oneshot::channel();
        self.config.log.flush(Box::new(move |result| {
            // The waiting task may have given up.
            drop(done.send(result));
        }));
        // A poisoned log stops the node by itself.
        drop(flushed.await);
    }

    /// Returns the status of every group here, except groups that are just starting. Until Raft has
    /// read its vote, a replica reports term 0, which would look like a forgotten vote.
    pub fn statuses(&self) -> Vec<GroupStatus> {
        let statuses = self.all().into_iter().map(|group| group.status());
        let begins = |status: &GroupStatus| {
            status.term == 0 && self.config.log.state(status.group.0).vote.is_some()
        };
        statuses.filter(|status| !begins(status)).collect()
    }

    /// Stops all groups, for a clean stop of the node.
    #[boxed]
    pub async fn stop(&self) {
        let groups = self.replicas();
        futures_util::future::join_all(groups.iter().map(|group| group.stop())).await;
    }
}
