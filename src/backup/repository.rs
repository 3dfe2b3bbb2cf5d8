//! An open backup location: a directory or a bucket, with chunks and manifests.
//!
//! ```text
//!   chunks/3f/3f9a…     a chunk, compressed with zstd, named by the SHA-256 of its content
//!   backups/ID-HASH.json   a manifest; HASH is the beginning of its SHA-256
//!   points/ID/TIME-HASH.json   a restore point of a backup
//! ```
//!
//! Promises: an object appears under its name only when it is complete and durable. A manifest is written
//! after all its chunks, so a backup that was cut off is in no list. What is read has the content that was
//! written, or is refused. No clean-up runs beside another change.

use std::path::Path as FilePath;
use std::sync::Arc;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures_util::{StreamExt, stream};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutOptions};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};

use super::bucket_lock::BucketLock;
use super::buckets;
use super::directory::{io_error, on_disk, remove_partial_files};
use super::error::BackupError;
use super::failed::Written;
use super::full_bucket::FullBucket;
use super::limits::{CHUNK_READ_BYTES_MAX, COMPRESSION_LEVEL, OBJECT_BYTES_MAX};
use super::listing::is_absent;
use super::location::{Change, Location};
use super::manifest::{Chunk, FORMAT_WITH_COPIES, Manifest};
use super::names::{BACKUPS, CHUNKS};
use super::store_errors::{is_kept_by_bulk_delete, is_refusal, may_take_effect};
use super::uploads::put_once;
use super::waits::Waits;
use tetrarch_runtime::{DirectoryLock, Env, boxed};
use tetrarch_storage::checkpoint::{KeyChange, decode_changes, decode_rows};

/// The hex digits of a manifest's hash in its name.
const HASH_DIGITS: usize = 16;

/// An open backup location.
#[derive(Clone, Debug)]
pub struct Repository {
    pub(super) store: Arc<dyn ObjectStore>,
    pub(super) location: Location,
    pub(super) waits: Waits,
    pub(super) written: Arc<Mutex<Written>>,
    lock: Lock,
}

/// What keeps other processes from a change that excludes this one.
#[derive(Clone, Debug)]
enum Lock {
    /// The repository is only read.
    None,
    /// Released when the last clone of the repository is dropped.
    Directory(#[allow(dead_code, reason = "it is only held")] Arc<DirectoryLock>),
    Bucket(Arc<BucketLock>),
    /// The bucket had no space for the lock of a clean-up.
    FullBucket(Arc<FullBucket>),
}

impl Repository {
    /// Opens a location to read its backups.
    ///
    /// # Errors
    ///
    /// When the location cannot be used.
    pub fn open(location: &Location) -> Result<Self, BackupError> {
        let store = match location {
            Location::Bucket(bucket) => buckets::open(bucket)?,
            Location::Directory(directory) => {
                let store = LocalFileSystem::new_with_prefix(directory)
                    .map_err(|source| location_error(location, source))?;
                Arc::new(store.with_fsync(true))
            }
        };
        Ok(Self::with_store(location, store))
    }

    /// Uses a given store for a location, and takes no lock. Tests pass a store that fails.
    #[doc(hidden)]
    pub fn with_store(location: &Location, store: Arc<dyn ObjectStore>) -> Self {
        Self {
            store,
            location: location.clone(),
            waits: Waits::default(),
            written: Arc::default(),
            lock: Lock::None,
        }
    }

    /// Reports the further calls that take long.
    #[must_use]
    pub fn reporting(self, waits: Waits) -> Self {
        Self { waits, ..self }
    }

    /// Opens a location to add or remove backups. Creates a directory if necessary, for its owner only.
    ///
    /// Call [`Self::close`] when the change has ended.
    ///
    /// # Errors
    ///
    /// When another process makes a change that excludes this one, or the location cannot be used. In a
    /// directory all changes exclude each other; in a bucket several processes can add backups.
    #[boxed]
    pub async fn open_to_change(
        location: &Location,
        change: Change,
        env: &Env,
    ) -> Result<Self, BackupError> {
        if let Location::Directory(directory) = location {
            let directory = directory.clone();
            return env.tasks.blocking(move || Self::open_directory(&directory)).await;
        }
        Self::open(location)?.lock_bucket(change, env).await
    }

