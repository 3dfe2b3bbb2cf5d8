//! The rows of namespaces with the layout `etcd` or `kubernetes` in a recovery.
//!
//! Promises: every partition goes on above all revisions that clients can have seen, and is compacted there. So a
//! client that continues a watch is told to read the keys again.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::legacy;
use super::numbers::{NewStart, short_number_above};
use super::plan::highest_floor;
use super::salvage::{GroupRows, invalid};
use tetrarch_model::apply::continue_deletion;
use tetrarch_model::etcd::rows::partition_of_row;
use tetrarch_model::etcd::{Partition, PartitionId, deleting_partitions};
use tetrarch_model::floor::is_short_floor;
use tetrarch_model::{Effect, NamespaceId, NamespaceUsage, rows};
use tetrarch_placement::Catalog;
use tetrarch_runtime::CollectBTree;
use tetrarch_storage::StorageError;

/// Completes the large deletions of a group. After a jump, the keys that they have removed could not be read.
pub(super) fn finish_deletions(group: GroupRows<'_>) -> Result<(), StorageError> {
    let running = deleting_partitions(&group).map_err(invalid)?;
    running.into_iter().try_for_each(|id| finish_deletion(group, id))
}

/// Completes the large deletion of a partition, if one runs.
pub(super) fn finish_deletion(group: GroupRows<'_>, id: PartitionId) -> Result<(), StorageError> {
    while Partition::read(&group, id, 0).map_err(invalid)?.is_deleting {
        for Effect { key, value, .. } in continue_deletion(&group, id).map_err(invalid)? {
            group.put(&key, value)?;
        }
    }
    Ok(())
}

/// Returns the new floors of the namespaces that can have short ones.
pub(super) fn short_floors(
    old: &Catalog,
    counters: &BTreeMap<NamespaceId, u64>,
    wall_ms: u64,
) -> BTreeMap<NamespaceId, u64> {
    let is_safe = legacy::allows_short_floors(old);
    let entries = old.entries().filter(|entry| is_safe && entry.layout.is_unpartitioned_etcd());
    let floors = entries.filter_map(|entry| {
        let known = old.floor_of(entry.id).max(counters.get(&entry.id).copied().unwrap_or(0));
        Some((entry.id, short_number_above(known, wall_ms)?))
    });
    floors.collect_btree()
}

/// Returns the changes with which the partitions of a group jump to new revisions.
pub(super) fn jumps(
    group: GroupRows<'_>,
    start: NewStart,
    catalog: &Catalog,
) -> Result<Vec<Effect>, StorageError> {
    let (mut effects, mut highest) = (Vec::new(), BTreeMap::<NamespaceId, u64>::new());
    let all = Bytes::from_static(&[rows::ETCD_PARTITION])
        ..Bytes::from_static(&[rows::ETCD_PARTITION + 1]);
    group.for_each(&all, &mut |row_key, row| {
        let Some(id) = partition_of_row(&row_key) else { return Ok(()) };
        let state = Partition::of_row(Some(&row), 0).map_err(invalid)?;
        let state = state.jumped_to(match catalog.floor_of(id.namespace) {
            floor if is_short_floor(floor) => floor.max(state.revision + 1),
            _ => start.counter(state.revision, highest_floor(catalog)),
        });
        let counter = highest.entry(id.namespace).or_default();
        *counter = state.revision.max(*counter);
        effects.push(Effect::plain(id.state_key(), Some(state.encode())));
        Ok(())
    })?;
    for (namespace, counter) in highest {
        let key = rows::usage_key(namespace);
        let usage = group.decoded(&key, NamespaceUsage::decode)?.unwrap_or_default();
        effects.push(Effect::plain(key, Some(NamespaceUsage { counter, ..usage }.encode())));
    }
    Ok(effects)
}
