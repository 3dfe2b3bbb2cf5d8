//! A model of the lost writes of last-writer-wins registers.
//!
//! Why it exists: if the measured losses agree with a model that does not depend on the store, both
//! are probably right; a difference needs an explanation.
//!
//! The model: there are `sites` replicas, at each of which independent writes arrive at `rate`; the
//! parent of a write is the newest write that its replica returned when the writer read. A write
//! becomes visible at the other replicas one of the measured `lags` after its writer read, and at
//! its own `own` later. A write is lost **directly** when no later writer had read it and it is not
//! the last one; it is lost **effectively** when it is not among the ancestors of the last one, as
//! an addition by reading and writing back would be. Clocks are exact, and nothing fails.
//!
//! Why the lags are measured and are not half the round trip: a write is also synced, batched,
//! sent, and applied, and at a short distance that takes most of the time. The lag is an input; the
//! resulting loss is what model and measurement must agree on.
//!
//! Promises: the same seed gives the same result. The spread is that of the model's own runs, each
//! as long as the measurement, and hence the random deviation of one measurement. Relies on:
//! [`crate::distributions`].

use std::collections::BTreeMap;
use std::time::Duration;

use crate::distributions::{Zipf, arrivals};
use crate::stats::ratio;
use tetrarch_runtime::Rng;

/// The number of runs of the model: the standard error of its mean is then a quarter of that of one
/// measurement.
const RUNS: u64 = 16;

/// The input of the model.
#[derive(Clone, Debug)]
pub struct ModelInput {
    /// The number of replicas.
    pub sites: u64,
    /// Writes per second at each of them.
    pub rate: f64,
    /// The distribution of their keys.
    pub keys: Zipf,
    /// The time from a writer's read until its write is visible at its own replica.
    pub own: Duration,
    /// Samples of the time from a writer's read until its write is visible at another replica.
    pub lags: Vec<Duration>,
    /// The duration.
    pub duration: Duration,
}

impl ModelInput {
    /// Returns the average lag.
    pub fn mean_lag(&self) -> Duration {
        let count = u32::try_from(self.lags.len()).unwrap_or(u32::MAX).max(1);
        self.lags.iter().sum::<Duration>() / count
    }
}

/// The predicted losses, as shares of all writes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ModelLoss {
    /// The number of writes in the model.
    pub writes: u64,
    /// Writes that no later writer had read.
    pub direct: f64,
    /// Writes without effect on the final value.
    pub effective: f64,
    /// The standard deviation of `direct` between runs.
    pub direct_spread: f64,
    /// The standard deviation of `effective` between runs.
    pub effective_spread: f64,
}

/// Runs the model.
#[allow(clippy::cast_precision_loss, reason = "there is a handful of runs")]
pub fn predict(input: &ModelInput, seed: u64) -> ModelLoss {
    let rng = Rng::seeded(seed);
    let runs: Vec<_> = (0..RUNS).map(|_| simulate(input, &rng)).collect();
    let mean_and_spread = |of: fn(&SimulatedRun) -> f64| {
        let mean = runs.iter().map(of).sum::<f64>() / RUNS as f64;
        let squares = runs.iter().map(|run| (of(run) - mean).powi(2)).sum::<f64>();
        (mean, (squares / (RUNS - 1) as f64).sqrt())
    };
    let ((direct, direct_spread), (effective, effective_spread)) =
        (mean_and_spread(|run| run.direct), mean_and_spread(|run| run.effective));
    let writes = runs.iter().map(|run| run.writes).sum();
    ModelLoss { writes, direct, effective, direct_spread, effective_spread }
}

/// The writes of one run of the model, and the shares of them that are lost.
struct SimulatedRun {
    writes: u64,
    direct: f64,
    effective: f64,
}

/// A write of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Event {
    at: Duration,
    site: u64,
    /// When it becomes visible elsewhere.
    visible_at: Duration,
}

fn simulate(input: &ModelInput, rng: &Rng) -> SimulatedRun {
    let mut by_key: BTreeMap<u64, Vec<Event>> = BTreeMap::new();
    let samples = u64::try_from(input.lags.len()).unwrap_or(u64::MAX);
    for site in 0..input.sites {
        for at in arrivals(rng, input.rate, input.duration) {
            let lag = usize::try_from(rng.below(samples.max(1))).unwrap_or(0);
            let visible_at = at + input.lags.get(lag).copied().unwrap_or_default();
            let key = input.keys.draw(rng);
            by_key.entry(key).or_default().push(Event { at, site, visible_at });
        }
    }
    let (mut writes, mut direct, mut effective) = (0u64, 0u64, 0u64);
    for mut events in by_key.into_values() {
        events.sort_unstable();
        let lost = lost_of_key(&events, input.own);
        writes += u64::try_from(events.len()).unwrap_or(u64::MAX);
        direct += lost.0;
        effective += lost.1;
    }
    SimulatedRun { writes, direct: ratio(direct, writes), effective: ratio(effective, writes) }
}

