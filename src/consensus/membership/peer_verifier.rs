//! Verifies the peers that connect to this node.
//!
//! Every peer connection begins with a handshake in both directions. This module accepts a peer
//! only if it belongs to the same cluster, its data directory is the one that the cluster knows for
//! that node, and its log was not rolled back. A peer that this node's catalog does not contain yet
//! is accepted if it has the cluster's identifier.
//!
//! Promises: a wiped or rolled-back directory does not take part under its old identity: neither
//! side of the connection accepts it, and this node takes part in no group before the peers have
//! accepted it. Relies on: the catalog, the bootstrap record, `rollback_detector`.

mod policy;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::identity::Identity;
use super::member_list::MemberList;
use super::rollback_detector::RollbackDetector;
use crate::refusals::{Refusal, Refusals};
use tetrarch_model::{GroupId, Incarnation, NodeId};
use tetrarch_peer::Transport;
use tetrarch_peer::handshake::hello::FlushedBatch;
use tetrarch_placement::{Catalog, NodeState};
use tetrarch_runtime::{Clock, Instant};
use tetrarch_storage::log::Log;

/// The addresses of the founding members.
pub type FounderAddresses = BTreeMap<NodeId, String>;

/// The components that the verifier reads.
#[derive(Debug)]
pub struct VerifierInputs {
    /// This node's log.
    pub log: Log,
    /// Detects other nodes whose logs were rolled back.
    pub rollback_detector: Arc<RollbackDetector>,
    /// The catalog as known on this node.
    pub catalog: watch::Receiver<Option<Arc<Catalog>>>,
    /// A random number of this process.
    pub run: u64,
    /// The earlier processes of the data directory.
    pub starts: Vec<FlushedBatch>,
    /// The clock of the node.
    pub clock: Arc<dyn Clock>,
}

/// Verifies the peers of this node.
#[derive(Debug)]
pub struct PeerVerifier {
    identity: RwLock<Identity>,
    address: String,
    founder_addresses: FounderAddresses,
    log: Log,
    rollback_detector: Arc<RollbackDetector>,
    catalog: watch::Receiver<Option<Arc<Catalog>>>,
    starts: Vec<FlushedBatch>,
    clock: Arc<dyn Clock>,
    created_at: Instant,
    /// The rejections of this node that no waiting ends.
    objections: Refusals,
    /// Rejections of this node by other nodes.
    received_rejections: Refusals,
    /// Rejections of other nodes by this node.
    sent_rejections: Refusals,
    verified: RwLock<BTreeMap<NodeId, Incarnation>>,
    run: u64,
    /// The addresses that accepted peers gave when they connected: the newest that there are.
    peer_addresses: RwLock<BTreeMap<NodeId, String>>,
    /// The members of a newer catalog than this node has, from a peer that it did not know.
    learned_members: RwLock<Option<MemberList>>,
    /// The attempts to connect to each node.
    attempts: Mutex<BTreeMap<NodeId, usize>>,
}

impl PeerVerifier {
    /// Creates the verifier for the node with this identity. `address` is the node's own address,
    /// `founder_addresses` contains the founding members' addresses from the settings.
    pub fn new(
        identity: Identity,
        address: String,
        founder_addresses: FounderAddresses,
        inputs: VerifierInputs,
    ) -> Self {
        Self {
            identity: RwLock::new(identity),
            address,
            founder_addresses,
            log: inputs.log,
            rollback_detector: inputs.rollback_detector,
            catalog: inputs.catalog,
            starts: inputs.starts,
            created_at: inputs.clock.now(),
            clock: inputs.clock,
            objections: Refusals::default(),
            received_rejections: Refusals::default(),
            sent_rejections: Refusals::default(),
            verified: RwLock::default(),
            run: inputs.run,
            peer_addresses: RwLock::default(),
            learned_members: RwLock::default(),
            attempts: Mutex::default(),
        }
    }

    /// This node's identity.
    pub fn identity(&self) -> Identity {
        self.identity.read().clone()
    }

    /// Returns a random number of this process; another number means a restart.
    pub fn process_id(&self) -> u64 {
        self.run
    }

    /// Returns the id of this process, or of the one that was last accepted as another node.
    pub fn process_of(&self, node: NodeId) -> Option<u64> {
        let is_own = self.identity.read().node == node;
        if is_own { Some(self.run) } else { self.rollback_detector.accepted_process(node) }
    }

    /// Replaces the identity with a new one, which must be durable already.
    pub fn set_identity(&self, identity: Identity) {
        *self.identity.write() = identity;
    }

    /// Returns the rejections of this node that no waiting ends. Within a cluster, one in the name of a connected node
    /// came from a copy of that node, and is forgotten. Before the bootstrap, a connected founder proves nothing about
    /// the member that has its id.
    pub(super) fn objections(&self, transport: &dyn Transport) -> Vec<Refusal> {
        let has_cluster = self.identity.read().bootstrap_record.is_some();
        for objection in self.objections.all() {
            if has_cluster && transport.is_connected(objection.node) {
                self.objections.forget(objection.node);
            }
        }
        self.objections.all()
    }

