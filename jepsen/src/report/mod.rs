//! Writes the report of a run: one page with the result, the reason, and the course of the run.
//!
//! Why it exists: readers trust a verdict if they can see its evidence. The page begins with the
//! verdict; then follow the smallest history around each anomaly, latencies and rates with the faults
//! that were in force, the checkers' texts, tables, and the command that repeats the run.
//!
//! Promises: the page is one file that needs no other file and no network, in light and dark mode;
//! the same run gives the same bytes; the content of a history is escaped; a million operations
//! take less than three megabytes. It accepts any history: empty, without faults, from another
//! harness. Relies on: maud for escaped markup, plotters for axes and lines.

mod availability;
mod format;
mod impact;
pub mod matrix;
mod page;
mod plots;
mod sections;
mod summary;
mod timeline;

use std::io;
use std::path::Path;

pub use summary::{Ended, FaultSummary, LogFinding, OperationSummary, RunSummary};

use crate::checker::verdict::Verdict;
use crate::history::History;

/// Writes `index.html` into this directory.
///
/// # Errors
///
/// When the directory or the file could not be written.
pub fn write(
    dir: &Path,
    summary: &RunSummary,
    history: &History,
    verdicts: &[Verdict],
) -> io::Result<()> {
    std::fs::create_dir_all(dir)?;
    std::fs::write(dir.join("index.html"), page::page(summary, history, verdicts)?)
}
