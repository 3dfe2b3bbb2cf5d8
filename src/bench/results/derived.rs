//! Figures that follow from the stored results of a run: totals, agreement with the loss model, and anomalies.

use super::{Loss, METHOD, OpFigures, Run, RunPart, Visibility};
use crate::mode::Mode;
use crate::stats::ratio;

/// The number of standard deviations within which a measured loss agrees with the model.
pub const AGREES_SPREADS: f64 = 3.0;

/// An additional allowed difference: the requests that sample the lags also take time.
pub const AGREES_SHARE: f64 = 0.003;

impl Loss {
    /// Returns whether the measured losses agree with the model, within random deviations.
    pub fn agrees(&self) -> Option<bool> {
        let (direct, effective) = self.predicted_spread?;
        let near = |measured: f64, predicted: Option<f64>, spread: f64| {
            let by = (measured - predicted?).abs();
            Some(by <= AGREES_SHARE + AGREES_SPREADS * spread)
        };
        let direct = near(self.direct, self.predicted_direct, direct)?;
        Some(direct && near(self.effective, self.predicted_effective, effective)?)
    }
}

impl Visibility {
    /// Returns when this share of the samples was visible, in milliseconds.
    pub fn at(&self, share: f64) -> Option<f64> {
        self.cdf.iter().find(|(_, visible)| *visible >= share).map(|(ms, _)| *ms)
    }
}

/// A run is disturbed if other programs use more than this share of the processors.
const FOREIGN_CPU_MAX: f64 = 0.2;

/// The operations of a run, by outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Totals {
    /// All that were due.
    pub intended: u64,
    /// Those that succeeded.
    pub ok: u64,
    /// Those that failed without effect.
    pub not_applied: u64,
    /// Those whose outcome is unknown.
    pub unknown: u64,
}

impl Run {
    /// Returns whether other programs have disturbed the run, so that its figures are too bad.
    pub fn is_disturbed(&self) -> bool {
        self.foreign_cpu.is_some_and(|share| share > FOREIGN_CPU_MAX)
    }

    /// Returns the number of sites.
    pub fn sites(&self) -> u64 {
        self.nodes / self.mode.parse().map_or(1, Mode::nodes_per_site)
    }

    /// Returns this run with the latency and availability of a part of its operations.
    pub(crate) fn narrowed_to(&self, part: &RunPart) -> Self {
        let RunPart { ops, per_second, availability } = part.clone();
        Self { ops, per_second, availability, ..self.clone() }
    }

    /// Returns the number of all operations by outcome.
    pub fn totals(&self) -> Totals {
        let sum = |count: fn(&OpFigures) -> u64| self.ops.values().map(count).sum();
        Totals {
            intended: sum(|op| op.count),
            ok: sum(|op| op.ok),
            not_applied: sum(|op| op.not_applied),
            unknown: sum(|op| op.unknown),
        }
    }

    /// Returns the figures of the operation that changes keys, by which modes are compared.
    pub fn writes(&self) -> Option<&OpFigures> {
        self.ops
            .iter()
            .filter(|(kind, _)| kind.as_str() != "read")
            .map(|(_, op)| op)
            .max_by_key(|op| op.count)
    }

    /// Returns the median latency of writes, in milliseconds.
    pub fn write_p50(&self) -> Option<f64> {
        self.writes().filter(|op| op.latency.count > 0).map(|op| op.latency.p50)
    }

    /// Returns the median latency of reads, in milliseconds.
    pub fn read_p50(&self) -> Option<f64> {
        self.ops.get("read").filter(|op| op.latency.count > 0).map(|op| op.latency.p50)
    }

    /// Returns whether an earlier method gave this run other requests, or another definition of a lost write.
    pub fn is_outdated(&self) -> bool {
        let is_update =
            ["counter", "cart", "profile", "inventory", "trace"].contains(&&*self.workload);
        let is_blind = ["ycsb-a", "ycsb-b", "ycsb-d", "trace"].contains(&&*self.workload);
        let is_changed = if self.mode.starts_with("lww") {
            is_blind
        } else {
            self.mode.starts_with("lin") && is_update
        };
        self.method < METHOD && is_changed
    }

    /// Returns the share of the acknowledged updates that the final values lack, by one definition for all modes.
    pub fn lost_updates(&self) -> Option<f64> {
        let acked = self.ops.iter().filter(|(kind, _)| *kind != "read").map(|(_, op)| op.ok).sum();
        match (&self.cart, self.profile_fields_lost, self.money) {
            (Some(cart), ..) => Some(ratio(cart.lost + cart.resurrected, cart.expected)),
            (_, Some(lost), _) => Some(ratio(lost, acked)),
            (.., Some(money)) => Some(ratio(money.created + money.destroyed, 2 * money.moved)),
            _ => self.loss.as_ref().map(|loss| loss.effective),
        }
    }
}
