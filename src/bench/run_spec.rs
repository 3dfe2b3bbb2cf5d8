//! The specification of one run.
//!
//! Promises: two runs that differ in anything a reader must know have different names; invalid
//! specifications are rejected before anything is started.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::fault::Fault;
use super::load::workload::Workload;
use super::mode::Mode;
use super::results::Load;
use super::suites::replay::Replay;
use crate::limits::{BENCH_CONNECTIONS_MAX, BENCH_KEYS_MAX, BENCH_OPS_MAX, BENCH_VALUE_BYTES_MAX};
use tetrarch_wire as wire;

/// The links between the nodes of an eventual namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topology {
    /// Between all nodes.
    #[default]
    Mesh,
    /// Between neighbours.
    Ring,
    /// Between the first node and each other one.
    Hub,
    /// Between all nodes, with one copy of a write for the other of two sites.
    Zones,
}

impl Topology {
    /// All topologies.
    pub const ALL: [Self; 4] = [Self::Mesh, Self::Ring, Self::Hub, Self::Zones];

    /// Returns its name in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Mesh => "mesh",
            Self::Ring => "ring",
            Self::Hub => "hub",
            Self::Zones => "zones",
        }
    }

    /// Returns its value in the HTTP API.
    pub const fn wire(self) -> wire::Topology {
        match self {
            Self::Mesh => wire::Topology::Mesh,
            Self::Ring => wire::Topology::Ring,
            Self::Hub => wire::Topology::Hub(1),
            Self::Zones => wire::Topology::ZONES,
        }
    }
}

impl fmt::Display for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The specification of a run.
#[derive(Clone, Debug)]
pub struct RunSpec {
    /// The mode of the namespace.
    pub mode: Mode,
    /// The workload.
    pub workload: Workload,
    /// The round trip time between sites, for the report and the model.
    pub rtt: Duration,
    /// The fault.
    pub fault: Fault,
    /// The duration of the fault; a share of the measurement if not given.
    pub cut: Option<Duration>,
    /// The links between the nodes of an eventual namespace.
    pub topology: Topology,
    /// The number of sites, if the run needs a certain one.
    pub nodes: Option<u64>,
    /// The share of each site's requests that use its own keys; `None` if all sites use all keys alike.
    pub home_share: Option<f64>,
    /// The load.
    pub load: Load,
    /// Whether the run measures the highest throughput of its mode.
    pub is_peak: bool,
    /// A recorded trace that replaces random operations.
    pub trace: Option<Arc<Replay>>,
    /// The number of keys.
    pub keys: u64,
    /// The length of a value.
    pub value_bytes: usize,
    /// The share of reads.
    pub reads: f64,
    /// The time before the measurement.
    pub warmup: Duration,
    /// The duration of the measurement.
    pub duration: Duration,
    /// The seed of all random choices.
    pub seed: u64,
}

impl RunSpec {
    /// Returns a specification with the defaults of the workload.
    pub fn with_defaults(mode: Mode, workload: Workload, load: Load, duration: Duration) -> Self {
        Self {
            mode,
            workload,
            rtt: Duration::ZERO,
            fault: Fault::None,
            cut: None,
            topology: Topology::Mesh,
            nodes: None,
            home_share: None,
            load,
            trace: None,
            is_peak: false,
            keys: workload.keys(),
            value_bytes: 128,
            reads: workload.reads(),
            warmup: Duration::from_secs(1),
            duration,
            seed: 1,
        }
    }

