//! Finds the time of the newest backup of one cluster, in a location that other clusters and its own copies may use too.
//!
//! Promises: each manifest is read at most once. One that can never be read does not count, and does not keep the
//! node from making backups.

use std::collections::BTreeMap;

use object_store::path::Path;

use super::Host;
use crate::error::BackupError;
use crate::id::{is_of_future, time_of};
use crate::listing::is_lost;
use crate::position::Position;
use crate::repository::Repository;
use crate::store_errors::is_refusal;

/// What a node has read of the backups.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// By id; `None` for a backup of another cluster.
    positions: BTreeMap<String, Option<Position>>,
    /// Whether a copy of the cluster has continued its newest backup.
    pub(super) is_continued_by_copy: bool,
}

impl Known {
    /// Returns the time of the newest backup of a cluster in seconds since 1970, or 0.
    pub(super) async fn newest(
        &mut self,
        repository: &Repository,
        cluster: &str,
        host: &Host,
        now_ms: u64,
    ) -> Result<i64, BackupError> {
        let names = repository.names().await?;
        // After the listing, so that it has the marks of all its own backups in that.
        let own = host.position().await?;
        self.positions.retain(|id, _| names.contains_key(id));
        self.is_continued_by_copy = false;
        let mut newer: Vec<Position> = Vec::new();
        // A node whose clock was wrong may have made a backup of the future, which must not stop all others.
        for (id, name) in names.iter().rev().filter(|(id, _)| !is_of_future(id, now_ms)) {
            if !self.positions.contains_key(id) {
                self.positions.insert(id.clone(), position(repository, name, cluster).await?);
            }
            let Some(Some(position)) = self.positions.get(id) else { continue };
            if own.continues(position) {
                self.is_continued_by_copy = newer.iter().any(|it| it.continues(position));
                return Ok(time_of(id).unwrap_or(0));
            }
            newer.push(position.clone());
        }
        Ok(0)
    }
}

async fn position(
    repository: &Repository,
    name: &Path,
    cluster: &str,
) -> Result<Option<Position>, BackupError> {
    match repository.manifest(name).await {
        Ok(backup) => {
            Ok((backup.cluster.as_deref() == Some(cluster)).then(|| Position::of_backup(&backup)))
        }
        Err(BackupError::Format { .. }) => Ok(None),
        // For example in an archive class.
        Err(BackupError::Object { source, .. }) if is_refusal(&source) => Ok(None),
        Err(error) if is_lost(&error) => Ok(None),
        Err(error) => Err(error),
    }
}
