//! What is true of a cluster at one moment: which nodes live, and which groups have a majority.
//!
//! Promises: it comes from the machines and from the voters that the replicas use, not from the reports
//! of the nodes or from the planner.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tetrarch::app::Node;
use tetrarch::model::{GroupId, NodeId};
use tetrarch::placement::Catalog;
use tetrarch::placement::limits::REPLACE_NODES_MIN;

use crate::simulation::rest::{replicas_of, running_nodes};
use crate::simulation::world::World;

/// The state of a cluster.
pub struct Census {
    /// The newest catalog.
    pub catalog: Arc<Catalog>,
    /// The members that run.
    pub running: BTreeMap<NodeId, Arc<Node>>,
    /// The members that do not.
    pub dead: BTreeSet<NodeId>,
    /// The nodes that should have voters: all that stay, except readers and those that the cluster
    /// replaces by itself.
    pub voter_nodes: BTreeSet<NodeId>,
    /// The serving groups whose living replicas cannot elect a leader.
    pub without_majority: BTreeSet<GroupId>,
    /// The same groups, and the retired parents in that state. Their replicas cannot change.
    pub immovable: BTreeSet<GroupId>,
}

impl Census {
    /// Returns the present state, if a node has a catalog.
    pub fn take(world: &World) -> Option<Self> {
        let catalog = world.catalog()?;
        let members: BTreeSet<NodeId> = catalog.present_nodes().map(|(node, _)| node).collect();
        let mut running = running_nodes(world);
        running.retain(|node, _| members.contains(node));
        let dead: BTreeSet<NodeId> =
            members.into_iter().filter(|node| world.is_dead(node.0)).collect();
        let mut voter_nodes = catalog.staying_voters();
        voter_nodes.retain(|node| !world.plan.is_reader(node.0));
        let settings = catalog.placement.as_ref().map(|placement| &placement.settings);
        let replace_after = settings.and_then(|settings| settings.replace_after_ms);
        // The default is longer than a run.
        let is_replacing = world.plan.replace_after.is_some_and(|after| {
            replace_after.is_some_and(|set| u128::from(set) == after.as_millis())
        });
        if is_replacing && voter_nodes.len() >= REPLACE_NODES_MIN {
            voter_nodes.retain(|node| !dead.contains(node));
        }
        let groups = catalog.placed().map(|(id, _)| id);
        let immovable: BTreeSet<GroupId> =
            groups.filter(|id| !has_majority(world, &running, *id)).collect();
        let without_majority =
            immovable.iter().copied().filter(|id| catalog.groups.contains_key(id)).collect();
        Some(Self { catalog, running, dead, voter_nodes, without_majority, immovable })
    }

    /// Returns the living nodes that could take another replica of a group.
    pub fn free_nodes(&self, group: GroupId) -> Vec<NodeId> {
        let replicas = replicas_of(&self.catalog, group);
        let living = self.voter_nodes.difference(&self.dead).copied();
        living.filter(|node| !replicas.contains(node)).collect()
    }

    /// Returns how many more voters of a group can fail without these nodes; it is negative if the group
    /// has no majority then.
    pub fn spare_voters(&self, group: GroupId, without: impl Fn(NodeId) -> bool) -> i64 {
        let replicas = &self.catalog.groups[&group].replicas;
        let living = replicas.iter().filter(|node| !self.dead.contains(node) && !without(**node));
        i64::try_from(living.count()).unwrap() - i64::try_from(replicas.len() / 2 + 1).unwrap()
    }
}

/// Returns whether a majority lives of the newest voters that a living replica knows.
fn has_majority(world: &World, running: &BTreeMap<NodeId, Arc<Node>>, group: GroupId) -> bool {
    let known = running.values().filter_map(|node| node.groups().group(group)?.voter_sets());
    let Some((_, sets)) = known.max_by_key(|(id, _)| *id) else {
        // A living node may not have opened its replica yet.
        let catalog = world.catalog();
        let replicas = catalog.iter().flat_map(|catalog| replicas_of(catalog, group));
        return world.has_living_majority(&replicas.map(|node| node.0).collect());
    };
    sets.iter().all(|set| world.has_living_majority(set))
}
