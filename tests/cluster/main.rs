//! Tests of whole clusters of real processes: what clients see, and what survives crashes.
//!
//! Each file tests one guarantee of the project. `tests/long.sh` runs the tests that are marked `long`.
//! Durations are printed, not asserted; order and content are asserted.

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

mod access;
mod alerts;
mod any_node;
mod backup_contents;
mod backup_faults;
mod backup_model;
mod backup_reach;
mod backup_schedule;
mod backup_space;
mod backups;
mod bridge;
mod cluster_secret;
mod command_line;
mod compare;
mod conformance;
mod containers;
mod copies;
mod drain;
mod drill;
mod etcd;
mod eventual;
mod everyone_dies;
mod exports;
mod forgetful;
mod founders;
mod full_disk;
mod full_output;
mod grow;
mod health;
mod homes;
mod hostile;
mod increments;
mod join;
mod late_follower;
mod leader_dies;
mod leases;
mod lists;
mod local_dev;
mod locks;
mod malformed;
mod manual;
mod many_groups;
mod memory;
mod moments;
mod namespaces;
mod no_bugs;
mod overview;
mod plain_urls;
mod private;
mod probes;
mod production;
mod programs;
mod proxies;
mod quiet;
mod recovery;
mod recovery_floors;
mod released_backup;
mod released_client;
mod released_data;
mod replace;
mod replay;
mod resharding;
mod restores;
mod rollback;
mod s3_server;
mod salvage;
mod security_cost;
mod stop;
mod storage;
mod switching;
mod throttle;
mod timeline;
mod tls;
mod tls_hostile;
mod top;
mod transactions;
mod ttls;
mod upgrade;
mod watch_command;
mod watchers;
