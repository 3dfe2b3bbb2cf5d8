//! Draws the smallest history around an anomaly.
//!
//! Why it exists: an anomaly depends on which operations overlap, which a list of events does not
//! show.
//!
//! Promises: there is one row for each process, and one bar for each operation from its invocation
//! to its completion; the order of all ends of bars is that of the history. Distances are stretched
//! so that every label fits, and long pauses are shortened, which the page mentions. It also shows
//! a limited number of other operations on the same keys, those that overlap the anomaly first.

use std::collections::{BTreeMap, BTreeSet};

use maud::{Html, html};

use super::format;
use super::plots::tenths;
use crate::checker::verdict::Anomaly;
use crate::history::faults::Window;
use crate::history::{Kind, Operation, Process, Value};

/// The maximum number of operations of the anomaly that are drawn.
pub(super) const NEAR_MAX: usize = 40;
/// The maximum number of other operations that are drawn.
pub(super) const FAR_MAX: usize = 24;
/// The maximum number of other operations that ended before the anomaly or began after it.
const BESIDE_MAX: usize = 8;

const ROW: f64 = 30.0;
const BAR: f64 = 20.0;
const HEAD: f64 = 26.0;
const FOOT: f64 = 10.0;
const CHAR: f64 = 6.7;
const LABEL_CHARS_MAX: usize = 36;
/// The minimum distance between two ends of bars.
const STEP: f64 = 9.0;
/// The maximum distance that a pause adds.
const STRETCH: f64 = 60.0;
/// A pause that is longer than the usual one by this factor is shortened, with its duration as a
/// label.
const CUT_FACTOR: u64 = 30;
const CUT: f64 = 84.0;

/// The content of the picture.
#[derive(Debug)]
pub(super) struct TimelineView<'a> {
    /// The operations of the anomaly, in the order of their invocations.
    pub(super) near: Vec<Operation<'a>>,
    /// The number of them that are not drawn.
    pub(super) near_left_out: usize,
    /// Operations around it.
    pub(super) far: Vec<Operation<'a>>,
    /// The number of these that are not drawn.
    pub(super) far_left_out: usize,
    /// The keys of the anomaly; empty when operations have none.
    pub(super) keys: BTreeSet<&'a Value>,
    /// Faults that were in force meanwhile.
    pub(super) windows: Vec<&'a Window>,
}

