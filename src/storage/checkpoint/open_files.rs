//! Limits the number of open checkpoint files.
//!
//! Why it exists: a node with a thousand groups reads a thousand checkpoints, which may be more
//! than the files that the process may open. To open another file, one that was not read recently
//! is closed. It is opened again at its next read.
//!
//! Promises: at most `max` files stay open, beside those that are being opened. A file returns the
//! same bytes after it was closed and opened again, because its [`StoredFile`] keeps it in place.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};

use super::stored_file::StoredFile;
use crate::{DiskFile, OpenMode};

/// The open files, in the order in which they were opened or last skipped.
#[derive(Debug)]
pub(super) struct OpenFiles {
    max: usize,
    open: Mutex<VecDeque<Weak<Slot>>>,
}

/// The state of one file; empty while it is closed.
#[derive(Debug, Default)]
struct Slot {
    file: RwLock<Option<Arc<dyn DiskFile>>>,
    /// Whether the file was read since the last check.
    used: AtomicBool,
}

impl OpenFiles {
    pub(super) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max: max.max(1), open: Mutex::default() })
    }

    /// Returns a checkpoint's file, which is opened at its first read.
    pub(super) fn file(self: &Arc<Self>, stored: StoredFile) -> Arc<dyn DiskFile> {
        Arc::new(Reopened { stored, files: Arc::clone(self), slot: Arc::default() })
    }

    /// Adds a file that was opened, and closes others if there are too many.
    fn opened(&self, slot: &Arc<Slot>) {
        let mut open = self.open.lock();
        open.push_back(Arc::downgrade(slot));
        // Two rounds, because a file that was read since the last check is skipped once.
        for _ in 0..2 * open.len() {
            if open.len() <= self.max {
                return;
            }
            let Some(first) = open.pop_front() else { return };
            let Some(other) = first.upgrade() else { continue };
            let closed = !Arc::ptr_eq(&other, slot)
                && !other.used.swap(false, Ordering::Relaxed)
                // Files that are being read are skipped: waiting for them here would block all
                // others.
                && other.file.try_write().is_some_and(|mut file| file.take().is_some());
            if !closed {
                open.push_back(first);
            }
        }
    }
}

/// A checkpoint's file that is opened when it is read.
#[derive(Debug)]
struct Reopened {
    stored: StoredFile,
    files: Arc<OpenFiles>,
    slot: Arc<Slot>,
}

impl Reopened {
    fn with<T>(&self, read: impl FnOnce(&dyn DiskFile) -> io::Result<T>) -> io::Result<T> {
        if let Some(file) = &*self.slot.file.read() {
            // Written only when it changes, because many threads read one file.
            if !self.slot.used.load(Ordering::Relaxed) {
                self.slot.used.store(true, Ordering::Relaxed);
            }
            return read(&**file);
        }
        let (file, is_new) = {
            let mut slot = self.slot.file.write();
            match &*slot {
                Some(file) => (Arc::clone(file), false),
                None => {
                    let file = self.stored.disk().open(self.stored.path(), OpenMode::Read)?;
                    *slot = Some(Arc::clone(&file));
                    (file, true)
                }
            }
        };
        if is_new {
            self.files.opened(&self.slot);
        }
        read(&*file)
    }
}

impl DiskFile for Reopened {
    fn write_at(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.with(|file| file.read_at(offset, buffer))
    }

    fn is_cached(&self, offset: u64) -> bool {
        self.with(|file| Ok(file.is_cached(offset))).unwrap_or(true)
    }

    fn prefetch(&self, offset: u64, len: u64) {
        // The read reports a file that cannot be opened.
        drop(self.with(|file| {
            file.prefetch(offset, len);
            Ok(())
        }));
    }

    fn sync(&self) -> io::Result<()> {
        self.with(|file| file.sync())
    }

    fn len(&self) -> io::Result<u64> {
        self.with(|file| file.len())
    }

    fn set_len(&self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::checkpoint::{Applied, Checkpoint, CheckpointStore, Writer};
    use crate::disk::SimDisk;

    fn publish(checkpoints: &CheckpointStore, group: u64, index: u64) -> Checkpoint {
        let applied = Applied { index, metadata: Bytes::new() };
        let path = checkpoints.temporary(group).unwrap();
        let mut writer = Writer::create(&*checkpoints.disk(), path, group, applied).unwrap();
        writer.push(b"k", format!("{group}-{index}").as_bytes()).unwrap();
        checkpoints.publish(writer.finish().unwrap()).unwrap()
    }

    #[test]
    fn many_groups_are_read_with_few_open_files() {
        let checkpoints = CheckpointStore::with_limits(Arc::new(SimDisk::new()), 3, 1 << 20);
        let open = || {
            let open = checkpoints.open_files().open.lock();
            let slots = open.iter().filter_map(Weak::upgrade);
            slots.filter(|slot| slot.file.read().is_some()).count()
        };
        let mut tables = Vec::new();
        for group in 0..40 {
            let old = publish(&checkpoints, group, 1);
            // The old checkpoint is no longer current, but its table can still be read.
            let new = publish(&checkpoints, group, 2);
            tables.extend([(group, 1, old), (group, 2, new)]);
        }
        let seed = 5;
        let mut rng = fastrand::Rng::with_seed(seed);
        for _ in 0..500 {
            let (group, index, table) = rng.choice(&tables).unwrap();
            let value = table.get(b"k").unwrap().unwrap();
            assert_eq!(value, format!("{group}-{index}"), "seed {seed}");
            assert!(open() <= 3, "{} are open, seed {seed}", open());
        }
        drop(tables);
        let names = checkpoints.disk().list(std::path::Path::new("checkpoints/g7")).unwrap();
        assert_eq!(names.len(), 1, "files without a reader are removed: {names:?}");
    }
}