    /// Begins a change of a bucket. Tests pass one in memory.
    #[doc(hidden)]
    #[boxed]
    pub async fn lock_bucket(&self, change: Change, env: &Env) -> Result<Self, BackupError> {
        let bucket = Self { lock: Lock::None, written: Arc::default(), ..self.clone() };
        let lock = match bucket.take_bucket_lock(change, env).await {
            Err(error) if error.is_full() && change == Change::RemoveWithoutLock => {
                Lock::FullBucket(Arc::new(FullBucket::open(bucket.clone(), env).await?))
            }
            taken => Lock::Bucket(taken?),
        };
        Ok(Self { lock, ..bucket })
    }

    /// Exchanges the lock of a bucket for that of a clean-up. The lock of a directory excludes all others already.
    pub(super) async fn lock_to_remove(&mut self, env: &Env) -> Result<(), BackupError> {
        if matches!(self.location, Location::Directory(_)) {
            return Ok(());
        }
        if let Lock::Bucket(lock) = std::mem::replace(&mut self.lock, Lock::None) {
            self.release(&lock).await?;
        }
        self.lock = Lock::Bucket(self.take_bucket_lock(Change::Remove, env).await?);
        Ok(())
    }

    pub(super) async fn take_bucket_lock(
        &self,
        change: Change,
        env: &Env,
    ) -> Result<Arc<BucketLock>, BackupError> {
        let taken = BucketLock::take(Arc::clone(&self.store), change, env).await;
        let taken = taken.map_err(|source| location_error(&self.location, source))?;
        let locked = || BackupError::Locked { location: self.location.to_string() };
        taken.map(Arc::new).ok_or_else(locked)
    }

    pub(super) fn with_bucket_lock(&self, lock: Arc<BucketLock>) -> Self {
        Self { lock: Lock::Bucket(lock), ..self.clone() }
    }

    /// Opens a directory for a change. Blocks for as long as its file system does.
    fn open_directory(directory: &FilePath) -> Result<Self, BackupError> {
        let location = &Location::Directory(directory.to_owned());
        if directory.join("identity").exists() {
            return Err(BackupError::DataDirectory(location.to_string()));
        }
        let lock = lock_directory(location, directory)?;
        remove_partial_files(directory)
            .map_err(|error| location_error(location, io_error(error)))?;
        Ok(Self { lock, ..Self::open(location)? })
    }

    /// Ends a change, so that other processes can begin theirs at once. Returns a warning if they may have to
    /// wait; the change itself is not affected.
    #[boxed]
    pub async fn close(self) -> Option<BackupError> {
        match &self.lock {
            Lock::Bucket(lock) => self.release(lock).await.err(),
            Lock::FullBucket(full) => self.release(&*full.lock().await?).await.err(),
            Lock::None => None,
            Lock::Directory(_) => {
                // At a node, this call comes after those of a change that was given up.
                let waits = self.waits.clone();
                let released = on_disk(move || {
                    drop(self);
                    Ok(())
                });
                waits.during("release", &"its lock", released).await.ok();
                None
            }
        }
    }

    async fn release(&self, lock: &BucketLock) -> Result<(), BackupError> {
        let location = self.location.to_string();
        lock.release().await.map_err(|reason| BackupError::NotReleased { location, reason })
    }

    /// Fails if other processes may have begun a change that excludes this one.
    pub(super) fn check_lock(&self) -> Result<(), BackupError> {
        match &self.lock {
            Lock::Bucket(lock) if !lock.is_held() => {
                Err(BackupError::LockLost(self.location.to_string()))
            }
            _ => Ok(()),
        }
    }

    /// Removes objects, and returns their number. One that the store retains is an error, after the others.
    pub(super) async fn remove(&self, names: Vec<Path>) -> Result<u64, BackupError> {
        match &self.lock {
            Lock::FullBucket(full) => full.remove(names).await,
            _ => self.delete(names).await,
        }
    }

    /// Sends the requests of [`Self::remove`], while the lock is not lost.
    pub(super) async fn delete(&self, names: Vec<Path>) -> Result<u64, BackupError> {
        let repository = self.clone();
        let names = stream::iter(names).map(move |name| match repository.check_lock() {
            Ok(()) => Ok(name),
            Err(error) => {
                Err(object_store::Error::Generic { store: "lock", source: Box::new(error) })
            }
        });
        let mut removed = self.store.delete_stream(names.boxed());
        let (mut count, mut refused) = (0, None);
        while let Some(ended) = self.waits.during("remove", &"objects", removed.next()).await {
            match ended {
                // A retry does not find what the first try has removed.
                Ok(_) | Err(object_store::Error::NotFound { .. }) => count += 1,
                Err(source) if is_refusal(&source) || is_kept_by_bulk_delete(&source) => {
                    refused = refused.or(Some(source));
                }
                Err(source) => return Err(self.error("remove", &"objects".into(), source)),
            }
        }
        refused.map_or(Ok(count), |source| Err(self.error("remove", &"objects".into(), source)))
    }

