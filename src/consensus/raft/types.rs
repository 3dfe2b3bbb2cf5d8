//! The only file that names openraft's generic types.
//!
//! Why it exists: openraft's generics change between releases; such a change
//! should touch only this file. All other files of this package use these names.
//!
//! Relies on: `wire`, which alone gives these types bytes.

use std::fmt;

use bytes::Bytes;
use openraft::impls::leader_id_adv;

use crate::follower_commit::Ticket;
use tetrarch_storage::checkpoint::Checkpoint;

/// A command as stored in the log: bytes that only `model` and `placement` can decode. The ticket of a forwarded
/// one goes only as far as the leader's log store.
#[derive(Clone, PartialEq, Eq)]
pub struct CommandBytes(pub Bytes, pub Option<Ticket>);

impl From<Bytes> for CommandBytes {
    fn from(command: Bytes) -> Self {
        Self(command, None)
    }
}

impl fmt::Debug for CommandBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CommandBytes({} bytes)", self.0.len())
    }
}

impl fmt::Display for CommandBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// A reply of the state machine: bytes that only `model` and `placement` can decode.
#[derive(Clone, PartialEq, Eq)]
pub struct CommandReply(pub Bytes);

impl fmt::Debug for CommandReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CommandReply({} bytes)", self.0.len())
    }
}

openraft::declare_raft_types!(
    /// The types with which Tetrarch instantiates openraft.
    pub TypeConfig:
        D = CommandBytes,
        R = CommandReply,
        NodeId = u64,
        Node = openraft::EmptyNode,
        Term = u64,
        LeaderId = leader_id_adv::LeaderId<u64, u64>,
        AsyncRuntime = openraft_rt_tokio::TokioRuntime,
);

/// One Raft group on this node.
pub type Raft = openraft::Raft<TypeConfig, super::state_machine::StateMachine>;
/// Term and node of a leader.
pub type LeaderId = leader_id_adv::LeaderId<u64, u64>;
/// The position of an entry in the log.
pub type LogId = openraft::LogId<LeaderId>;
/// A vote, granted or committed.
pub type Vote = openraft::Vote<LeaderId>;
/// The payload of an entry.
pub type EntryPayload = openraft::EntryPayload<CommandBytes, Membership>;
/// An entry of the log.
pub type Entry = openraft::Entry<LeaderId, EntryPayload>;
/// Voters and learners.
pub type Membership = openraft::Membership<u64, openraft::EmptyNode>;
/// Voters and learners with the entry that set them.
pub type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
/// A checkpoint as an openraft snapshot.
pub type Snapshot = openraft::Snapshot<LeaderId, Membership, Checkpoint>;
/// The metadata of a checkpoint, without the rows.
pub type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;
/// A request to append entries.
pub type AppendRequest = openraft::raft::AppendEntriesRequest<TypeConfig>;
/// The reply to an append request: its last entry, if the follower has flushed that.
pub type AppendResponse = openraft::raft::AppendResult<TypeConfig>;
/// Why a follower has refused an append request.
pub type AppendError = openraft::raft::AppendError<TypeConfig>;
/// A request for a vote.
pub type VoteRequest = openraft::raft::VoteRequest<TypeConfig>;
/// The reply to a vote request.
pub type VoteResponse = openraft::raft::VoteResponse<TypeConfig>;
/// A request to take over leadership.
pub type TransferRequest = openraft::raft::TransferLeaderRequest<TypeConfig>;
/// The reply to a transfer request.
pub type TransferResponse = openraft::raft::TransferLeaderResponse<TypeConfig>;
/// Why the successor has refused a transfer request.
pub type TransferError = openraft::raft::TransferLeaderError<TypeConfig>;
/// The reply to a snapshot.
pub type SnapshotResponse = openraft::raft::SnapshotResponse<TypeConfig>;
/// A failed call to another node.
pub type RpcError = openraft::errors::RPCError<TypeConfig>;
/// The group's task has stopped.
pub type Fatal = openraft::errors::Fatal<TypeConfig>;
/// A group cannot start.
pub type StartError = openraft::errors::RaftError<TypeConfig, openraft::ConfigError>;
/// An instant of tokio's clock, which openraft's timers use.
pub type Instant = openraft::type_config::alias::InstantOf<TypeConfig>;
/// Metrics of a group.
pub type RaftMetrics = openraft::RaftMetrics<TypeConfig>;
