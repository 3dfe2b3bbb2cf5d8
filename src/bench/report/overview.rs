//! The table that opens a report: for each mode its latency, what a cut-off site can do, what went wrong, and when
//! to choose it.
//!
//! Promises: the latencies of all rows are of one workload, distance and load. A figure that was not measured is
//! marked, never assumed.

use maud::{Html, html};

use super::format::{ms, or_dash, part, share};
use super::selection::{baseline_runs, colour, distinct, usual_load, valid_runs};
use crate::mode::Mode;
use crate::results::{METHOD, Overview, Report, Run};
use crate::stats::median;

const COLUMNS: [&str; 6] =
    ["mode", "write p50", "read p50", "a cut-off site serves", "what went wrong", "choose it when"];

/// A site that answers at least this share in time serves those requests, and one with less than the rest does not.
const SERVED: f64 = 0.95;

/// Returns the table for the workload and distance with the most modes; `None` if there are fewer than two.
pub fn overview(report: &Report) -> Option<Overview> {
    let current = || baseline_runs(report).filter(|run| !run.is_outdated());
    let tables = distinct(current().map(|run| (run.workload.as_str(), run.rtt_ms))).into_iter();
    let tables = tables.map(|(workload, rtt)| {
        let here = || current().filter(move |run| run.workload == workload && run.rtt_ms == rtt);
        let load = usual_load(here());
        here().filter(|run| Some(run.load) == load).collect::<Vec<_>>()
    });
    // Updates show what can go wrong, and a distance what it costs.
    let rank = |runs: &Vec<&Run>| {
        let has_crdt = runs.iter().any(|run| run.mode.parse().is_ok_and(Mode::is_crdt));
        let is_complete =
            |run: &&&Run| run.read_p50().is_some() && partition_of(report, run).is_some();
        (
            runs.iter().filter(is_complete).count().min(2),
            distinct(runs.iter().map(|run| &run.mode)).len().min(3),
            has_crdt,
            runs.first().map(|run| run.rtt_ms),
        )
    };
    let runs = tables.rev().max_by_key(rank)?;
    let rows: Vec<_> = Mode::ALL.into_iter().filter_map(|mode| row(report, &runs, mode)).collect();
    let first = runs.first().filter(|_| rows.len() > 1)?;
    let caption = format!(
        "Workload {}, {} sites with a round trip of {} ms, {}.",
        first.workload,
        first.nodes,
        first.rtt_ms,
        super::method::load(first.load)
    );
    Some(Overview { caption, columns: COLUMNS.map(str::to_owned).into(), rows })
}

/// Returns the run of the same mode and workload with a partition.
fn partition_of<'a>(report: &'a Report, calm: &Run) -> Option<&'a Run> {
    valid_runs(report).find(|run| {
        let is_same = (&run.mode, &run.workload) == (&calm.mode, &calm.workload);
        is_same && run.fault == "partition" && run.method == METHOD
    })
}

fn row(report: &Report, runs: &[&Run], mode: Mode) -> Option<Vec<String>> {
    let runs: Vec<&Run> = runs.iter().copied().filter(|run| run.mode == mode.name()).collect();
    let first = *runs.first()?;
    let partition = partition_of(report, first);
    let latency = |of: fn(&Run) -> Option<f64>| {
        or_dash(median(runs.iter().filter_map(|run| of(run)).collect()), ms)
    };
    let worst = runs
        .iter()
        .map(|run| (run.verified.wrong, anomalies(run)))
        .max_by_key(|(wrong, all)| (*wrong, all.len()));
    let mut wrong = worst.map(|(_, all)| all).unwrap_or_default();
    if first.availability.share < SERVED {
        wrong.push(format!(
            "{} of requests were late or failed",
            share(1.0 - first.availability.share)
        ));
    }
    let reads_may_be_stale = !matches!(mode, Mode::Linearizable | Mode::LinearizableCas);
    if reads_may_be_stale && first.staleness.is_none() {
        wrong.push("stale reads were not counted".to_owned());
    }
    let mut wrong = if wrong.is_empty() { "nothing".to_owned() } else { wrong.join(", ") };
    if let Some((run, during)) =
        partition.map(|run| (run, anomalies(run))).filter(|it| !it.1.is_empty())
    {
        let at = if run.rtt_ms == first.rtt_ms {
            String::new()
        } else {
            format!(" at {} ms", run.rtt_ms)
        };
        wrong = format!("{wrong}; with the partition{at}, {}", during.join(", "));
    }
    Some(vec![
        mode.name().to_owned(),
        latency(Run::write_p50),
        latency(Run::read_p50),
        partition.and_then(served_when_cut_off).unwrap_or_else(|| "not measured".to_owned()),
        wrong,
        purpose(mode).to_owned(),
    ])
}

