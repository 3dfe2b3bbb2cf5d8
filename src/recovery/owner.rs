//! Reads to which node a data directory belongs, without opening its data.

use std::collections::BTreeSet;
use std::path::Path;

use super::RecoveryError;
use tetrarch_consensus::membership::identity::Identity;
use tetrarch_model::NodeId;
use tetrarch_storage::Disk;
use tetrarch_storage::disk::OfflineDisk;

/// The node of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirectoryOwner {
    /// The node's id.
    pub node: NodeId,
    /// How the node entered its cluster; `None` if it has not entered one yet.
    pub origin: Option<Origin>,
}

/// How a node entered its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// It created the cluster without other nodes.
    Alone,
    /// It created the cluster with other nodes, or joined it.
    WithOthers,
}

impl DirectoryOwner {
    /// Reads the owner of a directory, which a running node may be using; `None` if the directory is
    /// missing or belongs to no node yet.
    ///
    /// # Errors
    ///
    /// When the directory has the data of a node that cannot be identified.
    pub fn read(root: &Path) -> Result<Option<Self>, RecoveryError> {
        let disk = OfflineDisk::new(root, BTreeSet::new(), None);
        let Some(identity) = Identity::read(&disk)? else {
            let has_log = disk.exists(Path::new("log"));
            if has_log
                .map_err(|source| RecoveryError::Directory { path: root.to_owned(), source })?
            {
                let reason = "it has a log, but its file `identity` is missing".to_owned();
                return Err(RecoveryError::Unusable { path: root.to_owned(), reason });
            }
            return Ok(None);
        };
        let origin = if identity.has_founded_alone() { Origin::Alone } else { Origin::WithOthers };
        let origin = identity.bootstrap_record.is_some().then_some(origin);
        Ok(Some(Self { node: identity.node, origin }))
    }
}
