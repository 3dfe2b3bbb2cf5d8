//! The working index in sled.
//!
//! Why it is isolated: on Linux sled 0.34 calls `sync_file_range`, which makes nothing durable, and
//! reuses segments in an order that relies on it. After a power cut it panics at open or opens
//! empty. So it is opened where a panic is contained, runs behind a guard that stops using it at
//! its first failure, and never holds the only copy of a row. Its files are reused only after a
//! clean stop: `close` ends its threads and then syncs every file.
//!
//! Measured: single inserts cost a third to a fifth of small batches, and a file grows to about
//! five times the size of its rows, so it holds only rows newer than a checkpoint.

use std::cell::Cell;
use std::collections::HashMap;
use std::fs;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use parking_lot::RwLock;

use super::{Engine, EngineRow, Keyspace};
use crate::StorageError;
use crate::limits::INDEX_SCAN_BYTES;
use tetrarch_runtime::task::panic_text;

thread_local! {
    static TOLERATES_PANIC: Cell<bool> = const { Cell::new(false) };
}

/// An engine on a sled database, with one tree for each keyspace.
#[derive(Debug)]
pub struct SledEngine {
    dir: PathBuf,
    cache_bytes: u64,
    /// Read by every call while it has a handle of sled, and written to replace the database.
    in_use: RwLock<()>,
    // `None` after `close`.
    open: RwLock<Option<Open>>,
}

#[derive(Debug)]
struct Open {
    // Declared first, so that the trees are dropped first: the database ends its threads with its
    // last handle.
    trees: HashMap<Keyspace, sled::Tree>,
    db: sled::Db,
}

impl Open {
    fn new(dir: &Path, cache_bytes: u64) -> Result<Self, StorageError> {
        let config = sled::Config::default()
            .path(dir)
            .cache_capacity(cache_bytes)
            .mode(sled::Mode::LowSpace)
            .flush_every_ms(Some(1000));
        let db = contain(move || config.open().map_err(failed))??;
        Ok(Self { trees: HashMap::new(), db })
    }

    /// Ends the threads of sled, and waits until it has released its directory.
    fn end(self, dir: &Path) -> Result<(), StorageError> {
        contain(move || {
            self.db.flush().map_err(failed)?;
            drop(self);
            wait_unlocked(dir)
                .map_err(|e| StorageError::io("wait for the lock of working index", dir, e))
        })?
    }
}

impl SledEngine {
    /// Opens or creates the database in `dir`; a panic of sled becomes an error.
    pub fn open(dir: &Path, cache_bytes: u64) -> Result<Self, StorageError> {
        let open = RwLock::new(Some(Open::new(dir, cache_bytes)?));
        Ok(Self { dir: dir.to_owned(), cache_bytes, in_use: RwLock::new(()), open })
    }

    fn tree(&self, space: Keyspace) -> Result<sled::Tree, StorageError> {
        if let Some(tree) = self.open.read().as_ref().ok_or_else(closed)?.trees.get(&space) {
            return Ok(tree.clone());
        }
        let mut open = self.open.write();
        let open = open.as_mut().ok_or_else(closed)?;
        let tree = open.db.open_tree(space.to_be_bytes()).map_err(failed)?;
        open.trees.insert(space, tree.clone());
        Ok(tree)
    }
}

