//! The messages with which one node forwards a request to another, and the responses.
//!
//! Promises: a response states precisely whether the request was executed: it is a `GroupResponse`,
//! or a `ForwardError`, of which only `Unknown` leaves the outcome open. Key, command and row are
//! slices of the received bytes. Relies on [`codec`] for version byte, header and raw tail. New
//! variants go to the end.

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::leaders::RemoteAttempt;
use super::shortcut::Shortcut;
use crate::Coordinator;
use crate::etcd::replica::{EtcdAnswer, EtcdRead};
use crate::limits::{FORWARD_MARGIN, READ_INDEX_WAIT_MAX};
use crate::metrics::{ForwardOutcome, ServiceMetrics};
use crate::rpc_channels::FORWARD;
use crate::strict_deadline::ProcessTime;
use tetrarch_consensus::FollowerVote;
use tetrarch_model::codec::{self, CodecError};
use tetrarch_model::transaction::{Settle, TxnId};
use tetrarch_model::{GroupId, LeaseId, NodeId, Slot};
use tetrarch_peer::{Encoded, PeerError};

/// A request that a replica executes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GroupRequest {
    /// Proposes an encoded command. Only the leader can.
    Propose(Bytes),
    /// Reads a row.
    Read(RowRead),
    /// Returns the index that a linearizable read must reflect. Only the leader can.
    ReadIndex,
    /// Waits until an entry of a lock queue is at its head or gone, then reads the row of the lock.
    /// Every replica can.
    LockWait(LockWaitRequest),
    /// Reads the row of a lease after a barrier, with the approximate remaining time. Only the
    /// leader can.
    Lease(LeaseId),
    /// Asks a node whether it still coordinates a transaction across groups.
    IsCoordinated(TxnId),
    /// As `ReadIndex`, with the vote of the follower that asks.
    ReadIndexByVote(FollowerVote),
    /// Reads a partition with the semantics of etcd.
    Etcd(Box<EtcdRead>),
    /// Reads the monotonic clock of the node.
    Clock,
    /// Proposes these commands in their order. Only the leader can.
    Settle(Vec<Settle>),
}

/// A request to read a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RowRead {
    /// The slot that the group must own.
    pub(crate) slot: Slot,
    /// The row's key.
    pub(crate) key: Bytes,
    /// The required consistency.
    pub(crate) staleness: StalenessBound,
    /// The lowest index that the row may reflect, by the session of the client.
    pub(crate) min_index: u64,
}

/// The required consistency of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StalenessBound {
    /// The current state: behind a barrier, which only the leader has.
    Linearizable,
    /// A state of at most this age, in milliseconds.
    BoundedStaleness(u64),
    /// The state of the replica, of any age.
    Stale,
}

/// A request to follow an entry of a lock queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockWaitRequest {
    /// The lock's slot.
    pub(crate) slot: Slot,
    /// The lock's row key.
    pub(crate) key: Bytes,
    /// The token of the queue entry.
    pub(crate) token: u64,
    /// The index of the log entry that created the queue entry: an older state does not contain it.
    pub(crate) min_index: u64,
}

impl GroupRequest {
    /// Returns whether executing the request twice, or not knowing whether it was executed, does
    /// harm.
    pub(crate) const fn is_write(&self) -> bool {
        matches!(self, Self::Propose(_) | Self::Settle(_))
    }

    /// Returns whether a replica that does not lead can execute the request.
    pub(crate) const fn is_local(&self) -> bool {
        match self {
            Self::Read(row_read) => !matches!(row_read.staleness, StalenessBound::Linearizable),
            Self::LockWait(_) => true,
            Self::Etcd(read) => !read.is_linearizable,
            Self::Propose(_)
            | Self::ReadIndex
            | Self::ReadIndexByVote(_)
            | Self::Lease(_)
            | Self::IsCoordinated(_)
            | Self::Settle(_)
            | Self::Clock => false,
        }
    }
}

