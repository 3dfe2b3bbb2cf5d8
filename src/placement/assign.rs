//! The first assignment of groups to nodes, with the preferred leader of each group.
//!
//! Promises: with n nodes in the order of their ids, group g prefers node g mod n. So the numbers
//! of groups that any two nodes are preferred for differ by at most one. The replicas of a group
//! are on distinct nodes. All nodes hold group 0, which every node needs. The result depends on the
//! set of nodes, not on the order of the argument.

use std::collections::BTreeMap;

use super::catalog::GroupEntry;
use super::slots::ranges;
use tetrarch_model::{GroupId, NodeId, SlotRange};
use tetrarch_runtime::CollectBTree;

/// Returns the entries of group 0 and of groups 1 to `groups`.
///
/// # Panics
/// If there are no nodes or `replicas` is 0, or by [`ranges`]; `Found` rejects all of these.
pub fn assign(nodes: &[NodeId], groups: u64, replicas: u64) -> BTreeMap<GroupId, GroupEntry> {
    let mut nodes = nodes.to_vec();
    nodes.sort_unstable();
    nodes.dedup();
    assign_in_order(&nodes, groups, replicas)
}

/// Returns the nodes in an order in which consecutive ones are in different regions, and those of a region
/// in different zones, as far as their numbers allow. Nodes without a zone keep their order.
pub(super) fn alternate_zones(nodes: &[(NodeId, &str)]) -> Vec<NodeId> {
    if nodes.iter().all(|(_, zone)| zone.is_empty()) {
        return nodes.iter().map(|(node, _)| *node).collect();
    }
    let mut parts: BTreeMap<&str, Vec<(NodeId, &str)>> = BTreeMap::new();
    for (node, zone) in nodes {
        let (widest, rest) = zone.split_once('/').unwrap_or((zone, ""));
        parts.entry(widest).or_default().push((*node, rest));
    }
    let mut parts: Vec<Vec<NodeId>> = parts.values().map(|part| alternate_zones(part)).collect();
    parts.sort_unstable();
    let round =
        |at: usize| parts.iter().filter_map(move |part: &Vec<NodeId>| part.get(at).copied());
    (0..nodes.len()).flat_map(round).collect()
}

/// Returns the entries as [`assign`] does, for distinct nodes in this order.
pub(super) fn assign_in_order(
    nodes: &[NodeId],
    groups: u64,
    replicas: u64,
) -> BTreeMap<GroupId, GroupEntry> {
    assert!(!nodes.is_empty(), "groups need at least one node to be held by");
    assert!(replicas > 0, "a group needs at least one replica");
    let wanted = usize::try_from(replicas).unwrap_or(usize::MAX);

    let system = entry(GroupId::SYSTEM, nodes, nodes.len(), Vec::new());
    let data = ranges(groups)
        .into_iter()
        .map(|(group, range)| (group, entry(group, nodes, wanted, vec![range])));
    std::iter::once((GroupId::SYSTEM, system)).chain(data).collect_btree()
}

/// Returns a group's entry, with replicas on consecutive nodes from its preferred one on.
fn entry(group: GroupId, nodes: &[NodeId], wanted: usize, ranges: Vec<SlotRange>) -> GroupEntry {
    let count = u64::try_from(nodes.len()).expect("a count of nodes fits into 64 bits");
    let first = usize::try_from(group.0 % count).expect("a remainder of a count fits like it");
    let replicas: Vec<NodeId> =
        nodes.iter().cycle().skip(first).take(wanted.min(nodes.len())).copied().collect();
    let preferred = *replicas.first().expect("there is at least one node and one replica");
    GroupEntry { founders: replicas.clone(), replicas, preferred, ranges }
}

#[cfg(test)]
mod tests;
