//! TCP proxies in front of the peer ports of a cluster, which can stop or throttle what passes.
//!
//! Why it exists: a comparison under network faults is fair only if one mechanism causes them in both stores.
//!
//! Promises: a proxy carries the connections that other nodes open to its node, in both directions. It holds data back
//! and loses none. Throttled proxies share one bandwidth: a limit for each port would depend on which node connects, and
//! etcd's followers connect to their leader. All proxies end with the value.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::stats::ratio;
use tetrarch_runtime::Tasks;

/// The most bytes that are forwarded at a time.
const CHUNK_BYTES: usize = 4 * 1024;

/// The receive buffer of a proxy's sockets. The default on loopback would hide seconds of a slow link.
const BUFFER_BYTES: u32 = 64 * 1024;

/// The most connections that wait to be accepted.
const BACKLOG: u32 = 128;

/// How far a throttled link may catch up after a late timer.
const BURST: Duration = Duration::from_millis(10);

/// The state of a node's link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    Open,
    /// Nothing passes.
    Blocked,
    /// So many bytes pass per second, through all throttled proxies and in both directions together.
    Throttled(u64),
}

/// The proxies of one cluster.
#[derive(Debug)]
pub(crate) struct PeerProxies {
    tasks: Tasks,
    links: Mutex<Vec<watch::Sender<Link>>>,
    /// The time at which the throttled links have sent what they were given.
    free_at: Arc<Mutex<Instant>>,
    stop: DropGuard,
}

/// What the connections of one proxy share.
#[derive(Clone)]
struct Proxy {
    link: watch::Receiver<Link>,
    free_at: Arc<Mutex<Instant>>,
}

impl PeerProxies {
    pub(crate) fn new(tasks: &Tasks) -> Self {
        Self {
            tasks: tasks.clone(),
            links: Mutex::default(),
            free_at: Arc::new(Mutex::new(Instant::now())),
            stop: CancellationToken::new().drop_guard(),
        }
    }

    /// Starts the proxy of the next site, whose node listens at `node`; returns the proxy's address.
    pub(crate) fn add(&self, node: SocketAddr) -> io::Result<SocketAddr> {
        let socket = small_socket()?;
        socket.bind((node.ip(), 0).into())?;
        let listener = socket.listen(BACKLOG)?;
        let address = listener.local_addr()?;
        let (sender, link) = watch::channel(Link::Open);
        self.links.lock().push(sender);
        let proxy = Proxy { link, free_at: Arc::clone(&self.free_at) };
        let (tasks, stop) = (self.tasks.clone(), self.stop.token().clone());
        self.tasks.spawn("bench-proxy", async move {
            while let Some(Ok((peer, _))) = stop.run_until_cancelled(listener.accept()).await {
                let (proxy, stop) = (proxy.clone(), stop.clone());
                tasks.spawn("bench-proxy-connection", async move {
                    // An error at one end closes the other, whose node then connects again.
                    drop(stop.run_until_cancelled(carry(peer, node, &proxy)).await);
                });
            }
        });
        Ok(address)
    }

    /// Sets the link of a site, from 1.
    pub(crate) fn set(&self, site: u64, link: Link) {
        let links = self.links.lock();
        let sender =
            (1..).zip(&*links).find_map(|(number, sender)| (site == number).then_some(sender));
        sender.expect("each site has a proxy").send_replace(link);
    }
}

fn small_socket() -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_recv_buffer_size(BUFFER_BYTES)?;
    Ok(socket)
}

async fn carry(mut peer: TcpStream, node: SocketAddr, proxy: &Proxy) -> io::Result<()> {
    let mut node = small_socket()?.connect(node).await?;
    peer.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let ((from_peer, to_peer), (from_node, to_node)) = (peer.split(), node.split());
    tokio::try_join!(proxy.copy(from_peer, to_node), proxy.copy(from_node, to_peer)).map(drop)
}

impl Proxy {
    async fn copy(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
        let (mut link, mut chunk) = (self.link.clone(), vec![0; CHUNK_BYTES]);
        loop {
            let length = from.read(&mut chunk).await?;
            let state =
                *link.wait_for(|link| *link != Link::Blocked).await.map_err(io::Error::other)?;
            let Some(bytes) = chunk.get(..length).filter(|_| length > 0) else {
                return to.shutdown().await;
            };
            if let Link::Throttled(rate) = state {
                sleep_until(self.reserve(Duration::from_secs_f64(ratio(length as u64, rate))))
                    .await;
            }
            to.write_all(bytes).await?;
        }
    }

    /// Reserves the link for this time; returns its end.
    fn reserve(&self, time: Duration) -> Instant {
        let mut free_at = self.free_at.lock();
        *free_at = (*free_at + BURST).max(Instant::now()) + time - BURST;
        *free_at
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn link_holds_data_back_and_limits_its_rate() {
        let (node, proxies) =
            (TcpListener::bind("127.0.0.1:0").await.unwrap(), PeerProxies::new(&Tasks::default()));
        let mut peer =
            TcpStream::connect(proxies.add(node.local_addr().unwrap()).unwrap()).await.unwrap();
        let (mut accepted, mut received) = (node.accept().await.unwrap().0, [0; 20_000]);
        proxies.set(1, Link::Blocked);
        peer.write_all(&[7; 20_000]).await.unwrap();
        assert!(timeout(Duration::from_millis(50), accepted.read(&mut received)).await.is_err());
        let began = Instant::now();
        proxies.set(1, Link::Throttled(100_000));
        accepted.read_exact(&mut received).await.unwrap();
        assert!(received == [7; 20_000] && began.elapsed() >= Duration::from_millis(200) - BURST);
        // The other direction of another proxy needs the same bandwidth.
        let mut other =
            TcpStream::connect(proxies.add(node.local_addr().unwrap()).unwrap()).await.unwrap();
        let mut sender = node.accept().await.unwrap().0;
        proxies.set(2, Link::Throttled(100_000));
        let before = *proxies.free_at.lock();
        sender.write_all(&[7; 20_000]).await.unwrap();
        other.read_exact(&mut received).await.unwrap();
        assert!(*proxies.free_at.lock() > before);
        drop(proxies);
        assert_eq!(accepted.read(&mut received).await.unwrap(), 0);
    }
}