/// A forwarded request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Forwarded {
    pub(crate) group: GroupId,
    /// The epoch of the catalog that routed the request.
    pub(crate) epoch: u64,
    /// The time for which the client still waits.
    pub(crate) remaining: Duration,
    /// When a proposal with a strict deadline expires, by the clock of the receiver.
    pub(crate) expires: Option<ProcessTime>,
    /// Set for a proposal to a distant leader.
    pub(crate) shortcut: Option<Shortcut>,
    /// The number of times that the request was forwarded, this one included and a relay not. More
    /// than one is rejected.
    pub(crate) hops: u8,
    pub(crate) request_id: String,
    pub(crate) request: GroupRequest,
}

/// The response to an executed request.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "each variant explains its fields")]
pub enum GroupResponse {
    /// The command is applied, with this encoded reply.
    Applied { index: u64, reply: Bytes },
    /// The encoded row, the index that it reflects, its greatest possible age, and the remaining time of its TTL.
    Read { index: u64, row: Option<Bytes>, age: Option<Duration>, expires_in_ms: Option<u64> },
    /// The index that a linearizable read must reflect.
    ReadIndex { index: u64 },
    /// The encoded row of a lease, and its approximate remaining time.
    Lease { index: u64, row: Option<Bytes>, remaining: Option<Duration> },
    /// Whether the node coordinates the transaction.
    IsCoordinated(bool),
    /// What was read of a partition.
    Etcd(Box<EtcdAnswer>),
    /// The time of the node.
    Clock(ProcessTime),
    /// The encoded reply and the index of each command that is known to be applied.
    Settled(Vec<Option<(Bytes, u64)>>),
}

/// The reason why a request was not executed. All but `Unknown` are certain.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant explains its fields")]
pub enum ForwardError {
    /// This node has no replica of the group.
    NotHere,
    /// Another node leads, or none does.
    NotLeader { leader: Option<NodeId> },
    /// The group does not own the slot of the key, or rejects requests that were routed by a
    /// catalog older than this epoch.
    NotOwner { epoch: u64 },
    /// A queue is full.
    Overloaded,
    /// The deadline passed before anything was proposed, or while a read waited.
    TimedOut,
    /// The group has stopped on this node.
    Stopped { reason: String },
    /// The request cannot be decoded, was forwarded too often, or does not fit into the log.
    Malformed { reason: String },
    /// The command was proposed, and its result is unknown.
    Unknown { reason: String },
    /// An invariant of the node is violated.
    Internal { reason: String },
    /// The replica has not applied the index that the session requires.
    NotCaughtUp,
    /// The replica may be older than the staleness bound.
    TooStale,
    /// The deadline passed while a transaction across groups had locked a key.
    Locked,
    /// The disk of the leader has no room, or those of too many followers.
    DiskFull,
}

/// Describes the last rejection of a request to a group.
pub(crate) fn describe(group: GroupId, last: Option<&ForwardError>) -> String {
    match last {
        None | Some(ForwardError::NotLeader { .. }) => format!("group {group} has no known leader"),
        Some(ForwardError::NotHere) => format!("no node with a replica of group {group} was found"),
        Some(ForwardError::NotOwner { epoch }) => {
            format!("group {group} does not own the key's slot as of epoch {epoch}")
        }
        Some(ForwardError::TimedOut) => format!("group {group} did not answer in time"),
        Some(ForwardError::NotCaughtUp) => format!("no replica of group {group} has caught up"),
        Some(ForwardError::TooStale) => {
            format!("no replica of group {group} is within the staleness bound")
        }
        Some(ForwardError::Locked) => {
            format!("a key in group {group} was locked by other transactions until the deadline")
        }
        Some(ForwardError::Overloaded) => format!("group {group} is overloaded"),
        Some(ForwardError::DiskFull) => format!(
            "a disk of group {group} is full, and takes only deletions and lease renewals while its reserve lasts: \
             delete keys or enlarge the disk; `tetrarch cluster health` says whether it lacks bytes or inodes"
        ),
        Some(
            ForwardError::Stopped { reason }
            | ForwardError::Malformed { reason }
            | ForwardError::Unknown { reason }
            | ForwardError::Internal { reason },
        ) => format!("group {group}: {reason}"),
    }
}

