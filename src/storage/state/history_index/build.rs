//! Writes the history index in short steps. Adding the files of a new checkpoint and a rebuild are the same work.
//!
//! Promises: no failure of a step stops the node. Nothing is written while the disk is short or the state is
//! overloaded, and the index is removed before any history is given up for space. The database of an earlier
//! process is used only after all its rows were compared with its marker: sled may open damaged files with a part
//! of their rows.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;

use super::directory::{self, Marker};
use super::{Database, FileId, HistoryIndex, IndexedFiles, ROWS, key_hash, row_key};
use crate::StorageError;
use crate::budget::DiskPressure;
use crate::checkpoint::{HistoryFile, RowTotals, TableCursor};
use crate::engine::{Engine, MemoryEngine, SledEngine, tolerate_panic};
use crate::limits::{
    HISTORY_INDEX_CACHE_BYTES, HISTORY_INDEX_GARBAGE_ROWS_MIN, HISTORY_INDEX_INLINE_STEPS,
    HISTORY_INDEX_QUEUE_FILES, HISTORY_INDEX_REMOVAL_WAIT, HISTORY_INDEX_RETRY,
    HISTORY_INDEX_STEP_ROWS, HISTORY_INDEX_WAIT_FACTOR, HISTORY_INDEXED_MS_MIN, MERGE_TICK,
};
use crate::state::Inner;
use crate::window::{Window, successor};
use tetrarch_runtime::{CollectBTree, Instant, causes};

/// The progress of the work on the index.
#[derive(Debug, Default)]
pub(super) struct Builder {
    /// The totals of the rows that were inserted or verified.
    totals: RowTotals,
    job: Option<Job>,
    /// The next files, the newest one last. The queue keeps none of them on the disk.
    queue: Vec<Weak<HistoryFile>>,
    paused_until: Instant,
}

/// Work of several steps.
#[derive(Debug)]
enum Job {
    /// Reads the rows of an earlier process from a key on.
    Verify { marker: Marker, from: Bytes },
    /// Inserts the sorted hashes of a file's keys, of which so many are done.
    Insert { file: FileId, hashes: Vec<u64>, done: usize },
}

impl Inner {
    /// Runs the thread of the index until the state is closed.
    pub(in crate::state) fn index_history_in_background(&self) {
        let index = &self.history_index;
        if index.dir.as_ref().is_some_and(|dir| dir.exists()) {
            let has_space = self.measure().pressure() < DiskPressure::Tight;
            self.change_history_index(|builder| index.reopen(builder, has_space).map(|()| true));
        }
        while self.check().is_ok() {
            let started = self.env.clock.now();
            let wait = match self.index_history_step() {
                true => self.env.clock.now().since(started) * HISTORY_INDEX_WAIT_FACTOR,
                false => MERGE_TICK,
            };
            let mut guard = self.signals.lock.lock();
            if !self.stopping.load(Ordering::Acquire) {
                self.signals.merge.wait_for(&mut guard, wait.min(MERGE_TICK));
            }
        }
        self.change_history_index(|builder| index.close(builder).map(|()| false));
    }

    /// Makes some steps in a state without threads.
    pub(in crate::state) fn index_history_inline(&self) {
        for _ in 0..HISTORY_INDEX_INLINE_STEPS {
            if !self.index_history_step() {
                break;
            }
        }
    }

    /// Makes the next step; returns false if there is nothing to do now.
    pub(in crate::state) fn index_history_step(&self) -> bool {
        if self.pressure() >= DiskPressure::Tight {
            self.remove_history_index_for_space();
        }
        self.change_history_index(|builder| {
            let is_paused = self.env.clock.now() < builder.paused_until || self.is_overloaded();
            let writes = !is_paused && self.pressure() == DiskPressure::None;
            if let Some(job) = builder.job.take_if(|it| writes || matches!(it, Job::Verify { .. }))
            {
                return self.history_index.continue_job(builder, job).map(|()| true);
            }
            if builder.queue.is_empty() || !writes {
                self.list_unindexed_files(builder);
            }
            let Some(next) = builder.queue.pop_if(|_| writes) else { return Ok(false) };
            if let Some(file) = next.upgrade() {
                self.begin_to_index(builder, &file);
            }
            Ok(true)
        })
    }

