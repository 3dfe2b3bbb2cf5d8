//! The channels of the service, each with the types of its messages.
//!
//! `docs/internals/peer-protocol.md` says what older releases do with each.

use crate::backup::RelayRequest;
use crate::mode_switch::{FreezeReply, FreezeRequest, Progress, RecordPage};
use crate::replica_read::first_pages::{FirstPages, FirstPagesRequest, decode_pages, encode_pages};
use crate::replica_read::messages::{ReplicaRequest, ReplicaResponse};
use crate::routing::forward::{
    ForwardError, Forwarded, GroupResponse, decode_response, encode_response,
};
use crate::routing::forward_batch::{self, Answer, WriteBatch};
use tetrarch_model::NamespaceId;
use tetrarch_peer::Priority::Data;
use tetrarch_peer::{CallChannel, Channel, Encoding, StreamChannel};

/// Returns whether a number is one of those that the service may use.
pub(crate) const fn is_own(channel: Channel) -> bool {
    matches!(channel.0, 16 | 18 | 19 | 24 | 41..=63)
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
/// A request of the driver of a mode switch to a node with a replica.
pub(crate) const SWITCH_FREEZE: CallChannel<FreezeRequest, FreezeReply> =
    CallChannel::new(19, Data, Encoding::tagged::<0>(), Encoding::POSTCARD_EXACT);
/// A request to that driver for the progress of a job.
pub(crate) const SWITCH_PROGRESS: CallChannel<u64, Progress> =
    CallChannel::new(19, Data, Encoding::tagged::<1>(), Encoding::POSTCARD_EXACT);
/// A request of that driver for the page of a replica's idempotency records after a hash. Needs catalog
/// format 3.
pub(crate) const SWITCH_RECORDS: CallChannel<(NamespaceId, Option<u64>), RecordPage> =
    CallChannel::new(19, Data, Encoding::tagged::<2>(), Encoding::POSTCARD_EXACT);
/// Rows, changes or an export, which another node relays to a backup.
pub(crate) const BACKUP_READ: StreamChannel<RelayRequest> =
    StreamChannel::new(24, Encoding::POSTCARD);
/// A request of a scan for a short page of each of several groups. Needs catalog format 4.
pub(crate) const FIRST_PAGES: CallChannel<FirstPagesRequest, FirstPages> = CallChannel::new(
    41,
    Data,
    Encoding::POSTCARD,
    Encoding::new(|pages| encode_pages(pages), decode_pages),
);
/// Short writes, forwarded together to the leader of their group. Needs catalog format 4.
pub(crate) const FORWARD_BATCH: CallChannel<WriteBatch, Vec<Answer>> =
    CallChannel::new(45, Data, forward_batch::BATCH, forward_batch::ANSWERS);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::encoded_request as request;
    use tetrarch_model::eventual::Vector;

    #[test]
    fn requests_have_the_bytes_that_released_nodes_send() {
        let namespace = NamespaceId(3);
        let close = FreezeRequest::Close { namespace, epoch: 9, sealed: true };
        assert_eq!(request(&SWITCH_FREEZE, &close), (19, vec![1, 0, 0, 3, 9, 1]));
        let has = FreezeRequest::Has { namespace, vector: Vector::default() };
        assert_eq!(request(&SWITCH_FREEZE, &has), (19, vec![1, 0, 1, 3, 0]));
        assert_eq!(request(&SWITCH_PROGRESS, &5), (19, vec![1, 1, 5]));
        assert_eq!(request(&SWITCH_RECORDS, &(namespace, Some(4))), (19, vec![1, 2, 3, 1, 4]));
    }
}