    /// Returns whether there is a rejection of this node that no waiting ends.
    pub(super) fn has_objections(&self) -> bool {
        !self.objections.all().is_empty()
    }

    /// Returns the last rejection of each node that has not been accepted since.
    pub fn refused_peers(&self) -> Vec<Refusal> {
        self.sent_rejections.all()
    }

    /// Returns the last rejection by each node that has rejected this one, including those that are
    /// not final.
    pub fn refusals(&self) -> Vec<Refusal> {
        self.received_rejections.all()
    }

    /// Returns the data directory of a node that was accepted here.
    pub fn verified_incarnation(&self, node: NodeId) -> Option<Incarnation> {
        self.verified.read().get(&node).copied()
    }

    /// Returns the other members that this node knows: from the catalog, else from its bootstrap
    /// record, else from its settings. Removed nodes are not included.
    pub fn other_members(&self) -> Vec<NodeId> {
        let own = self.identity.read().node;
        if let Some(learned_members) = self.newer_members() {
            return learned_members
                .nodes
                .iter()
                .map(|(node, ..)| *node)
                .filter(|node| *node != own)
                .collect();
        }
        let catalog = self.catalog.borrow().clone();
        let nodes: Vec<NodeId> = match (&catalog, &self.identity.read().bootstrap_record) {
            (Some(catalog), _) => catalog
                .nodes
                .iter()
                .filter(|(_, entry)| entry.state != NodeState::Removed)
                .map(|(node, _)| *node)
                .collect(),
            (None, Some(record)) => record.members.iter().map(|m| m.node).collect(),
            (None, None) => self.founder_addresses.keys().copied().collect(),
        };
        nodes.into_iter().filter(|node| *node != own).collect()
    }

    /// Returns the accepted peers that this node's catalog does not have. They joined later, and know
    /// the present members.
    pub fn later_members(&self) -> Vec<NodeId> {
        let peer_addresses: Vec<NodeId> = self.peer_addresses.read().keys().copied().collect();
        peer_addresses.into_iter().filter(|node| self.known(*node).is_none()).collect()
    }

    /// Takes over the members that a peer knows, if its catalog is newer.
    pub fn learn_members(&self, members: MemberList) {
        let known = self
            .newer_members()
            .map(|learned_members| learned_members.epoch)
            .or_else(|| self.epoch());
        if known.is_none_or(|known| members.epoch > known) {
            *self.learned_members.write() = Some(members);
        }
    }

    /// Returns the members that a peer knows, as long as this node's catalog is older.
    fn newer_members(&self) -> Option<MemberList> {
        let epoch = self.epoch();
        let learned_members = self.learned_members.read();
        learned_members
            .as_ref()
            .filter(|learned_members| epoch.is_none_or(|epoch| learned_members.epoch > epoch))
            .cloned()
    }

    fn epoch(&self) -> Option<u64> {
        self.catalog.borrow().as_ref().map(|catalog| catalog.epoch)
    }

    /// Returns the nodes that the catalog has removed.
    pub fn removed(&self) -> Vec<NodeId> {
        let catalog = self.catalog.borrow().clone();
        let nodes = catalog.iter().flat_map(|c| &c.nodes);
        nodes
            .filter(|(_, entry)| entry.state == NodeState::Removed)
            .map(|(node, _)| *node)
            .collect()
    }

    /// Returns the voters on the catalog: the system group's replicas, else the members in the
    /// bootstrap record.
    pub fn members(&self) -> Vec<NodeId> {
        if let Some(learned_members) = self.newer_members() {
            return learned_members.voters;
        }
        let catalog = self.catalog.borrow().clone();
        let system = catalog.as_ref().and_then(|c| c.groups.get(&GroupId::SYSTEM));
        match system {
            Some(system) => system.replicas.clone(),
            None => {
                let identity = self.identity.read();
                identity.bootstrap_record.iter().flat_map(|c| &c.members).map(|m| m.node).collect()
            }
        }
    }

    fn known(&self, node: NodeId) -> Option<NodeRecord> {
        if let Some(catalog) = &*self.catalog.borrow()
            && let Some(entry) = catalog.nodes.get(&node)
        {
            let is_removed = entry.state == NodeState::Removed;
            return Some(NodeRecord { incarnation: entry.incarnation, is_removed });
        }
        let identity = self.identity.read();
        let member = identity.bootstrap_record.as_ref()?.members.iter().find(|m| m.node == node)?;
        Some(NodeRecord { incarnation: member.incarnation, is_removed: false })
    }
}

struct NodeRecord {
    incarnation: Incarnation,
    is_removed: bool,
}
