//! Selects the runs that can be compared, and returns their figures as lines.
//!
//! Promises: the runs of a line differ only in the value of the x axis; of repeated runs, the
//! median counts. Runs without figures are ignored. Modes are in the order of their strength,
//! workloads in the order of their first run.

use std::collections::BTreeMap;

use super::chart::Line;
use super::format::{axis_rate, axis_share};
use crate::mode::Mode;
use crate::results::{Load, Report, Run};
use crate::stats::median;
use tetrarch_runtime::CollectBTree;

/// Returns the runs with figures.
pub(super) fn valid_runs(report: &Report) -> impl Iterator<Item = &Run> + Clone {
    report.runs.iter().filter(|run| run.trouble.is_none())
}

/// Returns those of the [`comparable_runs`] in which the sites preferred their own keys as much as in most of them.
pub(super) fn baseline_runs(report: &Report) -> impl Iterator<Item = &Run> + Clone {
    let home_share = most_frequent(comparable_runs(report).map(|run| run.home_share)).flatten();
    comparable_runs(report).filter(move |run| run.home_share == home_share)
}

/// Returns the runs with figures and without faults, with the usual number of sites and all links.
pub(super) fn comparable_runs(report: &Report) -> impl Iterator<Item = &Run> + Clone {
    let sites = most_frequent(report.runs.iter().map(Run::sites));
    fault_free_runs(report).filter(move |run| Some(run.sites()) == sites && is_mesh(run))
}

/// Returns the runs with figures and without faults, for any number of nodes and any topology.
pub(super) fn fault_free_runs(report: &Report) -> impl Iterator<Item = &Run> + Clone {
    valid_runs(report).filter(|run| (run.fault == "none" || run.fault.is_empty()) && !is_peak(run))
}

/// Returns whether a run has measured the highest throughput of its mode.
pub(super) fn is_peak(run: &Run) -> bool {
    run.name.ends_with(crate::run_spec::PEAK)
}

/// Returns whether each node had links to all others.
pub(super) fn is_mesh(run: &Run) -> bool {
    run.topology.is_empty() || run.topology == "mesh"
}

/// Returns the most frequent value; the first one of several.
fn most_frequent<T: PartialEq>(values: impl Iterator<Item = T>) -> Option<T> {
    let mut counts: Vec<(T, usize)> = Vec::new();
    for value in values {
        match counts.iter_mut().find(|(known, _)| *known == value) {
            Some((_, count)) => *count += 1,
            None => counts.push((value, 1)),
        }
    }
    counts.into_iter().rev().max_by_key(|(_, count)| *count).map(|(value, _)| value)
}

/// Returns the distinct values, in the order of their first occurrence.
pub(super) fn distinct<T: PartialEq>(values: impl Iterator<Item = T>) -> Vec<T> {
    let mut found = Vec::new();
    for value in values {
        if !found.contains(&value) {
            found.push(value);
        }
    }
    found
}

/// Returns the distinct workloads of runs.
pub(super) fn workloads<'a>(runs: impl Iterator<Item = &'a Run>) -> Vec<&'a str> {
    distinct(runs.map(|run| run.workload.as_str()))
}

/// Returns the name of what was measured: the mode, preceded by the system if it is not Tetrarch.
pub(super) fn label(run: &Run) -> String {
    if !run.system.is_empty() && run.system != "tetrarch" {
        format!("{} {}", run.system, run.mode)
    } else if run.is_outdated() {
        format!("{} (earlier method)", run.mode)
    } else {
        run.mode.clone()
    }
}

/// Returns the label of a run in a table that also shows its workload, round-trip time and fault:
/// the mode, followed by whatever distinguishes the run from others that agree in all four.
pub fn row_label(report: &Report, run: &Run) -> String {
    let columns = |run: &Run| (label(run), run.workload.clone(), run.rtt_ms, run.fault.clone());
    let similar: Vec<_> =
        report.runs.iter().filter(|other| columns(other) == columns(run)).collect();
    let own = conditions(run);
    let differs =
        |condition: &&String| similar.iter().any(|other| !conditions(other).contains(condition));
    let mut parts = vec![label(run)];
    parts.extend(own.iter().filter(differs).cloned());
    let repeated: Vec<_> = similar.iter().filter(|other| conditions(other) == own).collect();
    if repeated.len() > 1 {
        let before = repeated.iter().take_while(|other| other.name != run.name).count();
        parts.push(format!("run {}", before + 1));
    }
    parts.join(", ")
}

