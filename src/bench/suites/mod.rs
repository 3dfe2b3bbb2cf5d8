//! Benchmarks that consist of several runs.

pub mod compare;
pub mod elections;
pub mod etcd;
pub mod etcd_api;
pub mod filled_cluster;
pub mod growth;
pub mod replay;
pub mod run_lists;
pub mod scale;
pub mod security;
pub mod sites;
pub mod storage;
pub mod trace_file;
pub mod ttl;
