//! The tables of reports: the layout that they share, and the table of runs with their latency and lost writes.
//!
//! Promises: a missing measurement is a dash, never a zero; the table of runs leaves out a column without any.

use comfy_table::{CellAlignment, ContentArrangement, Row, Table, presets};

use tetrarch_bench::report::row_label;
use tetrarch_bench::results::{Overview, Report, Run};
use tetrarch_bench::stats::per_second;

/// The width of the table of the modes without a terminal.
const OVERVIEW_WIDTH: u16 = 120;

const HEADERS: &[&str] = &[
    "workload",
    "rtt",
    "fault",
    "mode",
    "ok/s",
    "write p50",
    "p99",
    "read p50",
    "avail",
    "direct loss",
    "effective loss",
    "(model)",
    "counter error",
    "anomalies",
    "stale",
    "lag p50",
    "fsyncs",
    "cpu us",
    "wrong",
];

/// Formats a table without borders. The first `label_columns` are aligned left, and the figures after them right.
pub(super) fn of_figures(
    headers: impl Into<Row>,
    label_columns: usize,
    rows: impl IntoIterator<Item: Into<Row>>,
) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(headers).add_rows(rows);
    for column in table.column_iter_mut().skip(label_columns) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table.to_string()
}

/// Formats a figure with this many decimal places, or a dash if it was not measured.
pub(super) fn figure(value: Option<f64>, digits: usize) -> String {
    value.map_or_else(|| "-".to_owned(), |value| format!("{value:.digits$}"))
}

/// Formats the table of runs.
pub(super) fn draw(report: &Report) -> String {
    let mut runs: Vec<&Run> = report.runs.iter().collect();
    let key = |run: &&Run| (run.fault != "none", run.workload.clone(), run.rtt_ms);
    runs.sort_by_key(key);
    let rows: Vec<_> = runs.into_iter().map(|run| row(report, run)).collect();
    let is_measured =
        |at: &usize| rows.iter().filter_map(|row| row.get(*at)).any(|cell| cell != "-");
    let columns: Vec<_> = (0..HEADERS.len()).filter(is_measured).collect();
    let headers = columns.iter().filter_map(|at| HEADERS.get(*at));
    let cells = rows.iter().map(|row| columns.iter().filter_map(|at| row.get(*at)));
    of_figures(headers, 4, cells)
}

/// Formats the table of the modes, with its caption.
pub(super) fn draw_overview(overview: &Overview) -> String {
    let mut table = Table::new();
    table
        .load_style(presets::ASCII_HORIZONTAL_ONLY)
        .set_content_arrangement(ContentArrangement::Dynamic);
    table.set_width(table.width().unwrap_or(OVERVIEW_WIDTH));
    format!(
        "\n{}\n{}",
        overview.caption,
        table.set_header(&overview.columns).add_rows(&overview.rows)
    )
}

fn row(report: &Report, run: &Run) -> Vec<String> {
    let dash = || "-".to_owned();
    let ms = |value: Option<f64>| figure(value, 2);
    let share =
        |value: Option<f64>| value.map_or_else(dash, |share| format!("{:.1} %", share * 100.0));
    let ok = run.totals().ok;
    let change = run.writes().map(|op| op.latency).filter(|times| times.count > 0);
    let read = run.ops.get("read").map(|op| op.latency).filter(|times| times.count > 0);
    let loss = run.loss.as_ref();
    let predicted = loss.and_then(|loss| {
        let (_, spread) = loss.predicted_spread.unwrap_or_default();
        let by = if spread > 0.0 { format!(" ± {:.1}", spread * 100.0) } else { String::new() };
        Some(format!("{:.1}{by} %", loss.predicted_effective? * 100.0))
    });
    let visible = run.visibility.as_ref().and_then(|visibility| visibility.at(0.5));
    let gone = run
        .cart
        .as_ref()
        .map(|cart| format!("{} lost, {} reappeared", cart.lost, cart.resurrected));
    let gone = gone.or_else(|| run.profile_fields_lost.map(|lost| format!("{lost} lost")));
    let gone = gone.or_else(|| run.invariant_breaks.map(|sold| format!("{sold} oversold")));
    let money = run.money.as_ref();
    let gone = gone.or_else(|| {
        money.map(|money| format!("{} destroyed, {} created", money.destroyed, money.created))
    });
    let wrong = match &run.trouble {
        Some(_) => "failed".to_owned(),
        None => format!("{} of {}", run.verified.wrong, run.verified.checked),
    };
    vec![
        run.workload.clone(),
        format!("{} ms", run.rtt_ms),
        run.fault.clone(),
        row_label(report, run),
        format!("{:.0}", per_second(ok, run.seconds)),
        ms(change.map(|times| times.p50)),
        ms(change.map(|times| times.p99)),
        ms(read.map(|times| times.p50)),
        share(Some(run.availability.share)),
        share(loss.map(|loss| loss.direct)),
        share(loss.map(|loss| loss.effective)),
        predicted.unwrap_or_else(dash),
        share(run.counter.as_ref().map(|sum| sum.error)),
        gone.unwrap_or_else(dash),
        share(run.staleness.as_ref().map(|stale| 1.0 - stale.fresh)),
        ms(visible),
        ms(run.fsyncs_per_op),
        figure(run.cpu_us_per_op, 0),
        wrong,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_figures_are_dashes_and_empty_columns_are_left_out() {
        let run = Run { workload: "cart".into(), mode: "set".into(), ..Run::default() };
        let row = row(&Report::default(), &run);
        assert_eq!(row.len(), HEADERS.len());
        assert_eq!(row.iter().filter(|cell| *cell == "-").count(), 12);
        let report = Report { runs: vec![run], ..Report::default() };
        let table = draw(&report);
        let headers: Vec<_> = table.lines().next().unwrap().split_whitespace().collect();
        assert_eq!(headers, ["workload", "rtt", "fault", "mode", "ok/s", "avail", "wrong"]);
        assert!(table.contains("cart"));
    }
}
