//! The results of a measurement, as they are stored, printed, drawn and compared.
//!
//! The table on the terminal, the page with charts and later comparisons all use these numbers.
//!
//! Promises: a figure that was not measured is absent, never zero. Times are milliseconds unless
//! the name says otherwise, shares are from 0 to 1. New fields have a default, so that older files
//! can be read; [`VERSION`] increases only when a field changes its meaning.

mod availability;
mod derived;

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

pub use availability::Requests;
pub use derived::{AGREES_SHARE, AGREES_SPREADS, Totals};

/// The method of a run. With 0, linearizable updates were compare-and-swap loops, and blind writes counted as lost
/// in the modes `lww` and `lww-ack2` only.
pub const METHOD: u32 = 1;

/// The version of the format.
pub const VERSION: u32 = 1;

/// The name of the file in the output directory.
pub const FILE: &str = "report.json";

/// The measurements of one command, with everything that is needed to assess and repeat them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The version of the format.
    pub version: u32,
    /// The machine.
    pub machine: Machine,
    /// The program.
    pub build: Build,
    /// The command line that repeats it.
    pub command: String,
    /// The seed of all random choices; each run adds its own number.
    pub seed: u64,
    /// When it began, in milliseconds since the Unix epoch.
    pub started_ms: u64,
    /// What a reader must know to interpret the figures.
    pub remarks: Vec<String>,
    /// The cost of the load generator itself.
    pub generator: Option<Generator>,
    /// The number of planned runs; `runs` has fewer while the command runs, or after it was
    /// stopped.
    pub planned: u64,
    /// The runs, in order.
    pub runs: Vec<Run>,
    /// The table that compares the modes; computed from the runs.
    pub overview: Option<Overview>,
    /// The recommendation for a replayed trace, one sentence each.
    pub advice: Vec<String>,
}

/// A table with one row for each mode, as text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Overview {
    /// The workload and the conditions.
    pub caption: String,
    /// The names of the columns.
    pub columns: Vec<String>,
    /// The cells of each row.
    pub rows: Vec<Vec<String>>,
}

/// The machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Machine {
    /// The number of processors that this process may use.
    pub cores: u64,
    /// The size of the memory in bytes.
    pub memory: u64,
    /// The release of the kernel.
    pub kernel: String,
    /// The name of the processor.
    pub cpu: String,
    /// The file system and device of the data.
    pub disk: String,
}

/// The program that was measured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Build {
    /// Its version.
    pub version: String,
    /// The commit, if the build knew it.
    pub commit: Option<String>,
    /// `release` or `debug`.
    pub profile: String,
}

impl Display for Build {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "Tetrarch {}", self.version)?;
        if let Some(commit) = &self.commit {
            write!(f, ", commit {commit}")?;
        }
        write!(f, ", {} build", self.profile)
    }
}

/// The cost of one operation for the load generator, measured with a target that answers at once.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Generator {
    /// The CPU time of one operation without a store, in microseconds.
    pub cpu_us_per_op: f64,
    /// The number of operations that it could start per second on one processor.
    pub ops_per_s: f64,
}

