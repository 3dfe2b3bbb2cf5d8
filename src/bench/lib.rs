//! Benchmarks: load, faults and results.
//!
//! Why it exists: two questions, the cost of linearizability and the losses without it, are
//! answered by measuring both modes on the same machine with the same binary, storage, durability
//! and batching, and by checking afterwards every acknowledged write.
//!
//! Promises: nothing here prints; results are values ([`results`]). Relies on: [`tetrarch_client`]
//! for the store, `runtime` for time, randomness and tasks.

pub mod arrivals;
pub mod distributions;
mod etcd_callers;
pub mod fast_load;
pub mod fault;
mod http2_client;
pub mod limits;
pub mod load;
pub mod mode;
mod node_address;
pub mod oracle;
mod peer_proxy;
pub mod progress;
pub mod report;
pub mod resource_usage;
pub mod results;
pub mod results_file;
pub mod run;
mod run_namespaces;
pub mod run_spec;
pub mod run_stats;
pub mod stats;
pub mod suites;
pub mod targets;
pub mod test_cluster;
