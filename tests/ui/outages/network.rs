//! Three nodes that reach each other through relays, which can cut node 1 off from the other two.
//!
//! Promises: clients reach every node all the time at [`Network::url`]. A cut connection is silent, as
//! one whose packets are dropped. Nodes and relays end with the value.

use std::net::{IpAddr, Ipv4Addr};

use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::support::api::Api;
use crate::support::node::Node;
use crate::support::ports;
use crate::support::wait::wait_until;

/// The address from which node 1 connects to the others.
const SOURCE_OF_NODE_1: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2));

/// A running cluster with its relays.
#[derive(Debug)]
pub(super) struct Network {
    nodes: Vec<Node>,
    is_cut: watch::Sender<bool>,
    _relays: JoinSet<()>,
    _dir: TempDir,
}

impl Network {
    /// Starts the nodes and waits until all are ready.
    pub(super) async fn start() -> Self {
        let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
        let (is_cut, mut relays) = (watch::Sender::new(false), JoinSet::new());
        let members: Vec<(u64, u16)> = (1..=3).zip(ports::free(3)).collect();
        let mut founders = Vec::new();
        for &(id, port) in &members {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            founders.push(format!("{id}={}", listener.local_addr().unwrap()));
            relays.spawn(relay(listener, id, port, is_cut.subscribe()));
        }
        let start = |(id, port): (u64, u16)| {
            let mut flags = vec![format!("--founders={}", founders.join(",")), "--groups=3".into()];
            flags.extend((id == 1).then(|| format!("--peer-source={SOURCE_OF_NODE_1}")));
            let data_dir = dir.path().join(format!("data-{id}"));
            let mut node = Node::new(id, port, &data_dir, dir.path(), &flags);
            node.start();
            node
        };
        let nodes: Vec<Node> = members.into_iter().map(start).collect();
        let api = Api::new();
        for node in &nodes {
            wait_until(&format!("node {} is ready", node.id), async || {
                let answer = api.get_path(&node.url(), "/readyz").await;
                if answer.is_ok_and(|answer| answer.status == 200) {
                    Ok(())
                } else {
                    Err(node.tail())
                }
            })
            .await;
        }
        Self { nodes, is_cut, _relays: relays, _dir: dir }
    }

    /// Returns the URL of a node, without its relay.
    pub(super) fn url(&self, id: u64) -> String {
        self.nodes.iter().find(|node| node.id == id).unwrap().url()
    }

    /// Cuts the connections of node 1 with the other nodes, or restores them.
    pub(super) fn cut_off_node_1(&self, is_cut: bool) {
        self.is_cut.send_replace(is_cut);
    }
}

/// Passes connections on to the node at `port`.
async fn relay(listener: TcpListener, node: u64, port: u16, is_cut: watch::Receiver<bool>) {
    let mut connections = JoinSet::new();
    while let Ok((mut from, source)) = listener.accept().await {
        let is_of_node_1 = node == 1 || source.ip() == SOURCE_OF_NODE_1;
        let mut is_cut = is_cut.clone();
        connections.spawn(async move {
            let Ok(mut to) = TcpStream::connect(("127.0.0.1", port)).await else { return };
            from.set_nodelay(true).and_then(|()| to.set_nodelay(true)).unwrap();
            tokio::select! {
                biased;
                () = until(&mut is_cut, true), if is_of_node_1 => {}
                _ = tokio::io::copy_bidirectional(&mut from, &mut to) => return,
            }
            // Bytes may be lost, so the connection is closed when the network is back.
            until(&mut is_cut, false).await;
        });
    }
}

/// Waits until the state of the network is `wanted`, or the network ends.
async fn until(is_cut: &mut watch::Receiver<bool>, wanted: bool) {
    drop(is_cut.wait_for(|now| *now == wanted).await);
}
