//! Limits what retired parents keep: their leaders remove the namespaces whose history has passed, and a node asks
//! the driver to drop those that it has no space for, or cannot read.
//!
//! Promises: rows are removed only after all replicas of the parent know of the commit, so that no data directory
//! has a catalog in which a parent without its rows serves.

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
use tetrarch_model::reshard::{Reshard, ReshardReply};
use tetrarch_model::{GroupId, NamespaceId, NodeId, View, rows};
use tetrarch_placement::limits::{HISTORY_KEPT_MIN_MS, SHORT_HISTORY_MS_MAX};
use tetrarch_placement::{Catalog, ClusterFacts, Feature, Lineage};
use tetrarch_runtime::{CollectBTree, Instant};
use tetrarch_storage::budget::DiskPressure;

/// What a node knows of the retired parents. Every node keeps it, so that it outlasts a change of a leader.
#[derive(Debug, Default)]
pub(super) struct Retired {
    /// When this node first saw each committed operation.
    first_seen: BTreeMap<u64, Instant>,
    /// Since when its disk has been scarce with the present groups.
    scarce_since: Option<Instant>,
}

/// Notes the operations of a catalog, and the pressure of the disk.
pub(super) fn observe(groups: &Groups, catalog: &Catalog) {
    groups.state().set_copying(catalog.resharding.operation.is_some());
    let (now, mut known) = (groups.env().clock.now(), groups.reshard_tasks.retired.lock());
    let seen = |past: &Lineage| (past.id, known.first_seen.get(&past.id).copied().unwrap_or(now));
    let first_seen: BTreeMap<_, _> = catalog.resharding.lineage.iter().map(seen).collect_btree();
    let is_scarce = first_seen == known.first_seen
        && catalog.resharding.operation.is_none()
        && groups.disk_pressure() >= DiskPressure::Scarce;
    *known =
        Retired { first_seen, scarce_since: is_scarce.then(|| known.scarce_since.unwrap_or(now)) };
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
    let mut own = parents.filter(|id| catalog.assigns_replica(*id, groups.node()));
    let is_lost = |id: &GroupId| {
        rebuild::is_needed(groups, *id) && !rebuild::is_possible(&catalog, *id, groups.node())
    };
    own.clone().find(is_lost).or_else(|| {
        let (since, state) = (groups.reshard_tasks.retired.lock().scarce_since?, groups.state());
        let bytes: u64 =
            own.clone().map(|id| state.group_bytes(id.0) + state.disk_bytes(id.0).1).sum();
        let is_due = groups.env().clock.now().since(since) >= DROP_SCARCE_FOR;
        own.next().filter(|_| is_due && bytes >= DROP_BYTES_MIN)
    })
}

/// Returns whether a node cannot keep a parent of an operation, and all nodes should therefore drop it. A long history
/// is not given up for the disks of a minority.
pub(super) fn is_unwanted(catalog: &Catalog, facts: &ClusterFacts, past: &Lineage) -> bool {
    let may_stay = || {
        catalog.longest_history() > Duration::from_millis(SHORT_HISTORY_MS_MAX)
            && !catalog.groups.values().any(|entry| quorum_needs_space(&entry.replicas, facts))
    };
    past.parents.iter().any(|(id, (entry, _))| {
        facts.unwanted_parents.contains(id) && (entry.replicas.len() == 1 || !may_stay())
    })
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
        let Some(catalog) = catalog.filter(|it| it.allows(Feature::RetiredPurge)) else { continue };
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
    if !leads || age + PURGE_GAIN_MIN >= catalog.longest_history() {
        return Vec::new();
    }
    let kept_ms: BTreeMap<_, _> =
        catalog.entries().map(|it| (it.id, it.history_ms.max(HISTORY_KEPT_MIN_MS))).collect_btree();
    let (from, to) = rows::kind_rows(rows::FIGURES);
    // Rows that cannot be read stay until the parent is dropped.
    let usage = StoredRows { state: groups.state(), group: parent }.scan(&from, &to, usize::MAX);
    let stored = usage.iter().flatten().filter_map(|(key, _)| rows::split_usage_key(key));
    stored.filter(|id| kept_ms.get(id).is_none_or(|ms| age >= Duration::from_millis(*ms))).collect()
}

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
    let deadline = || groups.env().clock.now() + CALL_MAX;
    for namespace in namespaces {
        while step(groups, parent, Reshard::Purge(namespace), deadline()).await?.1
            == ReshardReply::HasRows
        {}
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