/// One workload on one system under one set of conditions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    /// Unique in the report: `lww/ycsb-a/rtt80/none`, and `#2` for a second one.
    pub name: String,
    /// `tetrarch`, or the system that it is compared with.
    pub system: String,
    /// The mode of the namespace: `linearizable`, `linearizable-home`, `linearizable-session`, `linearizable-cas`,
    /// `lww`, `lww-ack2`, `mv`, `counter`, `set`, `map`.
    pub mode: String,
    /// The [`METHOD`] with which it was measured.
    pub method: u32,
    /// The workload: `ycsb-a`, `counter`, ….
    pub workload: String,
    /// The round trip time between sites.
    pub rtt_ms: u64,
    /// How the nodes of an eventual namespace are linked: `mesh`, `ring`, `hub`, `zones`; the first node is the hub.
    pub topology: String,
    /// `none`, `partition`, `partition-1-1-1`, `node-down`, `clock-off`.
    pub fault: String,
    /// The planned beginning and end of the fault, in seconds of the run.
    pub fault_s: Option<(f64, f64)>,
    /// The time in which the fault was certainly in force, in seconds of the run: from the end of
    /// its injection until the beginning of its removal.
    pub fault_active_s: Option<(f64, f64)>,
    /// The sites that the fault isolated or stopped.
    pub fault_sites: Vec<u64>,
    /// The load.
    pub load: Load,
    /// The share of each site's requests that used its own keys, if the keys were divided among the sites.
    pub home_share: Option<f64>,
    /// The number of nodes at all sites.
    pub nodes: u64,
    /// The number of groups of a linearizable namespace, if it was specified.
    pub groups: Option<u64>,
    /// The fingerprint of the replayed trace.
    pub trace: Option<String>,
    /// The number of keys.
    pub keys: u64,
    /// The length of a value.
    pub value_bytes: u64,
    /// The seed of this run.
    pub seed: u64,
    /// The seconds before the measurement, which the figures do not include.
    pub warmup_s: f64,
    /// The duration of the measurement in seconds.
    pub seconds: f64,
    /// The figures of each kind of operation: `read`, `write`, `rmw`, `add`, `cart`, ….
    pub ops: BTreeMap<String, OpFigures>,
    /// Each second of the measurement, and of the time after it until all operations had ended.
    pub per_second: Vec<Second>,
    /// The share of operations that were answered in time.
    pub availability: Availability,
    /// For `linearizable-home`: the operations that stayed at their site, and those that did not.
    pub by_owner: Option<ByOwner<RunPart>>,
    /// The time from the response to a write until the other nodes return it.
    pub visibility: Option<Visibility>,
    /// The staleness of reads.
    pub staleness: Option<Staleness>,
    /// The lost acknowledged writes.
    pub loss: Option<Loss>,
    /// The final counters, compared with the additions.
    pub counter: Option<SumFigures>,
    /// The final carts, compared with what was put in and removed.
    pub cart: Option<CartFigures>,
    /// The number of profile fields without their last acknowledged value.
    pub profile_fields_lost: Option<u64>,
    /// The number of sold pieces that exceeded the stock.
    pub invariant_breaks: Option<u64>,
    /// The final balances, compared with the transfers.
    pub money: Option<crate::oracle::counters::MoneyFigures>,
    /// The concurrent values.
    pub siblings: Option<Siblings>,
    /// The time from the last write (or the end of the fault, if that was later) until all nodes
    /// were equal.
    pub converge_ms: Option<f64>,
    /// Bytes between nodes for one acknowledged operation.
    pub wire_bytes_per_op: Option<f64>,
    /// CPU time of all nodes for one acknowledged operation, in microseconds.
    pub cpu_us_per_op: Option<f64>,
    /// CPU time of the load generator for one operation, in microseconds, with its HTTP client.
    pub client_cpu_us_per_op: Option<f64>,
    /// Resident memory of the largest node at the end, in bytes.
    pub rss_bytes: Option<u64>,
    /// fsyncs of all nodes for one acknowledged operation.
    pub fsyncs_per_op: Option<f64>,
    /// The share of the machine's processors that other programs used during the run.
    pub foreign_cpu: Option<f64>,
    /// The result of verifying all keys.
    pub verified: Verified,
    /// Why the run has no figures, or not all.
    pub trouble: Option<String>,
}

/// Something for the operations on a site's own keys, and for those on the keys of other sites.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ByOwner<T> {
    /// For a site's own keys.
    pub own: T,
    /// For the keys of other sites.
    pub others: T,
}

/// The figures of some of a run's operations.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RunPart {
    /// As [`Run::ops`].
    pub ops: BTreeMap<String, OpFigures>,
    /// As [`Run::per_second`].
    pub per_second: Vec<Second>,
    /// As [`Run::availability`].
    pub availability: Availability,
}

/// The kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Load {
    /// Operations begin at this rate, over all sites together, whether or not earlier ones were
    /// answered; latency counts from the intended start.
    Open {
        /// Operations per second.
        rate: f64,
    },
    /// Each connection sends its next request after the response.
    Closed {
        /// The number of connections of all sites together.
        connections: u64,
    },
}

impl Default for Load {
    fn default() -> Self {
        Self::Open { rate: 0.0 }
    }
}

/// The figures of one kind of operation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OpFigures {
    /// The number of intended operations.
    pub count: u64,
    /// Operations that succeeded.
    pub ok: u64,
    /// Operations that certainly had no effect, including those whose condition failed until the
    /// end.
    pub not_applied: u64,
    /// Operations with an unknown outcome.
    pub unknown: u64,
    /// Operations that exceeded the concurrency limit; they were started late, or counted as
    /// `not_applied` when the run ended before.
    pub late: u64,
    /// Further tries of conditional writes.
    pub retries: u64,
    /// The latency of successful operations, all sites together.
    pub latency: Latency,
    /// The latency by site; sites are numbered from 1.
    pub by_site: BTreeMap<u64, Latency>,
}

/// A distribution of times, in milliseconds from the intended start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Latency {
    /// The number of values.
    pub count: u64,
    /// The mean.
    pub mean: f64,
    /// The median.
    pub p50: f64,
    /// The 90th percentile.
    pub p90: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p999: f64,
    /// The maximum.
    pub max: f64,
}

/// One second of a run, by the intended start of the operations.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Second {
    /// Its number, from 0.
    pub t: u64,
    /// The figures by site.
    pub sites: BTreeMap<u64, SecondAtSite>,
}

/// One second at one site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SecondAtSite {
    /// Intended operations.
    pub wanted: u64,
    /// Operations that succeeded.
    pub ok: u64,
    /// Operations that succeeded within [`Availability::within_ms`] of the intended start.
    pub in_time: u64,
    /// Operations that failed or have an unknown outcome.
    pub failed: u64,
    /// The reads among `wanted`.
    pub reads: u64,
    /// The reads among `in_time`.
    pub reads_in_time: u64,
}

