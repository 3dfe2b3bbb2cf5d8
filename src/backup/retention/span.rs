//! Finds the time back to which a schedule keeps every backup: `keep` intervals before its newest one.
//!
//! The time is measured along the backups, and the distance between two of them counts for at most one interval:
//!
//! ```text
//!   keep = 3     A ------ B ------ C ------------------ D -- x - y -- E
//!   intervals        1        1              1           '---- 1 ----'     B goes, and A; C to E stay
//! ```
//!
//! Promises: extra backups, such as x and y, add nothing to that time, so they push out no other backup. A pause of the
//! schedule, or a clock that jumps ahead, costs at most one interval. The present time plays no part.

use std::time::Duration;

/// Returns the time up to which backups may go; `None` if they do not cover `keep` intervals yet.
///
/// `dates_s` are those of the intact backups, the newest first. All times are in whole seconds since 1970, by which a
/// schedule also finds a backup due.
pub(super) fn expired_until_s(dates_s: &[u64], keep: usize, every: Duration) -> Option<u64> {
    let every_s = every.as_secs().max(1);
    let mut uncovered_s = every_s.saturating_mul(u64::try_from(keep).unwrap_or(u64::MAX));
    for [newer_s, older_s] in dates_s.array_windows() {
        let covered_s = newer_s.saturating_sub(*older_s).min(every_s);
        if covered_s >= uncovered_s {
            return Some(newer_s - uncovered_s);
        }
        uncovered_s -= covered_s;
    }
    None
}
