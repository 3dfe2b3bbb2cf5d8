//! Replication of eventual namespaces: each replica streams its log to the others.
//!
//! ```text
//!   supervisor   the catalog's topology -> which subscribers there should be
//!     |
//!   subscriber   one for each namespace and source
//!     |   ^
//!     |   |      messages: operations, vectors, credit; or rows, when the log does not reach back
//!     v   |
//!   source       one for each namespace and subscriber
//!
//!   convergence_check   are the replicas converged, lagging or diverged, or is that unknown?
//!   clock_exchange      what time do most clocks show?
//!   first_sync          has this node received what it got by joining?
//!   sites               which stream carries this node's writes to another site?
//!   handover            do the others have what this node has accepted?
//! ```
//!
//! A replica needs only *the source's log, minus what its own vector covers*. That works on any
//! links, in any order, and after any interruption.
//!
//! Promises: only what is flushed and applied is sent (rule R4). A log that does not reach back is
//! never streamed (R2). A vector moves only at the end of a state sync (R1). What one replica has
//! reaches every other one that links lead to. An idle namespace sends a few bytes twice a minute.
//! Relies on the shard to refuse operations that cannot be applied yet, and on `peer` for streams
//! that break rather than have gaps.

mod clock_exchange;
mod clock_skew;
mod convergence_check;
mod digest_diff;
mod first_sync;
mod handover;
pub mod limits;
mod message;
mod metrics;
pub(crate) mod namespace_sync;
mod open_streams;
mod peer_budget;
mod preferred_source;
pub(crate) mod rate_limit;
mod relay;
mod reorder_buffer;
mod row_sync;
mod rpc_channels;
mod rpc_server;
mod seed;
mod send_window;
mod site_rows;
mod sites;
mod source;
mod subscriber;
mod supervisor;
mod timers;

#[cfg(test)]
mod tests;

pub use convergence_check::{ConvergenceReport, ConvergenceState, MemberState, ReplicationLag};
pub use metrics::StreamMetrics;
pub use namespace_sync::NamespaceSync;
pub use rpc_server::EventualRpcServer;
pub use supervisor::Streams;
