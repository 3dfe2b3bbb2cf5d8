//! Keeps a wait for the disk from stopping the other tasks of an async worker.
//!
//! Why it exists: async tasks read rows and apply entries themselves, since a cached read costs far less than a visit
//! to another thread. A thread that must wait after all first hands its other tasks over to a thread of tokio's
//! blocking pool. It may hold the lock of a group then, so a wait for that lock does the same.
//!
//! Promises: only the calling task waits, as long as that pool has a thread left. Without workers, as in the
//! simulation, the caller simply waits.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::limits::WORKER_LOCK_WAIT_MAX;

/// The number of threads that are in [`wait_for_disk`].
static DISK_WAITS: AtomicUsize = AtomicUsize::new(0);

/// Runs slow work on this thread. If that is an async worker, another thread takes over its tasks.
pub fn off_worker<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// Runs a read that the page cache cannot serve.
pub(crate) fn wait_for_disk<T>(read: impl FnOnce() -> T) -> T {
    DISK_WAITS.fetch_add(1, Ordering::Relaxed);
    let result = off_worker(read);
    DISK_WAITS.fetch_sub(1, Ordering::Relaxed);
    result
}

/// A reader-writer lock whose holder may read from the disk.
#[derive(Debug)]
pub struct DiskRwLock<T>(RwLock<T>);

impl<T> DiskRwLock<T> {
    /// Creates an unlocked lock.
    pub const fn new(value: T) -> Self {
        Self(RwLock::new(value))
    }

    /// Locks for reading.
    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.0.try_read_for(worker_wait()).unwrap_or_else(|| off_worker(|| self.0.read()))
    }

    /// Locks for writing.
    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.try_write_for(worker_wait()).unwrap_or_else(|| off_worker(|| self.0.write()))
    }
}

/// Returns how long a worker waits for a lock before it hands over its tasks.
fn worker_wait() -> Duration {
    if DISK_WAITS.load(Ordering::Relaxed) == 0 { WORKER_LOCK_WAIT_MAX } else { Duration::ZERO }
}
