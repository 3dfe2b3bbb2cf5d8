//! The features of swarm runs. Each is a file with a function `set_up`, named in `features!` below.

pub mod access;
mod backups;
mod batches;
mod copies;
pub mod copy_oracle;
mod drains;
mod etcd;
mod etcd_large;
mod eventual;
mod eventual_ttls;
mod exports;
pub mod feeds;
mod full_disks;
mod history;
pub mod homes;
mod hot_keys;
mod large_keys;
pub mod late_batches;
mod locks;
pub mod long_readers;
pub mod near_reads;
mod overload;
mod quotas;
pub mod regional_homes;
mod resharding;
mod scans;
pub mod siblings;
pub mod silent_ceiling;
mod sites;
pub mod successors;
mod switches;
mod transactions;
mod ttls;
mod verify;
mod watches;

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tetrarch::runtime::boxed;

use super::user::{User, Verdict};

/// The feature whose runs have distant sites.
pub const SITES: &str = "sites";
/// The feature whose runs have two regions, and homes for the namespaces of most other features.
pub const HOMES: &str = "homes";
/// The feature with contended transactions.
pub const HOT_KEYS: &str = "hot_keys";
/// The feature with TTLs in an eventual namespace, which needs a majority of right clocks.
pub const EVENTUAL_TTLS: &str = "eventual_ttls";
/// The feature with versions and rollbacks.
pub const HISTORY: &str = "history";
/// The feature that starts copies of the cluster.
pub const COPIES: &str = "copies";

/// The feature that compares backups, exports and rollbacks with a model. It needs a majority of right clocks.
pub const COPY_ORACLE: &str = "copy_oracle";

/// The feature with a ceiling over two namespaces.
pub const QUOTAS: &str = "quotas";

/// The feature that drains nodes.
pub const DRAINS: &str = "drains";

/// The feature that overloads slow links.
pub const OVERLOAD: &str = "overload";

/// The counter of its writes that admission control has refused.
pub const REFUSED_FOR_OVERLOAD: &str = "refused_for_overload";

/// The counter of the chunks that were removed after failed backups.
pub const CHUNKS_OF_FAILED_BACKUPS: &str = "chunks_of_failed_backups";

/// The feature with retried batches.
pub const BATCHES: &str = "batches";
/// The feature with the most data, which is rare and excludes some others.
pub const ETCD_LARGE: &str = "etcd_large";
/// The feature with large sets and maps, which is rare.
pub const LARGE_KEYS: &str = "large_keys";

/// The counter of the linearizable writes that were refused for an eventual context, also after the faults.
pub const REFUSED_CONTEXTS: &str = "refused_contexts_also_afterwards";

type SetUp = fn(&User) -> LocalBoxFuture<'_, Verdict<Rc<dyn Feature>>>;

macro_rules! features {
    ($($name:ident),+) => {
        &[$((stringify!($name), |user| Box::pin($name::set_up(user)))),+]
    };
}

/// All features, each with its name.
pub const ALL: &[(&str, SetUp)] = features![
    access,
    transactions,
    ttls,
    locks,
    scans,
    watches,
    eventual,
    etcd,
    resharding,
    switches,
    exports,
    backups,
    verify,
    full_disks,
    sites,
    hot_keys,
    batches,
    history,
    etcd_large,
    eventual_ttls,
    feeds,
    large_keys,
    siblings,
    drains,
    overload,
    copies,
    copy_oracle,
    quotas,
    homes,
    late_batches,
    long_readers,
    successors
];

/// The features that only the runs with regions have.
pub const OF_REGIONS: &[(&str, SetUp)] = features![regional_homes, near_reads, silent_ceiling];

/// A client that uses one feature. An error of its methods is a violated guarantee.
#[boxed(?Send)]
pub trait Feature {
    /// Returns the longest pause before the next step.
    fn pause(&self, _user: &User) -> Duration {
        Duration::from_millis(600)
    }

    /// Uses the feature once, and checks the responses. Any fault may be in force.
    async fn step(&self, user: &User) -> Verdict<Step>;

    /// Checks what only holds after the faults, and after the last step of all features.
    async fn check(&self, _user: &User) -> Verdict {
        Ok(())
    }
}

/// The end of a step that has violated nothing.
pub enum Step {
    /// The feature has worked.
    Done,
    /// It has not, for this reason. That is only allowed during faults.
    Failed(String),
}

impl<T, E: ToString> From<Result<T, E>> for Step {
    fn from(result: Result<T, E>) -> Self {
        result.map_or_else(|error| Self::Failed(error.to_string()), |_| Self::Done)
    }
}
