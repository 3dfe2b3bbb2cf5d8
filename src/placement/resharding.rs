//! The part of the catalog that splits and merges groups: the wanted number, the running operation, and the
//! groups that were replaced lately.
//!
//! An operation replaces adjacent *parents* by new *children* with the same slots. [`Catalog::groups`] has only
//! the groups that serve. [`Catalog::placed`] also has the retired parents, whose replicas the planner
//! repairs, and [`Catalog::hosted`] also has the children that are being filled.
//!
//! Promises: one operation runs at a time, and ends with either a commit or an abort. No id of a group is
//! assigned twice, and children have higher ids than all groups before them. A change of the catalog that an
//! operation cannot run beside aborts it.

pub mod policy;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, GroupEntry};
use super::change::{CatalogRejection, Change, refuse};
use super::command::RejectionCode;
use crate::limits::{GROUPS_SET_MAX, SWITCH_REASON_BYTES_MAX};
use tetrarch_model::{GroupId, NodeId, Slot, SlotRange};
use tetrarch_runtime::CollectBTree;

/// The state of resharding. Empty before format 3.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resharding {
    /// The wanted number of groups; `None` keeps the present one.
    pub wanted: Option<GroupCount>,
    /// The number of groups with which the cluster was founded; 0 before the first operation or home.
    pub founding_groups: u64,
    /// The highest id of a group so far; 0 before the first operation or home.
    pub highest_group: u64,
    /// The running operation.
    pub operation: Option<Operation>,
    /// The committed operations whose parents still serve old cursors, the oldest first.
    pub lineage: Vec<Lineage>,
    /// Why the last operation was aborted, if it was.
    pub last_abort: Option<String>,
}

/// A number of groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupCount {
    /// This number.
    Fixed(u64),
    /// This many for each node that may lead. The driver raises it for large or busy groups.
    Auto(u64),
}

/// An operation that is neither committed nor undone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Its name: the epoch of the catalog that has planned it.
    pub id: u64,
    /// The index at which the logs of the children begin.
    pub base: u64,
    /// The parents, each with the node that copies its rows.
    pub parents: BTreeMap<GroupId, NodeId>,
    /// The children, with the slots that they will own.
    pub children: BTreeMap<GroupId, GroupEntry>,
    /// Whether it is aborted, so that the parents may be unsealed.
    pub is_aborted: bool,
}

/// A committed operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// Its name.
    pub id: u64,
    /// The parents, each with the index of its seal.
    pub parents: BTreeMap<GroupId, (GroupEntry, u64)>,
    /// The children, each with an index after its last import and before its first write.
    pub children: BTreeMap<GroupId, (SlotRange, u64)>,
}

/// A change of [`Resharding`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReshardCommand {
    /// Sets the wanted number of groups; `None` is automatic.
    SetGroups(Option<u64>),
    /// Sets the number of groups for each node, if the number is automatic.
    SetGroupsPerNode(u64),
    /// Begins an operation.
    Begin {
        /// The epoch of the catalog from which it was planned. A later one rejects it.
        epoch: u64,
        /// See [`Operation::base`].
        base: u64,
        /// The groups.
        plan: policy::ReshardPlan,
    },
    /// Replaces the parents by the children.
    Commit {
        /// The operation.
        operation: u64,
        /// The index of each parent and each child, as [`Lineage`] has them.
        indexes: BTreeMap<GroupId, u64>,
    },
    /// Decides that an operation will never be committed.
    Abort {
        /// The operation.
        operation: u64,
        /// Why.
        reason: String,
    },
    /// Removes an aborted operation whose parents are unsealed.
    End(u64),
    /// Removes the parents of this committed operation, and of earlier ones.
    DropParents(u64),
}

impl GroupEntry {
    /// Returns the slots of a data group, which are always one range.
    pub fn range(&self) -> Option<SlotRange> {
        self.ranges.first().copied()
    }
}

impl Catalog {
    /// Returns every group that has replicas: also children that are being filled, and retired parents.
    pub fn hosted(&self) -> impl Iterator<Item = (GroupId, &GroupEntry)> {
        let children = self.resharding.operation.iter().flat_map(|running| &running.children);
        self.placed().chain(children.map(|(id, entry)| (*id, entry)))
    }

    /// Returns the entry of one of the [`hosted`](Self::hosted) groups.
    pub fn hosted_group(&self, group: GroupId) -> Option<&GroupEntry> {
        let child = || self.resharding.operation.as_ref()?.children.get(&group);
        self.placed_group(group).or_else(child)
    }

    /// Returns the groups whose replicas can change: first those that serve, then the retired parents.
    pub fn placed(&self) -> impl Iterator<Item = (GroupId, &GroupEntry)> {
        let parents = self.resharding.lineage.iter().flat_map(|past| &past.parents);
        let all = self.groups.iter().chain(parents.map(|(id, (entry, _))| (id, entry)));
        all.map(|(id, entry)| (*id, entry))
    }

