//! Removes the chunks of a backup or a restore point that has failed, so that they do not fill the location.
//!
//! Promises: it is a clean-up that keeps every backup (`prune`), and runs alone like any other. In a location without
//! manifests, which may only have been moved, it removes only the chunks that this process has added.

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
    /// Removes the chunks that no backup needs, after a backup or a restore point has failed. Returns their number.
    ///
    /// A failure that has stored nothing and lacked no space removes nothing: the next backup can still reuse the
    /// chunks of an interrupted one. Call [`Self::close`] afterwards.
    ///
    /// # Errors
    ///
    /// When chunks stay, such as while another backup runs.
    #[boxed]
    pub async fn clean_up_after(
        &mut self,
        failure: &BackupError,
        env: &Env,
    ) -> Result<u64, BackupError> {
        let written = std::mem::take(&mut *self.written.lock());
        if written.chunks.is_empty() && !failure.is_full() {
            return Ok(0);
        }
        let removed = match written.has_uncertain_record {
            true => Err(PruneError::Uncertain.into()),
            false => self.remove_unused(written.chunks, env).await,
        };
        removed.map_err(|error| BackupError::NotCleanedUp(Box::new(error)))
    }

    /// Takes the location for itself, and removes the chunks that no backup needs. This process has added `own`.
    async fn remove_unused(&mut self, own: BTreeSet<Path>, env: &Env) -> Result<u64, BackupError> {
        self.lock_to_remove(env).await?;
        let plan = self.plan_keeping_all(own).await?;
        let pruned = self.carry_out(&plan).await?;
        match plan.chunks_of_unknown_use() {
            0 => Ok(pruned.chunks),
            count => Err(PruneError::NoManifests(count).into()),
        }
    }
}
