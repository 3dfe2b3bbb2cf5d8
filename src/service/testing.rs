//! A test cluster of services over one shared, consistent state: groups and network fail only on
//! command.

#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "only tests use this, and the names say what it is"
)]

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

use tetrarch_consensus::{
    FollowerVote, GroupStatus, PendingUpgrade, PlacementReport, ProposeError, ReadError, Role,
};
use tetrarch_model::{
    ClusterId, GroupId, Incarnation, LeaseId, NodeId, OWNED_KEY, Ownership, Slot, SlotRange,
};
use tetrarch_placement::{CATALOG_FORMAT, Catalog, CatalogCommand};
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{Clock, Env, Moment, Rng, Tasks};
use tetrarch_storage::state::{Change, Digest};
use tetrarch_storage::{Checkpoint, StorageError};

use machine::AllRows;
use transport::FakeTransport;

use super::{LocalGroups, LocalRow, Service, ServiceMetrics, ServiceParts};

/// The state of the connection to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    Open,
    Closed,
    /// The message arrives and is executed; the response is lost.
    NoResponse,
    /// The message does not arrive, and the call lasts until its timeout.
    Hangs,
}

mod eventual;
mod held_catalog;
mod histories;
mod machine;
mod proposals;
mod transport;

/// The state of a node that has stopped applying entries.
#[derive(Debug)]
struct Held {
    /// The index of this state.
    index: u64,
    rows: AllRows,
    catalog: watch::Sender<Option<Arc<Catalog>>>,
    applied: watch::Sender<u64>,
}

#[derive(Debug)]
struct State {
    rows: AllRows,
    /// The recorded changes that the history still has.
    history: Vec<(GroupId, Change)>,
    floor: u64,
    /// The nodes that have stopped applying entries.
    held: BTreeMap<NodeId, Held>,
    /// The catalogs of the nodes that have stopped applying entries of the system group only.
    held_catalogs: BTreeMap<NodeId, watch::Sender<Option<Arc<Catalog>>>>,
    /// The number of next proposals that are executed and whose responses are lost.
    lose_next: u64,
    index: u64,
    proposals: u64,
    refuse_next: Vec<ProposeError>,
    /// A group that rejects all proposals.
    silent: Option<GroupId>,
    /// The number of replica queries, and of requests for the newest catalog, that went to another
    /// node.
    replica_reads: u64,
    links: BTreeMap<NodeId, LinkState>,
    /// The time that a call to another node takes.
    round_trip: Duration,
    services: BTreeMap<NodeId, Service>,
    forwards: Vec<NodeId>,
    age: Option<Duration>,
    pending_upgrade: PendingUpgrade,
    /// The source of delays, repetitions and losses of commands, while there are any.
    disturbance: Option<Arc<Rng>>,
    /// The number of times that each node was killed.
    kills: BTreeMap<NodeId, u64>,
}

/// The state that all nodes share.
#[derive(Debug)]
pub struct World {
    state: Mutex<State>,
    /// The leader of all groups.
    pub leader: watch::Sender<Option<NodeId>>,
    pub catalog: watch::Sender<Option<Arc<Catalog>>>,
    /// Whether the nodes have yet to open their replicas.
    pub is_opening: watch::Sender<bool>,
    /// Changes whenever a replica may have applied more.
    applied: watch::Sender<u64>,
    /// The newest index.
    newest: watch::Sender<u64>,
    suspects: watch::Sender<tetrarch_peer::Suspects>,
}

impl World {
    /// Creates three nodes and eight groups; node 1 leads all of them.
    pub fn new() -> Arc<Self> {
        let nodes = (1..=3u64).map(|n| (NodeId(n), format!("127.0.0.1:710{n}"), Incarnation(n)));
        let mut catalog = Catalog::unfounded();
        let found = CatalogCommand::FoundInFormat {
            format: CATALOG_FORMAT,
            cluster: ClusterId(7),
            nodes: nodes.collect(),
            groups: 8,
            replicas: 3,
        };
        drop(catalog.apply(&found));
        let world = Arc::new(Self {
            state: Mutex::new(State {
                rows: BTreeMap::new(),
                history: Vec::new(),
                floor: 0,
                held: BTreeMap::new(),
                held_catalogs: BTreeMap::new(),
                lose_next: 0,
                index: 1,
                proposals: 0,
                refuse_next: Vec::new(),
                silent: None,
                replica_reads: 0,
                links: BTreeMap::new(),
                round_trip: Duration::ZERO,
                services: BTreeMap::new(),
                forwards: Vec::new(),
                age: Some(Duration::from_millis(20)),
                pending_upgrade: PendingUpgrade::default(),
                disturbance: None,
                kills: BTreeMap::new(),
            }),
            leader: watch::Sender::new(Some(NodeId(1))),
            catalog: watch::Sender::new(Some(Arc::new(catalog))),
            is_opening: watch::Sender::new(false),
            applied: watch::Sender::new(0),
            newest: watch::Sender::new(1),
            suspects: watch::Sender::default(),
        });
        world.own(1, 0, Slot::COUNT - 1);
        world
    }

