//! Verifies the peers that connect to this node.
//!
//! Every peer connection begins with a handshake in both directions. This module accepts a peer
//! only if it belongs to the same cluster, its data directory is the one that the cluster knows for
//! that node, and its log was not rolled back. A peer that this node's catalog does not contain yet
//! is accepted if it has the cluster's identifier.
//!
//! Promises: a wiped or rolled-back directory does not take part under its old identity: neither
//! side of the connection accepts it, and this node opens no group before its peers have accepted
//! it. Relies on: the catalog, the bootstrap record, `rollback_detector`.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::identity::{BootstrapRecord, Identity};
use super::member_list::MemberList;
use super::rollback_detector::{PeerLogClaim, RollbackDetector};
use crate::refusals::Refusals;
use tetrarch_model::{GroupId, Incarnation, NodeId};
use tetrarch_peer::handshake::hello::{FlushedBatch, PROTOCOL};
use tetrarch_peer::{HandshakePolicy, HandshakeRejection, Hello};
use tetrarch_placement::{Catalog, NodeState};
use tetrarch_storage::log::Log;

/// Returns whether a rejection stays in force however long the node waits.
///
/// A node that belongs to a cluster ignores the rejection of a node that belongs to another one, or
/// uses another protocol version: an address may have been reassigned, or an upgrade may be in
/// progress. The other final rejections come only from members of the same cluster, because the
/// cluster is checked first.
fn is_final(rejection: &HandshakeRejection, has_cluster: bool) -> bool {
    match rejection {
        HandshakeRejection::UnknownDirectory { .. }
        | HandshakeRejection::RolledBack { .. }
        | HandshakeRejection::Removed => true,
        HandshakeRejection::WrongCluster { .. } | HandshakeRejection::Version { .. } => {
            !has_cluster
        }
        HandshakeRejection::Unknown
        | HandshakeRejection::NotReady
        | HandshakeRejection::WrongNode { .. } => false,
    }
}

/// A rejection that ends this node's part in the cluster, and the node that sent it.
pub type FinalRejection = Option<(NodeId, HandshakeRejection)>;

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
    rejected: watch::Sender<FinalRejection>,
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
            rejected: watch::Sender::new(None),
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

    /// Replaces the identity with a new one, which must be durable already.
    pub fn set_identity(&self, identity: Identity) {
        *self.identity.write() = identity;
    }

    /// Watches for the first final rejection by a peer.
    pub fn final_rejections(&self) -> watch::Receiver<FinalRejection> {
        self.rejected.subscribe()
    }

    /// Returns the last rejection by each node that has rejected this one, including those that are
    /// not final.
    pub fn refusals(&self) -> Vec<(NodeId, HandshakeRejection)> {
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

    fn verify(&self, theirs: &Hello, is_proven: bool) -> Result<(), HandshakeRejection> {
        if theirs.protocol != PROTOCOL {
            return Err(HandshakeRejection::Version { ours: PROTOCOL, theirs: theirs.protocol });
        }
        let ours =
            self.identity.read().bootstrap_record.as_ref().map(|c: &BootstrapRecord| c.cluster);
        let claim = PeerLogClaim {
            incarnation: theirs.incarnation,
            run: theirs.process_id,
            recovered_lsn: theirs.recovered_lsn,
            flushed_lsn: theirs.flushed_lsn,
        };
        match (ours, theirs.cluster) {
            // Before the bootstrap the settings define the members. The state of the peer's log is
            // recorded all the same, because this connection may carry its acknowledgements later.
            (None, None) if self.founder_addresses.contains_key(&theirs.node) => {
                return self.check_log_claim(theirs.node, claim, is_proven);
            }
            // The peer belongs to a cluster and this node does not yet: the peer knows whether this
            // node is a member, and accepts or rejects it.
            (None, Some(_)) => return self.check_log_claim(theirs.node, claim, is_proven),
            (None, None) => return Err(HandshakeRejection::Unknown),
            (Some(ours), Some(theirs)) if ours != theirs => {
                return Err(HandshakeRejection::WrongCluster { ours, theirs });
            }
            (Some(_), _) => {}
        }
        let Some(known) = self.known(theirs.node) else {
            // A node gets the cluster's identifier only when it joins. So this peer joined after the
            // catalog that this node has, and may be the only one that can send the newer catalog.
            return match theirs.cluster {
                Some(_) => self.check_log_claim(theirs.node, claim, is_proven),
                None => Err(HandshakeRejection::Unknown),
            };
        };
        if known.incarnation != theirs.incarnation {
            return Err(HandshakeRejection::UnknownDirectory {
                known: known.incarnation,
                found: theirs.incarnation,
            });
        }
        if known.is_removed {
            return Err(HandshakeRejection::Removed);
        }
        self.check_log_claim(theirs.node, claim, is_proven)
    }

    /// Decides whether a peer may take part. `is_proven` is false if the peer could prove which node
    /// it is, and did not.
    fn decide(&self, theirs: &Hello, is_proven: bool) -> Result<(), HandshakeRejection> {
        let result = self.verify(theirs, is_proven);
        match &result {
            Ok(()) => {
                self.sent_rejections.forget(theirs.node);
                self.verified.write().insert(theirs.node, theirs.incarnation);
                let is_known = self.known(theirs.node).is_some();
                let mut peer_addresses = self.peer_addresses.write();
                // A peer that has proven nothing replaces no address, and is not asked for members.
                if is_proven || (is_known && !peer_addresses.contains_key(&theirs.node)) {
                    peer_addresses.insert(theirs.node, theirs.address.clone());
                }
            }
            Err(rejection) => {
                if let Some(times) = self.sent_rejections.note(theirs.node, rejection) {
                    let (node, address) = (theirs.node, &theirs.address);
                    tracing::warn!(%node, address, refusal = %rejection, times, "rejected a peer");
                }
            }
        }
        result
    }

    fn check_log_claim(
        &self,
        node: NodeId,
        claim: PeerLogClaim,
        is_proven: bool,
    ) -> Result<(), HandshakeRejection> {
        if is_proven && self.rollback_detector.is_outdated(node, claim) {
            // It may only be late. The reply to this node's own handshake decides.
            return Err(HandshakeRejection::NotReady);
        }
        let found_lsn = claim.recovered_lsn;
        let checked = match is_proven {
            true => self.rollback_detector.verify_claim(node, claim),
            false => self.rollback_detector.verify_unproven_claim(node, claim),
        };
        checked.map_err(|seen_lsn| HandshakeRejection::RolledBack { seen_lsn, found_lsn })
    }
}

