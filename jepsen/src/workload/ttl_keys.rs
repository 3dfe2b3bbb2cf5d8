//! Chooses TTLs that outlast several faults but end within a run, and the keys whose time left is read.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::time::Duration;

use fastrand::Rng;

use crate::history::Value;

const TTL_SECONDS: RangeInclusive<i64> = 5..=30;
/// How long a key is read after its first write: until after the end of the longest TTL.
const READ_FOR: Duration = Duration::from_secs(45);

/// Returns a TTL in milliseconds.
pub(super) fn random_ttl_ms(rng: &mut Rng) -> i64 {
    rng.i64(TTL_SECONDS) * 1_000
}

/// The keys that are still read, each with the time of its first write, the oldest first.
#[derive(Debug, Default)]
pub(super) struct RecentKeys(VecDeque<(Value, Duration)>);

impl RecentKeys {
    pub(super) fn add(&mut self, key: Value, now: Duration) {
        self.0.push_back((key, now));
    }

    /// Forgets the old keys, and returns one of the others.
    pub(super) fn choose(&mut self, now: Duration, rng: &mut Rng) -> Option<Value> {
        let old = self.0.partition_point(|(_, written)| *written + READ_FOR < now);
        self.0.drain(..old);
        rng.choice(&self.0).map(|(key, _)| key.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_read_until_after_its_ttl_however_many_follow() {
        let (mut keys, mut rng) = (RecentKeys::default(), Rng::with_seed(1));
        keys.add(Value::Int(0), Duration::ZERO);
        (0..1_000).for_each(|_| keys.add(Value::Int(1), Duration::from_secs(10)));
        let mut is_chosen_at = |seconds| {
            let now = Duration::from_secs(seconds);
            (0..20_000).any(|_| keys.choose(now, &mut rng) == Some(Value::Int(0)))
        };
        assert!(is_chosen_at(40));
        assert!(!is_chosen_at(50));
    }
}
