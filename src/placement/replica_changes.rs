//! Changes of the catalog that move replicas: zones and roles, removing a node, and each planned
//! change from its plan to its end. Also the change to a newer format, which enables them.
//!
//! Promises: as [`change`](super::change). A catalog of format 1 rejects every command here. A group
//! has at most one planned change. What would leave fewer copies than the cluster has now is
//! rejected.

use std::collections::BTreeSet;

use super::catalog::{Catalog, NodeState};
use super::change::{CatalogRejection, Change, refuse, removed_node};
use super::command::{PlacementCommand, RejectionCode};
use super::homes::Home;
use super::legacy::LegacyFeature;
use super::placement_state::{NodeAttributes, PlacementSettings, PlacementState, ReplicaChange};
use crate::limits::{COPY_BYTES_PER_S_MIN, REPLACE_AFTER_MS_MIN};
use tetrarch_model::limits::{REPLICAS_DEFAULT, REPLICAS_MAX};
use tetrarch_model::zone::{check_node_zone, check_zone};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_runtime::CollectBTree;

impl Catalog {
    pub(super) fn apply_to_placement(
        &mut self,
        command: &PlacementCommand,
    ) -> Result<Change, CatalogRejection> {
        if let PlacementCommand::Configure { replicas: Some(replicas), .. } = command {
            self.check_homes_have_nodes_for(*replicas)?;
        }
        let placement = self.placement.as_mut().expect("`apply` has checked the format");
        match command {
            PlacementCommand::DescribeNode { node, attributes } => {
                self.describe_node(*node, attributes)
            }
            PlacementCommand::RemoveNode { node } => self.remove_node(*node),
            PlacementCommand::FinishRemoval { node } => self.finish_removal(*node),
            PlacementCommand::Configure {
                replicas,
                replace_after_ms,
                leader_zone,
                copy_bytes_per_s,
            } => {
                let mut settings = placement.settings.clone();
                if let Some(after) = replace_after_ms {
                    settings.replace_after_ms = *after;
                }
                if let Some(zone) = leader_zone {
                    settings.leader_zone.clone_from(zone);
                }
                if let Some(rate) = copy_bytes_per_s {
                    settings.copy_bytes_per_s = *rate;
                }
                // A cluster of release 0.1.0 may have more than can be set today.
                check_settings(replicas.unwrap_or(1), &settings)?;
                let replicas = replicas.unwrap_or(self.replicas);
                let is_new = self.replicas != replicas || placement.settings != settings;
                self.replicas = replicas;
                placement.settings = settings;
                Ok(if is_new { Change::Made } else { Change::None })
            }
            PlacementCommand::PlanChange { group, change } => self.plan_change(*group, *change),
            PlacementCommand::CountReplica { group, node, index } => {
                self.count_replica(*group, *node, *index)
            }
            PlacementCommand::CancelChange { group } => Ok(self.cancel_change(*group)),
            PlacementCommand::FinishChange { group, change } => self.finish_change(*group, *change),
            PlacementCommand::Prefer { leaders } => self.prefer(leaders),
            PlacementCommand::CancelRemoval { node } => self.cancel_removal(*node),
            PlacementCommand::DropNode { node, successor } => self.drop_node(*node, *successor),
            PlacementCommand::CompleteChange { group, change } => {
                self.complete_change(*group, *change)
            }
            PlacementCommand::SetDrained { node, is_drained } => {
                self.set_drained(*node, *is_drained)
            }
        }
    }

