//! Rate limits and scheduled hours of links.
//!
//! A link may be slow, shared, or paid for by the byte, and its settings say so. Promises: in any
//! period a link carries at most what its rate permits, plus one message. Scheduled hours go by the
//! wall clock, in UTC: only the delay of writes depends on them.

use std::time::Duration;

use tetrarch_runtime::Instant;

/// Limits the bytes per second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RateLimiter {
    free_at: Instant,
}

impl RateLimiter {
    /// Returns how long the sender must wait before it asks again to send these bytes. Zero means
    /// that they may be sent, and only then do they count: a sender that gives up while it waits
    /// has used nothing.
    pub(super) fn wait(&mut self, bytes: usize, bytes_per_s: u64, now: Instant) -> Duration {
        if bytes_per_s == 0 {
            return Duration::ZERO;
        }
        let wait = self.free_at.since(now);
        if wait.is_zero() {
            self.free_at = now + time_of(bytes, bytes_per_s);
        }
        wait
    }
}

/// Returns how long bytes take at a rate; a rate of zero counts as one byte per second.
pub(crate) fn time_of(bytes: usize, bytes_per_s: u64) -> Duration {
    let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
    let nanos = u128::from(bytes) * 1_000_000_000 / u128::from(bytes_per_s.max(1));
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

const HOUR_MS: u64 = 60 * 60 * 1000;
const DAY_HOURS: u64 = 24;

/// Whether a link may carry data now, and how long that lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkSchedule {
    /// It may, for this long.
    Open(Duration),
    /// It may not, for this long.
    Shut(Duration),
}

/// Returns the schedule's state at a time. The hours span midnight if the second is the smaller
/// one.
pub(super) fn hours(hours: Option<(u8, u8)>, wall_ms: u64) -> LinkSchedule {
    let Some((since, until)) = hours else { return LinkSchedule::Open(Duration::MAX) };
    let of_day = wall_ms % (DAY_HOURS * HOUR_MS);
    let to = |hour: u8| {
        let at = u64::from(hour) % DAY_HOURS * HOUR_MS;
        let ms = if at > of_day { at - of_day } else { at + DAY_HOURS * HOUR_MS - of_day };
        Duration::from_millis(ms)
    };
    let (opens, shuts) = (to(since), to(until));
    if shuts <= opens { LinkSchedule::Open(shuts) } else { LinkSchedule::Shut(opens) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limit_delays_bytes_in_order() {
        let mut pacer = RateLimiter::default();
        let half = Instant(0) + Duration::from_millis(500);
        assert_eq!(pacer.wait(500, 1_000, Instant(0)), Duration::ZERO);
        assert_eq!(pacer.wait(9_999, 1_000, Instant(0)), Duration::from_millis(500));
        assert_eq!(pacer.wait(500, 1_000, half), Duration::ZERO, "what was given up cost nothing");
        assert_eq!(pacer.wait(1, 1_000, half), Duration::from_millis(500));
        let late = Instant(9_000_000_000);
        assert_eq!(pacer.wait(1, 1_000, late), Duration::ZERO);
        assert_eq!(pacer.wait(1, 1_000, late), Duration::from_millis(1), "quiet time is not saved");
        assert_eq!(time_of(2_000, 1_000), Duration::from_secs(2));
    }

    #[test]
    fn link_hours_span_midnight() {
        let at = |hour: u64| hour * HOUR_MS + 5 * DAY_HOURS * HOUR_MS;
        let long = |hours: u64| Duration::from_millis(hours * HOUR_MS);
        assert_eq!(hours(None, at(3)), LinkSchedule::Open(Duration::MAX));
        assert_eq!(hours(Some((8, 17)), at(7)), LinkSchedule::Shut(long(1)));
        assert_eq!(hours(Some((8, 17)), at(8)), LinkSchedule::Open(long(9)));
        assert_eq!(hours(Some((8, 17)), at(17)), LinkSchedule::Shut(long(15)));
        assert_eq!(hours(Some((22, 4)), at(23)), LinkSchedule::Open(long(5)));
        assert_eq!(hours(Some((22, 4)), at(4)), LinkSchedule::Shut(long(18)));
        assert_eq!(hours(Some((0, 24)), at(12)), LinkSchedule::Open(long(12)));
    }
}
