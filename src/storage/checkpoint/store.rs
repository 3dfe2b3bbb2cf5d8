//! Stores checkpoints as `checkpoints/g<group>/<applied index>.ckpt`, and knows the current one of
//! each group.
//!
//! Promises: publishing is atomic and durable (rename, then sync of the directory). At open,
//! temporary and superseded files are removed. The newest checkpoint of each group is current and
//! durable, also after a process that ended between rename and sync. If the header or footer of a
//! newest file is damaged, the store refuses to open, because the log up to it may be purged.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::format::corrupt;
use super::open_files::OpenFiles;
use super::{Checkpoint, CheckpointFile, CheckpointReceiver, Table, reader, remove_quietly};
use crate::{Disk, GroupId, StorageError};
use tetrarch_runtime::descriptors::Descriptors;

pub(super) const ROOT: &str = "checkpoints";

/// All checkpoints of a node.
#[derive(Debug)]
pub(crate) struct CheckpointStore {
    disk: Arc<dyn Disk>,
    current: Mutex<BTreeMap<GroupId, Checkpoint>>,
    files: Arc<OpenFiles>,
    next_temporary: AtomicU64,
}

impl CheckpointStore {
    /// Finds the newest checkpoint of every group and removes the rest.
    pub(crate) fn open(disk: Arc<dyn Disk>) -> Result<Self, StorageError> {
        Self::with_files_open(disk, Descriptors::now().checkpoints())
    }

    /// Opens the store like `open`, with at most `max` open files.
    pub(super) fn with_files_open(disk: Arc<dyn Disk>, max: usize) -> Result<Self, StorageError> {
        let checkpoints = Self {
            disk,
            current: Mutex::new(BTreeMap::new()),
            files: OpenFiles::new(max),
            next_temporary: AtomicU64::new(0),
        };
        let names = checkpoints.list(Path::new(ROOT))?;
        if !names.is_empty() {
            checkpoints.sync_above()?;
        }
        for name in names {
            let Some(group) = group_of(&name) else { continue };
            // The name may be only in the page cache, if the last process ended or failed between
            // rename and sync. The log may not be purged up to such a file, so the directory is
            // synced first.
            checkpoints.sync(&directory(group))?;
            if let Some(newest) = checkpoints.newest(group)? {
                checkpoints.current.lock().insert(group, newest);
            }
        }
        Ok(checkpoints)
    }

