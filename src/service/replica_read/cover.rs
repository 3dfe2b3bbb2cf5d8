//! Chooses few nodes that together have a replica of each of some groups.
//!
//! Promises: each group with a candidate is assigned to exactly one of its candidates. Does not promise the
//! minimum, since this is the set cover problem. Pure.

use std::collections::BTreeMap;

use tetrarch_model::NodeId;

/// Assigns groups to nodes. Each group comes with its candidates, of which the last wins a tie.
pub(super) fn cover<G>(mut groups: Vec<(G, Vec<NodeId>)>) -> Vec<(NodeId, Vec<G>)> {
    groups.retain(|(_, nodes)| !nodes.is_empty());
    let mut chosen = Vec::new();
    while let Some(node) = next_node(&groups) {
        let covered = groups.extract_if(.., |(_, nodes)| nodes.contains(&node));
        chosen.push((node, covered.map(|(group, _)| group).collect()));
    }
    chosen
}

/// Returns the best candidate of the group that shares its nodes with the fewest others. Taking the best
/// of all nodes instead would leave such groups over, each for a node of its own.
fn next_node<G>(groups: &[(G, Vec<NodeId>)]) -> Option<NodeId> {
    let candidates = || groups.iter().map(|(_, nodes)| nodes);
    let mut counts = BTreeMap::<NodeId, usize>::new();
    for node in candidates().flatten() {
        *counts.entry(*node).or_default() += 1;
    }
    let count = |node: &NodeId| counts.get(node).copied().unwrap_or(0);
    let nodes = candidates().min_by_key(|nodes| nodes.iter().map(count).sum::<usize>())?;
    nodes.iter().copied().max_by_key(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_third_of_a_ring_covers_its_groups() {
        for (nodes, own) in [9, 30].into_iter().flat_map(|n| (0..n).map(move |own| (n, own))) {
            let replicas =
                |group| (group..group + 3).map(|n| NodeId(n % nodes)).collect::<Vec<_>>();
            let remote = || (0..nodes).filter(|group| !replicas(*group).contains(&NodeId(own)));
            let groups = remote().map(|group| (group, replicas(group)));
            let chosen = cover(groups.chain([(99, Vec::new())]).collect());
            assert_eq!(chosen.len() as u64, nodes / 3 - 1);
            let mut all = Vec::new();
            for (node, groups) in chosen {
                assert!(groups.iter().all(|group| replicas(*group).contains(&node)));
                all.extend(groups);
            }
            all.sort_unstable();
            assert!(remote().eq(all));
        }
    }
}
