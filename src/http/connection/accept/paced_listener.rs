//! A listener that leaves new connections unread while the node's backpressure does not admit them.
//!
//! Why it exists: clients that open another connection for each waiting request bring work faster than a node can
//! refuse it. They cannot be left in the kernel's backlog, which probes and other nodes share with them. So the
//! listener accepts all connections, but does not register them with the runtime. One whose client gives up costs four
//! system calls. In short *rounds*, the listener accepts the backlog and decides which connections may now be read.
//!
//! Promises: until the node stops, it closes only connections whose clients have closed them. A connection waits at
//! most [`HTTP_CONNECTION_WAIT_MAX`], and only [`HTTP_CONNECTION_SHORT_WAIT`] if few others from its IP address wait.
//! Without TLS the first request is visible: if that is not for keys, such as a health probe, the connection waits only
//! one round. Waiting connections hold file descriptors, and a node can have two listeners. So if the node may open
//! 1,000 more connections, at most 500 wait here.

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
    HTTP_ADMITTED_MAX, HTTP_BACKLOG_MAX, HTTP_CONNECTION_SHORT_WAIT, HTTP_CONNECTION_WAIT_MAX,
    HTTP_FEW_CONNECTIONS, HTTP_PACING_BATCH, HTTP_PACING_ROUND, HTTP_PEEK_BYTES,
    HTTP_SILENT_CONNECTIONS_MAX, HTTP_WAITING_CONNECTIONS_MAX,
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
    /// One permit for each further connection that the node may have open.
    permits: Arc<Semaphore>,
    clock: Arc<dyn Clock>,
    /// The connections whose first bytes have not arrived yet.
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
                let (socket, now) = (stream.into_std()?, self.clock.now());
                self.add(UnreadConnection { socket, from, accepted_at: now }, now);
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
        let now = self.clock.now();
        for connection in std::mem::take(&mut self.silent) {
            self.add(connection, now);
        }
        let accepted = self.accept_backlog(now);
        self.admit_overdue(now);
        self.admit_from_quiet_addresses(now);
        self.admit_in_turn(now);
        self.has_full_batch = self.admitted.len() >= HTTP_PACING_BATCH;
        accepted
    }

    fn accept_backlog(&mut self, now: Instant) -> io::Result<()> {
        for _ in 0..HTTP_BACKLOG_MAX {
            match SockRef::from(&self.listener).accept() {
                Ok((socket, from)) => {
                    // The address is missing if the client has reset the connection already.
                    if let Some(from) = from.as_socket() {
                        self.add(
                            UnreadConnection { socket: socket.into(), from, accepted_at: now },
                            now,
                        );
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) => return Err(error),
            }
            self.admit_overdue(now);
            if self.admitted.len() >= HTTP_ADMITTED_MAX {
                break;
            }
        }
        Ok(())
    }

    /// Admits a connection at once or lets it wait, depending on its first request.
    fn add(&mut self, connection: UnreadConnection, now: Instant) {
        let may_stay_silent =
            connection.is_new(now) && self.silent.len() < HTTP_SILENT_CONNECTIONS_MAX;
        match connection.first_request() {
            FirstRequest::NotForData => self.admitted.push_back(connection),
            FirstRequest::NotArrived if may_stay_silent => self.silent.push(connection),
            FirstRequest::NotArrived | FirstRequest::MaybeForData => {
                self.waiting.push(connection.from.ip(), connection);
            }
        }
    }

    /// Ends the wait of the oldest connections, if it has reached its limit or there are too many.
    fn admit_overdue(&mut self, now: Instant) {
        let capacity = (self.permits.available_permits() / 2).min(HTTP_WAITING_CONNECTIONS_MAX);
        while let Some(oldest) = self.waiting.oldest() {
            let is_overdue = now.since(oldest.accepted_at) >= HTTP_CONNECTION_WAIT_MAX;
            let is_full = self.silent.len() + self.waiting.len() > capacity;
            if !is_overdue && !is_full {
                return;
            }
            let oldest = self.waiting.pop_oldest();
            self.admitted.extend(oldest.filter(|connection| connection.has_client(now)));
        }
    }

    /// Ends the wait of the addresses that cause no flood. Behind TLS, these can be probes, other nodes or renewals.
    fn admit_from_quiet_addresses(&mut self, now: Instant) {
        let due = self.waiting.take_of_few(HTTP_FEW_CONNECTIONS, |oldest| !oldest.is_new(now));
        self.admitted.extend(due);
    }

    fn admit_in_turn(&mut self, now: Instant) {
        for _ in 0..HTTP_PACING_BATCH {
            if self.waiting.is_empty() || !(self.admits)() {
                return;
            }
            let mut in_turn = std::iter::from_fn(|| self.waiting.pop_in_turn());
            self.admitted.extend(in_turn.find(|connection| connection.has_client(now)));
        }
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

    fn is_new(&self, now: Instant) -> bool {
        now.since(self.accepted_at) < HTTP_CONNECTION_SHORT_WAIT
    }

    /// Returns false if the client has given up. On a new connection only a reset counts as that: a client that closes
    /// it so soon has probably closed only its sending side, and still waits for the response.
    fn has_client(&self, now: Instant) -> bool {
        let closed = if self.is_new(now) { PollFlags::empty() } else { CLOSED_BY_CLIENT };
        let mut sockets = [PollFd::new(&self.socket, closed)];
        let sockets_with_event = poll(&mut sockets, Some(&Timespec::default()));
        sockets_with_event != Ok(1)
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
            // `/v3/kv/` has the keys of etcd's API. A target that is a whole URL (`http://…`) is not parsed here.
            None => target.starts_with(b"/v3/kv/") || target.starts_with(b"http"),
        };
        if is_for_data { Self::MaybeForData } else { Self::NotForData }
    }
}

#[cfg(test)]
mod tests;
