//! Relays between the example programs and the nodes, which can withhold a response.
//!
//! Why it exists: a kill at a random moment rarely meets a write that has taken effect and is not yet
//! answered. With a relay every run has this case.
//!
//! Promises: responses name relays in place of nodes, so a client that learns the leaders stays here.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tetrarch_testkit::fault_proxy::{Action, FaultProxy, Filter, Side};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::support::cluster::Cluster;
use crate::support::ports;
use crate::support::wait::GIVE_UP_AFTER;

/// A withheld response. A drop closes the connection of the program that waits for it.
type Withheld = oneshot::Receiver<()>;

/// The text of the request whose response is to be withheld, and who waits for that.
type Wanted = Arc<Mutex<Option<(String, oneshot::Sender<Withheld>)>>>;

/// The addresses of each node and of its relay. Both have the same length.
type Addresses = Arc<BTreeMap<u64, (String, String)>>;

/// One relay for each node.
pub(super) struct Relays {
    addresses: Addresses,
    proxies: BTreeMap<u64, FaultProxy>,
    wanted: Wanted,
}

/// The wait for a response to withhold.
pub(super) struct Interception(oneshot::Receiver<Withheld>);

impl Interception {
    /// Waits until the response is withheld.
    pub(super) async fn wait(self) -> Withheld {
        let connection = timeout(GIVE_UP_AFTER, self.0).await;
        connection.expect("no such request has succeeded, so a kill would meet no work").unwrap()
    }
}

impl Relays {
    pub(super) async fn start(cluster: &Cluster) -> Self {
        let address = |port| format!("127.0.0.1:{port}");
        let ids = cluster.ids();
        let ports: BTreeMap<u64, u16> = ids.iter().copied().zip(ports::free(ids.len())).collect();
        let pairs =
            ports.iter().map(|(id, port)| (*id, (cluster.node(*id).address(), address(*port))));
        let addresses: Addresses = Arc::new(pairs.collect());
        let (mut proxies, wanted) = (BTreeMap::new(), Wanted::default());
        for (id, port) in ports {
            let (addresses, wanted) = (Arc::clone(&addresses), Arc::clone(&wanted));
            let (node, filter) = (
                cluster.node(id).address(),
                Interceptor { addresses, wanted, request: Vec::new() },
            );
            let proxy = FaultProxy::start_at(port, move |_| (node.clone(), filter.clone()));
            proxies.insert(id, proxy.await.unwrap());
        }
        Self { addresses, proxies, wanted }
    }

    /// Returns the value of `TETRARCH_ENDPOINTS`, with this node first.
    pub(super) fn endpoints(&self, first: u64) -> String {
        let mut all = Vec::from_iter(self.addresses.iter());
        all.sort_by_key(|(id, _)| **id != first);
        all.iter().map(|(_, (_, relay))| relay.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Withholds the next successful response to a request that contains this text.
    pub(super) fn intercept(&self, text: &str) -> Interception {
        let (sender, receiver) = oneshot::channel();
        *self.wanted.lock() = Some((text.to_owned(), sender));
        Interception(receiver)
    }

    /// Makes the relay of a node refuse connections, as a dead node does.
    pub(super) fn close(&mut self, id: u64) {
        self.proxies.remove(&id);
    }
}

/// Withholds the wanted response, and replaces the addresses in all others.
#[derive(Clone)]
struct Interceptor {
    addresses: Addresses,
    wanted: Wanted,
    /// What the program has sent since the last response.
    request: Vec<u8>,
}

impl Filter for Interceptor {
    async fn filter(&mut self, from: Side, mut chunk: Vec<u8>) -> Action {
        if from == Side::Client {
            self.request.extend(&chunk);
            return Action::Forward(chunk);
        }
        let is_success = chunk.starts_with(b"HTTP/1.1 2");
        let asked = String::from_utf8_lossy(&std::mem::take(&mut self.request)).into_owned();
        let found = self.wanted.lock().take_if(|(text, _)| is_success && asked.contains(&*text));
        if let Some((_, sender)) = found {
            let (mut connection, withheld) = oneshot::channel();
            drop(sender.send(withheld));
            connection.closed().await;
            return Action::Close;
        }
        for (node, relay) in self.addresses.values() {
            replace(&mut chunk, node.as_bytes(), relay.as_bytes());
        }
        Action::Forward(chunk)
    }
}

fn replace(bytes: &mut [u8], old: &[u8], new: &[u8]) {
    for at in 0..bytes.len() {
        if bytes[at..].starts_with(old) {
            bytes[at..at + old.len()].copy_from_slice(new);
        }
    }
}
