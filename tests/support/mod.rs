//! Runs real `tetrarch serve` processes for tests, with a load whose acknowledged writes are
//! recorded.
//!
//! Why it exists: the guarantees about crashes must hold for the released binary, so these tests
//! start it, kill it and observe it from outside, over HTTP and in its logs. They use none of the
//! servers' code; only the names of the wire contract are shared.
//!
//! Promises: all processes of a test end with the test; a log that mentions a panic fails the test;
//! every random choice comes from a seed that is printed.

pub(crate) mod api;
pub(crate) mod cluster;
pub(crate) mod command;
pub(crate) mod digests;
pub(crate) mod gaps;
pub(crate) mod host_disk;
pub(crate) mod load;
pub(crate) mod node;
pub(crate) mod pace;
pub(crate) mod proxy;
pub(crate) mod seed;
pub(crate) mod wait;
pub(crate) mod write_log;

pub(crate) use tetrarch_testkit::ports;
