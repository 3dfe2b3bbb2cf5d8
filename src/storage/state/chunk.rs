//! A part of a history in memory: the changes of some complete entries.
//!
//! Short keys and values are copied into blocks. Their own buffers are then freed while the processor's cache still
//! has them, and a change needs no allocation. Long ones are shared with the memtable.
//!
//! Promises: no reader keeps a block in memory, since a [`Change`] has copies of its short parts.

use std::sync::OnceLock;

use bytes::Bytes;

use super::history::{Change, ReplacedBytes, add_replaced, partition_of};
use super::history_format::Position;
use super::times::{TimeOf, times_of};
use crate::checkpoint::Times;
use crate::limits::{HISTORY_BLOCK_BYTES, HISTORY_CHANGE_OVERHEAD, HISTORY_COPIED_BYTES_MAX};
use crate::window::Window;
use tetrarch_runtime::CONTROL_KIND_MIN;

/// Short keys and values, at most [`HISTORY_BLOCK_BYTES`] of them.
pub(super) type Block = Vec<u8>;

/// Changes of complete entries, in order.
#[derive(Debug, Default)]
pub(super) struct Chunk {
    records: Vec<Record>,
    blocks: Vec<Block>,
    long: Vec<Bytes>,
    /// The bytes of keys and values.
    pub(super) row_bytes: usize,
    /// The bytes of the old values that an earlier change has too.
    pub(super) shared_bytes: usize,
    /// Numbers of the changes but the control records, sorted by key, then by age; computed at the first use.
    by_key: OnceLock<Vec<u32>>,
    /// Computed at the first use as well.
    replaced: OnceLock<ReplacedBytes>,
    times: OnceLock<Times>,
}

#[derive(Debug)]
struct Record {
    index: u64,
    seq: u32,
    change_kind: u8,
    key: Part,
    before: Option<Part>,
    after: Option<Part>,
}

/// Where a chunk has a key or a value.
#[derive(Clone, Copy, Debug)]
enum Part {
    Short { block: u32, start: u16, end: u16 },
    Long(u32),
}

impl Chunk {
    /// Creates a chunk with space for so many changes.
    pub(super) fn for_changes(changes: usize) -> Self {
        Self { records: Vec::with_capacity(changes), ..Self::default() }
    }

    /// Returns the number of changes.
    pub(super) const fn len(&self) -> usize {
        self.records.len()
    }

    /// Returns about the memory that the chunk takes.
    pub(super) const fn bytes(&self) -> usize {
        self.row_bytes - self.shared_bytes + self.len() * HISTORY_CHANGE_OVERHEAD
    }

    /// Returns the index of the last entry.
    pub(super) fn last(&self) -> u64 {
        self.records.last().map_or(0, |record| record.index)
    }

    /// Adds a change. `spare` may return a block that is not needed any more.
    pub(super) fn push(&mut self, change: &Change, spare: &dyn Fn() -> Option<Block>) {
        let key = self.store(&change.key, spare);
        let before = change.before.as_ref().map(|value| self.store(value, spare));
        let after = change.after.as_ref().map(|value| self.store(value, spare));
        let Change { index, seq, change_kind, .. } = *change;
        self.records.push(Record { index, seq, change_kind, key, before, after });
        self.row_bytes += change.row_bytes();
    }

    fn store(&mut self, bytes: &Bytes, spare: &dyn Fn() -> Option<Block>) -> Part {
        let last = |count: usize| u32::try_from(count - 1).expect("a chunk ends with an entry");
        if bytes.len() > HISTORY_COPIED_BYTES_MAX {
            self.long.push(bytes.clone());
            return Part::Long(last(self.long.len()));
        }
        if self.blocks.last().is_none_or(|block| block.len() + bytes.len() > HISTORY_BLOCK_BYTES) {
            let mut block = spare().unwrap_or_else(|| Block::with_capacity(HISTORY_BLOCK_BYTES));
            block.clear();
            self.blocks.push(block);
        }
        let block = self.blocks.last_mut().expect("a block has room");
        let end = |block: &Block| u16::try_from(block.len()).expect("blocks are short");
        let start = end(block);
        block.extend_from_slice(bytes);
        Part::Short { start, end: end(block), block: last(self.blocks.len()) }
    }

