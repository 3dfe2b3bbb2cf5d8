//! Finds the time of the newest backup of one cluster, in a location that other clusters and its own copies may use too.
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
    /// By id; `None` for a backup of another cluster.
    backups: BTreeMap<String, Option<Summary>>,
    /// Whether a copy of the cluster has continued its newest backup.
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
        // After the listing, so that it has the marks of all its own backups in that.
        let own = host.position().await?;
        self.backups.retain(|id, _| names.contains_key(id));
        self.is_continued_by_copy = false;
        let mut newer: Vec<Position> = Vec::new();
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
                newer.push(position.clone());
                continue;
            }
            let time = time_of(id).unwrap_or(0);
            if newest.missing_homes.is_empty() {
                self.is_continued_by_copy = newer.iter().any(|it| it.continues(position));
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
        // For example in an archive class.
        Err(BackupError::Object { source, .. }) if is_refusal(&source) => Ok(None),
        Err(error) if is_lost(&error) => Ok(None),
        Err(error) => Err(error),
    }
}
