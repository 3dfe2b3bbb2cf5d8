//! Examines the checkpoints of a stopped node: reads every file and checks every checksum.
//!
//! Promises: nothing is written, and a damaged file does not hide the others.

use std::path::{Path, PathBuf};

use super::store::{ROOT, directory, group_of, parse_name};
use super::{Table, reader};
use crate::{Disk, GroupId, StorageError};

/// A checkpoint file, and what is wrong with it.
#[derive(Debug)]
pub struct ExaminedCheckpoint {
    /// The group in the name of its directory.
    pub group: GroupId,
    /// The applied index in its name.
    pub index: u64,
    /// Its path, relative to the data directory.
    pub path: PathBuf,
    /// The length of the file in bytes; 0 if it cannot be read.
    pub bytes: u64,
    /// Why it cannot be used; `None` if every checksum matches.
    pub damage: Option<StorageError>,
}

/// Examines all checkpoints of a data directory, the newest one of each group first.
///
/// # Errors
///
/// When a directory cannot be listed.
pub fn examine(disk: &dyn Disk) -> Result<Vec<ExaminedCheckpoint>, StorageError> {
    let list = |dir: &Path| {
        disk.list(dir).map_err(|error| StorageError::io("list checkpoints in", dir, error))
    };
    let mut examined = Vec::new();
    for group in list(Path::new(ROOT))?.iter().filter_map(|name| group_of(name)) {
        let dir = directory(group);
        let mut files: Vec<_> =
            list(&dir)?.into_iter().filter_map(|name| Some((parse_name(&name)?, name))).collect();
        files.sort();
        for ((index, _copy), name) in files.into_iter().rev() {
            let path = dir.join(name);
            let (bytes, damage) = match check(disk, &path, (group, index)) {
                Ok(bytes) => (bytes, None),
                Err(error) => (0, Some(error)),
            };
            examined.push(ExaminedCheckpoint { group, index, path, bytes, damage });
        }
    }
    Ok(examined)
}

/// Checks every checksum of a file; returns its length.
fn check(disk: &dyn Disk, path: &Path, named: (GroupId, u64)) -> Result<u64, StorageError> {
    let found = reader::inspect(disk, path)?;
    if (found.group, found.applied.index) != named {
        let reason = "the group or index in the header differs from the file name";
        return Err(super::format::corrupt(path, 0, reason));
    }
    Table::open(disk, path)?.verify()?;
    Ok(found.bytes)
}
