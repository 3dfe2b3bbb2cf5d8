//! Finds the watches that a change concerns.
//!
//! Why it exists: ten thousand idle watches must not make a change more expensive. Watches are
//! indexed by the namespace and the common prefix of all their keys; a key is looked up once for
//! each length of these prefixes. Promises: every watch whose range has the key is found; others
//! may be found too, and filter the change themselves. Pure, except for the notifications.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use tetrarch_model::{GroupId, NamespaceId, split_data_key};
use tetrarch_storage::state::Change;

use super::change_notifier::{ChangeNotifier, EntryRange};
use crate::causal_cut::is_txn_control_record;

/// The watches by namespace and prefix.
#[derive(Debug)]
pub struct WatchIndex<T = Arc<ChangeNotifier>> {
    namespaces: BTreeMap<NamespaceId, Prefixes<T>>,
}

impl<T> Default for WatchIndex<T> {
    fn default() -> Self {
        Self { namespaces: BTreeMap::new() }
    }
}

#[derive(Debug)]
struct Prefixes<T> {
    /// The number of prefixes of each length.
    lengths: BTreeMap<usize, usize>,
    watches: BTreeMap<Bytes, BTreeMap<u64, T>>,
}

impl<T> WatchIndex<T> {
    /// Adds a watch.
    pub fn add(&mut self, namespace: NamespaceId, prefix: &Bytes, id: u64, notifier: T) {
        let none = || Prefixes { lengths: BTreeMap::new(), watches: BTreeMap::new() };
        let prefixes = self.namespaces.entry(namespace).or_insert_with(none);
        if !prefixes.watches.contains_key(prefix) {
            *prefixes.lengths.entry(prefix.len()).or_default() += 1;
        }
        prefixes.watches.entry(prefix.clone()).or_default().insert(id, notifier);
    }

    /// Removes a watch.
    pub fn remove(&mut self, namespace: NamespaceId, prefix: &Bytes, id: u64) {
        let Some(prefixes) = self.namespaces.get_mut(&namespace) else { return };
        let Some(watches) = prefixes.watches.get_mut(prefix) else { return };
        watches.remove(&id);
        if !watches.is_empty() {
            return;
        }
        prefixes.watches.remove(prefix);
        if let Some(count) = prefixes.lengths.get_mut(&prefix.len()) {
            *count -= 1;
            if *count == 0 {
                prefixes.lengths.remove(&prefix.len());
            }
        }
        if prefixes.watches.is_empty() {
            self.namespaces.remove(&namespace);
        }
    }

    /// Returns the number of watches with exactly this prefix.
    pub(super) fn count(&self, namespace: NamespaceId, prefix: &Bytes) -> usize {
        let watches = self.namespaces.get(&namespace).and_then(|all| all.watches.get(prefix));
        watches.map_or(0, BTreeMap::len)
    }

    /// Returns whether there are no watches.
    pub(super) fn is_empty(&self) -> bool {
        self.namespaces.is_empty()
    }

    /// Calls `visit` once for each watch that these changes may concern, with the first and the last number of those
    /// changes. A change is a namespace, a key and a number.
    pub fn find<'a>(
        &self,
        changes: impl Iterator<Item = (NamespaceId, &'a [u8], u64)>,
        visit: impl Fn(&T, EntryRange),
    ) {
        let mut hit: BTreeMap<(NamespaceId, &[u8]), EntryRange> = BTreeMap::new();
        for (namespace, key, number) in changes {
            let Some(prefixes) = self.namespaces.get(&namespace) else { continue };
            for length in prefixes.lengths.keys() {
                let Some(prefix) = key.get(..*length) else { break };
                if prefixes.watches.contains_key(prefix) {
                    let entries = EntryRange { first: number, last: number };
                    hit.entry((namespace, prefix)).or_insert(entries).last = number;
                }
            }
        }
        for ((namespace, prefix), entries) in hit {
            let watches = self.namespaces.get(&namespace).and_then(|p| p.watches.get(prefix));
            for notifier in watches.into_iter().flat_map(BTreeMap::values) {
                visit(notifier, entries);
            }
        }
    }

    /// Returns all watches.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.namespaces
            .values()
            .flat_map(|prefixes| prefixes.watches.values())
            .flat_map(BTreeMap::values)
    }
}

/// Returns the id under which the index has the readers of a namespace's marks. Real ids count up from 1.
const fn control_records_of(namespace: NamespaceId) -> NamespaceId {
    NamespaceId(!namespace.0)
}

impl WatchIndex {
    /// Has a watch notified of the control records of a namespace's transactions too.
    pub(super) fn add_for_marks(
        &mut self,
        namespace: NamespaceId,
        id: u64,
        notifier: Arc<ChangeNotifier>,
    ) {
        self.add(control_records_of(namespace), &Bytes::new(), id, notifier);
    }

    /// Ends that.
    pub(super) fn remove_for_marks(&mut self, namespace: NamespaceId, id: u64) {
        self.remove(control_records_of(namespace), &Bytes::new(), id);
    }

    /// Notifies the watches that these changes of a group may concern, each once.
    pub(super) fn notify(&self, group: GroupId, changes: &[Change]) {
        let changes = changes.iter().filter_map(|change| {
            let (namespace, key) = split_data_key(&change.key)?;
            match change.is_control_record() {
                true => is_txn_control_record(change).then_some((
                    control_records_of(namespace),
                    key,
                    change.index,
                )),
                false => Some((namespace, key, change.index)),
            }
        });
        self.find(changes, |notifier, entries| notifier.notify(group, entries));
    }

    /// Notifies all watches.
    pub(super) fn notify_all(&self, group: GroupId, entries: EntryRange) {
        self.all().for_each(|notifier| notifier.notify(group, entries));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use tetrarch_model::data_key;

    fn change(namespace: u64, key: &[u8], index: u64) -> Change {
        let key = data_key(NamespaceId(namespace), key);
        Change { index, seq: 0, key, before: None, after: None, change_kind: 0 }
    }

    fn text() -> impl Strategy<Value = Vec<u8>> {
        proptest::collection::vec(prop_oneof![Just(b'a'), Just(b'b')], 0..4)
    }

    proptest! {
        #[test]
        fn only_watches_with_a_matching_prefix_are_notified(
            watches in proptest::collection::vec((1u64..3, text()), 0..12),
            gone in proptest::collection::vec(any::<bool>(), 12),
            namespace in 1u64..3, key in text(),
        ) {
            let mut index = WatchIndex::default();
            let notifiers: Vec<Arc<ChangeNotifier>> =
                watches.iter().map(|_| Arc::default()).collect();
            for (id, ((ns, prefix), notifier)) in (0u64..).zip(watches.iter().zip(&notifiers)) {
                index.add(NamespaceId(*ns), &prefix.clone().into(), id, Arc::clone(notifier));
            }
            for (id, ((ns, prefix), gone)) in (0u64..).zip(watches.iter().zip(&gone)) {
                if *gone {
                    index.remove(NamespaceId(*ns), &prefix.clone().into(), id);
                }
            }
            index.notify(GroupId(1), &[change(namespace, &key, 7)]);
            for ((watch, notifier), gone) in watches.iter().zip(&notifiers).zip(gone) {
                let wanted = !gone && watch.0 == namespace && key.starts_with(&watch.1);
                prop_assert_eq!(!notifier.is_empty(), wanted);
            }
            for (id, (ns, prefix)) in (0u64..).zip(watches) {
                index.remove(NamespaceId(ns), &prefix.into(), id);
            }
            prop_assert!(index.is_empty());
        }
    }
}
