//! A memtable: the newest changes of a group's rows, in memory.
//!
//! Why a hash table beside an ordered map: each applied command reads and changes single rows. A
//! hash table finds a row, or that there is none, with two or three accesses to uncached memory,
//! and an ordered map of many rows needs dozens. So the order of the keys is separate, and changes
//! only with a new key. Rows keep their numbers, so that an ordered pass hashes no key.
//!
//! Many kinds of rows are never scanned, and one sort at the flush costs less than an insert for each
//! key. So the keys with the same first byte are sorted only when a pass first reaches them.
//!
//! Promises: a removed row stays as `None`, because it hides that of older layers. The hash table's
//! order is never visible.

use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;
use std::sync::OnceLock;

use ahash::RandomState;
use bytes::{Bytes, BytesMut};
use indexmap::IndexMap;
use indexmap::map::raw_entry_v1::{RawEntryApiV1, RawEntryMut};

use crate::changed_row::Layered;
use crate::limits::{
    LONG_KEY_BYTES, MEMTABLE_BLOCK_BYTES, MEMTABLE_CAPACITY_ROWS_MAX, MEMTABLE_PACKED_BYTES_MAX,
    MEMTABLE_ROW_OVERHEAD, MEMTABLE_UNSORTED_ROWS_MAX,
};
use crate::window::{Window, long_key_head};

type Rows = IndexMap<Bytes, Option<Bytes>, RandomState>;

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

/// The keys with the same first byte.
#[derive(Debug, Default)]
struct Section {
    /// The numbers of the rows that were added before `sorted` was set.
    unsorted: Vec<usize>,
    /// All keys, with the numbers of their rows.
    sorted: OnceLock<BTreeMap<OrderedKey, usize>>,
}

impl Section {
    fn add(&mut self, rows: &Rows, number: usize) {
        if let Some(sorted) = self.sorted.get_mut() {
            sorted.insert(OrderedKey::of(row_at(rows, number).0), number);
            return;
        }
        self.unsorted.push(number);
        if self.unsorted.len() >= MEMTABLE_UNSORTED_ROWS_MAX {
            self.sort(rows);
        }
    }

    fn sort(&self, rows: &Rows) -> &BTreeMap<OrderedKey, usize> {
        let entry = |number: usize| (OrderedKey::of(row_at(rows, number).0), number);
        self.sorted.get_or_init(|| self.unsorted.iter().copied().map(entry).collect())
    }
}

fn row_at(rows: &Rows, number: usize) -> (&Bytes, &Option<Bytes>) {
    rows.get_index(number).expect("no row leaves a memtable")
}

/// The changed rows of a group since the previous memtable was frozen.
#[derive(Debug, Default)]
pub(super) struct Memtable {
    rows: Rows,
    /// The keys of `rows`, by their first byte.
    sections: BTreeMap<Option<u8>, Section>,
    expected_rows: usize,
    bytes: usize,
    /// The bytes of the keys of removed rows.
    tombstone_bytes: usize,
    /// See [`Memtable::long_key_bytes`].
    long_key_bytes: usize,
    /// The free part of the block that [`pack`] fills.
    block: BytesMut,
}

impl Memtable {
    /// Creates an empty memtable with space for about this many rows, but at most
    /// [`MEMTABLE_CAPACITY_ROWS_MAX`]. If it fills that space, it grows for the others in one step.
    pub(super) fn for_rows(expected_rows: usize) -> Self {
        let free_space = expected_rows.min(MEMTABLE_CAPACITY_ROWS_MAX);
        let rows = Rows::with_capacity_and_hasher(free_space, RandomState::new());
        Self { rows, expected_rows, ..Self::default() }
    }

    /// Returns the number of rows, including removed ones.
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns the bytes of keys and values, with the overhead of each row.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the bytes of keys and values.
    pub(super) fn row_bytes(&self) -> usize {
        self.bytes - self.len() * MEMTABLE_ROW_OVERHEAD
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
    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        self.rows.get(key)
    }

    /// Returns the keys of the removed rows.
    pub(super) fn removed_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.rows.iter().filter(|(_, value)| value.is_none()).map(|(key, _)| key)
    }

    /// Changes a row; `None` removes it.
    pub(super) fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        let value_len = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        let tombstone_len = |value: &Option<Bytes>| if value.is_none() { key.len() } else { 0 };
        self.bytes += value_len(&value);
        self.tombstone_bytes += tombstone_len(&value);
        match self.rows.raw_entry_mut_v1().from_key(&key) {
            RawEntryMut::Occupied(mut row) => {
                let replaced = row.insert(value);
                self.bytes -= value_len(&replaced);
                self.tombstone_bytes -= tombstone_len(&replaced);
            }
            RawEntryMut::Vacant(row) => {
                self.bytes += key.len() + MEMTABLE_ROW_OVERHEAD;
                if key.len() >= LONG_KEY_BYTES {
                    self.long_key_bytes += key.len();
                }
                let key = pack(&mut self.block, key);
                let value = value.map(|value| pack(&mut self.block, value));
                let (section, number) = (key.first().copied(), row.index());
                row.insert(key, value);
                self.sections.entry(section).or_default().add(&self.rows, number);
                if self.rows.len() == MEMTABLE_CAPACITY_ROWS_MAX {
                    self.rows
                        .reserve(self.expected_rows.saturating_sub(MEMTABLE_CAPACITY_ROWS_MAX));
                }
            }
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
            keys: btree_map::Range::default(),
        }
    }
}

