//! Bootstraps a cluster, and checks at every start that the peers still accept this node.
//!
//! The founding member with the lowest id decides that there is no cluster yet (`founding`), stores a
//! bootstrap record (cluster id, members with their data directories, number of groups) durably,
//! and sends it to each of the others. Each node that has the record starts the system group with the
//! same members. The record is created once and sent again unchanged after any crash, so that an
//! interrupted bootstrap continues.
//!
//! A node that has a bootstrap record must be accepted by its peers before it takes part in a group (`acceptance`). The
//! peers reject a data directory that was wiped or restored from an old copy, and the node stops with an explanation.
//! Once it takes part in all its groups, it stops only if it is rejected and no majority accepts it.

mod acceptance;
mod founding;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::identity::{BootstrapRecord, FoundingMember, Identity};
use super::member_list;
use super::peer_verifier::PeerVerifier;
use super::refusal_code::RefusalCode;
use crate::limits::{FOUND_CALL_TIMEOUT, FOUND_RETRY, REFUSAL_REPEATED_WITHIN};
use crate::refusals::Refusal;
use crate::rpc_channels::BOOTSTRAP;
use tetrarch_model::NodeId;
use tetrarch_peer::handshake::hello::REPLACE_OR_RECOVER;
use tetrarch_peer::{HandshakeRejection, PeerPool, Rejected, Transport};
use tetrarch_runtime::limits::FOUNDING_GROUPS_MAX;
use tetrarch_runtime::{Env, boxed};
use tetrarch_storage::{Disk, StorageError};

pub use acceptance::Acceptance;
pub use founding::{ClusterProbe, ProbeResult};

/// Why a node may not take part in the cluster.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapError {
    /// A peer rejected this node for good.
    #[error("node {by} refused this node: {rejection}")]
    Rejected {
        /// The node that rejected this one.
        by: NodeId,
        /// The reason, and what to do.
        rejection: HandshakeRejection,
    },
    /// This node has served a home without the other regions, and one of them has known another copy of its directory.
    #[error(
        "node {by} has seen writes of this node that its data directory lacks, so the homes here may have served \
         an old state: the directory is a snapshot, or a copy of it has run elsewhere. Keep the directory, and run \
         `tetrarch cluster health` at node {by}"
    )]
    Forked {
        /// The node that rejected this one.
        by: NodeId,
    },
    /// This node would create a cluster, and has found a member of an existing one.
    #[error(
        "this node creates no cluster, because {url} is a member of cluster {cluster}: check first that \
         this node's volume is mounted and --data-dir is right. Otherwise its directory is lost. \
         {REPLACE_OR_RECOVER}"
    )]
    ClusterExists {
        /// The URL of the member.
        url: String,
        /// The id of its cluster.
        cluster: String,
    },
    /// This node would create a cluster, and its backup location has backups.
    #[error(
        "this node creates no cluster, because its data directory is empty while {location} (backup-to) has \
         backups: check first that the volumes of all nodes are mounted and --data-dir is right. If all disks are \
         lost, or this is meant to be another cluster, set backup-to to a new location on all nodes. \
         `tetrarch backup restore` then gets the data from the old one"
    )]
    BackupsExist {
        /// The backup location.
        location: String,
    },
    /// A new cluster would have more groups than its clients could use.
    #[error(
        "cannot create a cluster with {groups} groups, since sessions and cursors have room for \
         {FOUNDING_GROUPS_MAX}: lower --groups, or leave it out for one group per node"
    )]
    TooManyGroups {
        /// The number in the settings.
        groups: u64,
    },
    /// The bootstrap record or a refusal could not be stored.
    #[error("cannot store the identity of the data directory")]
    Storage(#[from] StorageError),
    /// The node is stopping.
    #[error("stopped while waiting for the other members")]
    Stopping,
}

/// The settings for a new cluster.
#[derive(Clone, Debug)]
pub struct BootstrapPlan {
    /// The founding members and their addresses, this node among them.
    pub founders: BTreeMap<NodeId, String>,
    /// Data groups.
    pub groups: u64,
    /// Requested replicas per group.
    pub replicas: u64,
    /// How long all founding members must be connected before the cluster is created.
    pub wait: Duration,
}

