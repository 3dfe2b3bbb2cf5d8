//! The rows of a memtable: a hash table whose short keys and values are packed into shared blocks.
//!
//! Why it exists: most rows are short, such as idempotency records. With a buffer of its own for each key and value,
//! three quarters of a memtable would be overhead. A packed row needs no allocation, and a value is overwritten in
//! place.
//!
//! Promises: a row keeps its number, and never leaves. No reader keeps a block in memory, since it gets copies of
//! packed bytes. [`PackedRows::bytes`] includes the space that replaced values have left in the blocks.

use std::ops::Range;

use ahash::RandomState;
use bytes::Bytes;
use indexmap::IndexMap;
use indexmap::map::raw_entry_v1::{RawEntryApiV1, RawEntryMut};

use crate::limits::{
    MEMTABLE_BLOCK_BYTES, MEMTABLE_BUFFER_OVERHEAD, MEMTABLE_PACKED_BYTES_MAX,
    MEMTABLE_ROW_OVERHEAD,
};

/// The number of a row: rows are numbered in the order in which they were added.
pub(super) type RowNumber = u32;

/// Rows by key. The value of a removed row is `None`.
#[derive(Debug, Default)]
pub(super) struct PackedRows {
    /// The places of each key and its value. It hashes nothing itself, since only `space` has the keys.
    table: IndexMap<Place, Place, ()>,
    hasher: RandomState,
    space: Space,
}

/// What [`PackedRows::put`] has done.
#[derive(Clone, Copy, Debug)]
pub(super) enum Put {
    Added(RowNumber),
    /// The length of the previous value; `None` if the row was removed.
    Replaced(Option<usize>),
}

/// Where a key or a value is.
#[derive(Clone, Copy, Debug)]
enum Place {
    /// The offset counts through all blocks.
    Packed { offset: u32, len: u16 },
    /// The number of a [`Buffer`]. A row keeps it for all its later values.
    Buffer(u32),
    /// A removed row that has no buffer.
    Removed,
}

/// A key or value with memory of its own.
#[derive(Debug)]
struct Buffer {
    bytes: Option<Bytes>,
    /// The generation in which it was written.
    generation: u32,
}

/// The memory of all keys and values.
#[derive(Debug, Default)]
struct Space {
    blocks: Vec<Vec<u8>>,
    buffers: Vec<Buffer>,
    generation: u32,
    /// The used bytes of the blocks, and those of the buffers with their overhead.
    bytes: usize,
}

impl PackedRows {
    /// Returns the number of rows, including removed ones.
    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    /// Returns about the memory that the rows take.
    pub(super) fn bytes(&self) -> usize {
        self.space.bytes + self.len() * MEMTABLE_ROW_OVERHEAD
    }

    /// Returns the value of a key; `Some(None)` if the row was removed.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.find(key).map(|value| self.space.owned(value))
    }

    fn find(&self, key: &[u8]) -> Option<Place> {
        let is_key = |place: &Place| self.space.slice(*place) == Some(key);
        let (_, value) = self.table.raw_entry_v1().from_hash(self.hasher.hash_one(key), is_key)?;
        Some(*value)
    }

    /// Changes a row; `None` removes it.
    pub(super) fn put(&mut self, key: &Bytes, value: Option<Bytes>) -> Put {
        let (hash, space) = (self.hasher.hash_one(&key[..]), &mut self.space);
        let is_key = |place: &Place| space.slice(*place) == Some(&key[..]);
        match self.table.raw_entry_mut_v1().from_hash(hash, is_key) {
            RawEntryMut::Occupied(row) => {
                let place = row.into_mut();
                let previous_len = space.slice(*place).map(<[u8]>::len);
                *place = space.replace(*place, value);
                Put::Replaced(previous_len)
            }
            RawEntryMut::Vacant(row) => {
                let number = narrow(row.index());
                let key = space.add(key);
                let value = value.map_or(Place::Removed, |value| space.add(&value));
                row.insert_hashed_nocheck(hash, key, value);
                Put::Added(number)
            }
        }
    }

    /// Returns the key of a row.
    pub(super) fn key(&self, number: RowNumber) -> &[u8] {
        self.space.slice(self.places(number).0).expect("a row has a key")
    }

    /// Returns the key and the value of a row.
    pub(super) fn row(&self, number: RowNumber) -> (Bytes, Option<Bytes>) {
        let (key, value) = self.places(number);
        (self.space.owned(key).expect("a row has a key"), self.space.owned(value))
    }

    fn places(&self, number: RowNumber) -> (Place, Place) {
        let (key, value) = self.table.get_index(number as usize).expect("no row leaves");
        (*key, *value)
    }

    /// Returns the keys of the removed rows.
    pub(super) fn removed_keys(&self) -> impl Iterator<Item = &[u8]> {
        let removed = self.table.iter().filter(|(_, value)| self.space.slice(**value).is_none());
        removed.filter_map(|(key, _)| self.space.slice(*key))
    }

    /// Begins a new generation of values.
    pub(super) const fn next_generation(&mut self) {
        self.space.generation = self.space.generation.wrapping_add(1);
    }

    /// Returns whether a key has this very buffer as its value, and got it in the present generation.
    pub(super) fn has_recent_buffer(&self, key: &[u8], value: &Bytes) -> bool {
        let Some(Place::Buffer(number)) = self.find(key) else { return false };
        self.space.buffers.get(number as usize).is_some_and(|buffer| {
            buffer.generation == self.space.generation
                && buffer.bytes.as_ref().is_some_and(|own| own.as_ptr() == value.as_ptr())
        })
    }
}

