//! Relays between the example programs and the nodes, which can withhold a response.
//!
//! Why it exists: a kill at a random moment rarely meets a write that has taken effect and is not yet
//! answered. With a relay every run has this case.
//!
//! Promises: responses name relays in place of nodes, so a client that learns the leaders stays here.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::support::cluster::Cluster;
use crate::support::ports;
use crate::support::wait::GIVE_UP_AFTER;

/// The text of the request whose response is to be withheld, and who gets its connection.
type Wanted = Arc<Mutex<Option<(String, oneshot::Sender<TcpStream>)>>>;

/// The addresses of each node and of its relay. Both have the same length.
type Addresses = Arc<BTreeMap<u64, (String, String)>>;

/// One relay for each node.
pub(super) struct Relays {
    addresses: Addresses,
    tasks: BTreeMap<u64, JoinSet<()>>,
    wanted: Wanted,
}

/// The wait for a response to withhold.
pub(super) struct Interception(oneshot::Receiver<TcpStream>);

impl Interception {
    /// Returns the connection of the program that waits for the response. A drop closes it.
    pub(super) async fn wait(self) -> TcpStream {
        let connection = timeout(GIVE_UP_AFTER, self.0).await;
        connection.expect("no such request has succeeded, so a kill would meet no work").unwrap()
    }
}

impl Relays {
    pub(super) async fn start(cluster: &Cluster) -> Self {
        let address = |port| format!("127.0.0.1:{port}");
        let ids = cluster.ids();
        let pairs = ids.iter().zip(ports::free(ids.len()));
        let pairs = pairs.map(|(id, port)| (*id, (address(cluster.node(*id).port), address(port))));
        let addresses: Addresses = Arc::new(pairs.collect());
        let (mut tasks, wanted) = (BTreeMap::<u64, JoinSet<()>>::new(), Wanted::default());
        for (id, (_, relay)) in addresses.iter() {
            let listener = TcpListener::bind(relay).await.unwrap();
            let task = accept(listener, *id, Arc::clone(&addresses), Arc::clone(&wanted));
            tasks.entry(*id).or_default().spawn(task);
        }
        Self { addresses, tasks, wanted }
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
        self.tasks.remove(&id);
    }
}

async fn accept(listener: TcpListener, id: u64, addresses: Addresses, wanted: Wanted) {
    let mut connections = JoinSet::new();
    while let Ok((program, _)) = listener.accept().await {
        connections.spawn(relay(program, id, Arc::clone(&addresses), Arc::clone(&wanted)));
    }
}

async fn relay(
    mut program: TcpStream,
    id: u64,
    addresses: Addresses,
    wanted: Wanted,
) -> io::Result<()> {
    let mut node = TcpStream::connect(&addresses[&id].0).await?;
    node.set_nodelay(true)?;
    program.set_nodelay(true)?;
    let (mut request, mut response) = (Vec::new(), Vec::with_capacity(1 << 16));
    loop {
        let sent = request.len();
        tokio::select! {
            count = program.read_buf(&mut request) => {
                if count? == 0 {
                    return Ok(());
                }
                node.write_all(&request[sent..]).await?;
            }
            count = node.read_buf(&mut response) => {
                if count? == 0 {
                    return Ok(());
                }
                let is_success = response.starts_with(b"HTTP/1.1 2");
                let asked = String::from_utf8_lossy(&request).into_owned();
                let found = wanted.lock().take_if(|(text, _)| is_success && asked.contains(&*text));
                if let Some((_, sender)) = found {
                    drop(sender.send(program));
                    return Ok(());
                }
                for (node, relay) in addresses.values() {
                    replace(&mut response, node.as_bytes(), relay.as_bytes());
                }
                program.write_all(&response).await?;
                request.clear();
                response.clear();
            }
        }
    }
}

fn replace(bytes: &mut [u8], old: &[u8], new: &[u8]) {
    for at in 0..bytes.len() {
        if bytes[at..].starts_with(old) {
            bytes[at..at + old.len()].copy_from_slice(new);
        }
    }
}
