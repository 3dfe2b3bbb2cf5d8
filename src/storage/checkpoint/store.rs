//! Knows the current checkpoint of each group, and replaces it.
//!
//! Promises: a checkpoint becomes current atomically and durably, by the rename of its file or its
//! manifest and the sync of the directory. The checkpoints that a start finds are durable too, also after a
//! process that ended between rename and sync. No manifest is written before the caller allows it.
//! Relies on: callers that change one group's checkpoint from one thread at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use super::directory::{
    DROPPED, Directory, HISTORY_FILE, ROOT, ROWS_FILE, TEMPORARY_FILE, directory, group_of,
    link_path, list, parse_name,
};
use super::files::Files;
use super::index_writer::IndexWriter;
use super::manifest::MANIFEST;
use super::replaced::ReplacedCheckpoints;
use super::rows_file::{NextRow, write_filtered_base, write_increment};
use super::stored_file::{SUSPECT, StoredFile, remove_quietly};
use super::{
    Applied, Checkpoint, CheckpointFile, CheckpointReceiver, HistoryFile, LinkedSegment, Parts,
    RowsFile, Writer,
};
use crate::limits::{CHECKPOINT_BLOCK_BYTES_MAX, CHECKPOINT_BLOCKS_USUAL};
use crate::log::Segment;
use crate::{Disk, GroupId, OpenMode, StorageError};
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::descriptors::Descriptors;

/// The group whose checkpoints are always whole. It is small, and tells an older release that it cannot
/// use the directory.
const WHOLE_GROUP: GroupId = 0;

/// All checkpoints of a node.
#[derive(Debug)]
pub(crate) struct CheckpointStore {
    files: Arc<Files>,
    current: Mutex<BTreeMap<GroupId, Checkpoint>>,
    pub(crate) replaced: ReplacedCheckpoints,
    /// Files that the start could not use, and that stay until their group gets a checkpoint or is removed.
    leftovers: Mutex<BTreeMap<GroupId, Vec<PathBuf>>>,
    /// The groups whose manifest names history files that were removed.
    outdated_manifests: Mutex<BTreeSet<GroupId>>,
    is_incremental: AtomicBool,
    /// Whether new files give long keys larger blocks.
    has_long_blocks: AtomicBool,
    /// Whether every new checkpoint is whole, also where the last one is not.
    is_copying: bool,
    /// False once the file system has shown that it has no hard links from checkpoints to the log.
    can_link: AtomicBool,
}

