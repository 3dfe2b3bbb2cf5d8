//! What earlier releases have left behind still works: data directories, backups, exports and client code.

pub(crate) mod archive;
mod backups;
mod client;
mod data;
mod exports;
mod gate;
mod killed;
mod responses;
mod rollbacks;