#[derive(Serialize, Deserialize)]
struct RequestHeader {
    group: GroupId,
    epoch: u64,
    remaining_ms: u64,
    hops: u8,
    request_id: String,
    request: GroupRequestHeader,
}

#[derive(Serialize, Deserialize)]
enum GroupRequestHeader {
    Propose,
    Read { slot: Slot, staleness: StalenessBound, at_least: u64 },
    ReadIndex,
    LockWait { slot: Slot, token: u64, after: u64 },
    Lease { id: u64 },
    IsCoordinated(TxnId),
    ReadIndexByVote(FollowerVote),
    Etcd(Box<EtcdRead>),
    Clock,
    ProposeBefore(ProcessTime),
    Settle(Vec<Settle>),
    ProposeDistant(Option<ProcessTime>, Shortcut),
}

#[derive(Serialize, Deserialize)]
enum ResponseHeader {
    Proposed { index: u64 },
    Found { index: u64, age_ms: Option<u64> },
    Missing { index: u64, age_ms: Option<u64> },
    Rejected(ForwardError),
    ReadIndex { index: u64 },
    Lease { index: u64, found: bool, remaining_ms: Option<u64> },
    IsCoordinated(bool),
    Etcd(Box<EtcdAnswer>),
    Clock(ProcessTime),
    Expiring { index: u64, age_ms: Option<u64>, in_ms: u64 },
    Settled(Vec<Option<(Bytes, u64)>>),
}

const WHAT_REQUEST: &str = "forwarded request";
const WHAT_RESPONSE: &str = "response to a forwarded request";

/// Returns a duration in whole milliseconds, rounded up: a staleness bound must not shrink in
/// transit.
pub fn ceil_ms(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

impl Forwarded {
    /// Creates a request for the read index of a group.
    pub(crate) fn read_index(group: GroupId) -> Self {
        Self {
            group,
            epoch: 0,
            remaining: READ_INDEX_WAIT_MAX.saturating_sub(FORWARD_MARGIN),
            expires: None,
            shortcut: None,
            hops: 1,
            request_id: String::new(),
            request: GroupRequest::ReadIndex,
        }
    }

    /// Encodes the request, so that only its bytes are kept while it is under way.
    pub(crate) fn encoded(self) -> Encoded<Self> {
        FORWARD.encode_request(&self)
    }

    pub(crate) fn encode(&self) -> Bytes {
        let (request, tail) = self.request.split(self.expires, self.shortcut);
        let header = RequestHeader {
            group: self.group,
            epoch: self.epoch,
            // Rounded down: the receiver must give up before the client does.
            remaining_ms: u64::try_from(self.remaining.as_millis()).unwrap_or(u64::MAX),
            hops: self.hops,
            request_id: self.request_id.clone(),
            request,
        };
        codec::encode(&header, &[tail])
    }

    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let (header, tail) = codec::decode::<RequestHeader>(WHAT_REQUEST, bytes)?;
        let (expires, shortcut) = match header.request {
            GroupRequestHeader::ProposeBefore(time) => (Some(time), None),
            GroupRequestHeader::ProposeDistant(time, shortcut) => (time, Some(shortcut)),
            _ => (None, None),
        };
        Ok(Self {
            expires,
            shortcut,
            group: header.group,
            epoch: header.epoch,
            remaining: Duration::from_millis(header.remaining_ms),
            hops: header.hops,
            request_id: header.request_id,
            request: GroupRequest::join(header.request, tail)?,
        })
    }
}

