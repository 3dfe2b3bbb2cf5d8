//! Plots latencies and rates over time, as SVG.
//!
//! Promises: all plots of a page have the same time axis, to the pixel; the size of a plot is
//! limited by its pixels, not by the number of operations: points in one cell are drawn once,
//! darker the more there are. The same history gives the same bytes. Windows in which a fault was
//! in force are shaded and labelled.
//!
//! Relies on: plotters for scales, axes and lines. It draws with fixed colours, each of which
//! stands for a role; the style sheet of the page gives the role its colour in light and dark mode.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use maud::{Html, html};
use plotters::coord::ranged1d::ValueFormatter;
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::*;

use super::format;
use crate::history::faults::Window;
use crate::history::{History, Kind};
use crate::quantiles::Quantiles;

/// The width of every plot, in SVG units; the page scales it.
pub(super) const WIDTH: u32 = 1000;
const HEIGHT: u32 = 240;
/// The margin left of the plots: wide enough for the names of the faults in their rows.
pub(super) const LEFT: u32 = 112;
/// The margin right of the plots: half of the last number of the axis.
pub(super) const RIGHT: u32 = 18;
const TOP: u32 = 18;
const BOTTOM: u32 = 26;
/// Points of a scatter plot in a square with this many pixels are drawn as one.
const CELL: i32 = 3;
/// The maximum number of points of a line.
const BUCKETS_MAX: u64 = 160;

const AXIS: RGBColor = RGBColor(1, 0, 1);
const GRID: RGBColor = RGBColor(1, 0, 2);
const TEXT: RGBColor = RGBColor(1, 0, 3);

/// The style of a line or of a set of points.
#[derive(Clone, Copy, Debug)]
pub(super) struct PlotStyle {
    /// The text in the legend.
    pub(super) name: &'static str,
    /// The CSS class that determines the colour.
    pub(super) class: &'static str,
    pub(super) color: RGBColor,
}

pub(super) const OK: PlotStyle = PlotStyle { name: "ok", class: "ok", color: RGBColor(2, 0, 1) };
pub(super) const FAIL: PlotStyle =
    PlotStyle { name: "fail", class: "fail", color: RGBColor(2, 0, 2) };
const INFO: PlotStyle = PlotStyle { name: "info", class: "info", color: RGBColor(2, 0, 3) };
/// The outcomes of operations, in the order in which they are drawn.
pub(super) const OUTCOMES: [PlotStyle; 3] = [OK, FAIL, INFO];

/// The lines of the latency plot.
pub(super) const QUANTILES: [PlotStyle; 4] = [
    PlotStyle { name: "median", class: "q50", color: RGBColor(3, 0, 1) },
    PlotStyle { name: "p95", class: "q95", color: RGBColor(3, 0, 2) },
    PlotStyle { name: "p99", class: "q99", color: RGBColor(3, 0, 3) },
    PlotStyle { name: "longest", class: "q100", color: RGBColor(3, 0, 4) },
];

type PlotError = DrawingAreaErrorKind<io::Error>;

/// The data of the plots, extracted from the history once.
#[derive(Debug)]
pub(super) struct Series {
    /// When each operation completed, how long it took and how it ended.
    points: Vec<(u64, u64, Kind)>,
    /// The end of the time axis.
    pub(super) end: u64,
    bucket: u64,
}

impl Series {
    /// Extracts the data from a history.
    pub(super) fn of(history: &History) -> Self {
        let mut points: Vec<(u64, u64, Kind)> = history
            .operations()
            .iter()
            .filter_map(|operation| {
                let complete = operation.complete?;
                let took = complete.time.saturating_sub(operation.invoke.time);
                Some((complete.time, took, complete.kind))
            })
            .collect();
        points.sort_unstable();
        let end = history.events.iter().map(|event| event.time).max().unwrap_or(0).max(1_000_000);
        Self { points, end, bucket: bucket(end) }
    }

    /// Returns whether there is nothing to plot: no operation completed, or the history has no
    /// times.
    pub(super) fn is_empty(&self) -> bool {
        self.points.iter().all(|(time, _, _)| *time == 0)
    }

    /// Returns the number of buckets without the last one: it is incomplete, and would draw a drop.
    fn whole_buckets(&self) -> u64 {
        (self.end / self.bucket).max(1)
    }

    /// Returns the duration of a bucket, which is one point of a line.
    pub(super) fn bucket(&self) -> u64 {
        self.bucket
    }
}

/// Returns a round duration of which the whole time has few enough.
fn bucket(end: u64) -> u64 {
    let mut size = 1_000;
    for factor in [2, 5, 10].into_iter().cycle() {
        if end / size < BUCKETS_MAX {
            break;
        }
        size = match factor {
            2 => size * 2,
            5 => size / 2 * 5,
            _ => size * 2,
        };
    }
    size
}

