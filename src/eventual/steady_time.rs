//! A time that runs by the monotonic clock from the last time that a node had reason to trust.
//!
//! Promises: it follows a step of the wall clock only after [`EXPIRY_CLOCK_STEP_WAIT`] of running time, which adds
//! up over restarts. It stands still while the node is down, because a downtime looks like a step.

use std::time::Duration;

use crate::limits::{
    EXPIRY_CLOCK_STEP_WAIT, MAX_DRIFT_MS, STEADY_TIME_STORE_EVERY, SWITCH_DOWNTIME_MAX_MS,
};
use tetrarch_model::eventual::ClockState;
use tetrarch_runtime::Instant;
use tetrarch_runtime::limits::AGREED_CLOCKS_SPREAD_MS;

/// A [`ClockState`] at a moment of this run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SteadyTime {
    at: Instant,
    pub(crate) state: ClockState,
}

impl SteadyTime {
    /// Starts at a time that is trusted.
    pub(crate) const fn new(at: Instant, ms: u64) -> Self {
        let state = ClockState {
            steady_ms: ms,
            with_downtime_ms: ms,
            wall_ms: ms,
            step_ms: ms,
            step_age_ms: 0,
        };
        Self { at, state }
    }

    /// Continues from the state of an earlier run.
    pub(crate) const fn resume(at: Instant, mut state: ClockState, wall_ms: u64) -> Self {
        let downtime_ms = wall_ms.saturating_sub(state.wall_ms);
        if downtime_ms <= SWITCH_DOWNTIME_MAX_MS {
            state.with_downtime_ms = state.with_downtime_ms.saturating_add(downtime_ms);
        }
        Self { at, state }
    }

    /// Returns this time at a later moment, by the monotonic clock alone.
    pub(crate) fn advanced(mut self, now: Instant) -> Self {
        let elapsed_ms = u64::try_from(now.since(self.at).as_millis()).unwrap_or(0);
        let ClockState { steady_ms, with_downtime_ms, wall_ms, step_ms, step_age_ms } =
            &mut self.state;
        for ms in [steady_ms, with_downtime_ms, wall_ms, step_ms, step_age_ms] {
            *ms = ms.saturating_add(elapsed_ms);
        }
        // Not `now`: fractions of a millisecond must add up.
        Self { at: self.at + Duration::from_millis(elapsed_ms), state: self.state }
    }

    /// Returns this time after a reading of the wall clock.
    pub(crate) fn following(self, now: Instant, wall_ms: u64) -> Self {
        let Self { at, mut state } = self.advanced(now);
        // What was taken back of a step has not lasted.
        state.step_ms =
            state.step_ms.clamp(state.steady_ms.min(wall_ms), state.steady_ms.max(wall_ms));
        if Duration::from_millis(state.step_age_ms) >= EXPIRY_CLOCK_STEP_WAIT {
            state.steady_ms = state.step_ms;
        }
        if wall_ms.abs_diff(state.steady_ms) <= MAX_DRIFT_MS {
            return Self::new(now, wall_ms);
        }
        if state.step_ms == state.steady_ms {
            (state.step_ms, state.step_age_ms) = (wall_ms, 0);
        }
        state.with_downtime_ms = state.with_downtime_ms.min(wall_ms).max(state.steady_ms);
        state.wall_ms = wall_ms;
        Self { at, state }
    }

    /// Returns whether a stored time is old, or from before a step.
    pub(crate) fn outdates(self, stored: Self) -> bool {
        let expected_ms = stored.advanced(self.at).state.wall_ms;
        self.at.since(stored.at) >= STEADY_TIME_STORE_EVERY
            || self.state.wall_ms.abs_diff(expected_ms) > AGREED_CLOCKS_SPREAD_MS
    }
}