impl CheckpointStore {
    /// Finds the checkpoint of every group and removes the rest. `verifies` says whether every checksum of a
    /// group's checkpoint with so many bytes is checked. Also returns the groups whose checkpoint is damaged,
    /// which have no current one.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        is_copying: bool,
        index_bytes_max: usize,
        verifies: &mut dyn FnMut(GroupId, u64) -> bool,
    ) -> Result<(Self, BTreeMap<GroupId, StorageError>), StorageError> {
        let store = Self {
            is_copying,
            ..Self::with_limits(disk, Descriptors::now().checkpoints(), index_bytes_max)
        };
        let (files, mut damaged) = (&*store.files, BTreeMap::new());
        let names = list(&*files.disk, Path::new(ROOT))?;
        if !names.is_empty() {
            files.sync_above()?;
        }
        for group in names.iter().filter_map(|name| group_of(name)) {
            // A name may be only in the page cache, if the last process ended or failed between
            // rename and sync. The log may not be purged up to such a checkpoint.
            files.sync(&directory(group))?;
            let mut found = Directory::list(files, group)?;
            if found.has(MANIFEST) || found.has(DROPPED) {
                store.allow_increments();
            }
            files
                .next_number
                .fetch_max(found.highest_number().map_or(0, |n| n + 1), Ordering::Relaxed);
            match found.open(&mut |bytes| verifies(group, bytes)) {
                Ok(checkpoint) => {
                    store.current.lock().extend(checkpoint.map(|found| (group, found)));
                }
                Err(error @ StorageError::Corrupt { .. }) => drop(damaged.insert(group, error)),
                Err(error) => return Err(error),
            }
            let mut leftovers = found.into_leftovers();
            // The check may just have created this file.
            leftovers.extend(damaged.contains_key(&group).then(|| directory(group).join(SUSPECT)));
            if !leftovers.is_empty() {
                store.leftovers.lock().insert(group, leftovers);
            }
        }
        files.remove_empty_directories(&store.groups())?;
        Ok((store, damaged))
    }

    /// Creates a store that knows no checkpoint, with limits on its open files and on the memory of its block indexes.
    pub(super) fn with_limits(
        disk: Arc<dyn Disk>,
        open_max: usize,
        index_bytes_max: usize,
    ) -> Self {
        Self {
            files: Arc::new(Files::new(disk, open_max, index_bytes_max)),
            current: Mutex::default(),
            replaced: ReplacedCheckpoints::default(),
            leftovers: Mutex::default(),
            outdated_manifests: Mutex::default(),
            is_incremental: AtomicBool::new(false),
            has_long_blocks: AtomicBool::new(false),
            is_copying: false,
            can_link: AtomicBool::new(true),
        }
    }

    #[cfg(test)]
    pub(crate) fn disk(&self) -> Arc<dyn Disk> {
        self.files.disk.clone()
    }

    #[cfg(test)]
    pub(super) fn open_files(&self) -> &super::open_files::OpenFiles {
        &self.files.open
    }

    /// Lets new checkpoints be incremental.
    pub(crate) fn allow_increments(&self) {
        self.is_incremental.store(!self.is_copying, Ordering::Relaxed);
    }

    /// Lets new files give long keys larger blocks.
    pub(crate) fn allow_long_blocks(&self) {
        self.has_long_blocks.store(true, Ordering::Relaxed);
    }

    /// Returns the bytes that the block indexes of all files take in memory.
    pub(crate) fn block_index_bytes(&self) -> u64 {
        (self.files.indexes.used() + self.files.history.memory_bytes()) as u64
    }

    /// Returns the bytes that their Bloom filters take.
    pub(crate) fn filter_bytes(&self) -> u64 {
        self.files.filters.used() as u64
    }

    /// Creates a file of a group, and returns its writer.
    fn create(
        &self,
        stored: &StoredFile,
        group: GroupId,
        applied: Applied,
    ) -> Result<Writer, StorageError> {
        let mut writer = Writer::create(stored.disk(), stored.path().into(), group, applied)?;
        writer.set_index(IndexWriter::bounded(Arc::clone(&self.files), group));
        if self.has_long_blocks.load(Ordering::Relaxed) {
            writer.allow_long_blocks();
        }
        Ok(writer)
    }

    /// Returns whether new checkpoints are incremental, except those of one group.
    pub(crate) fn has_increments(&self) -> bool {
        self.is_incremental.load(Ordering::Relaxed)
    }

    /// Returns whether the next checkpoint of a group is incremental.
    pub(crate) fn is_incremental(&self, group: GroupId) -> bool {
        group != WHOLE_GROUP && self.has_increments()
    }

    pub(crate) fn groups(&self) -> Vec<GroupId> {
        self.current.lock().keys().copied().collect()
    }

    pub(crate) fn current(&self, group: GroupId) -> Option<Checkpoint> {
        self.current.lock().get(&group).cloned()
    }

    /// Returns whether a group has files that no checkpoint uses.
    pub(crate) fn has_leftovers(&self, group: GroupId) -> bool {
        self.leftovers.lock().contains_key(&group)
    }

    /// Returns the bytes of all current files.
    pub(crate) fn bytes(&self) -> u64 {
        self.current.lock().values().map(Checkpoint::bytes).sum()
    }

    /// Visits all current history files. A caller that held their checkpoints instead could be the last
    /// one, and would then have to remove their files.
    pub(crate) fn for_each_history(&self, visit: impl FnMut(&Arc<HistoryFile>)) {
        self.current.lock().values().flat_map(|found| &found.parts().history).for_each(visit);
    }

    /// Returns an unused temporary path in the group's directory.
    #[cfg(test)]
    pub(crate) fn temporary(&self, group: GroupId) -> Result<PathBuf, StorageError> {
        Ok(self.files.new_file(group, TEMPORARY_FILE)?.path().to_owned())
    }

    pub(crate) fn receive(&self, group: GroupId) -> CheckpointReceiver {
        CheckpointReceiver::new(Arc::clone(&self.files), group)
    }

    /// Writes and syncs a base or an increment of at most so many rows. No checkpoint has it yet.
    pub(crate) fn write_rows(
        &self,
        (group, applied): (GroupId, &Applied),
        rows_max: u64,
        is_base: bool,
        next: &mut NextRow<'_>,
    ) -> Result<RowsFile, StorageError> {
        let stored = self.files.new_file(group, ROWS_FILE)?;
        let mut writer = self.create(&stored, group, applied.clone())?;
        let bytes: u64 = self.current.lock().values().map(Checkpoint::rows_files_bytes).sum();
        writer.set_block_bytes(
            usize::try_from(bytes / CHECKPOINT_BLOCKS_USUAL).unwrap_or(usize::MAX),
        );
        match is_base {
            true => write_filtered_base(&mut writer, rows_max, next)?,
            false => write_increment(&mut writer, rows_max, next)?,
        }
        writer.finish()?;
        self.files.open_rows(stored, !is_base)
    }

    /// Returns whether history files may be able to link to segments of the log.
    pub(crate) fn can_link(&self) -> bool {
        self.can_link.load(Ordering::Relaxed)
    }

    /// Links a history file to a segment; returns whether that has worked.
    fn link(&self, file: &StoredFile, segment: &Segment) -> bool {
        let link = link_path(file.path(), segment.seq);
        let linked = file.disk().link(&segment.path, &link).and_then(|()| segment.file.is_linked());
        let error = match linked {
            Ok(true) => return true,
            // The log would reuse the segment.
            Ok(false) => ErrorKind::Unsupported.into(),
            Err(error) => error,
        };
        remove_quietly(file.disk(), &link);
        let lasting =
            [ErrorKind::Unsupported, ErrorKind::CrossesDevices, ErrorKind::PermissionDenied];
        if !lasting.contains(&error.kind()) {
            tracing::warn!(link = %link.display(), %error, "cannot make a hard link to a log segment: copying its values");
        } else if self.can_link.swap(false, Ordering::Relaxed) {
            tracing::info!(
                link = %link.display(), %error,
                "cannot make a hard link to a log segment: history files have copies of all values until the next start"
            );
        }
        false
    }

    /// Writes and syncs a history file, with links to the segments of which it uses so many bytes. No
    /// checkpoint has it yet.
    pub(crate) fn write_history(
        &self,
        group: GroupId,
        header: Applied,
        segments: impl Iterator<Item = (Arc<Segment>, u64)>,
        write: impl FnOnce(&mut Writer) -> Result<(), StorageError>,
    ) -> Result<Arc<HistoryFile>, StorageError> {
        let stored = self.files.new_file(group, HISTORY_FILE)?;
        let mut writer = self.create(&stored, group, header)?;
        writer.set_block_bytes(CHECKPOINT_BLOCK_BYTES_MAX);
        writer.bypass_cache();
        let segments: Vec<_> = segments
            .filter(|(segment, _)| self.link(&stored, segment))
            .map(|(segment, used)| LinkedSegment { number: segment.seq, bytes: segment.len, used })
            .collect();
        stored.set_segments(segments.iter().map(|segment| segment.number));
        writer.set_segments(segments);
        write(&mut writer)?;
        writer.finish()?;
        self.files.history.open(stored)
    }

    /// Makes an incremental checkpoint current; it is durable when this returns. Its files must be synced.
    /// History after its applied index stays out of the current checkpoint, and only the result has it.
    pub(crate) fn commit(&self, parts: Parts) -> Result<Checkpoint, StorageError> {
        let (files, group) = (&*self.files, parts.group);
        assert!(self.is_incremental(group), "group {group} may have no manifest");
        let complete = Checkpoint::new(Parts { is_whole: false, ..parts });
        let (dir, checkpoint) = (directory(group), complete.durable_part());
        for path in checkpoint.parts().files().map(StoredFile::path) {
            // A manifest has only the names of its files.
            assert!(
                path.parent() == Some(dir.as_path()),
                "group {group}: its manifest would name {}",
                path.display()
            );
        }
        let temporary = files.new_file(group, TEMPORARY_FILE)?;
        let path = &dir.join(MANIFEST);
        let failed = |action| move |error| StorageError::write(action, path, error);
        let file = files
            .disk
            .open(temporary.path(), OpenMode::Create)
            .map_err(failed("create manifest"))?;
        file.write_at(0, &checkpoint.parts().manifest().encode().repeat(2))
            .map_err(failed("write manifest"))?;
        file.sync().map_err(|error| StorageError::io("sync manifest", path, error))?;
        // The names of the files must be durable before the manifest that has them.
        files.sync(&dir)?;
        // From the rename on, the next start may find this manifest, whatever fails.
        checkpoint.parts().files().chain([&temporary]).for_each(|file| file.set_kept(true));
        files.rename(temporary.path(), path)?;
        files.sync(&dir)?;
        if self.current(group).is_none() {
            files.sync_above()?;
        }
        if self.outdated_manifests.lock().remove(&group) {
            tracing::info!(group, "the manifest that had no room is written");
        }
        self.make_current(&checkpoint);
        Ok(complete)
    }

    /// Writes a whole checkpoint and makes it current. A failed write leaves no file.
    pub(crate) fn write_whole(
        &self,
        group: GroupId,
        applied: Applied,
        write: impl FnOnce(&mut Writer) -> Result<(), StorageError>,
    ) -> Result<Checkpoint, StorageError> {
        let stored = self.files.new_file(group, TEMPORARY_FILE)?;
        let mut writer = self.create(&stored, group, applied)?;
        write(&mut writer)?;
        let file = writer.finish()?;
        stored.set_kept(true);
        self.publish(file)
    }

    /// Moves the finished file of a whole checkpoint to its final path and makes it current; it is
    /// durable when this returns.
    pub(crate) fn publish(&self, file: CheckpointFile) -> Result<Checkpoint, StorageError> {
        let CheckpointFile { path, group, applied: Applied { index, .. } } = file;
        let (files, dir) = (&*self.files, directory(group));
        assert!(
            self.is_copying || self.current(group).is_none_or(|current| current.parts().is_whole),
            "group {group}: the next start would prefer its manifest to the whole checkpoint at {index}"
        );
        // A second checkpoint at the same index gets another name, because a reader may have the first
        // one open.
        let names = list(&*files.disk, &dir)?;
        let taken = names.iter().filter_map(|name| parse_name(name));
        let final_path = match taken.filter(|(i, _)| *i == index).map(|(_, copy)| copy + 1).max() {
            None => dir.join(format!("{index:020}.ckpt")),
            Some(copy) => dir.join(format!("{index:020}-{copy}.ckpt")),
        };
        files.rename(&path, &final_path)?;
        // The parent directories are synced too, because the first checkpoint of a group created them.
        files.sync(&dir)?;
        files.sync_above()?;
        let stored = StoredFile::kept(files.disk.clone(), final_path);
        let checkpoint = Checkpoint::new(Parts::whole(files.open_rows(stored, false)?));
        self.make_current(&checkpoint);
        Ok(checkpoint)
    }

    /// Makes a received checkpoint current; it is durable when this returns.
    pub(crate) fn adopt(&self, received: &Checkpoint) -> Result<Checkpoint, StorageError> {
        let (group, applied, file) =
            (received.group(), received.applied().clone(), received.base());
        if !received.parts().is_whole {
            // The sender may have turned on the current formats a moment before this node.
            self.allow_increments();
            let (parts, mut renamed) = (received.parts(), Vec::new());
            for (number, file) in parts.files().enumerate() {
                let kind = if number < parts.rows.len() { ROWS_FILE } else { HISTORY_FILE };
                let stored = self.files.new_file(group, kind)?;
                self.files.rename(file.path(), stored.path())?;
                renamed.push(stored);
            }
            let mut renamed = renamed.into_iter();
            let mut next = |_name: &Path| renamed.next().expect("each file was renamed");
            let fails = &mut |_index, error| Err(error);
            return self.commit(self.files.open_parts(&parts.manifest(), &mut next, fails)?);
        }
        if !self.is_incremental(group) {
            return self.publish(CheckpointFile { path: received.path(), group, applied });
        }
        let stored = self.files.new_file(group, ROWS_FILE)?;
        self.files.rename(file.path(), stored.path())?;
        self.commit(Parts::whole(self.files.open_rows(stored, false)?))
    }

    /// Removes a group's checkpoint durably. A file with a handle is removed with the last one. The
    /// directory is removed by the first call, for any group, or the first start that finds it empty.
    pub(crate) fn forget(&self, group: GroupId) -> Result<(), StorageError> {
        if self.current(group).is_some() || self.has_leftovers(group) {
            self.remove_checkpoint(group)?;
        }
        self.files.remove_empty_directories(&self.groups())
    }

    fn remove_checkpoint(&self, group: GroupId) -> Result<(), StorageError> {
        let (files, dir) = (&*self.files, directory(group));
        let _guard = files.guard_directory(group);
        let has_manifest = !self.is_copying && list(&*files.disk, &dir)?.contains(&MANIFEST.into());
        if has_manifest {
            // A base that was a whole checkpoint must not become one again.
            files.rename(&dir.join(MANIFEST), &dir.join(DROPPED))?;
            files.sync(&dir)?;
        }
        let old = self.current.lock().remove(&group);
        self.outdated_manifests.lock().remove(&group);
        self.remove_files(group, old, None);
        files.sync(&dir)
    }

    /// Removes history files at once, also if the manifest still names them: the disk has no space for a
    /// new one. A start before the next commit raises the floor of the whole history above them.
    pub(crate) fn replace_without_manifest(&self, parts: Parts) -> Checkpoint {
        let (group, checkpoint) = (parts.group, Checkpoint::new(parts));
        if self.outdated_manifests.lock().insert(group) {
            tracing::warn!(
                group,
                "the disk has no room for a manifest: removing history files that the old one names; make room while the node runs, or its next start shortens all histories of this replica"
            );
        }
        self.make_current(&checkpoint.durable_part());
        checkpoint
    }

    /// Returns whether the manifest of a group names history files that were removed.
    pub(crate) fn has_outdated_manifest(&self, group: GroupId) -> bool {
        self.outdated_manifests.lock().contains(&group)
    }

    fn make_current(&self, checkpoint: &Checkpoint) {
        let old = self.current.lock().insert(checkpoint.group(), checkpoint.clone());
        // Outside of the lock, because dropping the last handle removes a file.
        self.remove_files(checkpoint.group(), old, Some(checkpoint));
        for file in checkpoint.parts().files() {
            assert!(file.is_kept(), "{} is current, but would be removed", file.path().display());
        }
    }

    /// Removes the leftovers of a group, and the files of an old checkpoint that a new one does not have.
    fn remove_files(&self, group: GroupId, old: Option<Checkpoint>, new: Option<&Checkpoint>) {
        let kept: BTreeSet<&Path> =
            new.iter().flat_map(|new| new.parts().files()).map(StoredFile::path).collect_btree();
        for file in old
            .iter()
            .flat_map(|old| old.parts().files())
            .filter(|file| !kept.contains(file.path()))
        {
            file.set_kept(false);
        }
        drop(old.inspect(|old| self.replaced.add(old)));
        let leftovers = self.leftovers.lock().remove(&group);
        for path in leftovers.iter().flatten().filter(|path| !kept.contains(path.as_path())) {
            remove_quietly(&*self.files.disk, path);
        }
    }
}
