//! The channels of the consensus module, each with the types of its messages.
//!
//! Its numbers are those that neither the service (16 to 19, 22, 24, 40 to 63) nor the eventual module
//! (32 to 39) has. 6 and 23 are retired. `docs/internals/peer-protocol.md` lists them all.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use crate::divergence::digests::{Begin, Begun, Values};
use crate::divergence::{NoDigest, Verdict};
use crate::follower_commit::NoticeHeader;
use crate::maintenance::namespace_purge::PurgedNamespaces;
use crate::maintenance::usage_reports::{self, GroupUsage};
use crate::membership::catalog_copies::transfer::Part;
use crate::membership::identity::BootstrapRecord;
use crate::membership::member_list::MemberList;
use crate::membership::node_report::NodeReport;
use crate::membership::placement_view::PlacementReport;
use crate::membership::replica_change::MoveReply;
use crate::membership::rollback_detector::PeerLogClaim;
use crate::quiesce::messages::QuiesceHeartbeat;
use crate::raft::codec;
use crate::raft::network::SnapshotHeader;
use crate::raft::types::{
    AppendRequest, LeaderId, SnapshotResponse, TransferRequest, TransferResponse, VoteResponse,
};
use crate::raft::wire::{self, AppendReply, Candidacy, Wire};
use crate::raft::write_hold::HoldRequest;
use crate::reads::commit_reports::{ReportsReply, ReportsRequest};
use crate::reads::history_holds::GroupHold;
use crate::resharding::{CopyOrder, CopyStatus, ProposalResult, ReshardProgress};
use crate::takeover;
use tetrarch_model::codec::{CodecError, decode, encode};
use tetrarch_model::{GroupId, LeaseId, NamespaceId, NodeId, Slot};
use tetrarch_peer::Priority::{Control, Data};
use tetrarch_peer::limits::{PEER_OLDER_RAFT_STREAMS, PEER_STREAMS_MAX};
use tetrarch_peer::{BulkChannel, CallChannel, Channel, Encoding, Share, StreamChannel};
use tetrarch_placement::ReplicaChange;
use tetrarch_placement::limits::GROUPS_SET_MAX;
use tetrarch_runtime::limits::GROUPS_MAX;
use tetrarch_storage::state::HoldOutcome;

const _: () = {
    let shares =
        [Share::of(RAFT_STREAM.number()), Share::of(FLUSH_NOTICES.number()), Share::of(DETOUR)];
    assert!(
        matches!(shares, [Share::Raft, Share::Raft, Share::Raft]),
        "no other stream competes with these"
    );
    let homes = Slot::HOMES as u64;
    assert!(3 * (GROUPS_MAX + homes) <= PEER_STREAMS_MAX as u64, "each group can have all three");
    assert!(
        GROUPS_SET_MAX + homes < PEER_OLDER_RAFT_STREAMS as u64,
        "one node can lead all groups"
    );
};

/// A stream of append requests for one group, and of their results as [`Flushed`].
pub(crate) const RAFT_STREAM: StreamChannel<GroupId> = StreamChannel::new(1, Encoding::POSTCARD);
/// A single append request, also as heartbeat.
pub(crate) const RAFT_APPEND: RaftCall<AppendRequest, AppendReply> =
    raft_call_in(Encoding::new(encode_append, decode_append).starting_with(&[APPEND_TAG]));
/// A request for a vote.
pub(crate) const RAFT_VOTE: RaftCall<Candidacy, VoteResponse> = raft_call::<2, _, _>();
/// The question whether a vote would be granted.
pub(crate) const RAFT_PRE_VOTE: RaftCall<Candidacy, VoteResponse> = raft_call::<3, _, _>();
/// A request to take over leadership.
pub(crate) const RAFT_TRANSFER: RaftCall<TransferRequest, TransferResponse> =
    raft_call::<4, _, _>();
/// A checkpoint for a follower.
pub(crate) const SNAPSHOT: BulkChannel<SnapshotHeader, Flushed<SnapshotResponse>> =
    BulkChannel::new(3, Encoding::POSTCARD, Flushed::ENCODING);
/// The commit reports of the groups that a node leads. Request and reply say how fit their sender is.
pub(crate) const COMMIT_REPORTS: CallChannel<ReportsRequest, ReportsReply> =
    CallChannel::new(4, Control, ReportsRequest::ENCODING, ReportsReply::ENCODING);
