//! Decides whether a group needs an election at once, and which replica campaigns in it. Pure.
//!
//! A replica that doubts its leader *polls* the other voters. Each answers with its *vote* (its term, and the node that
//! it follows or has voted for), the end of its log, and whether it has lost its leader too. If a quorum has, the
//! replica with the longest log *takes over*: it campaigns without waiting for Raft's election timeout.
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
    !voters.is_empty() && voters.iter().all(|set| is_majority(set, &counts))
}

fn is_majority(voters: &BTreeSet<u64>, counts: impl Fn(NodeId) -> bool) -> bool {
    let counted = voters.iter().filter(|id| counts(NodeId(**id))).count();
    counted > voters.len() / 2
}

/// Evaluates a poll that the replica on `node` has made.
pub(super) fn choose(
    group: GroupId,
    node: NodeId,
    voters: &[BTreeSet<u64>],
    answers: &Answers,
) -> Choice {
    let Some(own) = state_of(node, answers) else { return Choice::Wait };
    if let Some(leader) = state_of(NodeId(own.vote.node_id), answers)
        && leader.activity == Activity::Leads
        && leader.vote == own.vote
    {
        return Choice::LeaderIsWell;
    }
    if answers.values().flatten().any(|replica| is_being_elected(replica, voters, answers)) {
        return Choice::Wait;
    }
    let eligible = eligible_replicas(voters, answers);
    let Some((chosen, candidate)) = best(group, eligible) else { return Choice::Wait };
    let can_win = is_quorum(voters, |voter| would_vote_for(voter, &candidate, answers));
    if can_win && !has_newer_leader(&candidate, answers) {
        Choice::Candidate(chosen)
    } else {
        Choice::Wait
    }
}

/// Returns the state of a node's replica; `None` if the node has none, or has not answered.
fn state_of(node: NodeId, answers: &Answers) -> Option<ReplicaState> {
    answers.get(&node).copied().flatten()
}

/// Returns whether a replica is in an election that another candidate would only disturb.
fn is_being_elected(replica: &ReplicaState, voters: &[BTreeSet<u64>], answers: &Answers) -> bool {
    match replica.activity {
        Activity::Campaigns => true,
        // A candidate for which a quorum has voted waits only for their disks.
        Activity::Overdue => is_quorum(voters, |voter| has_voted_for(voter, replica, answers)),
        Activity::Follows | Activity::Leads => false,
    }
}

fn has_voted_for(node: NodeId, candidate: &ReplicaState, answers: &Answers) -> bool {
    let Some(voter) = state_of(node, answers) else { return false };
    // A replica with a longer log may have the candidate's vote too, but only from a rejection.
    voter.vote == candidate.vote && voter.last_log <= candidate.last_log
}

/// Returns the state of a node's replica if it may vote and has lost its leader.
fn leaderless_voter(node: NodeId, answers: &Answers) -> Option<ReplicaState> {
    let voter = state_of(node, answers)?;
    (voter.eligibility >= Eligibility::Vote && has_lost(&voter, answers)).then_some(voter)
}

/// Returns the voters that have lost their leader and may campaign, in the order of their ids.
fn eligible_replicas(voters: &[BTreeSet<u64>], answers: &Answers) -> Vec<(NodeId, ReplicaState)> {
    let nodes: BTreeSet<NodeId> = voters.iter().flatten().copied().map(NodeId).collect_btree();
    let mut eligible = Vec::new();
    for node in nodes {
        if let Some(voter) = leaderless_voter(node, answers)
            && voter.eligibility > Eligibility::Vote
        {
            eligible.push((node, voter));
        }
    }
    eligible
}

fn would_vote_for(node: NodeId, candidate: &ReplicaState, answers: &Answers) -> bool {
    let Some(voter) = leaderless_voter(node, answers) else { return false };
    voter.last_log <= candidate.last_log || planted::active(Bug::ShorterLogCampaigns)
}

/// Returns whether a replica has a newer vote than the candidate, and has not lost the node of that vote.
fn has_newer_leader(candidate: &ReplicaState, answers: &Answers) -> bool {
    answers.values().flatten().any(|other| other.vote > candidate.vote && !has_lost(other, answers))
}

/// Returns whether a replica is without a leader: it suspects the node of its vote, or that node has
/// answered that it has given up, as after a restart.
fn has_lost(replica: &ReplicaState, answers: &Answers) -> bool {
    if replica.suspects {
        return true;
    }
    let Some(answer) = answers.get(&NodeId(replica.vote.node_id)) else { return false };
    // A node without a replica does not lead.
    let Some(leader) = answer else { return true };
    leader.vote >= replica.vote && matches!(leader.activity, Activity::Follows | Activity::Overdue)
}

/// Returns the replica with the longest log. Among equals, the highest term needs the fewest elections, and the
/// preferred leader no transfer afterwards. The group id breaks a tie, so that the groups of a lost node spread over
/// the other nodes.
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
