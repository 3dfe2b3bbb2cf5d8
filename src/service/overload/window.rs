//! Finds out how many bytes of requests may be in flight to a resource: delay-based congestion control. Pure.
//!
//! Too few leave the resource idle. Too many wait in sockets and logs, where nothing can overtake them or refuse them.
//! So the window follows Little's law. If requests took 200 ms while 1 MB was in flight, and the target is 100 ms, the
//! next window is 500 kB. It does not matter whether bandwidth, CPU or a disk is short.
//!
//! The target is the *base latency*, which a request has without load, plus an allowed queueing delay. Distance and
//! slow fsyncs therefore limit no throughput. A smaller window has a higher target, so that nodes which share a
//! bottleneck converge on equal windows.

use std::time::Duration;

use tetrarch_runtime::Instant;

use super::ServiceTime;
use super::distance::Distance;
use super::limits::{
    BASE_ROUND_TRIPS, BLOCKED_AFTER_FACTOR, BLOCKED_AFTER_TARGETS, JITTER_MAX, SMALL_COST_MAX,
    SMALL_WINDOW, SMALL_WINDOW_DELAY_FACTOR, UNLOADED_COST_MAX, UNLOADED_ROUNDS, WINDOW_GROWTH_MAX,
    WINDOW_INITIAL, WINDOW_INITIAL_PER_MS, WINDOW_KEPT, WINDOW_MAX, WINDOW_MIN,
};

/// An admitted request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Flight {
    pub(super) cost: usize,
    /// The cost of all requests in flight when it began, including its own.
    pub(super) load: usize,
    pub(super) began: Instant,
    /// Whether it would have been admitted to any window.
    pub(super) is_forced: bool,
    /// Whether it has bypassed the window.
    pub(super) is_bypass: bool,
    /// How often the requests of the window had been found blocked when it began.
    pub(super) generation: u64,
}

/// What the time of a request says about its resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sample {
    /// It was served in that time.
    Served,
    /// It would have needed longer.
    TimedOut,
    /// Nothing: it has failed for another reason than load.
    None,
}

impl Sample {
    pub(crate) const fn of<T, E>(result: &Result<T, E>) -> Self {
        if result.is_ok() { Self::Served } else { Self::None }
    }
}

/// The requests that have finished since the window last changed. The sums are weighted by cost.
#[derive(Debug, Default)]
struct Round {
    began: Instant,
    cost: u64,
    load: u64,
    /// The load that would have met the target.
    suitable_load: u64,
    latency_us: u64,
    largest_cost: u64,
    is_loaded: bool,
    /// Whether the window was nearly full, or had waiters.
    is_full: bool,
}

/// The congestion window of one resource.
#[derive(Debug, Default)]
pub(super) struct Window {
    size: usize,
    delay_target: Duration,
    base: Option<Duration>,
    /// The round trip to the most distant node. The base latency is that of the nearest quorum, which may fail.
    distance: Duration,
    /// The number of consecutive rounds without load, and their shortest latency.
    unloaded: (u32, Option<Duration>),
    /// When the window was last full or congested.
    tested_at: Instant,
    round: Round,
    pub(super) service_time: ServiceTime,
    /// When that was last recorded, and the latency then.
    latest: (Instant, Duration),
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

impl Window {
    pub(super) fn new(delay_target: Duration) -> Self {
        let mut window = Self { size: WINDOW_INITIAL, delay_target, ..Self::default() };
        // A slow first round must not count as usual.
        window.service_time.record(Duration::ZERO);
        window
    }

    fn initial_size(&self) -> usize {
        WINDOW_INITIAL
            + usize::try_from(self.distance.as_millis()).unwrap_or(0) * WINDOW_INITIAL_PER_MS
    }

    /// Sets the distance. A window that is far too small for it jumps, unless the distance may be a queue.
    pub(super) fn set_distance(&mut self, Distance { round_trip, is_on_trial }: Distance) {
        let before = std::mem::replace(&mut self.distance, round_trip);
        if before * 2 < round_trip && !is_on_trial {
            self.size = self.size.max(self.initial_size());
        }
    }

    pub(super) const fn size(&self) -> usize {
        self.size
    }

    /// Returns the time without progress after which the requests in flight count as blocked.
    pub(super) fn blocked_after(&self) -> Duration {
        (self.delay_target * BLOCKED_AFTER_TARGETS)
            .max(self.latest.1.max(self.distance) * BLOCKED_AFTER_FACTOR)
    }