    /// Creates the service of a node, with replicas if `hosts` is true.
    pub fn service(self: &Arc<Self>, node: u64, hosts: bool) -> Service {
        let (env, node) = (test_env(), NodeId(node));
        let local_groups = FakeLocalGroups::new(self, node, hosts, &env);
        let service = Service::new(ServiceParts {
            env,
            node,
            local_groups,
            eventual: Arc::new(super::eventual::NoLocalShards::default()),
            transport: Arc::new(FakeTransport {
                world: Arc::clone(self),
                node,
                life: self.life(node),
            }),
            metrics: ServiceMetrics::new(&Metrics::default()),
            health: Box::new(|| None),
            machine: Box::new(crate::health::MachineReport::default),
        });
        self.state.lock().services.insert(node, service.clone());
        service
    }

    /// Sets the owned slots of all groups: those that the catalog assigns, within these bounds.
    pub fn own(&self, epoch: u64, first: u16, last: u16) {
        let slot = |n| Slot::new(n).unwrap();
        let bound = |range: &SlotRange| SlotRange {
            first: range.first.max(slot(first)),
            last: range.last.min(slot(last)),
        };
        let catalog = self.catalog.borrow().clone().unwrap();
        for (group, entry) in &catalog.groups {
            let ranges = entry.ranges.iter().map(bound).filter(|r| r.first <= r.last).collect();
            let row = Ownership { ranges, epoch }.encode();
            let key = (*group, Bytes::from_static(OWNED_KEY));
            self.state.lock().rows.insert(key, row);
        }
    }

    /// Changes the catalog without a command of the system group.
    pub fn edit_catalog(&self, edit: impl FnOnce(&mut Catalog)) {
        let mut catalog = self.catalog.borrow().as_deref().unwrap().clone();
        edit(&mut catalog);
        self.catalog.send_replace(Some(Arc::new(catalog)));
    }

    /// Turns the cluster into one of release 0.1.0 whose nodes are being upgraded.
    pub fn begin_upgrade(&self, pending: PendingUpgrade) {
        self.edit_catalog(|catalog| catalog.placement = None);
        self.state.lock().pending_upgrade = pending;
    }

    /// Adds an entry without an effect, so that a replica that is held is behind.
    pub fn add_entry(&self) {
        let index = {
            let mut state = self.state.lock();
            state.index += 1;
            state.index
        };
        self.newest.send_replace(index);
        self.applied.send_modify(|times| *times += 1);
    }

    /// Stops the replicas of a node from applying entries, those of the system group included.
    pub fn hold(&self, node: u64) {
        let mut state = self.state.lock();
        let catalog = watch::Sender::new(self.catalog.borrow().clone());
        let (index, rows) = (state.index, state.rows.clone());
        let kept = Held { index, rows, catalog, applied: watch::Sender::new(index) };
        state.held.insert(NodeId(node), kept);
        drop(state);
        self.follow_catalog(node);
    }

    /// Lets the replicas of a node catch up.
    pub fn release(&self, node: u64) {
        let held = self.state.lock().held.remove(&NodeId(node));
        if let Some(held) = held {
            held.catalog.send_replace(self.catalog.borrow().clone());
            held.applied.send_replace(*self.newest.borrow());
            self.follow_catalog(node);
        }
        self.applied.send_modify(|times| *times += 1);
    }

    /// Makes the service of a node follow the catalog that its replicas have from now on.
    fn follow_catalog(&self, node: u64) {
        let service = self.state.lock().services.get(&NodeId(node)).cloned();
        if let Some(Service { coordinator, .. }) = service {
            coordinator.routing_table.follow(coordinator.groups.catalog());
        }
    }

    /// Makes the next proposals take effect while their responses are lost.
    pub fn lose_next(&self, proposals: u64) {
        self.state.lock().lose_next = proposals;
    }

    pub fn set_link(&self, to: u64, link: LinkState) {
        self.state.lock().links.insert(NodeId(to), link);
    }

    pub fn set_age(&self, age: Option<Duration>) {
        self.state.lock().age = age;
    }

    pub fn refuse_next(&self, error: ProposeError) {
        self.state.lock().refuse_next.push(error);
    }

    /// Makes a group reject all proposals; `None`: no group.
    pub fn silence(&self, group: Option<GroupId>) {
        self.state.lock().silent = group;
    }

    /// Returns the number of replica queries between nodes.
    pub fn replica_reads(&self) -> u64 {
        self.state.lock().replica_reads
    }

    /// Returns the number of committed commands.
    pub fn proposals(&self) -> u64 {
        self.state.lock().proposals
    }

    /// Returns the nodes to which requests were forwarded, in order.
    pub fn forwards(&self) -> Vec<u64> {
        self.state.lock().forwards.iter().map(|node| node.0).collect()
    }
}

