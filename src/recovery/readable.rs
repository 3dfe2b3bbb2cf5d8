//! Decides what is used of a group's checkpoint files when some of them are damaged.
//!
//! Promises: the log replaces a damaged checkpoint if it can. Otherwise the readable blocks are used, and
//! every row that any file may have lost is in a lost range. A damaged history file is left out.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::salvage::GroupRows;
use super::salvage::ranges::KeyRange;
use tetrarch_consensus::raft::offline::metadata_at;
use tetrarch_model::rows::DATA;
use tetrarch_model::{CATALOG_KEY, GroupId};
use tetrarch_runtime::limits::EVENTUAL_GROUP_BASE;
use tetrarch_storage::checkpoint::{
    ExaminedCheckpoint, FileKind, SalvagedCheckpoint, manifest_for_salvaged, manifest_of, salvage,
};
use tetrarch_storage::log::OfflineLog;
use tetrarch_storage::{Disk, DiskFile, StorageError};

/// What is used of the files of one group.
#[derive(Debug, Default)]
pub(super) struct Readable {
    /// The files that count as missing, unless they are replaced.
    pub(super) hidden: Vec<PathBuf>,
    /// The readable parts of damaged files.
    pub(super) replaced: Vec<(PathBuf, Arc<dyn DiskFile>)>,
    /// The ranges of rows that these lack, in their order.
    pub(super) lost: Vec<KeyRange>,
    /// The damaged files of an incremental checkpoint, each with its number among those with rows.
    salvaged: Vec<(usize, SalvagedCheckpoint)>,
}

impl Readable {
    /// Removes the rows of the lost ranges, which may be older values from other files. It leaves the keys
    /// that a newer file has, or that no missing block had.
    pub(super) fn remove_outdated(&self, rows: GroupRows<'_>) -> Result<(), StorageError> {
        let Some(checkpoint) = rows.state.current_checkpoint(rows.group.0) else { return Ok(()) };
        let mut remove = |key: Bytes, _row| {
            let mut is_current = rows.group.0 < EVENTUAL_GROUP_BASE && key.first() == Some(&DATA);
            for (number, _) in self.salvaged.iter().filter(|(_, file)| file.may_lack(&key)) {
                is_current = is_current && checkpoint.is_changed_after(*number, &key)?;
            }
            if is_current { Ok(()) } else { rows.put(&key, None) }
        };
        self.lost.iter().try_for_each(|range| rows.for_each(range, &mut remove))
    }
}

/// Returns the group of these files and what is used of them; `None` if none is damaged.
pub(super) fn readable(
    disk: &dyn Disk,
    log: &OfflineLog,
    files: &[ExaminedCheckpoint],
) -> Result<Option<(u64, Readable)>, StorageError> {
    let damaged: Vec<_> = files.iter().filter(|file| file.damage.is_some()).collect();
    let Some(newest) = files.first().filter(|_| !damaged.is_empty()) else { return Ok(None) };
    let group = newest.group;
    let hidden = damaged.iter().map(|file| file.path.clone()).collect();
    let is_logged = |whole: Option<u64>| {
        log.state(group).purged.map(|purged| purged.index) <= whole
            && log.last_readable(group) >= Some(newest.index)
    };
    if newest.kind == FileKind::Whole {
        let whole = files.iter().find(|file| file.damage.is_none()).map(|file| file.index);
        let is_needed = !is_logged(whole) && whole != Some(newest.index);
        let found = is_needed.then(|| salvage_all(disk, log, &[newest])).flatten();
        return Ok(Some((group, Readable { hidden, ..found.unwrap_or_default() })));
    }
    let rows: Vec<_> = files.iter().filter(|file| file.kind == FileKind::Rows).collect();
    let is_usable = |file: &&ExaminedCheckpoint| file.damage.is_none() && !file.needs_vectors;
    let whole: Vec<_> = rows.iter().copied().take_while(is_usable).collect();
    let has_damaged_rows = rows.iter().any(|file| file.damage.is_some());
    let is_needed = newest.damage.is_none()
        && (!has_damaged_rows || !is_logged(whole.last().map(|file| file.index)));
    if let Some(mut found) = is_needed.then(|| salvage_all(disk, log, &rows)).flatten()
        && let Some(manifest) = manifest_for_salvaged(disk, newest, &found.salvaged)
    {
        found.replaced.push((newest.path.clone(), manifest));
        return Ok(Some((group, Readable { hidden, ..found })));
    }
    // The files before the first damaged one are an earlier checkpoint.
    if let Some(manifest) = manifest_of(disk, &whole) {
        let replaced = vec![(newest.path.clone(), manifest)];
        return Ok(Some((group, Readable { hidden, replaced, ..Readable::default() })));
    }
    // Without the manifest, a base that was a whole checkpoint would count as one again.
    let Some(dir) = newest.path.parent() else { return Ok(None) };
    let names = disk.list(dir).map_err(|source| StorageError::io("list", dir, source))?;
    let hidden = names.iter().map(|name| dir.join(name)).collect();
    Ok(Some((group, Readable { hidden, ..Readable::default() })))
}

/// Returns the readable parts of the damaged ones of a checkpoint's files with rows; `None` if one of them has
/// none, or nothing can be applied to them.
fn salvage_all(
    disk: &dyn Disk,
    log: &OfflineLog,
    files: &[&ExaminedCheckpoint],
) -> Option<Readable> {
    let (mut readable, mut lost) = (Readable::default(), Vec::new());
    for (number, file) in files.iter().enumerate().filter(|(_, file)| file.damage.is_some()) {
        let (group, is_raft) = (GroupId(file.group), file.group < EVENTUAL_GROUP_BASE);
        let metadata = if is_raft { metadata_at(log, group, file.index) } else { Bytes::new() };
        let mut found = salvage(disk, file, metadata)?;
        if number > 0 {
            found.read_filter(disk, file);
        }
        let lacks_catalog =
            found.lost.iter().any(|range| range.contains(&Bytes::from_static(CATALOG_KEY)));
        if group == GroupId::SYSTEM && lacks_catalog {
            return None;
        }
        readable.replaced.push((file.path.clone(), Arc::clone(&found.file)));
        lost.extend(found.lost.iter().cloned());
        readable.salvaged.push((number, found));
    }
    lost.sort_by(|one, other| one.start.cmp(&other.start));
    for range in lost {
        match readable.lost.last_mut().filter(|last| range.start < last.end) {
            Some(last) => last.end = range.end.max(last.end.clone()),
            None => readable.lost.push(range),
        }
    }
    Some(readable)
}