    /// Changes the catalog to this format, if it has an older one.
    pub(super) fn finalize(&mut self, format: u64) -> Change {
        if format <= self.format() {
            return Change::None;
        }
        let has_times = |format| format >= LegacyFeature::KeyHistory.min_format();
        if self.is_founded() && has_times(format) && !has_times(self.format()) {
            self.begin_all_histories(self.epoch + 1);
            self.history_times.begin_control_records();
        }
        // A command with an unknown format does not decode.
        self.finalized_format = u8::try_from(format).unwrap_or(u8::MAX);
        if format >= LegacyFeature::OwnMembers.min_format() {
            self.own_members_from.get_or_insert(self.next_namespace);
        }
        if self.placement.is_some() {
            return Change::Made;
        }
        self.placement = Some(PlacementState::default());
        // Release 0.1.0 stored the number of founding nodes if it was lower, and it did not matter
        // then whether that number was wanted or the only one possible.
        let founders = self.groups.get(&GroupId::SYSTEM).map_or(0, |system| system.founders.len());
        if self.replicas < REPLICAS_DEFAULT && u64::try_from(founders) == Ok(self.replicas) {
            self.replicas = REPLICAS_DEFAULT;
        }
        Change::Made
    }

    fn describe_node(
        &mut self,
        node: NodeId,
        attributes: &NodeAttributes,
    ) -> Result<Change, CatalogRejection> {
        if let Err(reason) = check_node_zone(&attributes.zone) {
            return refuse(RejectionCode::Invalid, reason);
        }
        if self.state_of(node)? == NodeState::Removed {
            return removed_node(node);
        }
        if attributes.is_reader {
            self.check_may_read_only(node)?;
        }
        Ok(self.set_attributes(node, attributes))
    }

    /// Returns the nodes that have voters and will keep them.
    pub fn staying_voters(&self) -> BTreeSet<NodeId> {
        let is_staying = |state| matches!(state, NodeState::Active | NodeState::Joining);
        let staying = self.nodes.iter().filter(|(_, entry)| is_staying(entry.state));
        staying.map(|(node, _)| *node).filter(|node| !self.is_reader(*node)).collect_btree()
    }

    pub(super) fn remove_node(&mut self, node: NodeId) -> Result<Change, CatalogRejection> {
        match self.state_of(node)? {
            NodeState::Leaving | NodeState::Removed => return Ok(Change::None),
            NodeState::Replaced { by } => {
                return refuse(
                    RejectionCode::AlreadyReplaced,
                    format!(
                        "node {node} is being replaced by node {by}, and is removed after that"
                    ),
                );
            }
            NodeState::Active | NodeState::Joining => {}
        }
        self.check_enough_stay(node)?;
        self.check_homes_do_without(node)?;
        self.begin_departure(node, NodeState::Leaving);
        Ok(Change::Made)
    }

    /// Fails if the copies on a node could not be made anew on the other nodes.
    pub(super) fn check_enough_stay(&self, node: NodeId) -> Result<(), CatalogRejection> {
        let mut staying = self.staying_voters();
        if !staying.remove(&node) {
            return Ok(());
        }
        let left = staying.len();
        let copies = self.replicas.min(u64::try_from(left + 1).unwrap_or(u64::MAX));
        if left == 0 {
            return refuse(
                RejectionCode::TooFewNodes,
                format!("node {node} is the only one that holds data; add another one first"),
            );
        }
        if u64::try_from(left).is_ok_and(|left| left < copies) {
            let reason = if left == 1 {
                format!("without node {node} each key would have a single copy; add a node first")
            } else {
                format!(
                    "without node {node} there are {left} nodes for {copies} copies of each key; add a node \
                     first, or lower the number of copies: tetrarch cluster set --replicas {left}"
                )
            };
            return refuse(RejectionCode::TooFewNodes, reason);
        }
        Ok(())
    }

    /// Removes a node that holds nothing more. Its entry stays, so that its id is not used again.
    fn finish_removal(&mut self, node: NodeId) -> Result<Change, CatalogRejection> {
        let state = self.state_of(node)?;
        if state == NodeState::Removed {
            return Ok(Change::None);
        }
        let is_leaving = matches!(state, NodeState::Leaving | NodeState::Replaced { .. });
        let is_used = self.has_replicas_on(node)
            || self
                .placement
                .iter()
                .flat_map(|p| p.changes.values())
                .any(|change| change.add == Some(node) || change.remove == Some(node));
        if !is_leaving || is_used {
            return refuse(
                RejectionCode::NotPlanned,
                format!("node {node} still holds replicas, or was not asked to leave"),
            );
        }
        self.end_departure(node);
        if let Some(placement) = &mut self.placement {
            placement.nodes.remove(&node);
        }
        Ok(Change::Made)
    }