    /// Removes the index because the disk lacks space; returns whether there was one.
    pub(in crate::state) fn remove_history_index_for_space(&self) -> bool {
        let index = &self.history_index;
        let builder = index.builder.try_lock_for(HISTORY_INDEX_REMOVAL_WAIT);
        let Some(mut builder) = builder.filter(|_| index.database.read().is_some()) else {
            return false;
        };
        tracing::warn!(
            "the disk is nearly full: removing the history index, so the versions of a key take longer to find; make room"
        );
        index.remove(&mut builder);
        builder.paused_until = self.env.clock.now() + HISTORY_INDEX_RETRY;
        true
    }

    /// Runs work on the index and returns its result. After a failure, also of a lookup, it removes the index and
    /// returns false.
    fn change_history_index(
        &self,
        work: impl FnOnce(&mut Builder) -> Result<bool, StorageError>,
    ) -> bool {
        let index = &self.history_index;
        let mut builder = index.builder.lock();
        let failure = index.failure.lock().as_ref().map(|error| causes(error));
        let result = match failure {
            Some(reason) => Err(reason),
            None => work(&mut builder).map_err(|error| causes(&error)),
        };
        if let Err(reason) = &result {
            tracing::warn!(
                %reason,
                "the history index cannot be used: the versions of a key take longer to find until it is rebuilt"
            );
            index.remove(&mut builder);
            builder.paused_until = self.env.clock.now() + HISTORY_INDEX_RETRY;
        }
        let bytes = index.database.read().as_ref().map_or(0, |open| open.engine.disk_bytes());
        index.disk_bytes.store(bytes, Ordering::Relaxed);
        result.unwrap_or(false)
    }

    /// Fills the queue, forgets the files that were removed, and removes an index that is mostly garbage.
    fn list_unindexed_files(&self, builder: &mut Builder) {
        let (index, retention) = (&self.history_index, self.retention.lock().clone());
        let Some(retention) = retention.filter(|_| self.has_times()) else { return };
        let is_long = |name: &Bytes| retention.promised_ms(name) >= Some(HISTORY_INDEXED_MS_MIN);
        let (mut indexed, mut unindexed) = (Vec::new(), Vec::new());
        let database = index.database.read();
        self.checkpoints.for_each_history(|file| {
            let id = FileId::of(file);
            if let Some(rows) = database.as_ref().and_then(|open| open.files.get(&id)) {
                indexed.push((id, *rows));
            } else if file.partitions.keys().any(is_long) {
                unindexed.push((id, Arc::downgrade(file)));
            }
        });
        let known = database.as_ref().map(|open| open.files.len());
        drop(database);
        let live: u64 = indexed.iter().map(|(_, rows)| rows).sum();
        let garbage = builder.totals.rows.saturating_sub(live);
        let is_useless = (indexed.is_empty() && unindexed.is_empty())
            || (builder.job.is_none() && garbage > live.max(HISTORY_INDEX_GARBAGE_ROWS_MIN));
        if known.is_some() && is_useless {
            index.remove(builder);
            return self.list_unindexed_files(builder);
        }
        if known.is_some_and(|known| known > indexed.len()) {
            index.change_files(|files| *files = indexed.into_iter().collect_btree());
        }
        index.unindexed_files.store(unindexed.len() as u64, Ordering::Relaxed);
        if builder.job.is_none() {
            unindexed.sort_unstable_by_key(|(id, _)| (id.written_ms, id.number));
            let older = unindexed.len().saturating_sub(HISTORY_INDEX_QUEUE_FILES);
            builder.queue = unindexed.drain(older..).map(|(_, file)| file).collect();
        }
    }

    /// Reads the keys of a file for the next steps.
    fn begin_to_index(&self, builder: &mut Builder, file: &HistoryFile) {
        match hashes_of(file) {
            Ok(hashes) => {
                builder.job = Some(Job::Insert { file: FileId::of(file), hashes, done: 0 });
            }
            Err(error) => {
                builder.paused_until = self.env.clock.now() + HISTORY_INDEX_RETRY;
                if let Some(checkpoint) = self.checkpoints.current(file.group)
                    && let Err(error) = self.lose_history(&checkpoint, error)
                {
                    tracing::warn!(%error, "cannot index a history file: trying again later");
                }
            }
        }
    }
}

/// Returns the hashes of a file's keys in ascending order, in which sled reads each of its pages once.
fn hashes_of(file: &HistoryFile) -> Result<Vec<u64>, StorageError> {
    let mut keys = TableCursor::new(Arc::new(file.read_table()?), Window::all());
    let mut hashes = Vec::new();
    while let Some((key, _)) = keys.next()? {
        hashes.push(key_hash(file.group, &key));
    }
    hashes.sort_unstable();
    Ok(hashes)
}

