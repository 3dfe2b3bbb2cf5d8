//! How many nodes and which zones the cluster can lose at this moment.
//!
//! A loss is tolerated if every group, the system group too, keeps a majority of its voters. During a
//! joint membership change a group needs a majority of both sets of voters.
//!
//! Promises: the result depends on the arguments alone. Relies on the caller to know which voters answer or lag.

use std::collections::{BTreeMap, BTreeSet};

use super::catalog::Catalog;
use tetrarch_model::zone::is_in_zone;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::CollectBTree;

/// The voters of a group at this moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupVoters {
    /// The group.
    pub group: GroupId,
    /// The sets of voters of which it needs a majority each: two during a joint change, otherwise one.
    pub sets: Vec<BTreeSet<NodeId>>,
    /// The nodes whose replicas answer.
    pub answering: BTreeSet<NodeId>,
    /// The nodes whose replicas lag. They are part of the present majority, but cannot stand in for a lost voter.
    pub lagging: BTreeSet<NodeId>,
}

impl GroupVoters {
    fn can_rely_on(&self, node: NodeId) -> bool {
        self.answering.contains(&node) && !self.lagging.contains(&node)
    }
}

/// What the cluster can lose, in addition to the nodes that do not answer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FaultTolerance {
    /// How many nodes can fail, whichever they are; `None` if a group has no majority.
    pub nodes: Option<u64>,
    /// The groups that have no majority.
    pub without_majority: BTreeSet<GroupId>,
    /// The nodes whose failure alone costs a group its majority.
    pub critical_nodes: BTreeSet<NodeId>,
    /// Each zone with a voter, and each wider zone around one: `north/a` and `north`.
    pub zones: BTreeMap<String, ZoneTolerance>,
}

/// What the loss of a zone means.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ZoneTolerance {
    /// Whether every group keeps a majority without the zone.
    pub can_be_lost: bool,
    /// The groups that have no majority without the zone, even if all other nodes answer.
    pub majority_of: Vec<GroupId>,
    /// Whether all voters of the cluster are in the zone.
    pub has_all_voters: bool,
}

/// Returns how many of the counted voters a set has beyond its majority; `None` if they are too few.
fn spare(set: &BTreeSet<NodeId>, counts: impl Fn(NodeId) -> bool) -> Option<usize> {
    set.iter().filter(|node| counts(**node)).count().checked_sub(set.len() / 2 + 1)
}

/// Returns the set of voters that is nearest to the loss of its majority, and how many of its nodes run. The
/// group has a majority if this set has one.
pub fn weakest_voters(
    sets: &[BTreeSet<NodeId>],
    runs: impl Fn(NodeId) -> bool,
) -> (&BTreeSet<NodeId>, usize) {
    static NONE: BTreeSet<NodeId> = BTreeSet::new();
    let set = sets.iter().min_by_key(|set| spare(set, &runs)).unwrap_or(&NONE);
    (set, set.iter().filter(|node| runs(**node)).count())
}

/// Returns a zone and the wider zones around it.
fn with_outer_zones(zone: &str) -> impl Iterator<Item = &str> {
    let outer = zone.match_indices('/').filter_map(|(at, _)| zone.get(..at));
    outer.chain((!zone.is_empty()).then_some(zone))
}

impl Catalog {
    /// Returns what the cluster can lose if its groups have these voters.
    pub fn fault_tolerance(&self, groups: &[GroupVoters]) -> FaultTolerance {
        let mut spares = Vec::new();
        let (mut critical_nodes, mut without_majority) = (BTreeSet::new(), BTreeSet::new());
        for group in groups {
            for set in &group.sets {
                if spare(set, |node| group.answering.contains(&node)).is_none() {
                    without_majority.insert(group.group);
                    spares.push(None);
                    continue;
                }
                let spare = spare(set, |node| group.can_rely_on(node));
                match spare {
                    None => critical_nodes.extend(set.intersection(&group.answering)),
                    Some(0) => {
                        critical_nodes.extend(set.iter().filter(|node| group.can_rely_on(**node)));
                    }
                    Some(_) => {}
                }
                spares.push(Some(spare.unwrap_or(0)));
            }
        }
        let voters: BTreeSet<NodeId> =
            groups.iter().flat_map(|g| &g.sets).flatten().copied().collect_btree();
        let names: BTreeSet<&str> =
            voters.iter().flat_map(|node| with_outer_zones(self.zone(*node))).collect_btree();
        let of_zone = |name: &str| {
            let outside = voters.iter().filter(|node| !is_in_zone(self.zone(**node), name));
            let outside: BTreeSet<NodeId> = outside.copied().collect_btree();
            let has_all_voters = outside.is_empty();
            let mut zone = ZoneTolerance { can_be_lost: true, majority_of: vec![], has_all_voters };
            for group @ GroupVoters { sets, .. } in groups {
                let is_outside = |node| outside.contains(&node);
                let is_left = |node| is_outside(node) && group.can_rely_on(node);
                zone.can_be_lost &= sets.iter().all(|set| spare(set, is_left).is_some());
                if sets.iter().any(|set| spare(set, is_outside).is_none()) {
                    zone.majority_of.push(group.group);
                }
            }
            (name.to_owned(), zone)
        };
        FaultTolerance {
            // `None` is the least.
            nodes: spares.into_iter().min().flatten().map(super::catalog::wide),
            without_majority,
            critical_nodes,
            zones: names.into_iter().map(of_zone).collect_btree(),
        }
    }

    /// Returns what the cluster can lose if its groups have the voters that the catalog records.
    #[cfg(test)]
    pub(crate) fn recorded_fault_tolerance(&self, answering: &BTreeSet<NodeId>) -> FaultTolerance {
        let groups = self.groups.iter().map(|(group, entry)| GroupVoters {
            group: *group,
            sets: vec![entry.replicas.iter().copied().collect()],
            answering: answering.clone(),
            lagging: BTreeSet::new(),
        });
        self.fault_tolerance(&groups.collect::<Vec<_>>())
    }
}

#[cfg(test)]
mod tests;
