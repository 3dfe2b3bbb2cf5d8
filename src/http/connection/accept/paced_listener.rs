//! A listener that leaves new connections unread while the node's backpressure does not admit them.
//!
//! Why it exists: clients that open another connection for each waiting request bring work faster than a node can refuse
//! it. They cannot be left in the kernel's backlog, which probes and other nodes share with them. So the listener accepts
//! all connections, but does not register them with the runtime. One whose client gives up costs four system calls.
//!
//! Promises: it closes only connections whose clients have closed them. A connection waits at most
//! [`HTTP_CONNECTION_WAIT_MAX`]. One that begins, without TLS, with a request other than for data waits at most two rounds.
//! Waiting connections use only the descriptors that the limit of connections has left.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::{RecvFlags, recv};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use super::waiting_connections::WaitingConnections;
use crate::limits::{
    HTTP_BACKLOG_MAX, HTTP_CONNECTION_WAIT_MAX, HTTP_PACING_BATCH, HTTP_PACING_ROUND,
    HTTP_PEEK_BYTES, HTTP_WAITING_CONNECTIONS_MAX,
};
use tetrarch_runtime::{Clock, Instant};

/// The event of a socket whose client has closed it. A reset is reported without being asked for.
#[cfg(target_os = "linux")]
const CLOSED_BY_CLIENT: PollFlags = PollFlags::RDHUP;
#[cfg(not(target_os = "linux"))]
const CLOSED_BY_CLIENT: PollFlags = PollFlags::HUP;

pub(super) struct PacedListener {
    listener: TcpListener,
    /// Returns whether one more connection may be read now.
    admits: Box<dyn Fn() -> bool + Send + Sync>,
    /// The free places for connections.
    permits: Arc<Semaphore>,
    clock: Arc<dyn Clock>,
    /// The connections whose first bytes had not arrived when the last round accepted them.
    silent: Vec<UnreadConnection>,
    waiting: WaitingConnections<UnreadConnection>,
    /// The connections that are returned next.
    admitted: VecDeque<UnreadConnection>,
    /// Whether the last round has ended at its limit, so that the next one follows without a pause.
    has_full_batch: bool,
}

impl PacedListener {
    pub(super) fn new(
        listener: TcpListener,
        admits: impl Fn() -> bool + Send + Sync + 'static,
        permits: Arc<Semaphore>,
        clock: Arc<dyn Clock>,
    ) -> Self {
        Self {
            listener,
            admits: Box::new(admits),
            permits,
            clock,
            silent: Vec::new(),
            waiting: WaitingConnections::default(),
            admitted: VecDeque::new(),
            has_full_batch: false,
        }
    }