/// That request as releases 0.2.0 to 0.5.0 read it: with `true` they give the sender no leadership for 3 seconds. Only a
/// node below the gate sends it.
pub(crate) const REFUSE_LEADERSHIP: CallChannel<bool, ()> = CallChannel::postcard(4, Control);
/// The bootstrap record for a founding member.
pub(crate) const BOOTSTRAP: CallChannel<BootstrapRecord, ()> =
    CallChannel::new(5, Control, Encoding::POSTCARD, Encoding::EMPTY);
/// The deleted namespaces that a node's groups have purged.
pub(crate) const PURGED_NAMESPACES: CallChannel<(), PurgedNamespaces> =
    CallChannel::postcard(7, Data);
/// Which of these leases their owner group has ended; `None` from a node that does not lead it.
pub(crate) const REMOTE_LEASES: CallChannel<(GroupId, Vec<LeaseId>), Option<Vec<LeaseId>>> =
    CallChannel::postcard(8, Data);
/// The usage of these namespaces in the groups that a node leads.
pub(crate) const NAMESPACE_USAGE: CallChannel<Vec<NamespaceId>, Vec<GroupUsage>> =
    CallChannel::new(9, Data, Encoding::POSTCARD, usage_reports::ENCODING);
/// Whether the newest vote of each of a node's replicas is for this leader.
pub(crate) const CHECK_LEADER: CallChannel<Vec<(GroupId, LeaderId)>, Flushed<Vec<bool>>> =
    CallChannel::new(10, Control, Encoding::new(wire::encode, decode_wire), Flushed::ENCODING);
/// A quiesce heartbeat. The reply has the groups on which the node does not agree.
pub(crate) const QUIESCE: CallChannel<QuiesceHeartbeat, Vec<GroupId>> =
    CallChannel::postcard(11, Control);
/// The report of a node to the driver of replica changes.
pub(crate) const NODE_REPORT: CallChannel<(), NodeReport> =
    CallChannel::new(12, Data, Encoding::POSTCARD, NodeReport::ENCODING);
/// The next index of a replica, if the node runs it because of the catalog at this epoch or a later one.
pub(crate) const REPLICA_READY: CallChannel<(GroupId, u64), Option<u64>> =
    CallChannel::postcard(13, Control);
/// One step of a planned replica change.
pub(crate) const REPLICA_CHANGE: CallChannel<(GroupId, ReplicaChange), MoveReply> =
    CallChannel::postcard(14, Control);
/// What the driver of replica changes knows.
pub(crate) const PLACEMENT_VIEW: CallChannel<(), PlacementReport> =
    CallChannel::new(15, Data, Encoding::POSTCARD, PlacementReport::ENCODING);
/// The members of the cluster as a node knows them.
pub(crate) const MEMBER_LIST: CallChannel<(), Option<MemberList>> =
    CallChannel::postcard(20, Control);
/// A request to hold back proposals for a moment, or to release them.
pub(crate) const WRITE_HOLD: CallChannel<HoldRequest, ()> = CallChannel::postcard(21, Control);
/// A poll of the voters of groups whose leader may be lost, or a prompt to campaign.
pub(crate) const TAKEOVER: CallChannel<takeover::Request, Vec<Option<takeover::ReplicaState>>> =
    CallChannel::postcard(25, Control);
/// A replica's request for a checkpoint that reaches at least this index, in place of one that it lacks. The encoded log id
/// of that entry may follow, which release 0.6.0 neither sends nor reads.
pub(crate) const REBUILD_REQUEST: CallChannel<(GroupId, u64, Bytes), ()> = CallChannel::new(
    26,
    Control,
    Encoding::new(
        |(group, least, log_id)| encode(&(group, least), &[log_id]),
        |bytes| {
            let ((group, least), log_id) = decode("rebuild request", bytes)?;
            Ok((group, least, log_id))
        },
    ),
    Encoding::EMPTY,
);
/// That checkpoint.
pub(crate) const REBUILD_CHECKPOINT: BulkChannel<SnapshotHeader, ()> =
    BulkChannel::new(27, Encoding::POSTCARD, Encoding::EMPTY);
/// An encoded command of a resharding for the leader of a group.
pub(crate) const RESHARD_PROPOSE: CallChannel<(GroupId, Bytes), ProposalResult> =
    CallChannel::new(28, Data, Encoding::tagged::<0>(), Encoding::POSTCARD);
/// An order to a copier of a resharding.
pub(crate) const RESHARD_COPY: CallChannel<CopyOrder, CopyStatus> =
    CallChannel::new(28, Data, Encoding::tagged::<1>(), Encoding::POSTCARD);
