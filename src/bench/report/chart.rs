//! Draws line charts as SVG.
//!
//! Promises: each line has a role of the style sheet, so that a mode has one colour on the whole
//! page, in light and dark mode; each point has a tooltip with its value; a line with one point is
//! visible. The same lines give the same bytes.
//!
//! Relies on: plotters for scales, axes and their numbers. It draws with fixed colours, each of
//! which stands for a role; the style sheet of the page gives the role its colour. The lines
//! themselves are written here, over the axes, since plotters has no roles.

use maud::{Html, html};
use plotters::coord::ranged1d::{AsRangedCoord, ValueFormatter};
use plotters::prelude::*;

use super::PageError;

const AXIS: RGBColor = RGBColor(1, 0, 1);
const GRID: RGBColor = RGBColor(1, 0, 2);
const TEXT: RGBColor = RGBColor(1, 0, 3);

/// The line height of axis labels, which gives letters of the size of the page's text.
const LABEL_HEIGHT: i32 = 18;

const LEFT: u32 = 76;
const BOTTOM: u32 = 30;
const TOP: u32 = 10;
const RIGHT: u32 = 32;
/// Lines with more points than this have no marks.
const MARKED_MAX: usize = 24;

/// One line.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Line {
    /// The text in the legend.
    pub(super) name: String,
    /// The CSS class that determines the colour.
    pub(super) colour: String,
    /// Whether it is predicted, not measured.
    pub(super) dashed: bool,
    /// Its points, in the order of x.
    pub(super) points: Vec<(f64, f64)>,
}

/// One axis.
#[derive(Clone, Copy, Debug)]
pub(super) struct Axis {
    /// Whether the scale is logarithmic.
    pub(super) log: bool,
    /// Formats the numbers of the axis.
    pub(super) format: fn(f64) -> String,
    /// The minimum end of the axis; ignored for a logarithmic one.
    pub(super) least: f64,
}

/// A chart.
#[derive(Debug)]
pub(super) struct Chart<'a> {
    pub(super) lines: &'a [Line],
    pub(super) x: Axis,
    pub(super) y: Axis,
    /// The shaded range on the x axis.
    pub(super) shade: Option<(f64, f64)>,
    /// Width and height in SVG units; the page scales them.
    pub(super) size: (u32, u32),
}

