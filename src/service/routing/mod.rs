//! Brings a request to the replica that executes it: route, retry, forward.

mod attempt;
pub(crate) mod catalog_refresh;
pub(crate) mod current_table;
pub(crate) mod epoch_fence;
pub(crate) mod forward;
pub(crate) mod forward_batch;
pub(crate) mod forward_queue;
pub(crate) mod full_disk;
pub(crate) mod leaders;
pub(crate) mod limits;
pub(crate) mod local;
pub(crate) mod ownership_cache;
pub(crate) mod peer_memory;
pub(crate) mod read_index;
pub(crate) mod retry;
pub(crate) mod route;
pub(crate) mod rpc_server;
pub(crate) mod shortcut;