impl GroupRequest {
    /// Returns the header that postcard encodes, and the raw bytes that follow it.
    fn split(
        &self,
        expires: Option<ProcessTime>,
        shortcut: Option<Shortcut>,
    ) -> (GroupRequestHeader, &[u8]) {
        match self {
            Self::Propose(command) => match (expires, shortcut) {
                (None, None) => (GroupRequestHeader::Propose, command),
                (Some(time), None) => (GroupRequestHeader::ProposeBefore(time), command),
                (time, Some(way)) => (GroupRequestHeader::ProposeDistant(time, way), command),
            },
            Self::Settle(all) => (GroupRequestHeader::Settle(all.clone()), &[]),
            Self::Clock => (GroupRequestHeader::Clock, &[]),
            Self::Read(RowRead { slot, key, staleness, min_index: at_least }) => {
                let (slot, staleness, at_least) = (*slot, *staleness, *at_least);
                (GroupRequestHeader::Read { slot, staleness, at_least }, key)
            }
            Self::ReadIndex => (GroupRequestHeader::ReadIndex, &[]),
            Self::ReadIndexByVote(vote) => (GroupRequestHeader::ReadIndexByVote(*vote), &[]),
            Self::LockWait(LockWaitRequest { slot, key, token, min_index: after }) => {
                (GroupRequestHeader::LockWait { slot: *slot, token: *token, after: *after }, key)
            }
            Self::Etcd(read) => (GroupRequestHeader::Etcd(read.clone()), &[]),
            Self::Lease(id) => (GroupRequestHeader::Lease { id: id.0 }, &[]),
            Self::IsCoordinated(id) => (GroupRequestHeader::IsCoordinated(*id), &[]),
        }
    }

    fn join(header: GroupRequestHeader, tail: Bytes) -> Result<Self, CodecError> {
        let request = match header {
            GroupRequestHeader::Propose
            | GroupRequestHeader::ProposeBefore(_)
            | GroupRequestHeader::ProposeDistant(..) => {
                return Ok(Self::Propose(tail));
            }
            GroupRequestHeader::Read { slot, staleness, at_least } => {
                return Ok(Self::Read(RowRead { slot, key: tail, staleness, min_index: at_least }));
            }
            GroupRequestHeader::LockWait { slot, token, after } => {
                return Ok(Self::LockWait(LockWaitRequest {
                    slot,
                    key: tail,
                    token,
                    min_index: after,
                }));
            }
            GroupRequestHeader::ReadIndex => Self::ReadIndex,
            GroupRequestHeader::Settle(all) => Self::Settle(all),
            GroupRequestHeader::Clock => Self::Clock,
            GroupRequestHeader::ReadIndexByVote(vote) => Self::ReadIndexByVote(vote),
            GroupRequestHeader::Etcd(read) => Self::Etcd(read),
            GroupRequestHeader::Lease { id } => Self::Lease(LeaseId(id)),
            GroupRequestHeader::IsCoordinated(id) => Self::IsCoordinated(id),
        };
        codec::no_tail(WHAT_REQUEST, &tail)?;
        Ok(request)
    }
}

/// Encodes a response.
pub(crate) fn encode_response(response: &Result<GroupResponse, ForwardError>) -> Bytes {
    let (header, tail): (_, &[u8]) = match response {
        Ok(GroupResponse::Applied { index, reply }) => {
            (ResponseHeader::Proposed { index: *index }, reply)
        }
        Ok(GroupResponse::Read { index, row, age, expires_in_ms }) => {
            let (index, age_ms) = (*index, age.map(ceil_ms));
            match (row, *expires_in_ms) {
                (Some(row), None) => (ResponseHeader::Found { index, age_ms }, row),
                (Some(row), Some(in_ms)) => {
                    (ResponseHeader::Expiring { index, age_ms, in_ms }, row)
                }
                (None, _) => (ResponseHeader::Missing { index, age_ms }, &[]),
            }
        }
        Ok(GroupResponse::ReadIndex { index }) => {
            (ResponseHeader::ReadIndex { index: *index }, &[])
        }
        Ok(GroupResponse::Lease { index, row, remaining }) => {
            let remaining_ms = remaining.map(ceil_ms);
            let header =
                ResponseHeader::Lease { index: *index, found: row.is_some(), remaining_ms };
            (header, row.as_deref().unwrap_or_default())
        }
        Ok(GroupResponse::Settled(all)) => (ResponseHeader::Settled(all.clone()), &[]),
        Ok(GroupResponse::IsCoordinated(is)) => (ResponseHeader::IsCoordinated(*is), &[]),
        Ok(GroupResponse::Etcd(answer)) => (ResponseHeader::Etcd(answer.clone()), &[]),
        Ok(GroupResponse::Clock(time)) => (ResponseHeader::Clock(*time), &[]),
        Err(rejection) => (ResponseHeader::Rejected(rejection.clone()), &[]),
    };
    codec::encode(&header, &[tail])
}

