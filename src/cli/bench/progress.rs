//! The progress display of a measurement.
//!
//! Promises: on a terminal one line that is updated; elsewhere one line for each run.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

use super::super::print;
use tetrarch_bench::progress::{Progress, ProgressEvent};
use tetrarch_bench::results::{Run, Totals};

/// The progress bar of a list of runs.
#[derive(Debug)]
pub(super) struct RunProgressBar {
    bar: ProgressBar,
    position: parking_lot::Mutex<Position>,
}

/// The current run in the list.
#[derive(Debug, Default)]
struct Position {
    number: u64,
    total: u64,
    name: String,
}

impl RunProgressBar {
    pub(super) fn new() -> Self {
        let bar = ProgressBar::new_spinner();
        let style = ProgressStyle::with_template("{spinner} {elapsed_precise} {msg}");
        bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
        bar.enable_steady_tick(Duration::from_millis(200));
        Self { bar, position: parking_lot::Mutex::default() }
    }

    fn remark(&self, text: &str) {
        self.bar.suspend(|| print::note(text));
    }

    pub(super) fn end(&self) {
        self.bar.finish_and_clear();
    }
}

impl Progress for RunProgressBar {
    fn on_event(&self, event: ProgressEvent<'_>) {
        match event {
            ProgressEvent::Planned { runs, seconds } => {
                self.position.lock().total = runs;
                let minutes = seconds / 60.0;
                self.remark(&format!("{runs} runs, about {minutes:.1} minutes"));
            }
            ProgressEvent::Began { number, name } => {
                let mut position = self.position.lock();
                (position.number, position.name) = (number, name.to_owned());
                self.bar.set_message(format!("{number}/{} {name}", position.total));
            }
            ProgressEvent::Step(what) => self.bar.set_message(what),
            ProgressEvent::Second { second, of, ok, failed } => {
                let Position { number, total, name } = &*self.position.lock();
                let at = if *total > 0 { format!("{number}/{total} ") } else { String::new() };
                let line = format!("{at}{name} {second:.0}/{of:.0} s, {ok} ok, {failed} failed");
                self.bar.set_message(line);
            }
            ProgressEvent::Remark(text) => self.remark(&text),
            ProgressEvent::Ended(run) => self.remark(&line(run)),
        }
    }
}

/// Formats the result of a run as one line.
fn line(run: &Run) -> String {
    let Totals { intended, ok, not_applied, unknown } = run.totals();
    let writes = run.writes().map(|op| op.latency).unwrap_or_default();
    let verdict = match (&run.trouble, run.verified.wrong) {
        (Some(trouble), _) => format!("FAILED: {trouble}"),
        (None, 0) => format!("verified {}", run.verified.checked),
        (None, wrong) => format!("WRONG {wrong}: {}", run.verified.examples.join("; ")),
    };
    let disturbed = if run.is_disturbed() { ", disturbed by other processes" } else { "" };
    format!(
        "{}: {intended} requested, {ok} ok, {not_applied} not applied, {unknown} unknown, write p50 {:.2} \
         p99 {:.2} ms, {verdict}{disturbed}",
        run.name, writes.p50, writes.p99
    )
}
