//! The text sections and tables of the report.
//!
//! Promises: each section is short, whatever the history contains: omitted items are counted. A
//! section without content is omitted, unless its emptiness is a result.

use std::collections::BTreeMap;

use maud::{Html, html};
use serde_json::Value as Json;

use super::format::{self, verdict_name};
use super::impact::ImpactMeter;
use super::summary::{Ended, OperationSummary, RunSummary};
use super::timeline::{self, TimelineView};
use crate::availability::Figures;
use crate::checker::verdict::{Anomaly, Validity, Verdict};
use crate::history::faults::{Outcome, Window};
use crate::history::{Event, Kind, Operation};

/// The maximum number of anomalies with a picture; further ones have only their text.
const PICTURES_MAX: usize = 6;
const ANOMALIES_MAX: usize = 30;
const ERRORS_MAX: usize = 12;
const FAULTS_MAX: usize = 200;
const FINDINGS_MAX: usize = 50;
const FIGURES_MAX: usize = 40;

/// Returns the verdict, what it means, and what happened in the run.
pub(super) fn banner(summary: &RunSummary) -> Html {
    let meaning = match summary.validity {
        Validity::Valid => "The cluster kept every guarantee that was checked",
        Validity::Invalid => "The cluster violated a guarantee",
        Validity::Unknown => "This run neither confirms nor refutes the guarantees",
    };
    let sum =
        |of: fn(&OperationSummary) -> u64| format::count(summary.operations.iter().map(of).sum());
    html! {
        header class={ "banner " (verdict_name(summary.validity)) } {
            h1 { (mark(summary.validity)) (capital(verdict_name(summary.validity))) }
            p.reason { (meaning) ": " (summary.reason) "." }
            p.facts {
                "Clients sent " (format::counted(summary.operation_count(), "operation", "operations"))
                @if summary.nodes > 0 { " to " (format::counted(u64::from(summary.nodes), "node", "nodes")) }
                @if summary.events > 0 { " in " (format::duration(nanos(summary.seconds))) }
                ", which met " (format::counted(summary.installed_count(), "fault", "faults"))
                @if summary.installed_count() > 0 { " (" (summary.installed_kinds()) ")" }
                ". " (sum(|it| it.ok.count)) " took effect (" b { "ok" } "), "
                (sum(|it| it.fail.count)) " certainly did not (" b { "fail" } "), and "
                (sum(|it| it.info.count)) " may have (" b { "info" } "). A failed operation is no violation; a wrong answer or a lost write is."
            }
            @if summary.has_background_faults() {
                p.facts { "The harness adds " b { "slow" } " faults to those that the command names: stalled threads and delays make races more likely. " code { "--steady" } " turns them off." }
            }
            @if summary.unoptimized {
                p.facts { "The server was built without optimization. The verdict holds, but latencies and rates are not representative." }
            }
            p.facts { b { (summary.name()) } @if !summary.started.is_empty() { " · " (summary.started) } }
        }
    }
}

/// Returns a symbol for the verdict, which is readable without colours.
pub(super) fn mark(validity: Validity) -> Html {
    let path = match validity {
        Validity::Valid => "M10 19l6 6 11-13",
        Validity::Unknown => "M13 14a5 5 0 1 1 7.5 4.3c-1.7 1-2.5 2-2.5 4M18 26.5v.1",
        Validity::Invalid => "M11.5 11.5l13 13M24.5 11.5l-13 13",
    };
    html! {
        svg viewBox="0 0 36 36" aria-hidden="true" fill="none" stroke="currentColor" stroke-width="3.4" stroke-linecap="round" stroke-linejoin="round" {
            circle cx="18" cy="18" r="15.8" stroke-width="2.6" {}
            path d=(path) {}
        }
    }
}

/// Returns the word with a capital letter.
pub(super) fn capital(word: &str) -> String {
    let mut chars = word.chars();
    chars.next().map_or(String::new(), |first| first.to_uppercase().chain(chars).collect())
}

fn nanos(seconds: f64) -> u64 {
    u64::try_from(std::time::Duration::try_from_secs_f64(seconds).unwrap_or_default().as_nanos())
        .unwrap_or(u64::MAX)
}

