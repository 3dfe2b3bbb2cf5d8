//! Tests of host names with several addresses, some of them unreachable.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::support::{A, B, ECHO, TIME, eventually, node};
use crate::{PeerAddresses, PeerOptions, Priority, Transport};
use tetrarch_model::NodeId;
use tetrarch_runtime::Lookups;

/// Connects node A to node B by a host name that has these addresses and then B's.
async fn reach_behind(others: &[SocketAddr]) {
    let b = node(B, PeerOptions::default()).await;
    let mut addresses = others.to_vec();
    addresses.push(b.address.parse().unwrap());
    let lookups = Lookups::with_resolver(move |_| std::future::ready(Ok(addresses.clone())));
    let addresses = Arc::new(PeerAddresses::new(lookups));
    let a = node(A, PeerOptions { addresses, ..PeerOptions::default() }).await;
    a.policy.addresses.lock().insert(B, "several.example:7101".to_owned());
    a.peers.ensure(B);
    eventually("A is connected to B", || a.peers.is_connected(B)).await;
    let echo = Bytes::from_static(b"here");
    assert_eq!(a.peers.call(B, ECHO, Priority::Data, echo.clone(), TIME).await.unwrap(), echo);
}

/// Returns an address at which connections are never accepted, like behind a firewall that drops
/// packets: its queue of pending connections is full.
async fn silent() -> (TcpListener, TcpStream) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let listener = socket.listen(0).unwrap();
    let first = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (listener, first)
}

/// Other systems reject connections that do not fit into the queue.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn dial_skips_silent_addresses() {
    let mut held = Vec::new();
    for _ in 0..3 {
        held.push(silent().await);
    }
    let addresses: Vec<_> =
        held.iter().map(|(listener, _)| listener.local_addr().unwrap()).collect();
    reach_behind(&addresses).await;
}

#[tokio::test]
async fn dial_skips_address_of_another_node() {
    let other = node(NodeId(3), PeerOptions::default()).await;
    reach_behind(&[other.address.parse().unwrap()]).await;
}
