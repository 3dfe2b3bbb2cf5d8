//! Sizes the portions in which a resharding copies rows from an old group to its new groups, the children.
//!
//! A portion is read, sent and committed before the next one. Large portions hide the round trip, but on a slow link
//! they delay other traffic. So the limit on rows grows with the latency, and the limit on bytes with the bandwidth.

use std::time::Duration;

use bytes::Bytes;

use super::Child;
use crate::resharding::limits::{
    PORTION_BYTES_MAX, PORTION_BYTES_MIN, PORTION_DELAY_MAX, PORTION_LATENCY_STEP,
    PORTION_RECORDS_MAX, PORTION_ROWS_MAX, PORTION_ROWS_MIN,
};
use tetrarch_model::rows::{IDEMPOTENCY, RECORD};

/// Returns the most rows of the next portion. Each portion waits for its imports, so distant nodes and slow disks
/// need larger ones.
pub(super) fn portion_rows(children: &[Child]) -> usize {
    // The first import also waits for the child's election.
    let measured = children.iter().filter(|child| child.sequence > 1);
    let latency = measured.map(|child| child.fastest_import).max().unwrap_or_default();
    let steps = latency.as_millis() / PORTION_LATENCY_STEP.as_millis();
    let rows = usize::try_from(steps).unwrap_or(usize::MAX).saturating_mul(PORTION_ROWS_MIN);
    rows.clamp(PORTION_ROWS_MIN, PORTION_ROWS_MAX)
}

/// Returns the position of the first idempotency record that does not fit into a portion with these row keys.
pub(super) fn first_excess_record<'a>(keys: impl Iterator<Item = &'a Bytes>) -> Option<usize> {
    let mut records =
        keys.enumerate().filter(|(_, key)| matches!(key.first(), Some(&(RECORD | IDEMPOTENCY))));
    records.nth(PORTION_RECORDS_MAX).map(|(position, _)| position)
}

/// The bytes of the next portion of a walk.
pub(super) struct PortionSize {
    pub(super) bytes: usize,
    /// The shortest time in which a portion was sent.
    fastest: Duration,
}

impl PortionSize {
    pub(super) const FIRST: Self = Self { bytes: PORTION_BYTES_MIN, fastest: Duration::MAX };

    /// Halves the size after a portion that took much longer than the fastest one, and else doubles it.
    pub(super) fn adapt(&mut self, took: Duration) {
        self.fastest = self.fastest.min(took);
        let is_slow = took > self.fastest + PORTION_DELAY_MAX;
        let bytes = if is_slow { self.bytes / 2 } else { self.bytes * 2 };
        self.bytes = bytes.clamp(PORTION_BYTES_MIN, PORTION_BYTES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn portions_stay_small_on_slow_links_but_not_on_long_ones() {
        let largest = |round_trip_ms: usize, bytes_per_ms: usize| {
            let mut size = PortionSize::FIRST;
            let next = |_| {
                let took_ms = round_trip_ms + size.bytes / bytes_per_ms;
                size.adapt(Duration::from_millis(took_ms as u64));
                size.bytes
            };
            (0..20).map(next).max().unwrap()
        };
        assert_eq!(largest(1, 100), 2 * PORTION_BYTES_MIN);
        assert_eq!([largest(1, 100_000), largest(600, 10_000)], [PORTION_BYTES_MAX; 2]);
    }
}
