//! Where a shard's log begins, and the vectors at some positions in it.
//!
//! A log may be streamed only to a reader that has all that was cut off from it (rule R2), and a
//! returning reader should not receive everything again. Promises: an entry before the log start is
//! never returned. [`LogPositions::first_missing_entry`] never skips what the reader lacks.

use std::collections::VecDeque;
use std::sync::Arc;

use super::types::LogStart;
use crate::limits::{EVENTUAL_CUT_ENTRIES, EVENTUAL_CUTS_MAX, SYNC_STARTS_MAX};
use tetrarch_model::eventual::Vector;

/// The log start, and some positions behind it.
#[derive(Debug)]
pub(crate) struct LogPositions {
    log_start: LogStart,
    cuts: VecDeque<(u64, Arc<Vector>)>,
    /// The latest state syncs since the shard was opened or its log was trimmed, the oldest first.
    pub(super) sync_starts: VecDeque<SyncStart>,
}

/// A replica just before a state sync, when its vector covered all of its rows.
#[derive(Debug)]
pub(super) struct SyncStart {
    /// Its last log entry.
    pub(super) index: u64,
    pub(super) vector: Arc<Vector>,
    /// The operations that its log did not contain.
    pub(super) not_logged: Vector,
}

impl LogPositions {
    pub(crate) fn new(log_start: LogStart) -> Self {
        Self { log_start, cuts: VecDeque::new(), sync_starts: VecDeque::new() }
    }

    pub(crate) fn base(&self) -> &LogStart {
        &self.log_start
    }

    /// Records the vector after an applied entry, if the last recorded position is far enough back.
    pub(crate) fn record(&mut self, index: u64, vector: &Arc<Vector>) {
        let last = self.cuts.back().map_or(self.log_start.index, |(last, _)| *last);
        assert!(index >= last, "the position {index} is recorded after {last}");
        if index >= last + EVENTUAL_CUT_ENTRIES {
            if let Some((_, earlier)) = self.cuts.back() {
                assert!(
                    vector.includes(earlier),
                    "the vector at {index} is {vector}, after {earlier}"
                );
            }
            self.cuts.push_back((index, Arc::clone(vector)));
            if self.cuts.len() > EVENTUAL_CUTS_MAX {
                self.cuts.pop_front();
            }
        }
    }

    /// Records that a state sync follows this entry.
    pub(super) fn begin_sync(&mut self, index: u64, vector: &Arc<Vector>) {
        let (vector, not_logged) = (Arc::clone(vector), self.log_start.vector.clone());
        self.sync_starts.push_back(SyncStart { index, vector, not_logged });
        if self.sync_starts.len() > SYNC_STARTS_MAX {
            self.sync_starts.pop_front();
        }
    }

    /// Adds operations that came with a state sync: the log does not contain them.
    pub(crate) fn skip(&mut self, jumped: &Vector) {
        self.log_start.vector.join(jumped);
    }

    /// Moves the log start forward. An older start changes nothing.
    pub(crate) fn move_start(&mut self, log_start: &LogStart) {
        if log_start.index > self.log_start.index {
            self.cuts.retain(|(index, _)| *index > log_start.index);
            self.sync_starts.clear();
            // State syncs may have raised the vector meanwhile, so it is joined.
            self.log_start.index = log_start.index;
            self.log_start.vector.join(&log_start.vector);
        }
    }

    /// Returns the first entry that a reader may lack; `None` if it needs a state sync.
    pub(crate) fn first_missing_entry(&self, has: &Vector) -> Option<u64> {
        if !has.includes(&self.log_start.vector) {
            return None;
        }
        let known = self.cuts.iter().rev().find(|(_, vector)| has.includes(vector));
        Some(known.map_or(self.log_start.index, |(index, _)| *index) + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::eventual::Actor;

    fn upto(counter: u64) -> Arc<Vector> {
        let actor = Actor { node: 1, short_incarnation: 1, run: 1 };
        Arc::new(Vector([(actor, counter)].into()))
    }

    fn positions() -> LogPositions {
        let mut positions = LogPositions::new(LogStart { index: 10, vector: (*upto(10)).clone() });
        for index in 11..=50_000 {
            positions.record(index, &upto(index));
        }
        positions
    }

    #[test]
    fn reader_behind_trimmed_log_needs_state_sync() {
        assert_eq!(positions().first_missing_entry(&upto(9)), None);
        assert_eq!(positions().first_missing_entry(&upto(10)), Some(11));
    }

    #[test]
    fn returning_reader_gets_few_known_entries() {
        for has in [11, 5_000, 20_000, 49_999, 60_000] {
            let from = positions().first_missing_entry(&upto(has)).unwrap();
            assert!(from <= has + 1, "{has}: nothing is passed over");
            assert!(from + EVENTUAL_CUT_ENTRIES > has.min(45_000), "{has}: little is repeated");
        }
    }

    #[test]
    #[should_panic(expected = "the vector at 99000")]
    fn later_position_must_not_have_a_lower_vector() {
        positions().record(99_000, &upto(11));
    }

    #[test]
    fn later_log_start_removes_earlier_positions() {
        let mut positions = positions();
        positions.move_start(&LogStart { index: 30_000, vector: (*upto(30_000)).clone() });
        assert_eq!(positions.first_missing_entry(&upto(29_999)), None);
        assert_eq!(positions.first_missing_entry(&upto(30_000)), Some(30_001));
        positions.move_start(&LogStart { index: 20_000, vector: (*upto(20_000)).clone() });
        assert_eq!(positions.base().index, 30_000);
    }
}
