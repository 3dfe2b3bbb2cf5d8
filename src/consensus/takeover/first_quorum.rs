//! Holds requests back at a replica that is about to lead.
//!
//! Why it exists: openraft rejects proposals at a new leader until a quorum has answered it, and all
//! requests at a candidate. A rejected request would pause and try other nodes, although this one
//! accepts it a round trip later.
//!
//! Promises: requests wait at most the shortest election timeout in each term, and not at all at a
//! follower, or at a leader that a quorum has answered.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::raft::types::{Raft, RaftMetrics};

/// The wait of one replica for its first quorum.
#[derive(Debug, Default)]
pub(crate) struct FirstQuorum {
    /// The last term in which a request has waited, and when the wait ends.
    until: Mutex<Option<(u64, Instant)>>,
}

impl FirstQuorum {
    /// Waits until a quorum has answered this replica as its leader, or the replica follows another.
    pub(crate) async fn wait(&self, raft: &Raft) {
        let mut metrics = raft.metrics();
        loop {
            let Some(term) = unanswered_term(&metrics.borrow_watched()) else { return };
            let longest = Duration::from_millis(raft.config().election_timeout_min);
            let until = self.end_of_wait(term, longest);
            let changed = tokio::time::timeout_at(until, metrics.changed()).await;
            if !matches!(changed, Ok(Ok(()))) || Instant::now() >= until {
                return;
            }
        }
    }

    fn end_of_wait(&self, term: u64, longest: Duration) -> Instant {
        let mut until = self.until.lock();
        let known = until.filter(|(of, _)| *of == term);
        until.insert(known.unwrap_or_else(|| (term, Instant::now() + longest))).1
    }
}

/// Returns the term of a candidate, or of a leader that needs the answer of another voter and has none.
fn unanswered_term(metrics: &RaftMetrics) -> Option<u64> {
    let is_unanswered = match metrics.state {
        ServerState::Candidate => true,
        ServerState::Leader => {
            metrics.last_quorum_acked.is_none()
                && !metrics.membership_config.membership().voter_ids().eq([metrics.id])
        }
        ServerState::Follower | ServerState::Learner | ServerState::Shutdown => false,
    };
    is_unanswered.then_some(metrics.current_term)
}