    fn plan_change(
        &mut self,
        group: GroupId,
        change: ReplicaChange,
    ) -> Result<Change, CatalogRejection> {
        let Some(entry) = self.placed_group(group) else { return unknown_group(group) };
        if self.change_of(group) == Some(change) {
            return Ok(Change::None);
        }
        if let Some(problem) = self.problem_of_change(group, &entry.replicas, change) {
            return refuse(RejectionCode::NotPlanned, problem);
        }
        if let Some(placement) = &mut self.placement {
            placement.changes.insert(group, change);
        }
        Ok(Change::Made)
    }

    /// Returns why a change of a group's replicas cannot begin now.
    fn problem_of_change(
        &self,
        group: GroupId,
        replicas: &[NodeId],
        change: ReplicaChange,
    ) -> Option<String> {
        if self.change_of(group).is_some() {
            return Some(format!("the replicas of group {group} are changing; try again later"));
        }
        if let Some(node) = change.remove.filter(|node| !replicas.contains(node)) {
            return Some(format!("node {node} has no replica of group {group}"));
        }
        if let Some(node) = change.add {
            if replicas.contains(&node) {
                return Some(format!("node {node} has a replica of group {group} already"));
            }
            if !self.staying_voters().contains(&node) {
                return Some(format!(
                    "node {node} gets no replicas: it does not exist, leaves, or is a reader"
                ));
            }
            if let Some(Home { name, zone, .. }) = self.home_of_group(group)
                && !self.may_vote_in(group, node)
            {
                return Some(format!(
                    "node {node} is not in zone {zone}, the home of namespace {name}: choose a node there, or move \
                     the home with `tetrarch ns set {name} --home ZONE`"
                ));
            }
        }
        let is_valid = change.add.is_some() || (change.remove.is_some() && replicas.len() > 1);
        (!is_valid || change.is_cancelled).then(|| format!("group {group} would have no replica"))
    }

    fn count_replica(
        &mut self,
        group: GroupId,
        node: NodeId,
        index: u64,
    ) -> Result<Change, CatalogRejection> {
        let is_added = self.change_of(group).is_some_and(|change| {
            change.add == Some(node) || (change.is_cancelled && change.remove == Some(node))
        });
        let Some(placement) = self.placement.as_mut().filter(|_| is_added) else {
            return refuse(
                RejectionCode::NotPlanned,
                format!("node {node} is not being added to group {group}"),
            );
        };
        let known = placement.counts_from.entry(group).or_default();
        Ok(if known.insert(node, index) == Some(index) { Change::None } else { Change::Made })
    }

    fn cancel_change(&mut self, group: GroupId) -> Change {
        let changes = self.placement.as_mut().map(|placement| &mut placement.changes);
        match changes.and_then(|changes| changes.get_mut(&group)) {
            Some(change) if !change.is_cancelled => {
                change.is_cancelled = true;
                Change::Made
            }
            _ => Change::None,
        }
    }

