//! Stores several chunks at the same time, while the next ones are read.
//!
//! On a slow line fewer chunks are stored at a time. Otherwise all would end together, after so long that the
//! node has ended the stream of rows.
//!
//! Promises: at most [`STORE_PARALLEL_MAX`] chunks are in memory for it. After [`Uploads::end`] all are stored.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use object_store::path::Path;
use object_store::{Attribute, GetOptions, ObjectStore, ObjectStoreExt, PutOptions};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::error::BackupError;
use super::http::InArchive;
use super::limits::{STORE_BYTES_FIRST, STORE_END_WAIT_MAX, STORE_PARALLEL_MAX, STORE_TIME_WANTED};
use super::location::{Bucket, Location, Protocol};
use super::manifest::Chunk;
use super::repository::{Repository, chunk_of};
use super::store_errors::{is_full, is_refusal};

/// The chunks that are being stored; dropping it gives them up.
#[derive(Debug)]
pub(super) struct Uploads {
    tasks: JoinSet<Result<Upload, BackupError>>,
    /// The lengths of the chunks of these tasks, by their hashes.
    running: BTreeMap<String, usize>,
    /// The bytes that the location takes in [`STORE_TIME_WANTED`].
    window: usize,
}

/// An upload that has ended.
#[derive(Debug)]
struct Upload {
    sha256: String,
    /// The bytes of all uploads when it began.
    shared: usize,
    /// How long it took; `None` if the chunk was there already.
    time: Option<Duration>,
}

impl Default for Uploads {
    fn default() -> Self {
        Self { tasks: JoinSet::new(), running: BTreeMap::new(), window: STORE_BYTES_FIRST }
    }
}

impl Uploads {
    /// Begins to store a chunk, as soon as there is capacity for it.
    pub(super) async fn add(
        &mut self,
        repository: &Repository,
        content: Bytes,
    ) -> Result<Chunk, BackupError> {
        let chunk = chunk_of(&content);
        // A group that is read again has the same chunks.
        if self.running.contains_key(&chunk.sha256) {
            return Ok(chunk);
        }
        while !self.has_capacity(content.len()) {
            self.next().await?;
        }
        self.running.insert(chunk.sha256.clone(), content.len());
        let (repository, stored, shared) = (repository.clone(), chunk.clone(), self.bytes());
        self.tasks.spawn(async move {
            let began = Instant::now();
            let was_written = repository.put_chunk(&stored, content).await?;
            Ok(Upload { sha256: stored.sha256, shared, time: was_written.then(|| began.elapsed()) })
        });
        Ok(chunk)
    }

    /// Waits until all chunks are stored.
    pub(super) async fn end(&mut self) -> Result<(), BackupError> {
        while !self.tasks.is_empty() {
            self.next().await?;
        }
        // The task of a chunk has failed, and the caller went on.
        if self.running.is_empty() { Ok(()) } else { Err(BackupError::Stopped) }
    }

    /// Waits for the uploads that still run after a failure, whatever their results.
    pub(super) async fn drain(&mut self) {
        let ended = async {
            while !self.tasks.is_empty() {
                self.next().await.ok();
            }
        };
        tokio::time::timeout(STORE_END_WAIT_MAX, ended).await.ok();
    }

    fn bytes(&self) -> usize {
        self.running.values().sum()
    }

    fn has_capacity(&self, length: usize) -> bool {
        self.tasks.is_empty()
            || (self.tasks.len() < STORE_PARALLEL_MAX && self.bytes() + length <= self.window)
    }

    async fn next(&mut self) -> Result<(), BackupError> {
        let Some(ended) = self.tasks.join_next().await else { return Ok(()) };
        let upload = ended.unwrap_or_else(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_cancelled) => Err(BackupError::Stopped),
        })?;
        self.running.remove(&upload.sha256);
        if let Some(time) = upload.time {
            let shared = u128::try_from(upload.shared).unwrap_or_default();
            let fits = shared * STORE_TIME_WANTED.as_millis() / time.as_millis().max(1);
            let fits = usize::try_from(fits).unwrap_or(usize::MAX);
            // A short upload that ends in time shows only what the location can take at least.
            self.window = if time > STORE_TIME_WANTED { fits } else { fits.max(self.window) };
        }
        Ok(())
    }
}

impl Repository {
    /// Writes the object of a chunk, unless a bucket has it and can read it. Returns whether it was written.
    pub(super) async fn upload(&self, name: &Path, object: Bytes) -> Result<bool, BackupError> {
        let failed = |source| self.error("write", name, source);
        let Location::Bucket(Bucket { protocol, .. }) = &self.location else {
            return self.store.put(name, object.into()).await.map(|_| true).map_err(failed);
        };
        let head = || self.store.get_opts(name, GetOptions { head: true, ..GetOptions::default() });
        let found = head().await;
        if matches!(found, Err(object_store::Error::NotFound { .. })) {
            self.written.lock().chunks.insert(name.clone());
        }
        let found = found.ok().map(|found| (found.meta.size, found.extensions));
        let is_archived =
            found.as_ref().is_some_and(|(_, marks)| marks.get::<InArchive>().is_some());
        if !is_archived && found.is_some_and(|(size, _)| usize::try_from(size) == Ok(object.len()))
        {
            return Ok(false);
        }
        let mut options = PutOptions::default();
        if is_archived && *protocol == Protocol::Azure {
            // A blob may keep the tier of the one that it replaces.
            options.attributes.insert(Attribute::StorageClass, "Hot".into());
        }
        put_once(&*self.store, name, object, options).await.map_err(failed)?;
        if is_archived && head().await.map_err(failed)?.extensions.get::<InArchive>().is_some() {
            return Err(BackupError::Archived(format!("{name} in {}", self.location)));
        }
        Ok(true)
    }
}

/// Writes an object of a bucket, whose name determines its content.
///
/// The response to a try can be lost, and a store that retains objects or is full then rejects the retry. So after a
/// rejection the write has succeeded if the object is there.
pub(super) async fn put_once(
    store: &dyn ObjectStore,
    name: &Path,
    content: Bytes,
    options: PutOptions,
) -> object_store::Result<()> {
    let length = content.len();
    let Err(error) = store.put_opts(name, content.into(), options).await else { return Ok(()) };
    let is_there = (is_refusal(&error) || is_full(&error))
        && store.head(name).await.is_ok_and(|found| usize::try_from(found.size) == Ok(length));
    if is_there { Ok(()) } else { Err(error) }
}
