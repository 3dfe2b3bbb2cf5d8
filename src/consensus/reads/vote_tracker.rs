//! The newest vote of each replica, in memory: the log store records it, leadership checks and
//! quiescing read it.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::raft::types::LeaderId;

/// The newest vote of a replica; never older than a vote that the replica has sent to another node.
#[derive(Clone, Debug, Default)]
pub struct VoteTracker(Arc<Mutex<Option<LeaderId>>>);

impl VoteTracker {
    /// Records a vote that is about to be stored, or was found in the log at the start.
    pub(crate) fn record_vote(&self, leader: LeaderId) {
        let mut latest = self.0.lock();
        *latest = (*latest).max(Some(leader));
    }

    /// Returns the newest vote that any other node can know of.
    pub(crate) fn latest_vote(&self) -> Option<LeaderId> {
        *self.0.lock()
    }

    pub(crate) fn is_for(&self, leader: LeaderId) -> bool {
        *self.0.lock() == Some(leader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vote_is_for_the_newest_leader_alone() {
        let tracker = VoteTracker::default();
        let (old, new) = (LeaderId { term: 2, node_id: 1 }, LeaderId { term: 3, node_id: 1 });
        assert!(!tracker.is_for(old));
        tracker.record_vote(old);
        assert!(tracker.is_for(old) && !tracker.is_for(new));
        tracker.record_vote(new);
        assert!(!tracker.is_for(old) && tracker.is_for(new));
    }
}
