//! The sections about faults: availability for each second, and the time until the nodes are equal
//! again.
//!
//! Promises: every site has its own line, so that no outage disappears in an average; the time of
//! the fault is shaded.

use maud::{Html, html};

use super::chart::{Axis, Chart, Line, legend};
use super::format::{axis_ms, axis_s, axis_share, count, ms, or_dash, part, share};
use super::selection::{label, lines, row_label, valid_runs};
use super::{PageError, titled};
use crate::results::{Report, Requests, Run};

const HALF: (u32, u32) = (540, 220);

fn with_fault(report: &Report) -> impl Iterator<Item = &Run> + Clone {
    valid_runs(report).filter(|run| run.fault_s.is_some() && run.fault != "none")
}

/// Returns the share of operations that were answered in time for each second, one chart for each
/// run with a fault.
///
/// # Errors
///
/// When plotters could not draw.
pub(super) fn availability(report: &Report) -> Result<Html, PageError> {
    let mut runs: Vec<&Run> = with_fault(report).filter(|run| !run.per_second.is_empty()).collect();
    // Runs with the same fault are adjacent.
    runs.sort_by_key(|run| (run.fault != "partition", run.fault.clone(), run.workload.clone()));
    let mut pictures = Vec::new();
    for run in &runs {
        pictures.push(picture(report, run)?);
    }
    let content = html! {
        @if !pictures.is_empty() {
            div.card {
                p.soft {
                    "Share of each second's operations that succeeded within one second, by site. The fault is shaded."
                }
                div.pair { @for picture in &pictures { (picture) } }
                (during(report, &runs))
            }
        }
    };
    Ok(titled("Availability during faults", content))
}

fn picture(report: &Report, run: &Run) -> Result<Html, PageError> {
    let line = |site: u64| {
        let points = run.per_second.iter().filter_map(|second| {
            let here = second.sites.get(&site).filter(|here| here.wanted > 0)?;
            // In the middle of its second.
            Some((count(second.t) + 0.5, part(here.in_time, here.wanted)))
        });
        let hit = if run.fault_sites.contains(&site) { " (affected)" } else { "" };
        let name = format!("site {site}{hit}");
        Line { name, colour: format!("s-{}", site.min(6)), dashed: false, points: points.collect() }
    };
    let lines: Vec<Line> = (1..=run.sites()).map(line).collect();
    let x = Axis { log: false, format: axis_s, least: 1.0 };
    let y = Axis { log: false, format: axis_share, least: 1.0 };
    let chart = Chart { lines: &lines, x, y, shade: run.fault_s, size: HALF }.draw()?;
    Ok(html! {
        div {
            p.small { b { (row_label(report, run)) } ", " (run.workload) ", " (run.fault) ", round trip " (run.rtt_ms) " ms" }
            (legend(&lines))
            (chart)
        }
    })
}

fn during(report: &Report, runs: &[&Run]) -> Html {
    html! {
        div.wide { table {
            tr {
                th { "fault" } th { "workload" } th { "mode" } th { "site" }
                th.n { "availability during the fault" } th { "longest outage" }
            }
            @for run in runs {
                @for site in 1..=run.sites() {
                    @let served = run.served_during_fault(&[site], Requests::All);
                    tr {
                        td { (run.fault) } td { (run.workload) } td { (row_label(report, run)) }
                        td { (site) @if run.fault_sites.contains(&site) { " (affected)" } }
                        td.n { (or_dash(served, share)) } td { (longest_outage(run, site)) }
                    }
                }
            }
        } }
        p.small.soft {
            "Availability counts the requests that began during the fault, but not in its last second: those can \
             succeed in time after it. An outage is a sequence of whole seconds in which a site served none of its \
             reads, or none of its writes."
        }
    }
}

/// Describes how long a site has served no reads, and how long no writes.
fn longest_outage(run: &Run, site: u64) -> String {
    // The first method did not count the reads of each second.
    let kinds: &[Requests] =
        if run.method == 0 { &[Requests::All] } else { &[Requests::Reads, Requests::Writes] };
    let describe = |kind: &Requests| {
        let seconds = run.longest_outage_s(site, *kind);
        (seconds > 0).then(|| format!("no {} for {seconds} s", kind.name()))
    };
    let outages: Vec<_> = kinds.iter().filter_map(describe).collect();
    if outages.is_empty() { "none".to_owned() } else { outages.join(", ") }
}

/// Returns the time until all nodes were equal after the last write or the end of the fault.
///
/// # Errors
///
/// When plotters could not draw.
pub(super) fn converge(report: &Report) -> Result<Html, PageError> {
    let length = |run: &Run| run.fault_s.map(|(from, to)| to - from);
    let partitions = || with_fault(report).filter(|run| run.fault == "partition");
    let by_length = lines(partitions(), length, |run| run.converge_ms);
    let chart = if by_length.iter().any(|line| line.points.len() > 1) {
        let x = Axis { log: false, format: axis_s, least: 1.0 };
        let y = Axis { log: true, format: axis_ms, least: 0.0 };
        Some(Chart { lines: &by_length, x, y, shade: None, size: HALF }.draw()?)
    } else {
        None
    };
    let known: Vec<&Run> = valid_runs(report).filter(|run| run.converge_ms.is_some()).collect();
    let longest = known.iter().filter_map(|run| run.converge_ms).fold(0.0, f64::max);
    let content = html! {
        @if !known.is_empty() {
            div.card {
                p.soft { "From the last operation (or the end of the fault, if that was later) until all nodes had the same data." }
                @if let Some(chart) = chart {
                    p.small { "By partition duration, log scale" }
                    (legend(&by_length))
                    div.pair { div { (chart) } }
                }
                div.wide { table {
                    tr { th { "workload" } th { "mode" } th { "fault" } th.n { "fault duration" } th.n { "round trip" } th.n { "convergence time" } th {} }
                    @for run in known {
                        @let lasted = length(run).map(|s| s * 1_000.0);
                        @let took = run.converge_ms.unwrap_or(0.0);
                        tr {
                            td { (run.workload) } td { (row_label(report, run)) } td { (run.fault) }
                            td.n { (or_dash(lasted, ms)) } td.n { (run.rtt_ms) " ms" } td.n { (ms(took)) }
                            (bar(took, longest, &super::selection::colour(&label(run))))
                        }
                    }
                } }
            }
        }
    };
    Ok(titled("Convergence time", content))
}

/// Returns a table cell with a bar in proportion to the value.
pub(super) fn bar(value: f64, longest: f64, colour: &str) -> Html {
    let width = if longest > 0.0 { (value / longest * 100.0).clamp(0.0, 100.0) } else { 0.0 };
    html! {
        td.bar { span class=(colour) style={ "width:" (format!("{width:.1}")) "%" } {} }
    }
}
