//! Homes: namespaces that have a Raft group of their own, whose voters are all in one zone.
//!
//! Why they exist: every other linearizable namespace lives in the *shared* groups, whose voters are spread over all
//! regions. A request to a home needs no other region, so it is fast, and works while its region is cut off.
//!
//! ```text
//!   namespace id --> slot 16,384 + id % 256 --> group --> voters in the zone
//! ```
//!
//! Keys are routed by *slot*. The shared groups divide 16,384 slots among them, and each home has one more. A move
//! changes only the zone here; the planner then replaces the voters one by one. A deleted home keeps its slot and its
//! group until that group is *fenced*: it refuses requests that were routed by a catalog from before the deletion. So a
//! name never has two groups that serve it.
//!
//! Promises: a namespace has a home if and only if its layout says so. No two homes have the same slot. No voter is
//! added outside the zone. [`changes`] has the commands.

mod changes;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, Layout, NamespaceEntry};
use crate::limits::{HOME_INDEX_BITS, HOME_INDEX_RANGES};
use tetrarch_model::recovery::first_index_after;
use tetrarch_model::zone::is_in_zone;
use tetrarch_model::{GroupId, NamespaceId, NodeId, Slot};
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::planted::{self, Bug};

pub(crate) use changes::NO_ZONE;

/// The place of a namespace that has a group of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    /// The id of the namespace.
    pub namespace: NamespaceId,
    /// Its name. After a deletion, another namespace may have that name too.
    pub name: String,
    /// Its group.
    pub group: GroupId,
    /// The zone in which the voters should be. Narrower zones belong to it: `eu/a` is in `eu`.
    pub zone: String,
    /// The other zones whose read replicas hold a copy.
    pub read_zones: BTreeSet<String>,
}

/// The settings of a home that a command sets. Those that are `None` stay.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeChange {
    /// See [`Home::zone`]. A new home needs it.
    pub zone: Option<String>,
    /// See [`Home::read_zones`].
    pub read_zones: Option<BTreeSet<String>>,
}

impl Home {
    /// Returns whether the read replicas in a zone hold a copy.
    pub fn is_read_in(&self, zone: &str) -> bool {
        is_in_zone(zone, &self.zone) || self.read_zones.iter().any(|read| is_in_zone(zone, read))
    }
}

impl Catalog {
    /// Returns the home of a namespace, also of a deleted one that still has its group.
    pub fn home_of(&self, namespace: NamespaceId) -> Option<&Home> {
        self.homes.get(&Slot::of_home(namespace.0)).filter(|home| home.namespace == namespace)
    }

    /// Returns the home to which a group belongs; `None` for the system group and the shared groups.
    pub fn home_of_group(&self, group: GroupId) -> Option<&Home> {
        self.homes.get(&self.groups.get(&group)?.range()?.first)
    }

    /// Returns whether the namespace of a home is deleted.
    pub fn is_deleted_home(&self, home: &Home) -> bool {
        self.deleted_namespaces.contains_key(&home.namespace)
    }

    /// Returns the homes whose namespaces exist, or are being restored.
    pub fn live_homes(&self) -> impl Iterator<Item = &Home> {
        self.homes.values().filter(|home| !self.is_deleted_home(home))
    }

    /// Returns the groups of the deleted homes with a name. Each may still serve that name to nodes that are cut off.
    pub fn deleted_home_groups(&self, name: &str) -> Vec<GroupId> {
        let named = self.homes.values().filter(|home| home.name == name);
        named.filter(|home| self.is_deleted_home(home)).map(|home| home.group).collect()
    }

    /// Returns whether no deleted home keeps a name from being used. A restore that takes over from another one keeps
    /// the name, although it deletes the home of the first, which has served nobody.
    pub fn is_name_released(&self, name: &str) -> bool {
        self.namespaces.contains_key(name) || self.deleted_home_groups(name).is_empty()
    }

    /// Returns whether the zone of a node allows it to get a vote in a group.
    pub fn may_vote_in(&self, group: GroupId, node: NodeId) -> bool {
        self.home_of_group(group).is_none_or(|home| is_in_zone(self.zone(node), &home.zone))
            || planted::active(Bug::RepairLeavesHome)
    }

    /// Returns the voters of a home that are not in its zone, as during a move.
    pub fn voters_outside(&self, home: &Home) -> Vec<NodeId> {
        let voters = self.groups.get(&home.group).into_iter().flat_map(|entry| &entry.replicas);
        voters.copied().filter(|node| !is_in_zone(self.zone(*node), &home.zone)).collect()
    }

    /// Returns the nodes of a zone that vote and stay.
    pub fn staying_voters_in(&self, zone: &str) -> BTreeSet<NodeId> {
        let staying = self.staying_voters().into_iter();
        staying.filter(|node| is_in_zone(self.zone(*node), zone)).collect_btree()
    }

    /// Returns the index at which the log of a new home begins. It is above the indexes from before the last recovery,
    /// or a client's session token would seem to be from that time. Homes that use one slot after each other get
    /// different ranges, because the id of a key's TTL lease is made of the slot and a log index.
    pub fn first_index_of(&self, home: &Home) -> u64 {
        if planted::active(Bug::HomeSeededAtZero) {
            return 0;
        }
        let range = home.namespace.0 / u64::from(Slot::HOMES) % HOME_INDEX_RANGES;
        first_index_after(self.recoveries()) + (range << HOME_INDEX_BITS) + 1
    }

    /// Returns the id for a new namespace. That of a home skips the ids whose slots are taken.
    pub(crate) fn next_namespace_id(&self, layout: Layout) -> NamespaceId {
        let first = self.next_namespace.0;
        if !layout.is_home() {
            return NamespaceId(first);
        }
        // One command can create several namespaces before it gives them their homes.
        let with_home = self.namespaces.values().filter(|entry| entry.layout.is_home());
        let mut taken: BTreeSet<Slot> =
            with_home.map(|entry| Slot::of_home(entry.id.0)).collect_btree();
        taken.extend(self.homes.keys());
        let mut ids = first..first + u64::from(Slot::HOMES);
        let free = ids.find(|id| !taken.contains(&Slot::of_home(*id)));
        NamespaceId(free.expect("`check_space_for_homes` has found a free slot"))
    }

    /// Returns the name of a namespace that has the layout of a home, and no home.
    fn namespace_without_home(&self) -> Option<&str> {
        let lacks_home =
            |entry: &NamespaceEntry| entry.layout.is_home() && self.home_of(entry.id).is_none();
        let found = self.namespaces.iter().find(|(_, entry)| lacks_home(entry));
        found.map(|(name, _)| name.as_str())
    }

    /// Checks the invariants of homes that every change must keep.
    pub(super) fn check_homes(&self) -> Result<(), String> {
        if let Some(name) = self.namespace_without_home() {
            return Err(format!("namespace {name} has the layout of a home, and no home"));
        }
        for (slot, home) in &self.homes {
            let entry = self.namespaces.get(&home.name);
            let exists =
                entry.is_some_and(|entry| entry.id == home.namespace && entry.layout.is_home());
            let has_own_slot = *slot == Slot::of_home(home.namespace.0)
                && self.home_of_group(home.group) == Some(home);
            if !has_own_slot || exists == self.is_deleted_home(home) {
                return Err(format!("the home of {} lacks its namespace or its group", home.name));
            }
        }
        let unshared = self.groups_with_keys().len() - self.shared_groups().len();
        if unshared != self.homes.len() {
            return Err(format!("{} homes have {unshared} groups", self.homes.len()));
        }
        Ok(())
    }
}