#[allow(clippy::indexing_slicing, reason = "only `add` and `replace` make places")]
impl Space {
    fn slice(&self, place: Place) -> Option<&[u8]> {
        match place {
            Place::Packed { offset, len } => {
                let (block, range) = locate(offset, len);
                Some(&self.blocks[block][range])
            }
            Place::Buffer(number) => self.buffers[number as usize].bytes.as_deref(),
            Place::Removed => None,
        }
    }

    fn owned(&self, place: Place) -> Option<Bytes> {
        match place {
            Place::Buffer(number) => self.buffers[number as usize].bytes.clone(),
            Place::Packed { .. } | Place::Removed => self.slice(place).map(Bytes::copy_from_slice),
        }
    }

    /// Stores the key or the value of a new row.
    fn add(&mut self, bytes: &Bytes) -> Place {
        if bytes.len() > MEMTABLE_PACKED_BYTES_MAX {
            return self.add_buffer(bytes.clone());
        }
        // No block becomes full, so that the offset of an empty value is within it too.
        if self.blocks.last().is_none_or(|last| last.len() + bytes.len() >= MEMTABLE_BLOCK_BYTES) {
            self.blocks.push(Vec::with_capacity(MEMTABLE_BLOCK_BYTES));
        }
        let last = self.blocks.len() - 1;
        let offset = narrow(last * MEMTABLE_BLOCK_BYTES + self.blocks[last].len());
        self.blocks[last].extend_from_slice(bytes);
        self.bytes += bytes.len();
        Place::Packed { offset, len: packed_len(bytes) }
    }

    fn add_buffer(&mut self, bytes: Bytes) -> Place {
        self.bytes += bytes.len() + MEMTABLE_BUFFER_OVERHEAD;
        self.buffers.push(Buffer { bytes: Some(bytes), generation: self.generation });
        Place::Buffer(narrow(self.buffers.len() - 1))
    }

    /// Stores the next value of a row. One that does not fit into the place of the last one gets a buffer, so that
    /// no sequence of writes to a row takes more and more memory.
    fn replace(&mut self, place: Place, value: Option<Bytes>) -> Place {
        match (place, value) {
            (Place::Buffer(number), bytes) => {
                let buffer = &mut self.buffers[number as usize];
                self.bytes += bytes.as_ref().map_or(0, Bytes::len);
                self.bytes -= buffer.bytes.as_ref().map_or(0, Bytes::len);
                *buffer = Buffer { bytes, generation: self.generation };
                place
            }
            (Place::Packed { offset, len }, Some(value)) if value.len() <= usize::from(len) => {
                let len = packed_len(&value);
                let (block, range) = locate(offset, len);
                self.blocks[block][range].copy_from_slice(&value);
                Place::Packed { offset, len }
            }
            (_, Some(value)) => self.add_buffer(value),
            (_, None) => Place::Removed,
        }
    }
}

/// Returns the block with packed bytes, and their range in it.
fn locate(offset: u32, len: u16) -> (usize, Range<usize>) {
    let start = offset as usize % MEMTABLE_BLOCK_BYTES;
    (offset as usize / MEMTABLE_BLOCK_BYTES, start..start + usize::from(len))
}

fn narrow(number: usize) -> u32 {
    u32::try_from(number).expect("a memtable is far below 4 GiB")
}

fn packed_len(bytes: &[u8]) -> u16 {
    u16::try_from(bytes.len()).expect("packed bytes are short")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_row_takes_little_more_than_its_bytes() {
        let mut rows = PackedRows::default();
        for number in 0..10_000_u32 {
            rows.put(&number.to_be_bytes().repeat(6).into(), Some(vec![1; 44].into()));
        }
        // An entry has a hash and two places, and the index has a number and a tag for it.
        let entry = size_of::<(u64, Place, Place)>() + size_of::<usize>() + 1;
        let taken = rows.table.capacity() * entry + rows.space.blocks.len() * MEMTABLE_BLOCK_BYTES;
        assert!(rows.space.buffers.is_empty());
        assert!(taken <= rows.bytes(), "{taken} bytes, counted as {}", rows.bytes());
        assert!(rows.bytes() < 2 * 10_000 * (24 + 44), "{}", rows.bytes());
    }

    #[test]
    fn writes_to_one_row_take_no_further_memory() {
        let (mut rows, key) = (PackedRows::default(), Bytes::from("key"));
        let mut bytes_after_round = || {
            for len in [Some(10), Some(5), Some(20), None, Some(5_000), None, Some(0)] {
                rows.put(&key, len.map(|len| vec![7; len].into()));
                assert_eq!(rows.get(&key), Some(len.map(|len| vec![7; len].into())));
            }
            rows.bytes()
        };
        assert_eq!(bytes_after_round(), bytes_after_round());
    }
}
