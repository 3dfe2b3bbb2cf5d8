//! A TCP proxy on loopback whose filters can change, delay or cut what passes.
//!
//! Promises: each connection has its own target and [`Filter`]. A connection ends when either side
//! closes it. The listener and all connections end with the value.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::ports;

/// The maximum number of bytes that a filter gets at once.
const CHUNK_BYTES: usize = 64 * 1024;

/// The side of a connection that has sent a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The side that has connected to the proxy.
    Client,
    /// The target.
    Server,
}

/// What the proxy does with a chunk.
#[derive(Debug)]
pub enum Action {
    /// Sends these bytes to the other side in its place.
    Forward(Vec<u8>),
    /// Closes the connection.
    Close,
    /// Sends these bytes to the client, and closes the connection.
    ReplyAndClose(Vec<u8>),
}

/// The faults of one connection.
pub trait Filter: Send + 'static {
    /// Decides on a chunk, which is empty if its side has closed. No other chunk of the connection
    /// passes until the call returns.
    fn filter(&mut self, from: Side, chunk: Vec<u8>) -> impl Future<Output = Action> + Send;
}

/// A running proxy.
#[derive(Debug)]
pub struct FaultProxy {
    address: SocketAddr,
    _listener: JoinSet<()>,
}

impl FaultProxy {
    /// Starts a proxy. `route` gets the source of each connection, and returns the address of its
    /// target and its filter.
    pub async fn start<F: Filter>(
        route: impl FnMut(SocketAddr) -> (String, F) + Send + 'static,
    ) -> io::Result<Self> {
        Self::start_at(ports::consecutive(1), route).await
    }

    /// Starts a proxy at a port that the caller has reserved.
    pub async fn start_at<F: Filter>(
        port: u16,
        mut route: impl FnMut(SocketAddr) -> (String, F) + Send + 'static,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let (address, mut task) = (listener.local_addr()?, JoinSet::new());
        task.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, source)) = listener.accept().await {
                let (target, filter) = route(source);
                connections.spawn(connect(client, target, filter));
            }
        });
        Ok(Self { address, _listener: task })
    }

    /// Returns the address at which it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns that address as a URL of HTTP.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }
}

async fn connect(mut client: TcpStream, target: String, filter: impl Filter) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    let filter = Mutex::new(filter);
    let reply = tokio::select! {
        reply = forward(Side::Client, from_client, to_server, &filter) => reply?,
        reply = forward(Side::Server, from_server, to_client, &filter) => reply?,
    };
    client.write_all(&reply).await?;
    client.shutdown().await
}

/// Forwards the chunks of one side until the connection must end; returns the last bytes for the client.
async fn forward(
    side: Side,
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    filter: &Mutex<impl Filter>,
) -> io::Result<Vec<u8>> {
    loop {
        let mut chunk = Vec::with_capacity(CHUNK_BYTES);
        // A reset counts as a close, so that the filter can delay it too.
        let has_closed = from.read_buf(&mut chunk).await.unwrap_or(0) == 0;
        let action = filter.lock().await.filter(side, chunk).await;
        match action {
            Action::Forward(bytes) => to.write_all(&bytes).await?,
            Action::Close => break,
            Action::ReplyAndClose(reply) => return Ok(reply),
        }
        if has_closed {
            break;
        }
    }
    Ok(Vec::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Changes the client's bytes to upper case, and cuts the server's after the first.
    struct UpperCaseAndCut;

    impl Filter for UpperCaseAndCut {
        async fn filter(&mut self, from: Side, chunk: Vec<u8>) -> Action {
            match from {
                Side::Client => Action::Forward(chunk.to_ascii_uppercase()),
                Side::Server => Action::ReplyAndClose(chunk[..1].to_vec()),
            }
        }
    }

    /// Returns a proxy and both ends of a connection through it.
    async fn connected() -> (FaultProxy, TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = listener.local_addr().unwrap();
        let proxy =
            FaultProxy::start_at(0, move |_| (target.to_string(), UpperCaseAndCut)).await.unwrap();
        let client = TcpStream::connect(proxy.address()).await.unwrap();
        (proxy, client, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn filter_changes_and_cuts_what_passes() {
        let (_proxy, mut client, mut server) = connected().await;
        client.write_all(b"a").await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), b'A');
        server.write_all(b"yes").await.unwrap();
        let mut reply = String::new();
        client.read_to_string(&mut reply).await.unwrap();
        assert_eq!(reply, "y");
    }

    #[tokio::test]
    async fn connections_end_with_the_proxy() {
        let (proxy, mut client, mut server) = connected().await;
        drop(proxy);
        assert!(client.read_u8().await.is_err() && server.read_u8().await.is_err());
    }
}
