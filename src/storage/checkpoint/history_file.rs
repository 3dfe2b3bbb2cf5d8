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

use super::format::{FOOTER_BYTES, corrupt};
use super::open_files::OpenFiles;
use super::stored_file::StoredFile;
use super::{LinkedSegment, Table, reader};
use crate::limits::HISTORY_INDEX_BYTES_MAX;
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

/// A history file, whose block index is read when it is needed.
#[derive(Debug)]
pub(crate) struct HistoryFile {
    pub(super) stored: StoredFile,
    pub(super) group: GroupId,
    /// The applied index of the checkpoint that has added it.
    pub(crate) index: u64,
    /// Its length, with the values that are in segments of the log.
    pub(crate) bytes: u64,
    /// These segments, in ascending order.
    pub(crate) segments: Vec<LinkedSegment>,
    /// The wall clock when it was written, in milliseconds since 1970.
    pub(crate) written_ms: u64,
    pub(crate) partitions: Summary,
    table: Mutex<Option<Arc<Table>>>,
    tables: Arc<HistoryTables>,
}

/// The history files whose block index is in memory, from the one that was read first on.
#[derive(Debug)]
pub(super) struct HistoryTables {
    files: Arc<OpenFiles>,
    loaded: Mutex<Loaded>,
}

/// Files with the bytes of their block indexes, and the sum of these.
type Loaded = (VecDeque<(Weak<HistoryFile>, usize)>, usize);

impl HistoryTables {
    pub(super) fn new(files: Arc<OpenFiles>) -> Arc<Self> {
        Arc::new(Self { files, loaded: Mutex::default() })
    }

    /// Reads the header of a file.
    pub(super) fn open(
        self: &Arc<Self>,
        stored: StoredFile,
    ) -> Result<Arc<HistoryFile>, StorageError> {
        let (file, segments) = reader::open_complete(stored.shared_disk(), stored.path())?;
        stored.set_segments(segments.iter().map(|segment| segment.number));
        let found = reader::read_header(&*file, stored.path())?;
        let (written_ms, partitions) = postcard::from_bytes(&found.applied.metadata)
            .map_err(|_invalid| corrupt(stored.path(), 0, "the list of partitions is not valid"))?;
        let (group, index, bytes) =
            (found.group, found.applied.index, found.footer_offset + FOOTER_BYTES as u64);
        let (table, tables) = (Mutex::new(None), Arc::clone(self));
        Ok(Arc::new(HistoryFile {
            stored,
            group,
            index,
            bytes,
            segments,
            written_ms,
            partitions,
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
    pub(super) fn read_table(&self) -> Result<Table, StorageError> {
        Table::stored(&self.stored, &self.tables.files).inspect_err(|_| self.stored.suspect())
    }
}