fn seconds(nanos: u64) -> f64 {
    nanos as f64 / 1e9
}

/// Plots every operation as a point: when it completed and how long it took, coloured by its
/// outcome.
///
/// # Errors
///
/// When plotters could not draw.
pub(super) fn points(series: &Series, windows: &[Window]) -> io::Result<Html> {
    let scale = latency_scale(series.points.iter().map(|(_, took, _)| *took));
    plot(series, windows, scale.log_scale(), format::milliseconds, |chart| {
        let mut cells: BTreeMap<(usize, i32, i32), u32> = BTreeMap::new();
        for (time, took, kind) in &series.points {
            let pixel = chart.backend_coord(&(seconds(*time), *took as f64 / 1e6));
            let ink = OUTCOMES.iter().position(|ink| ink.name == name(*kind)).unwrap_or(0);
            *cells.entry((ink, pixel.0 / CELL, pixel.1 / CELL)).or_default() += 1;
        }
        Ok(dots(&cells))
    })
}

fn name(kind: Kind) -> &'static str {
    match kind {
        Kind::Ok => "ok",
        Kind::Fail => "fail",
        Kind::Info | Kind::Invoke => "info",
    }
}

/// Returns one path for each outcome and density: a dot is a line without length with round ends.
fn dots(cells: &BTreeMap<(usize, i32, i32), u32>) -> String {
    // Relative to the fullest cell, so that a long run is not one dark block.
    let fullest = cells.values().max().copied().unwrap_or(1);
    let mut paths: BTreeMap<(usize, u8), String> = BTreeMap::new();
    for ((ink, x, y), count) in cells {
        let density = match count {
            count if count.saturating_mul(4) >= fullest => 3,
            count if count.saturating_mul(30) >= fullest => 2,
            _ => 1,
        };
        let path = paths.entry((*ink, density)).or_default();
        path.push_str(&format!("M{} {}h0", x * CELL + 1, y * CELL + 1));
    }
    let markup = html! {
        @for ((ink, density), path) in &paths {
            path class={ "dot d" (density) " " (OUTCOMES.get(*ink).map_or("", |ink| ink.class)) } d=(path) {}
        }
    };
    markup.into_string()
}

/// Plots quantiles of the latency of successful operations, as lines.
///
/// # Errors
///
/// When plotters could not draw.
pub(super) fn quantiles(series: &Series, windows: &[Window]) -> io::Result<Html> {
    let mut buckets: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
    for (time, took, kind) in &series.points {
        if *kind == Kind::Ok {
            buckets.entry(time / series.bucket).or_default().push(*took);
        }
    }
    let whole = series.whole_buckets();
    let lines: Vec<(u64, [f64; 4])> = buckets
        .into_iter()
        .filter(|(index, _)| *index < whole)
        .filter_map(|(index, took)| {
            let q = Quantiles::of(took)?;
            Some((index, [q.p50_ms, q.p95_ms, q.p99_ms, q.max_ms]))
        })
        .collect();
    let ok = series.points.iter().filter(|point| point.2 == Kind::Ok).map(|point| point.1);
    let scale = latency_scale(ok);
    plot(series, windows, scale.log_scale(), format::milliseconds, |chart| {
        for (index, ink) in QUANTILES.iter().enumerate().rev() {
            let values = lines
                .iter()
                .filter_map(|(bucket, values)| Some((*bucket, values.get(index)?.max(1e-3))));
            for piece in pieces(values, series) {
                chart.draw_series(LineSeries::new(piece, ink.color.stroke_width(2)))?;
            }
        }
        Ok(String::new())
    })
}

/// Plots the operations per second by outcome, as lines.
///
/// # Errors
///
/// When plotters could not draw.
pub(super) fn rates(series: &Series, windows: &[Window]) -> io::Result<Html> {
    let whole = series.whole_buckets();
    let mut counts: BTreeMap<(&str, u64), u64> = BTreeMap::new();
    for (time, _, kind) in &series.points {
        *counts.entry((name(*kind), time / series.bucket)).or_default() += 1;
    }
    let per_second = 1e9 / series.bucket as f64;
    let most = counts.values().max().copied().unwrap_or(1) as f64 * per_second * 1.05;
    plot(series, windows, 0.0..most, thousands, |chart| {
        for ink in OUTCOMES.iter().filter(|ink| counts.keys().any(|(name, _)| *name == ink.name)) {
            let line = (0..whole).map(|index| {
                let count = counts.get(&(ink.name, index)).copied().unwrap_or(0);
                (middle(index, series), count as f64 * per_second)
            });
            chart.draw_series(LineSeries::new(line, ink.color.stroke_width(2)))?;
        }
        Ok(String::new())
    })
}

