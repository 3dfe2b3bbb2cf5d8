//! Segment files: their names, and the pool of empty files.
//!
//! Why it exists: emptied segments are reused, because a file of full size is quicker to sync than
//! one that grows. `preallocate` makes the new ones.
//!
//! Promises: a renamed file is written to only after its directory was synced, so that a power cut
//! never leaves new content under an old name. The size of a spare file is durable, and its content is
//! never read. A segment to which a history file links is never reused.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::SECTOR;
use super::preallocate::Preallocator;
use crate::limits::LOG_ENTRY_PART;
use crate::{Disk, DiskFile, OpenMode, StorageError};
use tetrarch_runtime::Tasks;

/// A segment file in use.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) seq: u64,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) len: u64,
}

/// Returns the path of a segment.
pub(super) fn segment_path(dir: &Path, seq: u64) -> PathBuf {
    dir.join(format!("segment-{seq:010}.log"))
}

/// Returns the number in a segment's file name.
pub(super) fn segment_seq(name: &Path) -> Option<u64> {
    name.to_str()?.strip_prefix("segment-")?.strip_suffix(".log")?.parse().ok()
}

/// Returns whether a directory has a segment, as that of every log has to which something was written.
///
/// # Errors
///
/// When the directory cannot be listed.
pub fn has_segments(disk: &dyn Disk, dir: &Path) -> Result<bool, StorageError> {
    let names =
        disk.list(dir).map_err(|error| StorageError::io("list log directory", dir, error))?;
    Ok(names.iter().any(|name| segment_seq(name).is_some()))
}

fn spare_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("spare-{number:010}.log"))
}

fn spare_number(name: &Path) -> Option<u64> {
    name.to_str()?.strip_prefix("spare-")?.strip_suffix(".log")?.parse().ok()
}

/// The pool of empty files for future segments.
#[derive(Debug)]
pub(super) struct SegmentPool {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    bytes: u64,
    free: Vec<PathBuf>,
    next_number: u64,
    preallocator: Preallocator,
}

impl SegmentPool {
    /// Finds the spare files of a directory; removes those of another size.
    pub(super) fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        names: &[PathBuf],
        bytes: u64,
    ) -> Result<Self, StorageError> {
        let mut pool = Self {
            preallocator: Preallocator::new(Arc::clone(&disk), bytes),
            disk,
            dir: dir.to_owned(),
            bytes,
            free: Vec::new(),
            next_number: 0,
        };
        for name in names {
            let Some(number) = spare_number(name) else { continue };
            pool.next_number = pool.next_number.max(number);
            let path = dir.join(name);
            let failed = |error| StorageError::io("read log spare", &path, error);
            let file = pool.disk.open(&path, OpenMode::Read).map_err(failed)?;
            if file.len().map_err(failed)? == bytes {
                // The last process may have been killed before it synced the last zeros.
                file.sync().map_err(failed)?;
                pool.free.push(path);
            } else {
                pool.remove(&path)?;
            }
        }
        Ok(pool)
    }

    /// Changes the size of future segments, before the first one is prepared.
    pub(super) fn resize(&mut self, bytes: u64) -> Result<(), StorageError> {
        (self.bytes, self.preallocator) = (bytes, Preallocator::new(Arc::clone(&self.disk), bytes));
        std::mem::take(&mut self.free).iter().try_for_each(|path| self.remove(path))
    }

    /// Returns the number of complete files in the pool.
    pub(super) fn len(&self) -> usize {
        self.free.len()
    }

    /// Fills new segment files on a separate thread from now on.
    pub(super) fn fill_in_background(&mut self, tasks: &Tasks) {
        self.preallocator.start_thread(tasks);
    }

    /// Puts an emptied segment into the pool, or removes it if the pool has `max` files or the file has
    /// another name.
    pub(super) fn recycle(
        &mut self,
        path: &Path,
        len: u64,
        max: usize,
    ) -> Result<(), StorageError> {
        let failed = |error| StorageError::io("recycle log segment", path, error);
        let file = self.disk.open(path, OpenMode::Read).map_err(failed)?;
        if file.is_linked().map_err(failed)? {
            // This is only advice: histories are seldom read.
            drop(file.forget());
            self.remove(path)?;
        } else if len == self.bytes && self.free.len() < max {
            let spare = next_path(&self.dir, &mut self.next_number);
            self.disk.rename(path, &spare).map_err(failed)?;
            self.free.push(spare);
        } else {
            self.remove(path)?;
        }
        self.sync_dir()
    }

    /// Removes all files but one.
    pub(super) fn keep_one(&mut self) -> Result<(), StorageError> {
        if !self.free.is_empty() {
            self.preallocator.discard()?;
        }
        let others = self.free.split_off(self.free.len().min(1));
        others.iter().try_for_each(|path| self.remove(path))
    }

    /// Continues to fill the next file up to `target` bytes, unless the pool has one. Returns
    /// whether that is done: a thread may still be filling, and find no space.
    pub(super) fn prepare(&mut self, target: u64, skips_zeros: bool) -> Result<bool, StorageError> {
        if self.free.is_empty() {
            self.preallocator.skip_zeros(skips_zeros);
            let next_path = || next_path(&self.dir, &mut self.next_number);
            self.free.extend(self.preallocator.advance(target, next_path)?);
        }
        Ok(!self.free.is_empty() || self.preallocator.is_target_reached())
    }

    /// Waits until the pool has a file.
    pub(super) fn complete_next(&mut self) -> Result<(), StorageError> {
        if self.free.is_empty() {
            self.free.push(self.preallocator.wait(|| next_path(&self.dir, &mut self.next_number))?);
        }
        Ok(())
    }

    /// Renames a spare file to a segment; the caller writes its header.
    pub(super) fn take(&mut self, seq: u64) -> Result<Segment, StorageError> {
        self.complete_next()?;
        let spare = self.free.pop().expect("the pool has a file");
        let path = segment_path(&self.dir, seq);
        self.disk
            .rename(&spare, &path)
            .map_err(|error| StorageError::io("rename log segment", &spare, error))?;
        self.sync_dir()?;
        let file = self
            .disk
            .open(&path, OpenMode::ReadWrite)
            .map_err(|error| StorageError::io("open log segment", &path, error))?;
        Ok(Segment { seq, path, file, len: self.bytes })
    }

    fn remove(&self, path: &Path) -> Result<(), StorageError> {
        self.disk.remove(path).map_err(|error| StorageError::io("remove log segment", path, error))
    }

    fn sync_dir(&self) -> Result<(), StorageError> {
        self.disk
            .sync_dir(&self.dir)
            .map_err(|error| StorageError::io("sync log directory", &self.dir, error))
    }
}

fn next_path(dir: &Path, number: &mut u64) -> PathBuf {
    *number += 1;
    spare_path(dir, *number)
}

/// Returns the smallest size of a segment that takes an entry of so many bytes.
pub const fn segment_bytes_for(entry_bytes: u64) -> u64 {
    (LOG_ENTRY_PART * (entry_bytes + SECTOR)).next_multiple_of(SECTOR)
}