/// Decodes a response.
pub(crate) fn decode_response(
    bytes: &Bytes,
) -> Result<Result<GroupResponse, ForwardError>, CodecError> {
    let (header, tail) = codec::decode(WHAT_RESPONSE, bytes)?;
    let read = |index, row, age_ms: Option<u64>, expires_in_ms| {
        Ok(GroupResponse::Read {
            index,
            row,
            age: age_ms.map(Duration::from_millis),
            expires_in_ms,
        })
    };
    let response = match header {
        ResponseHeader::Proposed { index } => {
            return Ok(Ok(GroupResponse::Applied { index, reply: tail }));
        }
        ResponseHeader::Found { index, age_ms } => {
            return Ok(read(index, Some(tail), age_ms, None));
        }
        ResponseHeader::Expiring { index, age_ms, in_ms } => {
            return Ok(read(index, Some(tail), age_ms, Some(in_ms)));
        }
        ResponseHeader::Missing { index, age_ms } => read(index, None, age_ms, None),
        ResponseHeader::Lease { index, found, remaining_ms } => {
            let remaining = remaining_ms.map(Duration::from_millis);
            if found {
                return Ok(Ok(GroupResponse::Lease { index, row: Some(tail), remaining }));
            }
            Ok(GroupResponse::Lease { index, row: None, remaining })
        }
        ResponseHeader::ReadIndex { index } => Ok(GroupResponse::ReadIndex { index }),
        ResponseHeader::Settled(all) => Ok(GroupResponse::Settled(all)),
        ResponseHeader::IsCoordinated(is) => Ok(GroupResponse::IsCoordinated(is)),
        ResponseHeader::Etcd(answer) => Ok(GroupResponse::Etcd(answer)),
        ResponseHeader::Clock(time) => Ok(GroupResponse::Clock(time)),
        ResponseHeader::Rejected(rejection) => Err(rejection),
    };
    codec::no_tail(WHAT_RESPONSE, &tail)?;
    Ok(response)
}

impl Coordinator {
    /// Forwards a request to another node, once.
    pub(crate) async fn forward(
        &self,
        attempt: RemoteAttempt,
        request: Encoded<Forwarded>,
    ) -> Result<GroupResponse, ForwardError> {
        let call = self.leaders.call(attempt, &FORWARD, request).await;
        answer_of(&self.metrics, attempt.node, 1, call)?
    }
}

/// Counts the requests of a call, and returns its answer or what its failure means for them.
pub(super) fn answer_of<R>(
    metrics: &ServiceMetrics,
    node: NodeId,
    requests: usize,
    call: Result<Encoded<R>, PeerError>,
) -> Result<R, ForwardError> {
    let unknown = |reason| ForwardError::Unknown { reason: format!("node {node}: {reason}") };
    let (outcome, answer) = match call {
        Ok(answer) => {
            (ForwardOutcome::Answered, answer.decode().map_err(|e| unknown(e.to_string())))
        }
        Err(PeerError::Unknown { reason }) => (ForwardOutcome::Unknown, Err(unknown(reason))),
        Err(error @ (PeerError::NotSent { .. } | PeerError::Refused { .. })) => {
            let reason = format!("node {node}: {error}");
            (ForwardOutcome::NotSent, Err(ForwardError::Stopped { reason }))
        }
    };
    metrics.count_forwards(outcome, requests);
    answer
}

#[cfg(test)]
mod tests;
