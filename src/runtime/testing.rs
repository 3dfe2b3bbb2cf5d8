//! Clocks that a test controls, and an environment with one of them. No shipped binary has them.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::clock::wall_ms;
use crate::{Clock, Env, Instant, Rng};

impl Env {
    /// Creates an environment for tests: tokio's clock, which they can pause, and seeded randomness.
    ///
    /// The seed follows from `TETRARCH_SEED`, if that is set, and from the number of environments
    /// that the thread has created. So the nodes of one test differ, and two runs do not.
    pub fn tokio() -> Self {
        thread_local!(static CREATED: Cell<u64> = const { Cell::new(0) });
        let nth = CREATED.replace(CREATED.get() + 1);
        let given = std::env::var("TETRARCH_SEED").ok().and_then(|text| text.parse().ok());
        let seed = Rng::seeded(given.unwrap_or(1)).next().wrapping_add(nth);
        Self::new(Arc::new(TokioClock::default()), Rng::seeded(seed))
    }
}

/// Tokio's clock, which `tokio::time::pause` stops.
#[derive(Debug)]
pub struct TokioClock {
    start: tokio::time::Instant,
}

impl Default for TokioClock {
    fn default() -> Self {
        Self { start: tokio::time::Instant::now() }
    }
}

impl Clock for TokioClock {
    fn now(&self) -> Instant {
        Instant(u64::try_from(self.start.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    fn wall_ms(&self) -> u64 {
        wall_ms()
    }
}

/// A clock that only `advance` moves.
#[derive(Debug, Default)]
pub struct ManualClock {
    nanos: AtomicU64,
}

impl ManualClock {
    /// Moves the clock forward.
    pub fn advance(&self, time: Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.nanos.fetch_add(nanos, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn now(&self) -> Instant {
        Instant(self.nanos.load(Ordering::SeqCst))
    }

    fn wall_ms(&self) -> u64 {
        self.nanos.load(Ordering::SeqCst) / 1_000_000
    }
}
