//! The channels of the service, each with the types of its messages.
//!
//! `docs/internals/peer-protocol.md` describes each.

use crate::replica_read::first_pages::{FirstPages, FirstPagesRequest, decode_pages, encode_pages};
use crate::replica_read::messages::{ReplicaRequest, ReplicaResponse};
use crate::routing::forward::{
    ForwardError, Forwarded, GroupResponse, decode_response, encode_response,
};
use crate::routing::forward_batch::{self, Answer, WriteBatch};
use crate::usage::last_known::GroupCharges;
use tetrarch_model::SlotRange;
use tetrarch_peer::Priority::Data;
use tetrarch_peer::{CallChannel, Channel, Encoding};

/// Returns whether a number is that of a channel in this file.
pub(crate) const fn is_own(channel: Channel) -> bool {
    matches!(channel.0, 16 | 18 | 41 | 45 | 52)
}

/// A client's request, forwarded to the leader of its group.
pub(crate) const FORWARD: CallChannel<Forwarded, Result<GroupResponse, ForwardError>> =
    CallChannel::new(
        16,
        Data,
        Encoding::new(Forwarded::encode, Forwarded::decode),
        Encoding::new(encode_response, decode_response),
    );
/// A request of a scan or a watch to a replica.
pub(crate) const REPLICA_READ: CallChannel<ReplicaRequest, ReplicaResponse> =
    CallChannel::new(18, Data, Encoding::POSTCARD_EXACT, Encoding::POSTCARD_EXACT);
/// A request of a scan for a short page of each of several groups.
pub(crate) const FIRST_PAGES: CallChannel<FirstPagesRequest, FirstPages> = CallChannel::new(
    41,
    Data,
    Encoding::POSTCARD,
    Encoding::new(|pages| encode_pages(pages), decode_pages),
);
/// Short writes, forwarded together to the leader of their group.
pub(crate) const FORWARD_BATCH: CallChannel<WriteBatch, Vec<Answer>> =
    CallChannel::new(45, Data, forward_batch::BATCH, forward_batch::ANSWERS);
/// The usage that a node last knew of the groups with these slots.
pub(crate) const LAST_USAGE: CallChannel<Vec<SlotRange>, Vec<GroupCharges>> =
    CallChannel::postcard(52, Data);
