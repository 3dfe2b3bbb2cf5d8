//! The history index: a local sled database that leads from a key to the history files with its changes.
//!
//! ```text
//! key   XXH3-64 of the row's key, with the group as its seed | number of the file   (big-endian; no value)
//! ```
//!
//! Why it exists: a long history has thousands of files, and few of them have a given key.
//!
//! Promises: a lookup rules out only files whose keys are all in the index. So an index that is late, lost or has
//! failed makes lookups slower and changes no result, and equal hashes only cost a read. No row is ever removed:
//! sled never shrinks its file, so an index with much garbage is rebuilt like a lost one (`build`).
//! Relies on: the I/O threads of sled, which the working index shares. A panic there stops the node.

mod build;
mod directory;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::build::Builder;
use crate::checkpoint::HistoryFile;
use crate::engine::{Engine, Keyspace, tolerate_panic};
use crate::limits::{HISTORY_INDEX_FILES_MIN, HISTORY_INDEX_LOOKUP_ROWS, HISTORY_INDEX_MISSES_MIN};
use crate::window::key_head;
use crate::{GroupId, StorageError};

/// The directory of the history index, in the data directory.
pub const HISTORY_INDEX_DIR: &str = "history-index";

/// The keyspace of all rows.
const ROWS: Keyspace = 0;

/// The history index of a node.
#[derive(Debug, Default)]
pub(super) struct HistoryIndex {
    /// `None` if the rows are in memory.
    dir: Option<PathBuf>,
    /// Held for each step, and while `database` is changed. Lock order: before `database`.
    builder: Mutex<Builder>,
    /// `None` until a file needs it. No call of sled is made under the write lock.
    database: RwLock<Option<Database>>,
    /// The failure of a lookup, until the builder has removed the database.
    failure: Mutex<Option<StorageError>>,
    disk_bytes: AtomicU64,
    unindexed_files: AtomicU64,
}

#[derive(Debug)]
struct Database {
    engine: Box<dyn Engine>,
    files: IndexedFiles,
}

/// The files whose keys are all in the index, with the number of their rows.
type IndexedFiles = BTreeMap<FileId, u64>;

/// Identifies a history file. Its number alone can recur after a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct FileId {
    number: u64,
    group: GroupId,
    index: u64,
    bytes: u64,
    written_ms: u64,
}

impl FileId {
    const fn of(file: &HistoryFile) -> Self {
        let HistoryFile { number, group, index, bytes, written_ms, .. } = *file;
        Self { number, group, index, bytes, written_ms }
    }
}

fn key_hash(group: GroupId, key: &[u8]) -> u64 {
    xxh3_64_with_seed(key, group)
}

fn row_key(hash: u64, file: u64) -> [u8; 16] {
    ((u128::from(hash) << 64) | u128::from(file)).to_be_bytes()
}

impl HistoryIndex {
    /// Creates the index of a data directory, or one in memory. It touches no file.
    pub(super) fn new(root: Option<&Path>) -> Self {
        Self { dir: root.map(|root| root.join(HISTORY_INDEX_DIR)), ..Self::default() }
    }

    /// Returns the bytes on disk after the last step.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    /// Returns about how many files wait to be indexed.
    pub(super) fn unindexed_files(&self) -> u64 {
        self.unindexed_files.load(Ordering::Relaxed)
    }

    /// Returns whether the index probably costs less than a search of the remaining files, after so many consecutive
    /// files without the key. Rows in memory cost no read.
    pub(super) const fn is_worth_reading(&self, misses: usize, remaining: usize) -> bool {
        match self.dir {
            Some(_) => misses >= HISTORY_INDEX_MISSES_MIN && remaining >= HISTORY_INDEX_FILES_MIN,
            None => remaining > 1,
        }
    }

    /// Removes from a list the files that are known to have no change of a key.
    pub(super) fn retain_candidates<T>(
        &self,
        group: GroupId,
        key: &[u8],
        files: &mut Vec<(&Arc<HistoryFile>, T)>,
    ) {
        // Under this lock no file becomes complete, whose row the scan might have missed.
        let database = self.database.read();
        let Some(database) = database.as_ref().filter(|_| self.failure.lock().is_none()) else {
            return;
        };
        match tolerate_panic(|| database.files_with(key_hash(group, key))) {
            Ok(numbers) => files.retain(|(file, _)| {
                numbers.binary_search(&file.number).is_ok()
                    || !database.files.contains_key(&FileId::of(file))
            }),
            Err(error) => *self.failure.lock() = Some(error),
        }
    }

    /// Replaces the engine of the open database.
    #[cfg(test)]
    pub(super) fn set_engine(&self, engine: impl Engine) {
        self.database.write().as_mut().expect("the database is open").engine = Box::new(engine);
    }
}

impl Database {
    /// Returns the numbers of the files that have a key with this hash, ascending.
    fn files_with(&self, hash: u64) -> Result<Vec<u64>, StorageError> {
        let mut numbers: Vec<u64> = Vec::new();
        loop {
            let (known, from) = (numbers.len(), numbers.last().map_or(0, |last| last + 1));
            let limit = known + HISTORY_INDEX_LOOKUP_ROWS;
            let rows = self.engine.scan(ROWS, &row_key(hash, from), limit)?;
            let own = rows.iter().take_while(|(key, _)| key_head(key, 0) == hash);
            numbers.extend(own.map(|(key, _)| key_head(key, 8)));
            if numbers.len() < known + limit {
                return Ok(numbers);
            }
        }
    }
}