    /// Stores a chunk, unless it is there already. Returns whether it was written.
    pub(super) async fn put_chunk(
        &self,
        chunk: &Chunk,
        content: Bytes,
    ) -> Result<bool, BackupError> {
        let name = chunk_name(chunk);
        let is_bucket = matches!(self.location, Location::Bucket(_));
        // Read, not only looked for: a damaged chunk must not get into a new backup. An object store checks
        // its objects itself, and reading them costs money.
        if !is_bucket {
            let Err(error) = self.chunk(chunk).await else { return Ok(false) };
            if is_absent(&error) {
                self.written.lock().chunks.insert(name.clone());
            }
        }
        let compressed = zstd::bulk::compress(&content, COMPRESSION_LEVEL)
            .map_err(|error| damaged(&name, &error.to_string()))?;
        self.waits.during("write", &name, self.upload(&name, compressed.into())).await
    }

    /// Returns the content of a chunk.
    pub(super) async fn chunk(&self, chunk: &Chunk) -> Result<Bytes, BackupError> {
        let name = chunk_name(chunk);
        let stored = self.read(&name).await?;
        let length = usize::try_from(chunk.bytes).unwrap_or(usize::MAX);
        if length > CHUNK_READ_BYTES_MAX {
            return Err(damaged(&name, "its length is impossible"));
        }
        let content = zstd::bulk::decompress(&stored, length)
            .map_err(|error| damaged(&name, &error.to_string()))?;
        let content = Bytes::from(content);
        if sha256_hex(&content) != chunk.sha256 {
            return Err(damaged(&name, "its hash does not match"));
        }
        Ok(content)
    }

    /// Returns the rows in a chunk.
    pub(super) async fn rows(&self, chunk: &Chunk) -> Result<Vec<(Bytes, Bytes)>, BackupError> {
        decode_rows(&self.chunk(chunk).await?).map_err(|error| chunk.damaged(&error.to_string()))
    }

    /// Returns the changes in a chunk.
    pub(super) async fn changes(&self, chunk: &Chunk) -> Result<Vec<KeyChange>, BackupError> {
        decode_changes(&self.chunk(chunk).await?).map_err(|error| chunk.damaged(&error.to_string()))
    }

    /// Stores a manifest, after all its chunks.
    pub(super) async fn put_manifest(&self, manifest: &Manifest) -> Result<(), BackupError> {
        self.put_record(&format!("{BACKUPS}/{}", manifest.id), manifest).await
    }

    /// Stores a record under a name that ends with its hash.
    pub(super) async fn put_record(
        &self,
        name: &str,
        record: &impl serde::Serialize,
    ) -> Result<(), BackupError> {
        let text = serde_json::to_vec(record).expect("a record is plain JSON");
        let hash = sha256_hex(&text);
        let name =
            Path::from(format!("{name}-{}.json", hash.get(..HASH_DIGITS).unwrap_or_default()));
        self.check_lock()?;
        let put = match self.location {
            Location::Directory(_) => self
                .waits
                .during("write", &name, self.store.put(&name, text.into()))
                .await
                .map(drop),
            Location::Bucket(_) => {
                let put = put_once(&*self.store, &name, text.into(), PutOptions::default()).await;
                self.written.lock().has_uncertain_record |=
                    put.as_ref().is_err_and(may_take_effect);
                put
            }
        };
        put.map_err(|source| self.error("write", &name, source))
    }

    pub(super) async fn manifest(&self, name: &Path) -> Result<Manifest, BackupError> {
        self.record(name).await
    }

    /// Reads a manifest or a point.
    pub(super) async fn record<T: serde::de::DeserializeOwned>(
        &self,
        name: &Path,
    ) -> Result<T, BackupError> {
        /// The part that every format has.
        #[derive(serde::Deserialize)]
        struct Version {
            format: u32,
        }
        let text = self.read(name).await?;
        let hash = sha256_hex(&text);
        let known = name.filename().and_then(|name| name.strip_suffix(".json")?.rsplit('-').next());
        if known != hash.get(..HASH_DIGITS) {
            return Err(damaged(name, "its hash does not match"));
        }
        let wrong = |error: serde_json::Error| damaged(name, &error.to_string());
        let Version { format } = serde_json::from_slice(&text).map_err(wrong)?;
        if format > FORMAT_WITH_COPIES {
            return Err(BackupError::Format { found: format, known: FORMAT_WITH_COPIES });
        }
        serde_json::from_slice(&text).map_err(wrong)
    }

