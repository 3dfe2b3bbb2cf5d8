//! The messages between nodes about quiesced groups.
//!
//! Promises: a message names for each group everything that two replicas must have in common before
//! the follower relies on the leader: the leader with its vote, and the last entry, which both have
//! applied.

use serde::{Deserialize, Serialize};

use tetrarch_model::{GroupId, NodeId};

/// A leader with its term, or a vote for one; ordered as openraft orders them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LeaderTerm {
    /// The term.
    pub term: u64,
    /// The leader or candidate.
    pub node: NodeId,
}

/// The position of an entry in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryId {
    /// The leader that wrote the entry.
    pub leader_term: LeaderTerm,
    /// Its index.
    pub index: u64,
}

/// The leader's state of one quiesced group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuiescedGroup {
    /// The group.
    pub group: GroupId,
    /// The leader, which is on the sending node.
    pub leader_term: LeaderTerm,
    /// The last entry of the log, committed and applied.
    pub last: EntryId,
}

/// A quiesce heartbeat: all quiesced groups that one node leads and that have a replica on the
/// receiving node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuiesceHeartbeat {
    /// A random number of the sending process: a different number means that it has restarted.
    pub run: u64,
    /// The groups, in order.
    pub groups: Vec<QuiescedGroup>,
}
