//! Explains in words why a group lies and is led where it is, and what happens to it next.

use std::collections::BTreeSet;

use super::estimate::when_stable;
use super::progress::{awaited_nodes, missing_majority};
use super::{Action, CHANGES_MAX, Planner, WRITE_COST_US, plan};
use crate::catalog::{Catalog, GroupEntry};
use crate::homes::Home;
use crate::placement_state::ReplicaChange;
use crate::planner::facts::ClusterFacts;
use tetrarch_model::zone::{WRITERS, is_in_zone};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::CollectBTree;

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

/// Explains the placement of a group, which `leader` leads at the moment; `None` if there is no such
/// group.
pub fn explain_with_leader(
    catalog: &Catalog,
    facts: &ClusterFacts,
    group: GroupId,
    leader: Option<NodeId>,
) -> Option<Explanation> {
    let entry = catalog.groups.get(&group)?;
    let facts = &when_stable(facts);
    let Some(planner) = Planner::new(catalog, facts) else {
        return Some(Explanation {
            replicas: entry
                .replicas
                .iter()
                .map(|node| (*node, "chosen at the start".into()))
                .collect(),
            leader: format!("node {} was chosen at the start", entry.preferred),
            next: describe_transfer(facts, entry, leader)
                .unwrap_or_else(|| "nothing, until a node joins or leaves".to_owned()),
        });
    };
    let replicas = entry.replicas.iter().map(|node| (*node, planner.describe(*node)));
    Some(Explanation {
        replicas: replicas.collect(),
        leader: planner.describe_leader(group, entry),
        next: planner.describe_next(group, entry, leader),
    })
}

/// Returns the groups whose replicas have to change and cannot, each with a sentence about what it
/// waits for. A group that only waits for its turn is not among them.
pub fn obstacles(catalog: &Catalog, facts: &ClusterFacts) -> Vec<(GroupId, String)> {
    let facts = when_stable(facts);
    let planner = Planner::new(catalog, &facts).filter(|_| !facts.nodes.is_empty());
    let Some(planner) = planner else { return Vec::new() };
    let groups = catalog.groups.iter();
    groups.filter_map(|(group, entry)| Some((*group, planner.obstacle(*group, entry)?))).collect()
}

/// Returns the nodes as the subject of a verb, which is given for one node and for several.
fn sentence(nodes: &BTreeSet<NodeId>, of_one: &str, of_many: &str) -> String {
    let ids = nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    if nodes.len() == 1 { format!("node {ids} {of_one}") } else { format!("nodes {ids} {of_many}") }
}

fn silent(nodes: &BTreeSet<NodeId>) -> String {
    sentence(nodes, "does not answer", "do not answer")
}