/// The share of operations that were answered in time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Availability {
    /// The time limit for an answer in time.
    pub within_ms: f64,
    /// The share of all intended operations.
    pub share: f64,
    /// The share during the fault, by site: see [`Run::served_during_fault`].
    pub during_fault: BTreeMap<u64, f64>,
    /// The longest time between two successful operations, by site, even if none was due meanwhile.
    pub longest_gap_ms: BTreeMap<u64, f64>,
}

/// The time from the response to a write until another node returns it, over all other nodes. All
/// nodes share one clock, so this is measured, not estimated; the resolution is the time between
/// two requests.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Visibility {
    /// The number of watched pairs of write and node.
    pub samples: u64,
    /// The number of pairs that were not visible when the watch ended.
    pub never: u64,
    /// Points of the distribution: (milliseconds, share of samples visible by then).
    pub cdf: Vec<(f64, f64)>,
    /// The time between two requests, which limits the error.
    pub resolution_ms: f64,
    /// The shortest time from the beginning of a write until another node returned it. Unlike the
    /// distribution, it is never shorter than the distance.
    pub shortest_ms: f64,
}

/// The staleness of reads: the number of writes to the key that had been acknowledged when the read
/// began, and were newer than its result.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Staleness {
    /// The number of reads with a known staleness.
    pub reads: u64,
    /// The share of reads that returned the newest value.
    pub fresh: f64,
    /// For each k, the number of reads that lacked k writes; the last k stands for all above.
    pub k: BTreeMap<u64, u64>,
    /// The greatest k.
    pub max: u64,
    /// The age of stale results: the time since the value that they should have returned was
    /// acknowledged.
    pub age: Latency,
}

/// Acknowledged writes that were lost directly (no later writer had read them) or effectively (they
/// have no effect).
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Loss {
    /// The number of acknowledged writes that were followed.
    pub writes: u64,
    /// The share that no later writer had read and that is not current.
    pub direct: f64,
    /// The share that is not among the ancestors of a current write.
    pub effective: f64,
    /// The model's prediction of `direct`.
    pub predicted_direct: Option<f64>,
    /// The model's prediction of `effective`.
    pub predicted_effective: Option<f64>,
    /// The standard deviations of the two between the model's runs, which are as long as the
    /// measurement.
    pub predicted_spread: Option<(f64, f64)>,
    /// The average lag that the model took from the run: from a writer's read until another site
    /// returned its write.
    pub lag_ms: Option<f64>,
    /// The store's own count of `direct`, as a share of the writes that were acknowledged or have an
    /// unknown outcome.
    pub metered_direct: Option<f64>,
    /// The store's own count of `effective`. It is too high if writers replace values that have
    /// been replaced meanwhile: the store counts such a write as one without a parent.
    pub metered_effective: Option<f64>,
    /// Writes that are lost according to their receipts although a later writer had read them: the
    /// store had removed them unseen before, and does not correct that when it receives the later
    /// context.
    pub lost_though_seen: u64,
    /// The number of writes with each fate: `current`, `superseded`, `lost`, ….
    pub fates: BTreeMap<String, u64>,
}

/// The final counters, compared with the acknowledged additions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SumFigures {
    /// The sum of all acknowledged additions.
    pub expected: i64,
    /// The sum of all counters.
    pub actual: i64,
    /// Additions with an unknown outcome: `actual` may differ by as many.
    pub unknown: u64,
    /// The share of the acknowledged additions that is missing (or too much), beyond those with an
    /// unknown outcome.
    pub error: f64,
}

/// The final carts, compared with the acknowledged changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CartFigures {
    /// The number of used carts.
    pub carts: u64,
    /// The number of items that should be in a cart.
    pub expected: u64,
    /// Items that were put in and never removed, and are missing.
    pub lost: u64,
    /// Items that a client removed after reading them, and that are there.
    pub resurrected: u64,
}

/// The number of concurrent values in reads and at the end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Siblings {
    /// The number of reads.
    pub reads: u64,
    /// The average number of values.
    pub mean: f64,
    /// The 99th percentile.
    pub p99: u64,
    /// The maximum.
    pub max: u64,
    /// The share of reads with more than one value.
    pub share: f64,
}

/// The result of verifying all keys. `wrong` above zero means that the store has violated a
/// guarantee, or this program has miscounted: the other figures are then invalid.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verified {
    /// The number of checks: keys, sums, fates, reads.
    pub checked: u64,
    /// The number of wrong results.
    pub wrong: u64,
    /// Keys that could not be checked exactly, since a write to them had an unknown outcome.
    pub blurred: u64,
    /// Descriptions of the first few wrong results.
    pub examples: Vec<String>,
}

#[cfg(test)]
mod tests;
