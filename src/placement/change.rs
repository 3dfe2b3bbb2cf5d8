//! Changes of the catalog, as one total and deterministic function.
//!
//! Promises:
//!
//! * [`Catalog::apply`] never panics, whatever the command.
//! * A rejected command changes nothing, and its reply says why and what to do.
//! * Each change raises the epoch by one. A command that requests the present state raises nothing,
//!   so every command may be repeated.
//! * After each change the catalog passes [`Catalog::check`].
//! * No node id is assigned twice: the entry of a replaced node stays.
//!
//! The text of a refusal is replicated state, since idempotency records store it: change one only with a new format.

use std::collections::BTreeSet;

use super::assign::assign;
use super::catalog::{Catalog, DEFAULT_NAMESPACE, NamespaceEntry, NodeEntry, NodeState};
use super::command::{CatalogCommand, CatalogReply, RejectionCode};
use super::feature::not_finalized;
use super::homes::NO_ZONE;
use super::joining::check_zone;
use super::namespaces::{NamespaceSettings, NamespaceSettingsChange};
use super::node_checks::{check_address, check_founders};
use crate::limits::{NODES_KNOWN_MAX, NODES_MAX};
use tetrarch_model::{ClusterId, GroupId, Incarnation, NamespaceId, NodeId, Slot};
use tetrarch_runtime::CollectBTree;

/// Whether a command changed anything.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Made,
    None,
}

/// The rejection of a command, before it becomes a reply.
pub(super) struct CatalogRejection {
    pub(super) code: RejectionCode,
    pub(super) reason: String,
}

pub(super) fn refuse<T>(
    code: RejectionCode,
    reason: impl Into<String>,
) -> Result<T, CatalogRejection> {
    Err(CatalogRejection { code, reason: reason.into() })
}

impl Catalog {
    /// Applies the command of a request. `at_ms` is the cluster time of that request: the namespaces that the command
    /// adds take their time of creation and their floor from it.
    pub fn apply_at(&mut self, command: &CatalogCommand, at_ms: u64) -> CatalogReply {
        let (epoch_before, first_new) = (self.epoch, self.next_namespace);
        let floors_before = self.floors.clone();
        let reply = self.apply(command);
        if self.epoch != epoch_before {
            self.date_new_namespaces(first_new, at_ms);
            self.give_successors_floors(first_new, &floors_before, at_ms);
        }
        reply
    }

    /// Applies a command. Those that add a namespace need [`Self::apply_at`].
    pub fn apply(&mut self, command: &CatalogCommand) -> CatalogReply {
        let change = match command {
            CatalogCommand::Found { cluster, nodes, groups, replicas } => {
                self.found(*cluster, nodes, *groups, *replicas)
            }
            CatalogCommand::FoundInFormat { format, cluster, nodes, groups, replicas } => {
                let founded = self.found(*cluster, nodes, *groups, *replicas);
                if matches!(founded, Ok(Change::Made)) {
                    self.set_first_format(*format);
                }
                founded
            }
            CatalogCommand::FoundInZones { format, cluster, nodes, groups, replicas, zones } => {
                let checked = zones.values().try_for_each(|zone| check_zone(zone));
                let founded =
                    checked.and_then(|()| self.found(*cluster, nodes, *groups, *replicas));
                if matches!(founded, Ok(Change::Made)) {
                    self.set_first_format(*format);
                    self.set_first_zones(zones, *groups);
                }
                founded
            }
            _ if !self.is_founded() => refuse(
                RejectionCode::NotFounded,
                "the cluster is not founded yet; wait until its founding members have met",
            ),
            _ if command.min_format() > self.format() => {
                refuse(RejectionCode::NotFinalized, not_finalized(command.min_format()))
            }
            _ if command.needs_home() => refuse(RejectionCode::Invalid, NO_ZONE),
            CatalogCommand::WithHomes { homes, unreachable, command } => {
                self.apply_with_homes(homes, unreachable, command)
            }
            CatalogCommand::AddNode { node, address, incarnation } => {
                self.add_node(*node, address, *incarnation)
            }
            CatalogCommand::Join { node, address, incarnation, attributes } => {
                self.join(*node, address, *incarnation, attributes)
            }
            CatalogCommand::Activate { node } => self.activate(*node),
            CatalogCommand::SetAddress { node, incarnation, address } => {
                self.set_address(*node, *incarnation, address)
            }
            CatalogCommand::Replace { old, new } => self.replace(*old, *new),
            CatalogCommand::Moved { group, from, to } => self.replica_moved(*group, *from, *to),
            CatalogCommand::Placement(command) => self.apply_to_placement(command),
            CatalogCommand::Access(command) => self.apply_to_access(command),
            CatalogCommand::Restore(command) => self.apply_to_restores(command),
            CatalogCommand::Reshard(command) => self.apply_to_resharding(command),
            CatalogCommand::SetEtcdUrls { node, urls } => self.set_etcd_urls(*node, urls),
            CatalogCommand::SetName(name) => self.set_name(name),
            CatalogCommand::SetCeiling { pattern, bytes } => self.set_ceiling(pattern, *bytes),
            CatalogCommand::NoteTime { epoch, at_ms, except, indexes } => {
                Ok(self.note_time_and_indexes(*epoch, *at_ms, except, indexes))
            }
            CatalogCommand::RepairTimes { epoch, now_ms } => Ok(self.repair_times(*epoch, *now_ms)),
            CatalogCommand::Finalize { format } => Ok(self.finalize(*format)),
            CatalogCommand::Authorized { by, command } => {
                return self.apply_authorized(by, command);
            }
            of_namespaces => self.apply_to_namespaces(of_namespaces),
        };
        match change {
            Ok(change) => self.complete(command, change),
            Err(CatalogRejection { code, reason }) => CatalogReply::Refused { code, reason },
        }
    }

