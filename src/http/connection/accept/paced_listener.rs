//! A listener that pauses while the node's backpressure has no credit for new connections.
//!
//! Promises: after a pause, the whole backlog is accepted. Probes and other nodes are in the same backlog as clients, so
//! however many clients connect, they wait for only one pause.

use std::io;
use std::net::SocketAddr;

use futures_util::FutureExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::coop::unconstrained;

use crate::HttpService;
use crate::limits::HTTP_BACKLOG_MAX;

pub(super) struct PacedListener {
    listener: TcpListener,
    service: HttpService,
    /// At most how many connections from the last pause are still in the backlog.
    waiting: u32,
}

impl PacedListener {
    pub(super) const fn new(listener: TcpListener, service: HttpService) -> Self {
        Self { listener, service, waiting: 0 }
    }

    pub(super) async fn accept(&mut self) -> io::Result<(TcpStream, SocketAddr)> {
        // Unconstrained, because the scheduler's budget would otherwise look like an empty backlog.
        if self.waiting > 0
            && let Some(accepted) = unconstrained(self.listener.accept()).now_or_never()
        {
            self.waiting -= 1;
            return accepted;
        }
        let has_paused = self.service.pace_connections().await;
        self.waiting = if has_paused { HTTP_BACKLOG_MAX } else { 0 };
        self.listener.accept().await
    }
}
