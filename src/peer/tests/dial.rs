//! Tests of host names with several addresses, some of them unreachable.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use super::support::{A, B, ECHO, TIME, eventually, node};
use crate::{Dialer, PeerOptions, Priority, Resolver, Transport};
use tetrarch_model::NodeId;

/// A resolver that returns these addresses for every host.
#[derive(Debug)]
struct Addresses(Vec<SocketAddr>);

#[async_trait]
impl Resolver for Addresses {
    async fn resolve(&self, _host: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(self.0.clone())
    }
}

/// Connects node A to node B by a host name that has these addresses and then B's.
async fn reach_behind(others: &[SocketAddr]) {
    let b = node(B, PeerOptions::default()).await;
    let mut addresses = others.to_vec();
    addresses.push(b.address.parse().unwrap());
    let dialer = Arc::new(Dialer::new(Arc::new(Addresses(addresses))));
    let a = node(A, PeerOptions { dialer, ..PeerOptions::default() }).await;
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
