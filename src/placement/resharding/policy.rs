//! Decides how many groups a cluster should have, and which operation comes next. Pure.
//!
//! Promises: the operations end at groups of equal size. The automatic number depends on the members, and not
//! on which of them answer. Keys are hashed, so all groups are about equally large and busy: one that stands
//! out has a tag or an ordered namespace, which no split divides. So size and load are those of the average.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::GroupCount;
use crate::assign::{alternate_zones, assign_in_order};
use crate::catalog::{Catalog, GroupEntry};
use crate::limits::{
    AUTO_GROUPS_STABLE_MS, BUSY_GROUPS_PER_NODE_MAX, FREE_SPACE_PART, GROUP_BYTES_MAX,
    GROUP_LOAD_MAX, GROUPS_SET_MAX, LINEAGES_MAX, RESHARD_CHILDREN_MAX, RESHARD_PARENTS_MAX,
};
use crate::planner::{self, ClusterFacts};
use crate::slots::{SlotTable, ranges};
use tetrarch_model::zone::{is_in_zone, region};
use tetrarch_model::{GroupId, NodeId, Slot, SlotRange};
use tetrarch_runtime::CollectBTree;

/// The groups of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReshardPlan {
    /// The parents, each with the node that copies its rows.
    pub parents: BTreeMap<GroupId, NodeId>,
    /// The children, in the order of their slots.
    pub children: Vec<GroupEntry>,
}

/// What the driver should do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextOperation {
    /// The cluster has the wanted groups.
    None,
    /// It must wait, for this reason.
    Waits(String),
    /// This operation.
    Begin(ReshardPlan),
}

impl Catalog {
    /// Returns the nodes that may lead groups. Drained nodes count, so that a drain causes no resharding.
    pub fn possible_leaders(&self) -> BTreeSet<NodeId> {
        let zone = self.placement.as_ref().and_then(|it| it.settings.leader_zone.as_deref());
        let (inside, outside): (BTreeSet<_>, _) = self
            .staying_voters()
            .into_iter()
            .partition(|node| zone.is_some_and(|zone| is_in_zone(self.zone(*node), zone)));
        if inside.is_empty() { outside } else { inside }
    }

    /// Returns the number of shared groups.
    pub fn data_groups(&self) -> u64 {
        self.groups.len().saturating_sub(1 + self.homes.len()) as u64
    }

    /// Returns whether the groups are those that the cluster should have.
    pub fn has_wanted_groups(&self) -> bool {
        self.resharding.wanted.is_none() || first_difference(self).is_none()
    }

    /// Returns the percentage of the slots that are in their wanted groups. Those of the running operation count as
    /// far as its bytes are copied.
    pub fn resharded_percent(&self, copied_bytes: u64, total_bytes: u64) -> u64 {
        let wanted = ranges(self.groups_wanted());
        let slots = |groups: &BTreeMap<GroupId, GroupEntry>| -> u64 {
            let present = groups.values().filter_map(GroupEntry::range);
            let done = present.filter(|range| wanted.iter().any(|(_, it)| it == range));
            done.map(|range| u64::from(range.last.get() - range.first.get()) + 1).sum()
        };
        let copying = self.running_operation().map_or(0, |running| slots(&running.children));
        let copied = copying.saturating_mul(copied_bytes) / total_bytes.max(copied_bytes).max(1);
        (slots(&self.groups) + copied) * 100 / u64::from(Slot::COUNT)
    }

    /// Returns the number of groups that the cluster should have.
    pub fn groups_wanted(&self) -> u64 {
        match self.resharding.wanted {
            None => self.data_groups(),
            Some(GroupCount::Fixed(groups)) => groups,
            Some(GroupCount::Auto(parts)) => {
                parts.saturating_mul(self.possible_leaders().len() as u64).clamp(1, GROUPS_SET_MAX)
            }
        }
    }
}

