//! Checks what must hold while replicas move from node to node.
//!
//! Why it exists: a group with a voter that lacks the data tolerates one failure less than its number
//! of voters promises. Clients notice that only if a node fails at the same moment. Promises: a node
//! gets a vote only after it has nearly all entries, and keeps its replica as long as it has a vote.
//! Looks are compared with each other, so that a node that answers before or after the leader is
//! no anomaly. Relies on: `/v1/cluster`, which merges the reports of all nodes; the checker `recovery`
//! for a voter that never creates or opens its replica, since such a node does not become ready.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use crate::checker::verdict::{Anomaly, Verdict};
use crate::cluster::GroupState;

const NAME: &str = "moves";
/// The maximum number of entries that a new voter may lack.
const LAG_MAX: u64 = 512;
/// A group with more entries than this must have sent some of them to a new voter.
const FEW: u64 = 16;
/// The maximum number of anomalies in the verdict.
const SHOWN: usize = 8;

/// What was seen of the groups while replicas moved.
#[derive(Debug, Default)]
pub struct Moves {
    before: BTreeMap<u64, GroupState>,
    /// Voters without a replica in the last look.
    suspects: BTreeSet<(u64, u64)>,
    /// New voters without their data in one look, and what was committed before. One look proves nothing: the
    /// node may have answered before it caught up, and the leader a second later, after it gave the vote.
    early: BTreeMap<(u64, u64), u64>,
    /// The first voters of a new group that have not created their replicas yet.
    creating: BTreeSet<(u64, u64)>,
    leader_changes: u64,
    moves: u64,
    anomalies: Vec<Anomaly>,
}

/// Returns the last entry of a voter, if it lacks too many of the committed ones.
fn lagging(state: &GroupState, node: u64, committed: u64) -> Option<u64> {
    let last = (*state.last.get(&node)?)?;
    (last + LAG_MAX < committed || (last == 0 && committed > FEW)).then_some(last)
}

impl Moves {
    /// Compares the groups with the last look.
    pub fn observe(&mut self, groups: BTreeMap<u64, GroupState>) {
        self.confirm(&groups);
        let mut suspects = BTreeSet::new();
        for (group, mut state) in groups {
            let before = self.before.remove(&group).unwrap_or_default();
            let is_new_leader = before.leader.is_some() && state.leader != before.leader;
            self.leader_changes += u64::from(is_new_leader && state.leader.is_some());
            state.leader = state.leader.or(before.leader);
            // Without a leader no node knows the voters for certain.
            if state.voters.is_empty() {
                self.before.insert(group, GroupState { leader: state.leader, ..before });
                continue;
            }
            for node in state.voters.difference(&before.voters) {
                if before.voters.is_empty() {
                    self.creating.insert((group, *node));
                    continue;
                }
                self.moves += 1;
                if lagging(&state, *node, before.committed).is_some() {
                    self.early.insert((group, *node), before.committed);
                }
            }
            for (node, last) in &state.last {
                if last.is_some() {
                    self.creating.remove(&(group, *node));
                }
                if last.is_some() || self.creating.contains(&(group, *node)) {
                    continue;
                }
                suspects.insert((group, *node));
                if self.suspects.contains(&(group, *node)) {
                    let words = format!(
                        "node {node} has a vote in group {group}, but has deleted its replica"
                    );
                    self.add("voter-without-replica", words);
                }
            }
            self.before.insert(group, state);
        }
        self.suspects = suspects;
    }

    /// Decides about the new voters that lacked their data in an earlier look, as far as this one shows them.
    pub fn confirm(&mut self, groups: &BTreeMap<u64, GroupState>) {
        for ((group, node), committed) in std::mem::take(&mut self.early) {
            let Some(state) = groups.get(&group).filter(|state| {
                state.last.contains_key(&node)
                    || !(state.voters.is_empty() || state.voters.contains(&node))
            }) else {
                self.early.insert((group, node), committed);
                continue;
            };
            let Some(last) = lagging(state, node, committed) else { continue };
            let words = format!(
                "node {node} got a vote in group {group} with entries up to {last}, although {committed} \
                 were committed before"
            );
            self.add("early-vote", words);
        }
    }

    /// Returns whether a look for [`Self::confirm`] should follow at once, before a new voter catches up.
    pub fn needs_confirmation(&self) -> bool {
        !self.early.is_empty()
    }

    fn add(&mut self, kind: &str, words: String) {
        if self.anomalies.len() < SHOWN {
            self.anomalies.push(Anomaly { kind: kind.into(), words, events: Vec::new() });
        }
    }

    /// Returns how often a group changed its leader.
    pub fn leader_changes(&self) -> u64 {
        self.leader_changes
    }

    /// Returns how often a node got a vote that it did not have before.
    pub fn count(&self) -> u64 {
        self.moves
    }

