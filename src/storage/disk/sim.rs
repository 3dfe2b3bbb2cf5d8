//! A disk in memory that loses unsynced writes.
//!
//! Why it exists: tests of crash safety cut the power at every sync, which a real disk does not
//! allow. The disk keeps two images of each file: the one that a running program sees, and the one
//! that survives a power cut.
//!
//! Promises: the same calls with the same seed leave the same bytes. After `power_cut` a file has
//! the content of its last sync plus any part of the later writes: none, a prefix torn at a sector,
//! all, or any sectors, as left by drives that reorder writes. Of the names changed after the last
//! `sync_dir` of their directory, some are kept. A failed sync makes nothing durable, and neither
//! does the next one: the system regards those bytes as written, and reads return them until
//! `forget`. Directories are durable at once, but a removed one returns with a file whose removal
//! is lost. Files that were opened before a power cut return errors.

mod volume;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use parking_lot::Mutex;

use super::torn_writes::{Change, Loss, UnsyncedFile};
use super::{Disk, DiskFile, OpenMode};
use crate::blocking::wait_for_disk;

/// A disk in memory with faults on demand; clones share the disk.
#[derive(Clone, Default)]
pub struct SimDisk {
    inner: Arc<Mutex<Inner>>,
    /// Locked while uncached reads stall.
    stall: Arc<Mutex<()>>,
}

#[derive(Default)]
struct Inner {
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    name_changes: Vec<NameChange>,
    directories: BTreeSet<PathBuf>,
    files: BTreeMap<u64, UnsyncedFile>,
    next_file: u64,
    generation: u64,
    syncs: u64,
    operations: u64,
    cut_operation: Option<u64>,
    fail_sync: Option<u64>,
    cut_sync: Option<u64>,
    dead: bool,
    budget: Option<u64>,
    capacity: Option<u64>,
    /// The bytes in the page cache, by file; `None` if it has all.
    cached: Option<Vec<(u64, Range<u64>)>>,
    uncached_reads: u64,
}

#[derive(Clone)]
enum NameChange {
    Create(PathBuf, u64),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let inner = self.inner.lock();
        f.debug_struct("SimDisk")
            .field("files", &inner.names.len())
            .field("syncs", &inner.syncs)
            .finish_non_exhaustive()
    }
}

impl SimDisk {
    /// Creates an empty disk without faults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of syncs of files and directories so far.
    pub fn syncs(&self) -> u64 {
        self.inner.lock().syncs
    }

    /// Makes the sync with the number `nth` fail with EIO; it makes nothing durable.
    pub fn fail_sync(&self, nth: u64) {
        self.inner.lock().fail_sync = Some(nth);
    }

    /// Cuts the power at the sync with the number `nth`: it and all later calls fail until
    /// `power_cut`.
    pub fn die_at_sync(&self, nth: u64) {
        self.inner.lock().cut_sync = Some(nth);
    }

    /// Returns the number of operations so far: changes of files and names, and syncs.
    pub fn operations(&self) -> u64 {
        self.inner.lock().operations
    }

    /// Cuts the power during the operation with the number `nth`. That operation may take effect
    /// completely, partly or not at all. It and all later calls fail.
    pub fn die_at_operation(&self, nth: u64) {
        self.inner.lock().cut_operation = Some(nth);
    }

    /// Sets the bytes by which files may still grow before ENOSPC; `None` removes the limit.
    pub fn set_budget(&self, bytes: Option<u64>) {
        self.inner.lock().budget = bytes;
    }

    /// Empties the page cache. From then on it has only the bytes that are prefetched.
    pub fn empty_page_cache(&self) {
        let mut inner = self.inner.lock();
        (inner.cached, inner.uncached_reads) = (Some(Vec::new()), 0);
    }

    /// Returns the number of reads that the page cache could not serve since it was emptied.
    pub fn uncached_reads(&self) -> u64 {
        self.inner.lock().uncached_reads
    }

    /// Runs `work`, and lets the reads that the page cache cannot serve wait for its end.
    pub fn with_stalled_reads<T>(&self, work: impl FnOnce() -> T) -> T {
        let _stall = self.stall.lock();
        work()
    }

