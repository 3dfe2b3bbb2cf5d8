//! Tests of whole clusters of real processes: what clients see, and what survives crashes.
//!
//! Each folder has one topic, and each file in it tests one guarantee. `tests/long.sh` runs the tests
//! that are marked `long`. Durations are printed, not asserted; order and content are asserted.

#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::print_stdout,
    clippy::indexing_slicing,
    clippy::disallowed_methods,
    reason = "a test fails by panicking and prints its progress; it is no part of a node"
)]

#[path = "../support/mod.rs"]
mod support;

// Modules of this program, so that the support is compiled and the server is linked only once.
#[path = "../api/mod.rs"]
mod api;
#[path = "../packages/mod.rs"]
mod packages;
#[path = "../power_cut/mod.rs"]
mod power_cut;
#[path = "../ui/mod.rs"]
mod ui;

mod backups;
mod commands;
mod conformance;
mod deployment;
mod etcd;
mod eventual;
mod failures;
mod homes;
mod keys;
mod manual;
mod membership;
mod monitoring;
mod programs;
mod recovery;
mod released;
mod resources;
mod security;
mod upgrade;
