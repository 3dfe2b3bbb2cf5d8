//! The registry of all client connections, by which the longest-idle ones are closed when the node needs their places.
//!
//! A node has only so many connections open. A connection is *idle* while it has no request in progress. It is *new*
//! while its first request may still be on its way, and is not closed then.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::ConnectionActivity;
use super::long_heads::LongHeads;
use tetrarch_runtime::Clock;

/// The registry of all connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConnectionTracker(pub(super) Arc<Mutex<TrackerState>>);

#[derive(Debug, Default)]
pub(super) struct TrackerState {
    last_id: u64,
    /// By id: what each connection does, and the token that tells it to close.
    pub(super) connections: BTreeMap<u64, (Arc<ConnectionActivity>, CancellationToken)>,
    /// The connections that are in the middle of a long request head. Their number has a limit of its own.
    pub(super) long_heads: LongHeads,
}

/// A connection in the registry; dropping it removes the connection.
#[derive(Debug)]
pub(crate) struct TrackedConnection {
    pub(super) id: u64,
    pub(super) activity: Arc<ConnectionActivity>,
    must_close: CancellationToken,
    /// The registry that has it.
    pub(super) all: ConnectionTracker,
}

impl ConnectionTracker {
    /// Registers a new connection.
    pub(crate) fn track(&self, clock: Arc<dyn Clock>) -> TrackedConnection {
        let activity = Arc::new(ConnectionActivity::new(clock));
        let must_close = CancellationToken::new();
        let mut state = self.0.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.connections.insert(id, (Arc::clone(&activity), must_close.clone()));
        TrackedConnection { id, activity, must_close, all: self.clone() }
    }

    /// Closes the connections that have been idle for longest, at most `count`.
    ///
    /// Returns whether it is worth waiting for a free place: a connection is closing, or a new one may turn out to be
    /// idle in a moment.
    pub(crate) fn close_idlest(&self, count: usize) -> bool {
        let state = self.0.lock();
        let has_closing_or_new = state
            .connections
            .values()
            .any(|(activity, must_close)| must_close.is_cancelled() || activity.is_new());
        let mut idle: Vec<(u64, &CancellationToken)> = state
            .connections
            .values()
            .filter(|(activity, must_close)| !must_close.is_cancelled() && !activity.is_new())
            .filter_map(|(activity, must_close)| Some((activity.idle_since()?, must_close)))
            .collect();
        idle.sort_unstable_by_key(|(since, _)| *since);
        let may_free_place = has_closing_or_new || !idle.is_empty();
        for (_, must_close) in idle.into_iter().take(count) {
            must_close.cancel();
        }
        may_free_place
    }
}

impl TrackedConnection {
    pub(crate) fn activity(&self) -> &Arc<ConnectionActivity> {
        &self.activity
    }

    /// Returns whether this connection has to close.
    #[cfg(test)]
    pub(crate) fn is_closing(&self) -> bool {
        self.must_close.is_cancelled()
    }

    /// Waits until this connection has to close.
    pub(crate) async fn must_close(&self) {
        self.must_close.cancelled().await;
    }
}

impl Drop for TrackedConnection {
    fn drop(&mut self) {
        self.all.0.lock().connections.remove(&self.id);
    }
}
