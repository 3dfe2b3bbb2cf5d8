//! The sections about costs: bytes between nodes, one workload in every mode, and the table of all
//! runs.
//!
//! Promises: only modes with the same load are compared; a figure that was not measured is a dash.

use maud::{Html, html};

use super::faults::bar;
use super::format::{self, count, digits, ms, or_dash, part, share};
use super::selection::{
    baseline_runs, cells, colour, fault_free_runs, is_mesh, is_peak, label, labels, row_label,
    usual_load, valid_runs, workloads,
};
use super::titled;
use crate::results::{Report, Run, Totals};
use crate::run_spec::TRACE;
use crate::stats::{median, per_second};

/// Returns the highest throughput of each mode.
pub(super) fn peaks(report: &Report) -> Html {
    let runs = || valid_runs(report).filter(|run| is_peak(run));
    let found = cells(runs(), |run| Some(per_second(run.totals().ok, run.seconds)));
    let highest = found.values().copied().fold(0.0, f64::max);
    html! {
        @if !found.is_empty() {
            h2 { "Peak throughput" }
            div.card {
                p.soft { "Each connection sends its next request after the response. The load generator checks every operation, and shares the machine." }
                div.wide { table {
                    tr { th { "mode" } th { "workload" } th { "load" } th.n { "operations/s" } th {} }
                    @for mode in labels(runs()) {
                        @if let Some(run) = runs().find(|run| label(run) == mode) {
                            @let value = found.get(&(mode.clone(), run.rtt_ms)).copied().unwrap_or(0.0);
                            tr {
                                td { (mode) } td { (run.workload) } td { (super::method::load(run.load)) }
                                td.n { (digits(value)) } (bar(value, highest, &colour(&mode)))
                            }
                        }
                    }
                } }
            }
        }
    }
}

/// Returns the bytes between nodes for one operation.
pub(super) fn bytes(report: &Report) -> Html {
    let known = || baseline_runs(report).filter(|run| run.wire_bytes_per_op.is_some());
    let workloads = workloads(known());
    let content = html! {
        @for workload in workloads {
            @let here = || known().filter(move |run| run.workload == workload);
            @let load = usual_load(here());
            @let found = cells(here().filter(move |run| Some(run.load) == load), |run| run.wire_bytes_per_op);
            @let longest = found.values().copied().fold(0.0, f64::max);
            @let sites = here().map(Run::sites).max().unwrap_or(0);
            div.card {
                p { b { (workload) } span.soft { " · per acknowledged operation, " (sites) " sites in a full mesh" } }
                div.wide { table {
                    tr { th { "mode" } th.n { "round trip" } th.n { "bytes" } th {} }
                    @for mode in labels(here()) {
                        @for ((_, rtt), value) in found.iter().filter(|((of, _), _)| *of == mode) {
                            tr { td { (mode) } td.n { (rtt) " ms" } td.n { (format::bytes(*value)) } (bar(*value, longest, &colour(&mode))) }
                        }
                    }
                } }
            }
        }
        (by_topology(report))
    };
    titled("Replication traffic", content)
}

/// Returns the same by topology, for runs with enough nodes for a difference.
fn by_topology(report: &Report) -> Html {
    let linked = || {
        let nodes = fault_free_runs(report).filter(|run| !is_mesh(run)).map(|run| run.nodes).max();
        fault_free_runs(report)
            .filter(move |run| Some(run.nodes) == nodes && !run.topology.is_empty())
            .filter(|run| run.wire_bytes_per_op.is_some() && run.mode != "linearizable")
    };
    let longest = linked().filter_map(|run| run.wire_bytes_per_op).fold(0.0, f64::max);
    html! {
        @if linked().next().is_some() {
            div.card {
                p {
                    b { "By topology" }
                    span.soft { " · bytes per acknowledged operation, replicated to all nodes" }
                }
                div.wide { table {
                    tr { th { "topology" } th.n { "nodes" } th { "mode" } th { "workload" } th.n { "bytes" } th {} th.n { "lag p50" } th.n { "convergence time" } }
                    @for run in linked() {
                        @let value = run.wire_bytes_per_op.unwrap_or(0.0);
                        tr {
                            td { (run.topology) } td.n { (run.nodes) } td { (row_label(report, run)) } td { (run.workload) }
                            td.n { (format::bytes(value)) } (bar(value, longest, &colour(&label(run))))
                            td.n { (or_dash(visible(run), ms)) } td.n { (or_dash(run.converge_ms, ms)) }
                        }
                    }
                } }
            }
        }
    }
}

/// Returns when half of the other sites returned a write.
fn visible(run: &Run) -> Option<f64> {
    run.visibility.as_ref()?.at(0.5)
}

