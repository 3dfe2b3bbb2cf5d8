//! Brings a request to the replica that executes it: route, retry, forward.

mod attempt;
pub(crate) mod catalog_refresh;
pub(crate) mod current_table;
pub mod epoch_fence;
pub mod forward;
pub(crate) mod forward_batch;
pub(crate) mod forward_queue;
pub mod full_disk;
pub(crate) mod leaders;
pub(crate) mod limits;
pub mod local;
pub(crate) mod near_reads;
pub(crate) mod ownership_cache;
pub(crate) mod peer_memory;
pub mod read_index;
pub mod retry;
pub mod route;
pub(crate) mod rpc_server;
pub(crate) mod shortcut;
pub(crate) mod skipped_followers;
