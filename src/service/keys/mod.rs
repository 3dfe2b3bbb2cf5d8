//! Reads and writes of keys in linearizable namespaces.

pub(crate) mod batch;
pub(crate) mod idempotency;
pub(crate) mod read;
pub(crate) mod rejection;
pub(crate) mod txn;
pub mod write;