    /// Does what follows every accepted command, and returns its reply.
    fn complete(&mut self, command: &CatalogCommand, change: Change) -> CatalogReply {
        if change == Change::Made {
            self.finish_replacement();
            self.remove_unused_floors();
            self.abort_hindered_resharding();
            self.epoch += 1;
        }
        self.reply(command, change == Change::Made)
    }

    fn reply(&self, command: &CatalogCommand, made: bool) -> CatalogReply {
        let epoch = self.epoch;
        let entry = match command {
            CatalogCommand::WithHomes { command, .. } => return self.reply(command, made),
            CatalogCommand::CreateNamespace { name, .. }
            | CatalogCommand::ChangeNamespace { name, .. }
            | CatalogCommand::SwitchNamespace { name, .. }
            | CatalogCommand::StepSwitch { name, .. } => self.namespaces.get(name),
            _ => None,
        };
        match entry.cloned() {
            Some(entry) => CatalogReply::Namespace { epoch, made, entry },
            None => CatalogReply::Done { epoch },
        }
    }

    pub(super) fn apply_to_namespaces(
        &mut self,
        command: &CatalogCommand,
    ) -> Result<Change, CatalogRejection> {
        match command {
            CatalogCommand::CreateNamespace {
                name,
                mode,
                layout,
                limits,
                quota,
                history_ms,
                data_type,
                topology,
            } => {
                let settings = NamespaceSettings {
                    mode: *mode,
                    layout: *layout,
                    limits: *limits,
                    quota: *quota,
                    history_ms: *history_ms,
                    data_type: *data_type,
                    topology: topology.clone(),
                };
                self.create_namespace(name, settings)
            }
            CatalogCommand::ChangeNamespace {
                name,
                if_epoch,
                key_bytes_max,
                value_bytes_max,
                quota,
                history_ms,
                topology,
            } => {
                let change = NamespaceSettingsChange {
                    if_epoch: *if_epoch,
                    key_bytes_max: *key_bytes_max,
                    value_bytes_max: *value_bytes_max,
                    quota: *quota,
                    history_ms: *history_ms,
                    topology: topology.clone(),
                };
                self.change_namespace(name, change)
            }
            CatalogCommand::DeleteNamespace { name } => self.delete_namespace(name),
            CatalogCommand::Purged { namespace } => self.purged(*namespace),
            CatalogCommand::SwitchNamespace { name, to } => self.switch_namespace(name, to),
            CatalogCommand::StepSwitch { name, job, step } => self.step_switch(name, *job, step),
            CatalogCommand::Found { .. }
            | CatalogCommand::AddNode { .. }
            | CatalogCommand::SetAddress { .. }
            | CatalogCommand::Replace { .. }
            | CatalogCommand::Moved { .. }
            | CatalogCommand::Placement(_)
            | CatalogCommand::Access(_)
            | CatalogCommand::Restore(_)
            | CatalogCommand::Authorized { .. }
            | CatalogCommand::Finalize { .. }
            | CatalogCommand::Join { .. }
            | CatalogCommand::Activate { .. }
            | CatalogCommand::FoundInZones { .. }
            | CatalogCommand::Reshard(_)
            | CatalogCommand::SetEtcdUrls { .. }
            | CatalogCommand::SetName(_)
            | CatalogCommand::SetCeiling { .. }
            | CatalogCommand::WithHomes { .. }
            | CatalogCommand::NoteTime { .. }
            | CatalogCommand::RepairTimes { .. }
            | CatalogCommand::FoundInFormat { .. } => Ok(Change::None),
        }
    }

