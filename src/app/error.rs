//! Why a node could not start or had to stop. Each message says what to do, where an operator can
//! do something.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use tetrarch_consensus::membership::bootstrap::BootstrapError;
use tetrarch_consensus::membership::identity::IdentityError;
use tetrarch_consensus::raft::groups::OpenError;
use tetrarch_peer::{HandshakeRejection, SecretError};
use tetrarch_storage::StorageError;
use tetrarch_tls::TlsError;

/// Why a node ended.
#[derive(Debug, thiserror::Error)]
pub enum AppError {
    /// The address is in use, or does not belong to this machine.
    #[error(
        "cannot listen on {address}: is another process using it, or is the port privileged? choose another --listen"
    )]
    Bind {
        /// The address in the settings.
        address: SocketAddr,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The node listens on all addresses, and neither a setting nor its directory names one.
    #[error(
        "`advertise` is required, since other nodes cannot connect to {listen} and the node has not \
         run in its cluster yet: give --advertise HOST:PORT with an address that they can reach"
    )]
    NoAddress {
        /// The address in the settings.
        listen: SocketAddr,
    },
    /// No connection can be made from the address.
    #[error("cannot connect from {address}: give --peer-source an address of this machine")]
    PeerSource {
        /// The address in the settings.
        address: IpAddr,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The node's certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The token in a file cannot be used.
    #[error("cannot use the token in {file} ({setting}): {reason}")]
    Token {
        /// The setting that names the file.
        setting: &'static str,
        /// The file.
        file: String,
        /// Why.
        reason: String,
    },
    /// The audit log cannot be written.
    #[error(
        "cannot write the audit log {file}; give a file in a directory that the node may write"
    )]
    AuditLog {
        /// The file.
        file: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The cluster secret cannot be used.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// The operating system delivers no signals to the process.
    #[error("cannot install the signal handlers")]
    Signals {
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The data directory cannot be used.
    #[error("cannot use the data directory {path}")]
    Directory {
        /// The directory.
        path: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A file of the node belongs to another user.
    #[error(
        "this user may not use {path}, for example because the node once ran as root: run `sudo chown -R {user} {root}`"
    )]
    Owner {
        /// The file.
        path: PathBuf,
        /// The data directory.
        root: PathBuf,
        /// The id of this user.
        user: u32,
    },
    /// The data directory belongs to another node, or is damaged.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The log or the state cannot be opened or closed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The node may not take part in the cluster.
    #[error(transparent)]
    Founding(#[from] BootstrapError),
    /// A group cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The member that received the join request did not add the node.
    #[error("cannot join through {endpoint}: {reason}")]
    Join {
        /// The members that received the join request.
        endpoint: String,
        /// The reason that the member gave.
        reason: String,
    },
    /// The settings name other nodes, and the data directory is a cluster of its own.
    #[error(
        "`{setting}` names other nodes, but the data directory {path} is a cluster of its own that may \
         have data ({reason}), and two clusters cannot be merged. To keep this cluster, remove \
         `{setting}`; other nodes can then join this one. To enter the other cluster, first start \
         without `{setting}` and save what you need (`tetrarch backup create`), then empty the \
         directory and start with `{setting}` and `node`"
    )]
    OwnCluster {
        /// The setting.
        setting: &'static str,
        /// The directory.
        path: String,
        /// Why the node does not give it up.
        reason: String,
    },
    /// A file is damaged, and no other node can supply it.
    #[error(
        "{reason}; replace the node, or if it has the only copy, see `tetrarch recover`. \
         `tetrarch inspect --ns NAME --export FILE` saves eventual writes that it has not sent"
    )]
    Damaged {
        /// The file, the offset and what is wrong.
        reason: String,
    },
    /// The directory has data, and nothing that says whose they are.
    #[error(
        "{path} is missing, although the directory has data: put the file back, or replace the node. \
         `tetrarch inspect` reads the data; to start without them, empty the directory"
    )]
    IdentityMissing {
        /// The file.
        path: String,
    },
    /// The log that the node has written is not there.
    #[error(
        "{path} has no log, although this node has written one: mount its disk. If the log is lost, \
         replace the node, or restore a backup into a new cluster"
    )]
    LogMissing {
        /// The directory of the log.
        path: String,
    },
    /// An invariant was violated; restart the node once the cause is gone.
    #[error("the node had to stop: {reason}")]
    Failed {
        /// The first failure.
        reason: String,
    },
}

impl AppError {
    /// Returns whether the cluster refuses the node's data directory, so that every start ends the same way.
    pub fn is_rejection(&self) -> bool {
        matches!(
            self,
            Self::Identity(IdentityError::Barred { .. })
                | Self::Founding(
                    BootstrapError::ClusterExists { .. }
                        | BootstrapError::Rejected {
                            rejection: HandshakeRejection::Removed
                                | HandshakeRejection::UnknownDirectory { .. }
                                | HandshakeRejection::RolledBack { .. },
                            ..
                        }
                )
        )
    }
}
