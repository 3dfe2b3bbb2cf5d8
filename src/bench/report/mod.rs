//! Writes the page of a comparison: latency, losses, and the evidence.
//!
//! The page begins with the table of the modes; then follow latency by the share of local requests, latency and losses
//! by distance, faults, replication lag, rates, counters and carts, traffic, one workload in every mode, all runs, and
//! the method.
//!
//! Promises: the page is one file that needs no other file, no script and no network, in light and
//! dark mode. The same report gives the same bytes. A section without figures is left out.
//! The page contains the report as JSON.
//!
//! Relies on: [`super::results`] for the data, plotters for axes, maud for markup.

mod advice;
mod anomalies;
mod chart;
mod costs;
mod faults;
mod format;
mod home_share;
mod latency_and_loss;
mod method;
mod overview;
mod scale;
mod selection;

use std::io;
use std::path::{Path, PathBuf};

use maud::{DOCTYPE, Html, html};

pub use self::advice::advice;
pub use self::method::disturbance;
pub use self::overview::overview;
pub use self::scale::scale_page;
pub use self::selection::row_label;
use super::results::Report;
use tetrarch_runtime::own_files::FileKind;

/// The name of the page in the output directory.
pub const PAGE: &str = "report.html";

/// A page of any benchmark, which a later one may replace.
pub const PAGE_FILE: FileKind = FileKind {
    name: "a benchmark report",
    has_mark: |head| head.starts_with("<!DOCTYPE html>") && head.contains("<title>Tetrarch: "),
};

const STYLE: &str = include_str!("style.css");

/// Why the page could not be written.
#[derive(Debug, thiserror::Error)]
pub enum PageError {
    /// A chart could not be drawn.
    #[error("cannot draw a chart: {0}")]
    Plot(String),
    /// The file cannot be written.
    #[error("{} cannot be written: {source}", path.display())]
    Output {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// Returns the page of a report.
///
/// # Errors
///
/// When a chart could not be drawn.
pub fn page(report: &Report) -> Result<String, PageError> {
    let body = html! {
        (method::banner(report))
        (overview::section(report))
        (home_share::section(report)?)
        (latency_and_loss::section(report)?)
        (costs::peaks(report))
        (faults::availability(report)?)
        (latency_and_loss::visibility(report)?)
        (latency_and_loss::by_rate(report)?)
        (anomalies::section(report))
        (faults::converge(report)?)
        (costs::bytes(report))
        (costs::trace(report))
        (costs::all(report))
        (method::section(report))
    };
    Ok(document("Tetrarch: latency and lost writes", &body))
}

fn document(title: &str, body: &Html) -> String {
    let markup = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body { (body) }
        }
    };
    markup.into_string()
}

/// Writes the page atomically.
///
/// # Errors
///
/// When it could not be drawn or written.
pub fn write_page(path: &Path, report: &Report) -> Result<(), PageError> {
    let text = page(report)?;
    let unwritten = |source| PageError::Output { path: path.to_owned(), source };
    PAGE_FILE.write(path, text.as_bytes()).map_err(unwritten)
}

/// Returns a section with its heading, or nothing if it has no content.
fn titled(title: &str, content: Html) -> Html {
    let content = content.into_string();
    if content.is_empty() {
        return Html::default();
    }
    html! { h2 { (title) } (Html::from_already_escaped(content)) }
}

#[cfg(test)]
mod tests;
