//! Looks for backups in the location of `backup-to`, for a founder with an empty data directory.
//!
//! A backup shows that these settings have had a cluster, whose disks may only be unmounted. Any backup counts: the
//! addresses that it names say little, since a container or a pod gets new ones.
//!
//! Promises: a location counts as empty only if it was listed, or is a directory that the node can create. A directory
//! that the node cannot write does not count, since a mount point looks like that while nothing is mounted.

use std::path::Path;

use futures_util::future::BoxFuture;

use crate::app::check::unwritable;
use crate::app::limits::{FOUNDING_BACKUPS_MAX, FOUNDING_BACKUPS_RETRY};
use tetrarch_backup::{Location, Repository};
use tetrarch_consensus::membership::bootstrap::ProbeResult;
use tetrarch_runtime::{Env, causes};

/// The probe of a backup location.
pub(super) struct BackupProbe {
    location: Location,
    env: Env,
    /// The attempt in progress. One that hangs is not given up, since each new one would block another thread.
    attempt: BoxFuture<'static, Result<bool, String>>,
}

impl BackupProbe {
    pub(super) fn new(location: Location, env: &Env) -> Self {
        let attempt = Box::pin(has_backups(location.clone(), env.clone()));
        Self { location, env: env.clone(), attempt }
    }

    pub(super) async fn run(&mut self) -> ProbeResult {
        let Ok(found) = tokio::time::timeout(FOUNDING_BACKUPS_MAX, &mut self.attempt).await else {
            return self.unanswered("it does not respond");
        };
        let next_attempt = has_backups(self.location.clone(), self.env.clone());
        self.attempt = Box::pin(async {
            tokio::time::sleep(FOUNDING_BACKUPS_RETRY).await;
            next_attempt.await
        });
        match found {
            Ok(true) => ProbeResult::Backups { location: self.location.to_string() },
            Ok(false) => ProbeResult::NoCluster,
            Err(failure) => self.unanswered(&failure),
        }
    }

    fn unanswered(&self, failure: &str) -> ProbeResult {
        let reason = format!(
            "it creates no cluster before it can use the backup location {}, which may have backups of an existing \
             cluster. Repair the location, or change `backup-to`: {failure}",
            self.location
        );
        ProbeResult::Unanswered { reason }
    }
}

/// Returns whether a location has a backup, or why that is not known.
async fn has_backups(location: Location, env: Env) -> Result<bool, String> {
    let own_location = location.clone();
    if let Some(repository) = env.tasks.blocking(move || open_if_present(&own_location)).await?
        && !repository.is_empty().await.map_err(|error| causes(&error))?
    {
        return Ok(true);
    }
    let Location::Directory(directory) = location else { return Ok(false) };
    match env.tasks.blocking(move || unwritable("backup-to", &directory, usize::MAX)).await {
        Some(problem) => Err(problem),
        None => Ok(false),
    }
}

/// Opens a location, unless it is a directory that does not exist.
fn open_if_present(location: &Location) -> Result<Option<Repository>, String> {
    if let Location::Directory(directory) = location
        && is_missing(directory)
    {
        return Ok(None);
    }
    Repository::open(location).map(Some).map_err(|error| causes(&error))
}

/// A link to nothing is not missing: its target may be on a file system that is not mounted.
fn is_missing(directory: &Path) -> bool {
    directory.symlink_metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound)
}
