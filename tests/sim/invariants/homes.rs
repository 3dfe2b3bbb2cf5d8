//! No home gets a voter outside its zone, and a name or a slot has one group that serves it.
//!
//! These need the catalog, and the replicas of groups that it has dropped, so they read the nodes themselves.

use std::collections::{BTreeMap, BTreeSet};

use tetrarch::model::zone::is_in_zone;
use tetrarch::model::{GroupId, NodeId, OWNED_KEY, Ownership, Slot};
use tetrarch::placement::{Catalog, Home};

use crate::simulation::world::World;

/// What the checks have seen of all homes, also of deleted ones.
#[derive(Default)]
pub struct Homes {
    epoch: u64,
    known: BTreeMap<GroupId, Known>,
}

struct Known {
    home: Home,
    /// Its voters, and the node that a planned change adds.
    placed: BTreeSet<NodeId>,
    /// The last epoch at which its namespace was seen to exist.
    live_epoch: u64,
    /// Whether a replica was seen to reject the requests of all those epochs.
    is_fenced: bool,
}

impl Homes {
    /// Checks the newest catalog, unless only stopped nodes have it.
    ///
    /// # Errors
    ///
    /// The name of the invariant, and a description of the violation.
    pub fn check(&mut self, world: &World) -> Result<(), String> {
        let Some(catalog) = world.catalog().filter(|catalog| catalog.epoch >= self.epoch) else {
            return Ok(());
        };
        self.epoch = catalog.epoch;
        for home in catalog.homes.values() {
            self.check_voters(world, &catalog, home)
                .map_err(|what| format!("no voter is added outside the zone: {what}"))?;
        }
        let is_live = |known: &Known| known.live_epoch == catalog.epoch;
        for known in self.known.values_mut().filter(|known| !is_live(known) && !known.is_fenced) {
            known
                .check_successor(world, &catalog)
                .map_err(|what| format!("a name and a slot have one serving group: {what}"))?;
        }
        Ok(())
    }

    fn check_voters(
        &mut self,
        world: &World,
        catalog: &Catalog,
        home: &Home,
    ) -> Result<(), String> {
        let mut placed = BTreeSet::from_iter(catalog.groups[&home.group].replicas.iter().copied());
        placed.extend(catalog.change_of(home.group).and_then(|change| change.add));
        let known = self.known.entry(home.group).or_insert_with(|| Known {
            home: home.clone(),
            placed: BTreeSet::new(),
            live_epoch: 0,
            is_fenced: false,
        });
        for node in placed.difference(&known.placed) {
            let zone = world.plan.zone(node.0);
            // Since the last check, a change may have been planned, and then the home moved.
            if !is_in_zone(&zone, &home.zone) && !is_in_zone(&zone, &known.home.zone) {
                return Err(format!("{home:?} gets node {node} in {zone}"));
            }
        }
        (known.home, known.placed) = (home.clone(), placed);
        if !catalog.is_deleted_home(home) {
            known.live_epoch = catalog.epoch;
        }
        Ok(())
    }
}

impl Known {
    /// Fails if a deleted home has a leader without a fence, while its name or its slot belongs to another namespace.
    fn check_successor(&mut self, world: &World, catalog: &Catalog) -> Result<(), String> {
        let Home { namespace, name, group, .. } = &self.home;
        for node in world.node_runs().into_iter().filter_map(|run| run.up()) {
            let row = node.groups().state().get(group.0, OWNED_KEY).ok().and_then(|row| row.value);
            let owned = row.and_then(|row| Ownership::decode(&row).ok());
            self.is_fenced |= owned.is_some_and(|owned| owned.epoch > self.live_epoch);
        }
        let Some(leader) = world.leader(group.0).filter(|_| !self.is_fenced) else { return Ok(()) };
        let by_name = catalog.namespaces.get(name).map(|entry| entry.id);
        let by_slot = catalog.homes.get(&Slot::of_home(namespace.0)).map(|home| home.namespace);
        match by_name.into_iter().chain(by_slot).find(|other| other != namespace) {
            Some(other) => Err(format!("node {leader} leads {:?} beside {other:?}", self.home)),
            None => Ok(()),
        }
    }
}
