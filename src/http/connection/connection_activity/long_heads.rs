//! Limits the number of long request heads that are unfinished at the same time.
//!
//! A *head* is the request line with the headers. It is identified by the *phase word* of its connection: one integer
//! with the connection's phase, such as reading a head, and the time at which that began. So the word changes when the
//! head ends.
//!
//! Why it exists: a head is buffered before the node knows its client, so the memory budget does not cover it. All
//! connections together could hold gigabytes.
//!
//! Promises: at the limit, the connection with the oldest long head is closed, so slow clients cannot keep others out. A
//! head that is short, or arrives at once, takes no lock.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use super::tracker::TrackerState;
use super::{ConnectionActivity, ConnectionTracker, Phase, TrackedConnection};
use crate::limits::{HTTP_LONG_HEAD_BYTES, HTTP_LONG_HEADS_MAX};

/// The connections that had a long unfinished head, the oldest first, as pairs of the connection's id and the phase
/// word of that head.
pub(super) type LongHeads = VecDeque<(u64, u64)>;

/// The length of the head that a connection is receiving.
#[derive(Debug)]
pub(super) struct HeadLength {
    tracker: ConnectionTracker,
    connection: u64,
    /// The phase word of the head.
    head: u64,
    bytes: usize,
    is_noted: bool,
}

impl HeadLength {
    pub(super) fn of(tracked: &TrackedConnection) -> Self {
        let (tracker, connection) = (tracked.all.clone(), tracked.id);
        Self { tracker, connection, head: 0, bytes: 0, is_noted: false }
    }

    /// Counts bytes that were read.
    pub(super) fn add(&mut self, activity: &ConnectionActivity, bytes: usize) {
        let phase = activity.phase.load(Ordering::Relaxed);
        if phase != self.head {
            (self.head, self.bytes, self.is_noted) = (phase, 0, false);
        }
        self.bytes = self.bytes.saturating_add(bytes);
    }

    /// Registers the head if it is long. Called before a read, since the need for more bytes shows that it is
    /// unfinished.
    pub(super) fn before_read(&mut self, activity: &ConnectionActivity) {
        if self.bytes > HTTP_LONG_HEAD_BYTES
            && !self.is_noted
            && Phase::of(self.head) == Phase::Head
            && activity.phase.load(Ordering::Relaxed) == self.head
        {
            self.is_noted = true;
            self.tracker.0.lock().add_long_head(self.connection, self.head);
        }
    }
}

impl TrackerState {
    fn add_long_head(&mut self, connection: u64, head: u64) {
        let Self { connections, long_heads, .. } = self;
        long_heads.push_back((connection, head));
        if long_heads.len() <= HTTP_LONG_HEADS_MAX {
            return;
        }
        long_heads.retain(|(connection, head)| {
            let found = connections.get(connection);
            found.is_some_and(|(activity, _)| activity.phase.load(Ordering::Relaxed) == *head)
        });
        if long_heads.len() > HTTP_LONG_HEADS_MAX
            && let Some((oldest, _)) = long_heads.pop_front()
            && let Some((_, must_close)) = connections.get(&oldest)
        {
            must_close.cancel();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_runtime::Env;

    #[tokio::test]
    async fn oldest_unfinished_long_head_is_closed_at_the_limit() {
        let (tracker, env) = (ConnectionTracker::default(), Env::tokio());
        let receive = |bytes| {
            let tracked = tracker.track(std::sync::Arc::clone(&env.clock));
            let mut length = HeadLength::of(&tracked);
            tracked.activity.read_some();
            length.add(&tracked.activity, bytes);
            length.before_read(&tracked.activity);
            tracked
        };
        let (short, finished) = (receive(HTTP_LONG_HEAD_BYTES), receive(HTTP_LONG_HEAD_BYTES + 1));
        finished.activity.set_phase(Phase::Answering);
        let long: Vec<_> =
            (0..=HTTP_LONG_HEADS_MAX).map(|_| receive(HTTP_LONG_HEAD_BYTES + 1)).collect();
        assert!(!short.is_closing() && !finished.is_closing());
        assert!(long[0].is_closing());
        assert!(!long[1..].iter().any(TrackedConnection::is_closing));
    }
}
