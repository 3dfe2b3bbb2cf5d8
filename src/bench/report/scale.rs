//! The page of `bench scale`: the cost of a write at the busiest node, by the number of nodes.

use maud::html;

use super::chart::{Axis, Chart, Line, legend};
use super::format::{axis_rate, count, digits, or_dash};
use super::{PageError, document};
use crate::suites::scale::{CALLERS_PER_NODE, ScaleReport, ScaleRow};

/// Returns the page.
///
/// # Errors
///
/// When a chart could not be drawn.
pub fn scale_page(report: &ScaleReport) -> Result<String, PageError> {
    let lines = |y: fn(&ScaleRow) -> Option<f64>, dashed| -> Vec<Line> {
        let line = |(store, colour): (&str, &str)| {
            let rows = report.rows.iter().filter(|row| row.store == store);
            let points: Vec<_> = rows.filter_map(|row| Some((count(row.nodes), y(row)?))).collect();
            (!points.is_empty()).then(|| Line {
                name: store.into(),
                colour: colour.into(),
                dashed,
                points,
            })
        };
        [("tetrarch", "m-linearizable"), ("etcd", "m-other")].into_iter().filter_map(line).collect()
    };
    let draw = |lines: &[Line], format| {
        let x = Axis { log: false, format: |nodes| format!("{nodes}"), least: 0.0 };
        Chart {
            lines,
            x,
            y: Axis { log: false, format, least: 0.0 },
            shade: None,
            size: (540, 300),
        }
        .draw()
    };
    let measured = lines(|row| row.busiest_us.median, false);
    let cost = draw(&measured, |us| format!("{us:.0} µs"))?;
    let projected = draw(&lines(ScaleRow::projected_per_s, true), axis_rate)?;
    let body = html! {
        h1 { "CPU per write on the busiest node" }
        p.soft {
            "All nodes ran on one machine with " (report.machine.cores) " cores, so their throughput could not grow. \
             The busiest node is what would limit separate machines. Each store had " (CALLERS_PER_NODE) " clients per node: \
             Tetrarch plain HTTP/1.1 clients, etcd gRPC clients."
        }
        div.card {
            (legend(&measured))
            div.pair {
                div { p.small { "Measured: CPU time of the busiest node per PUT" } (cost) }
                div { p.small { "Projection: PUTs that would saturate one core of that node" } (projected) }
            }
            p.small.soft.axis { "x: nodes" }
        }
        div.card { div.wide { table {
            tr { th { "store" } th.n { "nodes" } th.n { "busiest node, µs per PUT" } th.n { "measured PUT/s" } }
            @for row in &report.rows {
                tr {
                    td { (row.store) } td.n { (row.nodes) }
                    td.n { (or_dash(row.busiest_us.median, digits)) } td.n { (or_dash(row.put_per_s.median, digits)) }
                }
            }
        } } }
        p.small.soft { code { (report.command) } " · " (report.build) }
    };
    Ok(document("Tetrarch: the cost of a write by the number of nodes", &body))
}
