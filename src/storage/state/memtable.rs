//! A memtable: the newest changes of a group's rows, in memory.
//!
//! Why a hash table beside an order of the keys: each applied command reads and changes single rows. A
//! hash table finds a row, or that there is none, with two or three accesses to uncached memory,
//! and an ordered map of many rows needs dozens. So the order of the keys is separate, and changes
//! only with a new key. Rows keep their numbers, so that an ordered pass hashes no key.
//!
//! Many kinds of rows are never scanned, and one sort at the flush costs less time and memory than an insert for each
//! key. So the keys with the same first byte are sorted only when a pass first reaches them. Later keys go into a tree.
//!
//! Promises: a removed row stays as `None`, because it hides that of older layers. The hash table's
//! order is never visible. A pass does not change [`Memtable::bytes`].

use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;
use std::sync::OnceLock;

use bytes::Bytes;

use super::packed_rows::{PackedRows, Put, RowNumber};
use crate::blocking::off_worker;
use crate::changed_row::Layered;
use crate::limits::{
    LONG_KEY_BYTES, MEMTABLE_PACKED_BYTES_MAX, MEMTABLE_TREE_OVERHEAD, WORKER_SORT_ROWS_MAX,
};
use crate::window::{Window, long_key_head};

/// A key with its first bytes as numbers, so that most comparisons read no other memory.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct OrderedKey {
    head: [u64; 4],
    key: Bytes,
}

impl OrderedKey {
    fn of(key: &Bytes) -> Self {
        Self { head: long_key_head(key), key: key.clone() }
    }
}

/// The rows whose keys have the same first byte.
#[derive(Debug, Default)]
struct Section {
    /// The rows that were added before the first pass.
    unsorted: Vec<RowNumber>,
    /// The same rows in the order of their keys, from the first pass on.
    sorted: OnceLock<Vec<RowNumber>>,
    /// The rows that were added since.
    later: BTreeMap<OrderedKey, RowNumber>,
}

impl Section {
    /// Returns `sorted`. The first call sorts, and calls of other threads wait for it.
    fn sorted(&self, rows: &PackedRows) -> &[RowNumber] {
        let get_or_sort = || self.sorted.get_or_init(|| self.sort(rows));
        let is_slow = self.sorted.get().is_none() && self.unsorted.len() > WORKER_SORT_ROWS_MAX;
        if is_slow { off_worker(get_or_sort) } else { get_or_sort() }
    }

    fn sort(&self, rows: &PackedRows) -> Vec<RowNumber> {
        let with_head = |number: &RowNumber| (long_key_head(rows.key(*number)), *number);
        let mut heads: Vec<_> = self.unsorted.iter().map(with_head).collect();
        heads.sort_unstable_by(|(head, number), (other_head, other)| {
            head.cmp(other_head).then_with(|| rows.key(*number).cmp(rows.key(*other)))
        });
        heads.iter().map(|(_, number)| *number).collect()
    }
}

/// The changed rows of a group since the previous memtable was frozen.
#[derive(Debug, Default)]
pub(super) struct Memtable {
    rows: PackedRows,
    /// The order of `rows`, by the first byte of their keys.
    sections: BTreeMap<Option<u8>, Section>,
    /// The memory of the trees in `sections`.
    tree_bytes: usize,
    row_bytes: usize,
    /// The bytes of the keys of removed rows.
    tombstone_bytes: usize,
    /// See [`Memtable::long_key_bytes`].
    long_key_bytes: usize,
}

impl Memtable {
    /// Returns the number of rows, including removed ones.
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns about the memory that the table takes.
    pub(super) fn bytes(&self) -> usize {
        self.rows.bytes() + self.tree_bytes
    }

    /// Returns the bytes of keys and values.
    pub(super) const fn row_bytes(&self) -> usize {
        self.row_bytes
    }

    /// Returns the bytes of the keys of removed rows.
    pub(super) const fn tombstone_bytes(&self) -> usize {
        self.tombstone_bytes
    }

    /// Returns the bytes of the keys that are so long that the block index of a file may repeat most of them.
    pub(super) const fn long_key_bytes(&self) -> usize {
        self.long_key_bytes
    }