    fn found(
        &mut self,
        cluster: ClusterId,
        nodes: &[(NodeId, String, Incarnation)],
        groups: u64,
        replicas: u64,
    ) -> Result<Change, CatalogRejection> {
        if self.is_founded() {
            if self.cluster == cluster {
                return Ok(Change::None);
            }
            return refuse(
                RejectionCode::AlreadyFounded,
                format!("this is cluster {}, founded before; {cluster} is another", self.cluster),
            );
        }
        check_founders(nodes)?;
        if !(1..=u64::from(Slot::COUNT)).contains(&groups) {
            let max = Slot::COUNT;
            return refuse(
                RejectionCode::Invalid,
                format!("a cluster has between 1 and {max} groups, not {groups}"),
            );
        }
        if replicas == 0 {
            return refuse(RejectionCode::Invalid, "a group needs at least one replica");
        }
        let ids: Vec<NodeId> = nodes.iter().map(|(node, _, _)| *node).collect();
        self.cluster = cluster;
        self.replicas = replicas;
        self.groups = assign(&ids, groups, replicas);
        self.nodes = nodes
            .iter()
            .map(|(node, address, incarnation)| {
                let (address, incarnation) = (address.clone(), *incarnation);
                (*node, NodeEntry { address, incarnation, state: NodeState::Active })
            })
            .collect_btree();
        let default = NamespaceEntry::default_at(self.epoch + 1);
        self.namespaces.insert(DEFAULT_NAMESPACE.to_owned(), default);
        self.next_namespace = NamespaceId(2);
        Ok(Change::Made)
    }

    pub(super) fn add_node(
        &mut self,
        node: NodeId,
        address: &str,
        incarnation: Incarnation,
    ) -> Result<Change, CatalogRejection> {
        check_address(address)?;
        if node.0 == 0 {
            return refuse(RejectionCode::Invalid, "a node's id is at least 1".to_owned());
        }
        if self.nodes.contains_key(&node) {
            return self.set_address(node, incarnation, address);
        }
        if let Some((holder, _)) = self.nodes.iter().find(|(_, e)| e.incarnation == incarnation) {
            return refuse(
                RejectionCode::DirectoryTaken,
                format!(
                    "this data directory ({incarnation}) belongs to node {holder}; start it under \
                     that id, or give node {node} an empty directory"
                ),
            );
        }
        if self.present_nodes().count() >= NODES_MAX {
            return refuse(
                RejectionCode::TooMany,
                format!("a cluster has at most {NODES_MAX} nodes; this one has as many"),
            );
        }
        if self.nodes.len() >= NODES_KNOWN_MAX {
            return refuse(
                RejectionCode::TooMany,
                format!("{NODES_KNOWN_MAX} node ids were used, and none is ever used twice"),
            );
        }
        let address = address.to_owned();
        self.nodes.insert(node, NodeEntry { address, incarnation, state: NodeState::Joining });
        Ok(Change::Made)
    }

    fn set_address(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        address: &str,
    ) -> Result<Change, CatalogRejection> {
        check_address(address)?;
        let Some(entry) = self.nodes.get_mut(&node) else { return unknown_node(node) };
        if entry.incarnation != incarnation {
            return refuse(
                RejectionCode::IdTaken,
                format!(
                    "node id {node} belongs to data directory {}, not to {incarnation}, which has \
                     none of that one's votes and entries; choose a fresh id for it",
                    entry.incarnation
                ),
            );
        }
        if entry.state == NodeState::Removed {
            return removed_node(node);
        }
        if entry.address == address {
            return Ok(Change::None);
        }
        address.clone_into(&mut entry.address);
        Ok(Change::Made)
    }

