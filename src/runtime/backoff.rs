//! Pauses between attempts that double up to a maximum.

use std::time::Duration;

use crate::Rng;

/// The state of an exponential backoff.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    current: Duration,
}

impl Backoff {
    /// Creates a backoff that begins with `first` and doubles up to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, current: first }
    }

    /// Returns the current pause.
    pub const fn pause(&self) -> Duration {
        self.current
    }

    /// Returns a random pause of 0.5 to 1.5 times the current one, so that callers that failed
    /// together do not retry together.
    pub fn jittered(&self, rng: &Rng) -> Duration {
        let micros = u64::try_from(self.current.as_micros()).unwrap_or(u64::MAX);
        self.current / 2 + Duration::from_micros(rng.below(micros.max(1)))
    }

    /// Doubles the pause, up to the maximum.
    pub fn grow(&mut self) {
        self.current = self.current.saturating_mul(2).min(self.max);
    }

    /// Returns to the first pause.
    pub const fn reset(&mut self) {
        self.current = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_maximum_and_are_reset() {
        let ms = Duration::from_millis;
        let (mut backoff, rng) = (Backoff::new(ms(10), ms(50)), Rng::seeded(1));
        for expected in [10, 20, 40, 50, 50] {
            assert_eq!(backoff.pause(), ms(expected));
            assert!((ms(expected / 2)..ms(expected * 3 / 2)).contains(&backoff.jittered(&rng)));
            backoff.grow();
        }
        backoff.reset();
        assert_eq!(backoff.pause(), ms(10));
    }
}
