//! Progress events of a measurement.
//!
//! Relies on: a receiver does not block, because it is called during the measurement.

use super::results::Run;

/// A progress event.
#[derive(Clone, Debug)]
pub enum ProgressEvent<'a> {
    /// The number and the estimated duration of the planned runs.
    Planned {
        /// The number of runs.
        runs: u64,
        /// The estimated seconds of all of them.
        seconds: f64,
    },
    /// A run begins.
    Began {
        /// Its number, from 1.
        number: u64,
        /// Its name.
        name: &'a str,
    },
    /// A step before or after the load.
    Step(String),
    /// The state of a load, once a second.
    Second {
        /// The seconds so far.
        second: f64,
        /// The planned seconds.
        of: f64,
        /// Successful operations.
        ok: u64,
        /// Failed operations, and those with an unknown outcome.
        failed: u64,
    },
    /// A remark.
    Remark(String),
    /// A run has ended.
    Ended(&'a Run),
}

/// Receives progress events.
pub trait Progress: Send + Sync {
    /// Handles an event.
    fn on_event(&self, event: ProgressEvent<'_>);
}

/// Ignores all events.
#[derive(Debug)]
pub struct NoProgress;

impl Progress for NoProgress {
    fn on_event(&self, _event: ProgressEvent<'_>) {}
}
