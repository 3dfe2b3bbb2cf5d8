//! Removes the chunks of a backup or a restore point that has failed, so that they do not fill the location.
//!
//! The *location* is the directory or bucket with the backups. Their data is in *chunks*, which backups share, and each
//! backup has a *manifest* that lists its chunks. A *restore point* adds later changes to a backup.
//!
//! Promises: it removes only chunks that this process has added and that no backup uses, and runs alone like any other
//! clean-up (`prune`). Other unused chunks may belong to backups whose manifests are only being moved or copied.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use object_store::path::Path;

use super::error::{BackupError, PruneError};
use super::repository::Repository;
use tetrarch_runtime::{Env, boxed};

/// What a process has written since it opened a location.
#[derive(Debug, Default)]
pub(super) struct Written {
    /// The chunks that were not there, and that it began to store.
    pub chunks: BTreeSet<Path>,
    /// Whether a manifest or a point that it failed to store may still appear, and need its chunks.
    pub has_uncertain_record: bool,
}

impl Repository {
    /// Removes the chunks that a failed backup or restore point has added. Returns their number.
    ///
    /// Call [`Self::close`] afterwards.
    ///
    /// # Errors
    ///
    /// When chunks stay, such as while another backup runs.
    #[boxed]
    pub async fn clean_up_after_failure(&mut self, env: &Env) -> Result<u64, BackupError> {
        let written = std::mem::take(&mut *self.written.lock());
        if written.chunks.is_empty() {
            return Ok(0);
        }
        let removed = match written.has_uncertain_record {
            true => Err(PruneError::Uncertain.into()),
            false => self.remove_unused(written.chunks, env).await,
        };
        removed.map_err(|error| BackupError::NotCleanedUp(Box::new(error)))
    }

    /// Takes the location for itself, and removes those of its own chunks that no backup needs.
    async fn remove_unused(&mut self, own: BTreeSet<Path>, env: &Env) -> Result<u64, BackupError> {
        self.lock_to_remove(env).await?;
        let plan = self.plan_keeping_all(own).await?;
        Ok(self.carry_out(&plan).await?.chunks)
    }
}
