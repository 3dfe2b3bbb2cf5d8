//! The connection from this node to another one: made on first use, and again when it breaks.
//!
//! Promises: at most one attempt to connect runs at a time. The first one after a connection has ended
//! starts at once, since its result tells whether the node is dead. Pauses between attempts grow from
//! `PEER_BACKOFF_MIN` to `PEER_BACKOFF_MAX` with jitter, so that nodes that lost the same peer do
//! not all return at once. Attempts continue as long as the node's address is known. Relies on
//! `handshake` to connect, on `connection` to transfer frames, and on `renewal` for new certificates.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::sync::{Semaphore, watch};

use super::connection::Connection;
use super::failure_detector::FailureDetector;
use super::handshake::{self, ConnectError, ConnectionKind, UpgradedConnection};
use super::suspicion::Observations;
use super::{HandshakePolicy, PeerError, PeerMetrics, PeerOptions, renewal};
use crate::limits::{
    PEER_BACKOFF_MAX, PEER_BACKOFF_MIN, PEER_BULK_SENDS_MAX, PEER_CONNECT_WAIT_MAX,
};
use tetrarch_model::NodeId;
use tetrarch_runtime::Backoff;
use tetrarch_runtime::{Env, Instant};

/// The state of a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// Not connecting: never used, or the address is not known.
    #[default]
    Idle,
    Connecting,
    Connected,
    /// Waiting before the next attempt.
    Pausing,
}

/// The state of the connection from this node to another one.
#[derive(Clone, Debug, Default)]
pub struct LinkStatus {
    phase: Phase,
    /// Since when the connection is up; `None` while it is down.
    pub connected_since: Option<Instant>,
    /// When the last connection ended; `None` while it is up, and if there was none.
    pub lost_since: Option<Instant>,
    /// Why the last attempt or connection ended.
    pub last_error: Option<String>,
    /// Whether the last attempt failed because of a setting or a DNS lookup.
    has_obstacle: bool,
    /// The number of connections so far, including the present one.
    pub connections: u64,
    /// Queued bytes; set by `TcpPeerPool::statuses`, and not by the watch.
    pub queue_bytes: usize,
}

/// The parts that all links of a node share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) env: Env,
    pub(super) policy: Arc<dyn HandshakePolicy>,
    pub(super) metrics: PeerMetrics,
    pub(super) options: PeerOptions,
    pub(super) detector: Arc<FailureDetector>,
}

/// The connection from this node to another one.
#[derive(Debug)]
pub(super) struct PeerLink {
    node: NodeId,
    shared: Arc<Shared>,
    current: RwLock<Option<Arc<Connection>>>,
    status: watch::Sender<LinkStatus>,
    /// The bulk transfers to the node.
    pub(super) bulk_sends: Semaphore,
}

impl PeerLink {
    pub(super) fn new(node: NodeId, shared: Arc<Shared>) -> Arc<Self> {
        Arc::new(Self {
            node,
            shared,
            current: RwLock::new(None),
            status: watch::Sender::new(LinkStatus::default()),
            bulk_sends: Semaphore::new(PEER_BULK_SENDS_MAX),
        })
    }

    pub(super) fn watch(&self) -> watch::Receiver<LinkStatus> {
        self.status.subscribe()
    }

    pub(super) fn status(&self) -> LinkStatus {
        let mut status = self.status.borrow().clone();
        status.queue_bytes = self.current().map_or(0, |c| c.queues.queued_bytes());
        status
    }

    pub(super) fn current(&self) -> Option<Arc<Connection>> {
        self.current.read().clone()
    }

    /// Starts connecting, unless a connection exists or is being made.
    pub(super) fn ensure(self: &Arc<Self>) {
        let started = self.status.send_if_modified(|status| {
            let idle = status.phase == Phase::Idle;
            if idle {
                status.phase = Phase::Connecting;
            }
            idle
        });
        if started {
            // An alert needs the metric also of a peer that was never reached.
            self.shared.metrics.set_connected(self.node, false);
            self.shared.detector.observe(self.node, &self.shared.env.tasks);
            let link = Arc::clone(self);
            self.shared.env.tasks.spawn("peer-link", async move { link.keep_connected().await });
        }
    }

    /// Returns the connection; waits a moment if it is being made, unless the node is suspected.
    pub(super) async fn connection(
        self: &Arc<Self>,
        timeout: Duration,
    ) -> Result<Arc<Connection>, PeerError> {
        if let Some(connection) = self.current() {
            return Ok(connection);
        }
        self.ensure();
        let mut status = self.watch();
        // `wait_for` returns a read lock, which would deadlock with the next writer if it were
        // held.
        let settled = async { drop(status.wait_for(|s| s.phase != Phase::Connecting).await) };
        let is_suspected = self.shared.detector.suspicion(self.node).is_some();
        let wait_max = timeout.min(PEER_CONNECT_WAIT_MAX);
        if !is_suspected && tokio::time::timeout(wait_max, settled).await.is_err() {
            return Err(PeerError::not_sent("the connection is not established yet"));
        }
        self.current().ok_or_else(|| {
            let error = self.status.borrow().last_error.clone();
            let error = error.unwrap_or_else(|| "no connection".to_owned());
            PeerError::NotSent { reason: error }
        })
    }

