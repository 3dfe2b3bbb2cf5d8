//! Decides from the answers to one poll whether a replica takes over, and which. Pure.
//!
//! Promises: a replica is chosen only if a quorum, in both halves of a joint membership, has lost its
//! leader and would vote for that replica, and no replica that has answered campaigns or follows a newer
//! leader. The choice depends only on the answers, so all voters that get the same ones choose the same.

use std::collections::{BTreeMap, BTreeSet};

use super::messages::{Activity, Eligibility, ReplicaState};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::planted::{self, Bug};

/// The answers about one group, including that of the polling node. `None`: the node has no replica.
pub(super) type Answers = BTreeMap<NodeId, Option<ReplicaState>>;

/// The result of a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// The leader of the polling replica has answered that it leads.
    LeaderIsWell,
    /// No replica takes over now.
    Wait,
    /// The replica on this node campaigns.
    Candidate(NodeId),
}

/// Returns whether the nodes that meet a condition are a majority of each set of voters.
pub(super) fn is_quorum(voters: &[BTreeSet<u64>], counts: impl Fn(NodeId) -> bool) -> bool {
    let is_majority =
        |set: &BTreeSet<u64>| set.iter().filter(|id| counts(NodeId(**id))).count() > set.len() / 2;
    !voters.is_empty() && voters.iter().all(is_majority)
}

/// Evaluates a poll that the replica on `node` has made.
pub(super) fn choose(
    group: GroupId,
    node: NodeId,
    voters: &[BTreeSet<u64>],
    answers: &Answers,
) -> Choice {
    let state = |node: NodeId| answers.get(&node).copied().flatten();
    let Some(own) = state(node) else { return Choice::Wait };
    let leader = state(NodeId(own.vote.node_id));
    if leader.is_some_and(|leader| leader.activity == Activity::Leads && leader.vote == own.vote) {
        return Choice::LeaderIsWell;
    }
    // A candidate for which a quorum has voted waits only for their disks. A replica with a longer log may have the
    // candidate's vote too, but only from a rejection.
    let is_electing = |candidate: &ReplicaState| match candidate.activity {
        Activity::Campaigns => true,
        Activity::Overdue => {
            let has_voted = |voter: ReplicaState| {
                voter.vote == candidate.vote && voter.last_log <= candidate.last_log
            };
            is_quorum(voters, |node| state(node).is_some_and(has_voted))
        }
        Activity::Follows | Activity::Leads => false,
    };
    if answers.values().flatten().any(is_electing) {
        return Choice::Wait;
    }
    let supporter = |node: NodeId| {
        state(node)
            .filter(|voter| voter.eligibility >= Eligibility::Vote && has_lost(voter, answers))
    };
    let all: BTreeSet<NodeId> = voters.iter().flatten().copied().map(NodeId).collect_btree();
    let mut eligible: Vec<_> = all.iter().filter_map(|id| Some((*id, supporter(*id)?))).collect();
    eligible.retain(|(_, voter)| voter.eligibility > Eligibility::Vote);
    let Some((chosen, candidate)) = best(group, eligible) else { return Choice::Wait };
    let is_newer = |other: &ReplicaState| other.vote > candidate.vote && !has_lost(other, answers);
    let grants = |voter: ReplicaState| {
        voter.last_log <= candidate.last_log || planted::active(Bug::ShorterLogCampaigns)
    };
    let can_win = is_quorum(voters, |node| supporter(node).is_some_and(grants));
    if can_win && !answers.values().flatten().any(is_newer) {
        Choice::Candidate(chosen)
    } else {
        Choice::Wait
    }
}

/// Returns whether a replica is without a leader: it suspects the node of its vote, or that node has
/// answered that it has given up, as after a restart.
fn has_lost(replica: &ReplicaState, answers: &Answers) -> bool {
    let has_given_up = |answer: &Option<ReplicaState>| {
        answer.is_none_or(|leader| {
            leader.vote >= replica.vote
                && matches!(leader.activity, Activity::Follows | Activity::Overdue)
        })
    };
    replica.suspects || answers.get(&NodeId(replica.vote.node_id)).is_some_and(has_given_up)
}

/// Returns the replica with the longest log. Among equals, the highest term needs the fewest elections,
/// and the preferred leader no transfer afterwards. The groups of a lost node spread over the rest.
fn best(
    group: GroupId,
    mut eligible: Vec<(NodeId, ReplicaState)>,
) -> Option<(NodeId, ReplicaState)> {
    let rank = |replica: &ReplicaState| (replica.last_log, replica.vote.term, replica.eligibility);
    if planted::active(Bug::ShorterLogCampaigns) {
        let shortest = eligible.iter().map(|(_, replica)| replica.last_log).min()?;
        eligible.retain(|(_, replica)| replica.last_log == shortest);
    }
    let highest = eligible.iter().map(|(_, replica)| rank(replica)).max()?;
    eligible.retain(|(_, replica)| rank(replica) == highest);
    let turn = group.0.checked_rem(eligible.len() as u64)?;
    eligible.get(usize::try_from(turn).ok()?).copied()
}

#[cfg(test)]
mod tests;
