//! Pings the client of an HTTP/2 connection.
//!
//! Why it exists: TCP keepalive reaches only the next proxy, and is answered for a process that hangs.

use std::task::{Context, Waker};
use std::time::Duration;

use h2::{Ping, PingPong};
use tetrarch_runtime::Instant;

use crate::limits::GRPC_PING_EVERY;

/// The pings of one connection.
pub(super) struct Pings {
    handle: PingPong,
    due: Instant,
    has_sent: bool,
}

impl Pings {
    pub(super) fn new(handle: PingPong, now: Instant) -> Self {
        Self { handle, due: now + GRPC_PING_EVERY, has_sent: false }
    }

    /// Sends a ping if one is due. Returns the time until the next; `None` if the last one has no answer.
    pub(super) fn check(&mut self, now: Instant) -> Option<Duration> {
        if now >= self.due {
            let mut cx = Context::from_waker(Waker::noop());
            if self.has_sent && self.handle.poll_pong(&mut cx).is_pending() {
                return None;
            }
            self.handle.send_ping(Ping::opaque()).ok()?;
            (self.due, self.has_sent) = (now + GRPC_PING_EVERY, true);
        }
        Some(self.due.since(now))
    }
}
