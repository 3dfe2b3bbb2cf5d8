//! The lock of a bucket: an object that its holder writes again and again.
//!
//! ```text
//!   locks/add-3f9a…            the lock of one process
//!   locks/add-3f9a….7          its renewal, if the store refuses to overwrite objects
//!   locks/add-3f9a….released   its end, if the store refuses to remove objects
//! ```
//!
//! Why it exists: a clean-up must not remove a chunk that a backup in progress relies on. Several backups
//! can be made at the same time, and a clean-up runs alone.
//!
//! Each process writes its own object first, and then looks for those of others. So of two processes that
//! exclude each other, at least one sees the other, and gives up. An object that was not written again for
//! [`LOCK_EXPIRES`] is that of a process that was killed; the clock of the store says how old it is.
//!
//! Promises: while [`BucketLock::is_held`] says so, no other process has a lock that excludes this one. Objects
//! with other names are ignored. Relies on: a store whose lists have every object that was written before, as
//! those of all large clouds.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use object_store::path::Path;
use object_store::{GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt, PutOptions, PutPayload};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::http::StoreTime;
use super::limits::{
    LOCK_EXPIRES, LOCK_HELD_MAX, LOCK_RELEASE_PAUSE, LOCK_RELEASE_WAIT_MAX, LOCK_REMOVALS_MAX,
    LOCK_RENEW,
};
use super::location::Change;
use super::names::{self, LOCKS};
use super::store_errors::{is_full, is_refusal};
use super::uploads::put_once;
use tetrarch_runtime::{CollectBTree, Env, Instant, causes};

/// The ending of the object that says that a lock has ended.
const RELEASED: &str = "released";

/// The lock of a bucket; dropping it ends its renewal.
pub(super) struct BucketLock {
    store: Arc<dyn ObjectStore>,
    name: Path,
    env: Env,
    /// When the last successful renewal began.
    renewed: Arc<Mutex<Instant>>,
    renewal: JoinHandle<()>,
}

impl fmt::Debug for BucketLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BucketLock").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Drop for BucketLock {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

/// Returns the beginning of the names of locks for a change.
fn kind(change: Change) -> &'static str {
    match change {
        Change::Add => "add",
        Change::Remove | Change::RemoveWithoutLock => "remove",
    }
}

/// An object of a lock.
struct Part<'a> {
    object: &'a ObjectMeta,
    /// The name of the lock's first object.
    lock: &'a str,
    change: Change,
    is_release: bool,
}

impl<'a> Part<'a> {
    /// Returns `None` for an object that no lock has written.
    fn of(object: &'a ObjectMeta) -> Option<Self> {
        let name = object.location.as_ref();
        let (lock, ending) = name.split_once('.').unwrap_or((name, "0"));
        let (word, _id) = lock.strip_prefix(LOCKS)?.strip_prefix('/')?.split_once('-')?;
        let change =
            [Change::Add, Change::Remove].into_iter().find(|change| kind(*change) == word)?;
        let is_release = ending == RELEASED;
        let is_own = names::is_object(lock) && (is_release || ending.parse::<u64>().is_ok());
        is_own.then_some(Self { object, lock, change, is_release })
    }
}

impl BucketLock {
    /// Takes the lock; returns `None` if another process has one that excludes it.
    pub(super) async fn take(
        store: Arc<dyn ObjectStore>,
        change: Change,
        env: &Env,
    ) -> object_store::Result<Option<Self>> {
        let name = Path::from(format!("{LOCKS}/{}-{:016x}", kind(change), env.rng.next()));
        let renewed = Arc::new(Mutex::new(env.clock.now()));
        if let Err(error) = create(&*store, &name).await {
            if !is_refusal(&error) && !is_full(&error) {
                // The store may have the object although its answer was lost.
                drop(release(store, name, env));
            }
            return Err(error);
        }
        let renewal = renew(Arc::clone(&store), name.clone(), Arc::clone(&renewed), env);
        let lock = Self { store, name, env: env.clone(), renewed, renewal };
        let is_free = lock.is_free(change).await;
        if !matches!(is_free, Ok(true)) {
            // The caller learns of the first failure.
            lock.release().await.ok();
        }
        Ok(is_free?.then_some(lock))
    }

    /// Returns whether no other process excludes this one. Removes the locks of killed processes.
    async fn is_free(&self, change: Change) -> object_store::Result<bool> {
        let objects = list(&*self.store).await?;
        let Some(own) = objects.iter().find(|object| object.location == self.name) else {
            let source = "it does not list an object that was just written".into();
            return Err(object_store::Error::Generic { store: "the object store", source });
        };
        let others =
            objects.iter().filter_map(Part::of).filter(|part| part.lock != self.name.as_ref());
        let (mut expired, recent): (Vec<_>, Vec<_>) = others.partition(|part| {
            (own.last_modified - part.object.last_modified)
                .to_std()
                .is_ok_and(|age| age > LOCK_EXPIRES)
        });
        // The oldest first: the store may retain the others. Another process may have removed them.
        expired.sort_by_key(|part| part.object.last_modified);
        let names =
            expired.iter().take(LOCK_REMOVALS_MAX).map(|part| Ok(part.object.location.clone()));
        let removals = self.store.delete_stream(stream::iter(names.collect::<Vec<_>>()).boxed());
        timeout(LOCK_RELEASE_WAIT_MAX, removals.count()).await.ok();

        Ok(held(recent).iter().all(|part| part.change == Change::Add && change == Change::Add))
    }

