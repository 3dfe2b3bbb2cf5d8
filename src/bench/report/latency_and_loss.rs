//! The main section: latency and losses by distance; also the time to visibility, and losses by
//! rate.
//!
//! Promises: latency and losses of a workload are side by side in the same colours; predictions of
//! the model are dashed lines beside the measured ones.

use maud::{Html, html};

use super::PageError;
use super::chart::{Axis, Chart, Line, legend};
use super::format::{axis_ms, axis_rate, axis_share, count};
use super::selection::{baseline_runs, distinct, lines, usual_load, workloads};
use crate::mode::Mode;
use crate::results::{Load, Loss, Report, Run};

const HALF: (u32, u32) = (540, 300);

const BY_MS: Axis = Axis { log: false, format: axis_ms, least: 10.0 };
const LONG_MS: Axis = Axis { log: true, format: axis_ms, least: 0.0 };
const SHARE: Axis = Axis { log: false, format: axis_share, least: 0.01 };

/// The kind of losses that a chart shows.
#[derive(Clone, Copy, PartialEq)]
enum LossKind {
    /// Effective losses, for writes that depend on earlier values.
    Effective,
    /// Direct losses, for writes that do not.
    Direct,
}

impl LossKind {
    /// Returns the kind that applies to these runs.
    fn of<'a>(mut runs: impl Iterator<Item = &'a Run>) -> Self {
        let builds =
            runs.any(|run| run.loss.as_ref().is_some_and(|loss| loss.effective > loss.direct));
        if builds { Self::Effective } else { Self::Direct }
    }

    fn measured(self, loss: &Loss) -> f64 {
        match self {
            Self::Effective => loss.effective,
            Self::Direct => loss.direct,
        }
    }

    fn predicted(self, loss: &Loss) -> Option<f64> {
        match self {
            Self::Effective => loss.predicted_effective,
            Self::Direct => loss.predicted_direct,
        }
    }

    fn title(self) -> &'static str {
        match self {
            Self::Effective => "Effective loss",
            Self::Direct => "Direct loss",
        }
    }

    /// Returns the measured lines, and dashed ones for the model.
    fn lines<'a>(
        self,
        runs: impl Iterator<Item = &'a Run> + Clone,
        x: impl Fn(&Run) -> Option<f64> + Copy,
    ) -> Vec<Line> {
        let mut all =
            lines(runs.clone(), x, |run| run.loss.as_ref().map(|loss| self.measured(loss)));
        let model = lines(runs, x, |run| self.predicted(run.loss.as_ref()?));
        all.extend(model.into_iter().map(|line| {
            let name = format!("{}, model", line.name);
            Line { name, dashed: true, ..line }
        }));
        all
    }
}

#[allow(clippy::unnecessary_wraps, reason = "`lines` takes optional figures")]
fn rtt(run: &Run) -> Option<f64> {
    Some(count(run.rtt_ms))
}

fn p99(run: &Run) -> Option<f64> {
    run.writes().filter(|op| op.latency.count > 0).map(|op| op.latency.p99)
}

/// Returns latency and losses by distance, one row for each workload.
///
/// # Errors
///
/// When plotters could not draw.
pub(super) fn section(report: &Report) -> Result<Html, PageError> {
    let mut rows = Vec::new();
    let distances = |workload: &&str| {
        distinct(
            baseline_runs(report).filter(|run| run.workload == **workload).map(|run| run.rtt_ms),
        )
        .len()
    };
    let all = workloads(baseline_runs(report));
    let max = all.iter().map(distances).max().unwrap_or(0);
    // A workload with a single distance has no line; the tables below contain it.
    let has_nothing_else = max == 1 && report.overview.is_none();
    for workload in all.into_iter().filter(|workload| has_nothing_else || distances(workload) > 1) {
        if let Some(row) = row(report, workload)? {
            rows.push(row);
        }
    }
    if rows.is_empty() {
        return Ok(html! {});
    }
    Ok(html! {
        h2 { "Latency and lost writes by distance" }
        p.soft {
            b { "Effective loss" } " counts the acknowledged writes that the final value lacks, and " b { "direct loss" }
            " those of them on which no other write was based. A value that a blind write has replaced is lost in no \
             mode, unless it was written after that write had ended. Dashed lines are the predictions of a simulation \
             of last-writer-wins, the model."
        }
        @for row in rows { (row) }
    })
}

fn row(report: &Report, workload: &str) -> Result<Option<Html>, PageError> {
    let here = || baseline_runs(report).filter(move |run| run.workload == workload);
    let load = usual_load(here());
    let runs = || here().filter(move |run| Some(run.load) == load);
    let latency = lines(runs(), rtt, p99);
    if latency.is_empty() {
        return Ok(None);
    }
    let kind = LossKind::of(runs());
    let loss = kind.lines(runs(), rtt);
    let medians = lines(runs(), rtt, Run::write_p50);
    let first = Chart { lines: &medians, x: BY_MS, y: LONG_MS, shade: None, size: HALF }.draw()?;
    let left = Chart { lines: &latency, x: BY_MS, y: LONG_MS, shade: None, size: HALF }.draw()?;
    let reads = lines(runs(), rtt, Run::read_p50);
    let of_reads = Chart { lines: &reads, x: BY_MS, y: LONG_MS, shade: None, size: HALF }.draw()?;
    let right = Chart { lines: &loss, x: BY_MS, y: SHARE, shade: None, size: HALF }.draw()?;
    let load = load.map(super::method::load).unwrap_or_default();
    Ok(Some(html! {
        div.card {
            p { b { (workload) } span.soft { " · " (load) } }
            (legend(latency.iter().chain(&loss)))
            div.pair {
                div { p.small { "Write latency, p50, log scale" } (first) }
                div { p.small { "Write latency, p99, log scale" } (left) }
                @if !reads.is_empty() { div { p.small { "Read latency, p50, log scale" } (of_reads) } }
                @if !loss.is_empty() {
                    div { p.small { (kind.title()) ", share of acknowledged writes" } (right) }
                }
            }
            p.small.soft.axis { "x: round-trip time between sites" }
        }
    }))
}