/// Copies a short key or value of a new row into a block that many rows share. To free a block costs the flusher
/// much less than to free each row.
fn pack(block: &mut BytesMut, bytes: Bytes) -> Bytes {
    if bytes.len() > MEMTABLE_PACKED_BYTES_MAX {
        return bytes;
    }
    if block.capacity() < bytes.len() {
        *block = BytesMut::with_capacity(MEMTABLE_BLOCK_BYTES);
    }
    block.extend_from_slice(&bytes);
    block.split().freeze()
}

/// The rows of a window of a memtable, in the window's direction.
#[derive(Debug)]
pub(super) struct MemtableRange<'a> {
    rows: &'a Rows,
    window: Window,
    /// The sections that the pass has not reached.
    sections: btree_map::Range<'a, Option<u8>, Section>,
    /// The rest of the present section.
    keys: btree_map::Range<'a, OrderedKey, usize>,
}

impl Iterator for MemtableRange<'_> {
    type Item = Layered;

    fn next(&mut self) -> Option<Layered> {
        let Window { from, to, reverse } = &self.window;
        loop {
            if let Some((_, number)) = step(&mut self.keys, *reverse) {
                let (key, value) = row_at(self.rows, *number);
                return Some((key.clone(), value.clone()));
            }
            let (_, section) = step(&mut self.sections, *reverse)?;
            let end = to.as_ref().map(OrderedKey::of).map_or(Bound::Unbounded, Bound::Excluded);
            self.keys = section.sort(self.rows).range((Bound::Included(OrderedKey::of(from)), end));
        }
    }
}

fn step<I: DoubleEndedIterator>(items: &mut I, reverse: bool) -> Option<I::Item> {
    if reverse { items.next_back() } else { items.next() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn short_key() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(0..4u8, 0..4).prop_map(Bytes::from)
    }

    #[test]
    fn section_is_sorted_only_by_a_pass_or_at_its_limit() {
        let mut table = Memtable::default();
        let is_sorted = |table: &Memtable| {
            [0_u8, 1, 2].map(|byte| table.sections[&Some(byte)].sorted.get().is_some())
        };
        for byte in 0..3_u8 {
            table.put(vec![byte].into(), None);
        }
        let window = Window { from: vec![1].into(), to: Some(vec![2].into()), reverse: false };
        assert_eq!(table.range(&window).count(), 1);
        assert_eq!(is_sorted(&table), [false, true, false]);
        for number in 0..MEMTABLE_UNSORTED_ROWS_MAX {
            table.put(Bytes::copy_from_slice(&number.to_be_bytes()), None);
        }
        assert_eq!(is_sorted(&table), [true, true, false]);
        assert_eq!(table.range(&Window::all()).count(), table.len());
    }

    #[test]
    fn table_that_fills_its_space_grows_to_the_expected_rows() {
        let expected = 4 * MEMTABLE_CAPACITY_ROWS_MAX;
        let mut table = Memtable::for_rows(expected);
        for number in 0..MEMTABLE_CAPACITY_ROWS_MAX {
            assert!(table.rows.capacity() < expected);
            table.put(Bytes::copy_from_slice(&number.to_be_bytes()), None);
        }
        assert!(table.rows.capacity() >= expected);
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
                    table.put(key.clone(), None);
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
        }

        #[test]
        fn rows_bytes_and_order_are_those_of_an_ordered_map(
            puts in proptest::collection::vec((any::<u8>(), proptest::option::of(0..120usize)), 0..500),
            free_space in 0..100usize,
            bounds: (u8, Option<u8>),
        ) {
            let mut table = Memtable::for_rows(free_space);
            let mut expected = BTreeMap::new();
            for (key, value) in puts {
                let (key, value) = (Bytes::from(vec![key]), value.map(|len| vec![key; len].into()));
                table.put(key.clone(), value.clone());
                expected.insert(key, value);
            }
            let content = |(key, value): (&Bytes, &Option<Bytes>)| {
                key.len() + value.as_ref().map_or(0, Bytes::len)
            };
            prop_assert_eq!(table.len(), expected.len());
            prop_assert_eq!(table.row_bytes(), expected.iter().map(content).sum::<usize>());
            prop_assert_eq!(
                table.bytes() - table.row_bytes(),
                expected.len() * MEMTABLE_ROW_OVERHEAD
            );
            prop_assert!((0..=u8::MAX).all(|key| table.get(&[key]) == expected.get(&[key][..])));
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