/// Describes the conditions of a run for which tables have no column.
fn conditions(run: &Run) -> Vec<String> {
    let load = match run.load {
        Load::Open { rate } => axis_rate(rate),
        Load::Closed { connections } => format!("{connections} connections"),
    };
    let mut conditions = vec![format!("{} nodes", run.nodes), run.topology.clone(), load];
    conditions.extend(run.home_share.map(|share| format!("{} own keys", axis_share(share))));
    conditions.extend(run.fault_s.map(|(from, to)| format!("{:.0} s fault", to - from)));
    conditions
}

/// Returns all of these names, the strongest mode first.
pub(super) fn labels<'a>(runs: impl Iterator<Item = &'a Run>) -> Vec<String> {
    let mut all = distinct(runs.map(label));
    let rank = |name: &String| Mode::ALL.iter().position(|mode| mode.name() == name);
    all.sort_by_key(|name| rank(name).unwrap_or(usize::MAX));
    all
}

/// Returns the CSS class for the colour of a name.
pub(super) fn colour(label: &str) -> String {
    let known = Mode::ALL.iter().any(|mode| mode.name() == label);
    if known { format!("m-{label}") } else { "m-other".to_owned() }
}

/// Returns the load of most runs: lines by distance must not mix loads.
pub(super) fn usual_load<'a>(runs: impl Iterator<Item = &'a Run>) -> Option<Load> {
    most_frequent(runs.map(|run| run.load))
}

/// Returns one line for each name: one figure of its runs over another.
#[allow(clippy::needless_pass_by_value, reason = "iterators are handed over")]
pub(super) fn lines<'a>(
    runs: impl Iterator<Item = &'a Run> + Clone,
    x: impl Fn(&Run) -> Option<f64>,
    y: impl Fn(&Run) -> Option<f64>,
) -> Vec<Line> {
    let line = |name: String| {
        let mut found: Vec<(f64, Vec<f64>)> = Vec::new();
        for run in runs.clone().filter(|run| label(run) == name) {
            let Some((x, y)) = x(run).zip(y(run)) else { continue };
            match found.iter_mut().find(|(known, _)| known.total_cmp(&x).is_eq()) {
                Some((_, values)) => values.push(y),
                None => found.push((x, vec![y])),
            }
        }
        found.sort_by(|a, b| a.0.total_cmp(&b.0));
        let points: Vec<_> =
            found.into_iter().filter_map(|(x, values)| Some((x, median(values)?))).collect();
        let colour = colour(&name);
        (!points.is_empty()).then_some(Line { name, colour, dashed: false, points })
    };
    labels(runs.clone()).into_iter().filter_map(line).collect()
}

/// Returns the median of a figure by workload, distance and name, for tables.
pub(super) fn cells<'a>(
    runs: impl Iterator<Item = &'a Run>,
    y: impl Fn(&Run) -> Option<f64>,
) -> BTreeMap<(String, u64), f64> {
    let mut found: BTreeMap<(String, u64), Vec<f64>> = BTreeMap::new();
    for run in runs {
        if let Some(value) = y(run) {
            found.entry((label(run), run.rtt_ms)).or_default().push(value);
        }
    }
    found.into_iter().filter_map(|(key, values)| Some((key, median(values)?))).collect_btree()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(mode: &str, rtt_ms: u64, converge_ms: f64) -> Run {
        Run { mode: mode.into(), rtt_ms, converge_ms: Some(converge_ms), ..Run::default() }
    }

    #[test]
    fn lines_merge_repeated_runs_and_sort_modes() {
        let runs = [
            run("lww", 80, 3.0),
            run("lww", 80, 9.0),
            run("lww", 80, 4.0),
            run("lww", 0, 1.0),
            run("linearizable", 0, 7.0),
        ];
        let rtt = |run: &Run| Some(super::super::format::count(run.rtt_ms));
        let lines = lines(runs.iter(), rtt, |run| run.converge_ms);
        let names: Vec<_> = lines.iter().map(|line| line.name.as_str()).collect();
        assert_eq!(names, ["linearizable", "lww"]);
        assert_eq!(lines[1].points, [(0.0, 1.0), (80.0, 4.0)]);
    }

    #[test]
    fn usual_load_is_the_most_frequent() {
        let of = |rate| Run { load: Load::Open { rate }, ..Run::default() };
        let runs = [of(30.0), of(300.0), of(300.0), of(30.0), of(300.0)];
        assert_eq!(usual_load(runs.iter()), Some(Load::Open { rate: 300.0 }));
    }
}