    pub(super) async fn read(&self, name: &Path) -> Result<Bytes, BackupError> {
        let failed = |source| self.error("read", name, source);
        let found = self.waits.during("read", name, self.store.get(name)).await.map_err(failed)?;
        if usize::try_from(found.meta.size).is_ok_and(|size| size <= OBJECT_BYTES_MAX) {
            return self.waits.during("read", name, found.bytes()).await.map_err(failed);
        }
        Err(damaged(name, "it is too long"))
    }

    pub(super) fn error(
        &self,
        action: &'static str,
        name: &Path,
        source: object_store::Error,
    ) -> BackupError {
        let (object, location) = (name.to_string(), self.location.to_string());
        BackupError::Object { action, object, location, source: Box::new(source) }
    }
}

fn lock_directory(location: &Location, directory: &FilePath) -> Result<Lock, BackupError> {
    match DirectoryLock::take(directory) {
        Ok(lock) => Ok(Lock::Directory(Arc::new(lock))),
        Err(error) if error.kind() == std::io::ErrorKind::ResourceBusy => {
            Err(BackupError::Busy(location.to_string()))
        }
        Err(error) => Err(location_error(location, io_error(error))),
    }
}

fn location_error(location: &Location, source: object_store::Error) -> BackupError {
    BackupError::Location { location: location.to_string(), source }
}

/// Returns the name and the length of a chunk with some content.
pub(super) fn chunk_of(content: &[u8]) -> Chunk {
    Chunk { sha256: sha256_hex(content), bytes: u64::try_from(content.len()).unwrap_or(u64::MAX) }
}

pub(super) fn chunk_name(chunk: &Chunk) -> Path {
    let folder = chunk.sha256.get(..2).unwrap_or_default();
    Path::from(format!("{CHUNKS}/{folder}/{}", chunk.sha256))
}

pub(super) fn damaged(name: &Path, reason: &str) -> BackupError {
    BackupError::Damaged { object: name.to_string(), reason: reason.to_owned() }
}

/// Returns the SHA-256 of some content in hex digits.
pub fn sha256_hex(content: &[u8]) -> String {
    HEXLOWER.encode(digest(&SHA256, content).as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn open_to_change(root: &FilePath) -> Result<Repository, BackupError> {
        let location = Location::Directory(root.to_owned());
        Repository::open_to_change(&location, Change::Add, &Env::tokio()).await
    }

    async fn put(repository: &Repository, content: &Bytes) -> Chunk {
        let chunk = chunk_of(content);
        repository.put_chunk(&chunk, content.clone()).await.unwrap();
        chunk
    }

    fn file(root: &FilePath, name: &Path) -> std::path::PathBuf {
        root.join(name.as_ref())
    }

    #[tokio::test]
    async fn a_damaged_chunk_is_found_and_stored_again() {
        let root = tempfile::tempdir().unwrap();
        let repository = open_to_change(root.path()).await.unwrap();
        let busy = open_to_change(root.path()).await.unwrap_err();
        assert!(matches!(busy, BackupError::Busy(_)), "{busy}");
        let content = Bytes::from(vec![7; 1_000]);
        let chunk = put(&repository, &content).await;
        let stored = file(root.path(), &chunk_name(&chunk));
        let other = zstd::bulk::compress(&[8; 1_000], COMPRESSION_LEVEL).unwrap();
        for damage in [b"".as_slice(), b"no zstd", &other] {
            std::fs::write(&stored, damage).unwrap();
            let found = repository.chunk(&chunk).await;
            std::assert_matches!(found, Err(BackupError::Damaged { .. }));
            put(&repository, &content).await;
            assert_eq!(repository.chunk(&chunk).await.unwrap(), content);
        }
    }

    #[tokio::test]
    async fn files_that_a_killed_process_left_are_removed() {
        let root = tempfile::tempdir().unwrap();
        let repository = open_to_change(root.path()).await.unwrap();
        let chunk = put(&repository, &"a".into()).await;
        drop(repository);
        let whole = file(root.path(), &chunk_name(&chunk));
        let partial = std::path::PathBuf::from(format!("{}#12", whole.display()));
        let other = whole.with_file_name("notes#1");
        for file in [&partial, &other] {
            std::fs::write(file, "x").unwrap();
        }
        drop(open_to_change(root.path()).await.unwrap());
        assert!(whole.exists() && !partial.exists());
        assert!(other.exists(), "it is no file of a backup");
    }
}
