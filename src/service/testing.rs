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

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::{Service, ServiceMetrics, ServiceParts, ServiceRpcServer};
use local_groups::FakeLocalGroups;
use machine::AllRows;
use tetrarch_consensus::fitness::Lags;
use tetrarch_consensus::{
    GroupStatus, PendingUpgrade, PlacementReport, ProposeError, Role, VoterSets,
};
use tetrarch_model::{
    ClusterId, GroupId, Incarnation, NodeId, OWNED_KEY, Ownership, Slot, SlotRange,
};
use tetrarch_peer::{Dispatcher, PeerRequestHandler};
use tetrarch_placement::{CATALOG_FORMAT, Catalog, CatalogCommand, SERVING_FORMAT_MIN};
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{Env, Rng, Tasks};
use tetrarch_storage::state::Change;
use transport::FakeTransport;

pub use requests::{get, is_put, put, value, within};
pub use transport::encoded_request;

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
pub(crate) mod key_histories;
mod local_groups;
mod machine;
mod proposals;
mod requests;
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
    /// The time of the newest change that was trimmed.
    floor_ms: u64,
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
    /// A node that has not opened its replicas yet.
    opening: Option<NodeId>,
    /// The shortest round trip that pings to each node have shown.
    pings: BTreeMap<NodeId, Duration>,
    /// The time after which a forwarded proposal arrives, also if its caller has given up.
    proposal_delay: Option<Duration>,
    services: BTreeMap<NodeId, (Service, Dispatcher)>,
    forwards: Vec<NodeId>,
    age: Option<Duration>,
    lags: BTreeMap<NodeId, Lags>,
    pending_upgrade: PendingUpgrade,
    placement: Option<PlacementReport>,
    /// How the nodes 1 to 3 form the sets of voters of all groups.
    voter_sets: VoterSets,
    /// The source of delays, repetitions and losses of commands, while there are any.
    disturbance: Option<Arc<Rng>>,
    /// The number of times that each node was killed.
    kills: BTreeMap<NodeId, u64>,
}

impl State {
    /// Returns the index that a node has applied, and its rows.
    fn applied_by(&self, node: NodeId) -> (u64, &AllRows) {
        self.held.get(&node).map_or((self.index, &self.rows), |held| (held.index, &held.rows))
    }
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
    /// What all nodes think of each other's fitness.
    pub assessment: watch::Sender<tetrarch_consensus::fitness::Assessment>,
    /// Whether blocking work runs on the thread of the test.
    is_inline: bool,
}

impl World {
    /// Creates three nodes and eight groups; node 1 leads all of them.
    /// The tests of this package run on one thread, so that they repeat; a server may need threads for blocking work.
    pub fn new() -> Arc<Self> {
        Self::create(cfg!(test))
    }

    /// Creates them on one thread.
    pub fn inline() -> Arc<Self> {
        Self::create(true)
    }

    fn env(&self) -> Env {
        Env {
            tasks: if self.is_inline { Tasks::inline() } else { Tasks::default() },
            ..Env::tokio()
        }
    }

    fn create(is_inline: bool) -> Arc<Self> {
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
                floor_ms: 0,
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
                opening: None,
                pings: BTreeMap::new(),
                proposal_delay: None,
                services: BTreeMap::new(),
                forwards: Vec::new(),
                age: Some(Duration::from_millis(20)),
                lags: BTreeMap::new(),
                pending_upgrade: PendingUpgrade::default(),
                placement: None,
                voter_sets: VoterSets::Uniform,
                disturbance: None,
                kills: BTreeMap::new(),
            }),
            leader: watch::Sender::new(Some(NodeId(1))),
            catalog: watch::Sender::new(Some(Arc::new(catalog))),
            is_opening: watch::Sender::new(false),
            applied: watch::Sender::new(0),
            newest: watch::Sender::new(1),
            suspects: watch::Sender::default(),
            assessment: watch::Sender::default(),
            is_inline,
        });
        world.own(1, 0, Slot::COUNT - 1);
        world
    }

    /// Creates the service of a node, with replicas if `hosts` is true.
    pub fn service(self: &Arc<Self>, node: u64, hosts: bool) -> Service {
        let (env, node) = (self.env(), NodeId(node));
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
        });
        self.connect(service)
    }

    fn connect(&self, service: Service) -> Service {
        let dispatcher = Dispatcher::new(Arc::new(ServiceRpcServer::new(service.clone())));
        self.state.lock().services.insert(service.node(), (service.clone(), dispatcher));
        service
    }

    /// Lets a layer above the service answer its channels at a node.
    pub fn register(&self, node: NodeId, handler: Arc<dyn PeerRequestHandler>) {
        self.state.lock().services.get_mut(&node).unwrap().1.register(handler);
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

    /// Turns the cluster into one of the last release, whose nodes are being upgraded.
    pub fn begin_upgrade(&self, pending: PendingUpgrade) {
        let format = u8::try_from(SERVING_FORMAT_MIN).unwrap();
        self.edit_catalog(|catalog| catalog.finalized_format = format);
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
        if let Some((Service { coordinator, .. }, _)) = service {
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

    pub fn set_placement(&self, report: PlacementReport) {
        self.state.lock().placement = Some(report);
    }

    pub fn set_voter_sets(&self, sets: VoterSets) {
        self.state.lock().voter_sets = sets;
    }

    pub fn set_age(&self, age: Option<Duration>) {
        self.state.lock().age = age;
    }

    /// Sets the lagging replicas of a node.
    pub fn set_lags(&self, node: u64, lags: Lags) {
        self.state.lock().lags.insert(NodeId(node), lags);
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
        voter_sets: VoterSets::Uniform,
        learners: vec![],
        waiting: 0,
    }
}