    pub(super) fn replace(&mut self, old: NodeId, new: NodeId) -> Result<Change, CatalogRejection> {
        if old == new {
            return refuse(
                RejectionCode::Invalid,
                format!("node {old} cannot replace itself; add a node under a fresh id first"),
            );
        }
        let old_state = self.state_of(old)?;
        let new_state = self.state_of(new)?;
        match old_state {
            NodeState::Replaced { by } if by == new => return Ok(Change::None),
            NodeState::Replaced { by } => {
                return refuse(
                    RejectionCode::AlreadyReplaced,
                    format!(
                        "node {old} is being replaced by node {by}; to give that one up, replace \
                         node {by} by node {new}"
                    ),
                );
            }
            NodeState::Removed => return removed_node(old),
            NodeState::Active | NodeState::Joining | NodeState::Leaving => {}
        }
        // If a replacement is itself replaced, its replacement takes over its task. No node
        // replaces two others, since a group might then need the same node twice.
        let replaces = self.replacement_chain().contains(&new);
        let fits = match &self.placement {
            None => new_state == NodeState::Joining && self.groups_on(new).next().is_none(),
            // A node that has joined receives replicas by itself, maybe before this command.
            Some(_) => self.staying_voters().contains(&new),
        };
        if !fits || replaces {
            return refuse(
                RejectionCode::NotJoining,
                format!(
                    "node {new} cannot take the place of node {old}: it must have been added and \
                     hold nothing yet, and take no other node's place"
                ),
            );
        }
        let holds_data = self.groups_on(new).any(|group| group != GroupId::SYSTEM);
        if self.placement.is_some() && holds_data {
            // It cannot take everything over, since it has some of it already.
            self.check_enough_stay(old)?;
        }
        self.check_homes_do_without(old)?;
        for entry in self.nodes.values_mut() {
            if entry.state == (NodeState::Replaced { by: old }) {
                entry.state = NodeState::Replaced { by: new };
            }
        }
        self.begin_departure(old, NodeState::Replaced { by: new });
        Ok(Change::Made)
    }

    fn replica_moved(
        &mut self,
        group: GroupId,
        from: NodeId,
        to: NodeId,
    ) -> Result<Change, CatalogRejection> {
        let from_state = self.state_of(from)?;
        self.state_of(to)?;
        let Some(entry) = self.groups.get_mut(&group) else {
            return refuse(RejectionCode::UnknownGroup, format!("there is no group {group}"));
        };
        let holds = |node: NodeId| entry.replicas.contains(&node);
        if from != to && !holds(from) && holds(to) {
            return Ok(Change::None);
        }
        let is_asked = from_state == (NodeState::Replaced { by: to }) && self.placement.is_none();
        if !is_asked || !holds(from) || holds(to) {
            return refuse(
                RejectionCode::NotPlanned,
                format!("no move of group {group} from node {from} to node {to} was asked for"),
            );
        }
        for replica in &mut entry.replicas {
            if *replica == from {
                *replica = to;
            }
        }
        if entry.preferred == from {
            entry.preferred = to;
        }
        Ok(Change::Made)
    }

    /// Marks replaced nodes as removed once they hold no groups. Then marks joining nodes as active
    /// that hold groups and have completed their replacement.
    fn finish_replacement(&mut self) {
        let holders: BTreeSet<NodeId> =
            self.groups.values().flat_map(|entry| entry.replicas.iter().copied()).collect_btree();
        // Once replicas move by themselves, `FinishRemoval` ends a replacement: the node may have
        // writes of eventual namespaces that no other node has.
        let is_ended = self.placement.is_none();
        for (node, entry) in &mut self.nodes {
            let is_replaced = matches!(entry.state, NodeState::Replaced { .. });
            if is_ended && is_replaced && !holders.contains(node) {
                entry.state = NodeState::Removed;
            }
        }
        let successors = self.replacement_chain();
        for (node, entry) in &mut self.nodes {
            if entry.state == NodeState::Joining
                && holders.contains(node)
                && !successors.contains(node)
            {
                entry.state = NodeState::Active;
            }
        }
    }

    /// Returns the nodes that are replacing another one.
    pub(super) fn replacement_chain(&self) -> BTreeSet<NodeId> {
        let successor = |entry: &NodeEntry| match entry.state {
            NodeState::Replaced { by } => Some(by),
            NodeState::Active | NodeState::Joining | NodeState::Removed | NodeState::Leaving => {
                None
            }
        };
        self.nodes.values().filter_map(successor).collect_btree()
    }

    pub(super) fn state_of(&self, node: NodeId) -> Result<NodeState, CatalogRejection> {
        self.nodes.get(&node).map_or_else(|| unknown_node(node), |entry| Ok(entry.state))
    }

    pub(super) fn set_state(&mut self, node: NodeId, state: NodeState) {
        if let Some(entry) = self.nodes.get_mut(&node) {
            entry.state = state;
        }
    }
}

pub(super) fn unknown_node<T>(node: NodeId) -> Result<T, CatalogRejection> {
    refuse(
        RejectionCode::UnknownNode,
        format!("there is no node {node} in this cluster; add it first, under a fresh id"),
    )
}

pub(super) fn removed_node<T>(node: NodeId) -> Result<T, CatalogRejection> {
    refuse(
        RejectionCode::NodeRemoved,
        format!("node {node} was removed, and its id with it; choose a fresh id"),
    )
}

#[cfg(test)]
mod tests;
