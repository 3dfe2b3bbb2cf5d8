//! The first messages on a connection, in which both nodes identify themselves, and the rules for
//! admission.
//!
//! A node whose data directory was wiped, or restored from an old copy, has lost votes and log
//! entries, and must not continue under its old id. So both ends of every connection identify
//! themselves first, and each may reject the other.
//!
//! Promises: nothing but a `Hello` or a `HandshakeRejection` is exchanged before both ends have
//! admitted each other. Relies on a `HandshakePolicy` from the modules above, which know the
//! catalog.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use tetrarch_model::{ClusterId, Incarnation, NodeId};

/// The protocol version of this release.
pub const PROTOCOL: u16 = 2;

/// The version byte before the encoded `Hello` or `HandshakeRejection`.
const FORMAT: u8 = 1;

/// The identity of a node, and how much of its log it has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Protocol version, [`PROTOCOL`] for this release.
    pub protocol: u16,
    /// The cluster's id, once the node knows it.
    pub cluster: Option<ClusterId>,
    /// The node's id.
    pub node: NodeId,
    /// The id of its data directory.
    pub incarnation: Incarnation,
    /// The address under which others reach it, `host:port`.
    pub address: String,
    /// The last durable log batch that it found at startup.
    pub recovered_lsn: u64,
    /// The last durable log batch at present.
    pub flushed_lsn: u64,
    /// The node that the sender wants to reach; `None` in a reply. Addresses may pass to another
    /// node, and a connection meant for one node must not replace a good connection of another.
    pub wanted: Option<NodeId>,
    /// A random number of this process: the hellos of one run may arrive in another order than they
    /// were sent.
    pub process_id: u64,
    /// It follows the other fields. Releases up to 0.4.0 send none, and must connect to be told of the upgrade.
    #[serde(skip)]
    pub lineage: NodeLineage,
}

/// What tells a data directory from a copy of it that has gone its own way.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLineage {
    /// The earlier processes of the directory, oldest first, each with the last batch that it found at its start.
    pub starts: Vec<FlushedBatch>,
    /// The newest batch that the sender knows of each other node's directory, with the process that wrote it.
    pub seen: BTreeMap<NodeId, (Incarnation, FlushedBatch)>,
}

/// A connection holds this until it ends, so that the policy knows which processes are connected.
pub type Admission = Arc<()>;

/// What to do about a refused directory.
pub const REPLACE_OR_RECOVER: &str = "If the other nodes have a quorum, start a node with a new id and a new, empty \
    --data-dir (`tetrarch serve --node NEW --data-dir DIR --join URL`, or `tetrarch init --add`), then run \
    `tetrarch cluster replace OLD --with NEW`. If no quorum is left, as after disk snapshots of different times, stop \
    all nodes and run `tetrarch recover --from DIR_1 --from DIR_2 --from DIR_3 --data-dir NEW_DIR` with each \
    directory that has data";

/// A durable log batch of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FlushedBatch {
    /// The process that has reported it.
    pub process_id: u64,
    /// Its number.
    pub lsn: u64,
}

/// Why a node was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum HandshakeRejection {
    /// It belongs to another cluster.
    #[error(
        "this is cluster {ours}, the node belongs to {theirs}: check the address that it was given"
    )]
    WrongCluster {
        /// The cluster of the node that rejects.
        ours: ClusterId,
        /// The cluster of the rejected node.
        theirs: ClusterId,
    },
    /// Its id is known with another data directory: the old directory is gone, and the node's votes
    /// with it.
    #[error(
        "the node's data directory is not the one that the cluster knows (known {known}, found \
         {found}): check first that its volume is mounted and --data-dir is right. Otherwise the directory is \
         lost. {REPLACE_OR_RECOVER}"
    )]
    UnknownDirectory {
        /// The data directory that the cluster knows.
        known: Incarnation,
        /// The present data directory of the node.
        found: Incarnation,
    },
    /// Its data directory is an old copy: it lacks data that the node had made durable.
    #[error(
        "the node's data directory is an old copy (the node has written batch {seen_lsn} in another one; this one \
         ends at {found_lsn}). If it is a clone, give it a cluster id of its own with `tetrarch recover`. \
         {REPLACE_OR_RECOVER}. \
         Keep the directory until you have saved the eventual writes that only it has: for each eventual \
         namespace, run `tetrarch inspect OLD_DIR --ns NAME --export FILE` and `tetrarch ns import NAME FILE`"
    )]
    RolledBack {
        /// The newest durable batch that the node has reported before.
        seen_lsn: u64,
        /// The newest durable batch that it had at startup.
        found_lsn: u64,
    },
    /// It was removed from the cluster.
    #[error(
        "the node was removed from the cluster: start it with an empty directory under a new id"
    )]
    Removed,
    /// The two nodes use different protocol versions.
    #[error("protocol version {theirs} is not supported, only {ours}: upgrade the older node")]
    Version {
        /// The protocol version of the node that rejects.
        ours: u16,
        /// The protocol version of the rejected node.
        theirs: u16,
    },
    /// The catalog does not contain it.
    #[error("the cluster does not know this node: start it with an address of a member to join")]
    Unknown,
    /// Another node than the wanted one answers at this address.
    #[error("this is node {ours}, not node {wanted}: its address is out of date")]
    WrongNode {
        /// The node that answers.
        ours: NodeId,
        /// The node that was wanted.
        wanted: NodeId,
    },
    /// The node that rejects is still starting, and cannot verify others yet.
    #[error("the node is still starting: it will be tried again")]
    NotReady,
    /// Another process with its id is connected.
    #[error("another process with this node's id is still connected: stop the one that is a copy")]
    Duplicate,
    /// The two nodes have worked with different copies of a node.
    #[error(
        "the two nodes belong to different copies of the cluster, in which node {0} has written different \
         logs: stop the nodes of one copy"
    )]
    Diverged(NodeId),
    /// The node that rejects lacks a batch of its own that the other one has seen.
    #[error("the node that answers runs from an old copy of its data directory")]
    Outdated {
        /// The batch.
        seen_lsn: u64,
        /// The newest durable batch that it had at startup.
        found_lsn: u64,
    },
}

