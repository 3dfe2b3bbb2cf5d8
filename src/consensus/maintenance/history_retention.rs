//! Tells the state how long the history of each namespace is kept, and counts that history for quotas.

use std::collections::{BTreeMap, BTreeSet};

use tetrarch_model::{GroupId, NamespaceId, rows};
use tetrarch_placement::Catalog;
use tetrarch_placement::limits::HISTORY_KEPT_MIN_MS;
use tetrarch_storage::state::{Retention, State};

/// The times of the histories in one catalog.
#[derive(Debug)]
pub(super) struct NamespaceRetention {
    /// The epoch of that catalog.
    pub(super) epoch: u64,
    history_ms: BTreeMap<NamespaceId, u64>,
    /// This namespace and those above it are newer than the catalog.
    next_namespace: NamespaceId,
    /// All times for which a history is promised or kept.
    pub(super) times_ms: BTreeSet<u64>,
}

impl NamespaceRetention {
    pub(super) fn of(catalog: &Catalog) -> Self {
        let history_ms: BTreeMap<_, _> =
            catalog.entries().map(|entry| (entry.id, entry.history_ms)).collect();
        let times_ms = history_ms.values().copied().chain([0, HISTORY_KEPT_MIN_MS]).collect();
        Self { epoch: catalog.epoch, history_ms, next_namespace: catalog.next_namespace, times_ms }
    }
}

impl Retention for NamespaceRetention {
    fn promised_ms(&self, partition: &[u8]) -> Option<u64> {
        let (namespace, _) =
            rows::split_data_key(partition).or_else(|| rows::split_lock_key(partition))?;
        // A deleted namespace is promised nothing.
        let deleted = (namespace < self.next_namespace).then_some(0);
        self.history_ms.get(&namespace).copied().or(deleted)
    }

    fn least_ms(&self) -> u64 {
        HISTORY_KEPT_MIN_MS
    }
}

/// Returns the bytes of replaced and deleted values that the promised history of each namespace has in a
/// group; nothing until an upgrade is finalized, since the history is not on the disk before.
pub(super) fn history_bytes(state: &State, group: GroupId) -> Vec<(NamespaceId, u64)> {
    if !state.has_increments() {
        return Vec::new();
    }
    let replaced = state.replaced_bytes(group.0).into_iter();
    replaced
        .filter_map(|(partition, bytes)| Some((rows::split_data_key(&partition)?.0, bytes)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_storage::limits::HISTORY_PARTITION_BYTES;

    #[test]
    fn partition_has_the_time_of_its_namespace() {
        let retention = NamespaceRetention {
            epoch: 1,
            history_ms: BTreeMap::from([(NamespaceId(2), 7)]),
            next_namespace: NamespaceId(3),
            times_ms: BTreeSet::new(),
        };
        for key in [rows::data_key, rows::lock_key] {
            let promised = |id| {
                retention.promised_ms(&key(NamespaceId(id), b"key")[..HISTORY_PARTITION_BYTES])
            };
            assert_eq!([1, 2, 3].map(promised), [Some(0), Some(7), None]);
        }
    }
}
