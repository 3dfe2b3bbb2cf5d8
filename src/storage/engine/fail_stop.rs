//! Guards an engine: after its first failure, an error or a panic, it is never called again.
//!
//! Why it exists: sled reacts to damage with a panic at any point, and after one failure its
//! results cannot be trusted. Giving it up loses nothing, because it never holds the only copy. The
//! node stops, and its next start removes the index and applies the log again.
//!
//! Promises: a panic of the engine becomes an error. After the first failure no call reaches the
//! engine, each returns that failure, and the node is stopped with the reason.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Engine, EngineRow, Keyspace};
use crate::StorageError;
use tetrarch_runtime::task::panic_text;
use tetrarch_runtime::{Tasks, causes};

/// The text of a state's first failure, shared by the engine and the layers above it.
pub type Failure = Arc<Mutex<Option<String>>>;

/// An engine behind a guard.
#[derive(Debug)]
pub struct GuardedEngine<E> {
    engine: E,
    failure: Failure,
    tasks: Tasks,
    /// After `close` every call fails, which is no reason to stop the node.
    closed: AtomicBool,
    /// Whether `failure` is set. Lookups read this, so that they do not contend for the lock.
    failed: AtomicBool,
}

impl<E: Engine> GuardedEngine<E> {
    /// Creates a guard. When the engine fails it sets `failure` and stops `tasks`.
    pub fn new(engine: E, failure: Failure, tasks: Tasks) -> Self {
        Self { engine, failure, tasks, closed: false.into(), failed: false.into() }
    }

    fn guard<T>(
        &self,
        call: impl FnOnce(&E) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if self.failed.load(Ordering::Acquire) {
            let reason = self.failure.lock().clone().unwrap_or_default();
            return Err(StorageError::Poisoned { reason });
        }
        let error = match catch_unwind(AssertUnwindSafe(|| call(&self.engine))) {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(error)) => error,
            Err(panic) => StorageError::Index {
                reason: format!("the engine panicked: {}", panic_text(&*panic)),
            },
        };
        if !self.closed.load(Ordering::Acquire) {
            let reason = causes(&error);
            let reason =
                format!("{reason}; a restart rebuilds it from the checkpoints and the log");
            self.failure.lock().get_or_insert(reason.clone());
            self.failed.store(true, Ordering::Release);
            self.tasks.fail(reason);
        }
        Err(error)
    }
}

impl<E: Engine> Engine for GuardedEngine<E> {
    fn get(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.guard(|engine| engine.get(space, key))
    }

    fn insert(
        &self,
        space: Keyspace,
        key: &[u8],
        value: &[u8],
    ) -> Result<Option<Bytes>, StorageError> {
        self.guard(|engine| engine.insert(space, key, value))
    }

    fn remove(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.guard(|engine| engine.remove(space, key))
    }

    fn scan(
        &self,
        space: Keyspace,
        from: &[u8],
        limit: usize,
    ) -> Result<Vec<EngineRow>, StorageError> {
        self.guard(|engine| engine.scan(space, from, limit))
    }

    fn scan_back(
        &self,
        space: Keyspace,
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<EngineRow>, StorageError> {
        self.guard(|engine| engine.scan_back(space, below, limit))
    }

    fn clear(&self, space: Keyspace) -> Result<(), StorageError> {
        self.guard(|engine| engine.clear(space))
    }

    fn shrink(&self) -> Result<(), StorageError> {
        self.guard(Engine::shrink)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.guard(Engine::flush)
    }

    fn disk_bytes(&self) -> u64 {
        self.engine.disk_bytes()
    }

    fn close(&self) -> Result<(), StorageError> {
        let closed = self.guard(Engine::close);
        self.closed.store(true, Ordering::Release);
        closed
    }
}
