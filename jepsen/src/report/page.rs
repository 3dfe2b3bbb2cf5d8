//! The page as a whole: the order of its sections, and the shared style sheet.
//!
//! Promises: the verdict comes first, then the evidence, then the plots; the page needs no script.

use std::io;

use maud::{DOCTYPE, Html, html};

use super::impact::ImpactMeter;
use super::plots::{self, Series};
use super::summary::RunSummary;
use super::{availability, format, sections};
use crate::availability::Figures;
use crate::checker::verdict::Verdict;
use crate::history::History;
use crate::history::faults::{self, Window};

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
    let events = faults::windows(history);
    let meter = ImpactMeter::new(history, &events);
    let (windows, notes): (Vec<_>, Vec<_>) =
        events.iter().cloned().partition(|window| faults::is_fault(&window.name));
    let operations = history.operations();
    let series = Series::of(history);
    let title = format!("{} · {}", format::verdict_name(summary.validity), summary.name());
    let body = html! {
        (sections::banner(summary))
        (sections::anomalies(verdicts, &operations, &windows))
        @if let Some(figures) = verdicts.iter().find_map(Figures::of) {
            (availability::section(&figures, &series, &windows)?)
        }
        @if !series.is_empty() { (timeline(summary, &series, &windows, notes)?) }
        (sections::checkers(verdicts))
        (sections::operations(summary, &operations))
        (sections::faults(&windows, &meter))
        (sections::findings(summary))
        (sections::run(summary))
    };
    Ok(document(&title, &body))
}

/// Returns a complete document with this body and the style sheet.
pub(super) fn document(title: &str, body: &Html) -> String {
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

fn timeline(
    summary: &RunSummary,
    series: &Series,
    windows: &[Window],
    notes: Vec<Window>,
) -> io::Result<Html> {
    let has_effect = windows.iter().any(Window::has_effect);
    let per = format::duration(series.bucket());
    let pauses = notes.into_iter().filter(|note| note.name == faults::CLIENT_PAUSE);
    let pauses = pauses.map(|pause| Window { name: "clients idle".to_owned(), ..pause });
    let rows: Vec<Window> = windows.iter().cloned().chain(pauses).collect();
    Ok(html! {
        h2 { "Timeline" }
        @if !rows.is_empty() {
            div.card {
                p.small.soft {
                    "When each fault was in force. Hover for details; dashed outlines had no effect."
                    @if rows.len() > windows.len() {
                        " “Clients idle” is no outage: the clients pause on purpose, so that a fault meets an idle cluster."
                    }
                }
                (plots::fault_rows(series, &rows))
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
            @if summary.rate > 0.0 {
                p.small.soft {
                    "Peaks are bursts of the clients, which may then slow down to keep their average rate. "
                    "At the end, the clients stop until the cluster has recovered, and then do any final reads."
                }
            }
            (plots::rates(series, windows)?)
        }
    })
}

#[cfg(test)]
mod tests;
