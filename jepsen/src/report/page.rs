//! The page as a whole: the order of its sections, and the shared style sheet.
//!
//! Promises: the verdict comes first, then the evidence, then the plots; the page needs no script.

use std::io;

use maud::{DOCTYPE, Markup, PreEscaped, html};

use super::faults::{self, ImpactMeter};
use super::plots::{self, Series};
use super::{availability, format, sections};
use crate::availability::Figures;
use crate::checker::verdict::Verdict;
use crate::history::History;
use crate::report::RunSummary;

const STYLE: &str = include_str!("style.css");

/// Returns the page of a run.
///
/// # Errors
///
/// When a plot could not be drawn.
pub(super) fn page(
    summary: &RunSummary,
    history: &History,
    verdicts: &[Verdict],
) -> io::Result<String> {
    let windows = faults::windows(history);
    let operations = history.operations();
    let series = Series::of(history);
    let meter = ImpactMeter::new(history, &windows);
    let title = format!("{} · {}", format::verdict_name(summary.validity), summary.name());
    let body = html! {
        (sections::banner(summary))
        (sections::why(verdicts))
        (sections::anomalies(verdicts, &operations, &windows))
        @if let Some(figures) = verdicts.iter().find_map(Figures::of) {
            (availability::section(&figures, &series, &windows)?)
        }
        @if !series.is_empty() { (over_time(&series, &windows)?) }
        (sections::operations(summary, &operations))
        (sections::faults(&windows, &meter))
        (sections::findings(summary))
        (sections::run(summary))
    };
    Ok(document(&title, &body))
}

/// Returns a complete document with this body and the style sheet.
pub(super) fn document(title: &str, body: &Markup) -> String {
    let markup = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) }
                style { (PreEscaped(STYLE)) }
            }
            body { (body) }
        }
    };
    markup.into_string()
}

fn over_time(series: &Series, windows: &[faults::Window]) -> io::Result<Markup> {
    let has_effect = windows.iter().any(faults::Window::has_effect);
    let per = format::duration(series.bucket());
    Ok(html! {
        h2 { "Over time" }
        @if !windows.is_empty() {
            div.card {
                p.small.soft { "Faults and their times. Hover for details; dashed outlines had no effect." }
                (plots::fault_rows(series, windows))
            }
        }
        div.card {
            p { b { "Latency of every operation" } span.soft { " · by the time of its completion, logarithmic" } }
            p {
                @for ink in plots::OUTCOMES { span.key { i class=(ink.class) {} (ink.name) } }
                @if has_effect { span.key { i.shaded {} "a fault in force" } }
            }
            (plots::points(series, windows)?)
        }
        div.card {
            p { b { "Latency of what took effect" } span.soft { " · per " (per) ", logarithmic" } }
            p { @for ink in plots::QUANTILES { span.key { i class={ "line " (ink.class) } {} (ink.name) } } }
            (plots::quantiles(series, windows)?)
        }
        div.card {
            p { b { "Operations per second" } span.soft { " · by how they ended, per " (per) } }
            p { @for ink in plots::OUTCOMES { span.key { i class={ "line " (ink.class) } {} (ink.name) } } }
            (plots::rates(series, windows)?)
        }
    })
}

#[cfg(test)]
mod tests;