impl Engine for SledEngine {
    fn get(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let _in_use = self.in_use.read();
        let value = self.tree(space)?.get(key).map_err(failed)?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn insert(
        &self,
        space: Keyspace,
        key: &[u8],
        value: &[u8],
    ) -> Result<Option<Bytes>, StorageError> {
        let _in_use = self.in_use.read();
        let previous = self.tree(space)?.insert(key, value).map_err(failed)?;
        Ok(previous.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn remove(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let _in_use = self.in_use.read();
        let previous = self.tree(space)?.remove(key).map_err(failed)?;
        Ok(previous.map(|value| Bytes::copy_from_slice(&value)))
    }

    fn scan(
        &self,
        space: Keyspace,
        from: &[u8],
        limit: usize,
    ) -> Result<Vec<EngineRow>, StorageError> {
        let _in_use = self.in_use.read();
        copied(self.tree(space)?.range(from..).take(limit))
    }

    fn scan_back(
        &self,
        space: Keyspace,
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<EngineRow>, StorageError> {
        let _in_use = self.in_use.read();
        let tree = self.tree(space)?;
        let rows = match below {
            Some(below) => tree.range(..below),
            None => tree.iter(),
        };
        copied(rows.rev().take(limit))
    }

    fn clear(&self, space: Keyspace) -> Result<(), StorageError> {
        let _in_use = self.in_use.read();
        let db = {
            let mut open = self.open.write();
            let open = open.as_mut().ok_or_else(closed)?;
            open.trees.remove(&space);
            open.db.clone()
        };
        // Runs without the lock, because it takes a while for many rows and other keyspaces are
        // read meanwhile.
        db.drop_tree(space.to_be_bytes()).map_err(failed)?;
        Ok(())
    }

    fn shrink(&self) -> Result<(), StorageError> {
        let _unused = self.in_use.write();
        let mut open = self.open.write();
        let db = &open.as_ref().ok_or_else(closed)?.db;
        for name in db.tree_names() {
            if !db.open_tree(name).map_err(failed)?.is_empty() {
                return Ok(());
            }
        }
        open.take().ok_or_else(closed)?.end(&self.dir)?;
        empty(&self.dir).map_err(|e| StorageError::io("empty working index", &self.dir, e))?;
        *open = Some(Open::new(&self.dir, self.cache_bytes)?);
        Ok(())
    }

    fn flush(&self) -> Result<(), StorageError> {
        let _in_use = self.in_use.read();
        let db = self.open.read().as_ref().ok_or_else(closed)?.db.clone();
        db.flush().map_err(failed)?;
        Ok(())
    }

    fn disk_bytes(&self) -> u64 {
        directory_bytes(&self.dir).unwrap_or(0)
    }

    fn close(&self) -> Result<(), StorageError> {
        let Some(open) = self.open.write().take() else { return Ok(()) };
        open.end(&self.dir)?;
        sync_files(&self.dir).map_err(|e| StorageError::io("sync working index", &self.dir, e))
    }
}

/// Runs a call of sled on a separate thread, so that a panic becomes an error.
pub(crate) fn contain<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, StorageError> {
    let is_tolerated = is_panic_tolerated();
    let work = move || {
        TOLERATES_PANIC.set(is_tolerated);
        work()
    };
    std::thread::scope(|scope| scope.spawn(work).join()).map_err(|panic| panicked(&*panic))
}

/// Runs calls of a database that the node can do without. A panic becomes an error, and does not stop the node.
pub(crate) fn tolerate_panic<T>(
    work: impl FnOnce() -> Result<T, StorageError>,
) -> Result<T, StorageError> {
    let outer = TOLERATES_PANIC.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    TOLERATES_PANIC.set(outer);
    result.unwrap_or_else(|panic| Err(panicked(&*panic)))
}

/// Returns whether the calling thread is in a call of the history index, which is rebuilt after a panic.
pub fn is_panic_tolerated() -> bool {
    TOLERATES_PANIC.get()
}

fn panicked(panic: &(dyn std::any::Any + Send)) -> StorageError {
    StorageError::Index { reason: format!("sled panicked: {}", panic_text(panic)) }
}

/// Copies rows until their values reach [`INDEX_SCAN_BYTES`].
fn copied(
    rows: impl Iterator<Item = sled::Result<(sled::IVec, sled::IVec)>>,
) -> Result<Vec<EngineRow>, StorageError> {
    let (mut copies, mut bytes) = (Vec::new(), 0);
    for row in rows {
        let (key, value) = row.map_err(failed)?;
        copies.push((Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value)));
        bytes += value.len();
        if bytes >= INDEX_SCAN_BYTES {
            break;
        }
    }
    Ok(copies)
}

fn failed(error: sled::Error) -> StorageError {
    match error {
        sled::Error::Io(source) => StorageError::io("use working index", "index", source),
        other => StorageError::Index { reason: other.to_string() },
    }
}

fn closed() -> StorageError {
    StorageError::Index { reason: "the engine is closed".to_owned() }
}

/// Waits until sled's file is unlocked, because the next open needs that lock. Dropping the last
/// handle of sled joins its flush thread but not its thread pool. A child process that was just
/// started also holds copies of all open files until it runs its program.
#[allow(clippy::disallowed_methods, reason = "sled's files are outside of Disk")]
pub(super) fn wait_unlocked(dir: &Path) -> io::Result<()> {
    let file = fs::File::open(dir.join("db"))?;
    file.lock()?;
    file.unlock()
}

/// Removes sled's files. The directory stays, with its permissions: it may be a mount point.
#[allow(clippy::disallowed_methods, reason = "sled's files are outside of Disk")]
fn empty(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true if entry.file_name() == "lost+found" => {}
            true => fs::remove_dir_all(entry.path())?,
            false => fs::remove_file(entry.path())?,
        }
    }
    Ok(())
}

/// Returns the bytes that the files take on disk, without holes.
pub(super) fn directory_bytes(dir: &Path) -> io::Result<u64> {
    use std::os::unix::fs::MetadataExt;
    let mut bytes = 0;
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let found = entry.metadata()?;
        bytes += if found.is_dir() {
            directory_bytes(&entry.path())?
        } else {
            // `blocks` counts units of 512 bytes on every Unix.
            found.blocks() * 512
        };
    }
    Ok(bytes)
}

pub(super) fn sync_files(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            sync_files(&path)?;
        } else {
            fs::OpenOptions::new().read(true).open(&path)?.sync_all()?;
        }
    }
    fs::OpenOptions::new().read(true).open(dir)?.sync_all()
}
