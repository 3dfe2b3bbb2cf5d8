//! Measures by sample when other sites return a write.
//!
//! Why it exists: the time until a write is visible determines how many writes are lost and how
//! stale reads are. All nodes run on one machine with one clock, so the time is measured, not
//! estimated.
//!
//! Promises: for a sampled write, one read waits at every other site; the node answers it as soon
//! as it has the write. Nothing is polled, so the error is the time of one request. At most
//! `BENCH_WATCHED_MAX` writes are watched at a time; further ones are not sampled.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::distributions::unit;
use crate::limits::{BENCH_VISIBLE_MAX, BENCH_WATCHED_MAX};
use crate::results::Visibility;
use crate::targets::{Target, WriteAck};
use tetrarch_runtime::{Env, Instant, Rng};

/// The maximum number of points of the distribution.
const POINTS: usize = 200;

#[derive(Debug, Default)]
struct VisibilitySamples {
    times: Vec<Duration>,
    /// The same times, counted from the beginning of the writer's read.
    lags: Vec<Duration>,
    never: u64,
}

/// Measures when writes become visible.
#[derive(Debug)]
pub struct VisibilityProbe {
    env: Env,
    target: Arc<dyn Target>,
    /// The share of the writes that are sampled.
    share: f64,
    rng: Rng,
    permits: Arc<Semaphore>,
    samples: Mutex<VisibilitySamples>,
}

impl VisibilityProbe {
    /// Creates a probe that samples this share of the writes.
    pub fn new(env: &Env, target: Arc<dyn Target>, share: f64, seed: u64) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            target,
            share,
            rng: Rng::seeded(seed),
            permits: Arc::new(Semaphore::new(BENCH_WATCHED_MAX)),
            samples: Mutex::default(),
        })
    }

    /// Samples a write that was acknowledged at a site. Its client began to read at `began` and had
    /// the response at `acked_at`.
    pub fn sample_write(
        self: &Arc<Self>,
        site: u64,
        key: impl FnOnce() -> String,
        ack: &WriteAck,
        began: Instant,
        acked_at: Instant,
    ) {
        if ack.proof.is_none() || unit(&self.rng) >= self.share {
            return;
        }
        let key = key();
        for other in (1..=self.target.sites()).filter(|other| *other != site) {
            let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else { return };
            let (probe, key, ack) = (Arc::clone(self), key.clone(), ack.clone());
            self.env.tasks.spawn("bench-watch", async move {
                let visible =
                    probe.target.wait_until_visible(other, &key, &ack, BENCH_VISIBLE_MAX).await;
                let now = probe.env.clock.now();
                let mut samples = probe.samples.lock();
                match visible {
                    Ok(true) => {
                        samples.times.push(now.since(acked_at));
                        samples.lags.push(now.since(began));
                    }
                    Ok(false) | Err(_) => samples.never += 1,
                }
                drop(permit);
            });
        }
    }

    /// Waits for the watched writes, and returns the distribution.
    pub async fn figures(&self) -> Option<Visibility> {
        let all = u32::try_from(BENCH_WATCHED_MAX).unwrap_or(u32::MAX);
        drop(self.permits.acquire_many(all).await);
        let mut samples = self.samples.lock();
        samples.times.sort_unstable();
        let shortest = samples.lags.iter().min().copied().unwrap_or_default();
        let distribution = distribution(&samples.times, samples.never)?;
        Some(Visibility { shortest_ms: shortest.as_secs_f64() * 1_000.0, ..distribution })
    }

    /// Returns for each sample the time from the beginning of the writer's read until another site
    /// returned its write: the time in which other writers do not know of it.
    pub fn lags(&self) -> Vec<Duration> {
        self.samples.lock().lags.clone()
    }
}

#[allow(clippy::cast_precision_loss, reason = "there are far fewer samples than a float counts")]
fn distribution(times: &[Duration], never: u64) -> Option<Visibility> {
    let visible = u64::try_from(times.len()).unwrap_or(u64::MAX);
    let samples = visible + never;
    if samples == 0 {
        return None;
    }
    let step = times.len().div_ceil(POINTS).max(1);
    let point = |at: usize| {
        let time = times.get(at)?;
        Some((time.as_secs_f64() * 1_000.0, (at + 1) as f64 / samples as f64))
    };
    let mut cdf: Vec<_> = (0..times.len()).step_by(step).filter_map(point).collect();
    let last = times.len().checked_sub(1).and_then(point);
    if last.is_some() && cdf.last() != last.as_ref() {
        cdf.extend(last);
    }
    Some(Visibility { samples, never, cdf, ..Visibility::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distribution_ends_at_the_visible_share() {
        let times: Vec<_> = (1..=1_000).map(Duration::from_millis).collect();
        let visibility = distribution(&times, 1_000).unwrap();
        assert!(visibility.cdf.len() <= POINTS + 1);
        assert_eq!(visibility.cdf.first(), Some(&(1.0, 0.0005)));
        assert_eq!(visibility.cdf.last(), Some(&(1_000.0, 0.5)));
        assert!(visibility.cdf.is_sorted());
        assert_eq!(distribution(&[], 0), None);
        assert_eq!(
            distribution(&[], 2).map(|visibility| (visibility.never, visibility.cdf.len())),
            Some((2, 0))
        );
    }
}
