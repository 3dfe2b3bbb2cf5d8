//! A small sled database for rows that a node can do without: the events and the load that the web UI shows.
//!
//! Why it is apart from the working index: the index is discarded after a crash, and its failure stops the node.
//!
//! Promises: saved rows survive the end of the process; a power cut or damage may lose them. A panic or a hang of
//! a call becomes an error. The files take at most [`SIDE_STORE_BYTES_MAX`], for the few thousand short rows that the
//! store is meant for: sled never shrinks a file, so the rows move between two directories. They also move after
//! a start and after a failure, so that no row is written into files that may be damaged.
//! Relies on: the I/O threads of sled, which the working index shares. A panic there stops the node.

#![allow(clippy::disallowed_methods, reason = "sled's files are outside of Disk")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;
use std::{fs, io, thread};

use bytes::Bytes;
use parking_lot::Mutex;
use tracing::dispatcher::{Dispatch, with_default};

use super::sled::{directory_bytes, sync_files, wait_unlocked};
use crate::limits::{
    SIDE_STORE_BYTES_MAX, SIDE_STORE_CACHE_BYTES, SIDE_STORE_LOAD_MAX, SIDE_STORE_SAVE_MAX,
};

const THREAD: &str = "side store";
/// The empty file that marks a directory whose database has all rows.
const COMPLETE: &str = "complete";
/// Its name while the database is read, so that files which end the process do so only once.
const READING: &str = "reading";

/// All rows of a [`SideStore`].
pub type SideRows = BTreeMap<Bytes, Bytes>;

/// Keeps a few rows across restarts. All calls block.
pub trait SideStore: Send + Sync + 'static {
    /// Returns the rows that an earlier process has saved. After an error they are gone.
    fn load(&self) -> io::Result<SideRows>;

    /// Replaces the rows. It may be called again after an error.
    fn save(&self, rows: SideRows) -> io::Result<()>;
}

tetrarch_runtime::debug_as_name!(SideStore);

/// A [`SideStore`] in a directory, which the first save creates.
#[derive(Debug)]
pub struct SledSideStore {
    root: PathBuf,
    open: Arc<Mutex<Option<Database>>>,
}

#[derive(Debug)]
struct Database {
    dir: PathBuf,
    db: sled::Db,
    rows: SideRows,
}

impl SledSideStore {
    /// Creates the store, and touches no file.
    pub fn new(root: PathBuf) -> Self {
        Self { root, open: Arc::default() }
    }

    /// Returns whether the calling thread works for such a store, which reports a panic as an error.
    pub fn owns_this_thread() -> bool {
        thread::current().name() == Some(THREAD)
    }
}

impl SideStore for SledSideStore {
    fn load(&self) -> io::Result<SideRows> {
        let [dir, _] = directories(&self.root);
        let (complete, reading) = (dir.join(COMPLETE), dir.join(READING));
        if !complete.exists() {
            return Ok(SideRows::new());
        }
        fs::rename(&complete, &reading)?;
        // sled logs a torn end as an error, although it is normal after a crash.
        let quietly = move || with_default(&Dispatch::none(), || read(&dir));
        let rows = isolated(SIDE_STORE_LOAD_MAX, quietly)?;
        fs::rename(reading, complete)?;
        Ok(rows)
    }

    fn save(&self, rows: SideRows) -> io::Result<()> {
        let (root, open) = (self.root.clone(), Arc::clone(&self.open));
        isolated(SIDE_STORE_SAVE_MAX, move || {
            let busy = || io::Error::other("an earlier write has not finished");
            let mut open = open.try_lock().ok_or_else(busy)?;
            *open = Some(match open.take().filter(Database::has_space) {
                Some(database) => database.update(rows)?,
                None => rewrite(&root, rows)?,
            });
            Ok(())
        })
    }
}

impl Drop for SledSideStore {
    /// sled syncs when it is dropped, and panics if that fails.
    fn drop(&mut self) {
        let Some(database) = self.open.try_lock().and_then(|mut open| open.take()) else { return };
        drop(isolated(SIDE_STORE_SAVE_MAX, move || {
            drop(database);
            Ok(())
        }));
    }
}

impl Database {
    /// The rest of the limit is for one more update, and for the second directory.
    fn has_space(&self) -> bool {
        directory_bytes(&self.dir).is_ok_and(|bytes| bytes < SIDE_STORE_BYTES_MAX / 3)
    }

    /// Writes the rows that have changed.
    fn update(self, rows: SideRows) -> io::Result<Self> {
        for key in self.rows.keys().filter(|key| !rows.contains_key(*key)) {
            self.db.remove(key)?;
        }
        for (key, value) in rows.iter().filter(|(key, value)| self.rows.get(*key) != Some(value)) {
            self.db.insert(key, &value[..])?;
        }
        self.db.flush()?;
        fs::File::open(self.dir.join("db"))?.sync_data()?;
        Ok(Self { rows, ..self })
    }
}

/// Returns the directory with the rows, if one has them, and then the other one.
fn directories(root: &Path) -> [PathBuf; 2] {
    let [a, b] = ["a", "b"].map(|name| root.join(name));
    if a.join(COMPLETE).exists() { [a, b] } else { [b, a] }
}

fn open(dir: &Path) -> io::Result<sled::Db> {
    let config = sled::Config::default().path(dir).cache_capacity(SIDE_STORE_CACHE_BYTES);
    Ok(config.flush_every_ms(None).open()?)
}

fn read(dir: &Path) -> io::Result<SideRows> {
    wait_unlocked(dir)?;
    let (db, mut rows) = (open(dir)?, SideRows::new());
    for row in db.iter() {
        let (key, value) = row?;
        rows.insert(Bytes::copy_from_slice(&key), Bytes::copy_from_slice(&value));
    }
    Ok(rows)
}

/// Writes the rows into a new database, and then removes the old one.
fn rewrite(root: &Path, rows: SideRows) -> io::Result<Database> {
    let [old, dir] = directories(root);
    remove(&dir)?;
    let database = Database { db: open(&dir)?, dir, rows: SideRows::new() }.update(rows)?;
    sync_files(&database.dir)?;
    fs::write(database.dir.join(COMPLETE), [])?;
    remove(&old)?;
    Ok(database)
}

fn remove(dir: &Path) -> io::Result<()> {
    let unless_gone = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    };
    fs::remove_file(dir.join(COMPLETE)).or_else(unless_gone)?;
    fs::remove_dir_all(dir).or_else(unless_gone)
}

/// Runs calls of sled on a thread of their own, and waits for a limited time.
fn isolated<T: Send + 'static>(
    limit: Duration,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (sender, result) = sync_channel(1);
    thread::Builder::new().name(THREAD.to_owned()).spawn(move || drop(sender.send(work())))?;
    result.recv_timeout(limit).map_err(|error| match error {
        RecvTimeoutError::Timeout => io::Error::from(io::ErrorKind::TimedOut),
        RecvTimeoutError::Disconnected => io::Error::other("sled panicked"),
    })?
}

#[cfg(test)]
mod tests;
