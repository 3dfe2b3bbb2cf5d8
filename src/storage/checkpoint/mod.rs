//! Checkpoints: the rows and the history of a group at an applied index, in sorted files with checksums.
//!
//! Why it exists: checkpoints and the log are the only durable copy of a node's data. The log is
//! purged only up to a durable checkpoint, which is also the snapshot that is sent to a follower.
//!
//! A *whole* checkpoint is one file; the system group has such checkpoints. An *incremental* one is a
//! manifest that names a base, increments with newer changes, and history files. It shares most of them
//! with the checkpoint before it.
//!
//! Promises: a current checkpoint is complete and durable. A [`Checkpoint`] handle keeps its files in
//! place. A file is removed once a durable checkpoint does without it and no handle is left.
//! Relies on: `Disk`, whose rename is atomic.

mod block_index;
mod bundle;
mod change_page;
mod cursor;
mod deletion_vector;
mod directory;
mod examine;
mod files;
mod filter;
mod format;
mod frozen_rows;
mod history_file;
mod index_page;
mod index_writer;
mod linked_file;
mod manifest;
mod open_files;
mod pages;
mod patched_file;
mod reader;
mod receive;
mod replaced;
mod row_stream;
mod rows_file;
mod salvage;
mod store;
mod stored_file;
mod table;
mod writer;

#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use self::filter::KeyHash;
use self::manifest::{FileEntry, Manifest};
use self::stored_file::StoredFile;
use super::{GroupId, StorageError};
use crate::limits::{METADATA_ROW_BYTES_MAX, METADATA_ROWS};

pub use bundle::CheckpointReader;
pub use change_page::{ChangePage, KeyChange, decode_changes, encode_change};
pub(crate) use cursor::{Cursor, TableCursor};
pub(crate) use deletion_vector::VectorUpdate;
pub use directory::has_checkpoints;
pub use examine::{ExaminedCheckpoint, FileKind, examine};
pub(crate) use format::HISTORY;
pub use format::RowTotals;
pub use frozen_rows::CheckpointRows;
pub(crate) use history_file::{HistoryFile, HistoryHeader, PartitionSummary, Summary, Times};
pub(crate) use linked_file::{Extent, LinkedSegment};
pub(crate) use manifest::HistoryFloors;
pub use receive::CheckpointReceiver;
pub use row_stream::{RowPart, RowReader, RowStream, RowStreamError, decode_rows, encode_row};
pub(crate) use rows_file::{NextRow, RowsFile, write_base};
pub use salvage::{SalvagedCheckpoint, manifest_for_salvaged, manifest_of, salvage};
pub(crate) use store::CheckpointStore;
pub(crate) use table::Table;
pub(crate) use writer::Writer;

/// The index up to which a group's log has been applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The index of the last applied entry.
    pub index: u64,
    /// Data that the caller stores with the index (log id, membership); opaque here.
    pub metadata: Bytes,
}

/// A complete file, under its temporary or final name.
#[derive(Clone, Debug)]
pub(crate) struct CheckpointFile {
    pub(crate) path: PathBuf,
    pub(crate) group: GroupId,
    pub(crate) applied: Applied,
}

/// A handle to a checkpoint; cheap to clone. Its files are kept as long as a handle exists.
#[derive(Clone, Debug)]
pub struct Checkpoint(Arc<Parts>, Arc<Cached>);

/// What is read or computed once for a checkpoint.
#[derive(Debug, Default)]
struct Cached {
    /// The rows with a low key of one byte, such as the ownership.
    metadata: [OnceLock<Option<Bytes>>; METADATA_ROWS],
    history_bytes: OnceLock<u64>,
}

/// What a checkpoint consists of.
#[derive(Clone, Debug)]
pub(crate) struct Parts {
    pub(crate) group: GroupId,
    pub(crate) applied: Applied,
    /// The base, and then the increments from the oldest on.
    pub(crate) rows: Vec<RowsFile>,
    /// The history files, from the oldest on. In the layers of a group, the last ones may be after `applied`.
    pub(crate) history: Vec<Arc<HistoryFile>>,
    pub(crate) floors: HistoryFloors,
    /// Whether it is one file without a manifest.
    pub(crate) is_whole: bool,
}

impl Parts {
    /// Returns the parts of a checkpoint that is one file.
    fn whole(file: RowsFile) -> Self {
        let (group, applied) = (file.table.group(), file.table.applied().clone());
        let floors = HistoryFloors { is_in_base: true, ..HistoryFloors::default() };
        Self { group, applied, rows: vec![file], history: Vec::new(), floors, is_whole: true }
    }

