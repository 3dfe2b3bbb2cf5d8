//! The test harness: injects faults into real clusters, records what their clients saw, and checks
//! the recorded history.
//!
//! Its parts have the names that Jepsen gives them: a generator chooses operations, clients execute
//! them, a nemesis injects faults meanwhile, every invocation and completion is recorded in one
//! history, and checkers examine that history.
//!
//! Promises: a verdict is `valid` only when the checkers proved it and the faults took effect; an
//! undecided result is `unknown`, never `valid`. Relies on: only the HTTP API and the command line
//! of the server, so that any binary can be tested.

pub mod api;
pub mod availability;
pub mod checker;
pub mod cli;
pub mod clock;
pub mod cluster;
pub mod command_line;
pub mod completion;
pub mod failover;
pub mod generator;
pub mod history;
pub mod http_client;
pub mod isolation;
pub mod jobs;
pub mod nemesis;
pub mod node_urls;
pub mod options;
pub mod pacing;
pub mod progress;
pub mod quantiles;
pub mod report;
mod result_files;
pub mod run;
pub mod selftest;
pub mod workload;
