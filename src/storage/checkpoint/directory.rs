//! The directory of a group's checkpoint: the names in it, and what a start makes of them.
//!
//! | the directory has | the group's checkpoint is |
//! |---|---|
//! | `manifest` | what that names |
//! | `dropped` | none: this is the manifest of a group that was removed |
//! | neither | the newest `<applied index>.ckpt` |
//!
//! Promises: a file is removed only if a readable manifest, `dropped` or a newer `.ckpt` shows that it is
//! not needed. Missing or damaged history raises the floor of the history; any other damage is an error.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::files::Files;
use super::format::corrupt;
use super::manifest::{MANIFEST, Manifest};
use super::stored_file::{SUSPECT, StoredFile, remove_quietly};
use super::{Checkpoint, Parts};
use crate::{Disk, GroupId, StorageError};
use tetrarch_runtime::{CollectBTree, causes};

pub(super) const ROOT: &str = "checkpoints";
pub(super) const DROPPED: &str = "dropped";
pub(super) const ROWS_FILE: &str = "rows";
pub(super) const HISTORY_FILE: &str = "history";
pub(super) const LINK: &str = "segment";
pub(super) const TEMPORARY_FILE: &str = "tmp";

pub(super) fn directory(group: GroupId) -> PathBuf {
    Path::new(ROOT).join(format!("g{group}"))
}

pub(super) fn group_of(name: &Path) -> Option<GroupId> {
    name.to_str()?.strip_prefix('g')?.parse().ok()
}

/// Returns index and copy number in the name of a whole checkpoint.
pub(super) fn parse_name(name: &Path) -> Option<(u64, u64)> {
    let stem = name.to_str()?.strip_suffix(".ckpt")?;
    match stem.split_once('-') {
        None => Some((stem.parse().ok()?, 0)),
        Some((index, copy)) => Some((index.parse().ok()?, copy.parse().ok()?)),
    }
}

/// Returns the path of a history file's link to a segment of the log.
pub(super) fn link_path(history: &Path, segment: u64) -> PathBuf {
    history.with_extension(format!("{segment}.{LINK}"))
}

/// Returns the number in the name of a file that is not a whole checkpoint. A link has that of its history file.
pub(super) fn number_of(name: &Path) -> Option<u64> {
    let (number, kind) = name.to_str()?.split_once('.')?;
    let is_own = match kind.split_once('.') {
        Some((segment, kind)) => kind == LINK && segment.parse::<u64>().is_ok(),
        None => [ROWS_FILE, HISTORY_FILE, TEMPORARY_FILE].contains(&kind),
    };
    is_own.then(|| number.parse().ok())?
}

pub(super) fn list(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, StorageError> {
    let names = disk.list(dir).map_err(|e| StorageError::io("list checkpoints in", dir, e))?;
    // Some disks list whole paths.
    Ok(names.iter().filter_map(|name| name.file_name().map(PathBuf::from)).collect())
}

/// Returns whether any group has had a checkpoint on this disk. One directory stays even if all groups are dropped.
pub fn has_checkpoints(disk: &dyn Disk) -> Result<bool, StorageError> {
    Ok(list(disk, Path::new(ROOT))?.iter().any(|name| group_of(name).is_some()))
}

/// The directory of a group at a start.
#[derive(Debug)]
pub(super) struct Directory<'a> {
    files: &'a Files,
    group: GroupId,
    /// The names that the storage has created, and that are not known to be needed.
    names: BTreeSet<PathBuf>,
}

impl<'a> Directory<'a> {
    pub(super) fn list(files: &'a Files, group: GroupId) -> Result<Self, StorageError> {
        let is_own = |name: &PathBuf| {
            parse_name(name).is_some()
                || number_of(name).is_some()
                || [MANIFEST, DROPPED, SUSPECT].iter().any(|own| name == Path::new(own))
        };
        let names =
            list(&*files.disk, &directory(group))?.into_iter().filter(is_own).collect_btree();
        Ok(Self { files, group, names })
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.names.contains(Path::new(name))
    }

    pub(super) fn highest_number(&self) -> Option<u64> {
        self.names.iter().filter_map(|name| number_of(name)).max()
    }

