//! The section about homes: latency by the *home share*, the share of a site's requests that use its own keys.
//!
//! Promises: the lines of a chart have the same workload, distance and load. The mean is shown beside the
//! percentiles, since a percentile jumps from a local latency to a round trip at one share.

use maud::{Html, html};

use super::chart::{Axis, Chart, Line, legend};
use super::format::{axis_ms, axis_share};
use super::selection::{comparable_runs, distinct, lines, usual_load};
use super::{PageError, titled};
use crate::results::{Latency, OpFigures, Report, Run};

const HALF: (u32, u32) = (540, 300);

/// A figure of a run, in milliseconds.
type Figure = fn(&Run) -> Option<f64>;

/// The title and the figure of each chart.
const CHARTS: [(&str, Figure); 4] = [
    ("Write latency, mean", |run| Some(latency(run.writes())?.mean)),
    ("Read latency, mean", |run| Some(latency(run.ops.get("read"))?.mean)),
    ("Write latency, p50", Run::write_p50),
    ("Write latency, p90", |run| Some(latency(run.writes())?.p90)),
];

fn latency(operations: Option<&OpFigures>) -> Option<Latency> {
    operations.map(|op| op.latency).filter(|latency| latency.count > 0)
}

/// Returns the charts for each workload and distance that was measured with several shares.
///
/// # Errors
///
/// When plotters could not draw.
pub(super) fn section(report: &Report) -> Result<Html, PageError> {
    let with_share = || comparable_runs(report).filter(|run| run.home_share.is_some());
    let mut cards = Vec::new();
    for (workload, rtt_ms) in distinct(with_share().map(|run| (&run.workload, run.rtt_ms))) {
        let here = || with_share().filter(|run| run.workload == *workload && run.rtt_ms == rtt_ms);
        let load = usual_load(here());
        let runs: Vec<_> = here().filter(|run| Some(run.load) == load).collect();
        if distinct(runs.iter().map(|run| run.home_share)).len() > 1 {
            let load = load.map(super::method::load).unwrap_or_default();
            cards.push(card(&runs, workload, &format!("round trip {rtt_ms} ms, {load}"))?);
        }
    }
    Ok(titled(
        "Latency by the share of requests that stay at home",
        html! { @for card in cards { (card) } },
    ))
}

fn card(runs: &[&Run], workload: &str, conditions: &str) -> Result<Html, PageError> {
    let x = Axis { log: false, format: axis_share, least: 1.0 };
    let y = Axis { log: false, format: axis_ms, least: 1.0 };
    let mut all_lines: Vec<Line> = Vec::new();
    let mut charts = Vec::new();
    for (title, figure) in CHARTS {
        let lines = lines(runs.iter().copied(), |run| run.home_share, figure);
        if !lines.is_empty() {
            charts.push((title, Chart { lines: &lines, x, y, shade: None, size: HALF }.draw()?));
        }
        all_lines.extend(lines);
    }
    Ok(html! {
        div.card {
            p { b { (workload) } span.soft { " · " (conditions) } }
            (legend(&all_lines))
            div.pair { @for (title, chart) in &charts { div { p.small { (title) } (chart) } } }
            p.small.soft.axis { "x: share of each site's requests that use its own keys" }
        }
    })
}