    pub(crate) fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }

    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.current.lock().keys().copied().collect()
    }

    pub(crate) fn current(&self, group: GroupId) -> Option<Checkpoint> {
        self.current.lock().get(&group).cloned()
    }

    /// Opens a checkpoint's rows, which are read in place. The table keeps the file.
    pub(crate) fn table(&self, checkpoint: &Checkpoint) -> Result<Table, StorageError> {
        let file = self.files.file(self.disk.clone(), checkpoint.clone());
        Table::of(file, &checkpoint.path())
    }

    #[cfg(test)]
    pub(super) fn open_files(&self) -> &OpenFiles {
        &self.files
    }

    /// Returns the bytes of all current files.
    pub(crate) fn bytes(&self) -> u64 {
        self.current.lock().values().map(Checkpoint::bytes).sum()
    }

    /// Returns an unused temporary path in the group's directory, which is created if it is
    /// missing.
    pub(crate) fn temporary(&self, group: GroupId) -> Result<PathBuf, StorageError> {
        let dir = directory(group);
        self.disk
            .create_dir(&dir)
            .map_err(|e| StorageError::io("create checkpoint directory", &dir, e))?;
        let number = self.next_temporary.fetch_add(1, Ordering::Relaxed);
        Ok(dir.join(format!("{number}.tmp")))
    }

    pub(crate) fn receive(&self, group: GroupId) -> Result<CheckpointReceiver, StorageError> {
        CheckpointReceiver::create(self.disk(), self.temporary(group)?, group)
    }

    /// Moves a finished file to its final path and makes it current; it is durable when this
    /// returns.
    pub(crate) fn publish(&self, file: CheckpointFile) -> Result<Checkpoint, StorageError> {
        let final_path = self.rename(&file.path, file.group, file.applied.index)?;
        let checkpoint =
            Checkpoint::at_path(self.disk.clone(), CheckpointFile { path: final_path, ..file });
        self.make_current(checkpoint.clone());
        Ok(checkpoint)
    }

    /// Moves a received file to its final path and makes it current; it is durable when this
    /// returns.
    pub(crate) fn adopt(&self, received: Checkpoint) -> Result<Checkpoint, StorageError> {
        let final_path =
            self.rename(&received.path(), received.group(), received.applied().index)?;
        received.set_path(final_path);
        self.make_current(received.clone());
        Ok(received)
    }

    /// Removes a group's checkpoint durably. If a handle to it exists, the file is removed with the
    /// last one. The directory stays.
    pub(crate) fn forget(&self, group: GroupId) -> Result<(), StorageError> {
        let removed = self.current.lock().remove(&group);
        let Some(old) = removed else { return Ok(()) };
        old.delete_on_drop();
        drop(old);
        self.sync(&directory(group))
    }

    fn make_current(&self, checkpoint: Checkpoint) {
        let old = self.current.lock().insert(checkpoint.group(), checkpoint);
        // Outside of the lock, because dropping the last handle removes the file.
        if let Some(old) = old {
            old.delete_on_drop();
        }
    }

    fn rename(&self, from: &Path, group: GroupId, index: u64) -> Result<PathBuf, StorageError> {
        let dir = directory(group);
        // A second checkpoint at the same index (an install of the current one) gets another name,
        // because a reader may have the first one open.
        let taken: Vec<(u64, u64)> =
            self.list(&dir)?.iter().filter_map(|name| parse_name(name)).collect();
        let copy = taken.iter().filter(|(i, _)| *i == index).map(|(_, copy)| copy + 1).max();
        let final_path = match copy {
            None => dir.join(format!("{index:020}.ckpt")),
            Some(copy) => dir.join(format!("{index:020}-{copy}.ckpt")),
        };
        self.disk
            .rename(from, &final_path)
            .map_err(|e| StorageError::io("rename checkpoint", &final_path, e))?;
        // The parent directories are synced too, because the first checkpoint of a group created
        // them.
        self.sync(&dir)?;
        self.sync_above()?;
        Ok(final_path)
    }

    fn sync_above(&self) -> Result<(), StorageError> {
        self.sync(Path::new(ROOT))?;
        self.sync(Path::new(""))
    }

    fn sync(&self, dir: &Path) -> Result<(), StorageError> {
        self.disk.sync_dir(dir).map_err(|e| StorageError::io("sync checkpoint directory", dir, e))
    }

    fn newest(&self, group: GroupId) -> Result<Option<Checkpoint>, StorageError> {
        let dir = directory(group);
        let mut files = Vec::new();
        for name in self.list(&dir)? {
            let path = dir.join(&name);
            if let Some(version) = parse_name(&name) {
                files.push((version, path));
            } else if name.extension().is_some_and(|e| e == "tmp") {
                remove_quietly(&*self.disk, &path);
            }
        }
        files.sort();
        let Some(((index, _), path)) = files.pop() else { return Ok(None) };
        let file = reader::inspect(&*self.disk, &path)?;
        if (file.group, file.applied.index) != (group, index) {
            return Err(corrupt(
                &path,
                0,
                "the group or index in the header differs from the file name",
            ));
        }
        for (_, old) in files {
            remove_quietly(&*self.disk, &old);
        }
        Ok(Some(Checkpoint::at_path(self.disk.clone(), file)))
    }

    fn list(&self, dir: &Path) -> Result<Vec<PathBuf>, StorageError> {
        let names =
            self.disk.list(dir).map_err(|e| StorageError::io("list checkpoints in", dir, e))?;
        // Some disks list whole paths.
        Ok(names.iter().filter_map(|name| name.file_name().map(PathBuf::from)).collect())
    }
}

pub(super) fn directory(group: GroupId) -> PathBuf {
    Path::new(ROOT).join(format!("g{group}"))
}

pub(super) fn group_of(name: &Path) -> Option<GroupId> {
    name.to_str()?.strip_prefix('g')?.parse().ok()
}

/// Returns index and copy number in a checkpoint's file name.
pub(super) fn parse_name(name: &Path) -> Option<(u64, u64)> {
    let stem = name.to_str()?.strip_suffix(".ckpt")?;
    match stem.split_once('-') {
        None => Some((stem.parse().ok()?, 0)),
        Some((index, copy)) => Some((index.parse().ok()?, copy.parse().ok()?)),
    }
}
