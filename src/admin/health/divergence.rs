//! Problems of groups whose replicas have diverged.

use std::collections::BTreeMap;

use tetrarch_consensus::divergence::{Difference, Divergence};
use tetrarch_model::{GroupId, NodeId};

use super::text::nodes;
use super::{Facts, Problem, Severity, Subject};

const GUIDE: &str = "See \"Diverged replicas\" in docs/guides/recovery.md.";

pub(super) fn problems(facts: &Facts) -> Vec<Problem> {
    let mut found = Vec::new();
    // Each replica reports the difference of its group; the newest report counts.
    let mut differences: BTreeMap<GroupId, (&Difference, u64)> = BTreeMap::new();
    for (node, report) in &facts.reports {
        for (group, finding) in &report.findings {
            let since_ms = facts.at(report.wall_ms.saturating_sub(finding.since_ms));
            match &finding.divergence {
                Divergence::Rows(difference) => {
                    let known = differences.entry(*group).or_insert((difference, since_ms));
                    let newest = std::cmp::max_by_key(known.0, difference, |one| one.index);
                    *known = (newest, since_ms.min(known.1));
                }
                Divergence::Quarantined { leader, applied } => {
                    found.push(quarantined(*group, *node, *leader, *applied, since_ms));
                }
            }
        }
    }
    // The other replicas know a quarantine as a difference.
    differences.retain(|group, _| found.iter().all(|one| one.subject.group != Some(*group)));
    found.extend(differences.into_iter().map(|(group, (one, since))| differ(group, one, since)));
    found
}

fn differ(group: GroupId, difference: &Difference, since_ms: u64) -> Problem {
    let sets: Vec<String> = difference.sets.iter().map(|set| nodes(set.clone())).collect();
    Problem {
        code: "replicas_differ",
        severity: Severity::Critical,
        subject: Subject { group: Some(group), ..Subject::default() },
        title: format!("The replicas of group {group} differ"),
        since_ms: Some(since_ms),
        effect: format!(
            "The data of {}. Reads can return different values at different nodes. \
             Rebalancing and resharding are paused.",
            sets.join(" differs from that of ")
        ),
        remedy: format!(
            "Nothing is repaired automatically, since the majority may be wrong. The command names the first \
             key that differs: find out which node is wrong, keep its data directory, and replace it. {GUIDE}"
        ),
        command: Some(format!("tetrarch cluster verify --group {group}")),
    }
}

fn quarantined(group: GroupId, node: NodeId, leader: NodeId, index: u64, since_ms: u64) -> Problem {
    Problem {
        code: "replica_quarantined",
        severity: Severity::Critical,
        subject: Subject { group: Some(group), ..node.into() },
        title: format!("The replica of group {group} on node {node} contradicts its leader"),
        since_ms: Some(since_ms),
        effect: format!(
            "Node {node} has applied writes up to log index {index} that do not match the data of node {leader}, \
             so the group may have lost acknowledged writes. Node {node} has stopped this replica, keeps its \
             files, and forwards the group's requests. Rebalancing and resharding are paused."
        ),
        remedy: format!(
            "Stop node {node} and keep its data directory: it may have the only copy of these writes. Read them \
             with `tetrarch recover`, write back what is missing, and replace the node. {GUIDE}"
        ),
        command: None,
    }
}

#[cfg(test)]
mod tests {
    use tetrarch_consensus::divergence::Finding;

    use super::super::HealthReport;
    use super::super::tests::healthy;
    use super::*;

    #[test]
    fn quarantined_replicas_are_critical_and_have_no_vote() {
        let mut facts = healthy();
        let mut codes_with = |node| {
            let report = facts.reports.get_mut(&NodeId(node)).unwrap();
            let divergence = Divergence::Quarantined { leader: NodeId(1), applied: 65 };
            report.findings.insert(GroupId(1), Finding { since_ms: 0, divergence });
            assert_eq!(HealthReport::decode(&report.encode()).unwrap(), *report);
            let found = super::super::problems(&facts);
            assert!(found.iter().all(|problem| problem.severity == Severity::Critical));
            found.iter().map(|problem| problem.code).collect::<Vec<_>>()
        };
        assert_eq!(codes_with(2), ["replica_quarantined"]);
        assert_eq!(codes_with(3), ["replica_quarantined", "replica_quarantined", "no_majority"]);
    }
}
