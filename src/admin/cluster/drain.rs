//! How far leadership has left a drained node, and why it cannot leave.
//!
//! Promises: a group without a known leader counts as not moved, if the drained node votes in it.

use tetrarch_model::{GroupId, NodeId};

use super::{ClusterView, GroupInfo, NodeInfo};

/// A drained node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Drain {
    /// The node.
    pub node: NodeId,
    /// The groups that it leads, may lead or is preferred for, each with the reason if no other node can lead it.
    pub groups_left: Vec<(GroupId, Option<String>)>,
}

impl ClusterView {
    /// Returns the drained nodes.
    pub fn drains(&self) -> impl Iterator<Item = Drain> {
        self.nodes.iter().filter(|node| node.is_drained).map(|&NodeInfo { id: node, .. }| {
            let is_left = |group: &&GroupInfo| {
                group.preferred == node
                    || group.leader.map_or(group.voters.contains(&node), |leader| leader == node)
            };
            let left = self.groups.iter().filter(is_left);
            let groups_left = left.map(|group| (group.id, self.obstacle(group, node))).collect();
            Drain { node, groups_left }
        })
    }

    /// Returns why a group cannot get another leader.
    fn obstacle(&self, group: &GroupInfo, drained: NodeId) -> Option<String> {
        self.why_no_other_leads(group, drained).or_else(|| self.why_home_is_down(group.id))
    }

    /// Says that a group is a home without a majority, which it may lack for as long as its region is down.
    fn why_home_is_down(&self, group: GroupId) -> Option<String> {
        let zone = &self.home_of_group(group)?.home.zone;
        let is_down = self.fault_tolerance.as_ref()?.without_majority.contains(&group);
        is_down.then(|| format!("it is a home in zone {zone}, and has no majority"))
    }

    fn why_no_other_leads(&self, group: &GroupInfo, drained: NodeId) -> Option<String> {
        let others =
            self.nodes.iter().filter(|node| node.id != drained && group.voters.contains(&node.id));
        let reasons: Vec<String> =
            others.map(|node| why_it_cannot_lead(group, node)).collect::<Option<_>>()?;
        if reasons.is_empty() {
            return Some(format!("node {drained} is the only voter"));
        }
        Some(reasons.join(", "))
    }
}

fn why_it_cannot_lead(group: &GroupInfo, node: &NodeInfo) -> Option<String> {
    let is_behind = group.lag_of(node.id).is_some_and(|lag| lag.cause.is_far_behind());
    let reasons = [
        (node.is_drained, "is drained"),
        (node.state.is_leaving(), "is leaving"),
        (node.is_reader, "is a read replica"),
        (node.answered.is_none(), "does not respond"),
        (is_behind, "has not caught up"),
    ];
    let (_, reason) = reasons.into_iter().find(|(holds, _)| *holds)?;
    Some(format!("node {} {reason}", node.id))
}
