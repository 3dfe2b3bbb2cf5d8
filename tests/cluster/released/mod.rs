//! What earlier releases have left behind still works: data directories, backups and client code.

mod backups;
mod client;
pub(crate) mod data;
