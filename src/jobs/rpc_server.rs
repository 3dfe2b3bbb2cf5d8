//! Answers the requests of other nodes for mode switches and for the reads of backups.

use bytes::Bytes;

use crate::Jobs;
use crate::backup::RelayRequest;
use crate::mode_switch::{FreezeReply, FreezeRequest, Progress, RecordPage, handle_freeze};
use tetrarch_model::{NamespaceId, NodeId};
use tetrarch_peer::Priority::Data;
use tetrarch_peer::{
    CallChannel, Channel, Encoding, PeerRequestHandler, PeerStream, Rejected, StreamChannel,
    serve_calls,
};
use tetrarch_runtime::boxed;

/// A request of the driver of a mode switch to a node with a replica.
pub(crate) const SWITCH_FREEZE: CallChannel<FreezeRequest, FreezeReply> =
    CallChannel::new(19, Data, Encoding::tagged::<0>(), Encoding::POSTCARD_EXACT);

/// A request to that driver for the progress of a job.
pub(crate) const SWITCH_PROGRESS: CallChannel<u64, Progress> =
    CallChannel::new(19, Data, Encoding::tagged::<1>(), Encoding::POSTCARD_EXACT);

/// A request of that driver for the page of a replica's idempotency records after a hash.
pub(crate) const SWITCH_RECORDS: CallChannel<(NamespaceId, Option<u64>), RecordPage> =
    CallChannel::new(19, Data, Encoding::tagged::<2>(), Encoding::POSTCARD_EXACT);

/// Rows, changes or an export, which another node relays to a backup.
pub(crate) const BACKUP_READ: StreamChannel<RelayRequest> =
    StreamChannel::new(24, Encoding::POSTCARD);

#[boxed]
impl PeerRequestHandler for Jobs {
    fn takes(&self, channel: Channel) -> bool {
        [SWITCH_FREEZE.number(), BACKUP_READ.number()].contains(&channel)
    }

    async fn call(&self, from: NodeId, channel: Channel, body: Bytes) -> Result<Bytes, Rejected> {
        serve_calls!(from, channel, &body, {
            SWITCH_FREEZE(request) => handle_freeze(&self.coordinator, request).await,
            SWITCH_PROGRESS(job) => self.switch_progress.progress(job),
            SWITCH_RECORDS((namespace, after)) => RecordPage::read(&self.coordinator, namespace, after).await,
        })
    }

    async fn stream(&self, from: NodeId, channel: Channel, header: Bytes, stream: PeerStream) {
        if channel != BACKUP_READ.number() {
            tracing::warn!(%from, channel = channel.0, "a stream on an unknown channel");
            return;
        }
        self.serve_relay(&header, stream).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::eventual::Vector;
    use tetrarch_service::testing::encoded_request as request;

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
