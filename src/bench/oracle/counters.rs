//! The oracle of counters: the additions to each key.
//!
//! Promises: additions with an unknown outcome are counted separately, as the possible error of a
//! sum; additions that never ended are counted too.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

use super::WriteOutcome;
use crate::targets::{OperationError, WriteAck};

/// The final balances, compared with the acknowledged transfers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MoneyFigures {
    /// The units that were moved.
    pub moved: u64,
    /// The units that accounts have too many.
    pub created: u64,
    /// The units that accounts lack.
    pub destroyed: u64,
    /// The sum of all balances, which began as 0.
    pub total: i64,
}

/// The additions to one key.
#[derive(Debug, Default)]
struct Sum {
    acked: AtomicI64,
    /// The number of additions with an unknown outcome, each of one or minus one.
    unknown: AtomicU64,
}

/// The additions to all keys.
#[derive(Debug)]
pub struct CounterOracle {
    keys: Box<[Sum]>,
    acked: AtomicU64,
    open: AtomicU64,
}

impl CounterOracle {
    /// Creates the record for so many keys.
    pub fn new(keys: u64) -> Self {
        Self {
            keys: (0..keys).map(|_| Sum::default()).collect(),
            acked: AtomicU64::new(0),
            open: AtomicU64::new(0),
        }
    }

    /// Records the start of an addition.
    pub fn begin(&self) {
        self.open.fetch_add(1, Ordering::Relaxed);
    }

    /// Records the result of an addition.
    pub fn end(&self, key: u64, amount: i64, result: Result<&WriteAck, &OperationError>) {
        self.note(key, amount, WriteOutcome::of(result));
        self.count(WriteOutcome::of(result));
    }

    /// Records what an operation has added to one of its keys.
    pub fn note(&self, key: u64, amount: i64, outcome: WriteOutcome) {
        let at = usize::try_from(key).unwrap_or(usize::MAX);
        let sum = self.keys.get(at).expect("a key's number is below the number of keys");
        match outcome {
            WriteOutcome::Acked => drop(sum.acked.fetch_add(amount, Ordering::Relaxed)),
            WriteOutcome::Unknown => drop(sum.unknown.fetch_add(1, Ordering::Relaxed)),
            WriteOutcome::NotApplied => {}
        }
    }

    /// Records the end of an operation.
    pub fn count(&self, outcome: WriteOutcome) {
        self.acked.fetch_add(u64::from(outcome == WriteOutcome::Acked), Ordering::Relaxed);
        self.open.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns for a key the sum of the acknowledged additions, and the number of those with an
    /// unknown outcome.
    pub fn of(&self, key: u64) -> (i64, u64) {
        let at = usize::try_from(key).unwrap_or(usize::MAX);
        self.keys.get(at).map_or((0, 0), |sum| {
            (sum.acked.load(Ordering::Relaxed), sum.unknown.load(Ordering::Relaxed))
        })
    }

    /// Returns the number of acknowledged additions.
    pub fn acked(&self) -> u64 {
        self.acked.load(Ordering::Relaxed)
    }

    /// Returns the number of additions in progress.
    pub fn open(&self) -> u64 {
        self.open.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sum_has_only_acknowledged_additions() {
        let sums = CounterOracle::new(2);
        for result in [
            Ok(&WriteAck::default()),
            Err(&OperationError::ConditionFailed),
            Err(&OperationError::Unknown("silence".into())),
            Ok(&WriteAck::default()),
        ] {
            sums.begin();
            sums.end(1, -1, result);
        }
        sums.begin();
        assert_eq!((sums.of(1), sums.of(0)), ((-2, 1), (0, 0)));
        assert_eq!((sums.acked(), sums.open()), (2, 1));
    }
}
