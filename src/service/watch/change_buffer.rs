//! Buffers the newest changes of a group without a local replica, for all watches of the node.
//!
//! Promises: the buffer has every change with an index in (floor, upto], in whole entries; it is
//! bounded by the limit of its caller and one entry. Pure.

use std::collections::VecDeque;

use bytes::Bytes;

use tetrarch_storage::state::{Change, Changes, HistoryTrimmed};

/// A ring buffer of changes.
#[derive(Debug, Default)]
pub(super) struct ChangeBuffer {
    changes: VecDeque<Change>,
    bytes: usize,
    floor: u64,
    upto: u64,
}

/// The approximate overhead of a change beside its bytes.
const OVERHEAD: usize = 128;

/// Returns the approximate memory of a change.
pub(super) fn cost(change: &Change) -> usize {
    let len = |value: &Option<Bytes>| value.as_ref().map_or(0, Bytes::len);
    change.key.len() + len(&change.before) + len(&change.after) + OVERHEAD
}

impl ChangeBuffer {
    /// Clears the buffer: no change up to this index is known.
    pub(super) fn restart(&mut self, floor: u64) {
        *self = Self { floor, upto: floor, ..Self::default() };
    }

    /// Returns whether the buffer ends before this index.
    pub(super) const fn is_behind(&self, index: u64) -> bool {
        self.upto < index
    }

    /// Returns the approximate memory of the changes.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends the changes that follow, up to an index, and drops the oldest beyond the limit.
    pub(super) fn extend(&mut self, changes: Vec<Change>, up_to: u64, bytes_max: usize) {
        for change in changes.into_iter().filter(|change| change.index > self.upto) {
            self.bytes += cost(&change);
            self.changes.push_back(change);
        }
        self.upto = self.upto.max(up_to);
        while self.bytes > bytes_max {
            let Some(oldest) = self.changes.front().map(|change| change.index) else { break };
            if self.changes.back().is_some_and(|newest| newest.index == oldest) {
                break;
            }
            while self.changes.front().is_some_and(|change| change.index == oldest) {
                self.bytes -= self.changes.pop_front().as_ref().map_or(0, cost);
            }
            self.floor = oldest;
        }
    }

    /// Returns the changes after an entry, within the bounds: whole entries, about so many bytes.
    pub(super) fn read(
        &self,
        after: u64,
        from: &[u8],
        to: &[u8],
        bytes_max: usize,
    ) -> Result<Changes, HistoryTrimmed> {
        if after < self.floor {
            return Err(HistoryTrimmed { floor: self.floor });
        }
        let mut found: Vec<Change> = Vec::new();
        let mut bytes = 0;
        let start = self.changes.partition_point(|change| change.index <= after);
        for change in self.changes.range(start..) {
            if change.key < from || change.key >= to {
                continue;
            }
            let next_entry = found.last().is_some_and(|last| last.index < change.index);
            if next_entry && bytes >= bytes_max {
                let up_to = change.index - 1;
                return Ok(self.to_changes(found, up_to));
            }
            bytes += cost(change);
            found.push(change.clone());
        }
        Ok(self.to_changes(found, self.upto.max(after)))
    }

    fn to_changes(&self, changes: Vec<Change>, up_to: u64) -> Changes {
        Changes { changes, floor: self.floor, upto: up_to, applied: self.upto }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 4096;

    fn change(index: u64, seq: u32, bytes: usize) -> Change {
        let after = Some(Bytes::from(vec![0; bytes]));
        Change { index, seq, key: Bytes::from_static(b"k"), before: None, after, change_kind: 0 }
    }

    fn read(
        buffer: &ChangeBuffer,
        after: u64,
        bytes: usize,
    ) -> Result<(Vec<(u64, u32)>, u64), u64> {
        let found = buffer.read(after, b"", b"z", bytes).map_err(|gone| gone.floor)?;
        Ok((found.changes.iter().map(|c| (c.index, c.seq)).collect(), found.upto))
    }

    #[test]
    fn buffer_drops_and_returns_whole_entries() {
        let mut buffer = ChangeBuffer::default();
        buffer.restart(10);
        buffer.extend(vec![change(11, 0, 1), change(11, 1, 1), change(13, 0, 1)], 15, BYTES_MAX);
        assert_eq!(read(&buffer, 9, 1), Err(10));
        assert_eq!(read(&buffer, 10, 1), Ok((vec![(11, 0), (11, 1)], 12)));
        assert_eq!(read(&buffer, 12, 1), Ok((vec![(13, 0)], 15)));
        assert_eq!(read(&buffer, 20, 1), Ok((vec![], 20)));
        buffer.extend(vec![change(13, 0, 1), change(16, 0, BYTES_MAX / 2)], 16, BYTES_MAX);
        assert_eq!(read(&buffer, 13, 1), Ok((vec![(16, 0)], 16)), "13 is not taken twice");
        buffer.extend(vec![change(17, 0, BYTES_MAX / 2)], 18, BYTES_MAX);
        assert_eq!(read(&buffer, 15, 1), Err(16), "the changes up to 16 are dropped");
        assert_eq!(read(&buffer, 16, 1), Ok((vec![(17, 0)], 18)));
    }
}
