//! Finds the time of the newest backup of one cluster, in a place that other clusters may use too.
//!
//! Promises: each manifest is read at most once. One that can never be read does not count, and does not keep the
//! node from making backups.

use std::collections::BTreeMap;

use object_store::path::Path;

use crate::bucket_lock::is_refusal;
use crate::error::BackupError;
use crate::id::{is_of_future, time_of};
use crate::listing::is_lost;
use crate::repository::Repository;

/// Whether the backups that a node has seen are those of its cluster, by their ids.
#[derive(Debug, Default)]
pub(super) struct Known(BTreeMap<String, bool>);

impl Known {
    /// Notes a backup that the node has made.
    pub(super) fn add_own(&mut self, id: &str) {
        self.0.insert(id.to_owned(), true);
    }

    /// Returns the time of the newest backup of a cluster in seconds since 1970, or 0.
    pub(super) async fn newest(
        &mut self,
        repository: &Repository,
        cluster: &str,
        now_ms: u64,
    ) -> Result<i64, BackupError> {
        let names = repository.names().await?;
        self.0.retain(|id, _| names.contains_key(id));
        // A node whose clock was wrong may have made a backup of the future, which must not stop all others.
        for (id, name) in names.iter().rev().filter(|(id, _)| !is_of_future(id, now_ms)) {
            let is_own = match self.0.get(id) {
                Some(is_own) => *is_own,
                None => is_of(repository, name, cluster).await?,
            };
            self.0.insert(id.clone(), is_own);
            if is_own {
                return Ok(time_of(id).unwrap_or(0));
            }
        }
        Ok(0)
    }
}

async fn is_of(repository: &Repository, name: &Path, cluster: &str) -> Result<bool, BackupError> {
    match repository.manifest(name).await {
        Ok(backup) => Ok(backup.cluster.as_deref() == Some(cluster)),
        Err(BackupError::Format { .. }) => Ok(false),
        // For example in an archive class.
        Err(BackupError::Object { source, .. }) if is_refusal(&source) => Ok(false),
        Err(error) if is_lost(&error) => Ok(false),
        Err(error) => Err(error),
    }
}