impl<'a> TimelineView<'a> {
    /// Returns the content for an anomaly; `None` when none of its events belongs to an operation.
    pub(super) fn of(
        anomaly: &Anomaly,
        operations: &[Operation<'a>],
        windows: &'a [Window],
    ) -> Option<Self> {
        let wanted: BTreeSet<u64> = anomaly.events.iter().copied().collect();
        let belongs = |operation: &Operation<'_>| {
            wanted.contains(&operation.invoke.index)
                || operation.complete.is_some_and(|event| wanted.contains(&event.index))
        };
        let mut near: Vec<Operation<'a>> =
            operations.iter().copied().filter(|operation| belongs(operation)).collect();
        let near_left_out = near.len().saturating_sub(NEAR_MAX);
        near.truncate(NEAR_MAX);
        let from = near.iter().map(|operation| operation.invoke.index).min()?;
        let to = near.iter().map(last_index).max()?;
        let keys: BTreeSet<&Value> = near.iter().flat_map(format::keys).collect();
        let mut far: Vec<(u64, Operation<'a>)> = operations
            .iter()
            .filter(|operation| !belongs(operation) && tells_something(operation))
            .filter(|operation| {
                keys.is_empty() || format::keys(operation).iter().any(|key| keys.contains(key))
            })
            .map(|operation| (distance(operation, from, to), *operation))
            .collect();
        far.sort_by_key(|(distance, operation)| (*distance, operation.invoke.index));
        let overlapping = far.partition_point(|(distance, _)| *distance == 0);
        let far_left_out = overlapping.saturating_sub(FAR_MAX);
        far.truncate(FAR_MAX.min(overlapping + BESIDE_MAX));
        let mut far: Vec<Operation<'a>> = far.into_iter().map(|(_, operation)| operation).collect();
        far.sort_by_key(|operation| operation.invoke.index);
        let begin = near.iter().map(|operation| operation.invoke.time).min()?;
        let end = near.iter().filter_map(|operation| operation.complete).map(|e| e.time).max();
        let end = end.unwrap_or(begin);
        let windows = windows
            .iter()
            .filter(|window| window.has_effect() && window.begin <= end && window.end >= begin)
            .collect();
        Some(Self { near, near_left_out, far, far_left_out, keys, windows })
    }

    fn all(&self) -> impl Iterator<Item = (&Operation<'a>, bool)> {
        let near = self.near.iter().map(|operation| (operation, true));
        near.chain(self.far.iter().map(|operation| (operation, false)))
    }
}

fn last_index(operation: &Operation<'_>) -> u64 {
    operation.complete.unwrap_or(operation.invoke).index
}

/// Returns whether an operation has read or changed anything: an unanswered read has not.
fn tells_something(operation: &Operation<'_>) -> bool {
    operation.kind() == Kind::Ok || !format::only_reads(operation)
}

/// Returns until when an operation may matter: one with an unknown outcome may take effect at any
/// later time.
fn reach(operation: &Operation<'_>) -> u64 {
    if operation.kind() == Kind::Info { u64::MAX } else { last_index(operation) }
}

/// Returns the number of events between this operation and the anomaly; 0 when they overlap.
fn distance(operation: &Operation<'_>, from: u64, to: u64) -> u64 {
    let before = from.saturating_sub(reach(operation));
    before.max(operation.invoke.index.saturating_sub(to))
}

/// The horizontal position of each event, and the shortened pauses.
struct Axis {
    offsets: BTreeMap<u64, f64>,
    /// Index, time and position of each event, in order.
    ends: Vec<(u64, u64, f64)>,
    cuts: Vec<(f64, u64)>,
    width: f64,
}

impl Axis {
    fn of(view: &TimelineView<'_>) -> Self {
        let mut times: BTreeMap<u64, u64> = BTreeMap::new();
        let mut opens: BTreeMap<u64, (u64, f64)> = BTreeMap::new();
        let mut rights: Vec<(u64, f64)> = Vec::new();
        for (operation, _) in view.all() {
            let need = width_of(&text_of(operation, view));
            times.insert(operation.invoke.index, operation.invoke.time);
            rights.push((operation.invoke.index, need));
            if let Some(complete) = operation.complete {
                times.insert(complete.index, complete.time);
                opens.insert(complete.index, (operation.invoke.index, need));
            }
        }
        let usual = usual_wait(&times);
        let mut axis =
            Self { offsets: BTreeMap::new(), ends: Vec::new(), cuts: Vec::new(), width: 0.0 };
        let mut before: Option<(u64, f64)> = None;
        for (index, time) in times {
            let mut x = 12.0;
            if let Some((previous, at)) = before {
                let wait = time.saturating_sub(previous);
                if wait > usual.saturating_mul(CUT_FACTOR) {
                    axis.cuts.push((at + CUT / 2.0, wait));
                    x = at + CUT;
                } else {
                    let ratio = wait as f64 / usual as f64;
                    x = at + STEP + (ratio.ln_1p() * 14.0).min(STRETCH);
                }
            }
            // A bar is at least as long as its label.
            if let Some((invoke, need)) = opens.get(&index)
                && let Some(from) = axis.offsets.get(invoke)
            {
                x = x.max(from + need);
            }
            axis.offsets.insert(index, x);
            axis.ends.push((index, time, x));
            before = Some((time, x));
        }
        let right = before.map_or(0.0, |(_, x)| x);
        let open = rights.iter().filter_map(|(index, need)| Some(axis.offsets.get(index)? + need));
        axis.width = open.fold(right, f64::max) + 40.0;
        axis
    }