    /// Returns whether both have the same applied state, and the same files with rows and deletion vectors.
    pub(crate) fn has_rows_of(&self, other: &Self) -> bool {
        let mut pairs = self.rows.iter().zip(&other.rows);
        self.applied == other.applied
            && self.rows.len() == other.rows.len()
            && pairs.all(|(own, other)| own.is(other) && own.has_vector_of(other))
    }

    /// Returns whether the history has files after the applied index, or has had some that were removed since.
    pub(crate) fn has_later_history(&self) -> bool {
        let last_file = self.history.last().map(|file| &file.index);
        self.floors.partitions.values().chain(last_file).any(|index| *index > self.applied.index)
    }

    /// Returns the parts that a manifest may name. Applying the log from its index records the later changes again, so
    /// it has neither their files nor a floor above them.
    fn without_later_history(&self) -> Self {
        let (mut parts, applied) = (self.clone(), self.applied.index);
        parts.history.retain(|file| file.index <= applied);
        for floor in parts.floors.partitions.values_mut() {
            *floor = applied.min(*floor);
        }
        parts
    }

    fn files(&self) -> impl Iterator<Item = &StoredFile> {
        let rows = self.rows.iter().map(|file| &file.stored);
        rows.chain(self.history.iter().map(|file| &file.stored))
    }

    fn manifest(&self) -> Manifest {
        let entry = |file: &StoredFile, index, bytes| {
            let name = file.path().file_name().unwrap_or_default().to_string_lossy().into_owned();
            FileEntry { name, index, bytes, vector: None }
        };
        let of_rows = |file: &RowsFile| FileEntry {
            vector: file.vector.clone(),
            ..entry(&file.stored, file.table.applied().index, file.table.bytes())
        };
        Manifest {
            group: self.group,
            index: self.applied.index,
            metadata: self.applied.metadata.clone(),
            rows: self.rows.iter().map(of_rows).collect(),
            history: self
                .history
                .iter()
                .map(|file| entry(&file.stored, file.index, file.bytes))
                .collect(),
            floors: self.floors.clone(),
        }
    }
}

impl Checkpoint {
    fn new(parts: Parts) -> Self {
        assert!(!parts.rows.is_empty(), "a checkpoint has a base");
        Self(Arc::new(parts), Arc::default())
    }

    pub(crate) fn parts(&self) -> &Parts {
        &self.0
    }

    /// Returns a handle that keeps only the files of the rows.
    pub(crate) fn without_history(&self) -> Self {
        Self::new(Parts { history: Vec::new(), ..self.parts().clone() })
    }

    /// Returns the checkpoint for a node without space for the history files: its history begins at the applied index.
    #[must_use]
    pub fn with_history_given_up(&self) -> Self {
        let mut parts = self.parts().clone();
        if !std::mem::take(&mut parts.history).is_empty() {
            parts.floors.raise(parts.applied.index);
        }
        Self::new(parts)
    }

    /// Returns a handle that also has these newer history files. No manifest names them.
    pub(crate) fn with_later_history(&self, files: Vec<Arc<HistoryFile>>) -> Self {
        let mut parts = self.parts().clone();
        parts.history.extend(files);
        Self::new(parts)
    }

    /// Returns the checkpoint that a start would find in place of this one.
    fn durable_part(&self) -> Self {
        match self.0.has_later_history() {
            true => Self::new(self.0.without_later_history()),
            false => self.clone(),
        }
    }

    pub(crate) fn base(&self) -> &RowsFile {
        self.0.rows.first().expect("a checkpoint has a base")
    }

    /// Returns the group of the rows.
    pub fn group(&self) -> GroupId {
        self.0.group
    }

    /// Returns the index up to which the rows reflect the log, with its `mark`.
    pub fn applied(&self) -> &Applied {
        &self.0.applied
    }

    /// Returns the length of all files, as they are sent to another node.
    pub fn bytes(&self) -> u64 {
        self.rows_files_bytes() + self.history_files_bytes()
    }

    /// Returns the length of the base and the increments.
    pub(crate) fn rows_files_bytes(&self) -> u64 {
        self.0.rows.iter().map(|file| file.table.bytes()).sum()
    }

    pub(crate) fn history_files_bytes(&self) -> u64 {
        *self.1.history_bytes.get_or_init(|| self.0.history.iter().map(|file| file.bytes).sum())
    }

