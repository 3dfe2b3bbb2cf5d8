//! Keeps a node from starting with an empty log in place of the one that it had: the file `log.used`.
//!
//! Why it exists: `log/` may be on a disk of its own, which may not be mounted. A single node would then
//! serve an empty store under its old cluster id, and a member would be rejected for good by its peers.
//!
//! Promises: the file is written only after the log has durable entries. The check creates no file.

use std::path::Path;
use std::sync::Arc;

use super::error::AppError;
use tetrarch_consensus::Groups;
use tetrarch_consensus::membership::identity::Identity;
use tetrarch_runtime::causes;
use tetrarch_storage::log::has_segments;
use tetrarch_storage::{Disk, OpenMode, StorageError};

/// The name of the empty file in the data directory.
pub(super) const FILE: &str = "log.used";

/// Fails if the directory had a log and has none now.
pub(super) fn check(disk: &dyn Disk, identity: &Identity, root: &Path) -> Result<(), AppError> {
    let (path, failed) = (Path::new(FILE), |source| StorageError::io("check", FILE, source));
    if !disk.exists(path).map_err(failed)? {
        return Ok(());
    }
    if identity.bootstrap_record.is_none() {
        // The file is left from an earlier identity of the directory.
        disk.remove(path).and_then(|()| disk.sync_dir(Path::new(""))).map_err(failed)?;
    } else if !has_segments(disk, Path::new("log"))? {
        return Err(AppError::LogMissing { path: root.join("log").display().to_string() });
    }
    Ok(())
}

/// Writes the file as soon as the node has a catalog, and so a log.
pub(super) async fn record(groups: Arc<Groups>, disk: Arc<dyn Disk>) {
    if groups.catalog().wait_for(Option::is_some).await.is_err() {
        return;
    }
    groups.flush_log().await;
    let write = move || {
        let (path, failed) = (Path::new(FILE), |source| StorageError::io("create", FILE, source));
        if disk.exists(path).map_err(failed)? || !has_segments(&*disk, Path::new("log"))? {
            return Ok(());
        }
        disk.open(path, OpenMode::Create).and_then(|_| disk.sync_dir(Path::new(""))).map_err(failed)
    };
    let tasks = &groups.env().tasks;
    if let Err(error) = tasks.blocking(write).await {
        tasks.fail(causes(&error));
    }
}
