//! Problems of zones: one holds the majority of a group, or leaders are wanted in one without a node.

use std::collections::BTreeSet;

use tetrarch_model::GroupId;
use tetrarch_model::zone::{WRITERS, is_in_zone};
use tetrarch_runtime::CollectBTree;

use super::text::count_groups;
use super::{Facts, Problem, Severity, Subject};

pub(super) fn problems(facts: &Facts) -> impl Iterator<Item = Problem> {
    [majority(facts).or_else(|| single_zone(facts)), leader_zone(facts)].into_iter().flatten()
}

/// Returns the problem of the zones without which groups have no majority, although other zones have voters.
fn majority(facts: &Facts) -> Option<Problem> {
    let zones = facts.view.fault_tolerance.iter().flat_map(|tolerance| &tolerance.zones);
    let holders = zones.filter(|(_, zone)| !zone.majority_of.is_empty() && !zone.has_all_voters);
    let names: Vec<&str> = holders.clone().map(|(name, _)| name.as_str()).collect();
    let groups: BTreeSet<&GroupId> =
        holders.flat_map(|(_, zone)| &zone.majority_of).collect_btree();
    let title = match names.split_last()? {
        (only, []) => format!("The cluster does not survive the loss of zone {only}"),
        (last, others) => {
            format!("The cluster does not survive the loss of zone {} or {last}", others.join(", "))
        }
    };
    let mut effect = format!(
        "One zone has half of the votes or more in {}. A group that loses them serves neither writes \
         nor linearizable reads.",
        count_groups(groups.iter().map(|id| **id))
    );
    if groups.contains(&GroupId::SYSTEM) {
        effect.push_str(
            " Without group 0, no node that starts becomes ready, and no replica can be repaired.",
        );
    }
    let placement = facts.view.placement.as_ref();
    let is_moving = placement.is_some_and(|p| p.left.changes > 0 && p.waits_for.is_none());
    let remedy = if is_moving {
        "Nothing yet: replicas are being moved, which may end this."
    } else if facts.replicas < 3 {
        "Keep at least three copies of each key, on nodes in at least three zones."
    } else {
        "Run voting nodes in at least three zones, with enough nodes in each that no zone needs half of the copies. \
         The replicas then move automatically."
    };
    Some(Problem {
        code: "zone_holds_majority",
        severity: if is_moving { Severity::Notice } else { Severity::Warning },
        subject: Subject::default(),
        title,
        since_ms: None,
        effect,
        remedy: remedy.to_owned(),
        command: None,
    })
}

/// Returns the problem of several voters that all have the same zone.
fn single_zone(facts: &Facts) -> Option<Problem> {
    let zones = &facts.view.fault_tolerance.as_ref()?.zones;
    let (name, _) = zones.last_key_value()?;
    let has_several = facts.view.groups.iter().any(|group| group.voters.len() > 1);
    (has_several && zones.values().all(|zone| zone.has_all_voters)).then(|| Problem {
        code: "zone_holds_majority",
        severity: Severity::Notice,
        subject: Subject::default(),
        title: format!("All voting nodes are in zone {name}"),
        since_ms: None,
        effect: "The cluster does not survive the loss of this zone.".to_owned(),
        remedy: "If it has to, run voting nodes in at least three zones.".to_owned(),
        command: None,
    })
}

fn leader_zone(facts: &Facts) -> Option<Problem> {
    let wanted = facts.leader_zone.as_deref().filter(|zone| !["", WRITERS].contains(zone))?;
    let mut voters = facts.present_nodes().filter(|node| !node.is_reader);
    (!voters.any(|node| is_in_zone(&node.zone, wanted))).then(|| Problem {
        code: "leader_zone_empty",
        severity: Severity::Warning,
        subject: Subject::default(),
        title: format!("No voting node is in the leader zone {wanted}"),
        since_ms: None,
        effect: "The setting has no effect: groups are led in any zone.".to_owned(),
        remedy: format!("Correct the setting, or start nodes with `--zone {wanted}`."),
        command: Some("tetrarch cluster set --leader-zone ZONE".to_owned()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::tests::healthy;
    use tetrarch_model::{ClusterId, Incarnation, NodeId};
    use tetrarch_placement::{CATALOG_FORMAT, Catalog, CatalogCommand};

    /// Returns the facts of three healthy nodes in these zones.
    fn in_zones(zones: [&str; 3]) -> Facts {
        let (mut facts, mut catalog) = (healthy(), Catalog::default());
        catalog.apply(&CatalogCommand::FoundInZones {
            format: CATALOG_FORMAT,
            cluster: ClusterId(1),
            nodes: (1..=3).map(|id| (NodeId(id), format!("n{id}:1"), Incarnation(id))).collect(),
            groups: 2,
            replicas: 3,
            zones: (1..).map(NodeId).zip(zones.map(str::to_owned)).collect(),
        });
        for (node, zone) in facts.view.nodes.iter_mut().zip(zones) {
            node.zone = zone.to_owned();
        }
        let tolerance = crate::cluster::tolerance::of_reports(&catalog, &facts.view.groups);
        facts.view.fault_tolerance = Some(tolerance);
        facts
    }

    fn found(facts: &Facts) -> Vec<(Severity, String)> {
        let all = crate::health::problems(facts).into_iter();
        all.map(|problem| (problem.severity, problem.title)).collect()
    }

    #[test]
    fn zone_with_a_majority_is_a_problem() {
        for fine in [["", "", ""], ["a", "b", "c"], ["eu/a", "eu/b", "eu/c"]] {
            assert_eq!(found(&in_zones(fine)), [], "{fine:?}");
        }
        let title = "The cluster does not survive the loss of zone eu".to_owned();
        assert_eq!(found(&in_zones(["eu/a", "eu/b", "us"])), [(Severity::Warning, title)]);
        let title = "All voting nodes are in zone eu/a".to_owned();
        assert_eq!(found(&in_zones(["eu/a"; 3])), [(Severity::Notice, title)]);
    }

    #[test]
    fn leader_zone_without_a_voter_is_a_problem() {
        let mut facts = in_zones(["a/1", "b", "c"]);
        for (zone, problems) in [("a", 0), ("a/1", 0), (WRITERS, 0), ("nowhere", 1), ("a/2", 1)] {
            facts.leader_zone = Some(zone.to_owned());
            assert_eq!(found(&facts).len(), problems, "{zone}");
        }
    }
}