impl HistoryIndex {
    /// Opens the database that an earlier process has closed, or else removes its files.
    fn reopen(&self, builder: &mut Builder, has_space: bool) -> Result<(), StorageError> {
        let Some(dir) = &self.dir else { return Ok(()) };
        let Some(marker) = Marker::consume(dir).filter(|_| has_space) else {
            tracing::info!("the history index cannot be reused: rebuilding it in the background");
            return directory::remove(dir);
        };
        self.unindexed_files.store(marker.files.len() as u64, Ordering::Relaxed);
        builder.job = Some(Job::Verify { marker, from: Bytes::new() });
        self.open()
    }

    fn open(&self) -> Result<(), StorageError> {
        let engine: Box<dyn Engine> = match &self.dir {
            Some(dir) => {
                let engine = tolerate_panic(|| SledEngine::open(dir, HISTORY_INDEX_CACHE_BYTES))?;
                Box::new(engine)
            }
            None => Box::new(MemoryEngine::default()),
        };
        *self.database.write() = Some(Database { engine, files: IndexedFiles::new() });
        Ok(())
    }

    /// Calls the engine; without one it creates an empty database.
    fn call<T>(
        &self,
        call: impl FnOnce(&dyn Engine) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if self.database.read().is_none() {
            self.dir.as_deref().map_or(Ok(()), directory::remove)?;
            self.open()?;
        }
        let database = self.database.read();
        let open = database.as_ref().expect("only the holder of the builder removes the database");
        tolerate_panic(|| call(&*open.engine))
    }

    fn change_files(&self, change: impl FnOnce(&mut IndexedFiles)) {
        if let Some(open) = self.database.write().as_mut() {
            change(&mut open.files);
        }
    }

    /// Makes one step of a job, and gives the rest of it back to the builder.
    fn continue_job(&self, builder: &mut Builder, job: Job) -> Result<(), StorageError> {
        let totals = &mut builder.totals;
        match job {
            Job::Verify { marker, from } => {
                let rows = self.call(|engine| engine.scan(ROWS, &from, HISTORY_INDEX_STEP_ROWS))?;
                rows.iter().for_each(|(key, value)| totals.add(key, value));
                if let Some((last, _)) = rows.last() {
                    builder.job = Some(Job::Verify { marker, from: successor(last) });
                } else if (totals.rows, totals.digest) == (marker.rows, marker.digest) {
                    self.change_files(|files| *files = marker.files);
                } else {
                    let reason = "the rows do not match the marker of the last stop".to_owned();
                    let path = super::HISTORY_INDEX_DIR.into();
                    return Err(StorageError::Corrupt { path, offset: 0, reason });
                }
            }
            Job::Insert { file, hashes, done } => {
                self.call(|engine| {
                    for hash in hashes.iter().skip(done).take(HISTORY_INDEX_STEP_ROWS) {
                        let key = row_key(*hash, file.number);
                        if engine.insert(ROWS, &key, &[])?.is_none() {
                            totals.add(&key, &[]);
                        }
                    }
                    Ok(())
                })?;
                let done = done + HISTORY_INDEX_STEP_ROWS;
                if done < hashes.len() {
                    builder.job = Some(Job::Insert { file, hashes, done });
                } else {
                    self.change_files(|files| files.extend([(file, hashes.len() as u64)]));
                    let left = self.unindexed_files().saturating_sub(1);
                    self.unindexed_files.store(left, Ordering::Relaxed);
                }
            }
        }
        Ok(())
    }

    /// Closes the database, so that the next process can use it.
    fn close(&self, builder: &mut Builder) -> Result<(), StorageError> {
        let Some(Database { engine, files }) = self.database.write().take() else { return Ok(()) };
        tolerate_panic(move || engine.close())?;
        let marker = match builder.job.take() {
            Some(Job::Verify { marker, .. }) => marker,
            _ => Marker { rows: builder.totals.rows, digest: builder.totals.digest, files },
        };
        self.dir.as_deref().map_or(Ok(()), |dir| marker.write(dir))
    }

    /// Removes the database and its files.
    fn remove(&self, builder: &mut Builder) {
        let database = self.database.write().take();
        // Its threads must end before its files are removed. A failure loses only what is removed anyway.
        drop(tolerate_panic(move || database.map_or(Ok(()), |open| open.engine.close())));
        if let Some(Err(error)) = self.dir.as_deref().map(directory::remove) {
            tracing::warn!(error = causes(&error), "the files of the history index stay");
        }
        *builder = Builder { paused_until: builder.paused_until, ..Builder::default() };
        *self.failure.lock() = None;
        self.disk_bytes.store(0, Ordering::Relaxed);
    }
}
