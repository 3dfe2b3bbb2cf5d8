//! The catalog: nodes, groups and namespaces as one replicated value with an epoch.
//!
//! [`change`](super::change) defines how the catalog changes, and `catalog_codec` its bytes. Relies on group 0
//! to replicate it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::access::AccessState;
use super::catalog_codec::VERSION_WITH_PLACEMENT;
use super::departures::Departure;
use super::floors::Floor;
use super::generations::Generations;
use super::history_times::HistoryTimes;
use super::homes::Home;
use super::mode_switch::{ModeSettings, ModeSwitch};
use super::placement_state::PlacementState;
use super::resharding::Resharding;
use super::restore::Restores;
use super::successor_floors::HighestNumber;
use super::topology::Topology;
use crate::limits::{HISTORY_MS_DEFAULT, VALUE_BYTES_MAX};
use tetrarch_model::eventual::DataType;
use tetrarch_model::limits::ETCD_REQUEST_BYTES_DEFAULT;
use tetrarch_model::{ClusterId, GroupId, Incarnation, NamespaceId, NodeId, Slot, SlotRange};
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::limits::KEY_BYTES_MAX;
pub use tetrarch_types::Layout;
use tetrarch_types::slot_of;

/// The nodes, groups and namespaces of the cluster at one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    /// The cluster's id. Undefined while the epoch is 0.
    pub cluster: ClusterId,
    /// The version: 0 before the cluster is bootstrapped, then one more with every change.
    pub epoch: u64,
    /// Every node that was ever added: no id is assigned twice.
    pub nodes: BTreeMap<NodeId, NodeEntry>,
    /// Every group that serves, also those of homes. Group 0 has an entry too, without slots. A request for keys needs
    /// only [`Catalog::groups_of`] its namespace.
    pub groups: BTreeMap<GroupId, GroupEntry>,
    /// Every namespace, by its name.
    pub namespaces: BTreeMap<String, NamespaceEntry>,
    /// The number of replicas of each group, if there are enough nodes.
    pub replicas: u64,
    /// Deleted namespaces of which some group may still have rows, with the epoch of the deletion.
    pub deleted_namespaces: BTreeMap<NamespaceId, u64>,
    /// The id of the next namespace.
    pub next_namespace: NamespaceId,
    /// What moves replicas; `None` in format 1.
    #[serde(skip)]
    pub placement: Option<PlacementState>,
    /// Who may do what. Empty while `placement` is `None`.
    #[serde(skip)]
    pub access: AccessState,
    /// The floors of restored, recovered and recreated namespaces. Empty before format 3.
    #[serde(skip)]
    pub floors: BTreeMap<NamespaceId, Floor>,
    /// Unfinished restores, and what replicas need of finished ones. Empty before format 3.
    #[serde(skip)]
    pub restores: Restores,
    /// What is known of leaving nodes, where it differs from the default. Empty before format 3.
    #[serde(skip)]
    pub departures: BTreeMap<NodeId, Departure>,
    /// What splits and merges groups. Empty before format 3.
    #[serde(skip)]
    pub resharding: Resharding,
    /// Where the nodes serve etcd's API. Empty before format 3.
    #[serde(skip)]
    pub etcd_listeners: crate::EtcdListeners,
    /// The name of the cluster; empty if it has none, and before format 3.
    #[serde(skip)]
    pub name: String,
    /// The first namespace for which [`Catalog::has_own_members`] holds. `None` before format 4.
    #[serde(skip)]
    pub own_members_from: Option<NamespaceId>,
    /// When the change histories begin. Empty before format 4.
    #[serde(skip)]
    pub history_times: HistoryTimes,
    /// The nodes that should lead no group. Empty before format 5.
    #[serde(skip)]
    pub drained: BTreeSet<NodeId>,
    /// The namespaces that succeed earlier ones. Empty before format 6.
    #[serde(skip)]
    pub generations: Generations,
    /// The most bytes of all namespaces whose names match a pattern, by pattern. Empty before format 6.
    #[serde(skip)]
    pub ceilings: BTreeMap<String, u64>,
    /// The homes by their slots, also those that are deleted and still have their group. Empty before format 6.
    #[serde(skip)]
    pub homes: BTreeMap<Slot, Home>,
    /// What bounds the fencing tokens that were given out so far. Zero before format 7.
    #[serde(skip)]
    pub highest_number: HighestNumber,
    /// The settings that each namespace had before its last mode switch, by name. Empty before format 7.
    #[serde(skip)]
    pub settings_before_switch: BTreeMap<String, ModeSettings>,
    /// The data directories that the survivors of recoveries had before. Empty before format 7.
    #[serde(skip)]
    pub former_directories: BTreeSet<(NodeId, Incarnation)>,
    /// The format to which the catalog was finalized; it counts only once `placement` is set.
    #[serde(skip)]
    pub finalized_format: u8,
}

/// The catalog's entry for a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeEntry {
    /// Its address, `host:port`.
    pub address: String,
    /// The id of its data directory. Another directory under the same node id has lost the node's
    /// votes.
    pub incarnation: Incarnation,
    /// Its state in the cluster.
    pub state: NodeState,
}

