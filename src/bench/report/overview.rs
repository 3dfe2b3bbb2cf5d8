//! The table that opens a report: for each mode its latency, what a cut-off site can do, what went wrong, and when
//! to choose it.
//!
//! Promises: the latencies of all rows are of one workload, distance and load. A figure that was not measured is
//! marked, never assumed. The *home share* is the share of each site's requests that use its own keys.

use maud::{Html, html};

use super::format::{ms, or_dash, share};
use super::selection::{colour, comparable_runs, distinct, usual_load, valid_runs};
use crate::mode::Mode;
use crate::results::{ByOwner, METHOD, Overview, Report, Requests, Run, RunPart};
use crate::stats::median;

const COLUMNS: [&str; 6] =
    ["mode", "write p50", "read p50", "a cut-off site serves", "what went wrong", "choose it when"];

/// A site that answers at least this share in time serves those requests, and one with less than the rest does not.
const SERVED: f64 = 0.95;

/// Returns the table for the workload and distance with the most modes; `None` if there are fewer than two.
pub fn overview(report: &Report) -> Option<Overview> {
    let current = || comparable_runs(report).filter(|run| !run.is_outdated());
    let conditions = |run: &Run| (run.workload.clone(), run.rtt_ms, run.home_share);
    let tables = distinct(current().map(conditions)).into_iter().map(|wanted| {
        let here = || current().filter(|run| conditions(run) == wanted);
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
            runs.iter().any(|run| run.by_owner.is_some()),
        )
    };
    let runs = tables.rev().max_by_key(rank)?;
    let rows: Vec<_> = Mode::ALL.into_iter().flat_map(|mode| rows(report, &runs, mode)).collect();
    let first = runs.first().filter(|_| rows.len() > 1)?;
    Some(Overview { caption: caption(first), columns: COLUMNS.map(str::to_owned).into(), rows })
}

fn caption(run: &Run) -> String {
    let conditions = format!(
        "Workload {}, {} sites with a round trip of {} ms, {}.",
        run.workload,
        run.sites(),
        run.rtt_ms,
        super::method::load(run.load)
    );
    match run.home_share {
        Some(own) => {
            format!("{conditions} Each site uses its own keys for {} of its requests.", share(own))
        }
        None => conditions,
    }
}

/// Returns the run of the same mode, workload and home share with a partition.
fn partition_of<'a>(report: &'a Report, calm: &Run) -> Option<&'a Run> {
    valid_runs(report).find(|run| {
        let is_same = (&run.mode, &run.workload, run.home_share)
            == (&calm.mode, &calm.workload, calm.home_share);
        is_same && run.fault == "partition" && run.method == METHOD
    })
}

/// Returns the row of a mode. Homes have two: for a site's own keys, and for those of the other sites.
fn rows(report: &Report, table: &[&Run], mode: Mode) -> Vec<Vec<String>> {
    let runs: Vec<&Run> = table.iter().copied().filter(|run| run.mode == mode.name()).collect();
    let Some(first) = runs.first() else { return Vec::new() };
    let partition = partition_of(report, first);
    if first.by_owner.is_none() {
        return Vec::from_iter(row(mode.name(), &runs, partition, purpose(mode)));
    }
    let row_of_part = |keys: &str, part: fn(&ByOwner<RunPart>) -> &RunPart, advice: &str| {
        let narrow = |run: &Run| Some(run.narrowed_to(part(run.by_owner.as_ref()?)));
        let narrowed = runs.iter().copied().filter_map(narrow);
        let used: Vec<Run> = narrowed.filter(|run| !run.ops.is_empty()).collect();
        let used: Vec<&Run> = used.iter().collect();
        row(&format!("{mode}, {keys}"), &used, partition.and_then(narrow).as_ref(), advice)
    };
    let own = row_of_part("own keys", |parts| &parts.own, purpose(mode));
    let others = row_of_part("other sites' keys", |parts| &parts.others, "such requests are rare");
    own.into_iter().chain(others).collect()
}

fn row(name: &str, runs: &[&Run], partition: Option<&Run>, advice: &str) -> Option<Vec<String>> {
    let latency = |of: fn(&Run) -> Option<f64>| {
        or_dash(median(runs.iter().filter_map(|run| of(run)).collect()), ms)
    };
    Some(vec![
        name.to_owned(),
        latency(Run::write_p50),
        latency(Run::read_p50),
        partition.and_then(served_when_cut_off).unwrap_or_else(|| "not measured".to_owned()),
        what_went_wrong(runs, partition)?,
        advice.to_owned(),
    ])
}

/// Describes the worst of the runs without a fault, and the run with a partition; `None` without any of the former.
fn what_went_wrong(runs: &[&Run], partition: Option<&Run>) -> Option<String> {
    let first = runs.first()?;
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
    if !first.mode.parse().is_ok_and(Mode::has_fresh_reads) && first.staleness.is_none() {
        wrong.push("stale reads were not counted".to_owned());
    }
    let calm = if wrong.is_empty() { "nothing".to_owned() } else { wrong.join(", ") };
    let Some(partition) = partition else { return Some(calm) };
    let mut during = anomalies(partition);
    during.extend(failures_at_connected_sites(partition));
    if during.is_empty() {
        return Some(calm);
    }
    let is_same_distance = partition.rtt_ms == first.rtt_ms;
    let at = if is_same_distance { String::new() } else { format!(" at {} ms", partition.rtt_ms) };
    Some(format!("{calm}; with the partition{at}, {}", during.join(", ")))
}

/// Describes the requests that the sites which were not cut off have failed to serve during the partition.
fn failures_at_connected_sites(run: &Run) -> Option<String> {
    let connected: Vec<_> =
        (1..=run.sites()).filter(|site| !run.fault_sites.contains(site)).collect();
    let served = run.served_during_fault(&connected, Requests::All)?;
    (served < SERVED).then(|| {
        format!("{} of requests late or failed at the connected sites", share(1.0 - served))
    })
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
        oversold.map(|items| format!("{items} item{} oversold", if items == 1 { "" } else { "s" })),
        stale.map(|stale| format!("{} of reads stale{or_lost}", share(stale))),
    ];
    found.into_iter().flatten().collect()
}

/// Describes the requests that the isolated site has answered in time.
fn served_when_cut_off(run: &Run) -> Option<String> {
    let describe = |requests: Requests| {
        let kind = requests.name();
        Some(match run.served_during_fault(&run.fault_sites, requests)? {
            served if served >= SERVED => format!("all {kind}"),
            served if served <= 1.0 - SERVED => format!("no {kind}"),
            served => format!("{} of {kind}", share(served)),
        })
    };
    let described: Vec<_> =
        [Requests::Reads, Requests::Writes].into_iter().filter_map(describe).collect();
    (!described.is_empty()).then(|| described.join(", "))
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

/// Returns a mark in the colour of the mode with which the name of a row begins.
fn dot(row_name: &str) -> Html {
    let mode = row_name.split(',').next().unwrap_or(row_name);
    html! { i class={ "dot " (colour(mode)) } {} }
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
                            td class=[(at < 3).then_some("whole")] { @if at == 0 { (dot(cell)) } (cell) }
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