    /// Loses the unsynced changes, except for a part chosen by `seed`, and removes all faults.
    pub fn power_cut(&self, seed: u64) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut inner = self.inner.lock();
        let changes = std::mem::take(&mut inner.name_changes);
        let loss = Loss::by(&mut rng, changes.len());
        for (at, change) in changes.into_iter().enumerate() {
            if loss.keeps(at, &mut rng) {
                change.run(&mut inner.durable_names);
            }
        }
        inner.names = inner.durable_names.clone();
        let parents: Vec<_> =
            inner.names.keys().filter_map(|name| name.parent()).map(Path::to_owned).collect();
        inner.directories.extend(parents);
        let named: BTreeSet<u64> = inner.names.values().copied().collect();
        inner.files.retain(|id, _| named.contains(id));
        for content in inner.files.values_mut() {
            content.lose(&mut rng);
        }
        inner.generation += 1;
        inner.lift_faults();
    }

    /// Simulates a killed and restarted process: no change is lost, but files opened before return
    /// errors.
    pub fn kill(&self) {
        let mut inner = self.inner.lock();
        inner.generation += 1;
        inner.lift_faults();
    }

    /// Flips one bit of a file, in both images.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) -> io::Result<()> {
        let mut inner = self.inner.lock();
        let id = *inner.names.get(path).ok_or(io::ErrorKind::NotFound)?;
        let content = inner.files.get_mut(&id).ok_or(io::ErrorKind::NotFound)?;
        let at = usize::try_from(offset).map_err(io::Error::other)?;
        for image in [&mut content.seen, &mut content.durable] {
            if let Some(byte) = image.get_mut(at) {
                *byte ^= 1 << (bit % 8);
            }
        }
        Ok(())
    }

    fn begin_sync(&self) -> io::Result<parking_lot::MutexGuard<'_, Inner>> {
        let mut inner = self.inner.lock();
        inner.check()?;
        inner.operate()?;
        inner.syncs += 1;
        if inner.cut_sync.is_some_and(|nth| inner.syncs >= nth) {
            inner.dead = true;
            inner.check()?;
        }
        Ok(inner)
    }
}

impl Inner {
    fn check(&self) -> io::Result<()> {
        if self.dead { Err(io::Error::other("the power is cut")) } else { Ok(()) }
    }

    fn is_cached(&self, file: u64, offset: u64, len: u64) -> bool {
        let has = |(id, bytes): &(u64, Range<u64>)| {
            *id == file && bytes.start <= offset && offset + len <= bytes.end
        };
        self.cached.as_ref().is_none_or(|cached| cached.iter().any(has))
    }

    fn lift_faults(&mut self) {
        (self.fail_sync, self.cut_sync, self.cut_operation) = (None, None, None);
        self.dead = false;
    }

    fn charge(&mut self, growth: usize) -> io::Result<()> {
        let growth = growth as u64;
        if growth > 0 && growth > self.free_bytes() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if let Some(budget) = &mut self.budget {
            *budget -= growth;
        }
        Ok(())
    }

    /// Counts an operation, which the caller has just recorded as not yet durable.
    fn operate(&mut self) -> io::Result<()> {
        self.operations += 1;
        self.dead |= self.cut_operation.is_some_and(|nth| self.operations >= nth);
        self.check()
    }

    fn sync_fails(&self) -> io::Result<()> {
        let fails = self.fail_sync == Some(self.syncs);
        if fails { Err(io::Error::from_raw_os_error(5)) } else { Ok(()) }
    }

    fn change_name(&mut self, change: NameChange) -> io::Result<()> {
        change.clone().run(&mut self.names);
        self.name_changes.push(change);
        self.operate()
    }
}

impl NameChange {
    fn run(self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            Self::Create(path, id) => {
                names.insert(path, id);
            }
            Self::Rename(from, to) => {
                if let Some(id) = names.remove(&from) {
                    names.insert(to, id);
                }
            }
            Self::Remove(path) => {
                names.remove(&path);
            }
        }
    }

    fn touches(&self, directory: &Path) -> bool {
        match self {
            Self::Create(path, _) | Self::Remove(path) => path.parent() == Some(directory),
            Self::Rename(from, to) => {
                from.parent() == Some(directory) || to.parent() == Some(directory)
            }
        }
    }
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut inner = self.inner.lock();
        inner.check()?;
        let id = match (inner.names.get(path).copied(), mode) {
            (Some(id), OpenMode::Create) => {
                let content = inner.files.get_mut(&id).ok_or(io::ErrorKind::NotFound)?;
                content.seen.clear();
                content.unsynced.push(Change::Length(0));
                inner.operate()?;
                id
            }
            (Some(id), _) => id,
            (None, OpenMode::Create) => {
                let parent = path.parent().unwrap_or(Path::new(""));
                if parent != Path::new("") && !inner.directories.contains(parent) {
                    return Err(io::ErrorKind::NotFound.into());
                }
                let id = inner.next_file;
                inner.next_file += 1;
                inner.files.insert(id, UnsyncedFile::default());
                inner.change_name(NameChange::Create(path.to_owned(), id))?;
                id
            }
            (None, _) => return Err(io::ErrorKind::NotFound.into()),
        };
        let writable = mode != OpenMode::Read;
        Ok(Arc::new(SimFile { disk: self.clone(), id, generation: inner.generation, writable }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.check()?;
        if !inner.names.contains_key(from) {
            return Err(io::ErrorKind::NotFound.into());
        }
        inner.change_name(NameChange::Rename(from.to_owned(), to.to_owned()))
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.check()?;
        let id = *inner.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        if inner.names.contains_key(to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        inner.change_name(NameChange::Create(to.to_owned(), id))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.check()?;
        if !inner.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        inner.change_name(NameChange::Remove(path.to_owned()))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.inner.lock();
        inner.check()?;
        inner.directories.extend(path.ancestors().map(Path::to_owned));
        Ok(())
    }

    fn remove_dir(&self, path: &Path) -> io::Result<()> {
        if !self.list(path)?.is_empty() {
            return Err(io::ErrorKind::DirectoryNotEmpty.into());
        }
        let mut inner = self.inner.lock();
        if !inner.directories.remove(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        inner.operate()
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        let inner = self.inner.lock();
        inner.check()?;
        let below = inner.names.keys().chain(&inner.directories);
        let names: BTreeSet<PathBuf> = below
            .filter(|name| name.parent() == Some(path))
            .filter_map(|name| name.file_name().map(PathBuf::from))
            .collect();
        Ok(names.into_iter().collect())
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        let mut inner = self.begin_sync()?;
        inner.sync_fails()?;
        let (done, rest) = std::mem::take(&mut inner.name_changes)
            .into_iter()
            .partition::<Vec<_>, _>(|change| change.touches(path));
        inner.name_changes = rest;
        for change in done {
            change.run(&mut inner.durable_names);
        }
        Ok(())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let inner = self.inner.lock();
        inner.check()?;
        Ok(inner.names.contains_key(path) || inner.directories.contains(path))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        Ok(self.inner.lock().free_bytes())
    }
}

struct SimFile {
    disk: SimDisk,
    id: u64,
    generation: u64,
    writable: bool,
}

impl fmt::Debug for SimFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimFile").field("id", &self.id).finish_non_exhaustive()
    }
}