/// The state of a node in the cluster. New states go to the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeState {
    /// Holds groups, or may hold them.
    Active,
    /// Knows the catalog. Holds no groups yet, or is still receiving those of the node that it
    /// replaces.
    Joining,
    /// Is being replaced: its groups are moving to another node.
    Replaced {
        /// The node that replaces it.
        by: NodeId,
    },
    /// Holds no groups and never will again. Its entry stays so that its id is not assigned twice.
    Removed,
    /// Is being removed: its replicas are moving to other nodes.
    Leaving,
}

/// The catalog's entry for a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupEntry {
    /// The nodes that have its replicas, in the order of assignment.
    pub replicas: Vec<NodeId>,
    /// The replica that should lead it.
    pub preferred: NodeId,
    /// The slots that it owns.
    pub ranges: Vec<SlotRange>,
    /// The initial members, with which its log begins. Empty once the group has changed its
    /// replicas, since its log has begun then.
    pub founders: Vec<NodeId>,
}

/// The catalog's entry for a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceEntry {
    /// Its id, which is part of its row keys. Never assigned twice.
    pub id: NamespaceId,
    /// Its mode. Never changes under this id.
    pub mode: Mode,
    /// How its keys are assigned to slots. Never changes.
    pub layout: Layout,
    /// The longest keys and values that it accepts.
    pub limits: NamespaceLimits,
    /// Most bytes of keys and values together; `None` for no limit. With 0 nothing can be added.
    pub quota: Option<u64>,
    /// How long changes can be watched and old versions read, in milliseconds; 0 disables both.
    pub history_ms: u64,
    /// The epoch of the last change of this entry.
    pub epoch: u64,
    /// The epoch since which its change history has no gap: the one at which the history was last
    /// enabled again. 0 if it was never disabled and enabled again.
    pub recorded_since: u64,
    /// Its data type. Set if and only if the namespace is eventual. Never changes.
    pub data_type: Option<DataType>,
    /// The links between its replicas. A mesh, and unused, if the namespace is linearizable.
    pub topology: Topology,
    /// The mode switch that is in progress, or else the last one.
    pub switch: Option<ModeSwitch>,
}

/// The mode of a namespace: its choice between consistency and availability. New modes go to the
/// end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// A write is answered after consensus.
    Linearizable,
    /// A write is answered at once, and the replicas converge later.
    Eventual,
}

/// The longest keys and values that a namespace accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceLimits {
    /// Longest key, in bytes.
    pub key_bytes_max: u64,
    /// Longest value, in bytes.
    pub value_bytes_max: u64,
}

impl NamespaceLimits {
    /// Returns the widest limits of a namespace with a layout.
    pub fn widest(layout: Layout) -> Self {
        let value = if layout.is_etcd() { ETCD_REQUEST_BYTES_DEFAULT } else { VALUE_BYTES_MAX };
        Self { value_bytes_max: wide(value), ..Self::default() }
    }
}

impl Default for NamespaceLimits {
    fn default() -> Self {
        Self { key_bytes_max: wide(KEY_BYTES_MAX), value_bytes_max: wide(VALUE_BYTES_MAX) }
    }
}

