//! The commands of `tetrarch` that have no other topic: `kv`, `dev` and `bench`, and their output.

mod bench_compare;
mod bench_replay;
mod bench_security;
mod confirmations;
mod exports;
mod foreign_files;
mod full_output;
mod local_dev;
mod own_files;
mod reported_errors;
mod syntax;
pub(crate) mod throttle;
mod watch_command;
