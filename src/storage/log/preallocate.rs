//! Preallocates segment files, filled with zeros.
//!
//! Why it exists: a sync of a file of constant size costs about two thirds of one of a growing
//! file, so a segment has its full size before it is used. Filling keeps the disk busy for a while.
//! A separate thread does it in small pieces, and no faster than the current segment fills up, so
//! that appends do not wait for it. Without a thread (tests, simulations) the writer fills the file
//! itself. While batches are large, the zeros would cost more than they save: the thread then only
//! reserves the space.
//!
//! Promises: a returned file is complete and synced, but its name is not. One file is filled at a
//! time.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, sync_channel};

use parking_lot::{Condvar, Mutex};

use crate::limits::LOG_FILL_SYNC_BYTES;
use crate::{Disk, DiskFile, OpenMode, StorageError};
use tetrarch_runtime::Tasks;

const ZEROS: &[u8] = &[0; 256 * 1024];

type Filled = Result<PathBuf, StorageError>;

/// Fills files on a separate thread, or on the caller's.
#[derive(Debug)]
pub(super) struct Preallocator {
    disk: Arc<dyn Disk>,
    bytes: u64,
    inline: Option<PreallocatedFile>,
    background: Option<PreallocationThread>,
}

/// The handle of the filling thread.
#[derive(Debug)]
struct PreallocationThread {
    /// `None` only while it is being dropped.
    paths: Option<SyncSender<PathBuf>>,
    filled: Receiver<Filled>,
    is_filling: bool,
    limit: Arc<PreallocationLimit>,
    thread: Option<std::thread::JoinHandle<()>>,
}

/// The offset up to which the thread may fill.
#[derive(Debug, Default)]
struct PreallocationLimit {
    target: Mutex<FillTarget>,
    moved: Condvar,
    stop: AtomicBool,
    /// Whether the space is only reserved, where the file system can do that.
    skips_zeros: AtomicBool,
}

#[derive(Debug, Default)]
struct FillTarget {
    offset: u64,
    /// The target for which the thread waits. A lower one does not wake it, because the writer sets
    /// a target after every batch.
    awaited: u64,
}

impl PreallocationLimit {
    /// Sets the target of a new file.
    fn begin(&self, offset: u64) {
        *self.target.lock() = FillTarget { offset, awaited: 0 };
    }

    /// Returns whether the thread waits for a higher target.
    fn is_reached(&self) -> bool {
        let target = self.target.lock();
        target.offset < target.awaited
    }

    fn set(&self, offset: u64) {
        let mut target = self.target.lock();
        target.offset = offset;
        let wake = offset >= target.awaited;
        drop(target);
        if wake {
            self.moved.notify_one();
        }
    }

    /// Waits until the target allows more bytes than `filled`; returns false if the thread must
    /// stop.
    fn wait(&self, filled: u64) -> bool {
        let mut target = self.target.lock();
        target.awaited = filled + LOG_FILL_SYNC_BYTES;
        while target.offset < target.awaited && !self.stop.load(Ordering::Relaxed) {
            self.moved.wait(&mut target);
        }
        !self.stop.load(Ordering::Relaxed)
    }
}

impl Drop for PreallocationThread {
    fn drop(&mut self) {
        self.limit.stop.store(true, Ordering::Relaxed);
        self.limit.set(u64::MAX);
        self.paths = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the thread that fills log segments has panicked");
        }
    }
}

/// A file that is being filled.
#[derive(Debug)]
struct PreallocatedFile {
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    filled: u64,
    synced: u64,
}

impl Preallocator {
    pub(super) fn new(disk: Arc<dyn Disk>, bytes: u64) -> Self {
        Self { disk, bytes, inline: None, background: None }
    }

    /// Starts the filling thread.
    pub(super) fn start_thread(&mut self, tasks: &Tasks) {
        let (paths, requested_paths) = sync_channel::<PathBuf>(1);
        let (done, filled) = sync_channel(1);
        let limit = Arc::new(PreallocationLimit::default());
        let (disk, bytes, thread_limit) = (Arc::clone(&self.disk), self.bytes, Arc::clone(&limit));
        let thread = tasks.thread("log-fill", move || {
            for path in requested_paths {
                let result = fill_in_background(&disk, path, bytes, &thread_limit);
                if done.send(result).is_err() {
                    break;
                }
            }
        });
        let (paths, thread) = (Some(paths), Some(thread));
        let is_filling = false;
        self.background = Some(PreallocationThread { paths, filled, is_filling, limit, thread });
    }