fn middle(index: u64, series: &Series) -> f64 {
    seconds((index * series.bucket + series.bucket / 2).min(series.end))
}

/// Splits a line where values are missing.
fn pieces(values: impl Iterator<Item = (u64, f64)>, series: &Series) -> Vec<Vec<(f64, f64)>> {
    let mut pieces: Vec<Vec<(f64, f64)>> = Vec::new();
    let mut before = None;
    for (index, value) in values {
        let point = (middle(index, series), value);
        match pieces.last_mut() {
            Some(piece) if before == index.checked_sub(1) => piece.push(point),
            _ => pieces.push(vec![point]),
        }
        before = Some(index);
    }
    // A single point would be an invisible line without length.
    let width = seconds(series.bucket) / 2.0;
    for piece in &mut pieces {
        if let [(x, y)] = piece.as_slice() {
            *piece = vec![(x - width, *y), (x + width, *y)];
        }
    }
    pieces
}

/// Returns the range of the latency axis in milliseconds: it contains all values, and at least one
/// power of ten, so that the axis has a number.
fn latency_scale(took: impl Iterator<Item = u64> + Clone) -> Range<f64> {
    let shortest = took.clone().min().unwrap_or(1_000_000).max(1_000) as f64 / 1e6;
    let longest = took.max().unwrap_or(10_000_000) as f64 / 1e6;
    shortest * 0.7..longest.max(shortest * 10.0) * 1.4
}

fn thousands(rate: f64) -> String {
    if rate >= 10_000.0 { format!("{:.0}k", rate / 1e3) } else { format!("{rate:.0}") }
}

type Chart<'a, 'b, Y> = ChartContext<'a, SVGBackend<'b>, Cartesian2d<RangedCoordf64, Y>>;

/// Draws axes, shades, and the result of `draw`, which is under the names of the shades.
pub(super) fn plot<R, Y, D>(
    series: &Series,
    windows: &[Window],
    scale: R,
    number: fn(f64) -> String,
    draw: D,
) -> io::Result<Html>
where
    R: plotters::coord::ranged1d::AsRangedCoord<CoordDescType = Y, Value = f64>,
    Y: Ranged<ValueType = f64> + ValueFormatter<f64>,
    D: FnOnce(&mut Chart<'_, '_, Y>) -> Result<String, PlotError>,
{
    let mut svg = String::new();
    let over = paint(&mut svg, series, windows, scale, number, draw).map_err(io::Error::other)?;
    let inner = svg.split_once('>').map_or("", |(_, rest)| rest);
    let inner = inner.rsplit_once("</svg>").map_or(inner, |(body, _)| body);
    Ok(html! {
        svg.plot viewBox={ "0 0 " (WIDTH) " " (HEIGHT) } role="img" {
            (Html::from_already_escaped(inner.to_owned())) (Html::from_already_escaped(over.to_owned()))
        }
    })
}

fn paint<R, Y, D>(
    svg: &mut String,
    series: &Series,
    windows: &[Window],
    scale: R,
    number: fn(f64) -> String,
    draw: D,
) -> Result<String, PlotError>
where
    R: plotters::coord::ranged1d::AsRangedCoord<CoordDescType = Y, Value = f64>,
    Y: Ranged<ValueType = f64> + ValueFormatter<f64>,
    D: FnOnce(&mut Chart<'_, '_, Y>) -> Result<String, PlotError>,
{
    let root = SVGBackend::with_string(svg, (WIDTH, HEIGHT)).into_drawing_area();
    let mut chart = ChartBuilder::on(&root)
        .margin_top(TOP)
        .margin_right(RIGHT)
        .x_label_area_size(BOTTOM)
        .y_label_area_size(LEFT)
        .build_cartesian_2d(0.0..seconds(series.end), scale)?;
    let area = chart.plotting_area().get_pixel_range();
    let text = ("sans-serif", 14).into_font().color(&TEXT);
    chart
        .configure_mesh()
        .disable_x_mesh()
        .bold_line_style(GRID)
        .max_light_lines(1)
        .light_line_style(TRANSPARENT)
        .axis_style(AXIS)
        .label_style(text)
        .x_labels(10)
        .y_labels(6)
        .x_label_formatter(&|at| format!("{at} s"))
        .y_label_formatter(&|at| number(*at))
        .draw()?;
    let under = draw(&mut chart)?;
    drop(chart);
    root.present()?;
    drop(root);
    Ok(under + &shades(series, windows, &area).into_string())
}

/// Returns the position of a time on the shared axis.
pub(super) fn across(nanos: u64, end: u64) -> f64 {
    let width = f64::from(WIDTH - LEFT - RIGHT);
    f64::from(LEFT) + width * (nanos as f64 / end.max(1) as f64).min(1.0)
}