/// The bootstrap of this node's cluster.
#[derive(Debug)]
pub struct Bootstrap {
    disk: Arc<dyn Disk>,
    verifier: Arc<PeerVerifier>,
    env: Env,
    stored_record: watch::Sender<Option<BootstrapRecord>>,
    receiving: Mutex<()>,
}

impl Bootstrap {
    /// Starts from the stored identity.
    pub fn new(disk: Arc<dyn Disk>, verifier: Arc<PeerVerifier>, env: Env) -> Self {
        let record = verifier.identity().bootstrap_record;
        Self {
            disk,
            verifier,
            env,
            stored_record: watch::Sender::new(record),
            receiving: Mutex::default(),
        }
    }

    /// Handles a bootstrap record from a peer: the first one is stored, the same one again changes
    /// nothing, and another one is rejected.
    ///
    /// # Errors
    ///
    /// When the record does not name this node and this data directory, or differs from the stored
    /// one, or a member of another cluster has refused this node.
    pub fn receive(&self, record: BootstrapRecord) -> Result<(), Rejected> {
        // Two concurrent records must not both find that none is stored.
        let _one_at_a_time = self.receiving.lock();
        let identity = self.verifier.identity();
        if let Some(ours) = &identity.bootstrap_record {
            return if ours.cluster == record.cluster {
                Ok(())
            } else {
                Err(Rejected::new(format!("this node belongs to cluster {}", ours.cluster)))
            };
        }
        if identity.rejection.is_some() || self.verifier.has_objections() {
            return Err(Rejected::new("a member of an existing cluster has refused this node"));
        }
        let names_us =
            |m: &FoundingMember| m.node == identity.node && m.incarnation == identity.incarnation;
        if !record.members.iter().any(names_us) {
            return Err(Rejected::new(
                "the bootstrap record does not name this node's data directory",
            ));
        }
        self.store(record).map_err(|error| Rejected::new(error.to_string()))
    }

    /// Stores a bootstrap record durably and publishes it.
    ///
    /// # Errors
    ///
    /// When the disk fails.
    pub fn store(&self, record: BootstrapRecord) -> Result<(), StorageError> {
        // A directory that may create no cluster can still join one, which ends its refusal.
        let bootstrap_record = Some(record.clone());
        let identity = Identity { bootstrap_record, rejection: None, ..self.verifier.identity() };
        identity.save(&*self.disk)?;
        self.verifier.set_identity(identity);
        tracing::info!(
            cluster = %record.cluster,
            members = record.members.len(),
            "bootstrap record stored"
        );
        self.stored_record.send_replace(Some(record));
        Ok(())
    }

    /// Fails if there is an objection. An old copy and a directory without a cluster record that durably: a later start
    /// could otherwise meet only peers that know nothing against it.
    fn stop_for(&self, objections: Vec<Refusal>) -> Result<(), BootstrapError> {
        let Some(Refusal { node: by, rejection, .. }) = objections.into_iter().next() else {
            return Ok(());
        };
        let has_cluster = self.verifier.identity().bootstrap_record.is_some();
        let code = match rejection {
            HandshakeRejection::RolledBack { .. } => Some(RefusalCode::OldCopy),
            HandshakeRejection::UnknownDirectory { .. } | HandshakeRejection::Removed
                if !has_cluster =>
            {
                Some(RefusalCode::ClusterExists)
            }
            _ => None,
        };
        if let Some(code) = code {
            self.store_refusal(code, &rejection.to_string())?;
        }
        Err(BootstrapError::Rejected { by, rejection })
    }

    fn store_refusal(&self, code: RefusalCode, reason: &str) -> Result<(), StorageError> {
        let rejection = Some(code.append_to(reason));
        let identity = Identity { rejection, ..self.verifier.identity() };
        identity.save(&*self.disk)?;
        self.verifier.set_identity(identity);
        Ok(())
    }

