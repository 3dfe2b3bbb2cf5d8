//! A TCP proxy in front of each node: the network that needs no privileges.
//!
//! Node i listens on 127.0.1.i, which clients use directly, and advertises another port of that address to the other
//! nodes, where its proxy listens. Nodes connect from their own address, so that the proxy knows the directed links of
//! a connection from its source address:
//!
//! ```text
//!   node 1 (127.0.1.1) ----> proxy of node 2 ----> node 2 (127.0.1.2)
//!           link 1->2 carries the bytes to the right, link 2->1 those to the left
//! ```
//!
//! macOS has only 127.0.0.1. There the proxy reads the source from the `User-Agent` of the connection's first request,
//! which needs plain HTTP.
//!
//! Promises: what a stalled link holds back is delivered, in order, when it opens, as TCP would
//! retransmit it; a connection is established only when both directions are open. It does not
//! support faults of single packets (reordering, duplication); loss has the effect of the delay
//! that it causes.

mod forward;
#[cfg(test)]
mod tests;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::OnceLock;
use std::time::Duration;

use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};

use super::links::{LinkBlock, Links};
use crate::cluster::tasks::TaskSet;
use forward::{ProxyRoute, pump};

/// The maximum number of bytes that a new connection may send before it is established.
const PRELUDE_MAX: usize = 64 * 1024;
/// The pause after a failed accept, whose only expected cause is a lack of file descriptors.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);
/// The `User-Agent` of a node, before its id.
const NODE_AGENT: &str = "tetrarch-node/";
/// More bytes than the head of a node's request has.
const REQUEST_HEAD_MAX: usize = 2048;

/// Returns whether this machine has a loopback address for each node.
pub(crate) fn has_own_addresses() -> bool {
    static HAS: OnceLock<bool> = OnceLock::new();
    *HAS.get_or_init(|| std::net::UdpSocket::bind((Ipv4Addr::new(127, 0, 1, 1), 0)).is_ok())
}

/// Returns the address at which a node and its proxy listen, and from which the node connects.
pub(crate) fn own_address(number: u32) -> Ipv4Addr {
    match has_own_addresses() {
        true => Ipv4Addr::new(127, 0, 1, u8::try_from(number).expect("there are few nodes")),
        false => Ipv4Addr::LOCALHOST,
    }
}

/// Starts the proxy of the node that listens at `node`.
pub(crate) fn start(
    tasks: &TaskSet,
    links: &Links,
    number: u32,
    listener: TcpListener,
    node: SocketAddr,
) {
    let (workers, links) = (tasks.clone(), links.clone());
    tasks.spawn("proxy", async move {
        loop {
            let Ok((stream, from)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_AGAIN).await;
                continue;
            };
            let links = links.clone();
            workers.spawn("connection", async move {
                let from = match node.ip() == Ipv4Addr::LOCALHOST {
                    true => named_id(&stream).await.map(|id| links.number_of(id)),
                    false => number_of(from.ip()),
                };
                carry(stream, node, &ProxyRoute { links, from, to: number }).await;
            });
        }
    });
}

/// Returns the node with this address; connections from other addresses are forwarded without
/// faults.
fn number_of(ip: IpAddr) -> Option<u32> {
    match ip {
        IpAddr::V4(ip) => match ip.octets() {
            [127, 0, 1, number] => Some(u32::from(number)),
            _ => None,
        },
        IpAddr::V6(_) => None,
    }
}

/// Returns the id of the node that the first request names. A node writes the head of that request in one piece.
async fn named_id(stream: &TcpStream) -> Option<u32> {
    let mut head = vec![0; REQUEST_HEAD_MAX];
    let length = stream.peek(&mut head).await.ok()?;
    let head = String::from_utf8_lossy(head.get(..length)?);
    head.split_once(NODE_AGENT)?.1.split_once('\r')?.0.parse().ok()
}

