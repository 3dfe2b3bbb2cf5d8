//! Confirms a leader by the request for a read index itself, so that a read at a follower takes one round trip.
//!
//! The follower sends its newest vote, which it reads after the read has begun. The leader answers at once if that
//! vote is for itself, and the two are a quorum. The argument is that of `check_leader`: a later leader that was
//! elected before the read began had the votes of a quorum by then. That quorum has one of the two, and neither had
//! voted for another leader at a later moment. So nothing was acknowledged before the read that this leader lacks.
//!
//! Promises: in a joint membership the two must be a quorum of both halves. A learner is in no half, so its request
//! confirms only a leader that is a quorum alone. With four or more voters the leader asks its peers as usual.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::raft::group::Group;
use crate::raft::types::LeaderId;
use crate::raft::wire;
use tetrarch_model::NodeId;
use tetrarch_runtime::planted::{self, Bug};

/// The newest vote of a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerVote {
    follower: NodeId,
    #[serde(with = "wire")]
    leader: LeaderId,
}

impl Group {
    /// Returns the newest vote of this replica. It confirms a leader only for reads that began before this call.
    pub fn follower_vote(&self) -> Option<FollowerVote> {
        Some(FollowerVote { follower: self.node(), leader: self.vote_tracker().latest_vote()? })
    }

    /// Returns the read index for a follower, if its vote confirms that this replica leads. The entry may
    /// never be committed, so the follower must limit its wait, and must not keep the index.
    pub fn read_index_by_vote(&self, vote: FollowerVote) -> Option<u64> {
        let claim = self.claim()?;
        let halves = claim.membership.membership().get_joint_config();
        if !confirms(vote, claim.leader, halves) && !planted::active(Bug::ConfirmedByAnyFollower) {
            return None;
        }
        let noticed = self.noticed_index(claim.leader)?;
        let index = self.unconfirmed_index().ok()?.index;
        self.count_read();
        self.want_commit(index);
        if noticed > index {
            self.follower_commit_reads.inc();
        }
        Some(index.max(noticed))
    }
}

/// Returns whether a leader and the follower that has voted are a quorum for that leader.
fn confirms(vote: FollowerVote, leader: LeaderId, halves: &[BTreeSet<u64>]) -> bool {
    let both = BTreeSet::from([leader.node_id, vote.follower.0]);
    let is_quorum = |voters: &BTreeSet<u64>| voters.intersection(&both).count() * 2 > voters.len();
    vote.leader == leader && !halves.is_empty() && halves.iter().all(is_quorum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_confirms_only_its_leader_with_a_quorum_of_each_half() {
        let leader = LeaderId { term: 3, node_id: 1 };
        let confirmed = |term, halves: &[&[u64]]| {
            let vote = FollowerVote { follower: NodeId(2), leader: LeaderId { term, node_id: 1 } };
            let halves: Vec<BTreeSet<u64>> =
                halves.iter().map(|half| half.iter().copied().collect()).collect();
            confirms(vote, leader, &halves)
        };
        assert!(
            confirmed(3, &[&[1, 2, 3]])
                && confirmed(3, &[&[1, 2, 3], &[1, 2, 4]])
                && confirmed(3, &[&[1]])
        );
        assert!(!confirmed(2, &[&[1, 2, 3]]) && !confirmed(4, &[&[1, 2, 3]]), "another term");
        assert!(!confirmed(3, &[&[1, 3, 4]]), "a learner");
        assert!(!confirmed(3, &[&[1, 2, 3], &[1, 3, 4]]), "a voter of one half");
        assert!(
            !confirmed(3, &[&[1, 2, 3, 4]]) && !confirmed(3, &[&[2, 3, 4]]) && !confirmed(3, &[])
        );
    }
}