    /// Returns whether this node and the voters that meet a condition are a majority of the system group. A node that
    /// joined and never started, or one that is being replaced, must not keep the others from starting.
    fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let (node, members) = (self.verifier.identity().node, self.verifier.members());
        members.iter().filter(|it| **it == node || counts(**it)).count() * 2 > members.len()
    }

    fn is_present(&self, refusal: &Refusal) -> bool {
        self.env.clock.now().since(refusal.at) < REFUSAL_REPEATED_WITHIN
    }

    /// Waits until this node, which takes part, is rejected while no majority accepts it.
    ///
    /// # Errors
    ///
    /// Always, with the rejection.
    #[boxed]
    pub async fn wait_until_rejected(
        &self,
        transport: &dyn Transport,
    ) -> Result<(), BootstrapError> {
        loop {
            tokio::time::sleep(FOUND_RETRY).await;
            let mut objections = self.verifier.objections(transport);
            objections.retain(|it| self.is_present(it));
            let connected = |node| transport.is_connected(node);
            // The catalog of a removed node may be so old that it is the only voter.
            let is_alone = objections.iter().any(|it| it.rejection == HandshakeRejection::Removed)
                && !self.verifier.other_members().into_iter().any(connected);
            if !objections.is_empty() && (is_alone || !self.is_majority(connected)) {
                return self.stop_for(objections);
            }
        }
    }

    /// Returns the reasons why other nodes reject this one, as the end of a sentence.
    fn refusals(&self, addresses: &BTreeMap<NodeId, String>, transport: &dyn Transport) -> String {
        let refusals = self.verifier.refusals().into_iter().map(|it| (it.node, it.rejection));
        let current = refusals.filter(|(by, rejection)| {
            *rejection != HandshakeRejection::NotReady && !transport.is_connected(*by)
        });
        let sentences = current.map(|(by, rejection)| match (rejection, addresses.get(&by)) {
            // The other node has a cluster, or another list of founding members; its rejection does
            // not say which.
            (HandshakeRejection::Unknown, Some(address)) => format!(
                "; node {by} refuses this node, since it is not among its members: if the cluster was \
                 founded before this node was added to --founders, start it with --join \
                 http://{address} instead; otherwise give all founding members the same --founders"
            ),
            (rejection, _) => format!("; node {by} refuses this node: {rejection}"),
        });
        sentences.collect()
    }

    /// Sends the bootstrap record to every other founding member, until each has stored it.
    ///
    /// # Errors
    ///
    /// See [`BootstrapError`].
    #[boxed]
    pub async fn distribute(
        &self,
        record: &BootstrapRecord,
        transport: &dyn PeerPool,
    ) -> Result<(), BootstrapError> {
        let node = self.verifier.identity().node;
        let mut missing: Vec<NodeId> =
            record.members.iter().map(|m| m.node).filter(|other| *other != node).collect();
        loop {
            let mut remaining = Vec::new();
            for other in missing {
                let call =
                    BOOTSTRAP.call_at_any_distance(transport, other, record, FOUND_CALL_TIMEOUT);
                if let Err(error) = call.await {
                    let text = format!(
                        "it waits until node {other} has stored the bootstrap record: {error}"
                    );
                    if self.env.tasks.progress().set(text) {
                        tracing::info!(
                            node = %other,
                            %error,
                            "cannot send the bootstrap record to a founding member, retrying"
                        );
                    }
                    remaining.push(other);
                }
            }
            if remaining.is_empty() {
                return Ok(());
            }
            self.stop_for(self.verifier.objections(transport))?;
            missing = remaining;
            tokio::select! {
                () = tokio::time::sleep(FOUND_RETRY) => {}
                () = self.env.tasks.stopping() => return Err(BootstrapError::Stopping),
            }
        }
    }

    /// Asks for the present members, since the voters that this node knows may have left while it was away.
    /// The nodes that have joined since are asked too: all that it knows may have left.
    async fn ask_all_for_members(&self, transport: &dyn PeerPool) {
        let mut peers = self.verifier.other_members();
        peers.extend(self.verifier.later_members());
        transport.set_peers(&peers);
        self.ask_for_members(transport, peers).await;
        transport
            .set_peers(&[self.verifier.other_members(), self.verifier.later_members()].concat());
    }

    /// Learns the present members from those of these nodes that are connected.
    #[boxed]
    pub async fn ask_for_members(&self, transport: &dyn PeerPool, nodes: Vec<NodeId>) {
        for node in nodes.into_iter().filter(|node| transport.is_connected(*node)) {
            if let Some(members) = member_list::ask(transport, node).await {
                self.verifier.learn_members(members);
            }
        }
    }
}
