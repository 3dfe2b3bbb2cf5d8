//! Explains in words why a group lies and is led where it is, and what happens to it next.

use std::collections::BTreeSet;

use super::{Action, CHANGES_MAX, Planner, plan};
use crate::catalog::{Catalog, GroupEntry};
use crate::placement_state::ReplicaChange;
use crate::planner::facts::ClusterFacts;
use tetrarch_model::zone::{WRITERS, is_in_zone};
use tetrarch_model::{GroupId, NodeId};

/// The placement of a group, in words.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Explanation {
    /// A sentence for each replica.
    pub replicas: Vec<(NodeId, String)>,
    /// Why the preferred leader is preferred.
    pub leader: String,
    /// What happens to the group, or why nothing does.
    pub next: String,
}

/// Explains the placement of a group; `None` if there is no such group.
pub fn explain(catalog: &Catalog, facts: &ClusterFacts, group: GroupId) -> Option<Explanation> {
    let entry = catalog.groups.get(&group)?;
    let Some(planner) = Planner::new(catalog, facts) else {
        return Some(Explanation {
            replicas: entry
                .replicas
                .iter()
                .map(|node| (*node, "chosen at the start".into()))
                .collect(),
            leader: format!("node {} was chosen at the start", entry.preferred),
            next: "nothing, until a node joins or leaves".to_owned(),
        });
    };
    let replicas = entry.replicas.iter().map(|node| (*node, planner.describe(*node)));
    Some(Explanation {
        replicas: replicas.collect(),
        leader: planner.describe_leader(group, entry),
        next: planner.describe_next(group, entry),
    })
}

/// Returns what a change does, as a sentence without its subject.
pub fn describe_change(change: ReplicaChange) -> String {
    let text = match (change.add, change.remove) {
        (Some(add), Some(remove)) => format!("moves from node {remove} to node {add}"),
        (Some(add), None) => format!("gets another copy on node {add}"),
        (None, Some(remove)) => format!("gives up its copy on node {remove}"),
        (None, None) => "does not change".to_owned(),
    };
    if change.is_cancelled { format!("{text}, which is being undone") } else { text }
}

impl Planner<'_> {
    fn describe(&self, node: NodeId) -> String {
        let held = self.catalog.groups_on(node).filter(|group| *group != GroupId::SYSTEM).count();
        let mut text = format!("holds {held} groups");
        let zone = self.catalog.zone(node);
        if !zone.is_empty() {
            text.push_str(&format!(" in zone {zone}"));
        }
        if self.lost.contains(&node) {
            text.push_str("; it was silent for too long, so its copies are made anew elsewhere");
        } else if !self.eligible.contains(&node) {
            text.push_str("; it leaves, so its copies move to other nodes");
        } else if self.facts.silent_ms(node) > 0 {
            text.push_str("; it does not answer");
        }
        text
    }

    fn describe_leader(&self, group: GroupId, entry: &GroupEntry) -> String {
        let preferred = entry.preferred;
        let led = self
            .catalog
            .groups
            .iter()
            .filter(|(g, e)| **g != GroupId::SYSTEM && e.preferred == preferred);
        let (count, load) =
            led.fold((0, 0), |(n, load), (group, _)| (n + 1, load + self.facts.load(*group)));
        let mut text = format!("node {preferred} is preferred, as it is for {count} groups in all");
        if let Some(share) = (100 * self.facts.load(group)).checked_div(load) {
            let percent = load / 10_000;
            text.push_str(&format!(
                "; their requests take {percent} % of a processor there, {share} % of it for this group"
            ));
        }
        let zone = self.catalog.placement.as_ref().and_then(|p| p.settings.leader_zone.as_deref());
        if zone == Some(WRITERS) {
            text.push_str("; leaders should be where most writes come from");
        } else if let Some(zone) = zone {
            let near = is_in_zone(self.catalog.zone(preferred), zone);
            let reason = if near { "as the settings ask for" } else { "but no copy is there" };
            text.push_str(&format!("; leaders should be in zone {zone}, {reason}"));
        }
        text
    }

    fn describe_next(&self, group: GroupId, entry: &GroupEntry) -> String {
        if let Some(change) = self.changes.get(&group) {
            return format!("it {}", describe_change(*change));
        }
        for action in plan(self.catalog, self.facts) {
            match action {
                Action::Change { group: planned, change } if planned == group => {
                    return format!("next, it {}", describe_change(change));
                }
                Action::Prefer { leaders } => {
                    if let Some((_, to)) = leaders.iter().find(|(planned, _)| *planned == group) {
                        return format!("next, node {to} leads it");
                    }
                }
                _ => {}
            }
        }
        if let Some(change) = self.repair(group, entry) {
            let running = self.changes.len();
            return format!(
                "it {} when fewer than {CHANGES_MAX} groups are changing; now {running} are",
                describe_change(change)
            );
        }
        self.describe_obstacle(group, entry)
    }

    /// Says why a group that lacks copies gets none, or that it lies well.
    fn describe_obstacle(&self, group: GroupId, entry: &GroupEntry) -> String {
        let (held, wanted) = (entry.replicas.len(), self.copies_wanted(group));
        let away = entry.replicas.iter().any(|node| !self.eligible.contains(node));
        if held >= wanted && !away {
            let copies = usize::try_from(self.catalog.replicas).unwrap_or(usize::MAX);
            return if group != GroupId::SYSTEM && held < copies {
                format!(
                    "it has {held} of {copies} copies, since no more nodes hold data: add a node"
                )
            } else {
                "nothing: no move would spread copies or load better".to_owned()
            };
        }
        let free: BTreeSet<NodeId> =
            self.eligible.iter().copied().filter(|node| !entry.replicas.contains(node)).collect();
        let full: Vec<String> = free
            .iter()
            .filter(|node| self.targets.contains(node) && !self.has_room(**node, group))
            .map(ToString::to_string)
            .collect();
        if !full.is_empty() {
            return format!(
                "it lacks a copy, since nodes {} have too little free disk space",
                full.join(", ")
            );
        }
        let silent = entry.replicas.iter().find(|node| self.facts.silent_ms(**node) > 0);
        if let (true, Some(silent)) = (away, silent) {
            return format!("a copy waits to leave its node until node {silent} answers");
        }
        if free.is_empty() {
            return "it lacks a copy, since every other node has one already: add a node"
                .to_owned();
        }
        "it lacks a copy, and waits for a node that answers for a while".to_owned()
    }
}
