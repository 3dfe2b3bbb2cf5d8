//! Compares this node's clock with those of the others, so that a node whose clock is ahead can
//! know.
//!
//! A write with a future timestamp wins against every concurrent one; the node that would make it
//! leaves its lead out. The comparison is one small call to each node every few seconds, for all
//! namespaces together, and none without a namespace. Promises: network delay makes no node seem
//! ahead, since the answer is compared with the time of the request. It may hide a lead that is
//! shorter than the delay.

use std::sync::Arc;

use futures_util::future::join_all;

use super::rpc_channels::WALL_CLOCK;
use super::supervisor::Streams;
use crate::stream::limits::{CLOCKS_EVERY, CONVERGENCE_CALL_MAX};
use tetrarch_model::NodeId;

/// Compares the clocks periodically. Never returns.
pub(super) async fn run(streams: Arc<Streams>) {
    loop {
        if !streams.shards().all().is_empty() {
            let others = streams.others();
            join_all(others.into_iter().map(|node| compare(&streams, node))).await;
        }
        tokio::time::sleep(CLOCKS_EVERY).await;
    }
}

async fn compare(streams: &Streams, node: NodeId) {
    let sent = streams.env().clock.now();
    let asked = WALL_CLOCK.call(streams.transport().as_ref(), node, &(), CONVERGENCE_CALL_MAX);
    // A node that does not answer is left out.
    if let Ok(theirs) = asked.await {
        streams.shards().clock_heard(node, theirs, sent);
    }
}
