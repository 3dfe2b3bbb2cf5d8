//! Why a proposal or a read can fail, and with which outcome.

use tetrarch_model::NodeId;

/// Why a command was not acknowledged. Only `Unknown` may have been applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node has no replica of the group.
    #[error("this node has no replica of the group")]
    NotHere,
    /// Another node leads the group, or none does.
    #[error("this node does not lead the group")]
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// The group's queue is full.
    #[error("too many proposals wait for the group")]
    Overloaded,
    /// The disk of the leader has no space for the command, or those of too many followers.
    #[error("a disk of the group has no room: `tetrarch cluster status` shows what uses it")]
    DiskFull,
    /// The command does not fit into an entry of the log.
    #[error(
        "the command has {bytes} bytes, and at most {max} fit into the log; send less at a time"
    )]
    TooLarge {
        /// Its length.
        bytes: usize,
        /// The limit.
        max: usize,
    },
    /// A node of an older release could not read the command.
    #[error("{}", tetrarch_placement::not_finalized(*min_format))]
    NotFinalized {
        /// The format of the catalog that the command needs.
        min_format: u64,
    },
    /// The deadline passed before the command was submitted to the group.
    #[error("the deadline passed while the command waited in the queue")]
    TimedOut,
    /// The command was submitted and no reply arrived: it may or may not be applied.
    #[error("submitted to the group, then {reason}")]
    Unknown {
        /// What happened.
        reason: String,
    },
    /// The group has stopped on this node.
    #[error("{reason}")]
    Stopped {
        /// The reason.
        reason: String,
    },
}

impl ProposeError {
    /// Returns whether the command may have been applied.
    pub fn is_unknown(&self) -> bool {
        matches!(self, Self::Unknown { .. })
    }
}

/// Why a linearizable read failed. Reads change nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This node has no replica of the group.
    #[error("this node has no replica of the group")]
    NotHere,
    /// Another node leads the group, or none does.
    #[error("this node does not lead the group")]
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// No quorum confirmed the leader in time.
    #[error("no quorum confirmed the leader in time")]
    TimedOut,
    /// Too many reads wait.
    #[error("too many reads wait")]
    Overloaded,
    /// The group has stopped on this node.
    #[error("{reason}")]
    Stopped {
        /// The reason.
        reason: String,
    },
}