/// Converts a length. A `usize` fits into a `u64` on every platform that Rust supports.
pub(super) fn wide(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

impl NamespaceEntry {
    /// Returns the namespace that every cluster has from the beginning.
    pub fn default_at(epoch: u64) -> Self {
        Self {
            id: NamespaceId(1),
            mode: Mode::Linearizable,
            layout: Layout::Spread,
            limits: NamespaceLimits::default(),
            quota: None,
            history_ms: HISTORY_MS_DEFAULT,
            epoch,
            recorded_since: 0,
            data_type: None,
            topology: Topology::Mesh,
            switch: None,
        }
    }
}

/// The name of the namespace that every cluster has from the beginning.
pub const DEFAULT_NAMESPACE: &str = "default";

impl Default for Catalog {
    fn default() -> Self {
        Self::unfounded()
    }
}

impl Catalog {
    /// Returns the catalog before [`CatalogCommand::Found`](super::CatalogCommand::Found): empty,
    /// at epoch 0.
    pub fn unfounded() -> Self {
        Self {
            cluster: ClusterId(0),
            epoch: 0,
            nodes: BTreeMap::new(),
            groups: BTreeMap::new(),
            namespaces: BTreeMap::new(),
            replicas: 0,
            deleted_namespaces: BTreeMap::new(),
            next_namespace: NamespaceId(1),
            placement: None,
            access: AccessState::default(),
            floors: BTreeMap::new(),
            restores: Restores::default(),
            departures: BTreeMap::new(),
            resharding: Resharding::default(),
            etcd_listeners: BTreeMap::new(),
            name: String::new(),
            own_members_from: None,
            history_times: HistoryTimes::default(),
            drained: BTreeSet::new(),
            generations: Generations::default(),
            ceilings: BTreeMap::new(),
            homes: BTreeMap::new(),
            highest_number: HighestNumber::default(),
            settings_before_switch: BTreeMap::new(),
            former_directories: BTreeSet::new(),
            finalized_format: VERSION_WITH_PLACEMENT,
        }
    }

    /// Returns whether the cluster is bootstrapped.
    pub fn is_founded(&self) -> bool {
        self.epoch > 0
    }

    /// Returns the format of the catalog, see [`CATALOG_FORMAT`](crate::CATALOG_FORMAT).
    pub fn format(&self) -> u64 {
        if self.placement.is_some() { u64::from(self.finalized_format) } else { 1 }
    }

    /// Returns whether the data directories write to an eventual namespace under names that they have in no
    /// other one. That holds for namespaces that were created in format 4 or later, and never changes.
    pub fn has_own_members(&self, namespace: NamespaceId) -> bool {
        self.own_members_from.is_some_and(|first| namespace >= first)
    }

    /// Returns the group that owns a slot. This is a linear search: routing uses a
    /// [`SlotTable`](super::SlotTable) instead.
    pub fn group_of(&self, slot: Slot) -> Option<GroupId> {
        self.groups
            .iter()
            .find(|(_, entry)| entry.ranges.iter().any(|range| range.contains(slot)))
            .map(|(&group, _)| group)
    }

    /// Returns the groups that own slots, in order: the shared groups, and those of homes.
    pub fn groups_with_keys(&self) -> Vec<GroupId> {
        self.groups.keys().copied().filter(|group| *group != GroupId::SYSTEM).collect()
    }

    /// Returns the groups that have the keys of all namespaces without a home, in order.
    pub fn shared_groups(&self) -> Vec<GroupId> {
        let shared = self.groups.iter().filter(|(_, entry)| entry.is_shared());
        shared.map(|(group, _)| *group).collect()
    }

    /// Returns the groups that can hold keys of a namespace, in order.
    pub fn groups_of(&self, entry: &NamespaceEntry) -> Vec<GroupId> {
        if !entry.layout.has_one_slot() {
            return self.shared_groups();
        }
        self.group_of(slot_of(entry.id, entry.layout, b"")).into_iter().collect()
    }

    /// Returns the namespace with this name. One that is being restored is found only by the alias of
    /// its [restore](super::restore).
    pub fn namespace(&self, name: &str) -> Option<&NamespaceEntry> {
        if self.restores.unfinished.is_empty() {
            return self.namespaces.get(name);
        }
        self.namespace_beside_restores(name)
    }

    /// Returns the groups of which a node has a replica, in order.
    pub fn groups_on(&self, node: NodeId) -> impl Iterator<Item = GroupId> + '_ {
        self.groups
            .iter()
            .filter(move |(_, entry)| entry.replicas.contains(&node))
            .map(|(&group, _)| group)
    }

    /// Returns all nodes that were not removed.
    pub fn present_nodes(&self) -> impl Iterator<Item = (NodeId, &NodeEntry)> + '_ {
        self.nodes
            .iter()
            .filter(|(_, entry)| entry.state != NodeState::Removed)
            .map(|(&node, entry)| (node, entry))
    }

    /// Checks the invariants that every change must keep; the error names the one that is violated.
    pub fn check(&self) -> Result<(), String> {
        let mut owned = 0_u64;
        let mut next = 0_u32;
        for (range, group) in super::SlotTable::of(self).iter() {
            if u32::from(range.first.get()) < next {
                return Err(format!(
                    "slot {} belongs to two groups, one of them {group}",
                    range.first.get()
                ));
            }
            next = u32::from(range.last.get()) + 1;
            if !range.first.is_home() {
                owned += u64::from(range.last.get() - range.first.get()) + 1;
            }
        }
        if self.is_founded() && owned != u64::from(Slot::COUNT) {
            return Err(format!("{owned} slots belong to a group, expected {}", Slot::COUNT));
        }
        for (group, entry) in self.placed() {
            entry.check(self).map_err(|wrong| format!("group {group}: {wrong}"))?;
        }
        self.check_changes()?;
        self.check_restores()?;
        self.check_homes()?;
        self.check_namespaces()
    }
}

impl GroupEntry {
    /// Returns whether the group owns shared slots: it is neither the system group nor that of a home.
    pub fn is_shared(&self) -> bool {
        self.range().is_some_and(|range| !range.first.is_home())
    }

    fn check(&self, catalog: &Catalog) -> Result<(), String> {
        let distinct: BTreeSet<_> = self.replicas.iter().collect_btree();
        if distinct.len() != self.replicas.len() || distinct.is_empty() {
            return Err(format!("replicas {:?} are not distinct nodes", self.replicas));
        }
        if !self.replicas.contains(&self.preferred) {
            return Err(format!("preferred leader {} is not a replica", self.preferred));
        }
        for node in &self.replicas {
            match catalog.nodes.get(node).map(|entry| entry.state) {
                None => return Err(format!("replica {node} is not a known node")),
                Some(NodeState::Removed) => return Err(format!("replica {node} is removed")),
                Some(_) => {}
            }
        }
        Ok(())
    }
}
