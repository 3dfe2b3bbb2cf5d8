//! Creates and opens the files of checkpoints, and creates and removes the directories of groups.
//!
//! Promises: a directory is removed only while it is empty and has no [`DirectoryGuard`]. One directory always stays,
//! also after a power cut, because [`has_checkpoints`](super::has_checkpoints) detects a lost log by it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::directory::{DROPPED, ROOT, directory, group_of, list};
use super::format::corrupt;
use super::history_file::HistoryTables;
use super::manifest::{FileEntry, Manifest};
use super::open_files::OpenFiles;
use super::pages::PageBudget;
use super::stored_file::{StoredFile, remove_quietly};
use super::{Applied, Parts, RowsFile, Table};
use crate::limits::{FILTERS_PER_INDEX_BYTE, HISTORY_TABLE_BUDGET_PART};
use crate::{Disk, GroupId, StorageError};
use tetrarch_runtime::CollectBTree;

/// Keeps the directory of a group from being removed.
#[derive(Debug)]
pub(super) struct DirectoryGuard;

/// Creates and opens the files of checkpoints.
#[derive(Debug)]
pub(super) struct Files {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) open: Arc<OpenFiles>,
    pub(super) history: Arc<HistoryTables>,
    /// The size of `indexes`, from which the other limits on the memory of indexes and filters derive.
    pub(super) index_bytes_max: usize,
    /// The memory of the block indexes of all files with rows.
    pub(super) indexes: Arc<PageBudget>,
    /// The memory of their Bloom filters.
    pub(super) filters: Arc<PageBudget>,
    pub(super) next_number: AtomicU64,
    /// Locked while directories are removed.
    guards: Mutex<BTreeMap<GroupId, Weak<DirectoryGuard>>>,
}

impl Files {
    /// Creates the files of a disk, of which at most `open_max` are open.
    pub(super) fn new(disk: Arc<dyn Disk>, open_max: usize, index_bytes_max: usize) -> Self {
        let open = OpenFiles::new(open_max);
        let history =
            HistoryTables::new(Arc::clone(&open), index_bytes_max / HISTORY_TABLE_BUDGET_PART);
        Self {
            disk,
            open,
            history,
            index_bytes_max,
            indexes: PageBudget::new(index_bytes_max),
            filters: PageBudget::new(FILTERS_PER_INDEX_BYTE * index_bytes_max),
            next_number: AtomicU64::new(0),
            guards: Mutex::default(),
        }
    }

    /// Returns the handle of a future file, which is removed unless a checkpoint keeps it. The group's directory is
    /// created if it is missing, and stays as long as the handle.
    pub(super) fn new_file(&self, group: GroupId, kind: &str) -> Result<StoredFile, StorageError> {
        let guard = self.guard_directory(group);
        let dir = directory(group);
        self.disk
            .create_dir(&dir)
            .map_err(|e| StorageError::write("create checkpoint directory", &dir, e))?;
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        Ok(StoredFile::future(self.disk.clone(), dir.join(format!("{number}.{kind}")), guard))
    }

    /// Returns the guard of a group's directory, which need not exist.
    pub(super) fn guard_directory(&self, group: GroupId) -> Arc<DirectoryGuard> {
        let mut guards = self.guards.lock();
        let known = guards.entry(group).or_default();
        let guard = known.upgrade().unwrap_or_else(|| Arc::new(DirectoryGuard));
        *known = Arc::downgrade(&guard);
        guard
    }

    /// Removes the directories that have no guard, and no file but `dropped`. Those of the groups in `skipped` are not
    /// examined. A power cut may bring a directory back, and the next start then removes it.
    pub(super) fn remove_empty_directories(&self, skipped: &[GroupId]) -> Result<(), StorageError> {
        let skipped: BTreeSet<GroupId> = skipped.iter().copied().collect_btree();
        let mut guards = self.guards.lock();
        guards.retain(|_, guard| guard.strong_count() > 0);
        let names = list(&*self.disk, Path::new(ROOT))?;
        let groups: Vec<GroupId> = names.iter().filter_map(|name| group_of(name)).collect();
        let mut empty = Vec::new();
        for group in &groups {
            let is_used = guards.contains_key(group) || skipped.contains(group);
            if !is_used && self.finish_drop(&directory(*group))? {
                empty.push(directory(*group));
            }
        }
        if empty.len() == groups.len() {
            empty.pop();
        }
        if !empty.is_empty() {
            // A directory that stays must be durable before the others are removed.
            self.sync(Path::new(ROOT))?;
        }
        for dir in empty {
            if let Err(error) = self.disk.remove_dir(&dir) {
                tracing::warn!(path = %dir.display(), %error, "cannot remove an empty checkpoint directory; the next start tries again");
            }
        }
        Ok(())
    }

