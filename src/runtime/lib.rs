//! Access to time, randomness, tasks and metrics for all other packages, and the lock of the data
//! directory.
//!
//! Why it exists: a simulation with a seed must control time, randomness and scheduling. So all
//! other packages use this one for them; `clippy.toml` bans the functions of the standard library
//! and of tokio elsewhere.
//!
//! It also has the few items that packages without a dependency on each other share, such as
//! [`Effect`].
//!
//! Promises: nothing here interprets keys, or knows shards or peers.
//! Relies on: tokio, getrandom, fastrand.

mod backoff;
#[cfg(test)]
mod boxed_tests;
pub mod buffers;
pub mod clock;
mod cluster_clock;
mod collect;
mod cpu_load;
mod debug_as_name;
pub mod descriptors;
mod directory_lock;
pub mod durable_files;
mod effect;
mod error_chain;
pub mod limits;
pub mod lookups;
pub mod machine;
#[cfg(feature = "metrics")]
pub mod metrics;
pub mod own_files;
pub mod planted;
pub mod private_files;
mod progress;
mod redact;
pub mod rng;
mod secret;
pub mod task;
#[cfg(any(test, feature = "testing"))]
mod testing;
pub mod text;
pub mod transient;
mod when_woken;
pub mod whole_file;

use std::sync::Arc;

pub use backoff::Backoff;
pub use clock::{Clock, Instant};
pub use cluster_clock::{ClusterClock, ClusterTime, TimeSource};
pub use collect::CollectBTree;
pub use cpu_load::CpuLoad;
pub use directory_lock::DirectoryLock;
pub use effect::{CONTROL_KIND_MIN, Effect, Recorded};
pub use error_chain::causes;
pub use lookups::Lookups;
pub use progress::Progress;
pub use redact::{public_location, redacted, redacted_path};
pub use rng::Rng;
pub use secret::{SecretFile, SecretFileError, random_token, read_secret, token_candidates};
pub use task::Tasks;
pub use tetrarch_boxed::boxed;
pub use when_woken::WhenWoken;

/// The environment of a node except disk and network; there is one value per node.
#[derive(Clone, Debug)]
pub struct Env {
    /// Monotonic and wall time.
    pub clock: Arc<dyn Clock>,
    /// Seeded or system randomness.
    pub rng: Arc<Rng>,
    /// Named tasks and threads.
    pub tasks: Tasks,
}

impl Env {
    /// Creates the real environment: system clocks, entropy from the operating system, tokio tasks
    /// and threads.
    pub fn system() -> Self {
        let env = Self::new(Arc::new(clock::SystemClock::default()), Rng::from_entropy());
        env.tasks.cpu_load().measure();
        env
    }

    /// Returns whether the node is so short of CPU that waiting for a larger batch pays.
    pub fn is_short_of_cpu(&self) -> bool {
        self.tasks.cpu_load().is_short(&*self.clock)
    }

    /// Returns the node's source of the cluster time.
    pub fn cluster_clock(&self) -> &ClusterClock {
        self.tasks.cluster_clock()
    }

    /// Returns the wall time of a majority of the nodes. Use it for every time that is stored, or compared with one.
    pub fn cluster_time(&self) -> ClusterTime {
        self.cluster_clock().read(&*self.clock)
    }

    fn new(clock: Arc<dyn Clock>, rng: Rng) -> Self {
        Self { clock, rng: Arc::new(rng), tasks: Tasks::default() }
    }
}
