//! The oracle: a record of every write, of what its client had read, and of its response.
//!
//! Why it exists: measured losses are only as reliable as this record. Every write is recorded
//! before it is sent and ended with its response; afterwards [`verify`] reads everything and
//! compares, and the number of ended entries is compared with the load's own count, so that a write
//! that is missing here is detected too.
//!
//! ```text
//!   values    cells, each with its writes: when, at which site, over what, and the id that it got
//!   sums      the additions to each key
//!   carts     items, each put in once, and whether a client that had read it removed it
//! ```
//!
//! Promises: the entries of a key are in the order of their starts; no entry is ever removed.

pub mod carts;
pub mod counters;
pub mod loss_model;
pub mod lost_writes;
pub mod values;
pub mod verify;

use std::sync::atomic::{AtomicU64, Ordering};

use super::targets::{OperationError, WriteAck};
use carts::CartOracle;
use counters::CounterOracle;
use values::ValueHistory;

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteOutcome {
    /// Acknowledged.
    Acked,
    /// It certainly had no effect.
    NotApplied,
    /// It may or may not have taken effect.
    Unknown,
}

impl WriteOutcome {
    /// Returns the outcome for a response.
    pub const fn of(result: Result<&WriteAck, &OperationError>) -> Self {
        match result {
            Ok(_) => Self::Acked,
            Err(OperationError::ConditionFailed | OperationError::NotApplied(_)) => {
                Self::NotApplied
            }
            Err(OperationError::Unknown(_)) => Self::Unknown,
        }
    }
}

/// All records of one run.
#[derive(Debug)]
pub struct WriteOracle {
    /// Values.
    pub values: ValueHistory,
    /// Sums.
    pub sums: CounterOracle,
    /// Carts.
    pub carts: CartOracle,
    next: AtomicU64,
}

impl WriteOracle {
    /// Creates empty records for so many keys, each with so many separately written fields.
    pub fn new(keys: u64, fields: u64) -> Self {
        Self {
            values: ValueHistory::new(keys.saturating_mul(fields)),
            sums: CounterOracle::new(keys),
            carts: CartOracle::new(keys),
            next: AtomicU64::new(1),
        }
    }

    /// Returns a number that no other write of the run has.
    pub fn number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed)
    }

    /// Returns the number of acknowledged entries.
    pub fn acked(&self) -> u64 {
        self.values.acked() + self.sums.acked() + self.carts.acked()
    }

    /// Returns the number of entries that never ended.
    pub fn open(&self) -> u64 {
        self.values.open() + self.sums.open() + self.carts.open()
    }
}

/// A planted bug of the oracle, which [`verify`] must detect.
#[cfg(test)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OracleBug {
    /// One acknowledgement in so many is not recorded.
    Forgets(u64),
    /// One acknowledgement in so many is recorded as a refusal.
    Denies(u64),
}