    /// Returns whether the lock is still held, and will be until a request that begins now has ended.
    pub(super) fn is_held(&self) -> bool {
        self.env.clock.now().since(*self.renewed.lock()) <= LOCK_HELD_MAX
    }

    /// Releases the lock, or returns why that has not happened yet. Then the process goes on trying while it
    /// runs, so that it does not wait for its own lock.
    pub(super) async fn release(&self) -> Result<(), String> {
        self.renewal.abort();
        let mut result = release(Arc::clone(&self.store), self.name.clone(), &self.env);
        timeout(LOCK_RELEASE_WAIT_MAX, result.changed()).await.ok();
        result.borrow().clone()
    }
}

/// Returns whether no process has a lock. Writes nothing.
pub(super) async fn is_unlocked(store: &dyn ObjectStore) -> object_store::Result<bool> {
    let earlier = list(store).await?;
    let Some(any) = earlier.iter().find_map(Part::of) else { return Ok(true) };
    let head = GetOptions { head: true, ..GetOptions::default() };
    let found = store.get_opts(&any.object.location, head).await.ok();
    let now = found.and_then(|found| found.extensions.get::<StoreTime>().copied());
    // Without the time of the store, no lock is known to have expired.
    let is_recent = |part: &Part<'_>| {
        now.is_none_or(|StoreTime(now)| {
            let age = now - part.object.last_modified.timestamp();
            age <= LOCK_EXPIRES.as_secs().cast_signed()
        })
    };
    // Listed after that time, so that no renewal is missed.
    let objects = list(store).await?;
    Ok(held(objects.iter().filter_map(Part::of).filter(is_recent).collect()).is_empty())
}

async fn list(store: &dyn ObjectStore) -> object_store::Result<Vec<ObjectMeta>> {
    store.list(Some(&Path::from(LOCKS))).try_collect().await
}

/// Returns the parts of the locks that were not released.
fn held(mut parts: Vec<Part<'_>>) -> Vec<Part<'_>> {
    let released: BTreeSet<_> =
        parts.iter().filter(|part| part.is_release).map(|part| part.lock).collect_btree();
    parts.retain(|part| !released.contains(part.lock));
    parts
}

/// Writes a new object of a lock. It is empty, so that it fits into most buckets that take no chunk any more.
async fn create(store: &dyn ObjectStore, name: &Path) -> object_store::Result<()> {
    put_once(store, name, Bytes::new(), PutOptions::default()).await
}

/// Runs a task of a lock. A panic of the library ends only this task, and the lock expires.
fn spawn(env: &Env, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    env.tasks.spawn_to_end("backup-lock", AssertUnwindSafe(task).catch_unwind().map(drop))
}

/// Tries to end a lock until it has expired. Returns the result of the last try.
fn release(
    store: Arc<dyn ObjectStore>,
    name: Path,
    env: &Env,
) -> watch::Receiver<Result<(), String>> {
    let (sender, result) = watch::channel(Err("the store does not answer".to_owned()));
    let tries = async move {
        loop {
            let ended = end(&*store, &name).await;
            let is_final = ended.as_ref().err().is_none_or(is_refusal);
            sender.send_modify(|result| *result = ended.map_err(|error| causes(&error)));
            if is_final {
                return;
            }
            tokio::time::sleep(LOCK_RELEASE_PAUSE).await;
        }
    };
    drop(spawn(env, timeout(LOCK_EXPIRES, tries).map(drop)));
    result
}

/// Removes the object of a lock, or else writes that it has ended.
async fn end(store: &dyn ObjectStore, name: &Path) -> object_store::Result<()> {
    match store.delete(name).await {
        Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
        Err(_) => create(store, &Path::from(format!("{name}.{RELEASED}"))).await,
    }
}

/// Writes the object again and again, until it could not be written for too long.
fn renew(
    store: Arc<dyn ObjectStore>,
    name: Path,
    renewed: Arc<Mutex<Instant>>,
    env: &Env,
) -> JoinHandle<()> {
    let clock = Arc::clone(&env.clock);
    spawn(env, async move {
        // Others may have ignored it already: it must never come back.
        let is_lost = || clock.now().since(*renewed.lock()) > LOCK_HELD_MAX;
        for number in 1_u64.. {
            tokio::time::sleep(LOCK_RENEW).await;
            let now = clock.now();
            if is_lost() {
                return;
            }
            // Not `create`: that the object is there does not show that it was renewed.
            let mut written = store.put(&name, PutPayload::new()).await.map(drop);
            if written.as_ref().is_err_and(is_refusal) && !is_lost() {
                written = create(&*store, &Path::from(format!("{name}.{number}"))).await;
            }
            if written.is_ok() {
                *renewed.lock() = now;
            }
        }
    })
}