/// What the driver of reshardings does; `None` from a node at which it does not run.
pub(crate) const RESHARD_PROGRESS: CallChannel<(), Option<ReshardProgress>> =
    CallChannel::new(28, Data, Encoding::tagged::<2>(), Encoding::POSTCARD);
/// The flush notices of one leader to a follower. At its end the follower sends the last index that it has committed.
pub(crate) const FLUSH_NOTICES: StreamChannel<NoticeHeader> =
    StreamChannel::new(29, Encoding::POSTCARD);
/// A call, a stream or a bulk transfer for a node that the sender does not reach; `detour` has the messages.
pub(crate) const DETOUR: Channel = Channel(30);
/// The claim with which a relay has accepted a node, and whether that node has proven its id.
pub(crate) const ACCEPTED_CLAIM: CallChannel<NodeId, Option<(PeerLogClaim, bool)>> =
    CallChannel::postcard(64, Control);
/// A large message that tests a link. The reply is the request.
pub(crate) const LINK_PROBE: Channel = Channel(66);
/// Lets a node write a batch, which no copy of its directory has; the reply is its LSN.
pub(crate) const OUTDATE_COPIES: CallChannel<(), u64> = CallChannel::postcard(65, Control);
/// The holds of long readers on the histories of groups, and the outcome of each.
pub(crate) const HISTORY_HOLDS: CallChannel<Vec<GroupHold>, Vec<HoldOutcome>> =
    CallChannel::postcard(70, Data);
/// Those of these holds that are on retired groups, and that a replica has taken.
pub(crate) const RETIRED_HOLDS: CallChannel<Vec<GroupHold>, ()> = CallChannel::postcard(71, Data);
/// The part of a node's encoded catalog that begins at this offset.
pub(crate) const CATALOG_PART: CallChannel<usize, Part> = CallChannel::postcard(74, Data);
/// The first request for a digest of a range of rows.
pub(crate) const DIGEST_BEGIN: CallChannel<Begin, Result<Begun, NoDigest>> =
    CallChannel::new(31, Data, Encoding::tagged::<0>(), Encoding::POSTCARD);
/// The values of that digest from an index on.
pub(crate) const DIGEST_VALUES: CallChannel<(u64, u64), Result<Values, NoDigest>> =
    CallChannel::new(31, Data, Encoding::tagged::<1>(), Encoding::POSTCARD);
/// The end of that digest. The reply is the pause before the next one.
pub(crate) const DIGEST_END: CallChannel<u64, Duration> =
    CallChannel::new(31, Data, Encoding::tagged::<2>(), Encoding::POSTCARD);
/// The result of a comparison of a group's replicas.
pub(crate) const DIGEST_VERDICT: CallChannel<(GroupId, Verdict), ()> =
    CallChannel::new(31, Data, Encoding::tagged::<3>(), Encoding::POSTCARD);

/// A reply with the flushed LSN of the node that sends it, from which other nodes detect that its data
/// directory was restored from an old copy.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Flushed<T> {
    /// The LSN.
    pub(crate) lsn: u64,
    /// The reply.
    pub(crate) reply: T,
}

impl<T: Wire> Flushed<T> {
    const ENCODING: Encoding<Self> = Encoding::new(Self::encode, Self::decode);

    /// Encodes the LSN in eight bytes, and then the reply.
    pub(crate) fn encode(&self) -> Bytes {
        [&self.lsn.to_be_bytes()[..], &wire::encode(&self.reply)].concat().into()
    }

    /// Decodes what [`Self::encode`] wrote.
    pub(crate) fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let (lsn, reply) = split_number(bytes, 0)?;
        Ok(Self { lsn, reply: decode_wire(&reply)? })
    }
}

/// A Raft request to a group. All share a channel: a tag, the group in eight bytes, the request.
pub(crate) type RaftCall<Q, R> = CallChannel<(GroupId, Q), Flushed<R>>;

const APPEND_TAG: u8 = 1;
const RAFT_MESSAGE: &str = "raft message";

const fn raft_call_in<Q, R: Wire>(request: Encoding<(GroupId, Q)>) -> RaftCall<Q, R> {
    CallChannel::new(2, Control, request, Flushed::ENCODING)
}

