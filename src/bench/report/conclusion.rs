//! The conclusion of a comparison, in a few sentences.
//!
//! Promises: it contains only measured figures; a sentence whose figures are missing is left out.

use super::format::{ms, share};
use super::selection::{baseline_runs, cells, usual_load, workloads};
use crate::results::{Report, Run};

/// The strong and the weak mode that the conclusion compares.
const STRONG: &str = "linearizable";
const WEAK: &str = "lww";

/// The workload whose writes replace values that were read before.
const REWRITES: &str = "ycsb-f";

/// Returns the conclusion of a report, one sentence each.
pub fn conclusion(report: &Report) -> Vec<String> {
    [latency_sentence(report), disturbed(report)].into_iter().flatten().collect()
}

/// Compares the latency of writes at the greatest distance, and names the loss.
fn latency_sentence(report: &Report) -> Option<String> {
    let found = workloads(baseline_runs(report)).into_iter().find_map(|workload| {
        let runs = || baseline_runs(report).filter(move |run| run.workload == workload);
        let load = usual_load(runs());
        let latency = |run: &Run| Some(run.writes()?.latency).filter(|of| of.count > 0);
        let runs = runs().filter(|run| Some(run.load) == load);
        let figures = cells(runs, |run| latency(run).map(|latency| latency.p50));
        let at = |mode: &str, rtt: u64| figures.get(&(mode.to_owned(), rtt)).copied();
        let distances = figures.keys().map(|(_, rtt)| *rtt);
        distances
            .filter_map(|rtt| Some((rtt, at(STRONG, rtt)?, at(WEAK, rtt)?)))
            .max_by_key(|at| at.0)
    });
    let (rtt, strong, weak) = found?;
    let rewrites = baseline_runs(report).filter(|run| run.workload == REWRITES);
    let losses = cells(rewrites, |run| run.loss.as_ref().map(|loss| loss.effective));
    let loss = losses.get(&(WEAK.to_owned(), rtt)).map_or_else(String::new, |lost| {
        let lost = share(*lost);
        format!(", which loses {lost} of read-modify-write updates")
    });
    Some(format!(
        "At a round-trip time of {rtt} ms, p50 write latency is {} in {STRONG} mode and {} in {WEAK} \
         mode{loss}.",
        ms(strong),
        ms(weak)
    ))
}

/// Names the runs that other processes have disturbed.
fn disturbed(report: &Report) -> Option<String> {
    let names: Vec<_> = report.runs.iter().filter(|run| run.is_disturbed()).collect();
    let first = names.first()?;
    let others = match names.len() {
        1 => String::new(),
        count => format!(" and {} others", count - 1),
    };
    Some(format!(
        "Other processes competed for the CPU during {}{others}, so these results are unreliable. Run \
         the benchmark again on an idle machine, with a different --out.",
        first.name
    ))
}