/// Returns each checker's verdict, the worst first.
pub(super) fn checkers(verdicts: &[Verdict]) -> Html {
    let mut ordered: Vec<&Verdict> = verdicts.iter().collect();
    ordered.sort_by_key(|verdict| std::cmp::Reverse(verdict.validity));
    html! {
        h2 { "Checkers" }
        @if ordered.is_empty() {
            p.soft { "No checker has judged this history." }
        } @else { div.card {
            @for verdict in &ordered {
                div.checker {
                    span class={ "chip " (verdict_name(verdict.validity)) } { (verdict_name(verdict.validity)) }
                    b { (verdict.checker) }
                    span { (verdict.reason) }
                }
            }
            details {
                summary.small.soft { "Their counters, as named in results.json" }
                // Those of availability have their own section.
                @for verdict in ordered.iter().filter(|verdict| Figures::of(verdict).is_none()) {
                    (figures(&verdict.checker, &verdict.figures))
                }
            }
        } }
    }
}

fn figures(checker: &str, figures: &Json) -> Html {
    let mut flat: Vec<(String, String)> = Vec::new();
    flatten("", figures, &mut flat);
    let left_out = flat.len().saturating_sub(FIGURES_MAX);
    html! {
        @if !flat.is_empty() {
            dl.figures {
                div { dt { b { (checker) } } }
                @for (name, figure) in flat.iter().take(FIGURES_MAX) {
                    div { dt { (name) } dd { (figure) } }
                }
                @if left_out > 0 { div { dt { "and " (left_out) " more in results.json" } } }
            }
        }
    }
}

fn flatten(path: &str, json: &Json, flat: &mut Vec<(String, String)>) {
    match json {
        Json::Object(fields) => {
            for (name, field) in fields {
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                flatten(&path, field, flat);
            }
        }
        Json::Null => {}
        Json::Array(items) if items.is_empty() => {}
        other => {
            let text = match (other, other.as_u64(), other.as_f64()) {
                (_, Some(number), _) => format::count(number),
                (_, None, Some(number)) => format!("{}", (number * 1e3).round() / 1e3),
                (Json::String(text), _, _) => text.clone(),
                _ => other.to_string(),
            };
            flat.push((path.to_owned(), format::shortened(&text, 120)));
        }
    }
}