/// Returns the groups for each node that the size of the data demands, and those that size and load suggest;
/// `None` unless the number is automatic. Groups are merged only when they are far below the limits.
pub fn groups_per_node(catalog: &Catalog, facts: &ClusterFacts) -> Option<(u64, u64)> {
    let Some(GroupCount::Auto(now)) = catalog.resharding.wanted else { return None };
    let nodes = catalog.possible_leaders().len().max(1) as u64;
    let shared = catalog.shared_groups();
    let bytes: u64 = shared.iter().map(|group| facts.bytes(*group)).sum();
    let load: u64 = shared.iter().map(|group| facts.load(*group)).sum();
    let parts = |total: u64, limit: u64| total.div_ceil(nodes * limit).max(1).next_power_of_two();
    let needed = |margin: u64| {
        let busy = parts(load, GROUP_LOAD_MAX / margin).min(BUSY_GROUPS_PER_NODE_MAX);
        parts(bytes, GROUP_BYTES_MAX / margin).max(busy)
    };
    Some((parts(bytes, GROUP_BYTES_MAX), now.clamp(needed(1), needed(2))))
}

/// Returns the next operation on the way to the wanted groups.
pub fn next_operation(catalog: &Catalog, facts: &ClusterFacts) -> NextOperation {
    if catalog.resharding.wanted.is_none() {
        return NextOperation::None;
    }
    let Some((mut parents, mut children)) = first_difference(catalog) else {
        return NextOperation::None;
    };
    if let Some(reason) = facts.divergence().or_else(|| obstacle(catalog, facts)) {
        return NextOperation::Waits(reason);
    }
    let width = |part: &&[(SlotRange, GroupId)]| {
        Some(part.last()?.0.last.get() - part.first()?.0.first.get())
    };
    if parents.len() > RESHARD_PARENTS_MAX
        && let Some(some @ [(low, _), .., (high, _)]) =
            parents.windows(RESHARD_PARENTS_MAX).min_by_key(width)
    {
        children.truncate(1);
        children
            .iter_mut()
            .for_each(|(range, _)| *range = SlotRange { first: low.first, last: high.last });
        parents = some.to_vec();
    }
    // Further operations divide these children.
    let joined = |part: &[(SlotRange, GroupId)]| {
        let ((low, position), (high, _)) = (part.first()?, part.last()?);
        Some((SlotRange { first: low.first, last: high.last }, *position))
    };
    let children: Ranges =
        children.chunks(children.len().div_ceil(RESHARD_CHILDREN_MAX)).filter_map(joined).collect();
    let entries = assign(catalog, facts);
    let child = |(range, position): &(SlotRange, GroupId)| {
        let entry = entries.get(position)?.clone();
        Some(GroupEntry { ranges: vec![*range], founders: Vec::new(), ..entry })
    };
    let children: Vec<GroupEntry> = children.iter().filter_map(child).collect();
    if let Some(reason) = lacks_space(facts, &parents, &children) {
        return NextOperation::Waits(reason);
    }
    let copier = |(_, parent): &(SlotRange, GroupId)| {
        let entry = catalog.groups.get(parent)?;
        let mut nodes = std::iter::once(&entry.preferred).chain(&entry.replicas).copied();
        Some((*parent, nodes.find(|node| facts.silent_ms(*node) == 0).unwrap_or(entry.preferred)))
    };
    NextOperation::Begin(ReshardPlan {
        parents: parents.iter().filter_map(copier).collect_btree(),
        children,
    })
}

type Ranges = Vec<(SlotRange, GroupId)>;

/// Returns the first present groups that differ from the wanted ones, and those wanted ones with their
/// positions. Both cover the same slots. The wanted ones end before the slots of homes.
fn first_difference(catalog: &Catalog) -> Option<(Ranges, Ranges)> {
    let (table, wanted) = (SlotTable::of(catalog), ranges(catalog.groups_wanted()));
    let (mut present, mut wanted) =
        (table.iter(), wanted.into_iter().map(|(at, range)| (range, at)));
    loop {
        let (mut parents, mut children) = (vec![present.next()?], vec![wanted.next()?]);
        loop {
            match parents.last()?.0.last.cmp(&children.last()?.0.last) {
                std::cmp::Ordering::Less => parents.push(present.next()?),
                std::cmp::Ordering::Greater => children.push(wanted.next()?),
                std::cmp::Ordering::Equal => break,
            }
        }
        if parents.len() + children.len() > 2 {
            return Some((parents, children));
        }
    }
}