/// Says what a group waits for that its preferred node does not lead.
fn describe_transfer(
    facts: &ClusterFacts,
    entry: &GroupEntry,
    leader: Option<NodeId>,
) -> Option<String> {
    let preferred = entry.preferred;
    let Some(leader) = leader else { return Some("it elects a leader".to_owned()) };
    let condition = match facts.nodes.get(&preferred) {
        Some(node) if node.silent_ms > 0 => "answers again",
        Some(node) if node.stable_ms == 0 => "has a working disk again",
        _ => "has caught up",
    };
    (leader != preferred).then(|| {
        format!("node {leader} hands the leadership to node {preferred} when that node {condition}")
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
            text.push_str("; it was silent for too long, so its copies are rebuilt elsewhere");
        } else if !self.eligible.contains(&node) {
            text.push_str("; it leaves, so its copies move to other nodes");
        } else if self.facts.silent_ms(node) > 0 {
            text.push_str("; it does not answer");
        }
        if self.catalog.is_drained(node) {
            text.push_str("; it is drained, so it leads only if no other node can");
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
            let writes = load / WRITE_COST_US;
            text.push_str(&format!(
                "; their load is that of {writes} small writes a second, {share} % of it for this group"
            ));
        }
        let zone = self.catalog.placement.as_ref().and_then(|p| p.settings.leader_zone.as_deref());
        // The settings do not move the leader of the system group.
        let zone = zone.filter(|_| group != GroupId::SYSTEM);
        if zone == Some(WRITERS) {
            text.push_str("; leaders should be where most writes come from");
        } else if let Some(zone) = zone {
            let is_near = |node: &NodeId| is_in_zone(self.catalog.zone(*node), zone);
            let reason = match (is_near(&preferred), entry.replicas.iter().any(is_near)) {
                (true, _) => "as the settings ask for",
                (false, true) => "but this node is not there",
                (false, false) => "but no copy is there",
            };
            text.push_str(&format!("; leaders should be in zone {zone}, {reason}"));
        }
        text
    }

    fn describe_next(&self, group: GroupId, entry: &GroupEntry, leader: Option<NodeId>) -> String {
        if self.facts.nodes.is_empty() {
            return "unknown, since the leader of the system group has no reports of the nodes"
                .to_owned();
        }
        self.obstacle(group, entry)
            .or_else(|| self.describe_missing_majority(entry))
            .or_else(|| self.describe_move(group, entry))
            .or_else(|| self.describe_awaited_leader(group, entry))
            .or_else(|| describe_transfer(self.facts, entry, leader))
            .unwrap_or_else(|| self.describe_rest(group, entry))
    }

    /// Says which change of its replicas or of its preferred leader a group has, or gets next.
    fn describe_move(&self, group: GroupId, entry: &GroupEntry) -> Option<String> {
        if let Some(change) = self.changes.get(&group) {
            return Some(format!("it {}", describe_change(*change)));
        }
        for action in plan(self.catalog, self.facts) {
            match action {
                Action::Change { group: planned, change } if planned == group => {
                    return Some(format!("next, it {}", describe_change(change)));
                }
                Action::Prefer { leaders } => {
                    if let Some((_, to)) = leaders.iter().find(|(planned, _)| *planned == group) {
                        return Some(format!("next, node {to} leads it"));
                    }
                }
                _ => {}
            }
        }
        let change = self.needed_change(group, entry).or_else(|| self.separation(group, entry))?;
        let change = describe_change(change);
        Some(format!("it {change} after other groups: at most {CHANGES_MAX} change at a time"))
    }

    /// Says why the preferred leader of a group stays where it should not be.
    fn describe_awaited_leader(&self, group: GroupId, entry: &GroupEntry) -> Option<String> {
        let candidates: BTreeSet<NodeId> =
            self.candidates(group, entry).into_iter().collect_btree();
        if group == GroupId::SYSTEM
            || candidates.is_empty()
            || candidates.contains(&entry.preferred)
        {
            return None;
        }
        if !candidates.is_disjoint(&self.targets) {
            return Some("it gets another preferred leader after other groups".to_owned());
        }
        let should = sentence(&candidates, "should lead it, but does", "should lead it, but do");
        Some(format!("{should} not answer or cannot write to the disk"))
    }

    fn needed_change(&self, group: GroupId, entry: &GroupEntry) -> Option<ReplicaChange> {
        self.repair(group, entry).or_else(|| self.move_to_home(group, entry))
    }

    /// Says that a group lies as well as the nodes allow, and what more nodes would improve.
    fn describe_rest(&self, group: GroupId, entry: &GroupEntry) -> String {
        // Every user may read this, so it has no name.
        if let Some(Home { zone, .. }) = self.catalog.home_of_group(group) {
            return format!("nothing: its voters stay in zone {zone}, its home");
        }
        let (held, copies) = (entry.replicas.len(), self.copies_max());
        if group != GroupId::SYSTEM && held < copies {
            return format!(
                "it has {held} of {copies} copies, since no more nodes hold data: add a node"
            );
        }
        let rest = "nothing: no move would spread copies or load better";
        match self.zones.needed_domain(&entry.replicas.iter().copied().collect_btree()) {
            Some("") => format!("{rest}; it has no majority without the nodes that name no zone"),
            Some(zone) => format!("{rest}; it has no majority without zone {zone}"),
            None => rest.to_owned(),
        }
    }

    fn describe_missing_majority(&self, entry: &GroupEntry) -> Option<String> {
        let absent = missing_majority(entry.replicas.iter().copied(), |node| !self.answers(node))?;
        Some(format!("it has no majority, since {}", silent(&absent)))
    }

    /// Says why the planned change of a group does not proceed, or why one that it needs is not
    /// planned.
    fn obstacle(&self, group: GroupId, entry: &GroupEntry) -> Option<String> {
        if let Some(change) = self.changes.get(&group) {
            let awaited = awaited_nodes(entry, *change, |node| !self.answers(node))?;
            let waits = || format!("it {}, but {}", describe_change(*change), silent(&awaited));
            return Some(self.describe_missing_majority(entry).unwrap_or_else(waits));
        }
        let may_stay =
            |node: &NodeId| self.eligible.contains(node) && self.catalog.may_vote_in(group, *node);
        let away = !entry.replicas.iter().all(may_stay);
        let is_needed = away || entry.replicas.len() < self.copies_wanted(group);
        (is_needed && self.needed_change(group, entry).is_none()).then(|| {
            self.describe_missing_majority(entry)
                .unwrap_or_else(|| self.describe_missing_target(group, entry, away))
        })
    }

    /// Says why no node takes a copy of a group.
    fn describe_missing_target(&self, group: GroupId, entry: &GroupEntry, away: bool) -> String {
        let need = if away { "a copy cannot leave its node" } else { "it lacks a copy" };
        let may_vote = |node: &NodeId| self.catalog.may_vote_in(group, *node);
        let allowed = || self.eligible.iter().copied().filter(may_vote);
        let free = || allowed().filter(|node| !entry.replicas.contains(node));
        let full: BTreeSet<NodeId> = free()
            .filter(|node| self.answers(*node) && !self.has_space(*node, group))
            .collect_btree();
        let staying = self.eligible.iter().chain(&self.lost).copied().filter(may_vote);
        let absent: BTreeSet<NodeId> = staying.filter(|node| !self.answers(*node)).collect_btree();
        let failing: BTreeSet<NodeId> =
            free().filter(|n| !self.targets.contains(n)).collect_btree();
        let reason = if !full.is_empty() {
            format!("{} too little free disk space", sentence(&full, "has", "have"))
        } else if !absent.is_empty() {
            silent(&absent)
        } else if !failing.is_empty() {
            format!("{} write to the disk", sentence(&failing, "cannot", "cannot"))
        } else if let Some(Home { zone, .. }) = self.catalog.home_of_group(group) {
            format!("zone {zone}, its home, has no other node: add one there")
        } else {
            "every other node has one already: add a node".to_owned()
        };
        format!("{need}, since {reason}")
    }
}
