//! Measures how much the voters of a group depend on single regions and zones.
//!
//! Every leading part of a zone's name can fail as a whole: `north/rack-2` fails with `north`. Such a
//! part is a failure domain, and the domains with the same number of parts form a level.
//!
//! Promises: each term of [`Concentration`] is a sum of convex functions over nested sets of nodes.
//! So a set of voters that no exchange of one node improves is the best of all sets of its size.

use std::collections::{BTreeMap, BTreeSet};

use crate::catalog::Catalog;
use tetrarch_model::NodeId;
use tetrarch_model::zone::leading_parts;
use tetrarch_runtime::CollectBTree;

/// The failure domain of each node, for each level from the widest to the narrowest.
#[derive(Debug)]
pub(super) struct Zones<'a> {
    /// Only the levels that have more than one domain.
    levels: Vec<BTreeMap<NodeId, &'a str>>,
}

/// How close together the voters of a group are; less is better. It compares first the voters that
/// domains have beyond those that the group can lose, and then how unevenly domains are used.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Concentration {
    /// For each level; 0 if the group survives the loss of any of its domains.
    excess: Vec<usize>,
    /// For each level, the sum of the squares of the numbers of voters in its domains.
    squares: Vec<usize>,
}

/// Returns how many of its voters a group can lose.
pub(super) const fn losses_max(voters: usize) -> usize {
    voters.saturating_sub(1) / 2
}

impl<'a> Zones<'a> {
    pub(super) fn new(catalog: &'a Catalog) -> Self {
        let voters = catalog.present_nodes().filter(|(node, _)| !catalog.is_reader(*node));
        let zones: Vec<_> = voters.map(|(node, _)| (node, catalog.zone(node))).collect();
        let depth = zones.iter().map(|(_, zone)| zone.split('/').count()).max().unwrap_or(0);
        let level =
            |parts| zones.iter().map(|(n, zone)| (*n, leading_parts(zone, parts))).collect_btree();
        let is_divided =
            |level: &BTreeMap<NodeId, &str>| level.values().min() != level.values().max();
        Self { levels: (1..=depth).map(level).filter(is_divided).collect() }
    }

    /// Returns whether all nodes are in the same zone.
    pub(super) const fn is_single(&self) -> bool {
        self.levels.is_empty()
    }

    /// Returns for each level how many of these nodes are in each domain.
    fn counts(&self, nodes: &BTreeSet<NodeId>) -> impl Iterator<Item = BTreeMap<&'a str, usize>> {
        self.levels.iter().map(|level| {
            let mut counts = BTreeMap::new();
            for domain in nodes.iter().filter_map(|node| level.get(node)) {
                *counts.entry(*domain).or_default() += 1;
            }
            counts
        })
    }

    pub(super) fn concentration(&self, voters: &BTreeSet<NodeId>) -> Concentration {
        let losses = losses_max(voters.len());
        let mut result = Concentration::default();
        for counts in self.counts(voters) {
            result.excess.push(counts.values().map(|count| count.saturating_sub(losses)).sum());
            result.squares.push(counts.values().map(|count| count * count).sum());
        }
        result
    }

    /// Returns at how many levels a group with this number of voters, chosen from these nodes, can
    /// survive the loss of any domain.
    pub(super) fn levels_survived(&self, nodes: &BTreeSet<NodeId>, voters: usize) -> usize {
        let free_space = |counts: &BTreeMap<&str, usize>| -> usize {
            counts.values().map(|count| losses_max(voters).min(*count)).sum()
        };
        self.counts(nodes).filter(|counts| free_space(counts) >= voters).count()
    }

    /// Returns the narrowest domain whose loss leaves a group without a majority.
    pub(super) fn needed_domain(&self, voters: &BTreeSet<NodeId>) -> Option<&'a str> {
        let fullest = |counts: BTreeMap<&'a str, usize>| counts.into_iter().max_by_key(|c| c.1);
        let needed = self.counts(voters).filter_map(fullest);
        needed.filter(|(_, count)| *count > losses_max(voters.len())).last().map(|(name, _)| name)
    }
}
