//! Two faults of whole clusters: a copy of some or all disks starts beside the original, and all disks go back.
//!
//! Either is a second [`World`] that begins with snapshots of the disks of the first, and has its clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tetrarch::storage::disk::SimDisk;

use super::node_run::address;
use super::plan::{CrashKind, Plan};
use super::trace::Trace;
use super::world::World;

/// The nodes of a copy, which have new addresses.
#[derive(Clone, Debug, Default)]
pub struct Moved {
    /// The nodes.
    pub nodes: BTreeSet<u64>,
    /// Whether their setting `founders` has each other's new addresses.
    pub know_each_other: bool,
}

impl Moved {
    /// Draws one, some or all founders.
    pub fn draw(world: &World) -> Self {
        let (count, first) = (world.plan.nodes, world.random_below(world.plan.nodes));
        let nodes =
            (0..=world.random_below(count + 1)).map(|it| (first + it) % count + 1).collect();
        Self { nodes, know_each_other: world.random_below(4) > 0 }
    }

    /// Returns the address of a node.
    pub fn address(&self, node: u64) -> String {
        if self.nodes.contains(&node) { format!("copy-{node}:7000") } else { address(node) }
    }

    /// Returns the address of a node in the settings of another.
    pub fn listed(&self, at: u64, node: u64) -> String {
        if at == node || self.know_each_other { self.address(node) } else { address(node) }
    }
}

/// The disks of all founders at one instant.
pub struct Snapshots(BTreeMap<u64, SimDisk>);

impl Snapshots {
    /// Copies the disks.
    pub fn take(world: &World) -> Self {
        let disks: BTreeMap<_, _> = (1..=world.plan.nodes).map(|id| (id, SimDisk::new())).collect();
        disks.iter().for_each(|(id, disk)| disk.copy_from(world.disk(*id)));
        Self(disks)
    }

    /// Returns empty disks.
    pub fn empty() -> Self {
        Self(BTreeMap::new())
    }

    /// Returns machines with these disks at the addresses of the founders, on a network of their own. No node runs.
    pub fn at_same_addresses(&self, original: &World, founding_wait: Duration) -> Arc<World> {
        let mut world = self.world(original, Moved::default());
        Arc::get_mut(&mut world).unwrap().founding_wait = founding_wait;
        world
    }

    /// Starts copies on a network of their own. They may be refused.
    pub fn start_copy(&self, original: &World, moved: &Moved) -> Arc<World> {
        original.trace.log(&format!("a copy starts: {moved:?}"));
        let copy = self.world(original, moved.clone());
        for id in &moved.nodes {
            copy.allow_stop(*id, "is a copy");
            copy.start_node(*id);
        }
        copy
    }

    /// Ends a cluster, and starts all its nodes from the snapshots.
    pub fn roll_back(&self, original: &Arc<World>) -> Arc<World> {
        kill_all(original);
        let world = self.world(original, Moved::default());
        self.0.keys().for_each(|id| world.start_node(*id));
        world
    }

    fn world(&self, original: &World, moved: Moved) -> Arc<World> {
        let plan = Plan { seed: original.random_below(u64::MAX), ..original.plan.clone() };
        let mut world = World::new(plan, Trace::begin(None));
        let own = Arc::get_mut(&mut world).unwrap();
        (own.start, own.moved) = (original.start, moved);
        self.0.iter().for_each(|(id, disk)| world.disk(*id).copy_from(disk));
        world
    }
}

/// Kills all nodes of a cluster.
pub fn kill_all(world: &Arc<World>) {
    world.used().into_iter().for_each(|id| world.crash(id, CrashKind::Kill));
}

/// Returns whether a node of a cluster is connected with one of its copy.
pub fn are_connected(original: &World, copy: &World) -> bool {
    original.network.has_foreign_connection() || copy.network.has_foreign_connection()
}
