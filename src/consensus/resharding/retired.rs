//! Limits the disk space of *retired parents*: groups that a split or merge has replaced, and that stay only to serve
//! the history from before it.
//!
//! Namespaces keep their history for different times. The leader of a retired parent *purges* it: it removes the rows
//! of each namespace whose time has passed, unless a long scan still has its view there. A node that has no space for a
//! parent, or cannot read it, reports it as *unwanted*. The leader of the system group then decides whether all nodes
//! drop it early.
//!
//! Promises: rows are removed only after all replicas of the parent know that it was replaced, so that no data
//! directory has a catalog in which a parent without its rows serves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::limits::{CALL_MAX, DRIVER_REST, DROP_BYTES_MIN, DROP_SCARCE_FOR, PURGE_GAIN_MIN};
use super::messages::step;
use crate::membership::node_report::prepared_replica;
use crate::raft::groups::Groups;
use crate::raft::rebuild;
use crate::raft::state_machine::StoredRows;
use crate::reads::history_holds::GroupHold;
use tetrarch_model::reshard::{Reshard, ReshardReply};
use tetrarch_model::{GroupId, NamespaceId, NodeId, View, rows};
use tetrarch_placement::limits::{HISTORY_KEPT_MIN_MS, SHORT_HISTORY_MS_MAX};
use tetrarch_placement::{Catalog, ClusterFacts, Lineage};
use tetrarch_runtime::{CollectBTree, Instant};
use tetrarch_storage::budget::DiskPressure;

/// What a node knows of the retired parents. Every node keeps it, so that it outlasts a change of a leader.
#[derive(Debug, Default)]
pub(super) struct Retired {
    /// When this node first saw each committed operation.
    first_seen: BTreeMap<u64, Instant>,
    /// Since when its disk has been scarce with the present groups.
    scarce_since: Option<Instant>,
    /// Until when long scans hold a view in each parent.
    held_until: BTreeMap<GroupId, Instant>,
}

/// Keeps retired parents for as long as the holds of scans on them last.
pub(crate) fn keep_parents(groups: &Groups, holds: &[GroupHold]) {
    let now = groups.env().clock.now();
    let mut known = groups.reshard_tasks.retired.lock();
    for (parent, hold) in holds {
        let until = now + hold.duration();
        let latest = known.held_until.entry(*parent).or_insert(until);
        *latest = until.max(*latest);
    }
}

/// Returns whether a long scan holds a view in a parent.
pub(super) fn is_held(groups: &Groups, parent: GroupId) -> bool {
    let until = groups.reshard_tasks.retired.lock().held_until.get(&parent).copied();
    until.is_some_and(|until| until > groups.env().clock.now())
}

/// Notes the operations of a catalog, and the pressure of the disk.
pub(super) fn observe(groups: &Groups, catalog: &Catalog) {
    groups.state().set_copying(catalog.resharding.operation.is_some());
    let now = groups.env().clock.now();
    let mut known = groups.reshard_tasks.retired.lock();
    let mut first_seen = BTreeMap::new();
    for past in &catalog.resharding.lineage {
        let seen = known.first_seen.get(&past.id).copied().unwrap_or(now);
        first_seen.insert(past.id, seen);
    }
    let has_same_groups = first_seen == known.first_seen && catalog.resharding.operation.is_none();
    let lacks_space =
        groups.disk_pressure() >= DiskPressure::Scarce || groups.lacks_space_for_copy();
    let is_scarce = has_same_groups && lacks_space;
    let scarce_since = is_scarce.then_some(known.scarce_since.unwrap_or(now));
    (known.first_seen, known.scarce_since) = (first_seen, scarce_since);
    known.held_until.retain(|_, until| *until > now);
}

/// Returns for how long an operation has been committed, at least.
pub(super) fn age(groups: &Groups, past: &Lineage) -> Duration {
    let seen = groups.reshard_tasks.retired.lock().first_seen.get(&past.id).copied();
    seen.map_or(Duration::ZERO, |seen| groups.env().clock.now().since(seen))
}

/// Returns a parent that this node cannot keep: one whose only copy is damaged, or the oldest one if the disk stays
/// scarce.
pub(crate) fn unwanted_parent(groups: &Groups) -> Option<GroupId> {
    let catalog = groups.catalog().borrow().clone()?;
    let parents = catalog.resharding.lineage.iter().flat_map(|past| past.parents.keys().copied());
    let own: Vec<GroupId> =
        parents.filter(|id| catalog.assigns_replica(*id, groups.node())).collect();
    let lost = own.iter().copied().find(|id| is_lost(groups, &catalog, *id));
    lost.or_else(|| oldest_if_scarce(groups, &own))
}

/// Returns whether the replica here is damaged, and no other one can replace it.
fn is_lost(groups: &Groups, catalog: &Catalog, parent: GroupId) -> bool {
    rebuild::is_needed(groups, parent) && !rebuild::is_possible(catalog, parent, groups.node())
}

