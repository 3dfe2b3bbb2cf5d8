//! Answers the requests of other nodes for this node's status, health and timeline.

use bytes::Bytes;

use crate::Admin;
use crate::cluster::NodeReport;
use crate::health::HealthReport;
use crate::timeline::{NodeTimeline, Window};
use tetrarch_model::NodeId;
use tetrarch_peer::Priority::Data;
use tetrarch_peer::{CallChannel, Channel, Encoding, PeerRequestHandler, Rejected, serve_calls};
use tetrarch_runtime::boxed;

/// A node's report about itself. Release 0.6.0 includes the sets of voters only if the request is the byte 1, and
/// sends an empty request to learn whether a node answers.
pub(crate) const STATUS: CallChannel<(), NodeReport> = CallChannel::new(
    17,
    Data,
    Encoding::new(|()| Bytes::from_static(&[1]), |_| Ok(())),
    Encoding::new(NodeReport::encode, NodeReport::decode),
);

/// A node's report about its health.
pub const HEALTH_REPORT: CallChannel<(), HealthReport> = CallChannel::new(
    22,
    Data,
    Encoding::EMPTY,
    Encoding::new(HealthReport::encode, HealthReport::decode),
);

/// The events and the load that a node has recorded.
pub(crate) const TIMELINE: CallChannel<Window, NodeTimeline> = CallChannel::postcard(40, Data);

#[boxed]
impl PeerRequestHandler for Admin {
    fn takes(&self, channel: Channel) -> bool {
        [STATUS.number(), HEALTH_REPORT.number(), TIMELINE.number()].contains(&channel)
    }

    async fn call(&self, from: NodeId, channel: Channel, body: Bytes) -> Result<Bytes, Rejected> {
        serve_calls!(from, channel, &body, {
            STATUS(()) => {
                self.coordinator.groups.confirm_new_replicas().await;
                self.report()
            },
            HEALTH_REPORT(()) => self.health_report(),
            TIMELINE(window) => self.state.timeline.report(window),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_service::testing::encoded_request as request;

    #[test]
    fn requests_have_the_bytes_that_released_nodes_send() {
        assert_eq!(request(&STATUS, &()), (17, vec![1]));
        assert!(STATUS.accepts(STATUS.number(), &[]));
        assert_eq!(request(&HEALTH_REPORT, &()), (22, vec![]));
    }
}