    /// Returns the entry of one of the [`placed`](Self::placed) groups.
    pub fn placed_group(&self, group: GroupId) -> Option<&GroupEntry> {
        self.groups.get(&group).or_else(|| Some(&self.retired(group)?.0))
    }

    pub(super) fn placed_group_mut(&mut self, group: GroupId) -> Option<&mut GroupEntry> {
        let mut lineage = self.resharding.lineage.iter_mut();
        let retired = || lineage.find_map(|past| Some(&mut past.parents.get_mut(&group)?.0));
        self.groups.get_mut(&group).or_else(retired)
    }

    /// Returns whether a node is a voter of one of the [`placed`](Self::placed) groups.
    pub fn has_replicas_on(&self, node: NodeId) -> bool {
        self.placed().any(|(_, entry)| entry.replicas.contains(&node))
    }

    /// Returns the entry of a retired parent, and the index of its seal.
    pub fn retired(&self, group: GroupId) -> Option<&(GroupEntry, u64)> {
        self.resharding.lineage.iter().find_map(|past| past.parents.get(&group))
    }

    /// Returns whether a group was hosted, and never will be again.
    pub fn is_dropped(&self, group: GroupId) -> bool {
        group.0 <= self.resharding.highest_group && self.hosted_group(group).is_none()
    }

    /// Returns the highest id of a shared group. It grows with each committed operation, and only then.
    pub fn newest_group(&self) -> GroupId {
        let newest = self.groups.iter().rfind(|(_, entry)| entry.is_shared());
        newest.map_or(GroupId::SYSTEM, |(group, _)| *group)
    }

    /// Returns the highest id that a group has got so far.
    pub fn highest_group(&self) -> GroupId {
        let founded = self.groups.last_key_value().map_or(GroupId::SYSTEM, |(group, _)| *group);
        founded.max(GroupId(self.resharding.highest_group))
    }

    /// Records that the ids after [`Self::highest_group`] are given to so many new groups.
    pub(super) fn use_group_ids(&mut self, count: u64) {
        let highest = self.highest_group().0;
        if self.resharding.founding_groups == 0 {
            self.resharding.founding_groups = highest;
        }
        self.resharding.highest_group = highest + count;
    }

    /// Removes what the placement records of groups that no longer exist.
    pub(super) fn forget_dropped_groups(&mut self) {
        if let Some(mut placement) = self.placement.take() {
            placement.counts_from.retain(|group, _| self.hosted_group(*group).is_some());
            placement.changes.retain(|group, _| self.placed_group(*group).is_some());
            self.placement = Some(placement);
        }
    }

    /// Returns the operation that may still be committed.
    pub fn running_operation(&self) -> Option<&Operation> {
        self.resharding.operation.as_ref().filter(|running| !running.is_aborted)
    }

    pub(super) fn apply_to_resharding(
        &mut self,
        command: &ReshardCommand,
    ) -> Result<Change, CatalogRejection> {
        let (before, wanted) = (self.resharding.clone(), self.groups_wanted());
        let is_running = |id: &u64| self.running_operation().is_some_and(|it| it.id == *id);
        match command {
            ReshardCommand::SetGroups(Some(groups)) if !(1..=GROUPS_SET_MAX).contains(groups) => {
                let reason =
                    format!("a cluster can be set to 1 to {GROUPS_SET_MAX} groups, not {groups}");
                return refuse(RejectionCode::Invalid, reason);
            }
            ReshardCommand::SetGroups(Some(groups)) => {
                self.resharding.wanted = Some(GroupCount::Fixed(*groups));
            }
            ReshardCommand::SetGroups(None) if !self.has_auto_groups() => {
                self.resharding.wanted = Some(GroupCount::Auto(1));
            }
            ReshardCommand::SetGroupsPerNode(parts @ 1..) if self.has_auto_groups() => {
                self.resharding.wanted = Some(GroupCount::Auto(*parts));
            }
            ReshardCommand::Begin { epoch, base, plan } => self.begin(*epoch, *base, plan)?,
            ReshardCommand::Commit { operation, indexes } if is_running(operation) => {
                self.commit(indexes)?;
            }
            ReshardCommand::Commit { .. } => {
                return refuse(RejectionCode::NotPlanned, "the resharding has ended already");
            }
            ReshardCommand::Abort { operation, reason } if is_running(operation) => {
                self.abort(reason);
            }
            ReshardCommand::End(id) => {
                self.resharding.operation.take_if(|it| it.id == *id && it.is_aborted);
            }
            ReshardCommand::DropParents(id) => {
                self.resharding.lineage.retain(|past| past.id > *id);
                self.history_times.drop_parents(*id);
            }
            _ => {}
        }
        if matches!(command, ReshardCommand::SetGroups(_))
            && self.groups_wanted() != wanted
            && self.running_operation().is_some()
        {
            self.abort("another number of groups was ordered");
        }
        self.forget_dropped_groups();
        Ok(if self.resharding == before { Change::None } else { Change::Made })
    }