struct NodeRecord {
    incarnation: Incarnation,
    is_removed: bool,
}

impl HandshakePolicy for PeerVerifier {
    fn hello(&self) -> Hello {
        let identity = self.identity.read();
        Hello {
            protocol: PROTOCOL,
            cluster: identity.bootstrap_record.as_ref().map(|c| c.cluster),
            node: identity.node,
            incarnation: identity.incarnation,
            address: self.address.clone(),
            recovered_lsn: self.log.recovered_lsn(),
            flushed_lsn: self.log.flushed_lsn(),
            process_id: self.run,
            wanted: None,
        }
    }

    fn admit(&self, theirs: &Hello) -> Result<(), HandshakeRejection> {
        self.decide(theirs, true)
    }

    fn admit_unproven(&self, theirs: &Hello) -> Result<(), HandshakeRejection> {
        self.decide(theirs, false)
    }

    fn last_flushed(&self, node: NodeId) -> Option<FlushedBatch> {
        self.rollback_detector.last_flushed(node)
    }

    fn admit_reply(
        &self,
        theirs: &Hello,
        before: Option<FlushedBatch>,
    ) -> Result<(), HandshakeRejection> {
        if let Some(before) = before {
            let now = FlushedBatch { process_id: theirs.process_id, lsn: theirs.flushed_lsn };
            self.rollback_detector.compare_reply(theirs.node, before, now);
        }
        self.admit(theirs)
    }

    fn refused(&self, by: NodeId, rejection: &HandshakeRejection) {
        self.received_rejections.note(by, rejection);
        let has_cluster = self.identity.read().bootstrap_record.is_some();
        if is_final(rejection, has_cluster) {
            self.rejected.send_if_modified(|rejected| {
                let is_first = rejected.is_none();
                rejected.get_or_insert_with(|| (by, rejection.clone()));
                is_first
            });
        }
    }

    fn address(&self, node: NodeId) -> Option<String> {
        if self.known(node).is_some_and(|known| known.is_removed) {
            return None;
        }
        let known = match &*self.catalog.borrow() {
            Some(catalog) => catalog.nodes.get(&node).map(|entry| entry.address.clone()),
            None => None,
        };
        let recorded = || {
            let identity = self.identity.read();
            let member =
                identity.bootstrap_record.iter().flat_map(|c| &c.members).find(|m| m.node == node);
            member.map(|m| m.address.clone())
        };
        // When more than half of the nodes have new addresses, the catalog cannot learn them before
        // the nodes have connected. So the addresses from the settings and from the node itself are
        // tried in turn with it.
        let learned_members = self
            .newer_members()
            .and_then(|learned_members| learned_members.address(node).map(str::to_owned));
        let peer_addresses = self.peer_addresses.read().get(&node).cloned();
        let others = [learned_members, self.founder_addresses.get(&node).cloned(), peer_addresses];
        let mut candidates: Vec<String> = Vec::new();
        for address in known.or_else(recorded).into_iter().chain(others.into_iter().flatten()) {
            if !candidates.contains(&address) {
                candidates.push(address);
            }
        }
        let turn = {
            let mut attempts = self.attempts.lock();
            let attempts = attempts.entry(node).or_default();
            *attempts += 1;
            *attempts - 1
        };
        let chosen = turn.checked_rem(candidates.len())?;
        candidates.into_iter().nth(chosen)
    }
}
