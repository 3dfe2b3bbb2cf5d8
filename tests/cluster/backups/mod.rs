//! Backups and archives: how they are made, what they contain, and how their data comes back.

mod access;
mod contents;
mod faults;
mod model;
mod moments;
mod new_namespaces;
mod reach;
mod restores;
mod rollback;
pub(crate) mod s3_server;
mod schedule;
mod space;
mod under_load;