/// Forwards one connection until both ends have closed it or a link is cut.
async fn carry(mut client: TcpStream, node: SocketAddr, route: &ProxyRoute) {
    if route.is_cut() {
        route.count_refused();
        return reset(&client);
    }
    let Some(prelude) = until_open(&mut client, route).await else { return reset(&client) };
    let Ok(mut server) = TcpStream::connect(node).await else { return reset(&client) };
    // Without it, small frames would wait for acknowledgements, on loopback too.
    drop(client.set_nodelay(true));
    drop(server.set_nodelay(true));
    let broken = {
        let (from_client, to_client) = client.split();
        let (from_server, to_server) = server.split();
        let there = pump(from_client, to_server, route, route.there(), prelude);
        let back = pump(from_server, to_client, route, route.back(), Vec::new());
        tokio::select! {
            () = route.until_cut() => true,
            // A reset of one end resets the other; an end that is only closed for writing may still
            // read.
            ended = async { tokio::try_join!(there, back) } => ended.is_err(),
        }
    };
    if broken {
        reset(&client);
        reset(&server);
    }
}

/// Waits until both directions are open, and returns the data that arrived meanwhile; `None` if the
/// client closed the connection.
async fn until_open(client: &mut TcpStream, route: &ProxyRoute) -> Option<Vec<u8>> {
    let mut prelude = Vec::new();
    if route.is_open() {
        return Some(prelude);
    }
    let gone = async {
        let mut chunk = vec![0; forward::CHUNK_BYTES];
        loop {
            match client.read(&mut chunk).await {
                Ok(0) | Err(_) => return,
                Ok(read) => {
                    route.count_withheld(read);
                    prelude.extend_from_slice(chunk.get(..read).unwrap_or_default());
                }
            }
            if prelude.len() > PRELUDE_MAX {
                return;
            }
        }
    };
    let is_let = tokio::select! {
        () = gone => false,
        () = route.until_cut() => false,
        () = route.until_open() => true,
    };
    is_let.then_some(prelude)
}

/// Makes the end of a connection a reset, which the other end sees as an error.
fn reset(stream: &TcpStream) {
    // A closed socket needs no reset.
    drop(stream.set_zero_linger());
}

impl ProxyRoute {
    /// Returns the directed links of this connection, if it is one between nodes.
    fn pairs(&self) -> [Option<(u32, u32)>; 2] {
        [self.from.map(|from| (from, self.to)), self.from.map(|from| (self.to, from))]
    }

    fn blocks(&self) -> impl Iterator<Item = LinkBlock> {
        let links = self.pairs().into_iter().flatten();
        links.filter_map(|(from, to)| Some(self.links.get(from, to)?.settings().block))
    }

    fn is_cut(&self) -> bool {
        self.blocks().any(|block| block == LinkBlock::Cut)
    }

    fn is_open(&self) -> bool {
        self.blocks().all(|block| block == LinkBlock::Open) && !self.is_dropped()
    }

    /// An attempt counts, although nothing was sent yet.
    fn count_refused(&self) {
        self.count_withheld(1);
    }

    fn count_withheld(&self, bytes: usize) {
        for (from, to) in self.pairs().into_iter().flatten() {
            if let Some(link) = self.links.get(from, to)
                && (link.settings().block != LinkBlock::Open || self.is_dropped())
            {
                link.count_withheld(bytes);
            }
        }
    }

    async fn until_cut(&self) {
        let [there, back] = self.pairs().map(|pair| async move {
            match pair.and_then(|(from, to)| self.links.get(from, to)) {
                Some(link) => link.until(|block| block == LinkBlock::Cut).await,
                None => std::future::pending().await,
            }
        });
        tokio::select! { () = there => {}, () = back => {} }
    }

    async fn until_open(&self) {
        while !self.is_open() {
            self.until_not_dropped().await;
            for (from, to) in self.pairs().into_iter().flatten() {
                if let Some(link) = self.links.get(from, to) {
                    link.until(|block| block == LinkBlock::Open).await;
                }
            }
        }
    }
}