/// Returns the distribution of the time to visibility, one chart for each distance.
///
/// # Errors
///
/// When plotters could not draw.
pub(super) fn visibility(report: &Report) -> Result<Html, PageError> {
    let with_visibility = || {
        // A linearizable read waits for the write, so no client sees the lag.
        let lagging =
            baseline_runs(report).filter(|run| !run.mode.parse().is_ok_and(Mode::has_fresh_reads));
        lagging.filter(|run| run.visibility.as_ref().is_some_and(|v| v.cdf.len() > 1))
    };
    let workload = workloads(with_visibility()).first().copied().map(str::to_owned);
    let runs = || with_visibility().filter(|run| Some(&run.workload) == workload.as_ref());
    let load = usual_load(runs());
    let runs = || runs().filter(|run| Some(run.load) == load);
    let mut pictures = Vec::new();
    for distance in distinct(runs().map(|run| run.rtt_ms)) {
        let at_distance = runs().filter(|run| run.rtt_ms == distance);
        let lines: Vec<Line> = distributions(at_distance);
        let x = Axis { log: true, format: axis_ms, least: 0.0 };
        let y = Axis { log: false, format: axis_share, least: 1.0 };
        let chart = Chart { lines: &lines, x, y, shade: None, size: HALF }.draw()?;
        pictures.push((distance, lines, chart));
    }
    Ok(html! {
        @if !pictures.is_empty() {
            h2 { "Replication lag" }
            div.card {
                p {
                    b { (workload.unwrap_or_default()) }
                    span.soft {
                        " · share of writes that a local read at another site returns, by the time since they were acknowledged. Linearizable reads have no lag"
                    }
                }
                (legend(pictures.iter().flat_map(|(_, lines, _)| lines)))
                div.pair {
                    @for (distance, _, chart) in &pictures {
                        div { p.small { "Round trip " (distance) " ms" } (chart) }
                    }
                }
            }
        }
    })
}

fn distributions<'a>(runs: impl Iterator<Item = &'a Run>) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    for run in runs {
        let name = super::selection::label(run);
        let points =
            run.visibility.as_ref().map(|visibility| thinned(&visibility.cdf)).unwrap_or_default();
        // The first of repeated runs: distributions have no median.
        if lines.iter().all(|line| line.name != name) {
            lines.push(Line {
                colour: super::selection::colour(&name),
                name,
                dashed: false,
                points,
            });
        }
    }
    lines
}

/// Returns no more points than a chart can show, including the last one.
fn thinned(points: &[(f64, f64)]) -> Vec<(f64, f64)> {
    const MOST: usize = 120;
    let step = points.len().div_ceil(MOST).max(1);
    let last = points.len().saturating_sub(1);
    let kept = points.iter().enumerate().filter(|(at, _)| at % step == 0 || *at == last);
    // A logarithmic scale has no zero.
    kept.map(|(_, (ms, share))| (ms.max(0.05), *share)).collect()
}

/// Returns losses by write rate, with the predictions of the model; one chart for each workload.
///
/// # Errors
///
/// When plotters could not draw.
pub(super) fn by_rate(report: &Report) -> Result<Html, PageError> {
    let rate = |run: &Run| match run.load {
        Load::Open { rate } => Some(rate),
        Load::Closed { .. } => None,
    };
    let mut pictures = Vec::new();
    let lossy = || baseline_runs(report).filter(|run| run.loss.is_some());
    for (workload, distance) in distinct(lossy().map(|run| (run.workload.as_str(), run.rtt_ms))) {
        let runs = || lossy().filter(move |run| run.workload == workload && run.rtt_ms == distance);
        let several = |line: &Line| line.points.len() > 1;
        let lines: Vec<Line> =
            LossKind::of(runs()).lines(runs(), rate).into_iter().filter(several).collect();
        if lines.is_empty() {
            continue;
        }
        let x = Axis { log: true, format: axis_rate, least: 0.0 };
        let chart = Chart { lines: &lines, x, y: SHARE, shade: None, size: HALF }.draw()?;
        let title = LossKind::of(runs()).title();
        pictures.push(html! {
            div {
                p.small { (workload) ", round trip " (distance) " ms: " (title.to_lowercase()) }
                (legend(&lines))
                (chart)
            }
        });
    }
    Ok(html! {
        @if !pictures.is_empty() {
            h2 { "Lost writes by request rate" }
            div.card { div.pair { @for picture in &pictures { (picture) } } }
        }
    })
}