impl SimFile {
    fn with<T>(
        &self,
        inner: &mut Inner,
        run: impl FnOnce(&mut UnsyncedFile) -> T,
    ) -> io::Result<T> {
        if inner.generation != self.generation {
            return Err(io::Error::other("opened before the power was cut"));
        }
        inner.check()?;
        inner.files.get_mut(&self.id).map(run).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn change(&self, change: Change) -> io::Result<()> {
        if !self.writable {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let mut inner = self.disk.inner.lock();
        let len = self.with(&mut inner, |content| content.seen.len())?;
        let end = match &change {
            Change::Write(offset, bytes) => offset + bytes.len(),
            Change::Length(len) => *len,
        };
        inner.charge(end.saturating_sub(len))?;
        self.with(&mut inner, |content| {
            change.run(&mut content.seen);
            content.unsynced.push(change);
        })?;
        inner.operate()
    }
}

impl DiskFile for SimFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        self.change(Change::Write(offset, bytes.to_vec()))
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut inner = self.disk.inner.lock();
        if !inner.is_cached(self.id, offset, buffer.len() as u64) {
            inner.uncached_reads += 1;
            drop(inner);
            wait_for_disk(|| drop(self.disk.stall.lock()));
            inner = self.disk.inner.lock();
        }
        let offset = usize::try_from(offset).map_err(io::Error::other)?;
        self.with(&mut inner, |content| {
            let rest = content.seen.get(offset..).unwrap_or_default();
            let count = rest.len().min(buffer.len());
            if let (Some(to), Some(from)) = (buffer.get_mut(..count), rest.get(..count)) {
                to.copy_from_slice(from);
            }
            count
        })
    }

    fn is_cached(&self, offset: u64) -> bool {
        self.disk.inner.lock().is_cached(self.id, offset, 1)
    }

    fn prefetch(&self, offset: u64, len: u64) {
        if let Some(cached) = &mut self.disk.inner.lock().cached {
            match cached.last_mut() {
                Some((id, last)) if (*id, last.end) == (self.id, offset) => last.end += len,
                _ => cached.push((self.id, offset..offset + len)),
            }
        }
    }

    fn sync(&self) -> io::Result<()> {
        let mut inner = self.disk.begin_sync()?;
        let result = inner.sync_fails();
        self.with(&mut inner, |content| {
            for change in std::mem::take(&mut content.unsynced) {
                if result.is_ok() {
                    change.run(&mut content.durable);
                }
            }
        })?;
        result
    }

    fn forget(&self) -> io::Result<()> {
        self.with(&mut self.disk.inner.lock(), |content| {
            content.seen = content.durable.clone();
            for change in &content.unsynced {
                change.run(&mut content.seen);
            }
        })
    }

    fn is_linked(&self) -> io::Result<bool> {
        let mut inner = self.disk.inner.lock();
        self.with(&mut inner, |_| ())?;
        Ok(inner.names.values().filter(|id| **id == self.id).count() > 1)
    }

    fn len(&self) -> io::Result<u64> {
        self.with(&mut self.disk.inner.lock(), |content| content.seen.len() as u64)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(Change::Length(usize::try_from(len).map_err(io::Error::other)?))
    }
}