    /// Returns the changed row of a key; `Some(None)` if the row was removed.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.rows.get(key)
    }

    /// Returns the keys of the removed rows.
    pub(super) fn removed_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.rows.removed_keys()
    }

    /// Records that the changes which wrote the present values leave the memory.
    pub(super) const fn end_sharing(&mut self) {
        self.rows.next_generation();
    }

    /// Returns whether a key has this very buffer as its value, and got it after the last [`Self::end_sharing`].
    pub(super) fn shares(&self, key: &[u8], value: &Bytes) -> bool {
        self.rows.has_recent_buffer(key, value)
    }

    /// Changes a row; `None` removes it.
    pub(super) fn put(&mut self, key: &Bytes, value: Option<Bytes>) {
        match &value {
            Some(value) => self.row_bytes += value.len(),
            None => self.tombstone_bytes += key.len(),
        }
        match self.rows.put(key, value) {
            Put::Replaced(Some(value_bytes)) => self.row_bytes -= value_bytes,
            Put::Replaced(None) => self.tombstone_bytes -= key.len(),
            Put::Added(number) => self.add_key(key, number),
        }
    }

    fn add_key(&mut self, key: &Bytes, number: RowNumber) {
        self.row_bytes += key.len();
        if key.len() >= LONG_KEY_BYTES {
            self.long_key_bytes += key.len();
        }
        let section = self.sections.entry(key.first().copied()).or_default();
        if section.sorted.get().is_some() {
            section.later.insert(OrderedKey::of(key), number);
            self.tree_bytes += MEMTABLE_TREE_OVERHEAD + key.len().min(MEMTABLE_PACKED_BYTES_MAX);
        } else {
            section.unsorted.push(number);
        }
    }

    /// Returns the rows of a window, in its direction. The window must not be empty.
    pub(super) fn range(&self, window: &Window) -> MemtableRange<'_> {
        let end = match window.to.as_deref() {
            None => Bound::Unbounded,
            Some(&[byte]) => Bound::Excluded(Some(byte)),
            Some(to) => Bound::Included(to.first().copied()),
        };
        MemtableRange {
            rows: &self.rows,
            window: window.clone(),
            sections: self.sections.range((Bound::Included(window.from.first().copied()), end)),
            sorted: std::slice::Iter::default(),
            later: btree_map::Range::default(),
            heads: (None, None),
        }
    }
}

/// The rows of a window of a memtable, in the window's direction.
#[derive(Debug)]
pub(super) struct MemtableRange<'a> {
    rows: &'a PackedRows,
    window: Window,
    /// The sections that the pass has not reached.
    sections: btree_map::Range<'a, Option<u8>, Section>,
    /// The rest of the two parts of the present section.
    sorted: std::slice::Iter<'a, RowNumber>,
    later: btree_map::Range<'a, OrderedKey, RowNumber>,
    /// The next row of each part, which was taken from it.
    heads: (Option<RowNumber>, Option<RowNumber>),
}

impl<'a> MemtableRange<'a> {
    fn enter(&mut self, section: &'a Section) {
        let (Window { from, to, .. }, rows) = (&self.window, self.rows);
        let sorted = section.sorted(rows);
        let below = |bound: &Bytes| sorted.partition_point(|number| rows.key(*number) < &bound[..]);
        let within = below(from)..to.as_ref().map_or(sorted.len(), below);
        self.sorted = sorted.get(within).unwrap_or_default().iter();
        let end = to.as_ref().map(OrderedKey::of).map_or(Bound::Unbounded, Bound::Excluded);
        self.later = section.later.range((Bound::Included(OrderedKey::of(from)), end));
    }

    fn next_in_section(&mut self) -> Option<RowNumber> {
        let ((sorted, later), reverse) = (&mut self.heads, self.window.reverse);
        *sorted = sorted.or_else(|| step(&mut self.sorted, reverse).copied());
        *later = later.or_else(|| step(&mut self.later, reverse).map(|(_, number)| *number));
        let is_sorted_first = match (*sorted, *later) {
            (Some(one), Some(other)) => (self.rows.key(one) < self.rows.key(other)) != reverse,
            (one, _) => one.is_some(),
        };
        if is_sorted_first { sorted.take() } else { later.take() }
    }
}

impl Iterator for MemtableRange<'_> {
    type Item = Layered;

    fn next(&mut self) -> Option<Layered> {
        loop {
            if let Some(number) = self.next_in_section() {
                return Some(self.rows.row(number));
            }
            let (_, section) = step(&mut self.sections, self.window.reverse)?;
            self.enter(section);
        }
    }
}

