//! Reads the directory of a stopped node without changing it.
//!
//! Why it exists: the state of a dead node is computed by the same code as that of a running one, and
//! that code also writes: it removes superseded files and makes new checkpoints.
//!
//! Promises: no file below the old directory is created, changed or removed. New files go to another
//! disk, or are refused if there is none. Removing an old file succeeds and has no effect. Relies on:
//! nobody else changes the old directory meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Disk, DiskFile, OpenMode, RealDisk};

/// A directory that is only read, as a [`Disk`].
#[derive(Debug)]
pub struct OfflineDisk {
    old: RealDisk,
    /// Receives the new files.
    new: Option<Arc<dyn Disk>>,
    /// Files of the old directory that are treated as missing.
    hidden: BTreeSet<PathBuf>,
    /// What is read in place of files of the old directory.
    replaced: BTreeMap<PathBuf, Arc<dyn DiskFile>>,
    /// The files that were created through this disk.
    created: Mutex<BTreeSet<PathBuf>>,
}

impl OfflineDisk {
    /// Reads the directory `old`, without the `hidden` files; new files go to `new`.
    pub fn new(old: &Path, hidden: BTreeSet<PathBuf>, new: Option<Arc<dyn Disk>>) -> Self {
        let old = RealDisk::existing(old.to_owned());
        Self { old, new, hidden, replaced: BTreeMap::new(), created: Mutex::default() }
    }

    /// Reads `file` in place of the old directory's file at `path`.
    pub fn replace(&mut self, path: &Path, file: Arc<dyn DiskFile>) {
        self.hidden.remove(path);
        self.replaced.insert(path.to_owned(), file);
    }

    fn new_disk(&self) -> io::Result<&Arc<dyn Disk>> {
        let refused = || {
            let reason = "the directory of a stopped node is only read";
            io::Error::new(io::ErrorKind::PermissionDenied, reason)
        };
        self.new.as_ref().ok_or_else(refused)
    }

    fn is_created(&self, path: &Path) -> bool {
        self.created.lock().contains(path)
    }
}

impl Disk for OfflineDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if mode == OpenMode::Create {
            let file = self.new_disk()?.open(path, mode)?;
            self.created.lock().insert(path.to_owned());
            return Ok(file);
        }
        if mode == OpenMode::ReadWrite || self.is_created(path) {
            return self.new_disk()?.open(path, mode);
        }
        if self.hidden.contains(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        self.replaced.get(path).cloned().map_or_else(|| self.old.open(path, mode), Ok)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.new_disk()?.rename(from, to)?;
        let mut created = self.created.lock();
        created.remove(from);
        created.insert(to.to_owned());
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        match self.created.lock().remove(path) {
            true => self.new_disk()?.remove(path),
            false => Ok(()),
        }
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.new.as_ref().map_or(Ok(()), |new| new.create_dir(path))
    }

    /// Has no effect: [`Self::list`] does not show whether a directory has new files.
    fn remove_dir(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Returns the names in the old directory only.
    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let mut names = self.old.list(path)?;
        names.retain(|name| !self.hidden.contains(&path.join(name)));
        Ok(names)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        match &self.new {
            Some(new) if new.exists(path)? => new.sync_dir(path),
            _ => Ok(()),
        }
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        Ok(self.is_created(path) || (!self.hidden.contains(path) && self.old.exists(path)?))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.new.as_ref().map_or(Ok(u64::MAX), |new| new.free_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_old_directory_stays_as_it_is() {
        let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::fs::write(old.path().join("a"), "old").unwrap();
        std::fs::write(old.path().join("b"), "hidden").unwrap();
        let (a, b, c) = (Path::new("a"), Path::new("b"), Path::new("c"));
        let read_only = OfflineDisk::new(old.path(), BTreeSet::new(), None);
        for mode in [OpenMode::Create, OpenMode::ReadWrite] {
            let refused = read_only.open(a, mode).unwrap_err();
            assert_eq!(refused.kind(), io::ErrorKind::PermissionDenied);
        }
        read_only.rename(a, c).unwrap_err();
        let written: Arc<dyn Disk> = Arc::new(RealDisk::new(new.path()).unwrap());
        let disk = OfflineDisk::new(old.path(), BTreeSet::from([b.to_owned()]), Some(written));
        assert_eq!(disk.list(Path::new("")).unwrap(), [a]);
        disk.remove(a).unwrap();
        disk.open(a, OpenMode::Create).unwrap().write_at(0, b"new").unwrap();
        disk.rename(a, c).unwrap();
        let content = |path: &Path| {
            let mut bytes = [0; 3];
            disk.open(path, OpenMode::Read).unwrap().read_at(0, &mut bytes).unwrap();
            bytes
        };
        assert_eq!((content(a), content(c)), (*b"old", *b"new"));
        disk.open(b, OpenMode::Read).unwrap_err();
        assert_eq!(std::fs::read(old.path().join("a")).unwrap(), b"old");
        assert_eq!(std::fs::read_dir(old.path()).unwrap().count(), 2);
    }
}
