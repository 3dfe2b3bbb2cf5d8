//! The leader of a group, as far as the replica here knows.
//!
//! openraft reports the leader, with one exception. A leader that has transferred its leadership
//! accepts nothing more in that term, but openraft learns the next leader only once it has stored
//! the vote that it grants, which never happens on a disk that hangs. Until then the target of the
//! transfer is the best answer.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use crate::raft::types::LeaderId;
use tetrarch_model::NodeId;

/// The known leader of a group. Clones share the state.
#[derive(Clone, Debug)]
pub struct KnownLeader {
    node: NodeId,
    leader: Arc<watch::Sender<Option<NodeId>>>,
    terms: Arc<Mutex<Terms>>,
}

#[derive(Debug, Default)]
struct Terms {
    /// The vote that openraft last reported.
    seen: Option<LeaderId>,
    /// The leader term that this node has transferred, and the target.
    transferred: Option<(LeaderId, NodeId)>,
}

impl KnownLeader {
    /// Creates the state for the replica on `node`, with no known leader.
    pub fn new(node: NodeId) -> Self {
        Self { node, leader: Arc::new(watch::Sender::new(None)), terms: Arc::default() }
    }

    /// The leader, if one is known.
    pub fn get(&self) -> Option<NodeId> {
        *self.leader.borrow()
    }

    /// Watches the leader.
    pub fn watch(&self) -> watch::Receiver<Option<NodeId>> {
        self.leader.subscribe()
    }

    /// Records the vote and the leader that openraft reports. Returns whether the leader has
    /// changed.
    pub fn record_leader(&self, vote: LeaderId, leader: Option<NodeId>) -> bool {
        self.leader.send_if_modified(|known| {
            let mut terms = self.terms.lock();
            let is_still_own = leader == Some(self.node);
            let successor = terms.transferred.filter(|(of, _)| *of == vote && is_still_own);
            *terms = Terms { seen: Some(vote), transferred: successor };
            let leader = successor.map_or(leader, |(_, to)| Some(to));
            let is_new = *known != leader;
            *known = leader;
            is_new
        })
    }

    /// Records that this node has transferred its leadership under this vote to `to`. Nothing
    /// changes if openraft has reported another leader since, or another term in which this node
    /// leads again.
    pub fn record_transfer(&self, vote: LeaderId, to: NodeId) {
        self.leader.send_if_modified(|known| {
            let mut terms = self.terms.lock();
            let leads = *known == Some(self.node) && terms.seen == Some(vote);
            if leads {
                terms.transferred = Some((vote, to));
                *known = Some(to);
            }
            leads
        });
    }

    /// Returns the node to which this one has transferred the group, until openraft knows the
    /// leader.
    pub fn successor(&self) -> Option<NodeId> {
        self.terms.lock().transferred.map(|(_, to)| to)
    }

    /// Clears the leader after the replica has ended: tasks that wait for a leader must try another
    /// node.
    pub fn clear(&self) {
        *self.terms.lock() = Terms::default();
        self.leader.send_replace(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: NodeId = NodeId(1);
    const THERE: NodeId = NodeId(2);
    const THIRD: NodeId = NodeId(3);

    fn vote(term: u64, node: NodeId) -> LeaderId {
        LeaderId { term, node_id: node.0 }
    }

    #[test]
    fn successor_is_leader_until_openraft_reports() {
        let known = KnownLeader::new(HERE);
        assert!(known.record_leader(vote(4, HERE), Some(HERE)));
        known.record_transfer(vote(4, HERE), THERE);
        assert_eq!((known.get(), known.successor()), (Some(THERE), Some(THERE)));
        let is_new = known.record_leader(vote(4, HERE), Some(HERE));
        assert!(!is_new, "openraft does not know the transfer yet");
        assert_eq!(known.get(), Some(THERE));
        assert!(known.record_leader(vote(5, THIRD), Some(THIRD)), "a third node was elected");
        assert_eq!((known.get(), known.successor()), (Some(THIRD), None));
    }

    #[test]
    fn node_that_is_elected_again_leads_again() {
        let known = KnownLeader::new(HERE);
        known.record_leader(vote(4, HERE), Some(HERE));
        known.record_transfer(vote(4, HERE), THERE);
        assert!(known.record_leader(vote(6, HERE), Some(HERE)));
        assert_eq!((known.get(), known.successor()), (Some(HERE), None));
    }

    #[test]
    fn reelected_leader_survives_transfer_timeout() {
        let known = KnownLeader::new(HERE);
        known.record_leader(vote(4, HERE), Some(HERE));
        known.record_leader(vote(5, THERE), None);
        known.record_leader(vote(6, HERE), Some(HERE));
        known.record_transfer(vote(4, HERE), THERE);
        assert_eq!((known.get(), known.successor()), (Some(HERE), None));
    }

    #[test]
    fn reported_transfer_changes_nothing() {
        let known = KnownLeader::new(HERE);
        known.record_leader(vote(5, THERE), Some(THERE));
        known.record_transfer(vote(4, HERE), THIRD);
        assert_eq!((known.get(), known.successor()), (Some(THERE), None));
    }
}
