//! Why a directory cannot be read or recovered.

use std::io;
use std::path::PathBuf;

use tetrarch_consensus::membership::identity::IdentityError;
use tetrarch_consensus::raft::offline::OfflineError;
use tetrarch_eventual::ReadError;
use tetrarch_model::NodeId;
use tetrarch_storage::StorageError;

/// Why a directory cannot be read or recovered. Nothing was changed, except after `Write`.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// A running node uses the directory.
    #[error("{}: a running process uses this directory; stop that node first", .0.display())]
    InUse(PathBuf),
    /// The directory cannot be opened.
    #[error("{}: cannot open the directory", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The directory is not that of a node.
    #[error("{}: this is not the data directory of a node: it has no `identity` and no `log`", .0.display())]
    NotANode(PathBuf),
    /// The file `identity` is damaged, or the node never was part of a cluster.
    #[error("{}: it cannot be recovered from: {reason}", path.display())]
    Unusable {
        /// The directory.
        path: PathBuf,
        /// Why.
        reason: String,
    },
    /// The directories belong to different clusters.
    #[error("{} and {} belong to different clusters; name only directories of one cluster", .0.display(), .1.display())]
    OtherCluster(PathBuf, PathBuf),
    /// The directories belong to two continuations of one cluster.
    #[error(
        "{} and {} belong to different histories of one cluster, as after a copy or a rollback of disks, and their \
         mix would be a state that never existed; recover each history into a cluster of its own",
        .0.display(), .1.display()
    )]
    Forked(PathBuf, PathBuf),
    /// Two directories belong to the same node.
    #[error("{} and {} both belong to node {node}; name only the newer one", one.display(), other.display())]
    SameNode {
        /// The node.
        node: NodeId,
        /// One directory.
        one: PathBuf,
        /// The other one.
        other: PathBuf,
    },
    /// A directory is named twice.
    #[error("{}: this directory is named twice", .0.display())]
    Twice(PathBuf),
    /// The new directory would be in an old one, which must not change.
    #[error("{}: the new directory must not be in an old one, which is only read", .0.display())]
    Inside(PathBuf),
    /// No directory has a usable replica of the catalog.
    #[error(
        "no directory has a readable replica of group 0, which has the namespaces and users: without \
         it nothing can be recovered; `tetrarch inspect` prints the keys that are readable"
    )]
    NoCatalog,
    /// The new directory has files.
    #[error("{}: the directory is not empty; choose a new one for --data-dir", .0.display())]
    NotEmpty(PathBuf),
    /// There is no such namespace.
    #[error("there is no namespace {0:?} in this directory")]
    UnknownNamespace(String),
    /// Only eventual namespaces have export files.
    #[error(
        "cannot export namespace {0}: it is not eventual; --json instead of --export prints its keys for `tetrarch kv import`"
    )]
    NoExport(String),
    /// The directory has no replica of the group.
    #[error(
        "there is no replica of group {0} in this directory: `tetrarch inspect` without --group lists them"
    )]
    UnknownGroup(u64),
    /// The catalog contradicts itself.
    #[error("the catalog contradicts itself: {0}")]
    Catalog(String),
    /// The cluster was recovered too often.
    #[error(
        "this cluster was recovered too often: make a backup and restore it into a new cluster"
    )]
    TooOften,
    /// A replica cannot be read.
    #[error("group {group}: cannot read the replica")]
    Replica {
        /// The group.
        group: u64,
        /// The cause.
        #[source]
        source: OfflineError,
    },
    /// An eventual namespace cannot be read.
    #[error("namespace {namespace}: {source}")]
    Shard {
        /// The namespace.
        namespace: String,
        /// The cause.
        source: ReadError,
    },
    /// The new directory cannot be written. It is incomplete, and every node refuses it.
    #[error("{}: cannot write the new directory; run the same command again", path.display())]
    Write {
        /// The new directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: StorageError,
    },
    /// A file cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The identity cannot be read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}
