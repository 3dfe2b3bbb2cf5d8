//! Tests of the simulated network beyond the contract: one-way cuts and reproducible delays.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};

use super::support::{A, B, ECHO, TIME, TestHandler};
use crate::limits::PEER_SILENCE_MAX;
use crate::memory::AcceptAllPeers;
use crate::{MemoryNetwork, MemoryTransport, PeerError, Priority, Transport};
use tetrarch_model::NodeId;
use tetrarch_runtime::Env;

fn attach(network: &MemoryNetwork, node: NodeId) -> (MemoryTransport, Arc<TestHandler>) {
    let handler = Arc::new(TestHandler::default());
    let policy = Arc::new(AcceptAllPeers { node });
    (network.attach(Env::tokio(), policy, handler.clone()), handler)
}

#[tokio::test(start_paused = true)]
async fn one_way_cut_loses_replies_then_connection() {
    let network = MemoryNetwork::new(1);
    let ((a, _), (b, handler)) = (attach(&network, A), attach(&network, B));
    assert!(a.is_connected(B) && b.is_connected(A));
    network.cut(B, A);
    let second = Duration::from_secs(1);
    let lost = a.call(B, ECHO, Priority::Data, Bytes::new(), second).await;
    std::assert_matches!(lost, Err(PeerError::Unknown { .. }));
    assert_eq!(handler.started.load(Ordering::SeqCst), 1, "the request arrived, its reply did not");
    let lost = b.call(A, ECHO, Priority::Data, Bytes::new(), TIME).await;
    assert!(matches!(lost, Err(PeerError::Unknown { .. })), "broken by silence: {lost:?}");
    let unsent = a.call(B, ECHO, Priority::Data, Bytes::new(), second).await;
    std::assert_matches!(unsent, Err(PeerError::NotSent { .. }));
    assert!(!a.is_connected(B) && !b.is_connected(A));
    network.heal(B, A);
    assert!(a.call(B, ECHO, Priority::Data, Bytes::new(), second).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn short_cut_delivers_messages_when_healed() {
    let network = MemoryNetwork::new(1);
    let ((a, _), (_b, handler)) = (attach(&network, A), attach(&network, B));
    let mut kept = a.open_stream(B, ECHO, Priority::Data, Bytes::from("head")).await.unwrap();
    assert_eq!(kept.recv.recv().await.unwrap(), "head");
    network.cut(B, A);
    kept.send.send(Bytes::from("under way")).await.unwrap();
    let body = stream::iter([Ok(Bytes::from("snapshot"))]).boxed();
    let sent = a.send_bulk(B, ECHO, Bytes::new(), body);
    let heal = async {
        // Long enough for messages to be held back, too short for the nodes to notice.
        tokio::time::sleep(PEER_SILENCE_MAX / 2).await;
        assert_eq!(handler.bulk_bytes.load(Ordering::SeqCst), 8, "only the answer is missing");
        network.heal(B, A);
    };
    let (sent, ()) = tokio::time::timeout(PEER_SILENCE_MAX * 2, async { tokio::join!(sent, heal) })
        .await
        .unwrap();
    assert!(sent.is_ok(), "{sent:?}");
    let echoed = tokio::time::timeout(PEER_SILENCE_MAX, kept.recv.recv()).await;
    assert_eq!(echoed.unwrap().unwrap(), "under way");
}

#[tokio::test(start_paused = true)]
async fn removed_node_breaks_calls_in_flight() {
    let network = MemoryNetwork::new(1);
    network.set_delay(Duration::from_millis(50), Duration::from_millis(90));
    let ((a, _), (_b, _)) = (attach(&network, A), attach(&network, B));
    let call = a.call(B, ECHO, Priority::Data, Bytes::new(), TIME);
    let (broken, ()) = tokio::join!(call, async { network.detach(B) });
    std::assert_matches!(broken, Err(PeerError::Unknown { .. }));
    let gone = a.call(B, ECHO, Priority::Data, Bytes::new(), TIME).await;
    std::assert_matches!(gone, Err(PeerError::NotSent { .. }));
}
