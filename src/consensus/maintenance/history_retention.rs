//! Tells the state how long the history of each namespace is kept and served, and counts that history for quotas.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use tetrarch_model::lease_log::LEASE_LOG;
use tetrarch_model::{GroupId, NamespaceId, rows};
use tetrarch_placement::Catalog;
use tetrarch_placement::limits::{HISTORY_KEPT_MIN_MS, LEASE_LOG_KEPT_MS_MAX};
use tetrarch_runtime::CollectBTree;
use tetrarch_storage::limits::{HISTORY_CURSOR_GRACE_MS, HISTORY_HOLD_AFTER_MS};
use tetrarch_storage::state::{Retention, ServedHistory, State};

/// The times of the histories in the newest catalog.
#[derive(Debug)]
pub(crate) struct NamespaceRetention {
    catalog: watch::Receiver<Option<Arc<Catalog>>>,
    /// The epoch of the catalog that was read last, and its times.
    known: Mutex<(u64, BTreeMap<NamespaceId, NamespaceHistory>)>,
}

/// What a namespace serves, and the start index in each group.
type NamespaceHistory = (ServedHistory, BTreeMap<GroupId, u64>);

impl NamespaceRetention {
    pub(crate) fn new(catalog: watch::Receiver<Option<Arc<Catalog>>>) -> Self {
        Self { catalog, known: Mutex::default() }
    }

    /// Returns `None` for a namespace that is newer than the catalog. A deleted one has no history.
    fn of(&self, namespace: NamespaceId, group: Option<GroupId>) -> Option<ServedHistory> {
        let (catalog, mut known) = (self.catalog.borrow().clone()?, self.known.lock());
        if known.0 < catalog.epoch {
            let times = catalog.entries().map(|entry| {
                let was_off = entry.recorded_since > 0 && entry.history_ms > 0;
                let start_ms = if was_off {
                    catalog.history_start_ms(entry.id).unwrap_or(u64::MAX)
                } else {
                    0
                };
                let served = ServedHistory {
                    age_ms: entry.history_ms,
                    start_ms,
                    start_index: 0,
                    recorded_since: (entry.history_ms > 0).then_some(entry.recorded_since),
                };
                (entry.id, (served, catalog.erased_indexes(entry.id)))
            });
            let lease_log = ServedHistory { age_ms: lease_log_ms(&catalog), ..Default::default() };
            let all = times.chain([(LEASE_LOG, (lease_log, BTreeMap::new()))]);
            *known = (catalog.epoch, all.collect_btree());
        }
        let Some((served, erased)) = known.1.get(&namespace) else {
            return (namespace < catalog.next_namespace).then(ServedHistory::default);
        };
        let start_index = group.and_then(|group| erased.get(&group).copied()).unwrap_or(0);
        Some(ServedHistory { start_index, ..*served })
    }
}

impl Retention for NamespaceRetention {
    fn promised_ms(&self, partition: &[u8]) -> Option<u64> {
        let (namespace, _) =
            rows::split_data_key(partition).or_else(|| rows::split_lock_key(partition))?;
        Some(self.of(namespace, None)?.age_ms)
    }

    fn least_ms(&self) -> u64 {
        HISTORY_KEPT_MIN_MS
    }

    fn served(&self, group: u64, partition: &[u8]) -> Option<ServedHistory> {
        self.of(rows::split_data_key(partition)?.0, Some(GroupId(group)))
    }
}

/// Returns how long the lease log is kept: a backup that can follow the changes of a namespace needs it too.
fn lease_log_ms(catalog: &Catalog) -> u64 {
    let longest_ms = u64::try_from(catalog.longest_history().as_millis()).unwrap_or(u64::MAX);
    longest_ms.min(LEASE_LOG_KEPT_MS_MAX)
}

/// Returns all times for which a history is promised, kept or served, and that from which on it is held.
pub(super) fn times_ms(catalog: &Catalog) -> BTreeSet<u64> {
    let all = catalog.entries().map(|entry| entry.history_ms).chain([
        0,
        HISTORY_KEPT_MIN_MS,
        lease_log_ms(catalog),
    ]);
    all.flat_map(|ms| [ms, ms + HISTORY_CURSOR_GRACE_MS])
        .chain([HISTORY_HOLD_AFTER_MS])
        .collect_btree()
}

/// The bytes of replaced and deleted rows in the promised history of a group, by namespace.
#[derive(Debug, Default)]
pub(super) struct HistoryBytes {
    pub(super) of_keys: BTreeMap<NamespaceId, u64>,
    pub(super) of_locks: BTreeMap<NamespaceId, u64>,
}

/// Returns the bytes of the history of a group.
pub(super) fn history_bytes(state: &State, group: GroupId) -> HistoryBytes {
    let mut history = HistoryBytes::default();
    for (partition, bytes) in state.replaced_bytes(group.0) {
        if let Some((namespace, _)) = rows::split_data_key(&partition) {
            history.of_keys.insert(namespace, bytes);
        } else if let Some((namespace, _)) = rows::split_lock_key(&partition) {
            history.of_locks.insert(namespace, bytes);
        }
    }
    history
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_placement::NamespaceEntry;
    use tetrarch_storage::limits::HISTORY_PARTITION_BYTES;

    #[test]
    fn partition_has_the_time_of_its_namespace() {
        let mut catalog = Catalog::default();
        let entry =
            NamespaceEntry { id: NamespaceId(2), history_ms: 7, ..NamespaceEntry::default_at(1) };
        catalog.namespaces.insert("a".to_owned(), entry);
        (catalog.epoch, catalog.next_namespace) = (1, NamespaceId(3));
        let retention = NamespaceRetention::new(watch::channel(Some(Arc::new(catalog))).1);
        for key in [rows::data_key, rows::lock_key] {
            let promised = |id| {
                retention.promised_ms(&key(NamespaceId(id), b"key")[..HISTORY_PARTITION_BYTES])
            };
            assert_eq!([1, 2, 3].map(promised), [Some(0), Some(7), None]);
        }
    }
}
