//! Examines the checkpoints of a stopped node: reads every file and checks every checksum.
//!
//! Promises: nothing is written, and a damaged file does not hide the others.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::directory::{DROPPED, ROOT, directory, group_of, list, parse_name};
use super::manifest::{MANIFEST, Manifest};
use super::{Table, reader};
use crate::{Disk, GroupId, StorageError};

/// What a file is to its group's checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// A whole checkpoint.
    Whole,
    /// The manifest of an incremental one.
    Manifest,
    /// Its base, or an increment.
    Rows,
    /// One of its history files.
    History,
}

/// A checkpoint file, and what is wrong with it.
#[derive(Debug)]
pub struct ExaminedCheckpoint {
    /// The group in the name of its directory.
    pub group: GroupId,
    /// What it is.
    pub kind: FileKind,
    /// The applied index in its name or its manifest; 0 for a damaged manifest.
    pub index: u64,
    /// Its path, relative to the data directory.
    pub path: PathBuf,
    /// The length of the file in bytes; 0 if it cannot be read.
    pub bytes: u64,
    /// Why it cannot be used; `None` if every checksum matches.
    pub damage: Option<StorageError>,
    /// Whether some deletions up to its index are only in the manifest's deletion vectors. It and the files before it
    /// are then no earlier checkpoint.
    pub needs_vectors: bool,
}

/// Examines all checkpoints of a data directory, for each group the newest one or the manifest first.
///
/// # Errors
///
/// When a directory cannot be listed.
pub fn examine(disk: &Arc<dyn Disk>) -> Result<Vec<ExaminedCheckpoint>, StorageError> {
    let mut examined = Vec::new();
    for group in list(&**disk, Path::new(ROOT))?.iter().filter_map(|name| group_of(name)) {
        let dir = directory(group);
        let names = list(&**disk, &dir)?;
        let file = |kind, index, name: &Path| {
            let path = dir.join(name);
            let (bytes, damage) = match check(disk, &path, (group, index)) {
                Ok(bytes) => (bytes, None),
                Err(error) => (0, Some(error)),
            };
            ExaminedCheckpoint { group, kind, index, path, bytes, damage, needs_vectors: false }
        };
        if names.contains(&MANIFEST.into()) {
            let (kind, path) = (FileKind::Manifest, dir.join(MANIFEST));
            let (manifest, damage) = match Manifest::read(&**disk, &path, group) {
                Ok(manifest) => (manifest, None),
                Err(error) => (Manifest::default(), Some(error)),
            };
            examined.push(ExaminedCheckpoint {
                group,
                kind,
                index: manifest.index,
                path,
                bytes: 0,
                damage,
                needs_vectors: false,
            });
            let vectors_since = manifest.vectors_since();
            for (kind, entries) in
                [(FileKind::Rows, manifest.rows), (FileKind::History, manifest.history)]
            {
                examined.extend(entries.iter().map(|entry| ExaminedCheckpoint {
                    needs_vectors: vectors_since.is_some_and(|since| entry.index >= since),
                    ..file(kind, entry.index, entry.name.as_ref())
                }));
            }
        } else if !names.contains(&DROPPED.into()) {
            let mut whole: Vec<_> =
                names.iter().filter_map(|name| Some((parse_name(name)?, name))).collect();
            whole.sort();
            examined.extend(
                whole
                    .into_iter()
                    .rev()
                    .map(|((index, _copy), name)| file(FileKind::Whole, index, name)),
            );
        }
    }
    Ok(examined)
}

/// Checks every checksum of a file; returns its length.
fn check(disk: &Arc<dyn Disk>, path: &Path, named: (GroupId, u64)) -> Result<u64, StorageError> {
    let table = Table::of(reader::open_complete(disk, path)?.0, path)?;
    if (table.group(), table.applied().index) != named {
        let reason = "the group or index in the header differs from the file name";
        return Err(super::format::corrupt(path, 0, reason));
    }
    table.verify()?;
    Ok(table.bytes())
}