    /// Removes `dropped` if it is the last file of a directory; returns whether no other file is left.
    fn finish_drop(&self, dir: &Path) -> Result<bool, StorageError> {
        let names = list(&*self.disk, dir)?;
        if names != [Path::new(DROPPED)] {
            return Ok(names.is_empty());
        }
        // Without `dropped`, a base that came back after a power cut could pass for a whole checkpoint.
        self.sync(dir)?;
        remove_quietly(&*self.disk, &dir.join(DROPPED));
        Ok(true)
    }

    pub(super) fn open_rows(
        &self,
        stored: StoredFile,
        is_increment: bool,
    ) -> Result<RowsFile, StorageError> {
        let table = Table::stored(&stored, &self.open, Arc::clone(&self.indexes))?;
        RowsFile::of(stored, table, is_increment, Arc::clone(&self.filters))
    }

    /// Opens the files of a manifest in its order. `without_history` gets the index and the error of each
    /// history file that cannot be opened, and may accept that.
    pub(super) fn open_parts(
        &self,
        manifest: &Manifest,
        file: &mut dyn FnMut(&Path) -> StoredFile,
        without_history: &mut dyn FnMut(u64, StorageError) -> Result<(), StorageError>,
    ) -> Result<Parts, StorageError> {
        let check = |entry: &FileEntry, stored: &StoredFile, found| match found
            == (manifest.group, entry.index)
        {
            true => Ok(()),
            false => Err(corrupt(stored.path(), 0, "the file is not the one of the manifest")),
        };
        let (mut rows, mut history) = (Vec::new(), Vec::new());
        for entry in &manifest.rows {
            let mut opened = self.open_rows(file(entry.name.as_ref()), !rows.is_empty())?;
            opened.vector.clone_from(&entry.vector);
            check(entry, &opened.stored, (opened.table.group(), opened.table.applied().index))?;
            rows.push(opened);
        }
        for entry in &manifest.history {
            let opened = self.history.open(file(entry.name.as_ref()));
            match opened.and_then(|found| {
                check(entry, &found.stored, (found.group, found.index)).map(|()| found)
            }) {
                Ok(opened) => history.push(opened),
                Err(error) => without_history(entry.index, error)?,
            }
        }
        let applied = Applied { index: manifest.index, metadata: manifest.metadata.clone() };
        let floors = manifest.floors.clone();
        Ok(Parts { group: manifest.group, applied, rows, history, floors, is_whole: false })
    }

    pub(super) fn sync(&self, dir: &Path) -> Result<(), StorageError> {
        self.disk.sync_dir(dir).map_err(|e| StorageError::io("sync checkpoint directory", dir, e))
    }

    pub(super) fn sync_above(&self) -> Result<(), StorageError> {
        self.sync(Path::new(ROOT))?;
        self.sync(Path::new(""))
    }

    pub(super) fn rename(&self, from: &Path, to: &Path) -> Result<(), StorageError> {
        self.disk.rename(from, to).map_err(|e| StorageError::io("rename checkpoint", to, e))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::OpenMode;
    use crate::checkpoint::directory::ROWS_FILE;
    use crate::disk::SimDisk;

    #[test]
    fn directory_stays_for_a_file_that_is_not_created_yet() {
        let disk = Arc::new(SimDisk::new());
        disk.create_dir(&directory(0)).unwrap();
        let files = Files::new(disk.clone(), 1, 0);
        let future = files.new_file(1, ROWS_FILE).unwrap();
        files.remove_empty_directories(&[0]).unwrap();
        disk.open(future.path(), OpenMode::Create).unwrap();
        drop(future);
        files.remove_empty_directories(&[0]).unwrap();
        assert!(!disk.exists(&directory(1)).unwrap());
        assert!(files.guards.lock().is_empty());
    }
}
