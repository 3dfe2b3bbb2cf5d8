//! Prints the results of the commands.
//!
//! Promises: results go to standard output, errors to standard error; colours are used only where
//! the terminal supports them; a closed output is no error.

use std::io::Write;

use anstyle::{AnsiColor, Style};

use crate::availability::Figures;
use crate::checker::verdict::{Validity, Verdict};
use crate::run::Finished;

/// Prints a line to standard output.
pub(super) fn line(text: impl std::fmt::Display) {
    drop(writeln!(anstream::stdout().lock(), "{text}"));
}

/// Prints a line to standard error.
pub(super) fn complain(text: impl std::fmt::Display) {
    drop(writeln!(anstream::stderr().lock(), "tetrarch-jepsen: {text}"));
}

/// Returns the word for a verdict.
pub(super) fn word(validity: Validity) -> &'static str {
    match validity {
        Validity::Valid => "valid",
        Validity::Unknown => "unknown",
        Validity::Invalid => "INVALID",
    }
}

/// Returns the word in its colour.
fn painted(validity: Validity) -> String {
    let colour = match validity {
        Validity::Valid => AnsiColor::Green,
        Validity::Unknown => AnsiColor::Yellow,
        Validity::Invalid => AnsiColor::Red,
    };
    let style = Style::new().bold().fg_color(Some(colour.into()));
    format!("{style}{:<8}{style:#}", word(validity))
}

/// Prints the result of a run, verdict and reason first.
pub(super) fn finished(run: &Finished) {
    let summary = &run.summary;
    line(format!(
        "{}{} under {}: {}",
        painted(summary.validity),
        summary.workload,
        summary.nemesis,
        summary.reason
    ));
    for verdict in &run.verdicts {
        each(verdict);
    }
    let operations: Vec<String> = summary
        .operations
        .iter()
        .map(|of| {
            format!("{} {} ok, {} fail, {} info", of.f, of.ok.count, of.fail.count, of.info.count)
        })
        .collect();
    line(format!("  operations in {:.0} s: {}", summary.seconds, operations.join("; ")));
    if summary.installed_count() > 0 {
        line(format!("  faults: {}", summary.installed_kinds()));
    }
    if let Some(figures) = run.verdicts.iter().find_map(Figures::of) {
        let mut table = comfy_table::Table::new();
        table.load_style(comfy_table::presets::ASCII_MARKDOWN).set_header(Figures::COLUMNS);
        line(table.add_rows(figures.cells()));
    }
    line(format!("  again:  {}", summary.replay));
    line(format!("  page:   {}", run.dir.join("index.html").display()));
}

fn each(verdict: &Verdict) {
    line(format!("  {}{}: {}", painted(verdict.validity), verdict.checker, verdict.reason));
    for anomaly in &verdict.anomalies {
        line(format!("    {}: {} {:?}", anomaly.kind, anomaly.words, anomaly.events));
    }
}
