//! A file with recorded changes, which is written once and removed when they have expired.
//!
//! It has the format of `format`; `state::stored_history` defines its rows. Its header says which
//! partitions it has, so that a start reads none of its blocks. Promises: the block indexes of all such files
//! take a bounded amount of memory.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::directory::number_of;
use super::format::{FOOTER_BYTES, corrupt};
use super::open_files::OpenFiles;
use super::pages::PageBudget;
use super::stored_file::StoredFile;
use super::{LinkedSegment, Table, reader};
use crate::limits::{HISTORY_CLOCK_MARGIN_MS, HISTORY_FUTURE_MS_MAX, HISTORY_INDEX_BYTES_MAX};
use crate::{GroupId, StorageError};

/// The changes of one partition in a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionSummary {
    /// The index of the last change.
    pub(crate) last: u64,
    /// The bytes of the rows that the changes after `counted_after` have replaced or removed.
    pub(crate) replaced_bytes: u64,
    pub(crate) counted_after: u64,
}

/// The partitions of a file.
pub(crate) type Summary = BTreeMap<Bytes, PartitionSummary>;

/// The times that the changes of one partition carry, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartitionTimes {
    /// `None` if no change has a time.
    pub(crate) oldest_ms: Option<u64>,
    /// 0 if no change has a time.
    pub(crate) newest_ms: u64,
    /// Whether there is a mark that has more than a time.
    pub(crate) has_marks: bool,
}

/// The times of some changes by partition.
pub(crate) type Times = BTreeMap<Bytes, PartitionTimes>;

/// The byte that precedes the times in a header.
const TIMES_VERSION: u8 = 1;

/// What the header of a history file has in place of an applied state.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct HistoryHeader {
    pub(crate) written_ms: u64,
    pub(crate) partitions: Summary,
    /// `None` in the files of releases up to 0.3.0.
    pub(crate) times: Option<Times>,
}

impl HistoryHeader {
    pub(crate) fn encode(&self) -> Bytes {
        let released = (self.written_ms, &self.partitions);
        let encoded = match &self.times {
            None => postcard::to_vec(&released),
            Some(times) => postcard::to_vec(&(released, TIMES_VERSION, times)),
        };
        encoded.expect("a summary is plain data").into()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let ((written_ms, partitions), rest) = postcard::take_from_bytes(bytes).ok()?;
        let times = match rest {
            [TIMES_VERSION, times @ ..] => Some(postcard::from_bytes(times).ok()?),
            _ => None,
        };
        Some(Self { written_ms, partitions, times })
    }
}

/// A history file, whose block index is read when it is needed.
#[derive(Debug)]
pub(crate) struct HistoryFile {
    pub(super) stored: StoredFile,
    pub(crate) group: GroupId,
    /// The number in its name, which no other file of the node has at the same time.
    pub(crate) number: u64,
    /// The applied index of the checkpoint that has added it.
    pub(crate) index: u64,
    /// Its length, with the values that are in segments of the log.
    pub(crate) bytes: u64,
    /// These segments, in ascending order.
    pub(crate) segments: Vec<LinkedSegment>,
    /// The wall clock when it was written, in milliseconds since 1970.
    pub(crate) written_ms: u64,
    pub(crate) partitions: Summary,
    times: Option<Times>,
    table: Mutex<Option<Arc<Table>>>,
    tables: Arc<HistoryTables>,
}

/// The history files whose block index is in memory, from the one that was read first on.
#[derive(Debug)]
pub(super) struct HistoryTables {
    files: Arc<OpenFiles>,
    /// The budget for the pages of one index.
    table_bytes_max: usize,
    loaded: Mutex<Loaded>,
}

/// Files with the bytes of their block indexes, and the sum of these.
type Loaded = (VecDeque<(Weak<HistoryFile>, usize)>, usize);