/// Decides which nodes may connect to each other.
pub trait HandshakePolicy: Send + Sync {
    /// Returns the present identity of this node.
    fn hello(&self) -> Hello;

    /// Decides whether a peer may take part. Called at both ends of every connection.
    fn admit(&self, theirs: &Hello) -> Result<Admission, HandshakeRejection>;

    /// Decides the same for a peer that could prove which node it is, and did not. What it says must
    /// not affect other peers.
    fn admit_unproven(&self, theirs: &Hello) -> Result<Admission, HandshakeRejection> {
        self.admit(theirs)
    }

    /// Returns the newest log batch that a node has reported.
    fn last_flushed(&self, _node: NodeId) -> Option<FlushedBatch> {
        None
    }

    /// Decides about the reply to this node's hello. `before` is what [`Self::last_flushed`] returned before that
    /// was sent, so the reply must not be older.
    fn admit_reply(
        &self,
        theirs: &Hello,
        _before: Option<FlushedBatch>,
    ) -> Result<Admission, HandshakeRejection> {
        self.admit(theirs)
    }

    /// Reports that a peer has rejected this node. Called after every such attempt, unless the peer
    /// could prove which node it is, and did not.
    fn refused(&self, by: NodeId, rejection: &HandshakeRejection);

    /// Returns the address of a node, `host:port`; `None` if it is not known.
    fn address(&self, node: NodeId) -> Option<String>;
}

tetrarch_runtime::debug_as_name!(HandshakePolicy);

/// Why bytes are neither a `Hello` nor a `HandshakeRejection` of a known version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// There are no bytes.
    #[error("the message is empty")]
    Empty,
    /// Another format version.
    #[error("unknown handshake format {0}")]
    Format(u8),
    /// The bytes cannot be decoded.
    #[error("the message ends too early, or has an invalid value")]
    Malformed,
}

impl Hello {
    /// Returns the bytes for the wire.
    pub fn encode(&self) -> Bytes {
        encode(&(self, &self.lineage))
    }

    /// Decodes the bytes from a peer.
    pub fn decode(bytes: &[u8]) -> Result<Self, HelloError> {
        let (hello, rest) = decode(bytes)?;
        if rest.is_empty() {
            return Ok(hello);
        }
        let lineage = postcard::from_bytes(rest).map_err(|_why| HelloError::Malformed)?;
        Ok(Self { lineage, ..hello })
    }
}

impl HandshakeRejection {
    /// Returns the bytes for the wire.
    pub fn encode(&self) -> Bytes {
        encode(self)
    }

    /// Decodes the bytes from a peer.
    pub fn decode(bytes: &[u8]) -> Result<Self, HelloError> {
        Ok(decode(bytes)?.0)
    }
}

fn encode<T: Serialize>(value: &T) -> Bytes {
    let bytes = postcard::serialize_with_flavor(value, vec![FORMAT])
        .expect("plain numbers and strings always encode, and a vector always grows");
    Bytes::from(bytes)
}

fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, &'a [u8]), HelloError> {
    match bytes.split_first() {
        Some((&FORMAT, rest)) => {
            postcard::take_from_bytes(rest).map_err(|_why| HelloError::Malformed)
        }
        Some((&format, _)) => Err(HelloError::Format(format)),
        None => Err(HelloError::Empty),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hello_and_rejection_round_trip() {
        let hello = Hello {
            protocol: PROTOCOL,
            cluster: Some(ClusterId(9)),
            node: NodeId(3),
            incarnation: Incarnation(77),
            address: "localhost:7103".to_owned(),
            recovered_lsn: 4,
            flushed_lsn: 900,
            process_id: 9,
            wanted: None,
            lineage: NodeLineage { starts: vec![FlushedBatch::default()], seen: BTreeMap::new() },
        };
        assert_eq!(Hello::decode(&hello.encode()).unwrap(), hello);
        let released = Hello { lineage: NodeLineage::default(), ..hello.clone() };
        assert_eq!(Hello::decode(&encode(&hello)).unwrap(), released);
        assert_eq!(postcard::from_bytes(&hello.encode()[1..]), Ok(released));
        let rejection = HandshakeRejection::RolledBack { seen_lsn: 9, found_lsn: 4 };
        assert_eq!(HandshakeRejection::decode(&rejection.encode()).unwrap(), rejection);
        assert!(rejection.to_string().contains("cluster replace"));
    }

    #[test]
    fn unknown_format_is_reported() {
        assert_eq!(Hello::decode(&[]).unwrap_err(), HelloError::Empty);
        assert_eq!(Hello::decode(&[7, 1, 2]).unwrap_err(), HelloError::Format(7));
        assert_eq!(Hello::decode(&[FORMAT, 1]).unwrap_err(), HelloError::Malformed);
    }
}
