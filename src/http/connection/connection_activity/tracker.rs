//! The registry of all client connections, by which the longest-idle ones are closed when the node needs their places.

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
    next: u64,
    pub(super) connections: BTreeMap<u64, (Arc<ConnectionActivity>, CancellationToken)>,
    pub(super) long_heads: LongHeads,
}

/// A connection in the registry; dropping it removes the connection.
#[derive(Debug)]
pub(crate) struct TrackedConnection {
    pub(super) id: u64,
    pub(super) activity: Arc<ConnectionActivity>,
    must_close: CancellationToken,
    pub(super) all: ConnectionTracker,
}

impl ConnectionTracker {
    /// Registers a new connection.
    pub(crate) fn track(&self, clock: Arc<dyn Clock>) -> TrackedConnection {
        let (activity, must_close) =
            (Arc::new(ConnectionActivity::new(clock)), CancellationToken::new());
        let mut all = self.0.lock();
        all.next += 1;
        let id = all.next;
        all.connections.insert(id, (Arc::clone(&activity), must_close.clone()));
        TrackedConnection { id, activity, must_close, all: self.clone() }
    }

    /// Closes the connections that have been idle for longest, at most `count`. Returns whether any
    /// is closing now, or may turn out to be idle in a moment.
    pub(crate) fn close_idlest(&self, count: usize) -> bool {
        let all = self.0.lock();
        let ending = all
            .connections
            .values()
            .any(|(activity, must_close)| must_close.is_cancelled() || activity.is_new());
        let mut idle: Vec<(u64, &CancellationToken)> = all
            .connections
            .values()
            .filter(|(activity, must_close)| !must_close.is_cancelled() && !activity.is_new())
            .filter_map(|(activity, must_close)| Some((activity.idle_since()?, must_close)))
            .collect();
        idle.sort_unstable_by_key(|(since, _)| *since);
        let found = ending || !idle.is_empty();
        for (_, must_close) in idle.into_iter().take(count) {
            must_close.cancel();
        }
        found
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
