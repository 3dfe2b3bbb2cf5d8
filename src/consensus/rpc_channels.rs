//! The channels of the peer transport for the consensus module and the service, and the encoding of
//! calls (tag, group, payload) and replies (the flushed LSN of the answering node, payload).

use bytes::{BufMut, Bytes, BytesMut};

use tetrarch_model::GroupId;
use tetrarch_peer::Channel;

/// A stream of append requests for one group, and of their results.
pub const RAFT_STREAM: Channel = Channel(1);
/// A single Raft request: heartbeat, vote, pre-vote, leader transfer.
pub const RAFT_CALL: Channel = Channel(2);
/// A checkpoint for a follower (bulk).
pub const SNAPSHOT: Channel = Channel(3);
/// Commit reports of the groups that a node leads; see `reads::commit_reports`.
pub const COMMIT_REPORTS: Channel = Channel(4);
/// Bootstrap of the cluster.
pub const BOOTSTRAP: Channel = Channel(5);
/// One step of a replica move.
pub const REPLICA_MOVE: Channel = Channel(6);
/// The deleted namespaces that a node's groups have purged; see `maintenance::namespace_purge`.
pub const PURGED_NAMESPACES: Channel = Channel(7);
/// Leases that their owner groups have ended; see `maintenance::remote_leases`.
pub const REMOTE_LEASES: Channel = Channel(8);
/// The usage of each namespace in a node's groups; see `maintenance::usage_reports`.
pub const NAMESPACE_USAGE: Channel = Channel(9);
/// The newest votes of a node's replicas; see `reads::check_leader`.
pub const CHECK_LEADER: Channel = Channel(10);
/// Quiesce heartbeats of a node; see `quiesce`.
pub const QUIESCE: Channel = Channel(11);
/// The report of a node to the driver of replica changes; see `membership::node_report`.
pub const NODE_REPORT: Channel = Channel(12);
/// Whether a node runs a replica because of a recent catalog; see `membership::node_report`.
pub const REPLICA_READY: Channel = Channel(13);
/// One step of a planned replica change; see `membership::replica_change`.
pub const REPLICA_CHANGE: Channel = Channel(14);
/// What the driver of replica changes knows; see `membership::placement_view`.
pub const PLACEMENT_VIEW: Channel = Channel(15);
/// The members of the cluster as a node knows them; see `membership::member_list`.
pub const MEMBER_LIST: Channel = Channel(20);
/// A request to hold back proposals for a moment; see `raft::write_hold`.
pub const WRITE_HOLD: Channel = Channel(21);
/// The catalog format that a founding member knew; see `membership::founding_format`.
pub const FOUNDING_FORMAT: Channel = Channel(23);
/// A poll of the voters of groups whose leader may be lost; see `takeover`.
pub const TAKEOVER: Channel = Channel(25);
/// A replica's request for a checkpoint in place of a damaged one; see `raft::rebuild`.
pub const REBUILD_REQUEST: Channel = Channel(26);
/// That checkpoint (bulk).
pub const REBUILD_CHECKPOINT: Channel = Channel(27);
/// The requests of a resharding. Used only once an upgrade is finalized.
pub const RESHARD: Channel = Channel(28);
/// A client's request, forwarded to the leader (of the service).
pub const FORWARD: Channel = Channel(16);
/// A node's own view of the cluster (of the service).
pub const STATUS: Channel = Channel(17);
/// A request of a scan or a watch to a replica (of the service).
pub const REPLICA_READ: Channel = Channel(18);
/// A request of the driver of a mode switch, or of a client that watches the switch (of the
/// service).
pub const MODE_SWITCH: Channel = Channel(19);

/// A node's report about its health (of the service).
pub const HEALTH_REPORT: Channel = Channel(22);
/// A stream with rows, changes or an export, which another node relays to a backup (of the service).
pub const BACKUP_READ: Channel = Channel(24);

/// The rejection of a call on a channel that the node does not know, as release 0.1.0 words it.
pub const UNKNOWN_CHANNEL: &str = "unknown channel";

/// The kind of Raft request that a call carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftCall {
    /// Append entries, also as heartbeat.
    Append,
    /// A vote.
    Vote,
    /// A pre-vote: whether a vote would be granted.
    PreVote,
    /// A request to take over leadership.
    Transfer,
}

impl RaftCall {
    const fn tag(self) -> u8 {
        match self {
            Self::Append => 1,
            Self::Vote => 2,
            Self::PreVote => 3,
            Self::Transfer => 4,
        }
    }

    const fn from_tag(tag: u8) -> Option<Self> {
        match tag {
            1 => Some(Self::Append),
            2 => Some(Self::Vote),
            3 => Some(Self::PreVote),
            4 => Some(Self::Transfer),
            _ => None,
        }
    }
}

/// Encodes a Raft request.
pub fn encode_call(call: RaftCall, group: GroupId, payload: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(9 + payload.len());
    bytes.put_u8(call.tag());
    bytes.put_u64(group.0);
    bytes.put_slice(payload);
    bytes.freeze()
}

/// Decodes a Raft request; `None` when it is malformed.
pub fn decode_call(bytes: &Bytes) -> Option<(RaftCall, GroupId, Bytes)> {
    let (tag, rest) = bytes.split_first()?;
    let (group, payload) = rest.split_first_chunk::<8>()?;
    let group = GroupId(u64::from_be_bytes(*group));
    Some((RaftCall::from_tag(*tag)?, group, bytes.slice_ref(payload)))
}

/// Encodes a reply with the flushed LSN of this node, from which other nodes detect that its data
/// directory was restored from an old copy.
pub fn encode_reply(flushed_lsn: u64, payload: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(8 + payload.len());
    bytes.put_u64(flushed_lsn);
    bytes.put_slice(payload);
    bytes.freeze()
}

/// Decodes a reply with its flushed LSN; `None` when it is malformed.
pub fn decode_reply(bytes: &Bytes) -> Option<(u64, Bytes)> {
    let (lsn, payload) = bytes.split_first_chunk::<8>()?;
    Some((u64::from_be_bytes(*lsn), bytes.slice_ref(payload)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn calls_and_replies_round_trip_unless_truncated() {
        for call in [RaftCall::Append, RaftCall::Vote, RaftCall::PreVote, RaftCall::Transfer] {
            let bytes = encode_call(call, GroupId(7), b"x");
            assert_eq!(decode_call(&bytes).unwrap(), (call, GroupId(7), Bytes::from_static(b"x")));
        }
        assert_eq!(decode_reply(&encode_reply(9, b"y")).unwrap(), (9, Bytes::from_static(b"y")));
        assert!(decode_call(&Bytes::from_static(&[1, 2, 3])).is_none());
        assert!(decode_call(&Bytes::from_static(&[99, 0, 0, 0, 0, 0, 0, 0, 0])).is_none());
        assert!(decode_reply(&Bytes::from_static(&[1, 2, 3])).is_none());
    }
}
