//! Measures the effect of each fault on the clients, for the table of faults.
//!
//! A *window* is the time from the beginning of a fault to its end. Times are in nanoseconds.

use crate::history::faults::Window;
use crate::history::{History, Kind};

/// The effect of a fault on the clients.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Impact {
    /// Successful operations per second while it lasted; `None` for an instantaneous fault.
    pub(super) ok_per_second: Option<f64>,
    /// The longest time without a successful operation, from the beginning of the fault to the
    /// recovery.
    pub(super) silence: u64,
    /// The time from the end of the fault to the first second with at least half the usual rate of successes; `None` if
    /// that did not happen.
    pub(super) recovered: Option<u64>,
}

/// Measures faults by the successful operations.
#[derive(Debug)]
pub(super) struct ImpactMeter {
    /// When each successful operation ended, ascending.
    ok: Vec<u64>,
    /// The usual number of successful operations per second.
    baseline: f64,
}

const SECOND: u64 = 1_000_000_000;
const STEP: u64 = SECOND / 10;

impl ImpactMeter {
    /// Creates a meter for a history and its windows.
    pub(super) fn new(history: &History, windows: &[Window]) -> Self {
        let mut ok: Vec<u64> = history
            .operations()
            .iter()
            .filter(|operation| operation.kind() == Kind::Ok)
            .filter_map(|operation| operation.complete.map(|event| event.time))
            .collect();
        ok.sort_unstable();
        let meter = Self { ok, baseline: 0.0 };
        let baseline = meter.baseline_rate(windows);
        Self { baseline, ..meter }
    }

    /// Returns the median number of successful operations per second without faults.
    pub(super) fn baseline(&self) -> f64 {
        self.baseline
    }

    /// Returns the median over the seconds without a fault, or over all seconds if each had one.
    fn baseline_rate(&self, windows: &[Window]) -> f64 {
        let seconds = self.ok.last().map_or(0, |last| last / SECOND);
        let usual = |without_faults: bool| {
            let mut counts: Vec<usize> = (0..seconds)
                .map(|second| (second * SECOND, (second + 1) * SECOND))
                .filter(|(from, to)| {
                    !without_faults
                        || !windows
                            .iter()
                            .any(|w| w.has_effect() && w.begin < *to && w.end >= *from)
                })
                .map(|(from, to)| self.count(from, to))
                .collect();
            counts.sort_unstable();
            counts.get(counts.len() / 2).map(|count| *count as f64)
        };
        usual(true).or_else(|| usual(false)).unwrap_or(self.ok.len() as f64)
    }

    fn count(&self, from: u64, to: u64) -> usize {
        self.ok.partition_point(|t| *t < to) - self.ok.partition_point(|t| *t < from)
    }

    /// Returns the effect of a fault.
    pub(super) fn impact(&self, window: &Window) -> Impact {
        let recovered = self.recovered(window.end);
        let until = window.end + recovered.unwrap_or(0);
        let seconds = (window.end - window.begin) as f64 / 1e9;
        let ok_per_second = window
            .lasts()
            .then(|| self.count(window.begin, window.end) as f64 / seconds.max(0.001));
        Impact { ok_per_second, silence: self.silence(window.begin, until), recovered }
    }

    fn recovered(&self, end: u64) -> Option<u64> {
        let last = *self.ok.last()?;
        let mut from = end;
        while from <= last {
            if self.count(from, from + SECOND) as f64 >= self.baseline / 2.0 {
                return Some(from - end);
            }
            from += STEP;
        }
        None
    }

    fn silence(&self, from: u64, to: u64) -> u64 {
        let first = self.ok.partition_point(|t| *t < from);
        let mut quiet = 0;
        let mut previous = from;
        for time in self.ok.iter().skip(first).copied().take_while(|t| *t <= to) {
            quiet = quiet.max(time - previous);
            previous = time;
        }
        // The first success after `to` ends the last gap, however late it is.
        let next = self.ok.get(self.ok.partition_point(|t| *t <= to)).copied().unwrap_or(to);
        quiet.max(next.saturating_sub(previous))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::Process;
    use crate::history::faults::tests::{history, nemesis};
    use crate::history::faults::windows;

    /// Returns a history in which an operation succeeds every 10 ms, except from 5 s to 9.5 s.
    fn with_an_outage() -> History {
        let mut events = vec![nemesis(5 * SECOND, "start-kill", Some("installed"))];
        events.push(nemesis(8 * SECOND, "stop-kill", Some("installed")));
        for turn in (0..2_000).filter(|turn| !(500..950).contains(turn)) {
            for (kind, after) in [(Kind::Invoke, 0), (Kind::Ok, 1_000_000)] {
                let mut event = nemesis(turn * SECOND / 100 + after, "read", None);
                event.process = Process::Client(1);
                event.kind = kind;
                events.push(event);
            }
        }
        events.sort_by_key(|event| event.time);
        history(events)
    }

    #[test]
    fn outage_and_recovery_count_ok_operations() {
        let history = with_an_outage();
        let windows = windows(&history);
        let meter = ImpactMeter::new(&history, &windows);
        assert_eq!(meter.baseline(), 100.0);
        let impact = meter.impact(&windows[0]);
        assert_eq!(impact.ok_per_second, Some(0.0));
        // Half the usual rate within a second: from 9.0 s on, 50 of 100 operations are in the following
        // second.
        let recovered = impact.recovered.unwrap();
        assert!((900_000_000..=1_100_000_000).contains(&recovered), "{recovered}");
        assert!((4_490_000_000..=4_510_000_000).contains(&impact.silence), "{}", impact.silence);
    }

    #[test]
    fn missing_recovery_is_reported() {
        let mut history = with_an_outage();
        history.events.retain(|event| event.time <= 8 * SECOND);
        let windows = windows(&history);
        assert_eq!(ImpactMeter::new(&history, &windows).impact(&windows[0]).recovered, None);
    }

    #[test]
    fn an_empty_history_has_neither_windows_nor_rates() {
        let history = History::default();
        assert_eq!(windows(&history), []);
        assert_eq!(ImpactMeter::new(&history, &[]).baseline(), 0.0);
    }
}