    pub(crate) fn has_deletion_vectors(&self) -> bool {
        self.0.rows.iter().any(RowsFile::has_vector)
    }

    /// Returns at most how many bytes the deletion vectors take in the manifest, which has them twice.
    pub(crate) fn deletion_vector_bytes(&self) -> u64 {
        2 * self.0.rows.iter().map(RowsFile::vector_bytes).sum::<usize>() as u64
    }

    /// Returns the number of rows. A row that is in several files counts for each.
    pub fn rows(&self) -> u64 {
        self.0.rows.iter().map(|file| file.table.totals().rows).sum()
    }

    /// Returns the bytes of keys and values, counted like [`Checkpoint::rows`].
    pub(crate) fn row_bytes(&self) -> u64 {
        self.0.rows.iter().map(|file| file.table.totals().bytes).sum()
    }

    /// Returns the path of the base, relative to the data directory.
    pub fn path(&self) -> PathBuf {
        self.base().path().to_owned()
    }

    /// Returns the index up to which the history is in history files; 0 if it is in the base.
    pub(crate) fn history_stored_up_to(&self) -> u64 {
        let last_file = self.0.history.last().map_or(0, |file| file.index);
        if self.0.floors.is_in_base { 0 } else { self.0.applied.index.max(last_file) }
    }

    /// Returns the index of the history file that has this path, or a link with it.
    pub(crate) fn history_index_of(&self, path: &std::path::Path) -> Option<u64> {
        let has_path = |file: &&Arc<HistoryFile>| file.stored.paths().iter().any(|own| own == path);
        self.0.history.iter().find(has_path).map(|file| file.index)
    }

    /// Returns the value of a key.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let cached = if let [byte] = key { self.1.metadata.get(usize::from(*byte)) } else { None };
        let Some(cached) = cached else { return self.read(key) };
        if let Some(row) = cached.get() {
            return Ok(row.clone());
        }
        let row = self.read(key)?;
        if row.as_ref().is_none_or(|row| row.len() <= METADATA_ROW_BYTES_MAX) {
            cached.get_or_init(|| row.clone());
        }
        Ok(row)
    }

    fn read(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let hash = KeyHash::of(key);
        let mut files = self.0.rows.iter().rev().filter(|file| file.may_have(hash));
        files.find_map(|file| file.get(key).transpose()).unwrap_or(Ok(None))
    }

    /// Returns the files that may have a change of a key, oldest first.
    pub(crate) fn files_with(&self, key: &[u8]) -> impl Iterator<Item = RowsFile> {
        let hash = KeyHash::of(key);
        // A deletion in a vector is in no filter.
        let takes_all = self.has_deletion_vectors();
        self.0.rows.iter().filter(move |file| takes_all || file.may_have(hash)).cloned()
    }

    /// Returns the table that a lookup of a key reads first. It is nearly always the only one.
    pub(crate) fn likely_table(&self, key: &[u8]) -> Option<&Table> {
        let hash = KeyHash::of(key);
        self.0.rows.iter().rev().find(|file| file.may_have(hash)).map(|file| &*file.table)
    }

    /// Returns whether a file after the one with this number has a change of a key.
    pub fn is_changed_after(&self, number: usize, key: &[u8]) -> Result<bool, StorageError> {
        let hash = KeyHash::of(key);
        for file in self.0.rows.iter().skip(number + 1).filter(|file| file.may_have(hash)) {
            if file.table.value_bytes(key)?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Checks every checksum of all files, unless `is_cancelled` ends that. Blocks.
    pub fn verify(&self, is_cancelled: &dyn Fn() -> bool) -> Result<(), StorageError> {
        self.0.rows.iter().try_for_each(|file| file.table.verify_until(is_cancelled))?;
        let mut history = self.0.history.iter().take_while(|_| !is_cancelled());
        history.try_for_each(|file| file.read_table()?.verify_until(is_cancelled))
    }

    /// Returns the names of its files.
    #[cfg(test)]
    pub(crate) fn file_names(&self) -> Vec<PathBuf> {
        let manifest = (!self.0.is_whole).then(|| manifest::MANIFEST.into());
        self.0.manifest().files().map(|file| file.name.as_str().into()).chain(manifest).collect()
    }

    /// Starts to read the bytes that are sent to another node.
    pub fn open(&self) -> Result<CheckpointReader, StorageError> {
        Ok(CheckpointReader::new(self))
    }
}
