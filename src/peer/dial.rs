//! TCP connections to nodes whose host names may have several addresses.
//!
//! An address that does not answer takes the system minutes to time out. If addresses were tried
//! one after the other, it would hide those after it. So they are tried in parallel, each a moment
//! after the one before (RFC 8305, "Happy Eyeballs").
//!
//! Promises: the first address that answers is used, and all are tried within half of
//! [`PEER_CONNECT_TIMEOUT`]. If an address answers but belongs to another node, the next attempt
//! starts with another one.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::net::{TcpSocket, TcpStream};

use crate::limits::{PEER_ADDRESSES_MAX, PEER_CONNECT_TIMEOUT, PEER_DIAL_STAGGER};
use tetrarch_model::NodeId;

/// Connects to one of the IP addresses of a node.
#[derive(Debug, Default)]
pub struct Dialer {
    /// The position of the address with which the next attempt to reach each node begins.
    next: Mutex<HashMap<NodeId, usize>>,
    /// The address that has last accepted a connection for each node.
    last_connected: Mutex<HashMap<NodeId, SocketAddr>>,
    /// The size of each socket's send buffer; with `None` the system adapts it to the connection.
    send_buffer_bytes: Option<u32>,
}

impl Dialer {
    /// Creates a dialer whose sockets have a send buffer of a fixed size.
    #[cfg(test)]
    pub(super) fn with_send_buffer(bytes: u32) -> Self {
        Self { send_buffer_bytes: Some(bytes), ..Self::default() }
    }

    /// Connects to the first of these addresses that answers, from `source` if it is set. Also
    /// returns the position of that address, for [`Self::record_handshake`].
    pub(super) async fn dial(
        &self,
        to: NodeId,
        addresses: &[SocketAddr],
        source: Option<IpAddr>,
    ) -> io::Result<(TcpStream, usize)> {
        let mut known = addresses.to_vec();
        known.retain(|address| source.is_none_or(|from| from.is_ipv4() == address.is_ipv4()));
        let first = self.next.lock().get(&to).copied().unwrap_or(0);
        let first = first.checked_rem(known.len()).unwrap_or(0);
        let mut order = order(&known, first);
        order.truncate(PEER_ADDRESSES_MAX);
        // If none of them answers, the next attempt begins with the addresses that were left out.
        self.next.lock().insert(to, first + order.len());
        let stream = race(order, source, self.send_buffer_bytes).await?;
        crate::limit_unsent_bytes(&stream);
        let address = stream.peer_addr()?;
        self.last_connected.lock().insert(to, address);
        let position = known.iter().position(|known| *known == address).unwrap_or(first);
        // Unless the handshake confirms the node, the next attempt begins with another address.
        self.next.lock().insert(to, position + 1);
        Ok((stream, position))
    }

    /// Returns the address that has last accepted a connection for a node.
    pub(super) fn last_connected(&self, to: NodeId) -> Option<SocketAddr> {
        self.last_connected.lock().get(&to).copied()
    }

    /// Records that the handshake at this address succeeded: the next attempt begins with it.
    pub(super) fn record_handshake(&self, to: NodeId, position: usize) {
        self.next.lock().insert(to, position);
    }
}

/// Returns the addresses from position `first` on, alternating between IPv4 and IPv6, so that an
/// unreachable family delays the connection by one step and not by many.
fn order(known: &[SocketAddr], first: usize) -> Vec<SocketAddr> {
    let from_first = known.iter().copied().cycle().skip(first).take(known.len());
    let Some(preferred) = known.get(first) else { return Vec::new() };
    let (same, other): (Vec<_>, Vec<_>) =
        from_first.partition(|address| address.is_ipv4() == preferred.is_ipv4());
    let (mut same, mut other) = (same.into_iter(), other.into_iter());
    let mut order = Vec::with_capacity(known.len());
    while order.len() < known.len() {
        order.extend(same.next());
        order.extend(other.next());
    }
    order
}

/// Returns the first connection that succeeds. The next address is tried after a moment, or as soon
/// as one has failed.
async fn race(
    addresses: Vec<SocketAddr>,
    source: Option<IpAddr>,
    send_buffer_bytes: Option<u32>,
) -> io::Result<TcpStream> {
    let count = u32::try_from(addresses.len()).unwrap_or(u32::MAX).max(1);
    let stagger = PEER_DIAL_STAGGER.min(PEER_CONNECT_TIMEOUT / 2 / count);
    let mut waiting = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut failure = no_address(source);
    loop {
        if let Some(address) = waiting.next() {
            attempts.push(connect(address, source, send_buffer_bytes));
        }
        tokio::select! {
            attempt = attempts.next() => match attempt {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => failure = error,
                None => return Err(failure),
            },
            () = tokio::time::sleep(stagger), if waiting.len() > 0 => {}
        }
    }
}

async fn connect(
    to: SocketAddr,
    source: Option<IpAddr>,
    send_buffer_bytes: Option<u32>,
) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(source) = source {
        socket.bind((source, 0).into())?;
    }
    if let Some(bytes) = send_buffer_bytes {
        socket.set_send_buffer_size(bytes)?;
    }
    socket.connect(to).await
}

fn no_address(source: Option<IpAddr>) -> io::Error {
    let reason = match source {
        Some(source) => format!("it has no address that can be reached from {source}"),
        None => "the host name has no address".to_owned(),
    };
    io::Error::new(io::ErrorKind::AddrNotAvailable, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn address_families_alternate() {
        let known = addresses(&["[::1]:1", "[::2]:1", "[::3]:1", "1.1.1.1:1", "1.1.1.2:1"]);
        let wanted = addresses(&["[::1]:1", "1.1.1.1:1", "[::2]:1", "1.1.1.2:1", "[::3]:1"]);
        assert_eq!(order(&known, 0), wanted);
        let wanted = addresses(&["1.1.1.2:1", "[::1]:1", "1.1.1.1:1", "[::2]:1", "[::3]:1"]);
        assert_eq!(order(&known, 4), wanted);
        assert!(order(&[], 0).is_empty());
    }
}