    pub(super) fn finish_change(
        &mut self,
        group: GroupId,
        change: ReplicaChange,
    ) -> Result<Change, CatalogRejection> {
        if self.change_of(group) != Some(change) {
            return refuse(
                RejectionCode::NotPlanned,
                format!("no such change of group {group} is planned: {change:?}"),
            );
        }
        if let Some(placement) = &mut self.placement {
            placement.changes.remove(&group);
            let gone = if change.is_cancelled { change.add } else { change.remove };
            if let (Some(gone), Some(known)) = (gone, placement.counts_from.get_mut(&group)) {
                known.remove(&gone);
            }
        }
        let drained = self.drained.clone();
        let Some(entry) = self.placed_group_mut(group) else { return unknown_group(group) };
        if change.is_cancelled {
            return Ok(Change::Made);
        }
        // The group has a log. A founding member that returns later must not begin another one.
        entry.founders.clear();
        let index = entry.replicas.iter().position(|node| Some(*node) == change.remove);
        match (index.and_then(|index| entry.replicas.get_mut(index)), change.add) {
            (Some(replica), Some(add)) => *replica = add,
            (None, Some(add)) => entry.replicas.push(add),
            (_, None) => entry.replicas.retain(|node| Some(*node) != change.remove),
        }
        let successors = change.add.iter().chain(&entry.replicas).copied();
        if !entry.replicas.contains(&entry.preferred)
            && let Some(next) = successors.min_by_key(|node| drained.contains(node))
        {
            entry.preferred = next;
        }
        Ok(Change::Made)
    }

    fn prefer(&mut self, leaders: &[(GroupId, NodeId)]) -> Result<Change, CatalogRejection> {
        for (group, node) in leaders {
            // Older formats refuse a retired group.
            let is_known = self.groups.contains_key(group) || self.had(LegacyFeature::Drain);
            let Some(entry) = self.placed_group(*group).filter(|_| is_known) else {
                return unknown_group(*group);
            };
            if !entry.replicas.contains(node) {
                return refuse(
                    RejectionCode::NotPlanned,
                    format!("node {node} has no replica of group {group} and cannot lead it"),
                );
            }
        }
        let mut change = Change::None;
        for (group, node) in leaders {
            if let Some(entry) = self.placed_group_mut(*group)
                && entry.preferred != *node
            {
                entry.preferred = *node;
                change = Change::Made;
            }
        }
        Ok(change)
    }

    /// Checks the planned changes; the error names the one that is wrong.
    pub(super) fn check_changes(&self) -> Result<(), String> {
        for (group, change) in self.placement.iter().flat_map(|placement| &placement.changes) {
            let replicas = self.placed_group(*group).map(|entry| &entry.replicas[..]);
            let Some(replicas) = replicas else { return Err(format!("there is no group {group}")) };
            let is_new = |node: NodeId| !replicas.contains(&node) && self.nodes.contains_key(&node);
            if !change.add.is_none_or(is_new)
                || !change.remove.is_none_or(|node| replicas.contains(&node))
            {
                return Err(format!(
                    "group {group} has replicas {replicas:?} and plans {change:?}"
                ));
            }
        }
        Ok(())
    }
}

fn check_settings(replicas: u64, settings: &PlacementSettings) -> Result<(), CatalogRejection> {
    if !(1..=REPLICAS_MAX).contains(&replicas) {
        return refuse(
            RejectionCode::Invalid,
            format!("a cluster has 1 to {REPLICAS_MAX} copies of each key, not {replicas}"),
        );
    }
    if settings.replace_after_ms.is_some_and(|after| after < REPLACE_AFTER_MS_MIN) {
        let least = REPLACE_AFTER_MS_MIN / 1000;
        return refuse(
            RejectionCode::Invalid,
            format!("a node is replaced after {least} s or later, since a restart takes a while"),
        );
    }
    if settings.copy_bytes_per_s.is_some_and(|rate| rate < COPY_BYTES_PER_S_MIN) {
        let least = COPY_BYTES_PER_S_MIN;
        return refuse(
            RejectionCode::Invalid,
            format!("replicas are sent at {least} bytes a second or more, or without a limit"),
        );
    }
    if let Err(reason) = settings.leader_zone.as_deref().map_or(Ok(()), check_zone) {
        return refuse(RejectionCode::Invalid, reason);
    }
    Ok(())
}

fn unknown_group<T>(group: GroupId) -> Result<T, CatalogRejection> {
    refuse(RejectionCode::UnknownGroup, format!("there is no group {group}"))
}

#[cfg(test)]
mod tests;
