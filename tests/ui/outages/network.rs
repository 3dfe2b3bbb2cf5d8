//! Three nodes that reach each other through relays, which can cut node 1 off from the other two.
//!
//! Promises: clients reach every node all the time at [`Network::url`]. A cut connection is silent, as
//! one whose packets are dropped. Nodes and relays end with the value.

use std::net::{IpAddr, Ipv4Addr};

use tempfile::TempDir;
use tetrarch_testkit::fault_proxy::{Action, FaultProxy, Filter, Side};
use tokio::sync::watch;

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
    _relays: Vec<FaultProxy>,
    _dir: TempDir,
}

impl Network {
    /// Starts the nodes and waits until all are ready.
    pub(super) async fn start() -> Self {
        let dir = TempDir::with_prefix("tetrarch-test-").unwrap();
        let (is_cut, mut relays) = (watch::Sender::new(false), Vec::new());
        let members: Vec<(u64, u16)> = (1..=3).zip(ports::free(3)).collect();
        let mut founders = Vec::new();
        for &(id, port) in &members {
            let is_cut = is_cut.subscribe();
            let relay = FaultProxy::start(move |source| {
                let is_of_node_1 = id == 1 || source.ip() == SOURCE_OF_NODE_1;
                (format!("127.0.0.1:{port}"), Partition { is_of_node_1, is_cut: is_cut.clone() })
            });
            let relay = relay.await.unwrap();
            founders.push(format!("{id}={}", relay.address()));
            relays.push(relay);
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

/// Silences a connection of node 1 while that node is cut off.
struct Partition {
    is_of_node_1: bool,
    is_cut: watch::Receiver<bool>,
}

impl Filter for Partition {
    async fn filter(&mut self, _from: Side, chunk: Vec<u8>) -> Action {
        if !(self.is_of_node_1 && *self.is_cut.borrow()) {
            return Action::Forward(chunk);
        }
        // The chunk is lost, so the connection is closed when the network is back.
        drop(self.is_cut.wait_for(|is_cut| !is_cut).await);
        Action::Close
    }
}