    /// Continues with the next file, up to `target` bytes; does not wait for the thread if there is
    /// one. Returns the file's path once it is complete. `next_path` names a new file.
    pub(super) fn advance(
        &mut self,
        target: u64,
        next_path: impl FnOnce() -> PathBuf,
    ) -> Result<Option<PathBuf>, StorageError> {
        let Some(thread) = &mut self.background else { return self.fill_inline(target, next_path) };
        if thread.is_filling {
            thread.limit.set(target);
            return match thread.filled.try_recv() {
                Ok(result) => {
                    thread.is_filling = false;
                    result.map(Some)
                }
                // The thread ends early only after a panic, which stops the node.
                Err(TryRecvError::Empty | TryRecvError::Disconnected) => Ok(None),
            };
        }
        if let Some(paths) = &thread.paths {
            thread.limit.begin(target);
            thread.is_filling = paths.try_send(next_path()).is_ok();
        }
        Ok(None)
    }

    /// Sets whether the thread only reserves the rest of a file.
    pub(super) fn skip_zeros(&self, skips: bool) {
        if let Some(thread) = &self.background {
            thread.limit.skips_zeros.store(skips, Ordering::Relaxed);
        }
    }

    /// Returns whether a file is filled as far as the last target allows.
    pub(super) fn is_target_reached(&self) -> bool {
        self.background.as_ref().is_none_or(|thread| thread.limit.is_reached())
    }

    /// Returns a complete file, however long that takes.
    pub(super) fn wait(&mut self, next_path: impl FnOnce() -> PathBuf) -> Filled {
        if let Some(thread) = &mut self.background
            && thread.is_filling
        {
            thread.is_filling = false;
            thread.limit.set(u64::MAX);
            if let Ok(result) = thread.filled.recv() {
                return result;
            }
        }
        let path = self.fill_inline(self.bytes, next_path)?;
        Ok(path.expect("a file that is filled up to its size is whole"))
    }

    /// Removes the file that is being filled, or that is complete and was not taken yet.
    pub(super) fn discard(&mut self) -> Result<(), StorageError> {
        if let Some(file) = self.inline.take() {
            remove(&self.disk, &file.path)?;
        }
        let Some(thread) = self.background.as_mut().filter(|it| it.is_filling) else {
            return Ok(());
        };
        thread.is_filling = false;
        thread.limit.stop.store(true, Ordering::Relaxed);
        thread.limit.set(u64::MAX);
        let filled = thread.filled.recv();
        thread.limit.stop.store(false, Ordering::Relaxed);
        match filled {
            // The thread itself removes an incomplete file.
            Ok(Ok(path)) if self.disk.exists(&path).unwrap_or(true) => remove(&self.disk, &path),
            Ok(Ok(_) | Err(StorageError::Full { .. })) | Err(_) => Ok(()),
            Ok(Err(error)) => Err(error),
        }
    }

    fn fill_inline(
        &mut self,
        target: u64,
        next_path: impl FnOnce() -> PathBuf,
    ) -> Result<Option<PathBuf>, StorageError> {
        let mut file = match self.inline.take() {
            Some(file) => file,
            None => PreallocatedFile::begin(&self.disk, next_path())?,
        };
        match file.fill(target, self.bytes) {
            Ok(()) if file.filled == self.bytes => Ok(Some(file.path)),
            Ok(()) => {
                self.inline = Some(file);
                Ok(None)
            }
            Err(error) => {
                remove(&self.disk, &file.path)?;
                Err(error)
            }
        }
    }
}

fn fill_in_background(
    disk: &Arc<dyn Disk>,
    path: PathBuf,
    bytes: u64,
    limit: &PreallocationLimit,
) -> Result<PathBuf, StorageError> {
    let mut file = PreallocatedFile::begin(disk, path)?;
    while file.filled < bytes && limit.wait(file.filled) {
        let reserved = match limit.skips_zeros.load(Ordering::Relaxed) {
            true => file.reserve(bytes),
            false => Ok(()),
        };
        let target = file.filled + LOG_FILL_SYNC_BYTES;
        if let Err(error) = reserved.and_then(|()| file.fill(target, bytes)) {
            remove(disk, &file.path)?;
            return Err(error);
        }
    }
    if file.filled < bytes {
        remove(disk, &file.path)?;
    }
    Ok(file.path)
}

/// Removes an incomplete file, so that its space is free for other files.
fn remove(disk: &Arc<dyn Disk>, path: &PathBuf) -> Result<(), StorageError> {
    disk.remove(path).map_err(|error| StorageError::io("remove log spare", path, error))
}