    /// Returns the verdict; `None` if no replica moved and nothing is wrong.
    pub fn verdict(self) -> Option<Verdict> {
        let moves = self.moves;
        let verdict = match (self.anomalies.is_empty(), moves) {
            (true, 0) => return None,
            (true, _) if self.needs_confirmation() => Verdict::unknown(
                NAME,
                "a new voter seemed to lack its data, and no later look showed that node",
            ),
            (true, _) => Verdict::valid(
                NAME,
                format!("{moves} replicas moved, and each had its data as long as it had a vote"),
            ),
            _ => Verdict::invalid(NAME, "a voter lacked its data", self.anomalies),
        };
        Some(verdict.with_figures(json!({ "moves": moves })))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::verdict::Validity;

    /// Looks at one group; `voters` are nodes with the index of their last entry.
    fn observe(moves: &mut Moves, leader: u32, committed: u64, voters: &[(u64, Option<u64>)]) {
        let state = GroupState {
            leader: Some(leader),
            voters: voters.iter().map(|(node, _)| *node).collect(),
            committed,
            last: voters.iter().copied().collect(),
        };
        moves.observe(BTreeMap::from([(1, state)]));
    }

    fn kinds(moves: &Moves) -> Vec<&str> {
        moves.anomalies.iter().map(|found| found.kind.as_str()).collect()
    }

    #[test]
    fn changes_are_counted_between_observations() {
        let mut moves = Moves::default();
        observe(&mut moves, 1, 900, &[(1, Some(900)), (2, Some(900))]);
        assert!((moves.leader_changes(), moves.count()) == (0, 0));
        moves.observe(BTreeMap::from([(1, GroupState::default())]));
        assert!((moves.leader_changes(), moves.count()) == (0, 0), "an election knows nothing");
        observe(&mut moves, 2, 901, &[(1, Some(901)), (2, Some(901)), (3, Some(700))]);
        observe(&mut moves, 2, 902, &[(2, Some(902)), (3, Some(902))]);
        assert_eq!((moves.leader_changes(), moves.count()), (1, 1));
        assert_eq!(moves.verdict().unwrap().validity, Validity::Valid);
        assert!(Moves::default().verdict().is_none());
    }

    #[test]
    fn a_vote_before_the_data_is_an_anomaly() {
        let mut moves = Moves::default();
        observe(&mut moves, 1, 900, &[(1, Some(900)), (2, Some(900))]);
        let mut twice = |committed, voters: &[_]| {
            (0..2).for_each(|_| observe(&mut moves, 1, committed, voters));
            kinds(&moves).iter().filter(|kind| **kind == "early-vote").count()
        };
        assert_eq!(twice(910, &[(1, Some(910)), (3, Some(12))]), 1);
        let nearly_all = [(1, Some(920)), (3, Some(800)), (4, Some(500))];
        assert_eq!(twice(920, &nearly_all), 1);
        assert_eq!(twice(20, &[(1, Some(20)), (3, Some(20)), (5, Some(0))]), 2, "it has none");
        assert_eq!(moves.verdict().unwrap().validity, Validity::Invalid);
    }

    #[test]
    fn a_report_from_before_the_vote_is_no_anomaly() {
        let mut moves = Moves::default();
        observe(&mut moves, 1, 206, &[(1, Some(206))]);
        observe(&mut moves, 1, 210, &[(1, Some(210)), (5, Some(0))]);
        moves.confirm(&BTreeMap::new());
        assert!(moves.needs_confirmation(), "a look without the node decides nothing");
        observe(&mut moves, 1, 210, &[(1, Some(210)), (5, Some(210))]);
        assert!(kinds(&moves).is_empty() && !moves.needs_confirmation());
    }

    #[test]
    fn undecided_vote_makes_the_verdict_unknown() {
        let mut moves = Moves::default();
        observe(&mut moves, 1, 206, &[(1, Some(206))]);
        observe(&mut moves, 1, 210, &[(1, Some(210)), (5, Some(0))]);
        assert_eq!(moves.verdict().unwrap().validity, Validity::Unknown);
    }

    #[test]
    fn lasting_voter_without_replica_is_an_anomaly() {
        let mut moves = Moves::default();
        observe(&mut moves, 1, 5, &[(1, Some(5)), (2, None)]);
        observe(&mut moves, 1, 5, &[(1, Some(5)), (2, None)]);
        assert!(kinds(&moves).is_empty(), "the group is new");
        observe(&mut moves, 1, 5, &[(1, Some(5)), (2, Some(5))]);
        observe(&mut moves, 1, 5, &[(1, Some(5)), (2, None)]);
        assert!(kinds(&moves).is_empty(), "it may have lost its vote meanwhile");
        observe(&mut moves, 1, 5, &[(1, Some(5)), (2, None)]);
        assert_eq!(kinds(&moves), ["voter-without-replica"]);
    }
}