    /// Returns why the last attempt failed, if the cause is a setting or a DNS lookup.
    pub(super) fn obstacle(&self) -> Option<String> {
        let status = self.status.borrow();
        if status.has_obstacle { status.last_error.clone() } else { None }
    }

    async fn keep_connected(self: &Arc<Self>) {
        let mut backoff = Backoff::new(PEER_BACKOFF_MIN, PEER_BACKOFF_MAX);
        let Shared { env, detector, .. } = &*self.shared;
        loop {
            self.status.send_modify(|s| s.phase = Phase::Connecting);
            let began = env.clock.now();
            let error = match self.attempt().await {
                Ok(reason) => {
                    backoff.reset();
                    // A peer that closes every connection at once is not dialled without a pause.
                    if env.clock.now().since(began) >= PEER_BACKOFF_MIN {
                        self.down(Phase::Connecting, reason);
                        continue;
                    }
                    reason
                }
                Err(ConnectError::NoAddress) => {
                    detector.ignore(self.node);
                    self.down(Phase::Idle, ConnectError::NoAddress.to_string());
                    return;
                }
                Err(error) => {
                    if error.is_timeout() {
                        detector.record(self.node, Observations::timed_out);
                    } else {
                        detector.record(self.node, Observations::refused);
                    }
                    let has_obstacle = error.needs_operator() || error.is_of_lookup();
                    let text = error.to_string();
                    // Logged once, and again when the reason changes.
                    let is_new = self.status.borrow().last_error.as_ref() != Some(&text);
                    if is_new && has_obstacle {
                        tracing::warn!(peer = %self.node, error = text, "cannot connect to a peer");
                    }
                    self.status.send_modify(|s| s.has_obstacle = has_obstacle);
                    text
                }
            };
            self.down(Phase::Pausing, error);
            tokio::time::sleep(self.jittered(backoff.pause())).await;
            backoff.grow();
        }
    }

    /// Connects and transfers frames until the connection ends; returns the reason.
    async fn attempt(self: &Arc<Self>) -> Result<String, ConnectError> {
        let Shared { env, policy, options, .. } = &*self.shared;
        let connect = handshake::connect_to_process(
            env,
            policy,
            self.node,
            ConnectionKind::Frames,
            options,
            None,
        );
        let (upgraded, process) = connect.await?;
        let (mut connection, mut end) = (self.up(&upgraded, Some(process)), upgraded.end);
        tracing::info!(peer = %self.node, "connected to a peer");
        let run = |connection: &Arc<Connection>, upgraded| {
            Box::pin(renewal::run_until_end(Arc::clone(connection), upgraded, None))
        };
        let mut running = run(&connection, upgraded);
        loop {
            let renewed = tokio::select! {
                biased;
                renewed = renewal::renewed(&self.shared, self.node, end) => renewed,
                reason = &mut running => return Ok(reason),
            };
            env.tasks.spawn("peer-drain", renewal::drain(connection, running));
            (connection, end) = (self.up(&renewed, None), renewed.end);
            running = run(&connection, renewed);
            tracing::info!(peer = %self.node, "connected to a peer with renewed certificates");
        }
    }

    /// Creates the connection that calls use from now on.
    fn up(&self, upgraded: &UpgradedConnection, process: Option<u64>) -> Arc<Connection> {
        let Shared { env, metrics, options, detector, .. } = &*self.shared;
        let connection = Connection::new(self.node, env.clone(), options, metrics.clone());
        *self.current.write() = Some(Arc::clone(&connection));
        // Measures the round trip before anything else is sent.
        connection.ping();
        detector.connected(&connection, upgraded.reader.reads(), process);
        metrics.set_connected(self.node, true);
        metrics.count_connection(self.node);
        self.status.send_modify(|s| {
            s.phase = Phase::Connected;
            s.has_obstacle = false;
            s.connected_since = Some(connection.since);
            s.lost_since = None;
            s.connections += 1;
        });
        connection
    }

    fn down(&self, phase: Phase, error: String) {
        let ended = self.current.write().take();
        let was_up = ended.is_some();
        let now = self.shared.env.clock.now();
        if let Some(ended) = ended {
            self.shared.detector.record(self.node, |seen| seen.disconnected(ended.peer_stops()));
            self.shared.metrics.set_connected(self.node, false);
            tracing::warn!(peer = %self.node, error, "connection to a peer ended");
        } else {
            tracing::debug!(peer = %self.node, error, "cannot connect to a peer");
        }
        self.status.send_modify(|s| {
            s.phase = phase;
            s.connected_since = None;
            s.lost_since = if was_up { Some(now) } else { s.lost_since };
            s.last_error = Some(error);
        });
    }

    /// Returns 0.5 to 1 times the pause. `Backoff::jittered` would exceed [`PEER_BACKOFF_MAX`].
    fn jittered(&self, pause: Duration) -> Duration {
        let half = u64::try_from(pause.as_micros() / 2).unwrap_or(u64::MAX).max(1);
        Duration::from_micros(half + self.shared.env.rng.below(half))
    }
}
