//! The routes of single keys in linearizable namespaces.

pub(crate) mod envelope;
pub(crate) mod patch;
pub(crate) mod read;
mod ttl;
pub(crate) mod write;