#[derive(Clone, Debug)]
struct FakeLocalGroups {
    node: NodeId,
    /// The kills of the node before it was made.
    life: u64,
    hosts: bool,
    world: Arc<World>,
    /// The clock of the node, by which its deadlines are measured.
    clock: Arc<dyn Clock>,
}

impl FakeLocalGroups {
    fn new(world: &Arc<World>, node: NodeId, hosts: bool, env: &Env) -> Arc<Self> {
        Arc::new(Self {
            node,
            life: world.life(node),
            hosts,
            world: Arc::clone(world),
            clock: Arc::clone(&env.clock),
        })
    }

    fn applied_here(&self) -> u64 {
        let state = self.world.state.lock();
        state.held.get(&self.node).map_or(state.index, |held| held.index)
    }

    fn leads(&self) -> Result<(), Option<NodeId>> {
        let leader = *self.world.leader.borrow();
        if leader == Some(self.node) && self.world.life(self.node) == self.life {
            Ok(())
        } else {
            Err(leader)
        }
    }
}

#[async_trait]
impl LocalGroups for FakeLocalGroups {
    async fn propose(
        &self,
        group: GroupId,
        command: Bytes,
        _: Moment,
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

    fn lease_remaining(&self, _: GroupId, _: LeaseId) -> Option<Duration> {
        None
    }

    async fn wait_applied(
        &self,
        _: GroupId,
        index: u64,
        deadline: Moment,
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

    async fn barrier(&self, _: GroupId, _: Moment) -> Result<u64, ReadError> {
        if !self.hosts {
            return Err(ReadError::NotHere);
        }
        self.leads().map_err(|leader| ReadError::NotLeader { leader })?;
        Ok(self.world.state.lock().index)
    }

    async fn read_index(&self, group: GroupId, deadline: Moment) -> Result<u64, ReadError> {
        self.barrier(group, deadline).await
    }

    fn get(&self, group: GroupId, key: &[u8]) -> Result<LocalRow, ReadError> {
        if !self.hosts {
            return Err(ReadError::NotHere);
        }
        let state = self.world.state.lock();
        let (index, rows) = match state.held.get(&self.node) {
            Some(held) => (held.index, &held.rows),
            None => (state.index, &state.rows),
        };
        Ok(LocalRow { value: rows.get(&(group, Bytes::copy_from_slice(key))).cloned(), index })
    }

    fn has_transactions(&self, _: GroupId) -> bool {
        self.hosts
    }

    fn leader(&self, _: GroupId) -> Option<NodeId> {
        if self.hosts { *self.world.leader.borrow() } else { None }
    }

    fn watch_leader(&self, _: GroupId) -> Option<watch::Receiver<Option<NodeId>>> {
        self.hosts.then(|| self.world.leader.subscribe())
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

    fn count_forwarded(&self, _group: GroupId, _from: NodeId, _command: &Bytes) {}

    async fn placement(&self) -> Option<PlacementReport> {
        None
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

    async fn hold_writes(&self, _node: NodeId, _is_held: bool) -> bool {
        false
    }

    async fn pending_upgrade(&self, _catalog: &Catalog) -> PendingUpgrade {
        self.world.state.lock().pending_upgrade.clone()
    }

    fn statuses(&self) -> Vec<GroupStatus> {
        let leader = *self.world.leader.borrow();
        let role = if leader == Some(self.node) { Role::Leader } else { Role::Follower };
        let groups = if self.hosts { 0..9 } else { 0..0 };
        groups.map(|id| status(id, leader, role)).collect()
    }

    fn digest(&self, group: GroupId, until: Moment) -> Result<Option<Digest>, ReadError> {
        if self.clock.now() >= until {
            return Ok(None);
        }
        let state = self.world.state.lock();
        let rows = state.rows.keys().filter(|(of, _)| *of == group).count() as u64;
        Ok(Some(Digest { applied: state.index, rows, digest: group.0 }))
    }

    fn check_room(&self, _group: GroupId) -> Result<(), StorageError> {
        Ok(())
    }

    fn checkpoint(&self, _group: GroupId) -> Result<Checkpoint, ReadError> {
        // These replicas have no files.
        Err(ReadError::NotHere)
    }
}

/// Returns the status of a replica with everything at index 5 of term 2.
pub fn status(group: u64, leader: Option<NodeId>, role: Role) -> GroupStatus {
    GroupStatus {
        group: GroupId(group),
        leader,
        term: 2,
        role,
        last: Some(5),
        committed: Some(5),
        applied: Some(5),
        snapshot: None,
        purged: None,
        replication: BTreeMap::new(),
        voters: vec![NodeId(1), NodeId(2), NodeId(3)],
        learners: vec![],
        waiting: 0,
    }
}

/// Returns the environment of a node. The tests of this package run on one thread, so that they
/// repeat; the layers above may need a thread for blocking work.
fn test_env() -> Env {
    let tasks = if cfg!(test) { Tasks::inline() } else { Tasks::default() };
    Env { tasks, ..Env::tokio() }
}