    /// Opens the checkpoint, and removes the files that are not needed. `verifies` says whether every
    /// checksum of a checkpoint with so many bytes is checked.
    pub(super) fn open(
        &mut self,
        verifies: &mut dyn FnMut(u64) -> bool,
    ) -> Result<Option<Checkpoint>, StorageError> {
        let mut parts = match (self.has(MANIFEST), self.has(DROPPED)) {
            (true, _) => Some(self.open_incremental()?),
            (false, true) => None,
            (false, false) => self.open_whole()?,
        };
        if let Some(parts) = &mut parts {
            if verifies(Checkpoint::new(parts.clone()).bytes()) || self.has(SUSPECT) {
                verify(parts)?;
            }
            self.names.remove(Path::new(MANIFEST));
            for path in parts.files().flat_map(StoredFile::paths) {
                self.names.remove(Path::new(path.file_name().unwrap_or_default()));
            }
        }
        // Without `manifest` or `dropped`, nothing shows that the files of a manifest are not needed.
        let is_proven = self.has(DROPPED) || parts.as_ref().is_some_and(|parts| !parts.is_whole);
        let is_unproven = |name: &Path| {
            !is_proven
                && name
                    .extension()
                    .is_some_and(|kind| kind == ROWS_FILE || kind == HISTORY_FILE || kind == LINK)
        };
        self.remove(|name| name != Path::new(DROPPED) && !is_unproven(name));
        if self.has(DROPPED) {
            self.files.sync(&directory(self.group))?;
            self.remove(|_| true);
            self.files.sync(&directory(self.group))?;
        }
        Ok(parts.map(Checkpoint::new))
    }

    /// Returns the files that the checkpoint does not use and that were not removed; after an error, all.
    pub(super) fn into_leftovers(self) -> Vec<PathBuf> {
        let names = self.names.into_iter().filter(|name| name != Path::new(MANIFEST));
        names.map(|name| directory(self.group).join(name)).collect()
    }

    fn remove(&mut self, is_removed: impl Fn(&Path) -> bool) {
        let removed: Vec<PathBuf> =
            self.names.iter().filter(|name| is_removed(name)).cloned().collect();
        for name in removed {
            self.names.remove(&name);
            remove_quietly(&*self.files.disk, &directory(self.group).join(name));
        }
    }

    fn kept(&self, name: &Path) -> StoredFile {
        StoredFile::kept(self.files.disk.clone(), directory(self.group).join(name))
    }

    fn open_whole(&self) -> Result<Option<Parts>, StorageError> {
        let newest = self.names.iter().filter_map(|name| Some((parse_name(name)?, name))).max();
        let Some(((index, _copy), name)) = newest else { return Ok(None) };
        let file = self.files.open_rows(self.kept(name), false)?;
        if (file.table.group(), file.table.applied().index) != (self.group, index) {
            let reason = "the group or index in the header differs from the file name";
            return Err(corrupt(file.path(), 0, reason));
        }
        Ok(Some(Parts::whole(file)))
    }

    fn open_incremental(&self) -> Result<Parts, StorageError> {
        let path = directory(self.group).join(MANIFEST);
        let manifest = Manifest::read(&*self.files.disk, &path, self.group)?;
        let mut floor = 0;
        let mut without_history = |index, error| lose_history(&mut floor, index, error);
        let mut parts =
            self.files.open_parts(&manifest, &mut |name| self.kept(name), &mut without_history)?;
        parts.floors.raise(floor);
        Ok(parts)
    }
}

/// Checks every checksum, and leaves out the history files that are damaged.
fn verify(parts: &mut Parts) -> Result<(), StorageError> {
    parts.rows.iter().try_for_each(|file| file.table.verify())?;
    let mut floor = 0;
    for file in std::mem::take(&mut parts.history) {
        match file.read_table().and_then(|table| table.verify()) {
            Ok(()) => parts.history.push(file),
            Err(error) => lose_history(&mut floor, file.index, error)?,
        }
    }
    parts.floors.raise(floor);
    Ok(())
}

/// Raises a floor above a history file if the error is damage.
fn lose_history(floor: &mut u64, index: u64, error: StorageError) -> Result<(), StorageError> {
    let StorageError::Corrupt { .. } = error else { return Err(error) };
    tracing::warn!(
        error = causes(&error),
        "a history file cannot be read: this replica serves watches and views only after index {index}"
    );
    *floor = index.max(*floor);
    Ok(())
}
