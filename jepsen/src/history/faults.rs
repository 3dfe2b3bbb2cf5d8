//! Determines when each fault was in force.
//!
//! Checkers ask which faults an operation met, and the report shades and measures these windows.
//! This harness records `start-X`/`stop-X` with an `effect`; other histories also have
//! `start`/`stop`, `pause`/`resume` or `kill`/`start`, and two events for every nemesis operation,
//! at its beginning and at its end.
//!
//! Promises: every nemesis event that begins a fault is in exactly one window; a window without an
//! end in the history lasts to the end of the history. Faults without effect are included, and
//! marked.

use crate::history::{Event, History, Kind, Value};

/// In nanoseconds, as the times of events.
const MILLISECOND: u64 = 1_000_000;

/// The event during which clients start no operations, so that groups become quiesced.
pub const CLIENT_PAUSE: &str = "silence";

/// Returns whether an event of the nemesis is a fault. It also records the end of all faults, the constant delay of the
/// links, and the pauses of the clients.
pub fn is_fault(name: &str) -> bool {
    !["heal", "link-delay", CLIENT_PAUSE].contains(&name)
}

/// Whether a fault was in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// It was in force, or nothing says otherwise.
    Installed,
    /// It did not apply.
    Skipped,
    /// It failed.
    Failed,
}

/// The time from the beginning of a fault to its end.
#[derive(Clone, Debug, PartialEq)]
pub struct Window {
    /// The name of the fault, without `start-`.
    pub name: String,
    /// The details, as the nemesis recorded them.
    pub value: Value,
    /// When the nemesis began to inject it, in nanoseconds, if the history says so.
    pub attempted: Option<u64>,
    /// When it began, in nanoseconds.
    pub begin: u64,
    /// When it ended; for an instantaneous fault the same as `begin`.
    pub end: u64,
    /// Whether the history contains its end, or it was instantaneous.
    pub ended: bool,
    /// Whether it was in force.
    pub outcome: Outcome,
    /// Why it was not in force.
    pub why: Option<String>,
    /// Whether it was skipped because it cannot recur.
    pub is_exhausted: bool,
    /// The indexes of its events.
    pub events: Vec<u64>,
}

impl Window {
    /// Returns whether it was in force, so that it may have affected clients.
    pub fn has_effect(&self) -> bool {
        self.outcome == Outcome::Installed
    }

    /// Returns whether it was in force for some time, not only for an instant.
    pub fn lasts(&self) -> bool {
        self.end > self.begin || !self.ended
    }
}

enum WindowEdge<'a> {
    Begin(&'a str),
    End(&'a str),
    Once(&'a str),
}

fn edge(f: &str) -> WindowEdge<'_> {
    if let Some(name) = f.strip_prefix("start-") {
        return WindowEdge::Begin(name);
    }
    if let Some(name) = f.strip_prefix("stop-") {
        return WindowEdge::End(name);
    }
    match f {
        "pause" => WindowEdge::Begin("pause"),
        "resume" => WindowEdge::End("pause"),
        "kill" => WindowEdge::Begin("kill"),
        // A bare `start` ends a `kill`; without a `kill` before it, it begins what a bare `stop`
        // ends.
        "start" => WindowEdge::End("kill"),
        "stop" => WindowEdge::End("fault"),
        other => WindowEdge::Once(other),
    }
}

/// Returns all windows, in the order of their beginnings.
pub fn windows(history: &History) -> Vec<Window> {
    let last = history.events.iter().map(|event| event.time).max().unwrap_or(0);
    let paired = history.nemesis().any(|event| matches!(event.f.as_str(), "resume" | "start"));
    let mut windows: Vec<Window> = Vec::new();
    let mut before: Option<&Event> = None;
    for event in history.nemesis() {
        let repeats = before.is_some_and(|previous| {
            previous.f == event.f && effect(previous).is_none() && event.kind == Kind::Info
        });
        match edge(&event.f) {
            WindowEdge::Begin(name) | WindowEdge::Once(name) if repeats => {
                grow(&mut windows, name, event);
            }
            WindowEdge::Begin("kill" | "pause") if !event.f.starts_with("start-") && !paired => {
                windows.push(window(&event.f, event, true));
            }
            WindowEdge::Begin(name) => windows.push(window(name, event, false)),
            WindowEdge::Once(name) => windows.push(window(name, event, true)),
            WindowEdge::End(name) => {
                let closed = close(&mut windows, name, event);
                if !closed && !repeats && event.f == "start" {
                    windows.push(window("fault", event, false));
                }
            }
        }
        before = Some(event);
    }
    for window in windows.iter_mut().filter(|window| !window.ended) {
        window.end = last.max(window.begin);
    }
    windows
}

fn window(name: &str, event: &Event, is_instant: bool) -> Window {
    let (outcome, why) = outcome_of(event);
    let took = event.extra.get("took-ms").and_then(Value::as_int);
    let took = took.and_then(|millis| u64::try_from(millis).ok());
    Window {
        name: name.to_owned(),
        value: event.value.clone(),
        attempted: took.map(|took| event.time.saturating_sub(took.saturating_mul(MILLISECOND))),
        begin: event.time,
        end: event.time,
        // A fault without effect has no duration either.
        ended: is_instant || outcome != Outcome::Installed,
        outcome,
        why,
        is_exhausted: event.extra.get("exhausted") == Some(&Value::Bool(true)),
        events: vec![event.index],
    }
}

/// Adds the second event of a nemesis operation, which contains the result.
fn grow(windows: &mut [Window], name: &str, event: &Event) {
    if let Some(window) = windows.iter_mut().rev().find(|window| window.name == name) {
        let (outcome, why) = outcome_of(event);
        window.value = event.value.clone();
        window.outcome = outcome;
        window.why = why;
        window.events.push(event.index);
        if window.ended {
            window.end = event.time;
        }
    }
}

fn close(windows: &mut [Window], name: &str, event: &Event) -> bool {
    let mut closed = false;
    for window in windows.iter_mut().filter(|window| !window.ended && window.name == name) {
        window.end = event.time;
        window.ended = true;
        window.events.push(event.index);
        closed = true;
    }
    closed
}

fn effect(event: &Event) -> Option<&str> {
    event.extra.get("effect").and_then(Value::as_text)
}

fn outcome_of(event: &Event) -> (Outcome, Option<String>) {
    let outcome = match effect(event) {
        Some("skipped") => Outcome::Skipped,
        Some("failed") => Outcome::Failed,
        _ => Outcome::Installed,
    };
    let why = event.extra.get("why").and_then(Value::as_text).map(str::to_owned);
    (outcome, why.or_else(|| event.error.clone()))
}

#[cfg(test)]
pub(crate) mod tests;
