//! Finds the time of the newest backup of one cluster, in a location shared with other clusters and its own copies.
//!
//! A *copy* is a cluster that was started from copies of this one's disks, so its backups have the same cluster id. A
//! [`Position`] tells them apart: one position *continues* another if that is in its past. A backup counts as this
//! cluster's own only if the cluster continues it. A backup may lack *homes*, the namespaces with a Raft group of their
//! own, if they were down.
//!
//! Promises: each manifest is read at most once. One that can never be read does not count, and does not keep the
//! node from making backups.

use std::collections::BTreeMap;

use object_store::path::Path;

use super::Host;
use crate::error::BackupError;
use crate::homes::SavedHome;
use crate::id::{is_of_future, time_of};
use crate::listing::is_lost;
use crate::position::Position;
use crate::repository::Repository;
use crate::store_errors::is_refusal;

/// What a node has read of the backups.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// By id; `None` for a backup of another cluster, or one that can never be read.
    backups: BTreeMap<String, Option<Summary>>,
    /// Whether a copy has made a backup that continues this cluster's newest one, and so looks like its successor.
    pub(super) is_continued_by_copy: bool,
}

/// What a node needs to know of a backup.
#[derive(Debug)]
struct Summary {
    position: Position,
    missing_homes: Vec<SavedHome>,
}

/// The newest backups of a cluster. Times are in seconds since 1970, and 0 without such a backup.
#[derive(Debug, Default)]
pub(super) struct Newest {
    /// The time of the newest one.
    pub(super) time: i64,
    /// The homes that it lacks.
    pub(super) missing_homes: Vec<SavedHome>,
    /// The time of the newest one that lacks no home.
    pub(super) complete_time: i64,
}

impl Known {
    /// Returns the newest backups of a cluster.
    pub(super) async fn newest(
        &mut self,
        repository: &Repository,
        cluster: &str,
        host: &Host,
        now_ms: u64,
    ) -> Result<Newest, BackupError> {
        let names = repository.names().await?;
        // Read after the listing: an earlier position might not continue a backup that was made in between.
        let own = host.position().await?;
        self.backups.retain(|id, _| names.contains_key(id));
        self.is_continued_by_copy = false;
        let mut of_copies: Vec<Position> = Vec::new();
        let mut newest = Newest::default();
        // A node whose clock was wrong may have made a backup of the future, which must not stop all others.
        for (id, name) in names.iter().rev().filter(|(id, _)| !is_of_future(id, now_ms)) {
            if !self.backups.contains_key(id) {
                self.backups.insert(id.clone(), summary(repository, name, cluster).await?);
            }
            let Some(Some(Summary { position, missing_homes })) = self.backups.get(id) else {
                continue;
            };
            if !own.continues(position) {
                of_copies.push(position.clone());
                continue;
            }
            let time = time_of(id).unwrap_or(0);
            // The loop goes back in time, and passes an own backup only if that lacks homes.
            let is_newest = newest.missing_homes.is_empty();
            if is_newest {
                self.is_continued_by_copy = of_copies.iter().any(|copy| copy.continues(position));
                newest = Newest { time, missing_homes: missing_homes.clone(), complete_time: 0 };
            }
            if missing_homes.is_empty() {
                newest.complete_time = time;
                break;
            }
        }
        Ok(newest)
    }
}

/// Reads the manifest of a backup. Returns `None` if it is of another cluster, or can never be read.
async fn summary(
    repository: &Repository,
    name: &Path,
    cluster: &str,
) -> Result<Option<Summary>, BackupError> {
    match repository.manifest(name).await {
        Ok(backup) if backup.cluster.as_deref() == Some(cluster) => {
            let position = Position::of_backup(&backup);
            let missing_homes = backup.homes.into_iter().filter(|home| home.is_missing).collect();
            Ok(Some(Summary { position, missing_homes }))
        }
        Ok(_) | Err(BackupError::Format { .. }) => Ok(None),
        // The object store refuses the read, for example because the manifest is in an archive storage class.
        Err(BackupError::Object { source, .. }) if is_refusal(&source) => Ok(None),
        Err(error) if is_lost(&error) => Ok(None),
        Err(error) => Err(error),
    }
}