/// Returns the first of these parents if the disk has long been scarce, and they are large enough to matter.
fn oldest_if_scarce(groups: &Groups, parents: &[GroupId]) -> Option<GroupId> {
    let scarce_since = groups.reshard_tasks.retired.lock().scarce_since?;
    let state = groups.state();
    let mut bytes = 0;
    for parent in parents {
        let row_bytes = state.group_bytes(parent.0);
        let (_, history_bytes) = state.disk_bytes(parent.0);
        bytes += row_bytes + history_bytes;
    }
    let is_due = groups.env().clock.now().since(scarce_since) >= DROP_SCARCE_FOR;
    if is_due && bytes >= DROP_BYTES_MIN { parents.first().copied() } else { None }
}

/// Returns whether a node cannot keep a parent of an operation, and all nodes should therefore drop it. A long history
/// is not given up for the disks of a minority.
pub(super) fn is_unwanted(catalog: &Catalog, facts: &ClusterFacts, past: &Lineage) -> bool {
    past.parents.iter().any(|(id, (entry, _))| {
        let is_only_copy = entry.replicas.len() == 1;
        facts.unwanted_parents.contains(id) && (is_only_copy || !keeps_history(catalog, facts))
    })
}

/// Returns whether the history is long, and every group has a quorum without the scarce disks.
fn keeps_history(catalog: &Catalog, facts: &ClusterFacts) -> bool {
    catalog.longest_history() > Duration::from_millis(SHORT_HISTORY_MS_MAX)
        && !catalog.groups.values().any(|entry| quorum_needs_space(&entry.replicas, facts))
}

/// Returns whether a group has a scarce disk, and no quorum without such disks.
fn quorum_needs_space(replicas: &[NodeId], facts: &ClusterFacts) -> bool {
    let is_scarce = |node: &NodeId| facts.scarce_disks.contains(node);
    let healthy = replicas.iter().filter(|node| !is_scarce(node) && !facts.is_gone(**node)).count();
    healthy * 2 <= replicas.len() && replicas.iter().any(is_scarce)
}

/// Purges the parents that this node leads, for ever.
pub(super) async fn purge_parents(groups: &Arc<Groups>) {
    loop {
        tokio::time::sleep(DRIVER_REST).await;
        let catalog = groups.catalog().borrow().clone();
        let Some(catalog) = catalog else { continue };
        for past in &catalog.resharding.lineage {
            for (parent, (entry, _)) in &past.parents {
                let unneeded = unneeded(groups, &catalog, *parent, age(groups, past));
                if !unneeded.is_empty()
                    && all_know(groups, &catalog, *parent, &entry.replicas).await
                    && let Err(reason) = purge(groups, *parent, unneeded).await
                {
                    tracing::debug!(reason, "cannot purge a retired group, retrying");
                }
            }
        }
    }
}

/// Returns the namespaces of which a parent that is led here has rows that no history needs.
fn unneeded(
    groups: &Groups,
    catalog: &Catalog,
    parent: GroupId,
    age: Duration,
) -> Vec<NamespaceId> {
    let leads = groups.group(parent).is_some_and(|group| group.is_leader());
    if !leads || is_held(groups, parent) || age + PURGE_GAIN_MIN >= catalog.longest_history() {
        return Vec::new();
    }
    let kept_ms: BTreeMap<_, _> = catalog
        .entries()
        .map(|entry| (entry.id, entry.history_ms.max(HISTORY_KEPT_MIN_MS)))
        .collect_btree();
    let (from, to) = rows::kind_rows(rows::FIGURES);
    // Rows that cannot be read stay until the parent is dropped.
    let usage = StoredRows { state: groups.state(), group: parent }.scan(&from, &to, usize::MAX);
    let stored = usage.iter().flatten().filter_map(|(key, _)| rows::split_usage_key(key));
    stored.filter(|id| kept_ms.get(id).is_none_or(|ms| age >= Duration::from_millis(*ms))).collect()
}

/// Returns whether the other replicas of a parent have a catalog that is at least as new as this one.
async fn all_know(groups: &Groups, catalog: &Catalog, parent: GroupId, nodes: &[NodeId]) -> bool {
    let others = nodes.iter().filter(|node| **node != groups.node());
    let asked = others.map(|node| prepared_replica(groups, *node, parent, catalog.epoch));
    join_all(asked).await.iter().all(Option::is_some)
}

async fn purge(
    groups: &Arc<Groups>,
    parent: GroupId,
    namespaces: Vec<NamespaceId>,
) -> Result<(), String> {
    for namespace in namespaces {
        // Each command removes a limited number of rows.
        loop {
            let deadline = groups.env().clock.now() + CALL_MAX;
            let (_, reply) = step(groups, parent, Reshard::Purge(namespace), deadline).await?;
            if reply != ReshardReply::HasRows {
                break;
            }
        }
        tracing::info!(group = %parent, %namespace, "removed the rows of a retired group that no history needs");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_needs_space_only_if_it_depends_on_a_scarce_disk() {
        let needs = |scarce: &[u64], gone: &[u64]| {
            let scarce_disks = scarce.iter().copied().map(NodeId).collect();
            let mut facts = ClusterFacts { scarce_disks, ..ClusterFacts::default() };
            for node in gone {
                facts.nodes.entry(NodeId(*node)).or_default().silent_ms = u64::MAX;
            }
            quorum_needs_space(&[1, 2, 3].map(NodeId), &facts)
        };
        assert!(needs(&[1, 2], &[]) && needs(&[1], &[2]));
        assert!(!needs(&[1], &[]) && !needs(&[4], &[1, 2]));
    }
}
