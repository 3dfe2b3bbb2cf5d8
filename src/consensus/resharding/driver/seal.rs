//! Stops the writes of the groups that a resharding replaces (the parents), and verifies their copy in the new groups
//! (the children).
//!
//! A parent is first *drained*: its open transactions across groups end. Then it is *sealed*: it accepts no writes
//! after that log entry, and its *copier*, the task that copies its rows to the children, sends the last changed rows.
//! Requests wait meanwhile, so each step has a time limit.
//!
//! Promises: a split or merge (an *operation*) gets the log indexes that it needs to commit only if the children have,
//! for each namespace, as many keys and bytes as the parents had at their seals, and the same highest revision.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;

use super::Driver;
use crate::resharding::copier::{CopyOrder, CopyReport};
use crate::resharding::limits::{DRAIN_MAX, IMPORT_MAX, RETRY_FIRST, SEALED_MAX, STEP_ROUND_TRIPS};
use crate::resharding::messages::{self, step};
use tetrarch_model::reshard::{GroupUsage, Reshard, ReshardReply};
use tetrarch_model::{GroupId, NamespaceId, NodeId};
use tetrarch_placement::{Catalog, Operation};
use tetrarch_runtime::Instant;

/// The parents of an operation, sealed and completely copied.
pub(super) struct SealedParents {
    /// When the seals were proposed.
    pub(super) began: Instant,
    /// In the order of the operation's parents.
    parents: Vec<SealedParent>,
}

struct SealedParent {
    seal_index: u64,
    report: CopyReport,
}

/// The log index and the usage of a child after an import, the command that carries copied rows.
struct ChildState<'a> {
    index: u64,
    usage: &'a GroupUsage,
}

impl Driver {
    /// Drains and seals all parents, and waits for the ends of their copiers.
    pub(super) async fn seal_parents(
        &self,
        operation: &Operation,
    ) -> Result<SealedParents, String> {
        self.probe_children(operation).await?;

        let deadline = self.now() + self.groups.time_limit(DRAIN_MAX, STEP_ROUND_TRIPS);
        let drains =
            operation.parents.keys().map(|parent| self.drain(operation, *parent, deadline));
        try_join_all(drains).await?;

        let began = self.now();
        let limit = self.groups.time_limit(SEALED_MAX, STEP_ROUND_TRIPS);
        let seals = operation
            .parents
            .iter()
            .map(|(parent, copier)| self.seal(operation, *parent, *copier, began + limit));
        match tokio::time::timeout(limit, try_join_all(seals)).await {
            Ok(parents) => Ok(SealedParents { began, parents: parents? }),
            Err(_elapsed) => Err("the last rows were not copied in time".to_owned()),
        }
    }

    /// Commits an entry in each child. This finds one without a leader before requests wait for it, and wakes those
    /// that have stopped their heartbeats while idle.
    async fn probe_children(&self, operation: &Operation) -> Result<(), String> {
        let deadline = self.now() + IMPORT_MAX;
        let children = operation.children.keys();
        let probes = children.map(|child| step(&self.groups, *child, Reshard::Probe, deadline));
        try_join_all(probes).await?;
        Ok(())
    }

    /// Waits until a parent has no open transactions.
    async fn drain(
        &self,
        operation: &Operation,
        parent: GroupId,
        deadline: Instant,
    ) -> Result<(), String> {
        loop {
            let drain = Reshard::Drain { operation: operation.id };
            let (_, reply) = step(&self.groups, parent, drain, deadline).await?;
            if reply != ReshardReply::HasIntents {
                return Ok(());
            }
            if self.now() + RETRY_FIRST * 2 >= deadline {
                return Err(format!("the transactions of group {parent} did not end in time"));
            }
            tokio::time::sleep(RETRY_FIRST).await;
        }
    }

    /// Seals a parent, and waits for the report of its copier.
    async fn seal(
        &self,
        operation: &Operation,
        parent: GroupId,
        copier: NodeId,
        deadline: Instant,
    ) -> Result<SealedParent, String> {
        let seal = Reshard::Seal { operation: operation.id, base: operation.base };
        let (_, reply) = step(&self.groups, parent, seal, deadline).await?;
        let ReshardReply::Sealed(seal_index) = reply else {
            return Err(format!("group {parent} cannot be sealed"));
        };
        let order = CopyOrder { operation: operation.id, parent, seal: Some(seal_index) };
        loop {
            let status = messages::copy(&self.groups, copier, order).await?;
            match status.end {
                Some(Ok(report)) => return Ok(SealedParent { seal_index, report }),
                Some(Err(reason)) => {
                    return Err(format!("the copy of group {parent} has failed: {reason}"));
                }
                None => tokio::time::sleep(RETRY_FIRST).await,
            }
        }
    }
}

impl SealedParents {
    /// Compares the children with their parents. Returns the indexes for the commit: that of each parent's seal, and
    /// that of each child's last import.
    pub(super) fn verify(
        &self,
        catalog: &Catalog,
        operation: &Operation,
    ) -> Result<BTreeMap<GroupId, u64>, String> {
        assert_eq!(
            self.parents.len(),
            operation.parents.len(),
            "an operation is committed only when all its parents are sealed and copied"
        );
        let children = self.final_children();
        for entry in catalog.entries() {
            let id = entry.id;
            let old = totals(id, self.parents.iter().map(|parent| &parent.report.usage));
            let new = totals(id, children.values().map(|child| child.usage));
            if old != new {
                return Err(format!(
                    "keys, bytes and revision of namespace {id} are {old:?} before, and {new:?} after"
                ));
            }
        }
        let mut indexes = BTreeMap::new();
        for (id, parent) in operation.parents.keys().zip(&self.parents) {
            indexes.insert(*id, parent.seal_index);
        }
        for (id, child) in children {
            indexes.insert(id, child.index);
        }
        Ok(indexes)
    }

    /// Returns the final state of each child. Several copiers report the child of a merge: the highest index counts.
    fn final_children(&self) -> BTreeMap<GroupId, ChildState<'_>> {
        let mut children: BTreeMap<GroupId, ChildState<'_>> = BTreeMap::new();
        for parent in &self.parents {
            for (id, (index, usage)) in &parent.report.children {
                if children.get(id).is_none_or(|known| *index > known.index) {
                    children.insert(*id, ChildState { index: *index, usage });
                }
            }
        }
        children
    }
}

/// Returns the keys, the bytes and the highest revision of a namespace in some groups.
fn totals<'a>(namespace: NamespaceId, groups: impl Iterator<Item = &'a GroupUsage>) -> [u64; 3] {
    let mut keys = 0;
    let mut bytes = 0;
    let mut revision = 0;
    for usage in groups.filter_map(|group| group.get(&namespace)) {
        keys += usage.keys;
        bytes += usage.bytes;
        revision = usage.counter.max(revision);
    }
    [keys, bytes, revision]
}
