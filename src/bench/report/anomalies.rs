//! The section about anomalies of applications: wrong counters, carts, profiles, stocks and balances.
//!
//! Promises: each mode is listed with every distance that was measured, even without an anomaly.

use maud::{Html, html};

use super::faults::bar;
use super::format::{count, part, share};
use super::selection::{colour, label, row_label, valid_runs};
use super::titled;
use crate::oracle::counters::MoneyFigures;
use crate::results::{Report, Run};

/// Returns the section.
pub(super) fn section(report: &Report) -> Html {
    let content = html! { (counters(report)) (carts(report)) (others(report)) (money(report)) };
    titled("Application anomalies", content)
}

fn head(what: &str, of: &[&str]) -> Html {
    html! {
        tr {
            th { "mode" } th.n { "round trip" } th { "fault" }
            @for name in of { th.n { (name) } }
            th { (what) }
        }
    }
}

fn leading_cells(report: &Report, run: &Run) -> Html {
    html! { td { (row_label(report, run)) } td.n { (run.rtt_ms) " ms" } td { (run.fault) } }
}

fn counters(report: &Report) -> Html {
    let runs: Vec<_> = valid_runs(report)
        .filter_map(|run| Some((run, run.counter.as_ref()?)))
        .filter(|(run, _)| run.workload != "inventory")
        .collect();
    if runs.is_empty() {
        return html! {};
    }
    let longest = runs.iter().map(|(_, sum)| sum.error).fold(0.0, f64::max);
    html! {
        div.card {
            p { b { "Counters" } span.soft { " · acknowledged increments compared with the final values" } }
            div.wide { table {
                (head("", &["expected", "actual", "unknown", "missing"]))
                @for (run, sum) in &runs {
                    tr {
                        (leading_cells(report, run))
                        td.n { (sum.expected) } td.n { (sum.actual) } td.n { (sum.unknown) } td.n { (share(sum.error)) }
                        (bar(sum.error, longest, &colour(&label(run))))
                    }
                }
            } }
        }
    }
}

fn carts(report: &Report) -> Html {
    let runs: Vec<_> =
        valid_runs(report).filter_map(|run| Some((run, run.cart.as_ref()?))).collect();
    if runs.is_empty() {
        return html! {};
    }
    let wrong = |lost: u64, back: u64| count(lost.saturating_add(back));
    let longest =
        runs.iter().map(|(_, cart)| wrong(cart.lost, cart.resurrected)).fold(0.0, f64::max);
    html! {
        div.card {
            p { b { "Carts" } span.soft { " · added items that were lost, and removed items that reappeared" } }
            div.wide { table {
                (head("", &["carts", "items expected", "lost", "share", "reappeared"]))
                @for (run, cart) in &runs {
                    tr {
                        (leading_cells(report, run))
                        td.n { (cart.carts) } td.n { (cart.expected) } td.n { (cart.lost) }
                        td.n { (share(part(cart.lost, cart.expected))) } td.n { (cart.resurrected) }
                        (bar(wrong(cart.lost, cart.resurrected), longest, &colour(&label(run))))
                    }
                }
            } }
        }
    }
}

fn others(report: &Report) -> Html {
    let has_figures =
        |run: &Run| run.profile_fields_lost.is_some() || run.invariant_breaks.is_some();
    let runs: Vec<_> = valid_runs(report).filter(|run| has_figures(run)).collect();
    if runs.is_empty() {
        return html! {};
    }
    let wrong = |run: &Run| {
        count(
            run.profile_fields_lost.unwrap_or(0).saturating_add(run.invariant_breaks.unwrap_or(0)),
        )
    };
    let longest = runs.iter().map(|run| wrong(run)).fold(0.0, f64::max);
    let dash = |value: Option<u64>| {
        value.map_or_else(|| super::format::NONE.to_owned(), |n| n.to_string())
    };
    html! {
        div.card {
            p { b { "Profiles and inventory" } span.soft { " · fields that lost their last acknowledged value, and oversold items" } }
            div.wide { table {
                (head("", &["workload", "keys", "fields lost", "oversold"]))
                @for run in &runs {
                    tr {
                        (leading_cells(report, run))
                        td.n { (run.workload) } td.n { (run.keys) }
                        td.n { (dash(run.profile_fields_lost)) } td.n { (dash(run.invariant_breaks)) }
                        (bar(wrong(run), longest, &colour(&label(run))))
                    }
                }
            } }
        }
    }
}

fn money(report: &Report) -> Html {
    let runs: Vec<_> = valid_runs(report).filter_map(|run| Some((run, run.money?))).collect();
    if runs.is_empty() {
        return html! {};
    }
    let wrong = |money: &MoneyFigures| part(money.created + money.destroyed, money.moved);
    let longest = runs.iter().map(|(_, money)| wrong(money)).fold(0.0, f64::max);
    html! {
        div.card {
            p { b { "Transfers" } span.soft { " · errors in the final account balances; the total should be 0" } }
            div.wide { table {
                (head("", &["moved", "created", "destroyed", "total", "transfer p50"]))
                @for (run, money) in &runs {
                    tr {
                        (leading_cells(report, run))
                        td.n { (money.moved) } td.n { (money.created) } td.n { (money.destroyed) } td.n { (money.total) }
                        td.n { @if let Some(op) = run.writes() { (format!("{:.1} ms", op.latency.p50)) } }
                        (bar(wrong(money), longest, &colour(&label(run))))
                    }
                }
            } }
        }
    }
}