    /// Returns the name of the workload in the report.
    pub fn workload_name(&self) -> &'static str {
        if self.trace.is_some() { TRACE } else { self.workload.name() }
    }

    /// Returns when the fault begins and ends, relative to the beginning of the measurement.
    pub fn fault_interval(&self) -> Option<(Duration, Duration)> {
        let (from, to) = self.fault.interval(self.duration)?;
        Some(self.cut.map_or((from, to), |cut| (CUT_FROM, CUT_FROM + cut)))
    }

    /// Returns the run's name.
    pub fn name(&self) -> String {
        let rtt = self.rtt.as_millis();
        let mut name = format!("{}/{}/rtt{rtt}/{}", self.mode, self.workload_name(), self.fault);
        if let Some(cut) = self.cut {
            name.push_str(&format!("-{}s", cut.as_secs()));
        }
        if self.topology != Topology::Mesh || self.nodes.is_some() {
            name.push_str(&format!("/{}", self.topology));
        }
        if let Some(nodes) = self.nodes {
            name.push_str(&nodes.to_string());
        }
        if let Some(home_share) = self.home_share {
            name.push_str(&format!("/home{home_share}"));
        }
        if self.is_peak {
            name.push_str(PEAK);
        }
        name
    }

    /// Returns why the specification is invalid, if it is.
    pub fn validation_error(&self) -> Option<String> {
        let (mode, workload) = (self.mode, self.workload);
        let ops = match self.load {
            Load::Open { rate } if !(rate > 0.0 && rate.is_finite()) => {
                return Some("the rate must be above 0".to_owned());
            }
            Load::Open { rate } => rate * (self.warmup + self.duration).as_secs_f64(),
            Load::Closed { connections } if !(1..=BENCH_CONNECTIONS_MAX).contains(&connections) => {
                return Some(format!("connections must be from 1 to {BENCH_CONNECTIONS_MAX}"));
            }
            Load::Closed { .. } => 0.0,
        };
        #[allow(clippy::cast_precision_loss, reason = "the bound is a round number")]
        let max = BENCH_OPS_MAX as f64;
        if !workload.fits(mode) {
            return Some(format!("the workload {workload} does not support the mode {mode}"));
        }
        if ops > max {
            return Some(format!("more than {BENCH_OPS_MAX} operations; make it shorter"));
        }
        if !(1..=BENCH_KEYS_MAX).contains(&self.keys) {
            return Some(format!("keys must be from 1 to {BENCH_KEYS_MAX}"));
        }
        if !(16..=BENCH_VALUE_BYTES_MAX).contains(&self.value_bytes) {
            return Some(format!("a value must have from 16 to {BENCH_VALUE_BYTES_MAX} bytes"));
        }
        if self.cut.is_some_and(|cut| CUT_FROM + cut >= self.duration) {
            return Some("a fault must end before the measurement".to_owned());
        }
        if self.mode.is_strong() && self.topology != Topology::Mesh {
            return Some(format!("{mode} has no topology"));
        }
        if self.home_share.is_some_and(|share| !(0.0..=1.0).contains(&share)) {
            return Some("the home share must be from 0 to 1".to_owned());
        }
        if mode == Mode::LinearizableHome && self.home_share.is_none() && self.trace.is_none() {
            return Some(format!(
                "{mode} needs nodes in regions: use `tetrarch bench compare --modes {mode}`"
            ));
        }
        let is_share = (0.0..=1.0).contains(&self.reads);
        (!is_share).then(|| "the share of reads must be from 0 to 1".to_owned())
    }
}

/// The name of a recorded trace among the workloads.
pub const TRACE: &str = "trace";

/// The end of the name of a run that measures the highest throughput.
pub const PEAK: &str = "/peak";

/// When a fault of a given duration begins: late enough to measure the time before it.
const CUT_FROM: Duration = Duration::from_secs(3);

/// A rate of arrivals.
pub const fn open(rate: f64) -> Load {
    Load::Open { rate }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec() -> RunSpec {
        RunSpec::with_defaults(Mode::Lww, Workload::YcsbA, open(10.0), Duration::from_secs(20))
    }

    #[test]
    fn different_specs_have_different_names() {
        let (plain, second) = (spec(), Duration::from_secs(1));
        let cut = RunSpec { fault: Fault::Partition, cut: Some(second * 15), ..spec() };
        let ring = RunSpec { topology: Topology::Ring, nodes: Some(5), ..spec() };
        assert_eq!(plain.name(), "lww/ycsb-a/rtt0/none");
        assert_eq!(cut.name(), "lww/ycsb-a/rtt0/partition-15s");
        assert_eq!(ring.name(), "lww/ycsb-a/rtt0/none/ring5");
        let local = RunSpec { home_share: Some(0.9), ..spec() };
        assert_eq!(local.name(), "lww/ycsb-a/rtt0/none/home0.9");
        assert_eq!(cut.fault_interval(), Some((second * 3, second * 18)));
        assert_eq!((plain.fault_interval(), plain.validation_error()), (None, None));
    }

    #[test]
    fn invalid_specs_are_refused() {
        let second = Duration::from_secs(1);
        let strong = Mode::Linearizable;
        for wrong in [
            RunSpec { load: open(0.0), ..spec() },
            RunSpec { fault: Fault::Partition, cut: Some(second * 17), ..spec() },
            RunSpec { topology: Topology::Hub, mode: strong, ..spec() },
            RunSpec { reads: 1.5, ..spec() },
            RunSpec { home_share: Some(90.0), ..spec() },
            RunSpec { mode: Mode::LinearizableHome, ..spec() },
            RunSpec { mode: Mode::Set, ..spec() },
        ] {
            assert!(wrong.validation_error().is_some(), "{wrong:?}");
        }
    }
}