    #[allow(clippy::indexing_slicing, reason = "only `store` makes parts")]
    fn slice(&self, part: Part) -> &[u8] {
        match part {
            Part::Short { block, start, end } => {
                &self.blocks[block as usize][usize::from(start)..usize::from(end)]
            }
            Part::Long(number) => &self.long[number as usize],
        }
    }

    #[allow(clippy::indexing_slicing, reason = "only `store` makes parts")]
    fn owned(&self, part: Part) -> Bytes {
        match part {
            Part::Short { .. } => Bytes::copy_from_slice(self.slice(part)),
            Part::Long(number) => self.long[number as usize].clone(),
        }
    }

    /// Frees all but the blocks.
    pub(super) fn into_blocks(self) -> Vec<Block> {
        self.blocks
    }

    /// Returns the changes after the index `after`.
    pub(super) fn since(&self, after: u64) -> impl ExactSizeIterator<Item = ChangeRef<'_>> {
        let from = self.records.partition_point(|record| record.index <= after);
        self.records.split_at(from).1.iter().map(|record| ChangeRef { chunk: self, record })
    }

    /// Returns the bytes that the changes of a sealed chunk have replaced.
    pub(super) fn replaced(&self) -> &ReplacedBytes {
        self.replaced.get_or_init(|| {
            let mut totals = ReplacedBytes::new();
            for change in self.since(0) {
                add_replaced(&mut totals, change.partition(), change.replaced_bytes());
            }
            totals
        })
    }

    /// Returns the times of the changes of a sealed chunk.
    pub(super) fn times(&self, time_of: TimeOf) -> &Times {
        self.times.get_or_init(|| times_of(self.since(0), time_of))
    }

    fn change(&self, number: u32) -> Option<ChangeRef<'_>> {
        self.records.get(number as usize).map(|record| ChangeRef { chunk: self, record })
    }

    fn by_key(&self) -> &[u32] {
        self.by_key.get_or_init(|| {
            let count = u32::try_from(self.len()).unwrap_or(u32::MAX);
            let mut numbers: Vec<u32> = (0..count).collect();
            numbers
                .retain(|number| !self.change(*number).is_some_and(ChangeRef::is_control_record));
            // The sort is stable, so changes of one key stay in order.
            numbers.sort_by_key(|number| self.change(*number).map(ChangeRef::key));
            numbers
        })
    }

    /// Returns the part of [`Self::by_key`] that is in a window.
    fn numbers_within(&self, window: &Window) -> &[u32] {
        let numbers = self.by_key();
        let below = |bound: &[u8]| {
            let is_below = |number: &u32| self.change(*number).is_some_and(|it| it.key() < bound);
            numbers.partition_point(is_below)
        };
        let end = window.to.as_ref().map_or(numbers.len(), |to| below(to));
        numbers.get(below(&window.from)..end).unwrap_or_default()
    }

    /// Returns the changes of a window but the control records, by ascending key and then from the oldest on.
    pub(super) fn within<'a>(
        &'a self,
        window: &Window,
    ) -> impl Iterator<Item = ChangeRef<'a>> + use<'a> {
        self.numbers_within(window).iter().filter_map(|number| self.change(*number))
    }

    /// Returns for each key of a window, in its direction, the first change after an index. Binary searches skip the
    /// other changes of a key.
    pub(super) fn first_of_each_key<'a>(
        &'a self,
        after: u64,
        window: &Window,
    ) -> impl Iterator<Item = ChangeRef<'a>> + use<'a> {
        let (mut rest, reverse) = (self.numbers_within(window), window.reverse);
        let earlier_changes = self.len() - self.since(after).len();
        let keys = std::iter::from_fn(move || self.take_next_key(&mut rest, reverse));
        keys.filter_map(move |of_key| {
            let first = of_key.partition_point(|number| (*number as usize) < earlier_changes);
            self.change(*of_key.get(first)?)
        })
    }

    /// Removes the changes of the first key, or of the last one, from numbers that are sorted by key, and returns them.
    fn take_next_key<'a>(&self, numbers: &mut &'a [u32], reverse: bool) -> Option<&'a [u32]> {
        let key_of = |number: &u32| self.change(*number).map(ChangeRef::key);
        if reverse {
            let key = key_of(numbers.last()?);
            let start = numbers.partition_point(|number| key_of(number) != key);
            numbers.split_off(start..)
        } else {
            let key = key_of(numbers.first()?);
            let end = numbers.partition_point(|number| key_of(number) == key);
            numbers.split_off(..end)
        }
    }
}

