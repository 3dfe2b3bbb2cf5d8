//! The highest commit index that this replica has sent to other replicas.
//!
//! Why it exists: a follower applies an entry once the leader reports it as committed, and shows it
//! to readers at once. The leader may apply it later. A read at the leader that reflected only what
//! the leader has applied could then be older than an earlier read at a follower.
//!
//! Promises: an index is recorded before the message that carries it is sent, so every entry that a
//! follower has applied because of this leader is at or below `SentCommit::index`. Relies on: every
//! message that carries a commit index is recorded, that is append requests and checkpoints
//! (`raft::network`). Commit reports and quiesce heartbeats carry an index too, but no replica
//! applies an entry because of them. Flush notices are recorded in `follower_commit`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::raft::types::LogId;

/// The highest commit index that one replica has sent to other replicas; clones share it.
#[derive(Clone, Debug, Default)]
pub struct SentCommit(Arc<AtomicU64>);

impl SentCommit {
    /// Records the commit index of a message that is about to be sent.
    pub(super) fn note(&self, committed: Option<LogId>) {
        if let Some(committed) = committed {
            self.0.fetch_max(committed.index, Ordering::SeqCst);
        }
    }

    /// Returns the highest index that was sent; 0 before the first.
    pub(super) fn index(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}