    /// Returns the next connection that may be read. Cancel-safe.
    pub(super) async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        loop {
            if let Some(UnreadConnection { socket, from, .. }) = self.admitted.pop_front() {
                socket.set_nonblocking(true)?;
                return Ok((TcpStream::from_std(socket)?, from));
            }
            if self.silent.is_empty() && self.waiting.is_empty() {
                let (stream, from) = self.listener.accept().await?;
                if (self.admits)() {
                    return Ok((stream, from));
                }
                self.add(stream.into_std()?, from);
            } else {
                self.run_round().await?;
            }
        }
    }

    /// Accepts the whole backlog, and admits the connections whose turn has come.
    async fn run_round(&mut self) -> io::Result<()> {
        if self.has_full_batch {
            // Their requests are read first, so that backpressure sees the queue that they make.
            tokio::task::yield_now().await;
        } else {
            tokio::time::sleep(HTTP_PACING_ROUND).await;
        }
        for connection in std::mem::take(&mut self.silent) {
            let first_request = connection.first_request();
            self.queue_or_admit(connection, first_request);
        }
        let accepted = self.accept_backlog();
        self.admit_overdue();
        self.admit_in_turn();
        accepted
    }

    fn accept_backlog(&mut self) -> io::Result<()> {
        for _ in 0..HTTP_BACKLOG_MAX {
            match SockRef::from(&self.listener).accept() {
                Ok((socket, from)) => {
                    // The address is missing if the client has reset the connection already.
                    if let Some(from) = from.as_socket() {
                        self.add(socket.into(), from);
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
            self.admit_overdue();
            if self.is_full() {
                break;
            }
        }
        Ok(())
    }

    fn add(&mut self, socket: std::net::TcpStream, from: SocketAddr) {
        let connection = UnreadConnection { socket, from, accepted_at: self.clock.now() };
        match connection.first_request() {
            FirstRequest::NotArrived => self.silent.push(connection),
            first_request => self.queue_or_admit(connection, first_request),
        }
    }

    fn queue_or_admit(&mut self, connection: UnreadConnection, first_request: FirstRequest) {
        if first_request == FirstRequest::NotForData {
            self.admitted.push_back(connection);
        } else {
            self.waiting.push(connection.from.ip(), connection);
        }
    }

    /// Returns whether no further connection may wait.
    fn is_full(&self) -> bool {
        let unread = self.silent.len() + self.waiting.len() + self.admitted.len();
        unread > self.permits.available_permits().min(HTTP_WAITING_CONNECTIONS_MAX)
    }

    /// Ends the wait of the oldest connections, if it has reached its limit or there are too many.
    fn admit_overdue(&mut self) {
        let now = self.clock.now();
        while let Some(oldest) = self.waiting.oldest() {
            let is_overdue = now.since(oldest.accepted_at) >= HTTP_CONNECTION_WAIT_MAX;
            let must_make_room = self.is_full() && self.admitted.is_empty();
            if !is_overdue && !must_make_room {
                return;
            }
            let oldest = self.waiting.pop_oldest();
            self.admitted.extend(oldest.filter(UnreadConnection::has_client));
        }
    }

    fn admit_in_turn(&mut self) {
        let mut count = 0;
        while count < HTTP_PACING_BATCH && !self.waiting.is_empty() && (self.admits)() {
            let mut in_turn = std::iter::from_fn(|| self.waiting.pop_in_turn());
            self.admitted.extend(in_turn.find(UnreadConnection::has_client));
            count += 1;
        }
        self.has_full_batch = count == HTTP_PACING_BATCH;
    }
}

/// A connection that is accepted, and unknown to the runtime.
#[derive(Debug)]
struct UnreadConnection {
    socket: std::net::TcpStream,
    from: SocketAddr,
    accepted_at: Instant,
}

impl UnreadConnection {
    /// Looks at the first bytes, and leaves them in the socket.
    fn first_request(&self) -> FirstRequest {
        let mut bytes = [0; HTTP_PEEK_BYTES];
        let peeked = recv(&self.socket, &mut bytes[..], RecvFlags::PEEK | RecvFlags::DONTWAIT);
        let length = peeked.map_or(0, |(length, _)| length);
        FirstRequest::of(bytes.get(..length).unwrap_or_default())
    }

    /// Returns false if the client has closed or reset the connection.
    fn has_client(&self) -> bool {
        let mut sockets = [PollFd::new(&self.socket, CLOSED_BY_CLIENT)];
        poll(&mut sockets, Some(&Timespec::default())) != Ok(1)
    }
}

/// What the first bytes of a connection ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstRequest {
    NotArrived,
    /// Keys, or anything behind TLS.
    MaybeForData,
    /// A probe, another node, a lease, a lock, an admin command, or HTTP/2, whose clients need few connections.
    NotForData,
}

impl FirstRequest {
    fn of(bytes: &[u8]) -> Self {
        if bytes.is_empty() {
            return Self::NotArrived;
        }
        let mut words = bytes.split(|byte| *byte == b' ');
        let method = words.next().unwrap_or_default();
        let is_plain_http = method.iter().all(u8::is_ascii_uppercase);
        let Some(target) = words.next().filter(|_| is_plain_http) else {
            return Self::MaybeForData;
        };
        let is_for_data = match target.strip_prefix(b"/v1/ns/") {
            Some(rest) => {
                let after_namespace = rest.split(|byte| *byte == b'/').nth(1);
                !after_namespace.is_some_and(|segment| segment.starts_with(b"lock"))
            }
            None => target.starts_with(b"/v3/kv/") || target.starts_with(b"http"),
        };
        if is_for_data { Self::MaybeForData } else { Self::NotForData }
    }
}

#[cfg(test)]
mod tests;