    fn x_of(&self, index: u64) -> f64 {
        self.offsets.get(&index).copied().unwrap_or(0.0)
    }

    /// Returns the position of a time between the events.
    fn at(&self, time: u64) -> f64 {
        let after = self.ends.partition_point(|(_, t, _)| *t < time);
        let left = after.checked_sub(1).and_then(|before| self.ends.get(before));
        match (left, self.ends.get(after)) {
            (Some((_, t0, x0)), Some((_, t1, x1))) => {
                x0 + (x1 - x0) * (time - t0) as f64 / (t1 - t0).max(1) as f64
            }
            (None, _) => 0.0,
            (Some(_), None) => self.width,
        }
    }
}

fn usual_wait(times: &BTreeMap<u64, u64>) -> u64 {
    let times: Vec<u64> = times.values().copied().collect();
    let mut waits: Vec<u64> = times
        .windows(2)
        .map(|pair| pair.iter().copied().fold(0, |a, b| b.saturating_sub(a)))
        .collect();
    waits.sort_unstable();
    waits.get(waits.len() / 2).copied().unwrap_or(1).max(1_000_000)
}

fn text_of(operation: &Operation<'_>, view: &TimelineView<'_>) -> String {
    let label = format::label(operation);
    let text = match operation.kind() {
        Kind::Ok => label,
        Kind::Fail => format!("{label} ✗"),
        Kind::Info | Kind::Invoke => format!("{label} ?"),
    };
    // A single key is named above the picture; on every bar it would leave no space for the values.
    let one = view.keys.iter().next().filter(|_| view.keys.len() == 1);
    let f = &operation.invoke.f;
    let short = one
        .map(|key| format!("{f} {}", format::value(key)))
        .and_then(|start| text.strip_prefix(&start).map(|rest| format!("{f}{rest}")));
    format::shortened(&short.unwrap_or(text), LABEL_CHARS_MAX)
}

fn width_of(text: &str) -> f64 {
    text.chars().count() as f64 * CHAR + 14.0
}

/// Draws the picture: the names of the processes stay, the rest scrolls.
pub(super) fn picture(view: &TimelineView<'_>) -> Html {
    let axis = Axis::of(view);
    // Processes of the anomaly first, in the order of their operations.
    let mut rows: BTreeMap<Process, usize> = BTreeMap::new();
    for (operation, _) in view.all() {
        let next = rows.len();
        rows.entry(operation.invoke.process).or_insert(next);
    }
    let head = if view.windows.is_empty() { HEAD } else { HEAD + 18.0 };
    let top = |row: usize| head + row as f64 * ROW;
    let height = top(rows.len()) + FOOT;
    let longest = rows.keys().map(|process| name(*process).chars().count()).max().unwrap_or(0);
    html! {
        div.timeline {
            svg width=(tenths(longest as f64 * CHAR + 20.0)) height=(tenths(height)) {
                @for (process, row) in &rows {
                    text x="10" y=(tenths(top(*row) + 19.0)) { (name(*process)) }
                }
            }
            div {
                svg width=(tenths(axis.width)) height=(tenths(height)) role="img" {
                    (shades(view, &axis, height))
                    @for row in rows.values() {
                        @let y = tenths(top(*row) + ROW / 2.0);
                        line.row x1="0" x2=(tenths(axis.width)) y1=(y) y2=(y) {}
                    }
                    (ticks(view, &axis, height))
                    @for (operation, near) in view.all() {
                        (bar(operation, near, view, &axis, top(rows.get(&operation.invoke.process).copied().unwrap_or(0))))
                    }
                }
            }
        }
    }
}

/// Returns the name of a process for rows and tables.
pub(super) fn name(process: Process) -> String {
    match process {
        Process::Client(number) => format!("process {number}"),
        Process::Nemesis => "nemesis".to_owned(),
    }
}

fn bar(
    operation: &Operation<'_>,
    near: bool,
    view: &TimelineView<'_>,
    axis: &Axis,
    top: f64,
) -> Html {
    let from = axis.x_of(operation.invoke.index);
    let text = text_of(operation, view);
    let open = operation.kind() == Kind::Info;
    // An operation with an unknown outcome has no end: its bar is as long as its label, and
    // continues as a dashed line.
    let known = operation.complete.map_or(from, |event| axis.x_of(event.index));
    let to = known.max(from + width_of(&text));
    let y = top + (ROW - BAR) / 2.0;
    let class = format!("op {} {}", format::outcome(operation), if near { "near" } else { "far" });
    html! {
        g class=(class) {
            title { (format::details(operation)) }
            @if open {
                line.open x1=(tenths(to)) x2=(tenths(axis.width)) y1=(tenths(y + BAR / 2.0)) y2=(tenths(y + BAR / 2.0)) {}
            }
            rect x=(tenths(from)) y=(tenths(y)) width=(tenths(to - from)) height=(tenths(BAR)) rx="3" {}
            text x=(tenths(from + 7.0)) y=(tenths(y + 14.0)) { (text) }
        }
    }
}

/// Draws the times of the anomaly's invocations and completions, as far as there is space.
fn ticks(view: &TimelineView<'_>, axis: &Axis, height: f64) -> Html {
    let mut marked: BTreeSet<u64> = BTreeSet::new();
    for operation in &view.near {
        marked.insert(operation.invoke.index);
        marked.extend(operation.complete.map(|event| event.index));
    }
    let begin = axis.ends.first().map_or(0, |end| end.1);
    let timed = axis.ends.iter().any(|(_, time, _)| *time != begin);
    let mut free = 0.0;
    let mut labels: Vec<(f64, String)> = Vec::new();
    let first = axis.ends.first().map(|end| end.0);
    let chosen = axis.ends.iter().filter(|end| marked.contains(&end.0) || Some(end.0) == first);
    for (_, time, x) in chosen.filter(|_| timed) {
        let text = match time.saturating_sub(begin) {
            _ if labels.is_empty() => format::moment(*time),
            // Milliseconds still matter after several seconds.
            since @ 1_000_000_000.. => format!("+{}", format::moment(since)),
            since => format!("+{}", format::duration(since)),
        };
        if *x >= free {
            free = x + width_of(&text);
            labels.push((*x, text));
        }
    }
    html! {
        @for (x, text) in labels {
            line.tick x1=(tenths(x)) x2=(tenths(x)) y1="18" y2=(tenths(height)) {}
            text.soft x=(tenths(x)) y="13" { (text) }
        }
        @for (x, wait) in &axis.cuts {
            path.break d={ "M" (tenths(x - 3.0)) " " (tenths(height)) "l4 -10l-4 -10M" (tenths(x + 3.0)) " " (tenths(height)) "l4 -10l-4 -10" } {}
            text.soft x=(tenths(*x)) y=(tenths(height - 24.0)) text-anchor="middle" { (format::duration(*wait)) }
        }
    }
}

fn shades(view: &TimelineView<'_>, axis: &Axis, height: f64) -> Html {
    let mut free = f64::MIN;
    let mut named: Vec<(f64, f64, &Window, Option<String>)> = Vec::new();
    for window in &view.windows {
        let from = axis.at(window.begin);
        let label = format::shortened(&window.name, LABEL_CHARS_MAX);
        let fits = from >= free;
        if fits {
            free = from + width_of(&label);
        }
        named.push((from, axis.at(window.end), window, fits.then_some(label)));
    }
    html! {
        @for (from, to, window, label) in named {
            rect.shade x=(tenths(from)) y=(tenths(HEAD - 6.0)) width=(tenths((to - from).max(2.0))) height=(tenths(height - HEAD + 6.0)) {
                title { (window.name) " " (format::value(&window.value)) }
            }
            @if let Some(label) = label {
                text.soft x=(tenths(from + 4.0)) y=(tenths(HEAD + 7.0)) { (label) }
            }
        }
    }
}

#[cfg(test)]
mod tests;