/// A [`Change`] in its chunk.
#[derive(Clone, Copy, Debug)]
pub(super) struct ChangeRef<'a> {
    chunk: &'a Chunk,
    record: &'a Record,
}

impl<'a> ChangeRef<'a> {
    pub(super) const fn index(self) -> u64 {
        self.record.index
    }

    pub(super) const fn position(self) -> Position {
        (self.record.index, self.record.seq)
    }

    pub(super) const fn change_kind(self) -> u8 {
        self.record.change_kind
    }

    pub(super) const fn is_control_record(self) -> bool {
        self.record.change_kind >= CONTROL_KIND_MIN
    }

    pub(super) fn key(self) -> &'a [u8] {
        self.chunk.slice(self.record.key)
    }

    pub(super) fn before(self) -> Option<&'a [u8]> {
        self.record.before.map(|part| self.chunk.slice(part))
    }

    pub(super) fn after(self) -> Option<&'a [u8]> {
        self.record.after.map(|part| self.chunk.slice(part))
    }

    /// Returns the partition of the key.
    pub(super) fn partition(self) -> &'a [u8] {
        partition_of(self.key())
    }

    /// Returns the bytes of the row that the change has replaced or removed.
    pub(super) fn replaced_bytes(self) -> u64 {
        self.before()
            .filter(|_| !self.is_control_record())
            .map_or(0, |before| (self.key().len() + before.len()) as u64)
    }

    /// Returns the time that the change itself carries.
    pub(super) fn time(self, time_of: TimeOf) -> Option<u64> {
        time_of(self.change_kind(), self.key(), self.before(), self.after())
    }

    /// Returns the time of a control record that the change's entry has for its partition.
    pub(super) fn recorded_time(self, time_of: TimeOf) -> Option<u64> {
        let chunk = self.chunk;
        let end = chunk.records.partition_point(|record| record.index <= self.index());
        let earlier = chunk.records.split_at(end).0.iter().rev();
        earlier
            .map(|record| Self { chunk, record })
            .take_while(|it| it.index() == self.index() && it.is_control_record())
            .filter(|mark| mark.partition() == self.partition())
            .find_map(|mark| mark.time(time_of))
    }

    pub(super) fn owned_after(self) -> Option<Bytes> {
        self.record.after.map(|part| self.chunk.owned(part))
    }

    pub(super) fn owned_before(self) -> Option<Bytes> {
        self.record.before.map(|part| self.chunk.owned(part))
    }

    pub(super) fn to_change(self) -> Change {
        let Record { index, seq, change_kind, key, .. } = *self.record;
        let (key, after) = (self.chunk.owned(key), self.owned_after());
        Change { index, seq, key, before: self.owned_before(), after, change_kind }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_key_has_one_first_change() {
        let mut chunk = Chunk::default();
        for (index, key) in (1..).zip(*b"abcbbdaadb") {
            let key = Bytes::from(vec![key]);
            let change = Change { index, seq: 0, key, before: None, after: None, change_kind: 0 };
            chunk.push(&change, &|| None);
        }
        let first = |after: u64, from: &'static str, reverse: bool| -> Vec<u64> {
            let window = Window { from: from.into(), to: None, reverse };
            chunk.first_of_each_key(after, &window).map(ChangeRef::index).collect()
        };
        assert_eq!(first(0, "", false), [1, 2, 3, 6]);
        assert_eq!(first(4, "", false), [7, 5, 6]);
        assert_eq!(first(4, "b", true), [6, 5]);
    }
}