/// Draws the windows in which faults were in force, with their names if there is space.
pub(super) fn shades(series: &Series, windows: &[Window], area: &(Range<i32>, Range<i32>)) -> Html {
    let height = area.1.end - area.1.start;
    let names = bands(series, windows);
    html! {
        @for window in windows.iter().filter(|window| window.has_effect()) {
            @let from = across(window.begin, series.end);
            @let width = (across(window.end, series.end) - from).max(1.0);
            rect.shade x=(tenths(from)) y=(area.1.start) width=(tenths(width)) height=(height) {
                title {
                    (window.name) " from " (format::moment(window.begin))
                    @if window.lasts() { " to " (format::moment(window.end)) }
                    " " (format::value(&window.value))
                }
            }
        }
        @for (from, name) in names {
            text.band x=(tenths(from)) y=(area.1.start - 5) { (name) }
        }
    }
}

/// Formats pixels with one decimal.
pub(super) fn tenths(pixels: f64) -> String {
    let text = format!("{pixels:.1}");
    text.strip_suffix(".0").map_or(text.clone(), str::to_owned)
}

/// Returns the joined names of overlapping windows, without those that would overlap the previous
/// text.
fn bands(series: &Series, windows: &[Window]) -> Vec<(f64, String)> {
    const CHAR: f64 = 6.2;
    let mut bands: Vec<(u64, u64, Vec<&str>)> = Vec::new();
    for window in windows.iter().filter(|window| window.has_effect()) {
        match bands.last_mut() {
            Some((_, end, names)) if window.begin <= *end => {
                *end = window.end.max(*end);
                if !names.contains(&window.name.as_str()) {
                    names.push(&window.name);
                }
            }
            _ => bands.push((window.begin, window.end, vec![&window.name])),
        }
    }
    let offsets: Vec<f64> = bands.iter().map(|band| across(band.0, series.end)).collect();
    let mut free = 0.0;
    let mut labels = Vec::new();
    for (index, (_, _, names)) in bands.iter().enumerate() {
        let from = offsets.get(index).copied().unwrap_or(0.0);
        let until = offsets.get(index + 1).copied().unwrap_or(f64::from(WIDTH));
        let whole = names.join(" + ");
        let chars_max = ((until - from) / CHAR).floor();
        let fits = |text: &str| text.chars().count() as f64 <= chars_max;
        let count = format!("{} faults", names.len());
        let label = [whole, count].into_iter().find(|text| fits(text));
        if let Some(label) = label.filter(|_| from >= free) {
            free = from + CHAR * label.chars().count() as f64;
            labels.push((from, label));
        }
    }
    labels
}

/// Draws one row for each kind of fault, on the time axis of the plots.
pub(super) fn fault_rows(series: &Series, windows: &[Window]) -> Html {
    const ROW: usize = 18;
    let mut rows: Vec<(&str, Vec<&Window>)> = Vec::new();
    for window in windows {
        match rows.iter_mut().find(|(name, _)| *name == window.name) {
            Some((_, windows)) => windows.push(window),
            None => rows.push((&window.name, vec![window])),
        }
    }
    let height = rows.len() * ROW + 4;
    html! {
        svg.plot.fault-rows viewBox={ "0 0 " (WIDTH) " " (height) } role="img" {
            @for (row, (name, windows)) in rows.iter().enumerate() {
                @let y = row * ROW + 2;
                text.fault-row x=(LEFT - 8) y=(y + 12) { (format::shortened(name, 17)) }
                line.fault-row x1=(LEFT) x2=(WIDTH - RIGHT) y1=(y + ROW / 2) y2=(y + ROW / 2) {}
                @for window in windows {
                    (fault_bar(series, window, y))
                }
            }
        }
    }
}

fn fault_bar(series: &Series, window: &Window, y: usize) -> Html {
    let from = across(window.begin, series.end);
    let width = across(window.end, series.end) - from;
    let class = if window.has_effect() { "installed" } else { "skipped" };
    html! {
        @if window.lasts() {
            rect class=(class) x=(tenths(from)) y=(y + 3) width=(tenths(width.max(2.0))) height="12" rx="2" {
                title { (bar_title(window)) }
            }
        } @else {
            circle class=(class) cx=(tenths(from)) cy=(y + 9) r="4.5" { title { (bar_title(window)) } }
        }
    }
}

fn bar_title(window: &Window) -> String {
    let mut text = format!("{} at {}", window.name, format::moment(window.begin));
    if window.lasts() {
        text.push_str(&format!(" for {}", format::duration(window.end - window.begin)));
    }
    text.push_str(&format!("\n{}", format::value(&window.value)));
    if !window.has_effect() {
        let why = window.why.as_deref().unwrap_or("no reason given");
        text.push_str(&format!("\nnot in force: {}", format::shortened(why, 120)));
    }
    text
}

#[cfg(test)]
mod tests;
