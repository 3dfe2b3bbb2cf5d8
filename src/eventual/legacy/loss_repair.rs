//! Decides when a peer gets a state sync only because its records of lost writes differ.
//!
//! Releases 0.1.0 and 0.2.0 left these records out of state syncs, and no log brings them later. A node
//! cannot tell from the digests which side lacks records, so each side sends its own. Promises: the pauses
//! between repairs grow, since each reads all rows.

use std::time::Duration;

use crate::stream::limits::{LOSS_REPAIR_PAUSE_MAX, LOSS_REPAIR_PAUSE_MIN};
use tetrarch_runtime::Instant;

/// The repairs for one peer since its records began to differ.
#[derive(Clone, Debug, Default)]
pub(crate) struct LossRepair {
    is_due: bool,
    /// When the last repair began, and the pause that follows from then.
    last: Option<(Instant, Duration)>,
}

impl LossRepair {
    /// Records a comparison of digests of the same operations.
    pub(crate) fn compared(&mut self, only_losses_differ: bool, now: Instant) {
        if only_losses_differ {
            self.is_due |= self.last.is_none_or(|(began, pause)| now.since(began) >= pause);
        } else {
            *self = Self::default();
        }
    }

    /// Returns whether a repair is due. If so, it counts as begun.
    pub(crate) fn begin(&mut self, now: Instant) -> bool {
        if self.is_due {
            let pause = self.last.map_or(LOSS_REPAIR_PAUSE_MIN, |(_, pause)| 2 * pause);
            self.last = Some((now, pause.min(LOSS_REPAIR_PAUSE_MAX)));
        }
        std::mem::take(&mut self.is_due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_to_their_limit_and_end_with_the_difference() {
        let (mut repair, mut began) = (LossRepair::default(), Vec::new());
        assert!(!repair.begin(Instant(0)));
        let seconds = (0..4 * LOSS_REPAIR_PAUSE_MAX.as_secs()).map(Duration::from_secs);
        for now in seconds.map(|time| Instant(0) + time) {
            repair.compared(true, now);
            began.extend(repair.begin(now).then_some(now));
        }
        let pauses: Vec<_> = began.windows(2).map(|two| two[1].since(two[0])).collect();
        assert_eq!(pauses[..2], [LOSS_REPAIR_PAUSE_MIN, 2 * LOSS_REPAIR_PAUSE_MIN]);
        assert!(pauses.ends_with(&[LOSS_REPAIR_PAUSE_MAX; 2]), "{pauses:?}");
        let now = *began.last().unwrap();
        repair.compared(false, now);
        assert!(!repair.begin(now));
        repair.compared(true, now);
        assert!(repair.begin(now));
    }
}
