//! The faults of a benchmark, their times, and the sites that they affect.
//!
//! Promises: a fault lasts from 30 % to 70 % of the measurement (the classic 30 s of a minute are
//! from second 15 to 45), so that one run also contains the time before and after.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use tetrarch_runtime::boxed;

/// A fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    /// Nothing.
    #[default]
    None,
    /// The last site is isolated from the others.
    Partition,
    /// All sites are isolated from each other.
    FullPartition,
    /// The last site's nodes are killed, and started again.
    NodeDown,
    /// The last site's clock is five seconds ahead.
    ClockSkew,
}

/// There is no fault with this name.
#[derive(Debug, thiserror::Error)]
#[error("there is no fault \"{name}\"; choose among {}", Fault::ALL.map(Fault::name).join(", "))]
pub struct UnknownFault {
    name: String,
}

/// How far a wrong clock is ahead.
pub const CLOCK_AHEAD_MS: i64 = 5_000;

impl Fault {
    /// All faults.
    pub const ALL: [Self; 5] =
        [Self::None, Self::Partition, Self::FullPartition, Self::NodeDown, Self::ClockSkew];

    /// Returns its name in reports and on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Partition => "partition",
            Self::FullPartition => "partition-1-1-1",
            Self::NodeDown => "node-down",
            Self::ClockSkew => "clock-off",
        }
    }

    /// Returns from when to when it lasts, relative to the beginning of a measurement of this
    /// length.
    pub fn interval(self, measured: Duration) -> Option<(Duration, Duration)> {
        let part = |share: f64| {
            let second = Duration::from_secs(1);
            // Whole seconds, so that each counted second is completely inside or outside.
            if measured < second * 4 {
                measured.mul_f64(share)
            } else {
                whole(measured.mul_f64(share))
            }
        };
        let (from, to) =
            if measured == Duration::from_secs(60) { (0.25, 0.75) } else { (0.3, 0.7) };
        (self != Self::None).then(|| (part(from), part(to)))
    }
}

fn whole(time: Duration) -> Duration {
    Duration::from_secs(time.as_secs())
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Fault {
    type Err = UnknownFault;

    fn from_str(name: &str) -> Result<Self, UnknownFault> {
        let found = Self::ALL.into_iter().find(|fault| fault.name() == name);
        found.ok_or_else(|| UnknownFault { name: name.to_owned() })
    }
}

/// Begins and ends faults.
#[boxed]
pub trait FaultInjector: Send + Sync {
    /// Returns the sites that a fault isolates or stops, or whose clock it changes.
    fn sites_of(&self, fault: Fault) -> Vec<u64>;

    /// Begins a fault; the error says why that failed.
    async fn inject(&self, fault: Fault) -> Result<(), String>;

    /// Ends a fault, and waits until every node works again.
    async fn heal(&self, fault: Fault) -> Result<(), String>;

    /// Returns the processes whose CPU time and memory count, as they are now.
    async fn pids(&self) -> Vec<u32>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_is_in_the_middle_of_the_run() {
        let seconds = Duration::from_secs;
        assert_eq!(Fault::Partition.interval(seconds(60)), Some((seconds(15), seconds(45))));
        assert_eq!(Fault::NodeDown.interval(seconds(20)), Some((seconds(6), seconds(14))));
        assert_eq!(Fault::None.interval(seconds(60)), None);
        for fault in Fault::ALL {
            assert_eq!(fault.name().parse::<Fault>().unwrap(), fault);
        }
        "flood".parse::<Fault>().unwrap_err();
    }
}
