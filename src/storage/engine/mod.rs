//! The working index behind a small trait, so that simulations run without sled.
//!
//! Why it exists: sled's files cannot be trusted after a power cut, and sled cannot run in a
//! simulation. The state uses only this trait, and the contract tests run on both implementations.
//!
//! Promises: every later call of any thread sees an insert or remove. A scan returns rows in
//! ascending or descending key order, each with a value that it had during the scan. Nothing is
//! promised about durability: the index is verified at a start, or rebuilt.

mod fail_stop;
mod memory;
mod side_store;
mod sled;

#[cfg(test)]
pub(crate) mod tests;

use bytes::Bytes;

pub use fail_stop::{Failure, GuardedEngine};
pub use memory::MemoryEngine;
pub use side_store::{SideRows, SideStore, SledSideStore};
pub use sled::{SledEngine, is_panic_tolerated};
pub(crate) use sled::{contain, tolerate_panic};

use super::StorageError;

/// A row as the engine returns it: key and value.
pub type EngineRow = (Bytes, Bytes);

/// The number of a separate set of rows; a group's rows are in the keyspace of its id.
pub type Keyspace = u64;

/// An ordered key-value store, whose rows may or may not outlive the process.
pub trait Engine: Send + Sync + 'static {
    /// Returns the value of a key.
    fn get(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Sets a value and returns the previous one.
    fn insert(
        &self,
        space: Keyspace,
        key: &[u8],
        value: &[u8],
    ) -> Result<Option<Bytes>, StorageError>;

    /// Removes a key and returns the previous value.
    fn remove(&self, space: Keyspace, key: &[u8]) -> Result<Option<Bytes>, StorageError>;

    /// Returns at most `limit` rows from the key `from` on, in key order. A scan in either direction may end
    /// early once its values have [`INDEX_SCAN_BYTES`](crate::limits::INDEX_SCAN_BYTES).
    fn scan(
        &self,
        space: Keyspace,
        from: &[u8],
        limit: usize,
    ) -> Result<Vec<EngineRow>, StorageError>;

    /// Returns at most `limit` rows with keys below `below` (`None`: all keys), in descending
    /// order.
    fn scan_back(
        &self,
        space: Keyspace,
        below: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<EngineRow>, StorageError>;

    /// Removes all rows of a keyspace, at a lower cost than one by one.
    fn clear(&self, space: Keyspace) -> Result<(), StorageError>;

    /// Frees the space of the files if no keyspace has a row.
    fn shrink(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Writes all buffered changes to the operating system.
    fn flush(&self) -> Result<(), StorageError>;

    /// Returns the bytes on disk; 0 for an engine without files.
    fn disk_bytes(&self) -> u64;

    /// Ends the engine's threads and makes its files durable. Every later call fails.
    fn close(&self) -> Result<(), StorageError>;
}

tetrarch_runtime::debug_as_name!(Engine);
