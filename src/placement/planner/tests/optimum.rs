//! Finds the best voters of a group by trying all sets, without any code of the planner.

use super::*;

/// What the loss of one region, and of one zone, does to a group; less is better.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Exposure {
    /// Whether some region, and some zone, leaves no majority.
    pub(super) needs: [bool; 2],
    /// The numbers of voters in the regions, and in the zones, the largest first.
    counts: [Vec<u32>; 2],
}

/// Returns the regions and the zones, each as the bits of its nodes' positions.
fn domains(catalog: &Catalog, nodes: &BTreeSet<NodeId>) -> [Vec<u32>; 2] {
    let (mut regions, mut zones) = (BTreeMap::<&str, u32>::new(), BTreeMap::<&str, u32>::new());
    for (at, node) in nodes.iter().enumerate() {
        let zone = catalog.zone(*node);
        *regions.entry(zone.split('/').next().unwrap()).or_default() |= 1 << at;
        *zones.entry(zone).or_default() |= 1 << at;
    }
    [regions.into_values().collect(), zones.into_values().collect()]
}

/// Returns the least exposure of all sets of this many of the nodes.
pub(super) fn best_exposure(catalog: &Catalog, nodes: &BTreeSet<NodeId>, size: usize) -> Exposure {
    let (levels, size) = (domains(catalog, nodes), u32::try_from(size).unwrap());
    let of = |set: u32| {
        let counts = levels.each_ref().map(|level| {
            let counts = level.iter().map(|domain| (domain & set).count_ones());
            let mut counts: Vec<u32> = counts.filter(|count| *count > 0).collect();
            counts.sort_unstable_by(|a, b| b.cmp(a));
            counts
        });
        Exposure { needs: counts.each_ref().map(|counts| 2 * (size - counts[0]) <= size), counts }
    };
    (0..1_u32 << nodes.len()).filter(|set| set.count_ones() == size).map(of).min().unwrap()
}

pub(super) fn exposure(catalog: &Catalog, voters: &BTreeSet<NodeId>) -> Exposure {
    best_exposure(catalog, voters, voters.len())
}
