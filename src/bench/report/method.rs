//! The sections about method and validity.
//!
//! Promises: a report with wrong results says so first, and only a complete, undisturbed one is
//! green. The page contains everything that is needed
//! to assess and repeat the measurements: machine, build, command, seed, rules, the cost of the
//! load generator, and the report as JSON.

use std::time::{Duration, UNIX_EPOCH};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use maud::{Html, html};

use super::format::{bytes, count, digits};
use crate::results::{FILE, Load, Report, Run};

/// Larger reports are not included in the page.
const EMBEDDED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The last second that can be formatted as a date.
const LAST_SECOND: u64 = 253_402_300_799;

const UNOPTIMIZED: &str = "This build is not optimized. That adds a few milliseconds to each latency, and figures of \
    CPU and throughput are not representative. Round trips, availability and losses hardly depend on it.";

/// Rules that hold for every report.
const FIXED_REMARKS: &[&str] = &[
    "Latency is measured from an operation's scheduled start, which avoids coordinated omission.",
    "All written keys are verified at the end; a run that fails this check is marked.",
];

/// Rules that a report's own remarks replace, if it has any.
const DEFAULT_REMARKS: &[&str] = &[
    "All modes run on the same binary, with the same storage, durability and batching: every acknowledged \
     write is synced to disk first.",
    "The load generator runs on the same machine as all nodes, and competes with them for CPU.",
    "An eventual namespace responds before it replicates, which is why it is faster.",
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
pub(super) fn banner(report: &Report) -> Html {
    let measured = report.runs.len();
    let bad: Vec<&Run> = report.runs.iter().filter(|run| is_bad(run)).collect();
    let checked =
        report.runs.iter().fold(0_u64, |sum, run| sum.saturating_add(run.verified.checked));
    let disturbed = report.runs.iter().filter(|run| run.is_disturbed()).count();
    let is_complete = u64::try_from(measured).is_ok_and(|runs| runs >= report.planned.max(1));
    let status = match (bad.is_empty(), is_complete && disturbed == 0) {
        (true, true) => "valid",
        (true, false) => "unknown",
        (false, _) => "invalid",
    };
    html! {
        header class={ "banner " (status) } {
            h1 { "Latency and lost writes by consistency mode" }
            p.reason {
                @if measured == 0 {
                    "Nothing has been measured yet."
                } @else if bad.is_empty() {
                    @if disturbed > 0 { (disturbed) " of " (measured) " runs were disturbed by other processes. " }
                    @if !is_complete { "Only " (measured) " of " (report.planned) " runs have finished. " }
                    "All " (checked) " correctness checks passed."
                } @else {
                    (bad.len()) " of " (measured) " runs failed:"
                }
            }
            @if !bad.is_empty() {
                ul { @for run in bad { li { (run.name) ": " (problem(run)) } } }
            }
            @if let Some(sentence) = disturbance(report) { p { (sentence) } }
            @if report.build.profile == "debug" { p { (UNOPTIMIZED) } }
            p.facts {
                (report.build)
                " · " (date(report.started_ms)) " · " (measured) " of " (report.planned) " runs"
                " · " (report.machine.cores) " cores, " (report.machine.cpu)
            }
        }
    }
}

/// Names the runs that other processes have disturbed.
pub fn disturbance(report: &Report) -> Option<String> {
    let mut runs = report.runs.iter().filter(|run| run.is_disturbed());
    let first = runs.next()?;
    let others = match runs.count() {
        0 => String::new(),
        count => format!(" and {count} others"),
    };
    Some(format!(
        "Other processes competed for the CPU during {}{others}, so these results are unreliable. Run \
         the benchmark again on an idle machine, with a different --out.",
        first.name
    ))
}

fn problem(run: &Run) -> String {
    run.trouble.clone().unwrap_or_else(|| {
        let verified = &run.verified;
        format!(
            "{} of {} checks failed: {}",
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
pub(super) fn section(report: &Report) -> Html {
    let machine = &report.machine;
    let mut rules: Vec<&str> = report.remarks.iter().map(String::as_str).collect();
    if rules.is_empty() {
        rules.extend(DEFAULT_REMARKS);
    }
    rules.extend(FIXED_REMARKS);
    html! {
        h2 { "Method" }
        div.card {
            ul { @for rule in rules { li { (rule) } } }
            table.facts {
                tr { td.soft { "command" } td { code { (report.command) } } }
                tr { td.soft { "build" } td { (report.build.version) ", " (report.build.profile) ", commit " (report.build.commit.as_deref().unwrap_or("unknown")) } }
                tr { td.soft { "machine" } td { (machine.cores) " cores, " (machine.cpu) ", " (bytes(count(machine.memory))) " of memory, kernel " (machine.kernel) } }
                tr { td.soft { "disk" } td { (machine.disk) } }
                tr { td.soft { "seed" } td { (report.seed) } }
                @if let Some(cost) = &report.generator {
                    tr {
                        td.soft { "load generator" }
                        td { (digits(cost.cpu_us_per_op)) " µs of CPU per operation without a store, " (digits(cost.ops_per_s)) " operations/s on one core" }
                    }
                }
                tr { td.soft { "raw results" } td { (embedded_json(report)) } }
            }
        }
    }
}

/// Returns the report as JSON, for downloading it from the page.
fn embedded_json(report: &Report) -> Html {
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
