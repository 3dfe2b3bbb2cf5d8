//! Keeps a node from starting with a new identity or an empty log in place of the one that it had, or of
//! files that are not its own.
//!
//! Why it exists: `log/` may be on a disk of its own, which may not be mounted. A single node would then
//! serve an empty store under its old cluster id, and a member would be rejected for good by its peers.
//!
//! Promises: the checks create no file. Relies on: a directory gets its identity first, and then all other files.

use std::path::Path;

use super::error::AppError;
use super::security::DATA;
use tetrarch_consensus::membership::identity::Identity;
use tetrarch_runtime::own_files::check_unused;
use tetrarch_storage::checkpoint::has_checkpoints;
use tetrarch_storage::disk::RealDisk;
use tetrarch_storage::log::has_segments;
use tetrarch_storage::{Disk, StorageError};

/// The file in which the log records its end.
pub(super) const END_MARK: &str = "log.used";

/// Fails if a directory has no identity yet, and a name is in use that the node would overwrite or delete.
pub(super) fn check_first_start(root: &Path) -> Result<(), AppError> {
    let disk = RealDisk::existing(root.to_owned());
    if !root.is_dir() || Identity::read(&disk)?.is_some() {
        return Ok(());
    }
    let mut names = Vec::new();
    // The lock file is never written.
    for name in DATA.into_iter().filter(|name| !["LOCK", "identity"].contains(name)) {
        names.extend([name.to_owned(), format!("{name}.new"), format!("{name}.tmp")]);
    }
    let Err(source) = check_unused(root, names).and_then(|()| Identity::check_temporary_file(root))
    else {
        return Ok(());
    };
    // A name that cannot be read as a directory of the node has none of its data.
    let has_log = has_segments(&disk, Path::new("log")).unwrap_or(false);
    if has_log || has_checkpoints(&disk).unwrap_or(false) {
        return Err(AppError::IdentityMissing {
            path: root.join("identity").display().to_string(),
        });
    }
    Err(AppError::Directory { path: root.display().to_string(), source })
}

/// Fails if the directory had an identity or a log, and has none now.
pub(super) fn check(disk: &dyn Disk, root: &Path) -> Result<(), AppError> {
    let (mark, failed) =
        (Path::new(END_MARK), |source| StorageError::io("check", END_MARK, source));
    let path = |name: &str| root.join(name).display().to_string();
    let (has_log, has_rows) = (has_segments(disk, Path::new("log"))?, has_checkpoints(disk)?);
    let has_mark = disk.exists(mark).map_err(failed)?;
    match Identity::read(disk)? {
        None if has_log || has_rows => Err(AppError::IdentityMissing { path: path("identity") }),
        // The mark is left from an earlier identity, or from a log without entries.
        None | Some(Identity { bootstrap_record: None, rejection: None, .. }) if has_mark => {
            Ok(disk.remove(mark).and_then(|()| disk.sync_dir(Path::new(""))).map_err(failed)?)
        }
        Some(Identity { rejection: None, .. }) if !has_log && (has_mark || has_rows) => {
            Err(AppError::LogMissing { path: path("log") })
        }
        _ => Ok(()),
    }
}