impl Chart<'_> {
    /// Draws the chart.
    ///
    /// # Errors
    ///
    /// When plotters could not draw.
    pub(super) fn draw(&self) -> Result<Html, PageError> {
        let (x, y) = (self.range(|point| point.0, self.x), self.range(|point| point.1, self.y));
        let mut svg = String::new();
        let drawn = match (self.x.log, self.y.log) {
            (false, false) => self.paint(&mut svg, x.0..x.1, y.0..y.1),
            (false, true) => self.paint(&mut svg, x.0..x.1, (y.0..y.1).log_scale()),
            (true, false) => self.paint(&mut svg, (x.0..x.1).log_scale(), y.0..y.1),
            (true, true) => self.paint(&mut svg, (x.0..x.1).log_scale(), (y.0..y.1).log_scale()),
        };
        let overlay = drawn.map_err(|error| PageError::Plot(error.to_string()))?;
        let inner = svg.split_once('>').map_or("", |(_, rest)| rest);
        let inner = inner.rsplit_once("</svg>").map_or(inner, |(body, _)| body);
        let (width, height) = self.size;
        Ok(html! {
            svg.plot viewBox={ "0 0 " (width) " " (height) } role="img" {
                (Html::from_already_escaped(inner.to_owned())) (overlay)
            }
        })
    }

    /// Returns the range of an axis.
    fn range(&self, of: fn(&(f64, f64)) -> f64, axis: Axis) -> (f64, f64) {
        let values = || self.lines.iter().flat_map(|line| &line.points).map(of);
        let max = values().fold(f64::MIN, f64::max);
        if !axis.log {
            return (0.0, max.max(0.0).max(axis.least));
        }
        let least = values().filter(|value| *value > 0.0).fold(f64::MAX, f64::min);
        let least = if least < f64::MAX { least } else { 1.0 };
        // Whole powers of ten, at least one, so that the axis has a number at each end.
        let from = 10_f64.powf((least * 1.000_001).log10().floor());
        let to = 10_f64.powf((max.max(least) * 0.999_999).log10().ceil());
        (from, to.max(from * 10.0))
    }

    fn paint<X, Y, A, B>(
        &self,
        svg: &mut String,
        x: A,
        y: B,
    ) -> Result<Html, DrawingAreaErrorKind<std::io::Error>>
    where
        A: AsRangedCoord<CoordDescType = X, Value = f64>,
        B: AsRangedCoord<CoordDescType = Y, Value = f64>,
        X: Ranged<ValueType = f64> + ValueFormatter<f64>,
        Y: Ranged<ValueType = f64> + ValueFormatter<f64>,
    {
        let root = SVGBackend::with_string(svg, self.size).into_drawing_area();
        let mut chart = ChartBuilder::on(&root)
            .margin_top(TOP)
            .margin_right(RIGHT)
            .x_label_area_size(BOTTOM)
            .y_label_area_size(LEFT)
            .build_cartesian_2d(x, y)?;
        let text = ("sans-serif", LABEL_HEIGHT).into_font().color(&TEXT);
        chart
            .configure_mesh()
            .disable_x_mesh()
            .bold_line_style(GRID)
            .max_light_lines(1)
            .light_line_style(TRANSPARENT)
            .axis_style(AXIS)
            .label_style(text)
            .x_labels(if self.size.0 > 700 { 10 } else { 6 })
            .y_labels(6)
            .x_label_formatter(&|at| (self.x.format)(*at))
            .y_label_formatter(&|at| (self.y.format)(*at))
            .draw()?;
        let area = chart.plotting_area().get_pixel_range();
        // A zero has no place on a logarithmic scale and is drawn at its edge.
        let at = |(x, y): (f64, f64)| {
            let x = if self.x.log { x.max(f64::MIN_POSITIVE) } else { x };
            let y = if self.y.log { y.max(f64::MIN_POSITIVE) } else { y };
            let (x, y) = chart.backend_coord(&(x, y));
            (x.clamp(area.0.start, area.0.end), y.clamp(area.1.start, area.1.end))
        };
        let shade = self.shade.map(|(from, to)| (at((from, 0.0)).0, at((to, 0.0)).0));
        let overlay = html! {
            @if let Some((from, to)) = shade {
                rect.shade x=(from) y=(area.1.start) width=(to - from) height=(area.1.end - area.1.start) {}
            }
            @for line in self.lines { (self.line(line, &at)) }
        };
        drop(chart);
        root.present()?;
        drop(root);
        Ok(overlay)
    }

    fn line(&self, line: &Line, at: &dyn Fn((f64, f64)) -> (i32, i32)) -> Html {
        let points: Vec<_> = line.points.iter().map(|point| (at(*point), point)).collect();
        let path: Vec<_> = points.iter().map(|((x, y), _)| format!("{x},{y}")).collect();
        let dashed = if line.dashed { " dashed" } else { "" };
        html! {
            g class={ (line.colour) (dashed) } {
                polyline points=(path.join(" ")) {}
                @if points.len() <= MARKED_MAX {
                    @for ((x, y), (of, value)) in &points {
                        circle cx=(x) cy=(y) r="3.5" {
                            title { (line.name) ": " ((self.y.format)(*value)) " at " ((self.x.format)(*of)) }
                        }
                    }
                }
            }
        }
    }
}

/// Returns the legend, with each name once.
pub(super) fn legend<'a>(lines: impl IntoIterator<Item = &'a Line>) -> Html {
    let mut entries: Vec<(&str, &str, bool)> = Vec::new();
    for line in lines {
        let entry = (line.name.as_str(), line.colour.as_str(), line.dashed);
        if !entries.contains(&entry) {
            entries.push(entry);
        }
    }
    html! {
        p.legend {
            @for (name, colour, dashed) in entries {
                span.key { i class={ (colour) @if dashed { " dashed" } } {} (name) }
            }
        }
    }
}