/// Returns why no operation can begin now.
fn obstacle(catalog: &Catalog, facts: &ClusterFacts) -> Option<String> {
    if let Some((node, _)) = catalog.nodes.iter().find(|(_, entry)| entry.state.is_leaving()) {
        return Some(format!("node {node} is leaving"));
    }
    let least_ms = if catalog.has_auto_groups() { AUTO_GROUPS_STABLE_MS } else { 1 };
    for node in planner::eligible_nodes(catalog, facts) {
        match facts.nodes.get(&node) {
            Some(known) if known.stable_ms >= least_ms => {}
            Some(known) if known.stable_ms > 0 => {
                return Some(format!(
                    "node {node} has answered for less than {} s",
                    least_ms / 1000
                ));
            }
            Some(known) if known.silent_ms == 0 => {
                return Some(format!("node {node} has just started, or its disk is in trouble"));
            }
            _ => return Some(format!("node {node} does not answer")),
        }
    }
    let is_moving = catalog.placement.as_ref().is_some_and(|it| !it.changes.is_empty());
    if is_moving || !planner::plan_replicas(catalog, facts).is_empty() {
        return Some("replicas are moving".to_owned());
    }
    if catalog.resharding.lineage.len() >= LINEAGES_MAX {
        return Some("many replaced groups still keep their history".to_owned());
    }
    catalog.other_bulk_work()
}

/// Returns the replicas of the wanted groups, by their positions.
pub(super) fn assign(catalog: &Catalog, facts: &ClusterFacts) -> BTreeMap<GroupId, GroupEntry> {
    let nodes = planner::eligible_nodes(catalog, facts);
    let zones: Vec<_> = nodes.iter().map(|node| (*node, catalog.zone(*node))).collect();
    if zones.is_empty() {
        return BTreeMap::new();
    }
    let order = alternate_zones(&zones);
    let mut entries = assign_in_order(&order, catalog.groups_wanted(), catalog.replicas);
    let leaders = catalog.possible_leaders();
    for entry in entries.values_mut() {
        entry.replicas = spread(catalog, &order, entry.preferred, entry.replicas.len());
        let rank = |node: &NodeId| (catalog.is_drained(*node), !leaders.contains(node));
        entry.preferred =
            entry.replicas.iter().copied().min_by_key(rank).unwrap_or(entry.preferred);
    }
    entries
}

/// Returns nodes from `first` on in the order, as far as no other node shares fewer regions and zones with them.
/// The replicated creation of a home uses this, so its result must never change. The planner evens out deeper zones.
pub(crate) fn spread(
    catalog: &Catalog,
    order: &[NodeId],
    first: NodeId,
    count: usize,
) -> Vec<NodeId> {
    let mut chosen = vec![first];
    while chosen.len() < count {
        let shared = |node: &NodeId| {
            let zone = catalog.zone(*node);
            let others = || chosen.iter().map(|other| catalog.zone(*other));
            (
                others().filter(|other| region(other) == region(zone)).count(),
                others().filter(|other| *other == zone).count(),
            )
        };
        let ring = order.iter().cycle().skip_while(|node| **node != first).take(order.len());
        let Some(next) = ring.copied().filter(|node| !chosen.contains(node)).min_by_key(shared)
        else {
            break;
        };
        chosen.push(next);
    }
    chosen
}

/// Returns the node whose disk has no space for its replicas of the children. They need their size
/// once for their files, and at most once more in the log or in the reserve.
fn lacks_space(
    facts: &ClusterFacts,
    parents: &[(SlotRange, GroupId)],
    children: &[GroupEntry],
) -> Option<String> {
    let mut needed: BTreeMap<NodeId, u64> = BTreeMap::new();
    for (child, range) in children.iter().filter_map(|child| Some((child, child.range()?))) {
        // An ordered namespace moves whole, so any child may get all that its parents have.
        let overlapping = parents.iter().filter(|(of, _)| of.overlaps(range));
        let bytes: u64 = overlapping.map(|(_, parent)| facts.bytes(*parent)).sum();
        child.replicas.iter().for_each(|node| *needed.entry(*node).or_default() += bytes);
    }
    let all: u64 = parents.iter().map(|(_, parent)| facts.bytes(*parent)).sum();
    needed.into_iter().find_map(|(node, bytes)| {
        let (free, bytes) = (facts.nodes.get(&node)?.free_bytes, bytes.min(all) * FREE_SPACE_PART);
        (bytes > free).then(|| {
            let [bytes, free] = [bytes, free].map(|bytes| bytes.div_ceil(1 << 20));
            format!("node {node} needs {bytes} MiB of disk space for the new groups, and has {free} MiB beside its reserve")
        })
    })
}
