//! Relays between clients and the nodes, which can withhold a response.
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

/// A withheld response. A drop closes the connection that waits for it, or ends its delay.
type Withheld = oneshot::Receiver<()>;

/// The response that is to be withheld.
struct Wanted {
    /// A part of its request.
    text: String,
    /// Whether the client never gets it.
    is_lost: bool,
    waiter: oneshot::Sender<Withheld>,
}

/// What all connections of the relays share.
#[derive(Default)]
struct Shared {
    wanted: Mutex<Option<Wanted>>,
    /// The answered requests with their nodes, oldest first.
    log: Mutex<Vec<(u64, String)>>,
}

/// The addresses of each node and of its relay. Both have the same length.
type Addresses = Arc<BTreeMap<u64, (String, String)>>;

/// One relay for each node.
pub(crate) struct Relays {
    addresses: Addresses,
    proxies: BTreeMap<u64, FaultProxy>,
    shared: Arc<Shared>,
}

/// The wait for a response to withhold.
pub(crate) struct Interception(oneshot::Receiver<Withheld>);

impl Interception {
    /// Waits until the response is withheld.
    pub(crate) async fn wait(self) -> Withheld {
        let connection = timeout(GIVE_UP_AFTER, self.0).await;
        connection.expect("no such request has succeeded, so a fault would meet no work").unwrap()
    }
}

impl Relays {
    pub(crate) async fn start(cluster: &Cluster) -> Self {
        let ports = ports::free(cluster.ids().len());
        let mut relays = Self::closed(cluster, &ports);
        for (id, port) in cluster.ids().into_iter().zip(ports) {
            let route = relays.route(id);
            let proxy = FaultProxy::start_at(port, move |_| route.clone());
            relays.proxies.insert(id, proxy.await.unwrap());
        }
        relays
    }

    /// Starts only a balancer, which connects to the nodes in turn. Responses name closed ports.
    pub(crate) async fn behind_balancer(cluster: &Cluster) -> (Self, FaultProxy) {
        let relays = Self::closed(cluster, &ports::free(cluster.ids().len()));
        let routes = Vec::from_iter(cluster.ids().into_iter().map(|id| relays.route(id)));
        let mut routes = routes.into_iter().cycle();
        (relays, FaultProxy::start(move |_| routes.next().unwrap()).await.unwrap())
    }

    fn closed(cluster: &Cluster, ports: &[u16]) -> Self {
        let pairs = cluster.ids().into_iter().zip(ports);
        let pairs =
            pairs.map(|(id, port)| (id, (cluster.node(id).address(), format!("127.0.0.1:{port}"))));
        Self {
            addresses: Arc::new(pairs.collect()),
            proxies: BTreeMap::new(),
            shared: Arc::default(),
        }
    }

    /// Returns the target and the filter of a connection to a node.
    fn route(&self, node: u64) -> (String, Interceptor) {
        let (addresses, shared) = (Arc::clone(&self.addresses), Arc::clone(&self.shared));
        let target = self.addresses[&node].0.clone();
        (target, Interceptor { addresses, shared, node, request: Vec::new() })
    }

    /// Returns the address of a node's relay.
    pub(crate) fn address(&self, node: u64) -> &str {
        &self.addresses[&node].1
    }

    /// Returns the node of each answered request that contains this text, oldest first.
    pub(crate) fn answered(&self, text: &str) -> Vec<u64> {
        let log = self.shared.log.lock();
        log.iter().filter(|(_, request)| request.contains(text)).map(|(node, _)| *node).collect()
    }

    /// Forgets the answered requests.
    pub(crate) fn clear_log(&self) {
        self.shared.log.lock().clear();
    }

    /// Returns the value of `TETRARCH_ENDPOINTS`, with this node first.
    pub(crate) fn endpoints(&self, first: u64) -> String {
        let mut all = Vec::from_iter(self.addresses.iter());
        all.sort_by_key(|(id, _)| **id != first);
        all.iter().map(|(_, (_, relay))| relay.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Withholds the next successful response to a request that contains this text.
    pub(crate) fn intercept(&self, text: &str) -> Interception {
        self.withhold(text, true)
    }

    /// Like [`Self::intercept`], but the response arrives in the end.
    pub(crate) fn delay(&self, text: &str) -> Interception {
        self.withhold(text, false)
    }

    fn withhold(&self, text: &str, is_lost: bool) -> Interception {
        let (waiter, receiver) = oneshot::channel();
        *self.shared.wanted.lock() = Some(Wanted { text: text.to_owned(), is_lost, waiter });
        Interception(receiver)
    }

    /// Makes the relay of a node refuse connections, as a dead node does.
    pub(crate) fn close(&mut self, id: u64) {
        self.proxies.remove(&id);
    }
}

/// Withholds the wanted response, and replaces the addresses in all others.
#[derive(Clone)]
struct Interceptor {
    addresses: Addresses,
    shared: Arc<Shared>,
    node: u64,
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
        let found = self.shared.wanted.lock().take_if(|it| is_success && asked.contains(&it.text));
        if chunk.starts_with(b"HTTP/1.1 ") {
            self.shared.log.lock().push((self.node, asked));
        }
        if let Some(wanted) = found {
            let (mut connection, withheld) = oneshot::channel();
            drop(wanted.waiter.send(withheld));
            connection.closed().await;
            if wanted.is_lost {
                return Action::Close;
            }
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