    /// Starts again from the smallest size, since requests that seem blocked may also be stuck in a long queue.
    pub(super) const fn restart(&mut self, now: Instant) {
        (self.size, self.tested_at) = (WINDOW_MIN, now);
    }

    /// Forgets a size that has not been tested for long, since the capacity may have changed.
    pub(super) fn expire(&mut self, now: Instant, load: usize) {
        if now.since(self.tested_at) >= WINDOW_KEPT {
            (self.size, self.tested_at) = (self.size.min(2 * load).max(self.initial_size()), now);
        }
        if now.since(self.round.began) >= WINDOW_KEPT && load == 0 {
            self.service_time.record(Duration::ZERO);
            (self.latest, self.round.began) = ((now, Duration::ZERO), now);
        }
    }

    fn target(&self, load: u64) -> Duration {
        let of_small_window = micros(self.delay_target) * SMALL_WINDOW_DELAY_FACTOR * SMALL_WINDOW
            / (SMALL_WINDOW + load);
        let base = self.base.unwrap_or_default().max(self.distance * BASE_ROUND_TRIPS);
        self.delay_target
            + (base + JITTER_MAX.min(base / 2)).max(Duration::from_micros(of_small_window))
    }

    /// Records a request that has ended now. Returns whether it ends a round.
    pub(super) fn record(
        &mut self,
        now: Instant,
        flight: Flight,
        sample: Sample,
        has_waiters: bool,
    ) -> bool {
        let (latency, cost, load) =
            (now.since(flight.began), flight.cost as u64, flight.load as u64);
        let lower = |known: Option<Duration>| Some(known.map_or(latency, |it| it.min(latency)));
        match sample {
            Sample::Served => {
                (self.base, self.unloaded.1) = (lower(self.base), lower(self.unloaded.1));
            }
            Sample::TimedOut if latency > self.target(load) => self.round.is_loaded = true,
            Sample::TimedOut | Sample::None => return false,
        }
        if flight.is_bypass {
            return false;
        }
        let (target, round) = (self.target(load), &mut self.round);
        // An average of these ratios hardly notices the few requests that have waited for a lock.
        let suitable = load.saturating_mul(micros(target)) / micros(latency).max(1);
        // Slow start: small requests that have met no queue at all double a window, however long they take.
        let is_free =
            flight.cost <= SMALL_COST_MAX && self.base.is_some_and(|it| latency <= it + it / 8);
        let suitable = if is_free { suitable.max(2 * load) } else { suitable };
        round.cost += cost;
        round.load += cost * load;
        round.suitable_load += cost * suitable.min(load * WINDOW_GROWTH_MAX as u64);
        round.latency_us = round.latency_us.saturating_add(cost.saturating_mul(micros(latency)));
        round.largest_cost = round.largest_cost.max(cost);
        round.is_loaded |= flight.load > UNLOADED_COST_MAX && !flight.is_forced;
        round.is_full |= has_waiters || flight.load > (self.size / 4 * 3).max(flight.cost);
        let is_over = round.cost >= round.load / round.cost || now.since(round.began) >= target;
        if is_over {
            self.end_round(now);
        }
        is_over
    }

    fn end_round(&mut self, now: Instant) {
        let round = std::mem::replace(&mut self.round, Round { began: now, ..Round::default() });
        let latency = Duration::from_micros(round.latency_us / round.cost);
        // The rounds that end together after one stall count once.
        if now.since(self.latest.0) >= latency / 2 {
            self.service_time.record(latency);
            self.latest = (now, latency);
        }
        let (size, load, suitable) =
            (self.size as u64, round.load / round.cost, round.suitable_load / round.cost);
        if suitable < load || round.is_full {
            let size = match suitable.checked_sub(load) {
                None => suitable.min(size),
                // The growth adds up until one more large request fits.
                Some(more) => (size.max(load) + more * round.cost.min(load) / load)
                    .min(suitable + round.largest_cost)
                    .max(size),
            };
            self.size = usize::try_from(size).unwrap_or(usize::MAX).clamp(WINDOW_MIN, WINDOW_MAX);
            self.tested_at = now;
        }
        // A delay that stays without load has another cause, such as a longer route.
        self.unloaded.0 += 1;
        if round.is_loaded {
            self.unloaded = (0, None);
        } else if self.unloaded.0 == UNLOADED_ROUNDS {
            self.base = std::mem::take(&mut self.unloaded).1;
        }
    }
}