/// Returns the anomalies as text and pictures.
pub(super) fn anomalies(
    verdicts: &[Verdict],
    operations: &[Operation<'_>],
    windows: &[Window],
) -> Html {
    let all: Vec<(&str, &Anomaly)> = verdicts
        .iter()
        .flat_map(|verdict| verdict.anomalies.iter().map(|a| (verdict.checker.as_str(), a)))
        .collect();
    let left_out = all.len().saturating_sub(ANOMALIES_MAX);
    html! {
        @if !all.is_empty() {
            h2 { (if all.len() == 1 { "The anomaly" } else { "The anomalies" }) }
        }
        @for (anomaly_number, (checker, anomaly)) in all.iter().take(ANOMALIES_MAX).enumerate() {
            section.card {
                div.checker {
                    span.chip.invalid { (anomaly.kind) }
                    span.soft { "found by " (checker) }
                }
                p { (linked(&anomaly.words, anomaly_number, anomaly)) }
                @if anomaly_number < PICTURES_MAX && !anomaly.events.is_empty() { (timeline_figure(anomaly_number, anomaly, operations, windows)) }
            }
        }
        @if left_out > 0 { p.soft { (left_out) " more are in results.json." } }
    }
}

/// Escapes the text, and links each `#12` that is an event of this anomaly to its row.
fn linked(text: &str, anomaly_number: usize, anomaly: &Anomaly) -> Html {
    let mut pieces = text.split('#');
    html! {
        (pieces.next().unwrap_or_default())
        @for piece in pieces {
            @let digits: String = piece.chars().take_while(char::is_ascii_digit).collect();
            @if digits.parse().is_ok_and(|index: u64| anomaly.events.contains(&index)) {
                a href={ "#a" (anomaly_number) "-" (digits) } { "#" (digits) }
                (piece.strip_prefix(&digits).unwrap_or_default())
            } @else {
                "#" (piece)
            }
        }
    }
}

fn timeline_figure(
    anomaly_number: usize,
    anomaly: &Anomaly,
    operations: &[Operation<'_>],
    windows: &[Window],
) -> Html {
    let Some(view) = TimelineView::of(anomaly, operations, windows) else {
        return html! { p.soft { "None of its events is an operation of this history: there is nothing to draw." } };
    };
    let keys: Vec<String> = view.keys.iter().take(8).map(|key| format::value(key)).collect();
    html! {
        p.small.soft {
            @if !keys.is_empty() {
                (if keys.len() == 1 { "Key " } else { "Keys " }) (keys.join(", "))
                @if view.keys.len() > keys.len() { " and others" }
                ". "
            }
            "Each bar goes from invocation to completion. The order of their ends is exact; distances are stretched so that labels fit. Hover for details."
        }
        p {
            @for outcome in ["ok", "fail", "info"] { span.key { i class=(outcome) {} (meaning(outcome)) } }
            span.key { i.box {} "strong outline: part of the anomaly" }
            @if !view.windows.is_empty() { span.key { i.shaded {} "a fault in force" } }
        }
        (timeline::picture(&view))
        @if view.near_left_out + view.far_left_out > 0 {
            p.small.soft {
                @if view.near_left_out > 0 { (format::count(size(view.near_left_out))) " further operations of the anomaly are not drawn. " }
                @if view.far_left_out > 0 { (format::count(size(view.far_left_out))) " further operations around it are not drawn." }
            }
        }
        (event_table(anomaly_number, &view))
    }
}

fn meaning(outcome: &str) -> &'static str {
    match outcome {
        "ok" => "ok: took effect",
        "fail" => "fail ✗: certainly did not",
        _ => "info ?: unknown; may take effect at any later time",
    }
}

fn size(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

fn event_table(anomaly_number: usize, view: &TimelineView<'_>) -> Html {
    html! {
        div.wide { table {
            tr { th { "events" } th { "process" } th { "operation" } th { "outcome" } th { "node" } th { "group, index" } th.n { "asked at" } th.n { "took" } }
            @for operation in &view.near {
                @let complete = operation.complete;
                @let took = complete.map(|event| event.time.saturating_sub(operation.invoke.time));
                tr id={ "a" (anomaly_number) "-" (operation.invoke.index) } {
                    td.mono {
                        "#" (operation.invoke.index)
                        @if let Some(event) = complete { "–" span id={ "a" (anomaly_number) "-" (event.index) } { "#" (event.index) } }
                    }
                    td { (timeline::name(operation.invoke.process).replace("process ", "")) }
                    td.text { (format::label(operation)) }
                    td { (ended(operation)) }
                    td { (complete.and_then(|event| event.node).map_or(String::new(), |node| node.to_string())) }
                    td { (complete.and_then(|event| event.log_position).map_or(String::new(), |w| format!("{}, {}", w.group, w.index))) }
                    td.n { (format::moment(operation.invoke.time)) }
                    td.n { (took.map_or("open".to_owned(), format::duration)) }
                }
            }
        } }
    }
}

fn ended(operation: &Operation<'_>) -> Html {
    let outcome = format::outcome(operation);
    let error = operation.complete.and_then(|event| event.error.as_deref());
    html! {
        b class={ "ending-" (outcome) } { (outcome) }
        @if let Some(error) = error { " " (format::shortened(error, 60)) }
    }
}

/// Returns a table of the operations by `f` and outcome, with the error codes.
pub(super) fn operations(summary: &RunSummary, operations: &[Operation<'_>]) -> Html {
    let errors = errors(operations);
    html! {
        h2 { "Operations" }
        @if summary.operations.is_empty() { p.soft { "None was begun." } }
        @else { div.card.wide { table {
            tr { th { "operation" } th { "outcome" } th.n { "count" } th.n { "share" } th.n { "median" } th.n { "p95" } th.n { "p99" } th.n { "p99.9" } th.n { "longest" } }
            @for operation in &summary.operations {
                @let outcomes: Vec<(&str, &Ended)> = [("ok", &operation.ok), ("fail", &operation.fail), ("info", &operation.info)].into_iter().filter(|(_, ended)| ended.count > 0).collect();
                @for (row, (outcome, ended)) in outcomes.iter().enumerate() {
                    tr class=[(row + 1 < outcomes.len()).then_some("shared")] {
                        td { @if row == 0 { b { (operation.f) } } }
                        td { b class={ "ending-" (outcome) } { (outcome) } }
                        td.n { (format::count(ended.count)) }
                        td.n { (share(ended.count, operation.count())) }
                        (latencies(ended))
                    }
                }
            }
        } } }
        @if !errors.is_empty() {
            h3 { "Errors" }
            div.card.wide { table {
                tr { th { "outcome" } th { "error" } th { "of" } th.n { "count" } }
                @for ((kind, error, f), count) in errors.iter().take(ERRORS_MAX) {
                    tr {
                        td { b class={ "ending-" (kind) } { (kind) } }
                        td.text { (format::shortened(error, 120)) }
                        td { (f) }
                        td.n { (format::count(*count)) }
                    }
                }
            } }
            @if errors.len() > ERRORS_MAX { p.small.soft { "and " (errors.len() - ERRORS_MAX) " rarer ones" } }
        }
    }
}

fn latencies(ended: &Ended) -> Html {
    html! {
        @if let Some(q) = ended.latency {
            @for ms in [q.p50_ms, q.p95_ms, q.p99_ms, q.p999_ms, q.max_ms] { td.n { (format::milliseconds(ms)) } }
        } @else { td.n.none colspan="5" { "none completed" } }
    }
}

fn share(part: u64, whole: u64) -> String {
    let percent = part as f64 * 100.0 / whole.max(1) as f64;
    match percent {
        p if p >= 99.995 || part == 0 => format!("{p:.0}%"),
        p if (1.0..99.0).contains(&p) => format!("{p:.1}%"),
        p => format!("{p:.2}%"),
    }
}

type ErrorOf<'a> = (&'static str, &'a str, &'a str);

fn errors<'a>(operations: &[Operation<'a>]) -> Vec<(ErrorOf<'a>, u64)> {
    let mut counts: BTreeMap<ErrorOf<'a>, u64> = BTreeMap::new();
    for operation in operations {
        let complete: Option<&Event> = operation.complete;
        let error = match complete {
            None => "still open when the history ends",
            Some(event) if event.kind == Kind::Ok => continue,
            Some(event) => event.error.as_deref().unwrap_or("no error given"),
        };
        *counts.entry((format::outcome(operation), error, &operation.invoke.f)).or_default() += 1;
    }
    let mut counts: Vec<(ErrorOf<'a>, u64)> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    counts
}

/// Returns a table of the faults, whether they were in force, and their effect on the clients.
pub(super) fn faults(windows: &[Window], meter: &ImpactMeter) -> Html {
    html! {
        h2 { "Faults" }
        @if windows.is_empty() {
            p.soft { "This history has no faults." }
        } @else {
            p.small.soft {
                "In a usual second without faults " (format::counted(nanos(meter.baseline() / 1e9), "operation", "operations"))
                " took effect. Longest gap: the longest time in which none did, from the beginning of the fault to the recovery; it includes planned pauses of the clients. Recovery: from the end of the fault until half the usual rate was reached for a second."
            }
            div.card.wide { table {
                tr { th { "fault" } th.n { "at" } th.n { "lasted" } th { "what" } th { "effect" } th.n { "ok/s" } th.n { "longest gap" } th.n { "recovery" } }
                @for window in windows.iter().take(FAULTS_MAX) { (fault(window, meter)) }
            } }
            @if windows.len() > FAULTS_MAX { p.small.soft { "and " (windows.len() - FAULTS_MAX) " more in the history" } }
        }
    }
}

fn fault(window: &Window, meter: &ImpactMeter) -> Html {
    let impact = window.has_effect().then(|| meter.impact(window));
    let lasted = match (window.lasts(), window.ended) {
        (false, _) => "at once".to_owned(),
        (true, true) => format::duration(window.end - window.begin),
        (true, false) => "to the end".to_owned(),
    };
    let effect = match window.outcome {
        Outcome::Installed => ("ok", "in force"),
        Outcome::Skipped => ("info", "skipped"),
        Outcome::Failed => ("fail", "failed"),
    };
    html! {
        tr {
            td { b { (window.name) } }
            td.n { (format::moment(window.begin)) }
            td.n { (if window.has_effect() { lasted } else { String::new() }) }
            td.text.small { (format::value(&window.value)) }
            td {
                span class={ "ending-" (effect.0) } { (effect.1) }
                @if let Some(why) = window.why.as_deref().filter(|_| !window.has_effect()) { ": " (format::shortened(why, 120)) }
            }
            @if let Some(impact) = impact {
                td.n { (impact.ok_per_second.map_or(String::new(), |rate| format!("{rate:.0}"))) }
                td.n { (format::duration(impact.silence)) }
                td.n { (impact.recovered.map_or("not seen".to_owned(), |after| if after == 0 { "at once".to_owned() } else { format::duration(after) })) }
            } @else { td {} td {} td {} }
        }
    }
}

/// Returns the errors in the nodes' logs.
pub(super) fn findings(summary: &RunSummary) -> Html {
    html! {
        @if !summary.findings.is_empty() {
            h2 { "In the node logs" }
            div.card.wide { table {
                tr { th { "node" } th.n { "line" } th { "text" } }
                @for finding in summary.findings.iter().take(FINDINGS_MAX) {
                    tr {
                        td { (finding.node) }
                        td.n { @if finding.line > 0 { (finding.line) } }
                        td.text.mono { (format::shortened(&finding.text, 400)) }
                    }
                }
            } }
            @if summary.findings.len() > FINDINGS_MAX { p.small.soft { "and " (summary.findings.len() - FINDINGS_MAX) " more" } }
        }
    }
}

/// Returns the settings of the run, the command that repeats it, and its files.
pub(super) fn run(summary: &RunSummary) -> Html {
    let rate =
        if summary.rate > 0.0 { format!("{} per second", summary.rate) } else { String::new() };
    let number = |number: u64| if number == 0 { String::new() } else { format::count(number) };
    let facts: Vec<(&str, String)> = vec![
        ("workload", summary.workload.clone()),
        ("nemesis", summary.nemesis.clone()),
        ("seed", summary.seed.to_string()),
        ("server", summary.version.clone()),
        ("harness", summary.revision.clone()),
        ("nodes", number(u64::from(summary.nodes))),
        ("link faults", summary.backend.clone()),
        ("clients", number(summary.concurrency)),
        ("asked rate", rate),
        ("events", format::count(summary.events)),
        ("began", summary.started.clone()),
        ("lasted", format::duration(nanos(summary.seconds))),
    ];
    html! {
        h2 { "The run" }
        div.card.wide { table {
            @for (name, fact) in facts.iter().filter(|(_, fact)| !fact.is_empty()) {
                tr { td.soft { (name) } td.text { (fact) } }
            }
        } }
        @if !summary.replay.is_empty() { h3 { "Repeat this run" } pre { (summary.replay) } }
        @if !summary.files.is_empty() {
            h3 { "Files" }
            p { @for (index, file) in summary.files.iter().enumerate() {
                @if index > 0 { (Html::from_already_escaped_const(" &middot; ")) }
                a href={ "./" (href(file)) } { (file) }
            } }
        }
    }
}

/// Escapes a path for a link, so that no part of it is read as a scheme, a query or a fragment.
pub(super) fn href(path: &str) -> String {
    path.split('/')
        .map(|part| {
            percent_encoding::utf8_percent_encode(part, percent_encoding::NON_ALPHANUMERIC)
                .to_string()
                .replace("%2E", ".")
                .replace("%2D", "-")
                .replace("%5F", "_")
        })
        .collect::<Vec<String>>()
        .join("/")
}
