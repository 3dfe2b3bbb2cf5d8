//! The sections about method and validity.
//!
//! Promises: a report with wrong results says so first. The page contains everything that is needed
//! to assess and repeat the measurements: machine, build, command, seed, rules, the cost of the
//! load generator, and the report as JSON.

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use maud::{Markup, html};

use super::conclusion::conclusion;
use super::format::{bytes, count, digits};
use crate::results::{FILE, Load, Report, Run};

/// Larger reports are not included in the page.
const EMBEDDED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The last second that can be formatted as a date.
const LAST_SECOND: u64 = 253_402_300_799;

/// Rules that hold for every report.
const FIXED_REMARKS: &[&str] = &[
    "Latency counts from the moment at which an operation was meant to begin, not from when the \
     concurrency limit let it begin.",
    "All written keys are verified at the end; a run whose figures do not match them is marked.",
];

/// Rules that a report's own remarks replace, if it has any.
const DEFAULT_REMARKS: &[&str] = &[
    "All modes run on the same binary, with the same storage, durability and batching: every acknowledged \
     write is synced to disk first.",
    "The load generator runs on the same machine as all nodes, and competes with them for its processors.",
    "An eventual namespace answers before it replicates, which is why it is faster.",
];

/// Describes how a system was loaded.
pub(super) fn load(load: Load) -> String {
    match load {
        Load::Open { rate } => format!("{} operations/s (open loop)", digits(rate)),
        Load::Closed { connections } => format!("{connections} connections (closed loop)"),
    }
}

fn is_bad(run: &Run) -> bool {
    run.trouble.is_some() || run.verified.wrong > 0
}

/// Returns the title, and whether the results are valid.
pub(super) fn banner(report: &Report) -> Markup {
    let measured = report.runs.len();
    let bad: Vec<&Run> = report.runs.iter().filter(|run| is_bad(run)).collect();
    let checked =
        report.runs.iter().fold(0_u64, |sum, run| sum.saturating_add(run.verified.checked));
    let status = match (bad.is_empty(), measured) {
        (_, 0) => "unknown",
        (true, _) => "valid",
        (false, _) => "invalid",
    };
    html! {
        header class={ "banner " (status) } {
            h1 { "What linearizability costs, and what is lost without it" }
            p.reason {
                @if measured == 0 {
                    "Nothing has been measured yet."
                } @else if bad.is_empty() {
                    "Every run was verified: " (checked) " statements checked, none wrong."
                } @else {
                    (bad.len()) " of " (measured) " runs cannot be relied on:"
                }
            }
            @if !bad.is_empty() {
                ul { @for run in bad { li { (run.name) ": " (problem(run)) } } }
            }
            @for sentence in conclusion(report) { p { (sentence) } }
            p.facts {
                (report.build)
                " · " (date(report.started_ms)) " · " (measured) " of " (report.planned) " runs"
                " · " (report.machine.cores) " cores, " (report.machine.cpu)
            }
        }
    }
}

fn problem(run: &Run) -> String {
    run.trouble.clone().unwrap_or_else(|| {
        let verified = &run.verified;
        format!(
            "{} of {} statements wrong: {}",
            verified.wrong,
            verified.checked,
            verified.examples.join("; ")
        )
    })
}

fn date(ms: u64) -> String {
    httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_secs((ms / 1000).min(LAST_SECOND)))
}

/// Returns the section about the method.
pub(super) fn section(report: &Report) -> Markup {
    let machine = &report.machine;
    let mut rules: Vec<&str> = report.remarks.iter().map(String::as_str).collect();
    if rules.is_empty() {
        rules.extend(DEFAULT_REMARKS);
    }
    rules.extend(FIXED_REMARKS);
    html! {
        h2 { "How it was measured" }
        div.card {
            ul { @for rule in rules { li { (rule) } } }
            table.facts {
                tr { td.soft { "command" } td { code { (report.command) } } }
                tr { td.soft { "build" } td { (report.build.version) ", " (report.build.profile) ", commit " (report.build.commit.as_deref().unwrap_or("not known to the build")) } }
                tr { td.soft { "machine" } td { (machine.cores) " cores, " (machine.cpu) ", " (bytes(count(machine.memory))) " of memory, Linux " (machine.kernel) } }
                tr { td.soft { "data on" } td { (machine.disk) } }
                tr { td.soft { "seed" } td { (report.seed) } }
                tr {
                    td.soft { "load generator" }
                    td {
                        @match &report.generator {
                            Some(cost) => { (digits(cost.cpu_us_per_op)) " µs of CPU an operation without a store, " (digits(cost.ops_per_s)) " operations/s on one processor" }
                            None => "its own cost was not measured in this run",
                        }
                    }
                }
                tr { td.soft { "all figures" } td { (embedded_json(report)) } }
            }
        }
    }
}

/// Returns the report as JSON, for downloading it from the page.
fn embedded_json(report: &Report) -> Markup {
    let text = serde_json::to_vec(report).unwrap_or_default();
    html! {
        @if text.is_empty() || text.len() > EMBEDDED_BYTES_MAX {
            "in " code { (FILE) } " beside this page"
        } @else {
            a download=(FILE) href={ "data:application/json;base64," (STANDARD.encode(&text)) } { (FILE) }
            " (in this page, " (bytes(count(u64::try_from(text.len()).unwrap_or(0)))) ")"
        }
    }
}
