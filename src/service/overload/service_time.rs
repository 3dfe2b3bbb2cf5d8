//! Decides whether queued work can still finish before its deadline. Pure.
//!
//! Work is served in rounds: a window of writes, or a turn of contended transactions.

use std::time::Duration;

/// The durations of the last two rounds.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ServiceTime([Option<Duration>; 2]);

impl ServiceTime {
    pub(crate) const fn record(&mut self, took: Duration) {
        self.0 = [Some(took), self.0[0]];
    }

    /// Returns the usual duration of a round. One slow round does not count.
    pub(crate) fn usual(&self) -> Duration {
        self.0.into_iter().flatten().min().unwrap_or_default()
    }

    /// Returns the time that work needs which has so many rounds before its own.
    pub(crate) fn needed(&self, rounds_ahead: usize) -> Duration {
        // The first duration is too uncertain to be multiplied.
        let rounds = if self.0.contains(&None) { 1 } else { rounds_ahead + 1 };
        self.usual().saturating_mul(u32::try_from(rounds).unwrap_or(u32::MAX)) + self.usual() / 4
    }
}