impl PreallocatedFile {
    fn begin(disk: &Arc<dyn Disk>, path: PathBuf) -> Result<Self, StorageError> {
        let file = disk
            .open(&path, OpenMode::Create)
            .map_err(|error| StorageError::write("create log spare", &path, error))?;
        Ok(Self { path, file, filled: 0, synced: 0 })
    }

    /// Completes the file without writing zeros, if the file system can do that.
    fn reserve(&mut self, bytes: u64) -> Result<(), StorageError> {
        let failed = |error| StorageError::io("preallocate log segment", &self.path, error);
        if self.file.allocate(bytes).map_err(failed)? {
            self.file.sync().map_err(failed)?;
            (self.filled, self.synced) = (bytes, bytes);
        }
        Ok(())
    }

    fn fill(&mut self, target: u64, bytes: u64) -> Result<(), StorageError> {
        let failed = |error| StorageError::io("preallocate log segment", &self.path, error);
        while self.filled < target.min(bytes) {
            let remaining = usize::try_from(bytes - self.filled).unwrap_or(usize::MAX);
            let zeros = ZEROS.get(..remaining).unwrap_or(ZEROS);
            self.file.write_at(self.filled, zeros).map_err(failed)?;
            self.filled += zeros.len() as u64;
            if self.filled == bytes || self.filled - self.synced >= LOG_FILL_SYNC_BYTES {
                self.file.sync().map_err(failed)?;
                self.synced = self.filled;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::SimDisk;

    const STEP: u64 = LOG_FILL_SYNC_BYTES;

    fn wait_until(condition: impl Fn() -> bool) {
        while !condition() {
            std::thread::yield_now();
        }
    }

    #[test]
    fn file_without_written_zeros_is_complete() {
        let dir = tempfile::tempdir().unwrap();
        let real = crate::disk::RealDisk::new(dir.path()).unwrap();
        for disk in [Arc::new(real) as Arc<dyn Disk>, Arc::new(SimDisk::new())] {
            let mut preallocator = Preallocator::new(Arc::clone(&disk), 4 * STEP);
            preallocator.start_thread(&Tasks::default());
            preallocator.skip_zeros(true);
            assert_eq!(preallocator.advance(0, || "spare".into()).unwrap(), None);
            let path = preallocator.wait(|| unreachable!("the thread has a file")).unwrap();
            let mut content = vec![1; 5 * ZEROS.len()];
            let read = disk.open(&path, OpenMode::Read).unwrap().read_at(0, &mut content).unwrap();
            assert_eq!(content[..read], ZEROS.repeat(4));
        }
    }

    #[test]
    fn the_thread_fills_a_file_as_far_as_the_target_allows() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let path = Path::new("spare");
        let len = || disk.open(path, OpenMode::Read).and_then(|file| file.len()).unwrap_or(0);
        let mut preallocator = Preallocator::new(Arc::clone(&disk), 4 * STEP);
        preallocator.start_thread(&Tasks::default());
        let limit = Arc::clone(&preallocator.background.as_ref().unwrap().limit);
        let awaits = |offset| limit.target.lock().awaited == offset;
        let next_path = || path.to_owned();

        assert_eq!(preallocator.advance(STEP, next_path).unwrap(), None);
        wait_until(|| awaits(2 * STEP));
        assert_eq!(len(), STEP);
        // Too low for another piece, then enough for two.
        assert_eq!(preallocator.advance(2 * STEP - 1, next_path).unwrap(), None);
        assert_eq!(preallocator.advance(3 * STEP, next_path).unwrap(), None);
        wait_until(|| awaits(4 * STEP));
        assert_eq!(len(), 3 * STEP);
        assert_eq!(preallocator.wait(next_path).unwrap(), path);
        assert_eq!(len(), 4 * STEP);

        for target in [STEP, 4 * STEP] {
            assert_eq!(preallocator.advance(target, || "unused".into()).unwrap(), None);
            let unused = || disk.open(Path::new("unused"), OpenMode::Read)?.len();
            wait_until(|| unused().is_ok_and(|len| len == target));
            preallocator.discard().unwrap();
            assert_eq!(disk.list(Path::new("")).unwrap(), [path]);
        }

        // A thread that waits in the middle of a file ends, and leaves no incomplete file.
        assert_eq!(preallocator.advance(STEP, || "next".into()).unwrap(), None);
        wait_until(|| awaits(2 * STEP));
        drop(preallocator);
        assert_eq!(disk.list(Path::new("")).unwrap(), [path]);
    }
}
