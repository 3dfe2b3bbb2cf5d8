//! Compares this node's clock with those of the others, so that a node whose clock is wrong can know.
//!
//! The results give the *cluster time*, on which the clocks of a majority agree. They also guard the timestamps of
//! eventual writes: one from the future would win against every concurrent write. The comparison is one small call to
//! each node every few seconds, and more often while the cluster time is unknown.
//!
//! Promises: network delay makes no node seem ahead, since the answer is compared with the time of the request. But a
//! clock that is ahead by less than the delay may go unnoticed.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;

use super::rpc_channels::WALL_CLOCK;
use super::supervisor::Streams;
use crate::shards::lasting_nodes;
use crate::stream::limits::{CLOCKS_EVERY, CLOCKS_UNKNOWN_EVERY, CONVERGENCE_CALL_MAX};
use tetrarch_model::NodeId;

/// Compares the clocks periodically, and at once when the nodes change. Never returns.
pub(super) async fn run(streams: Arc<Streams>) {
    loop {
        let peers = lasting_peers(&streams);
        streams.shards().update_cluster_time(peers.as_ref());
        let others = streams.others().into_iter();
        let comparisons = others.map(|node| follow(&streams, node, peers.as_ref()));
        let round = async {
            join_all(comparisons).await;
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = peers_changed(&streams, peers.as_ref()) => {}
            () = tokio::time::sleep(CLOCKS_EVERY) => {}
            () = round => {}
        }
    }
}

/// Returns the other nodes whose clocks count for a majority; `None` before the cluster is founded.
fn lasting_peers(streams: &Streams) -> Option<BTreeSet<NodeId>> {
    let catalog = streams.catalog().filter(|catalog| catalog.is_founded())?;
    let mut peers = lasting_nodes(&catalog);
    peers.remove(&streams.shards().node());
    Some(peers)
}

async fn peers_changed(streams: &Streams, known: Option<&BTreeSet<NodeId>>) {
    let mut catalogs = streams.shards().catalog();
    catalogs.mark_unchanged();
    while lasting_peers(streams).as_ref() == known {
        if catalogs.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Compares the clock with that of one node: once, and again for as long as the cluster time is unknown.
async fn follow(streams: &Streams, node: NodeId, peers: Option<&BTreeSet<NodeId>>) {
    loop {
        let sent = streams.env().clock.now();
        let asked = WALL_CLOCK.call(streams.transport().as_ref(), node, &(), CONVERGENCE_CALL_MAX);
        // A node that does not answer is left out.
        if let Ok(theirs) = asked.await {
            streams.shards().clock_heard(node, theirs, sent);
            streams.shards().update_cluster_time(peers);
        }
        if streams.env().cluster_time().known_ms().is_some() {
            return;
        }
        tokio::time::sleep(CLOCKS_UNKNOWN_EVERY).await;
    }
}
