//! The section of the report for `--availability`: its table, the requests to the healthy nodes, and
//! the leader of each group.
//!
//! Promises: the plots have the time axis of the others, and each fault is named by its variant.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use maud::{Html, html};
use plotters::prelude::{Color, LineSeries};

use super::format;
use super::plots::{self, FAIL, LEFT, OK, Series, WIDTH, across, tenths};
use crate::availability::{Election, Figures};
use crate::history::Value;
use crate::history::faults::Window;

/// The maximum number of groups whose leaders are drawn.
const GROUPS_MAX: usize = 40;
/// The height of a group's row, and of the names of the faults above the rows.
const ROW: i32 = 18;
/// The number of colours for nodes in the style sheet.
const COLOURS: u32 = 7;

/// Returns the section.
///
/// # Errors
///
/// When a plot could not be drawn.
pub(super) fn section(figures: &Figures, series: &Series, windows: &[Window]) -> io::Result<Html> {
    let windows: Vec<Window> = windows.iter().map(named_by_variant).collect();
    let nodes: BTreeSet<u32> = figures.elections.iter().map(|election| election.node).collect();
    Ok(html! {
        h2 { "Availability" }
        div.card.wide {
            p.small.soft {
                "Measured at the healthy nodes, from the beginning of each fault. A request fails after "
                (figures.request_timeout_s) " s. Latencies are those of writes. Leader changes are the most of one group within a minute."
            }
            table.availability {
                tr { @for (column, name) in Figures::COLUMNS.iter().enumerate() { th.n[column > 0] { (name) } } }
                @for row in figures.cells() {
                    tr { @for (column, cell) in row.iter().enumerate() { td.n[column > 0] { (cell) } } }
                }
            }
        }
        div.card {
            p { b { "Requests to the healthy nodes" } span.soft { " · by the second in which they were sent" } }
            p {
                span.key { i.line.ok {} "succeeded" } span.key { i.line.fail {} "failed" }
                span.key { i.shaded {} "a fault in force" }
            }
            (requests(figures, series, &windows)?)
            p { b { "Leader of each group" } span.soft { " · the newest that was seen; hover for details" } }
            p { @for node in nodes { span.key { i class={ "n" (node % COLOURS) } {} "node " (node) } } }
            (leaders(&figures.elections, series, &windows))
        }
    })
}

fn named_by_variant(window: &Window) -> Window {
    let Value::Map(fields) = &window.value else { return window.clone() };
    let kind = fields.iter().find(|(name, _)| name.as_text() == Some("kind"));
    let name = kind.and_then(|(_, kind)| kind.as_text()).unwrap_or(&window.name);
    Window { name: name.to_owned(), ..window.clone() }
}

/// Plots the shares of the requests that succeeded and failed. Their number would also fall between
/// two faults, and whenever the harness is late.
fn requests(figures: &Figures, series: &Series, windows: &[Window]) -> io::Result<Html> {
    let succeeded = figures.per_second.iter().map(|(second, (ok, failed))| {
        (*second as f64 + 0.5, 100.0 * f64::from(*ok) / f64::from(ok + failed))
    });
    let percent = |share| format!("{share:.0} %");
    plots::plot(series, windows, 0.0..105.0, percent, |chart| {
        let failed = succeeded.clone().map(|(at, share)| (at, 100.0 - share));
        chart.draw_series(LineSeries::new(succeeded, OK.color.stroke_width(2)))?;
        chart.draw_series(LineSeries::new(failed, FAIL.color.stroke_width(2)))?;
        Ok(String::new())
    })
}

/// Draws one row for each group, with a bar for each term in the colour of its leader.
fn leaders(elections: &[Election], series: &Series, windows: &[Window]) -> Html {
    let mut groups: BTreeMap<u64, Vec<&Election>> = BTreeMap::new();
    elections.iter().for_each(|it| groups.entry(it.group).or_default().push(it));
    let rows: Vec<_> = (1..).map(|row| row * ROW).zip(groups.iter().take(GROUPS_MAX)).collect();
    let bottom = rows.last().map_or(0, |(y, _)| *y) + ROW;
    html! {
        svg.plot viewBox={ "0 0 " (WIDTH) " " (bottom) } role="img" {
            (plots::shades(series, windows, &(0..0, ROW..bottom)))
            @for (y, (group, terms)) in rows {
                text.fault-row x=(LEFT - 8) y=(y + 13) {
                    @if *group == 0 { "system group" } @else { "group " (group) }
                }
                @for (number, term) in terms.iter().enumerate() {
                    @let from = across(term.at, series.end);
                    @let to = across(terms.get(number + 1).map_or(series.end, |next| next.at), series.end);
                    rect class={ "leader n" (term.node % COLOURS) } x=(tenths(from)) y=(y + 4) width=(tenths(to - from)) height="10" {
                        title { "node " (term.node) " leads in term " (term.term) " from " (format::moment(term.at)) }
                    }
                }
            }
        }
        @if groups.len() > GROUPS_MAX { p.small.soft { (groups.len() - GROUPS_MAX) " more groups are in results.json." } }
    }
}