impl HistoryTables {
    pub(super) fn new(files: Arc<OpenFiles>, table_bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { files, table_bytes_max, loaded: Mutex::default() })
    }

    /// Returns the bytes of the block indexes in memory.
    pub(super) fn memory_bytes(&self) -> usize {
        let (files, _) = &*self.loaded.lock();
        files.iter().filter(|(file, _)| file.strong_count() > 0).map(|(_, bytes)| bytes).sum()
    }

    /// Reads the header of a file.
    pub(super) fn open(
        self: &Arc<Self>,
        stored: StoredFile,
    ) -> Result<Arc<HistoryFile>, StorageError> {
        let (file, segments) = reader::open_complete(stored.shared_disk(), stored.path())?;
        stored.set_segments(segments.iter().map(|segment| segment.number));
        let found = reader::read_header(&*file, stored.path())?;
        let header = HistoryHeader::decode(&found.applied.metadata);
        let HistoryHeader { written_ms, partitions, times } = header
            .ok_or_else(|| corrupt(stored.path(), 0, "the list of partitions is not valid"))?;
        let name = stored.path().file_name().unwrap_or_default();
        let number = number_of(name.as_ref()).unwrap_or(0);
        let (group, index, bytes) =
            (found.group, found.applied.index, found.footer_offset + FOOTER_BYTES as u64);
        let (table, tables) = (Mutex::new(None), Arc::clone(self));
        Ok(Arc::new(HistoryFile {
            stored,
            group,
            number,
            index,
            bytes,
            segments,
            written_ms,
            partitions,
            times,
            table,
            tables,
        }))
    }

    /// Counts an index that was read, and drops the oldest ones above the limit.
    fn add(&self, file: &Arc<HistoryFile>, bytes: usize) {
        let mut dropped = Vec::new();
        {
            let (files, total) = &mut *self.loaded.lock();
            files.push_back((Arc::downgrade(file), bytes));
            *total += bytes;
            while *total > HISTORY_INDEX_BYTES_MAX
                && files.len() > 1
                && let Some((oldest, bytes)) = files.pop_front()
            {
                *total -= bytes;
                dropped.extend(oldest.upgrade());
            }
        }
        for file in dropped {
            file.table.lock().take();
        }
    }
}

impl HistoryFile {
    /// Returns the times of a partition's changes, if the header has them.
    pub(crate) fn times(&self, partition: &[u8]) -> Option<&PartitionTimes> {
        self.times.as_ref()?.get(partition)
    }

    /// Returns the latest time of a partition's changes. The age of the file stands in for one that is unknown, or
    /// far after `now_ms`.
    pub(crate) fn newest_ms(&self, partition: &[u8], now_ms: u64) -> u64 {
        let newest = self.times(partition).map(|times| times.newest_ms);
        let newest = newest.filter(|ms| ms.saturating_sub(now_ms) <= HISTORY_FUTURE_MS_MAX);
        newest.unwrap_or(self.written_ms.saturating_add(HISTORY_CLOCK_MARGIN_MS))
    }

    /// Returns the bytes that the file keeps on the disk. Of its segments it counts those above the number
    /// `counted`, and raises that number for the next file.
    pub(crate) fn kept_bytes(&self, counted: &mut u64) -> u64 {
        let new = self.segments.iter().filter(|segment| segment.number > *counted);
        let bytes = self.written_bytes() + new.map(|segment| segment.bytes).sum::<u64>();
        *counted = self.segments.last().map_or(0, |last| last.number).max(*counted);
        bytes
    }

    /// Returns the bytes that were written for the file.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.bytes.saturating_sub(self.segments.iter().map(|segment| segment.used).sum())
    }

    /// Returns the rows of the file.
    pub(crate) fn table(self: &Arc<Self>) -> Result<Arc<Table>, StorageError> {
        if let Some(table) = &*self.table.lock() {
            return Ok(Arc::clone(table));
        }
        let table = Arc::new(self.read_table()?);
        *self.table.lock() = Some(Arc::clone(&table));
        // Each block has at most one extent, which is smaller than its entry in the index.
        let lists = if self.segments.is_empty() { 1 } else { 2 };
        self.tables.add(self, lists * table.index_bytes());
        Ok(table)
    }

    /// Reads the block index, without keeping it.
    pub(crate) fn read_table(&self) -> Result<Table, StorageError> {
        let budget = PageBudget::new(self.tables.table_bytes_max);
        Table::stored(&self.stored, &self.tables.files, budget)
            .inspect_err(|_| self.stored.suspect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_follow_the_released_header() {
        let summary = PartitionSummary { last: 9, replaced_bytes: 8, counted_after: 7 };
        let times = PartitionTimes { oldest_ms: Some(3), newest_ms: 4, has_marks: true };
        let bytes: &[u8] = &[5, 1, 1, b'p', 9, 8, 7, 1, 1, 1, b'p', 1, 3, 4, 1];
        for (times, len) in [(None, 7), (Some(Times::from([(Bytes::from("p"), times)])), 15)] {
            let partitions = Summary::from([(Bytes::from("p"), summary)]);
            let header = HistoryHeader { written_ms: 5, partitions, times };
            assert_eq!(header.encode(), bytes[..len]);
            assert_eq!(HistoryHeader::decode(&bytes[..len]), Some(header));
        }
    }
}