    /// Returns whether the number of groups follows the number of nodes.
    pub const fn has_auto_groups(&self) -> bool {
        matches!(self.resharding.wanted, Some(GroupCount::Auto(_)))
    }

    fn begin(
        &mut self,
        epoch: u64,
        base: u64,
        plan: &policy::ReshardPlan,
    ) -> Result<(), CatalogRejection> {
        if epoch != self.epoch || self.resharding.operation.is_some() {
            return refuse(RejectionCode::NotPlanned, "the catalog has changed since the plan");
        }
        let highest = self.highest_group().0;
        let children =
            (highest + 1..).map(GroupId).zip(plan.children.iter().cloned()).collect_btree();
        let parents = plan.parents.clone();
        let operation = Operation { id: epoch + 1, base, parents, children, is_aborted: false };
        let mut after = self.clone();
        after.groups.retain(|group, _| !operation.parents.contains_key(group));
        after.groups.extend(operation.children.clone());
        let has_all =
            after.groups.len() + plan.parents.len() == self.groups.len() + plan.children.len();
        if !has_all
            || plan.parents.contains_key(&GroupId::SYSTEM)
            || plan.children.iter().any(|it| it.ranges.len() != 1)
        {
            return refuse(
                RejectionCode::NotPlanned,
                "the plan names groups that cannot be replaced",
            );
        }
        after.check().or_else(|reason| refuse(RejectionCode::NotPlanned, reason))?;
        self.use_group_ids(plan.children.len() as u64);
        self.resharding.operation = Some(operation);
        Ok(())
    }

    fn commit(&mut self, indexes: &BTreeMap<GroupId, u64>) -> Result<(), CatalogRejection> {
        let Some(Operation { id, parents, children, .. }) = self.resharding.operation.clone()
        else {
            return Ok(());
        };
        let parent = |id: &GroupId| Some((*id, (self.groups.get(id)?.clone(), *indexes.get(id)?)));
        let child =
            |(id, entry): (&GroupId, &GroupEntry)| Some((*id, (entry.range()?, *indexes.get(id)?)));
        let retired: Option<BTreeMap<_, _>> = parents.keys().map(parent).collect();
        let Some((retired, born)) = retired.zip(children.iter().map(child).collect()) else {
            return refuse(RejectionCode::Invalid, "the commit lacks the index of a group");
        };
        self.groups.retain(|group, _| !parents.contains_key(group));
        self.groups.extend(children);
        self.resharding.lineage.push(Lineage { id, parents: retired, children: born });
        self.note_commit(id);
        (self.resharding.operation, self.resharding.last_abort) = (None, None);
        Ok(())
    }

    fn abort(&mut self, reason: &str) {
        if let Some(running) = &mut self.resharding.operation {
            running.is_aborted = true;
            let kept = reason.chars().take(SWITCH_REASON_BYTES_MAX / 4);
            self.resharding.last_abort = Some(kept.collect());
        }
    }

    /// Aborts the running operation if it cannot go on beside the last change.
    pub(super) fn abort_hindered_resharding(&mut self) {
        let Some(running) = self.running_operation() else { return };
        let staying = self.staying_voters();
        let mut replicas = running.children.values().flat_map(|child| &child.replicas);
        let reason = if running.parents.keys().any(|parent| self.change_of(*parent).is_some()) {
            Some("replicas had to move".to_owned())
        } else if let Some(node) = replicas.find(|node| !staying.contains(node)) {
            Some(format!("node {node} leaves, or no longer votes"))
        } else {
            self.other_bulk_work()
        };
        if let Some(reason) = reason {
            self.abort(&reason);
        }
    }

    /// Returns the mode switch or restore that is in progress. Both rely on the groups to stay.
    pub(super) fn other_bulk_work(&self) -> Option<String> {
        let switching = self.namespaces.iter().find(|(_, entry)| entry.active_switch().is_some());
        let switching = switching.map(|(name, _)| format!("namespace {name} switches its mode"));
        let restored = self.restores.unfinished.keys().next();
        switching.or_else(|| {
            restored.map(|name| format!("the restore of namespace {name} is unfinished"))
        })
    }
}

/// Returns the group that owned a slot when a cluster was founded with so many groups.
pub fn founding_group(groups: u64, slot: Slot) -> GroupId {
    GroupId(((u64::from(slot.get()) + 1) * groups - 1) / u64::from(Slot::COUNT) + 1)
}

#[cfg(test)]
mod tests;