fn step<I: DoubleEndedIterator>(items: &mut I, reverse: bool) -> Option<I::Item> {
    if reverse { items.next_back() } else { items.next() }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    fn short_key() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(0..4u8, 0..4).prop_map(Bytes::from)
    }

    #[test]
    fn section_is_sorted_only_by_a_pass() {
        let mut table = Memtable::default();
        for byte in 0..3_u8 {
            table.put(&vec![byte].into(), None);
        }
        let window = Window { from: vec![1].into(), to: Some(vec![2].into()), reverse: false };
        assert_eq!(table.range(&window).count(), 1);
        let is_sorted = |byte: u8| table.sections[&Some(byte)].sorted.get().is_some();
        assert_eq!([0, 1, 2].map(is_sorted), [false, true, false]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    #[allow(clippy::disallowed_methods, reason = "the test needs tasks on the only worker")]
    async fn only_worker_runs_other_tasks_during_a_long_sort() {
        let mut table = Memtable::default();
        for number in 0..=WORKER_SORT_ROWS_MAX {
            table.put(&number.to_be_bytes().to_vec().into(), None);
        }
        let table = Arc::new(table);
        // The sort of another thread lasts until a task of the worker gives it a result.
        let ((began, has_begun), (result, has_result)) = (mpsc::channel(), mpsc::channel());
        let shared = Arc::clone(&table);
        let sorter = std::thread::spawn(move || {
            shared.sections[&Some(0)].sorted.get_or_init(|| {
                began.send(()).unwrap();
                has_result.recv_timeout(Duration::from_secs(60)).unwrap()
            });
        });
        has_begun.recv().unwrap();
        let scan = tokio::spawn(async move {
            tokio::spawn(async move { result.send(vec![0]).unwrap() });
            table.range(&Window::all()).count()
        });
        assert_eq!(scan.await.unwrap(), 1);
        sorter.join().unwrap();
    }

    proptest! {
        #[test]
        fn passes_between_puts_see_all_keys(
            steps in proptest::collection::vec((short_key(), short_key(), 0..8u8), 0..80),
        ) {
            let (mut table, mut keys) = (Memtable::default(), std::collections::BTreeSet::new());
            for (key, to, choice) in steps {
                let window = Window { from: key.clone(), to: Some(to), reverse: choice == 0 };
                if choice > 1 || window.is_empty() {
                    table.put(&key, None);
                    keys.insert(key);
                    continue;
                }
                let mut found: Vec<Bytes> = table.range(&window).map(|(key, _)| key).collect();
                if window.reverse {
                    found.reverse();
                }
                prop_assert!(found.iter().eq(keys.iter().filter(|key| window.contains(key))));
            }
        }

        #[test]
        fn heads_keep_the_order_of_keys(
            prefix in proptest::collection::vec(0..2u8, 0..36),
            ends in proptest::array::uniform2(proptest::collection::vec(0..2u8, 0..4)),
        ) {
            let [one, other] = ends.map(|end| Bytes::from([&prefix[..], &end].concat()));
            prop_assert_eq!(OrderedKey::of(&one).cmp(&OrderedKey::of(&other)), one.cmp(&other));
            let mut table = Memtable::default();
            table.put(&one, None);
            table.put(&other, None);
            prop_assert!(table.range(&Window::all()).is_sorted());
        }

        #[test]
        fn rows_bytes_and_order_are_those_of_an_ordered_map(
            puts in proptest::collection::vec((any::<u8>(), proptest::option::of(0..500usize)), 0..500),
            bounds: (u8, Option<u8>),
        ) {
            let mut table = Memtable::default();
            let mut expected = BTreeMap::new();
            for (key, value) in puts {
                let (key, value) = (Bytes::from(vec![key]), value.map(|len| vec![key; len].into()));
                table.put(&key, value.clone());
                expected.insert(key, value);
            }
            let content = |(key, value): (&Bytes, &Option<Bytes>)| {
                key.len() + value.as_ref().map_or(0, Bytes::len)
            };
            prop_assert_eq!(table.len(), expected.len());
            prop_assert_eq!(table.row_bytes(), expected.iter().map(content).sum::<usize>());
            let removed = expected.iter().filter(|(_, value)| value.is_none()).count();
            prop_assert_eq!((table.tombstone_bytes(), table.removed_keys().count()), (removed, removed));
            prop_assert!(table.bytes() >= table.row_bytes());
            prop_assert!((0..=u8::MAX).all(|key| table.get(&[key]).as_ref() == expected.get(&[key][..])));
            let (from, to) = (Bytes::from(vec![bounds.0]), bounds.1.map(|to| vec![to].into()));
            let window = Window { from, to, reverse: false };
            if !window.is_empty() {
                expected.retain(|key, _| window.contains(key));
                let expected: Vec<Layered> = expected.into_iter().collect();
                prop_assert!(table.range(&window).eq(expected.iter().cloned()));
                let window = Window { reverse: true, ..window };
                prop_assert!(table.range(&window).eq(expected.into_iter().rev()));
            }
        }
    }
}