/// Returns one workload at one distance in every mode: a recorded one, otherwise the one that was
/// measured in most modes, at the greatest distance.
pub(super) fn trace(report: &Report) -> Html {
    let modes_of =
        |workload: &str| labels(baseline_runs(report).filter(|run| run.workload == workload)).len();
    let best = workloads(baseline_runs(report))
        .into_iter()
        .rev()
        .max_by_key(|workload| (*workload == TRACE, modes_of(workload)));
    let Some(workload) = best else {
        return html! {};
    };
    let here = || baseline_runs(report).filter(move |run| run.workload == workload);
    let rtt = here().map(|run| run.rtt_ms).max().unwrap_or(0);
    let load = usual_load(here());
    let runs = || here().filter(move |run| run.rtt_ms == rtt && Some(run.load) == load);
    html! {
        h2 { "Modes side by side" }
        div.card {
            p {
                b { (workload) }
                span.soft { " · round trip " (rtt) " ms, " (load.map(super::method::load).unwrap_or_default()) ", the same workload in each mode" }
            }
            div.wide { table {
                tr {
                    th { "mode" } th.n { "write p50" } th.n { "p99" } th.n { "read p50" } th.n { "failed" }
                    th.n { "direct loss" } th.n { "effective loss" } th.n { "stale reads" } th.n { "siblings" }
                    th.n { "bytes/op" } th.n { "fsyncs/op" } th.n { "CPU/op" }
                }
                @for mode in labels(runs()) {
                    (trace_row(&mode, &runs().filter(|run| label(run) == mode).collect::<Vec<_>>()))
                }
            } }
        }
    }
}

fn trace_row(mode: &str, runs: &[&Run]) -> Html {
    let middle =
        |of: &dyn Fn(&Run) -> Option<f64>| median(runs.iter().filter_map(|run| of(run)).collect());
    let write = |of: fn(&Run) -> Option<f64>| middle(&of);
    html! {
        tr {
            td { i class={ "dot " (colour(mode)) } {} (mode) }
            td.n { (or_dash(write(|run| run.writes().map(|op| op.latency.p50)), ms)) }
            td.n { (or_dash(write(|run| run.writes().map(|op| op.latency.p99)), ms)) }
            td.n { (or_dash(write(|run| run.ops.get("read").map(|op| op.latency.p50)), ms)) }
            td.n { (or_dash(write(refused), share)) }
            td.n { (or_dash(write(|run| run.loss.as_ref().map(|loss| loss.direct)), share)) }
            td.n { (or_dash(write(|run| run.loss.as_ref().map(|loss| loss.effective)), share)) }
            td.n { (or_dash(write(|run| run.staleness.as_ref().map(|stale| 1.0 - stale.fresh)), share)) }
            td.n { (or_dash(write(|run| run.siblings.map(|siblings| siblings.mean)), digits)) }
            td.n { (or_dash(write(|run| run.wire_bytes_per_op), format::bytes)) }
            td.n { (or_dash(write(|run| run.fsyncs_per_op), digits)) }
            td.n { (or_dash(write(|run| run.cpu_us_per_op), |us| ms(us / 1_000.0))) }
        }
    }
}

#[allow(clippy::unnecessary_wraps, reason = "`trace_row` takes optional figures")]
fn refused(run: &Run) -> Option<f64> {
    let Totals { intended, not_applied, unknown, .. } = run.totals();
    Some(part(not_applied.saturating_add(unknown), intended))
}

/// Returns the table of all runs.
pub(super) fn all(report: &Report) -> Html {
    html! {
        @if !report.runs.is_empty() {
            h2 { "All runs" }
            details.card {
                summary { (report.runs.len()) " runs" }
                div.wide { table.tight {
                    tr {
                        th { "run" } th { "load" } th.n { "ok/s" } th.n { "write p50" } th.n { "p99" } th.n { "p99.9" }
                        th.n { "available" } th.n { "lag p50" } th.n { "RSS" } th.n { "checked" } th.n { "wrong" }
                    }
                    @for run in &report.runs { (row(run)) }
                } }
            }
        }
    }
}

fn row(run: &Run) -> Html {
    let ok = run.totals().ok;
    let write = run.writes().map(|op| op.latency).filter(|latency| latency.count > 0);
    let visible = visible(run);
    html! {
        tr.bad[run.trouble.is_some() || run.verified.wrong > 0] {
            td { (run.name) @if let Some(trouble) = &run.trouble { br; span.invalid { (trouble) } } @if run.is_disturbed() { br; span.soft { "disturbed by other processes" } } }
            td { (super::method::load(run.load)) }
            td.n { (digits(per_second(ok, run.seconds))) }
            td.n { (or_dash(write.map(|t| t.p50), ms)) } td.n { (or_dash(write.map(|t| t.p99), ms)) }
            td.n { (or_dash(write.map(|t| t.p999), ms)) }
            td.n { (share(run.availability.share)) }
            td.n { (or_dash(visible, ms)) }
            td.n { (or_dash(run.rss_bytes.map(count), format::bytes)) }
            td.n { (run.verified.checked) } td.n { (run.verified.wrong) }
        }
    }
}
