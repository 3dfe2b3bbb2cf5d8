//! The lock of a bucket: an object that its holder writes again and again.
//!
//! Why it exists: a clean-up must not remove a chunk that a backup in progress relies on. Several backups
//! can be made at the same time, and a clean-up runs alone.
//!
//! Each process writes its own object first, and then looks for those of others. So of two processes that
//! exclude each other, at least one sees the other, and gives up. An object that was not written again for
//! [`LOCK_EXPIRES`] is that of a process that was killed; the clock of the store says how old it is.
//!
//! Promises: while [`BucketLock::is_held`] says so, no other process has a lock that excludes this one.
//! Relies on: a store whose lists have every object that was written before, as those of all large clouds.

use std::fmt;
use std::sync::Arc;

use futures_util::TryStreamExt;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::limits::{LOCK_EXPIRES, LOCK_HELD_MAX, LOCK_RENEW};
use super::repository::Change;
use tetrarch_runtime::{Clock, Env, Moment};

const LOCKS: &str = "locks";

/// For a person who finds the object.
const TEXT: &str = "A process changes the backups here. It writes this object again each minute; without \
                    that the lock ends after 10 minutes.\n";

/// The lock of a bucket; dropping it ends its renewal.
pub(super) struct BucketLock {
    store: Arc<dyn ObjectStore>,
    name: Path,
    clock: Arc<dyn Clock>,
    /// When the last successful renewal began.
    renewed: Arc<Mutex<Moment>>,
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
        Change::Remove => "remove",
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
        store.put(&name, TEXT.into()).await?;
        let renewal = renew(Arc::clone(&store), name.clone(), Arc::clone(&renewed), env);
        let clock = Arc::clone(&env.clock);
        let lock = Self { store, name, clock, renewed, renewal };
        let is_free = lock.is_free(change).await;
        if !matches!(is_free, Ok(true)) {
            lock.release().await;
        }
        Ok(is_free?.then_some(lock))
    }

    /// Returns whether no other process excludes this one. Removes the locks of killed processes.
    async fn is_free(&self, change: Change) -> object_store::Result<bool> {
        let locks = self.store.list(Some(&Path::from(LOCKS)));
        let locks: Vec<ObjectMeta> = locks.try_collect().await?;
        let Some(own) = locks.iter().find(|lock| lock.location == self.name) else {
            let source = "it does not list an object that was just written".into();
            return Err(object_store::Error::Generic { store: "the object store", source });
        };
        let mut is_free = true;
        for lock in locks.iter().filter(|lock| lock.location != self.name) {
            let age = (own.last_modified - lock.last_modified).to_std().unwrap_or_default();
            if age > LOCK_EXPIRES {
                // Another process may have removed it.
                self.store.delete(&lock.location).await.ok();
                continue;
            }
            let adds = lock.location.filename().is_some_and(|name| name.starts_with("add"));
            is_free &= adds && change == Change::Add;
        }
        Ok(is_free)
    }

    /// Returns whether the lock is still held, and will be until a request that begins now has ended.
    pub(super) fn is_held(&self) -> bool {
        self.clock.now().since(*self.renewed.lock()) <= LOCK_HELD_MAX
    }

    /// Releases the lock. If the store does not answer, the lock expires.
    pub(super) async fn release(&self) {
        self.renewal.abort();
        self.store.delete(&self.name).await.ok();
    }
}

/// Writes the object again and again, until it could not be written for too long.
fn renew(
    store: Arc<dyn ObjectStore>,
    name: Path,
    renewed: Arc<Mutex<Moment>>,
    env: &Env,
) -> JoinHandle<()> {
    let clock = Arc::clone(&env.clock);
    env.tasks.spawn_to_end("backup-lock", async move {
        loop {
            tokio::time::sleep(LOCK_RENEW).await;
            let now = clock.now();
            // Others may have ignored it already: it must never come back.
            if now.since(*renewed.lock()) > LOCK_HELD_MAX {
                return;
            }
            if store.put(&name, TEXT.into()).await.is_ok() {
                *renewed.lock() = now;
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use object_store::local::LocalFileSystem;

    use super::*;

    #[tokio::test]
    async fn clean_up_lock_is_exclusive_until_it_expires() {
        let root = tempfile::tempdir().unwrap();
        let store: Arc<dyn ObjectStore> =
            Arc::new(LocalFileSystem::new_with_prefix(root.path()).unwrap());
        let env = Env::tokio();
        let take = async |change| BucketLock::take(Arc::clone(&store), change, &env).await.unwrap();
        let adding = (take(Change::Add).await.unwrap(), take(Change::Add).await.unwrap());
        assert!(take(Change::Remove).await.is_none());
        adding.0.release().await;
        assert!(take(Change::Remove).await.is_none());
        adding.1.release().await;
        let removing = take(Change::Remove).await.unwrap();
        assert!(take(Change::Add).await.is_none());
        assert!(take(Change::Remove).await.is_none());

        // As if its process had been killed.
        let file = root.path().join(removing.name.as_ref());
        let set_age = |age: Duration| {
            let file = std::fs::OpenOptions::new().write(true).open(&file).unwrap();
            #[allow(clippy::disallowed_methods, reason = "the file system has no other clock")]
            file.set_modified(SystemTime::now() - age).unwrap();
        };
        set_age(LOCK_EXPIRES - Duration::from_secs(60));
        assert!(take(Change::Add).await.is_none());
        set_age(LOCK_EXPIRES + Duration::from_secs(60));
        assert!(take(Change::Add).await.is_some());
        assert!(!file.exists());
    }

    #[tokio::test(start_paused = true)]
    async fn unrenewed_lock_stays_lost() {
        let root = tempfile::tempdir().unwrap();
        let store = Arc::new(LocalFileSystem::new_with_prefix(root.path()).unwrap());
        let lock = BucketLock::take(store, Change::Add, &Env::tokio()).await.unwrap().unwrap();
        let folder = root.path().join(LOCKS);
        let is_renewed = async || {
            #[allow(clippy::disallowed_methods, reason = "it is no file of a node")]
            std::fs::remove_file(root.path().join(lock.name.as_ref())).unwrap();
            // It ends between two renewals, so that the next step meets none.
            tokio::time::sleep(LOCK_RENEW * 3 / 2).await;
            root.path().join(lock.name.as_ref()).exists() && lock.is_held()
        };
        assert!(is_renewed().await);
        // A file in place of the folder: nothing can be written there.
        std::fs::remove_dir_all(&folder).unwrap();
        std::fs::write(&folder, "").unwrap();
        tokio::time::sleep(LOCK_HELD_MAX + LOCK_RENEW).await;
        assert!(!lock.is_held());
        #[allow(clippy::disallowed_methods, reason = "it is no file of a node")]
        std::fs::remove_file(&folder).unwrap();
        tokio::time::sleep(3 * LOCK_RENEW).await;
        assert!(!lock.is_held() && !folder.exists());
    }
}
