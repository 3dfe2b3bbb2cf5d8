//! The steps that the benchmark suites of `tetrarch bench` share: choose the parts, measure, print the report.
//!
//! A suite starts its own clusters, and returns one report at its end.

use serde::Serialize;
use serde_json::json;

use super::flags::ReportFormat;
use super::progress::RunProgressBar;
use super::work_directory::WorkDirectory;
use crate::{CommandError, print, stopped};

/// Parses the name of one of the parts of a suite.
pub(super) fn parse_part<Part: Copy>(
    name: &str,
    all: &[Part],
    name_of: fn(Part) -> &'static str,
) -> Result<Part, String> {
    if let Some(part) = all.iter().find(|part| name_of(**part) == name) {
        return Ok(*part);
    }
    let names: Vec<&str> = all.iter().copied().map(name_of).collect();
    Err(format!("choose among {}", names.join(", ")))
}

/// Returns the parts that the user has named, in the order of the suite; all parts if the user has named none.
pub(super) fn chosen_parts<Part: Copy + PartialEq>(all: &[Part], named: &[Part]) -> Vec<Part> {
    all.iter().copied().filter(|part| named.is_empty() || named.contains(part)).collect()
}

/// Runs a measurement with a progress bar, and ends it on Ctrl-C or SIGTERM.
pub(super) async fn run<Report>(
    work: &WorkDirectory,
    measure: impl AsyncFnOnce(&RunProgressBar) -> Result<Report, String>,
) -> Result<Report, CommandError> {
    let progress_bar = RunProgressBar::new();
    let measured = tokio::select! {
        measured = measure(&progress_bar) => Some(measured),
        // Dropping the measurement kills the child processes that it has started.
        () = stopped() => None,
    };
    progress_bar.end();
    let Some(measured) = measured else {
        work.remove();
        return Err(CommandError::failed("stopped"));
    };
    measured.map_err(CommandError::failed)
}

/// Prints a report as JSON, or else with `show`.
pub(super) fn print_report<Report: Serialize>(
    report: &Report,
    format: &ReportFormat,
    show: impl FnOnce(&Report),
) {
    if format.json {
        print::json(&json!(report));
    } else {
        show(report);
    }
}