const fn raft_call<const TAG: u8, Q: Wire, R: Wire>() -> RaftCall<Q, R> {
    let encoding = Encoding::<(GroupId, Q)>::new(
        |(group, request)| to_group(TAG, *group, &wire::encode(request)),
        |bytes| {
            let (group, request) = split_number(bytes, 1)?;
            Ok((GroupId(group), decode_wire(&request)?))
        },
    );
    raft_call_in(encoding.starting_with(const { &[TAG] }))
}

fn decode_wire<T: Wire>(bytes: &Bytes) -> Result<T, CodecError> {
    Ok(T::from_form(decode(RAFT_MESSAGE, bytes)?.0))
}

fn encode_append((group, request): &(GroupId, AppendRequest)) -> Bytes {
    to_group(APPEND_TAG, *group, &codec::encode_append(request))
}

fn decode_append(bytes: &Bytes) -> Result<(GroupId, AppendRequest), CodecError> {
    let (group, request) = split_number(bytes, 1)?;
    let request = codec::decode_append(&request)
        .map_err(|error| CodecError::Malformed { what: RAFT_MESSAGE, reason: error.to_string() })?;
    Ok((GroupId(group), request))
}

fn to_group(tag: u8, group: GroupId, request: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(9 + request.len());
    bytes.put_u8(tag);
    bytes.put_u64(group.0);
    bytes.put_slice(request);
    bytes.freeze()
}

/// Returns the number of eight bytes at `offset`, and what follows it.
fn split_number(bytes: &Bytes, offset: usize) -> Result<(u64, Bytes), CodecError> {
    let short = CodecError::Length { what: RAFT_MESSAGE, expected: offset + 8, found: bytes.len() };
    let (number, rest) = bytes.get(offset..).and_then(<[u8]>::split_first_chunk).ok_or(short)?;
    Ok((u64::from_be_bytes(*number), bytes.slice_ref(rest)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::{Vote, VoteRequest};

    fn request<Q, R>(call: &CallChannel<Q, R>, request: &Q) -> (u8, Vec<u8>) {
        let bytes = call.encode_request(request).into_bytes();
        assert!(call.accepts(call.number(), &bytes));
        let decoded = call.decode_request(&bytes).unwrap();
        assert_eq!(call.encode_request(&decoded).into_bytes(), bytes);
        (call.number().0, bytes.to_vec())
    }

    #[test]
    fn requests_have_the_bytes_that_released_nodes_send() {
        let (group, vote) = (GroupId(7), Vote::new(3, 2));
        let to_7 = |tag: u8, rest: &[u8]| (2, [&[tag, 0, 0, 0, 0, 0, 0, 0, 7][..], rest].concat());
        let candidate = (group, VoteRequest::new(vote, None).into());
        assert_eq!(request(&RAFT_VOTE, &candidate), to_7(2, &wire::encode(&candidate.1)));
        assert_eq!(request(&RAFT_PRE_VOTE, &candidate), to_7(3, &wire::encode(&candidate.1)));
        let append =
            AppendRequest { vote, prev_log_id: None, entries: Vec::new(), leader_commit: None };
        let expected = to_7(1, &codec::encode_append(&append));
        assert_eq!(request(&RAFT_APPEND, &(group, append)), expected);
        let relayed = ReportsRequest { fitness: None, epoch: None };
        assert_eq!(request(&COMMIT_REPORTS, &relayed), (4, vec![1, 0, 0, 1]));
        assert_eq!(request(&REFUSE_LEADERSHIP, &true), (4, vec![1, 1]));
        assert_eq!(request(&PURGED_NAMESPACES, &()), (7, vec![1]));
        let command = (group, Bytes::from_static(b"c"));
        assert_eq!(request(&RESHARD_PROPOSE, &command), (28, vec![1, 0, 7, 1, b'c']));
        assert_eq!(request(&RESHARD_PROGRESS, &()), (28, vec![1, 2]));
    }

    #[test]
    fn reply_begins_with_the_flushed_lsn() {
        let reply = Flushed { lsn: 9, reply: vec![true] };
        assert_eq!(CHECK_LEADER.encode_reply(&reply), [0, 0, 0, 0, 0, 0, 0, 9, 1, 1, 1][..]);
        assert_eq!(Flushed::decode(&reply.encode()), Ok(reply));
    }

    #[test]
    fn truncated_raft_messages_are_rejected() {
        let short = Bytes::from_static(&[2, 2, 3]);
        RAFT_VOTE.decode_request(&short).unwrap_err();
        Flushed::<bool>::decode(&short).unwrap_err();
    }
}
