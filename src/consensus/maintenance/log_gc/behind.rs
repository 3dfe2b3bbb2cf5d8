//! Tracks the followers that delay the purge of their leader's log; shared between the garbage
//! collection of the log and the append streams.
//!
//! Why it exists: openraft purges no entry that a follower still needs, and ends no stream because
//! its follower is slow. So the stream must end when the log gets too long: openraft then sends a
//! checkpoint instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;

/// The followers of one group that lag behind. Clones share the state. All positions are indexes of
/// entries; 0 means none.
#[derive(Clone, Debug, Default)]
pub struct Behind(Arc<BehindState>);

#[derive(Debug, Default)]
struct BehindState {
    /// The index up to which openraft was last asked to purge the log.
    requested_purge: AtomicU64,
    /// Followers that need an entry before this one get a checkpoint instead.
    limit: AtomicU64,
    /// The last entries of the checkpoints that are being sent.
    sent: Mutex<Vec<u64>>,
    count: Counter,
}

impl Behind {
    /// Creates the state with no follower behind. `count` counts the checkpoints that are sent.
    pub fn counting(count: Counter) -> Self {
        Self(Arc::new(BehindState { count, ..BehindState::default() }))
    }

    /// Records that openraft was asked to purge the log up to this index.
    pub fn record_purge_request(&self, up_to: u64) {
        self.0.requested_purge.fetch_max(up_to, Ordering::SeqCst);
    }

    /// Returns the index up to which openraft was asked to purge and has not, because a follower is
    /// behind it.
    pub fn pending(&self, purged: Option<u64>) -> Option<u64> {
        let requested_purge = self.0.requested_purge.load(Ordering::SeqCst);
        (requested_purge > purged.unwrap_or(0)).then_some(requested_purge)
    }

    /// Ends the streams of followers that are behind this index.
    pub fn give_up(&self, up_to: u64) {
        self.0.limit.fetch_max(up_to, Ordering::SeqCst);
    }

    /// Returns whether streams are being ended so that the log can be purged, and it is not purged
    /// yet.
    pub fn is_giving_up(&self, purged: Option<u64>) -> bool {
        self.0.limit.load(Ordering::SeqCst) > purged.unwrap_or(0)
    }

    /// Returns whether a follower that holds the log up to `matched` must get a checkpoint.
    pub fn needs_checkpoint(&self, matched: Option<u64>) -> bool {
        matched.unwrap_or(0) < self.0.limit.load(Ordering::SeqCst)
    }

    /// Records that a checkpoint up to `last` is being sent to a follower, until the returned value
    /// is dropped. The next one to the same follower may begin before that.
    pub fn sending(&self, last: u64) -> Sending {
        self.0.count.inc();
        self.0.sent.lock().push(last);
        Sending { state: Arc::clone(&self.0), last }
    }

    /// Returns the last entry of the oldest checkpoint that is being sent: its follower continues
    /// from there.
    pub fn oldest_sent(&self) -> Option<u64> {
        self.0.sent.lock().iter().copied().min()
    }
}

/// A checkpoint that is being sent.
#[derive(Debug)]
pub struct Sending {
    state: Arc<BehindState>,
    last: u64,
}

impl Drop for Sending {
    fn drop(&mut self) {
        let mut sent = self.state.sent.lock();
        if let Some(position) = sent.iter().position(|last| *last == self.last) {
            sent.swap_remove(position);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn purge_request_is_pending_until_purged() {
        let behind = Behind::default();
        assert_eq!(behind.pending(None), None);
        behind.record_purge_request(40);
        assert_eq!((behind.pending(None), behind.pending(Some(39))), (Some(40), Some(40)));
        assert_eq!(behind.pending(Some(40)), None);
    }

    #[test]
    fn only_followers_behind_the_limit_get_a_checkpoint() {
        let behind = Behind::default();
        assert!(!behind.needs_checkpoint(None) && !behind.is_giving_up(None));
        behind.give_up(40);
        assert!(behind.needs_checkpoint(None) && behind.needs_checkpoint(Some(39)));
        assert!(!behind.needs_checkpoint(Some(40)));
        assert!(behind.is_giving_up(Some(39)) && !behind.is_giving_up(Some(40)));
    }

    #[test]
    fn oldest_checkpoint_in_transfer_is_tracked() {
        let behind = Behind::default();
        let (first, second) = (behind.sending(50), behind.sending(70));
        assert_eq!(behind.oldest_sent(), Some(50));
        drop(first);
        assert_eq!(behind.oldest_sent(), Some(70));
        drop(second);
        assert_eq!(behind.oldest_sent(), None);
    }

    #[test]
    fn resent_checkpoint_outlives_first_transfer() {
        let behind = Behind::default();
        let (first, again) = (behind.sending(50), behind.sending(50));
        drop(first);
        assert_eq!(behind.oldest_sent(), Some(50));
        drop(again);
        assert_eq!(behind.oldest_sent(), None);
    }
}