/// Returns how many of the ordered writes to one key are lost directly, and effectively.
fn lost_of_key(events: &[Event], own: Duration) -> (u64, u64) {
    let mut parents: Vec<Option<usize>> = Vec::with_capacity(events.len());
    let mut has_child = vec![false; events.len()];
    for (number, event) in events.iter().enumerate() {
        // The newest write that has arrived here; only writes in flight are skipped.
        let before = events.get(..number).unwrap_or_default();
        let parent = before.iter().rposition(|other| {
            let own = other.site == event.site && other.at + own <= event.at;
            own || other.visible_at <= event.at
        });
        if let Some(child) = parent.and_then(|parent| has_child.get_mut(parent)) {
            *child = true;
        }
        parents.push(parent);
    }
    let last = events.len().checked_sub(1);
    let mut alive = 0u64;
    let mut at = last;
    while let Some(number) = at {
        alive += 1;
        at = parents.get(number).copied().flatten();
    }
    let leaves = has_child.iter().filter(|has| !**has).count().saturating_sub(1);
    let all = u64::try_from(events.len()).unwrap_or(u64::MAX);
    (u64::try_from(leaves).unwrap_or(u64::MAX), all.saturating_sub(alive))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::distributions::ZIPF;

    fn input_of(rate: f64, keys: u64, lag_ms: u64) -> ModelInput {
        ModelInput {
            sites: 3,
            rate,
            keys: Zipf::new(keys, ZIPF),
            own: Duration::ZERO,
            lags: vec![Duration::from_millis(lag_ms)],
            duration: Duration::from_secs(30),
        }
    }

    fn of(rate: f64, keys: u64, rtt_ms: u64) -> ModelLoss {
        predict(&input_of(rate, keys, rtt_ms / 2), 7)
    }

    fn near(loss: f64, percent: f64, by: f64) -> bool {
        (loss * 100.0 - percent).abs() <= by
    }

    #[test]
    fn zero_lag_loses_no_writes() {
        let none = of(100.0, 1_000, 0);
        assert!(none.writes > 8_000);
        assert_eq!((none.direct, none.effective), (0.0, 0.0));
    }

    #[test]
    fn model_agrees_with_reference_values() {
        // Keys, writes a second and replica, round trip, direct and effective loss in percent.
        for (keys, rate, rtt, direct, effective) in [
            (1_000, 100.0, 10, 2.5, 2.6),
            (1_000, 100.0, 80, 9.4, 12.4),
            (1_000, 100.0, 200, 11.4, 19.9),
            (1_000, 1_000.0, 80, 11.1, 32.1),
            (100_000, 100.0, 80, 4.7, 5.5),
        ] {
            let loss = of(rate, keys, rtt);
            assert!(
                near(loss.direct, direct, 0.6) && near(loss.effective, effective, 1.2),
                "{keys} keys, {rate}/s, {rtt} ms: {loss:?}"
            );
        }
    }

    #[test]
    fn hot_counter_loses_up_to_all_but_one_site() {
        assert!(near(of(10.0, 1, 80).effective, 39.8, 4.0));
        assert!(near(of(100.0, 1, 200).effective, 66.7, 1.5));
    }

    #[test]
    fn longer_lags_lose_more_writes() {
        let short = predict(&input_of(50.0, 100, 5), 3);
        let late = ModelInput {
            lags: vec![Duration::ZERO, Duration::from_millis(40)],
            ..input_of(50.0, 100, 5)
        };
        assert_eq!(late.mean_lag(), Duration::from_millis(20));
        let slow = ModelInput { own: Duration::from_millis(5), ..input_of(50.0, 100, 5) };
        for worse in [predict(&late, 3), predict(&slow, 3)] {
            assert!(worse.direct > short.direct + 2.0 * short.direct_spread, "{worse:?} {short:?}");
        }
        assert!(short.direct_spread > 0.0 && short.direct_spread < short.direct);
    }

    #[test]
    fn concurrent_writes_lose_one() {
        let ms = Duration::from_millis;
        // One parent, two children at different sites within the delay, and one that saw the last.
        let events = |lag: u64| {
            let event = |(at, site)| Event { at: ms(at), site, visible_at: ms(at + lag) };
            [(0, 0), (100, 1), (110, 2), (200, 1)].map(event)
        };
        assert_eq!(lost_of_key(&events(20), Duration::ZERO), (1, 1));
        assert_eq!(lost_of_key(&events(5), Duration::ZERO), (0, 0));
        // Two of one site, the second of which looked before the first was there.
        let one = [(0, 0), (3, 0), (50, 0)];
        let one = one.map(|(at, site)| Event { at: ms(at), site, visible_at: ms(at + 20) });
        assert_eq!(lost_of_key(&one, ms(4)), (1, 1));
        assert_eq!(lost_of_key(&[], ms(5)), (0, 0));
    }
}
