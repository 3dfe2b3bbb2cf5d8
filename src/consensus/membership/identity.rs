//! The identity of a data directory: the file `identity`, which every restart keeps.
//!
//! Why it exists: votes and log entries belong to a data directory, not to a host name. A node
//! whose directory was emptied must not take part under its old identity, so each directory gets a
//! random incarnation when it is created, and the cluster knows each node by its id and its
//! incarnation.
//!
//! Promises: the file is written durably before anything relies on it. Relies on: `checked_file`.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::checked_file;
use super::refusal_code::RefusalCode;
use crate::raft::codec;
use tetrarch_model::{ClusterId, Incarnation, NodeId};
use tetrarch_runtime::Rng;
use tetrarch_runtime::own_files::FileKind;
use tetrarch_storage::{Disk, StorageError};

const FILE: &str = "identity";

/// A member in the bootstrap record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundingMember {
    /// The node.
    pub node: NodeId,
    /// Its advertised `host:port`.
    pub address: String,
    /// The incarnation of its data directory.
    pub incarnation: Incarnation,
}

/// The bootstrap record: what the founding members agree on once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapRecord {
    /// The id of the cluster.
    pub cluster: ClusterId,
    /// The members known when this node joined, in the order of their ids.
    pub members: Vec<FoundingMember>,
    /// Data groups.
    pub groups: u64,
    /// Requested replicas per group; 0 for a node that joined later.
    pub replicas: u64,
}

impl BootstrapRecord {
    /// Returns whether this is the record of a founding member, from which groups are initialized.
    pub fn is_founders(&self) -> bool {
        self.replicas > 0
    }
}

/// The identity of a data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node's id.
    pub node: NodeId,
    /// The random number of this directory.
    pub incarnation: Incarnation,
    /// `None` until the cluster is bootstrapped or joined.
    pub bootstrap_record: Option<BootstrapRecord>,
    /// Why this directory may not be used. The refusal of a peer has a [`RefusalCode`].
    pub rejection: Option<String>,
}

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The directory belongs to another node.
    #[error(
        "the data directory belongs to node {found}, but this node was started as {asked}: give the \
         directory of node {asked}, or start with --node {found}"
    )]
    OtherNode {
        /// The node id in the file.
        found: NodeId,
        /// The node id in the settings.
        asked: NodeId,
    },
    /// A peer has refused the directory, or it is incomplete.
    #[error(
        "this data directory was refused before and stays refused: {reason}{}",
        RefusalCode::of(reason).map_or("", RefusalCode::advice)
    )]
    Barred {
        /// The reason that the peer gave.
        reason: String,
    },
    /// The file cannot be decoded.
    #[error(
        "the file `{FILE}` in the data directory is damaged: {0}; restore it or replace the node"
    )]
    Damaged(codec::CodecError),
    /// The disk failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl Identity {
    /// Reads the identity of the directory, or creates a new one in an empty directory.
    ///
    /// # Errors
    ///
    /// When the directory belongs to another node, or cannot be read or written.
    pub fn open(disk: &dyn Disk, node: NodeId, rng: &Rng) -> Result<Self, IdentityError> {
        if let Some(found) = Self::read(disk)? {
            found.check_not_refused()?;
            found.check_node(node)?;
            return Ok(found);
        }
        Ok(Self::create(disk, node, rng)?)
    }

    /// Gives a directory without votes and entries a new identity, in place of any that it has.
    ///
    /// # Errors
    ///
    /// When the disk fails.
    pub fn create(disk: &dyn Disk, node: NodeId, rng: &Rng) -> Result<Self, StorageError> {
        let incarnation = Incarnation(rng.next());
        let identity = Self { node, incarnation, bootstrap_record: None, rejection: None };
        identity.save(disk)?;
        Ok(identity)
    }

    /// Checks that the directory belongs to this node.
    ///
    /// # Errors
    ///
    /// When it belongs to another one.
    pub fn check_node(&self, asked: NodeId) -> Result<(), IdentityError> {
        if self.node == asked {
            Ok(())
        } else {
            Err(IdentityError::OtherNode { found: self.node, asked })
        }
    }

    /// Checks that the directory may be used.
    ///
    /// # Errors
    ///
    /// When a peer has refused it, or it is incomplete.
    pub fn check_not_refused(&self) -> Result<(), IdentityError> {
        match &self.rejection {
            Some(reason) => Err(IdentityError::Barred { reason: reason.clone() }),
            None => Ok(()),
        }
    }

    fn refusal_code(&self) -> Option<RefusalCode> {
        self.rejection.as_deref().and_then(RefusalCode::of)
    }

    /// Forgets that a peer has refused the directory; returns whether one has.
    pub fn readmit(&mut self) -> bool {
        let was_refused = self.refusal_code().is_some();
        if was_refused {
            self.rejection = None;
        }
        was_refused
    }

    /// Returns whether the directory has never been in a cluster, so that it may join one under any id.
    pub fn is_unused(&self) -> bool {
        let may_join =
            self.rejection.is_none() || self.refusal_code() == Some(RefusalCode::ClusterExists);
        self.bootstrap_record.is_none() && may_join
    }

    /// Returns whether the node has created its cluster without other nodes.
    pub fn has_founded_alone(&self) -> bool {
        self.bootstrap_record.as_ref().is_some_and(|record| {
            record.is_founders() && matches!(&*record.members, [only] if only.node == self.node)
        })
    }

    /// Reads the identity of a directory; `None` if it has none yet.
    ///
    /// # Errors
    ///
    /// When the file cannot be read or decoded.
    pub fn read(disk: &dyn Disk) -> Result<Option<Self>, IdentityError> {
        let Some(bytes) = checked_file::read(disk, FILE)? else { return Ok(None) };
        checked_file::decode(FILE, &bytes).map(Some).map_err(IdentityError::Damaged)
    }

    /// Checks that the first identity of a directory would overwrite no file of another program.
    ///
    /// # Errors
    ///
    /// When its temporary name has a file that no interrupted write has left.
    pub fn check_temporary_file(root: &Path) -> io::Result<()> {
        // The version follows a checksum of four bytes. A power cut may leave zeros.
        let has_mark = |head: &str| head.chars().take(5).any(|c| c <= char::from(codec::VERSION));
        FileKind { name: "an identity", has_mark }.check(&root.join(format!("{FILE}.new")))
    }

    /// Writes the identity durably.
    ///
    /// # Errors
    ///
    /// When the disk fails; nothing may rely on the new identity then.
    pub fn save(&self, disk: &dyn Disk) -> Result<(), StorageError> {
        checked_file::write(disk, FILE, self)
    }
}