fn anomalies(run: &Run) -> Vec<String> {
    let lost = run.lost_updates().filter(|lost| *lost > 0.0);
    let stale = run.staleness.as_ref().map(|reads| 1.0 - reads.fresh).filter(|stale| *stale > 0.0);
    let oversold = run.invariant_breaks.filter(|items| *items > 0);
    // A counter that has lost an increment lacks it in every later read.
    let or_lost = if lost.is_some() && run.counter.is_some() { " or lacking them" } else { "" };
    let found = [
        (run.verified.wrong > 0).then(|| format!("{} WRONG results", run.verified.wrong)),
        lost.map(|lost| format!("{} of updates lost", share(lost))),
        oversold.map(|items| format!("{items} items oversold")),
        stale.map(|stale| format!("{} of reads stale{or_lost}", share(stale))),
    ];
    found.into_iter().flatten().collect()
}

/// Describes the requests that the isolated site has answered in time.
fn served_when_cut_off(run: &Run) -> Option<String> {
    let (from, to) = run.fault_active_s?;
    let (mut reads, mut writes) = ((0, 0), (0, 0));
    for second in &run.per_second {
        let begin = super::format::count(second.t);
        // A request of the last second can be answered in time after the partition.
        if begin >= from && begin + 1.0 + run.availability.within_ms / 1_000.0 <= to {
            for at in run.fault_sites.iter().filter_map(|site| second.sites.get(site)) {
                reads = (reads.0 + at.reads_in_time, reads.1 + at.reads);
                writes =
                    (writes.0 + at.in_time - at.reads_in_time, writes.1 + at.wanted - at.reads);
            }
        }
    }
    let measured =
        [("reads", reads), ("writes", writes)].into_iter().filter(|(_, (_, all))| *all > 0);
    let described = measured.map(|(kind, (served, all))| match part(served, all) {
        served if served >= SERVED => format!("all {kind}"),
        served if served <= 1.0 - SERVED => format!("no {kind}"),
        served => format!("{} of {kind}", share(served)),
    });
    Some(described.collect::<Vec<_>>().join(", ")).filter(|text| !text.is_empty())
}

const fn purpose(mode: Mode) -> &'static str {
    match mode {
        Mode::Linearizable => "in doubt; and for locks, transactions and limits such as a stock",
        Mode::LinearizableHome => {
            "one region mostly uses the data, which may be down while that region is"
        }
        Mode::LinearizableSession => {
            "clients must see their own writes, but not at once those of others"
        }
        Mode::LinearizableCas => "no patch or transaction can express the update",
        Mode::Counter | Mode::Set | Mode::Map => {
            "every site must accept updates, and they fit this type"
        }
        Mode::Mv => "every site must accept writes, and the application can merge them",
        Mode::Lww => {
            "each write replaces the whole value without reading it, or each key has one writer"
        }
        Mode::LwwAck2 => "as lww, and a write must survive the loss of one disk",
    }
}

/// Returns the section with the table, and the advice for a replay.
pub(super) fn section(report: &Report) -> Html {
    html! {
        @if let Some(table) = overview(report) {
            h2 { "Which mode should I take?" }
            div.card {
                @for sentence in &report.advice { p { (sentence) } }
                p.soft { (table.caption) }
                div.wide { table {
                    tr { @for column in &table.columns { th { (column) } } }
                    @for row in &table.rows {
                        tr { @for (at, cell) in row.iter().enumerate() {
                            td class=[(at < 3).then_some("whole")] { @if at == 0 { i class={ "dot " (colour(cell)) } {} } (cell) }
                        } }
                    }
                } }
                p.small.soft {
                    "An update is lost if it was acknowledged and the final value lacks it, although no blind write was \
                     meant to replace it. A read is stale if it lacks a write that was acknowledged before it began. \
                     A site serves a request if it answers within a second."
                }
            }
        }
    }
}
