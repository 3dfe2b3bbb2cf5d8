//! A memtable: the newest changes of a group's rows, in memory.
//!
//! Why a hash table beside an ordered map: each applied command reads and changes single rows. A
//! hash table finds a row, or that there is none, with two or three accesses to uncached memory,
//! and an ordered map of many rows needs dozens. So the order of the keys is separate, and changes
//! only with a new key. Rows keep their numbers, so that an ordered pass hashes no key.
//!
//! Promises: a removed row stays as `None`, because it hides that of older layers. The hash table's
//! order is never visible.

use std::collections::{BTreeMap, btree_map};
use std::ops::Bound;

use ahash::RandomState;
use bytes::{Bytes, BytesMut};
use indexmap::IndexMap;
use indexmap::map::raw_entry_v1::{RawEntryApiV1, RawEntryMut};

use crate::changed_row::Layered;
use crate::limits::{
    MEMTABLE_BLOCK_BYTES, MEMTABLE_PACKED_BYTES_MAX, MEMTABLE_ROOM_ROWS_MAX, MEMTABLE_ROW_OVERHEAD,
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

/// The changed rows of a group since the previous memtable was frozen.
#[derive(Debug, Default)]
pub(super) struct Memtable {
    rows: Rows,
    /// The keys of `rows`, with their numbers.
    keys: BTreeMap<OrderedKey, usize>,
    bytes: usize,
    /// The free part of the block that [`pack`] fills.
    block: BytesMut,
}

impl Memtable {
    /// Creates an empty memtable with room for about this many rows, but at most
    /// [`MEMTABLE_ROOM_ROWS_MAX`].
    pub(super) fn for_rows(rows: usize) -> Self {
        let rows =
            Rows::with_capacity_and_hasher(rows.min(MEMTABLE_ROOM_ROWS_MAX), RandomState::new());
        Self { rows, ..Self::default() }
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

    /// Returns the changed row of a key; `Some(None)` if the row was removed.
    pub(super) fn get(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        self.rows.get(key)
    }

    /// Changes a row; `None` removes it.
    pub(super) fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        let value_len = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
        self.bytes += value_len(&value);
        match self.rows.raw_entry_mut_v1().from_key(&key) {
            RawEntryMut::Occupied(mut row) => self.bytes -= value_len(&row.insert(value)),
            RawEntryMut::Vacant(row) => {
                self.bytes += key.len() + MEMTABLE_ROW_OVERHEAD;
                let key = pack(&mut self.block, key);
                let value = value.map(|value| pack(&mut self.block, value));
                self.keys.insert(OrderedKey::of(&key), row.index());
                row.insert(key, value);
            }
        }
    }

    /// Returns the rows of a window, in the order of their keys. The window must not be empty.
    pub(super) fn range(&self, window: &Window) -> MemtableRange<'_> {
        let to = window.to.as_ref().map(OrderedKey::of).map_or(Bound::Unbounded, Bound::Excluded);
        let keys = self.keys.range((Bound::Included(OrderedKey::of(&window.from)), to));
        MemtableRange { rows: &self.rows, keys }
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

/// The rows of a part of a memtable, in the order of their keys.
#[derive(Debug)]
pub(super) struct MemtableRange<'a> {
    rows: &'a Rows,
    keys: btree_map::Range<'a, OrderedKey, usize>,
}

impl MemtableRange<'_> {
    fn row(&self, number: usize) -> Layered {
        let (key, value) = self.rows.get_index(number).expect("no row leaves a memtable");
        (key.clone(), value.clone())
    }
}

impl Iterator for MemtableRange<'_> {
    type Item = Layered;

    fn next(&mut self) -> Option<Layered> {
        self.keys.next().map(|(_, number)| self.row(*number))
    }
}

impl DoubleEndedIterator for MemtableRange<'_> {
    fn next_back(&mut self) -> Option<Layered> {
        self.keys.next_back().map(|(_, number)| self.row(*number))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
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
            room in 0..100usize,
            bounds: (u8, Option<u8>),
        ) {
            let mut table = Memtable::for_rows(room);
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
                prop_assert!(table.range(&window).rev().eq(expected.into_iter().rev()));
            }
        }
    }
}
