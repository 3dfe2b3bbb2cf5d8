//! Removes objects from a bucket that is too full to take the lock of a clean-up.
//!
//! A clean-up (`prune`) normally writes a lock object first, which keeps backups out, but a full bucket refuses that
//! write. *Chunks* hold the data, and backups share them. A *manifest* lists the chunks of a backup, and a *point*
//! those of a later restore point.
//!
//! ```text
//!   take the lock ---> it is taken: remove the rest as usual
//!     ^   '---> still full: read some objects, check, delete them, check ---> another process: write them back
//!     '-------------------------------------------------------------------'
//! ```
//!
//! Without the lock, other processes cannot see this one, so it runs only at the operator's request
//! (`prune --no-lock`), who must start no backup meanwhile. The checks are for one that starts nevertheless, such as by
//! a schedule. A process that relies on a chunk has written its lock before it found the chunk, and has written its
//! manifest or point before it ends the lock. So if there is no lock after a deletion, and then no new manifest or
//! point, nobody relies on what was deleted.
//!
//! Promises: nothing is deleted while another process has a lock. If a backup begins during the one request that deletes
//! some objects, they are written back, or the error says to verify that backup.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use object_store::PutOptions;
use object_store::path::Path;
use tokio::sync::Mutex;

use super::bucket_lock::{BucketLock, is_unlocked};
use super::error::{BackupError, PruneError};
use super::limits::{UNLOCKED_DELETE_BYTES, UNLOCKED_DELETE_OBJECTS_MAX};
use super::listing::is_absent;
use super::location::Change;
use super::names::{BACKUPS, LOCKS, POINTS};
use super::repository::Repository;
use super::uploads::put_once;
use tetrarch_runtime::{Env, causes};

/// A clean-up that has begun without its lock.
pub(super) struct FullBucket {
    /// The bucket, without a lock.
    bucket: Repository,
    env: Env,
    /// The manifests and points that were there before the clean-up made its plan.
    records: BTreeSet<Path>,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The objects that the store was asked to delete without the lock.
    deleted: BTreeSet<Path>,
    /// The lock, once there was space for it.
    lock: Option<Arc<BucketLock>>,
}

impl fmt::Debug for FullBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FullBucket").finish_non_exhaustive()
    }
}

impl FullBucket {
    /// Begins a clean-up. Fails if another process has a lock.
    pub(super) async fn open(bucket: Repository, env: &Env) -> Result<Self, BackupError> {
        check_unlocked(&bucket).await?;
        let records = records(&bucket).await?;
        Ok(Self { bucket, env: env.clone(), records, progress: Mutex::default() })
    }

    /// Returns the lock, if it was taken meanwhile.
    pub(super) async fn lock(&self) -> Option<Arc<BucketLock>> {
        self.progress.lock().await.lock.clone()
    }

    /// Removes objects, and returns their number.
    pub(super) async fn remove(&self, names: Vec<Path>) -> Result<u64, BackupError> {
        let mut progress = self.progress.lock().await;
        let mut names = VecDeque::from(names);
        let mut count = 0;
        while !names.is_empty() {
            if progress.lock.is_none() {
                progress.lock = self.try_lock(&progress.deleted).await?;
            }
            if let Some(lock) = &progress.lock {
                let locked = self.bucket.with_bucket_lock(Arc::clone(lock));
                return Ok(count + locked.delete(names.into()).await?);
            }
            let copies = self.read_next(&mut names).await?;
            count += self.delete_unlocked(copies, &mut progress.deleted).await?;
        }
        Ok(count)
    }

    /// Takes the lock; returns `None` if the bucket is still full.
    async fn try_lock(
        &self,
        deleted: &BTreeSet<Path>,
    ) -> Result<Option<Arc<BucketLock>>, BackupError> {
        let lock = match self.bucket.take_bucket_lock(Change::Remove, &self.env).await {
            Err(error) if error.is_full() => return Ok(None),
            taken => taken?,
        };
        if let Err(error) = self.check_records(deleted).await {
            // The caller learns of the first failure.
            lock.release().await.ok();
            return Err(error);
        }
        Ok(Some(lock))
    }

    /// Takes the next objects from a queue, and returns those that exist with their contents.
    async fn read_next(
        &self,
        names: &mut VecDeque<Path>,
    ) -> Result<Vec<(Path, Bytes)>, BackupError> {
        let mut copies = Vec::new();
        let mut bytes = 0;
        while bytes < UNLOCKED_DELETE_BYTES
            && copies.len() < UNLOCKED_DELETE_OBJECTS_MAX
            && let Some(name) = names.pop_front()
        {
            let content = match self.bucket.read(&name).await {
                Err(error) if is_absent(&error) => continue,
                read => read?,
            };
            bytes += content.len();
            copies.push((name, content));
        }
        Ok(copies)
    }

    /// Deletes objects, and writes them back unless it is certain that no other process has begun meanwhile.
    async fn delete_unlocked(
        &self,
        copies: Vec<(Path, Bytes)>,
        deleted: &mut BTreeSet<Path>,
    ) -> Result<u64, BackupError> {
        self.check_alone(deleted).await?;
        let names: Vec<Path> = copies.iter().map(|(name, _)| name.clone()).collect();
        deleted.extend(names.iter().cloned());
        let count = self.bucket.delete(names).await;
        let Err(disturbed) = self.check_alone(deleted).await else { return count };
        for (name, content) in copies {
            let written = put_once(&*self.bucket.store, &name, content, PutOptions::default());
            written.await.map_err(|error| PruneError::NotWrittenBack(causes(&error)))?;
        }
        Err(disturbed)
    }

    /// Fails if another process changes the bucket, or has changed it. The locks must be read first.
    async fn check_alone(&self, deleted: &BTreeSet<Path>) -> Result<(), BackupError> {
        check_unlocked(&self.bucket).await?;
        self.check_records(deleted).await
    }

    /// Fails if another process has added or removed a manifest or a point.
    async fn check_records(&self, deleted: &BTreeSet<Path>) -> Result<(), BackupError> {
        let now = records(&self.bucket).await?;
        match now.symmetric_difference(&self.records).find(|name| !deleted.contains(name)) {
            Some(name) => Err(PruneError::Changed(name.to_string()).into()),
            None => Ok(()),
        }
    }
}

async fn check_unlocked(bucket: &Repository) -> Result<(), BackupError> {
    match is_unlocked(&*bucket.store).await {
        Ok(true) => Ok(()),
        Ok(false) => Err(BackupError::Locked { location: bucket.location.to_string() }),
        Err(source) => Err(bucket.error("list", &Path::from(LOCKS), source)),
    }
}

/// Returns the names of all manifests and points.
async fn records(bucket: &Repository) -> Result<BTreeSet<Path>, BackupError> {
    let mut names = BTreeSet::new();
    for folder in [BACKUPS, POINTS] {
        names.extend(bucket.list(&Path::from(folder)).await?);
    }
    Ok(names)
}
