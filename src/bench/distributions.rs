//! Random distributions of keys and of times between operations.
//!
//! Promises: the same seed gives the same values. Keys follow Zipf's law exactly, by a table of
//! cumulative probabilities (the approximation that YCSB uses is off by some percent for small
//! sets, and the model of lost writes uses the table too).

use std::sync::Arc;
use std::time::Duration;

use tetrarch_runtime::Rng;

/// The skew of YCSB.
pub const ZIPF: f64 = 0.99;

/// Random key numbers from 0, of which the first is the most frequent.
#[derive(Clone, Debug)]
pub struct Zipf {
    /// For each key, the probability of a key up to and including it.
    sums: Arc<[f64]>,
}

impl Zipf {
    /// Creates a distribution over so many keys (at least one) with this skew; 0 is uniform.
    #[allow(clippy::cast_precision_loss, reason = "there are far fewer keys than a float counts")]
    pub fn new(keys: u64, skew: f64) -> Self {
        let mut sum = 0.0;
        let weight = |rank: u64| (rank as f64).powf(-skew);
        let sums: Vec<f64> = (1..=keys.max(1))
            .map(|rank| {
                sum += weight(rank);
                sum
            })
            .collect();
        Self { sums: sums.into_iter().map(|one| one / sum).collect() }
    }

    /// Returns a random key.
    pub fn draw(&self, rng: &Rng) -> u64 {
        let at = unit(rng);
        let rank = self.sums.partition_point(|sum| *sum <= at);
        let last = self.sums.len().saturating_sub(1);
        u64::try_from(rank.min(last)).unwrap_or(u64::MAX)
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> u64 {
        u64::try_from(self.sums.len()).unwrap_or(u64::MAX)
    }
}

/// Returns a random number from 0, below 1.
#[allow(clippy::cast_precision_loss, reason = "53 bits are what a float holds exactly")]
pub fn unit(rng: &Rng) -> f64 {
    (rng.next() >> 11) as f64 / (1u64 << 53) as f64
}

/// Returns a random time until the next of independent events with this rate per second.
pub fn gap(rng: &Rng, rate: f64) -> Duration {
    let wait = -(1.0 - unit(rng)).ln() / rate;
    Duration::try_from_secs_f64(wait).unwrap_or(Duration::MAX)
}

/// Returns the times, from zero on, of independent events with this rate.
pub fn arrivals(rng: &Rng, rate: f64, within: Duration) -> Vec<Duration> {
    let mut at = Duration::ZERO;
    let mut all = Vec::new();
    if rate <= 0.0 {
        return all;
    }
    loop {
        at = at.saturating_add(gap(rng, rate));
        if at >= within {
            return all;
        }
        all.push(at);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zipf_keys_are_skewed_and_repeat_by_seed() {
        let zipf = Zipf::new(1_000, ZIPF);
        let draw = |seed| {
            let rng = Rng::seeded(seed);
            (0..100_000).map(|_| zipf.draw(&rng)).collect::<Vec<_>>()
        };
        let drawn = draw(7);
        assert_eq!(drawn, draw(7));
        assert_ne!(drawn, draw(8));
        let share = |key| drawn.iter().filter(|drawn| **drawn == key).count();
        // The sum of 1/i^0.99 for i to 1,000 is 7.73: 12.9 % fall on the first key.
        assert!((12_400..13_500).contains(&share(0)), "{}", share(0));
        assert!(share(0) > share(1) && share(1) > share(20));
        assert!(drawn.iter().all(|key| *key < 1_000));
    }

    #[test]
    fn zero_skew_is_uniform() {
        let (zipf, rng) = (Zipf::new(4, 0.0), Rng::seeded(1));
        let mut counts = [0u32; 4];
        for _ in 0..40_000 {
            counts[usize::try_from(zipf.draw(&rng)).unwrap()] += 1;
        }
        assert!(counts.iter().all(|count| (9_500..10_500).contains(count)), "{counts:?}");
        assert_eq!(Zipf::new(0, ZIPF).keys(), 1);
    }

    #[test]
    fn arrivals_have_the_rate_and_are_sorted() {
        let all = arrivals(&Rng::seeded(3), 1_000.0, Duration::from_secs(20));
        assert!((19_400..20_600).contains(&all.len()), "{}", all.len());
        assert!(all.is_sorted());
        assert!(arrivals(&Rng::seeded(3), 0.0, Duration::from_secs(1)).is_empty());
    }
}
