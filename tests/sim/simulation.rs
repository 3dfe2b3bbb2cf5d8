//! Whole clusters in one thread: the real packages with virtual time, a simulated network and
//! simulated disks.
//!
//! Why it exists: in real processes the interleaving that violates a guarantee may occur once in a
//! million runs, and cannot be reproduced. Here a seed determines the cluster, the faults, the
//! delays and the requests, so that a run takes a second, a million of them are possible, and each
//! can be repeated.
//!
//! ```text
//!   plan (drawn from the seed) -> world (nodes, disks, network) <- faults (from the plan)
//!                                   |            ^
//!                   invariants (periodically)   clients with an oracle (each response)
//! ```
//!
//! Promises: everything from the router of the HTTP API down to the bytes on the disk is the code
//! that `tetrarch serve` runs; the differences are `app::Platform`, `runtime::Env`, and the engine
//! in memory instead of sled. Relies on: tokio's paused clock, `peer::MemoryNetwork`,
//! `storage::SimDisk`.

pub mod availability;
pub mod bank_mirror;
pub mod call;
pub mod calm;
pub mod child;
pub mod clients;
pub mod copies;
pub mod counters;
pub mod dead_nodes;
pub mod draw;
pub mod entropy;
pub mod faults;
pub mod home_progress;
pub mod invariants;
pub mod join;
pub mod members;
pub mod membership_faults;
pub mod mirror;
pub mod node_run;
pub mod observer;
pub mod old_format;
pub mod oracle;
pub mod plan;
pub mod regions;
pub mod request;
pub mod rest;
pub mod run;
pub mod shrink;
pub mod sites;
pub mod swarm;
pub mod sweep;
pub mod timeline;
pub mod tolerance;
pub mod trace;
pub mod voters;
pub mod world;
