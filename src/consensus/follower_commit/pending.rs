//! The leader's record of how far its followers may have committed without it.
//!
//! A *flush notice* tells a follower how far the leader has flushed its log, and lets it commit up to there by itself.
//! A linearizable read must see such entries, so the leader keeps the notices of its term until it knows that their
//! entries are committed. The highest index in them is the *bound*. A follower can give up its notices by answering how
//! far it has used them:
//!
//! ```text
//! both followers get a notice for entry 12        the bound is 12
//! the first answers "committed at most 11"        the bound is still 12
//! the second answers "committed nothing"          the bound is 11
//! ```
//!
//! Invariant: no follower has committed an entry of that term above both the bound and the leader's commit index. It is
//! not promised that the entries up to the bound are ever committed.

use std::collections::VecDeque;

use crate::raft::types::LeaderId;
use tetrarch_runtime::Instant;

/// A notice to one follower.
#[derive(Clone, Copy, Debug)]
pub(super) struct SentNotice {
    /// The number of the stream that carried it.
    pub(super) stream: u64,
    pub(super) index: u64,
    /// An instant before it was sent.
    pub(super) at: Instant,
}

/// The pending notices, the oldest first. Their number is limited by the batches in flight.
#[derive(Debug, Default)]
pub(crate) struct PendingNotices {
    leader: Option<LeaderId>,
    sent: VecDeque<SentNotice>,
}

impl PendingNotices {
    /// Records a notice, and forgets those of older terms and up to the leader's commit index.
    pub(super) fn record(&mut self, leader: LeaderId, notice: SentNotice, committed: u64) {
        assert!(self.leader <= Some(leader), "flush notices follow the order of the log");
        let is_same_term = self.leader.replace(leader) == Some(leader);
        self.sent.retain(|sent| is_same_term && sent.index > committed);
        self.sent.push_back(notice);
    }

    /// Records that the follower has committed nothing above `used` because of a stream, and never will.
    pub(super) fn withdraw(&mut self, stream: u64, used: u64) {
        for sent in self.sent.iter_mut().filter(|sent| sent.stream == stream) {
            sent.index = sent.index.min(used);
        }
    }

    /// Returns the notices of a leader; `None` if they were forgotten because its term is over.
    fn of(&self, leader: LeaderId) -> Option<impl Iterator<Item = &SentNotice>> {
        let is_same_term = self.leader == Some(leader);
        (self.leader <= Some(leader)).then(|| self.sent.iter().take_while(move |_| is_same_term))
    }

    /// Returns the highest index that a follower may have committed by itself; `None` if the term is over.
    pub(crate) fn bound(&self, leader: LeaderId) -> Option<u64> {
        Some(self.of(leader)?.map(|sent| sent.index).max().unwrap_or(0))
    }

    /// Returns the last instant up to `until` at which no follower can have committed more than `committed`, which must
    /// be read while this record is borrowed. `None` if the term is over.
    pub(crate) fn covered_at(
        &self,
        leader: LeaderId,
        committed: u64,
        until: Instant,
    ) -> Option<Instant> {
        let oldest = self.of(leader)?.find(|sent| sent.index > committed);
        Some(oldest.map_or(until, |sent| sent.at.min(until)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: LeaderId = LeaderId { term: 3, node_id: 1 };
    const NEW: LeaderId = LeaderId { term: 5, node_id: 1 };

    /// Entries 10 and 12 were announced on streams 1 and 2, at the instants 10 and 12.
    fn pending() -> PendingNotices {
        let mut pending = PendingNotices::default();
        for (stream, index) in [(1, 10), (2, 10), (1, 12), (2, 12)] {
            pending.record(OLD, SentNotice { stream, index, at: Instant(index) }, 8);
        }
        pending
    }

    #[test]
    fn notices_count_only_in_their_term() {
        let mut pending = pending();
        assert_eq!((pending.bound(OLD), pending.bound(NEW)), (Some(12), Some(0)));
        pending.record(NEW, SentNotice { stream: 3, index: 9, at: Instant(20) }, 8);
        assert_eq!((pending.bound(OLD), pending.bound(NEW)), (None, Some(9)));
    }

    #[test]
    fn the_bound_falls_only_when_both_followers_have_answered() {
        let mut pending = pending();
        pending.withdraw(1, 11);
        assert_eq!(pending.bound(OLD), Some(12));
        pending.withdraw(2, 0);
        assert_eq!(pending.bound(OLD), Some(11));
    }

    #[test]
    fn a_commit_index_is_current_until_the_next_notice() {
        let covered = |committed, until| pending().covered_at(OLD, committed, Instant(until));
        let found = [covered(9, 30), covered(10, 30), covered(12, 30), covered(9, 7)];
        assert_eq!(found, [10, 12, 30, 7].map(|at| Some(Instant(at))));
    }
}
