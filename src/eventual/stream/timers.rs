//! When a subscriber reports its vector, and when it takes silence for the end of the stream.
//!
//! A stream may be stuck while its connection works, and an idle one is silent anyway. So a
//! subscriber reports its vector every second while it changes and now and then when it does not,
//! and each time its source must answer. Promises: a stream that no longer carries anything ends
//! within [`STREAM_ASK_EVERY`] and the limit of silence, unless its connection is delivering a backlog.

use std::time::Duration;

use crate::stream::limits::{STREAM_ASK_EVERY, VECTOR_EVERY};
use tetrarch_runtime::Instant;

/// The timers of one stream, at its subscriber.
#[derive(Debug)]
pub(super) struct StreamTimers {
    silence_max: Duration,
    must_report: bool,
    report_at: Instant,
    ask_at: Instant,
    waits_since: Option<Instant>,
    ends_at: Option<Instant>,
    /// The progress of the connection's backlog, as last seen.
    progress: u64,
}

impl StreamTimers {
    /// Starts the timers of an opened stream: its source must send a first message.
    pub(super) fn new(now: Instant, silence_max: Duration) -> Self {
        Self {
            silence_max,
            // The first report adds the digests, which the request does not contain.
            must_report: true,
            report_at: now + VECTOR_EVERY,
            ask_at: now + STREAM_ASK_EVERY,
            waits_since: Some(now),
            ends_at: None,
            progress: 0,
        }
    }

    /// Records that the vector has changed.
    pub(super) const fn changed(&mut self) {
        self.must_report = true;
    }

    /// Returns whether a change is still to be reported.
    pub(super) const fn must_report(&self) -> bool {
        self.must_report
    }

    /// Records a message of the source.
    pub(super) const fn received(&mut self) {
        self.waits_since = None;
    }

    /// Records the progress of the connection's backlog. While it grows, the source's message may be
    /// waiting there.
    pub(super) fn observe_backlog(&mut self, now: Instant, progress: u64) {
        if std::mem::replace(&mut self.progress, progress) != progress {
            self.waits_since = self.waits_since.map(|_| now);
        }
    }

    /// Records that the source has stopped reading; its earlier messages may still arrive.
    pub(super) fn closed(&mut self, now: Instant) {
        self.ends_at.get_or_insert(now + VECTOR_EVERY);
    }

    /// Returns whether the source has stopped reading.
    pub(super) const fn is_closed(&self) -> bool {
        self.ends_at.is_some()
    }

    /// Returns whether the stream counts as dead.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        let is_silent = self.waits_since.is_some_and(|since| now >= since + self.silence_max);
        is_silent || self.ends_at.is_some_and(|end| now >= end)
    }

    /// Returns whether a report or a check of the buffered operations is due. If so, it counts as
    /// done.
    pub(super) fn is_due(&mut self, now: Instant, holds: bool) -> bool {
        let is_due = now >= self.ask_at || ((self.must_report || holds) && now >= self.report_at);
        if is_due {
            self.must_report = false;
            self.report_at = now + VECTOR_EVERY;
            self.ask_at = now + STREAM_ASK_EVERY;
            self.waits_since.get_or_insert(now);
        }
        is_due
    }

    /// Returns the time until something is due, if nothing happens before.
    pub(super) fn time_left(&self, now: Instant, holds: bool) -> Duration {
        let report_at = (self.must_report || holds).then_some(self.report_at);
        let silent_at = self.waits_since.map(|since| since + self.silence_max);
        let next = [Some(self.ask_at), report_at, silent_at, self.ends_at];
        next.into_iter().flatten().min().map_or(STREAM_ASK_EVERY, |next| next.since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SILENCE: Duration = Duration::from_secs(10);

    #[test]
    fn unchanged_vector_is_reported_less_often() {
        let mut timers = StreamTimers::new(Instant(0), SILENCE);
        assert!(!timers.is_due(Instant(1), true));
        assert_eq!(timers.time_left(Instant(0), false), VECTOR_EVERY);
        let reported_at = Instant(0) + VECTOR_EVERY;
        assert!(timers.is_due(reported_at, false) && !timers.must_report());
        timers.received();
        assert_eq!(timers.time_left(reported_at, false), STREAM_ASK_EVERY);
        timers.changed();
        assert!(!timers.is_due(reported_at, false));
        assert!(timers.is_due(reported_at + VECTOR_EVERY, false));
        timers.received();
        assert!(timers.is_due(reported_at + VECTOR_EVERY + STREAM_ASK_EVERY, false));
    }

    #[test]
    fn silent_source_times_out_but_idle_one_does_not() {
        let mut timers = StreamTimers::new(Instant(0), SILENCE);
        assert!(!timers.is_over(Instant(1)) && timers.is_over(Instant(0) + SILENCE));
        timers.received();
        assert!(!timers.is_over(Instant(u64::MAX)));
        assert!(timers.is_due(Instant(0) + STREAM_ASK_EVERY, false));
        assert!(timers.is_over(Instant(0) + STREAM_ASK_EVERY + SILENCE));
    }

    #[test]
    fn time_in_the_backlog_of_the_connection_is_no_silence() {
        let (mut timers, late) = (StreamTimers::new(Instant(0), SILENCE), Instant(0) + SILENCE);
        timers.observe_backlog(late, 5);
        assert!(!timers.is_over(late));
        timers.observe_backlog(late + SILENCE, 5);
        assert!(timers.is_over(late + SILENCE));
    }

    #[test]
    fn messages_of_closed_source_have_time_to_arrive() {
        let mut timers = StreamTimers::new(Instant(0), SILENCE);
        timers.received();
        timers.closed(Instant(0));
        assert!(timers.is_closed() && !timers.is_over(Instant(1)));
        assert!(timers.is_over(Instant(0) + VECTOR_EVERY));
    }
}
