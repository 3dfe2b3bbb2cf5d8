//! Describes the anomalies of a register as text.
//!
//! Promises: the text names every operation by the indexes of its events, and says what would have
//! had to be true.

use super::log_order::Contradiction;
use super::ops::{Action, NIL, OPEN, Op, Register, ValueId};
use crate::checker::verdict::Anomaly;
use crate::history::{Event, History, Process, Value};

/// The maximum number of operations that are described; the others are counted.
const OPERATIONS_MAX: usize = 20;

/// Describes the smallest part of a key's history that is not linearizable.
pub(super) fn anomaly(history: &History, register: &Register, kept: &[Op]) -> Anomaly {
    let writer = AnomalyWriter { history, register };
    let mut observers: Vec<&Op> =
        kept.iter().filter(|op| op.ret != OPEN && op.action.observes().is_some()).collect();
    observers.sort_by_key(|op| std::cmp::Reverse(op.ret));
    let (kind, why) =
        observers.iter().find_map(|op| writer.reason(op, kept)).unwrap_or_else(|| {
            let why = "no order of these operations gives all of their results".to_owned();
            ("not-linearizable", why)
        });
    let mut words = format!("{}{why}. The operations that show it:", writer.key_prefix());
    for op in kept.iter().take(OPERATIONS_MAX) {
        words.push_str(&format!("\n  {}", writer.described(op)));
    }
    if kept.len() > OPERATIONS_MAX {
        words.push_str(&format!("\n  and {} more", kept.len() - OPERATIONS_MAX));
    }
    Anomaly { kind: kind.to_owned(), words, events: writer.events(kept) }
}

/// Describes an impossible log position in the server's responses.
pub(super) fn false_claim(
    history: &History,
    register: &Register,
    op: Op,
    with: Option<Op>,
    why: Contradiction,
) -> Anomaly {
    let writer = AnomalyWriter { history, register };
    let index = |op: &Op| {
        op.log_position.map_or_else(String::new, |position| {
            format!(" (index {} of group {})", position.index, position.group)
        })
    };
    let mut words = format!(
        "{}the log positions in the server's responses are impossible: ",
        writer.key_prefix()
    );
    words.push_str(&writer.described(&op));
    words.push_str(&index(&op));
    match (why, with) {
        (Contradiction::Value(held), with) => {
            words.push_str(&format!(
                ", but at that index the register held {}",
                register.show(held)
            ));
            if let Some(with) = with {
                words.push_str(&format!(", left by: {}{}", writer.described(&with), index(&with)));
            }
        }
        (Contradiction::RealTime, Some(with)) => words.push_str(&format!(
            ", and had returned before another began that stands before it: {}{}",
            writer.described(&with),
            index(&with)
        )),
        (Contradiction::RealTime, None) => {}
    }
    let ops: Vec<Op> = std::iter::once(op).chain(with).collect();
    Anomaly { kind: "false-witness".to_owned(), words, events: writer.events(&ops) }
}

struct AnomalyWriter<'a> {
    history: &'a History,
    register: &'a Register,
}

impl AnomalyWriter<'_> {
    fn key_prefix(&self) -> String {
        match &self.register.key {
            Value::Nil => String::new(),
            key => format!("key {key}: "),
        }
    }

    /// Returns a short reason why an operation cannot have returned its value, if there is one.
    fn reason(&self, op: &Op, kept: &[Op]) -> Option<(&'static str, String)> {
        let value = op.action.observes()?;
        let shown = self.register.show(value);
        let reader = self.named(op);
        let wrote = |op: &&Op| op.action.produces() == Some(value);
        let writers: Vec<&Op> =
            self.register.ops.iter().filter(wrote).filter(|other| other.call != op.call).collect();
        if value != NIL && writers.is_empty() {
            let failed = self.register.failed.iter().find(wrote);
            return Some(match failed {
                Some(failed) => {
                    let by = self.named(failed);
                    (
                        "aborted-read",
                        format!("{reader} saw {shown}, which only {by} wrote, and failed"),
                    )
                }
                None => ("phantom-read", format!("{reader} saw {shown}, which was never written")),
            });
        }
        if value != NIL && writers.iter().all(|writer| writer.call > op.ret) {
            let why = format!("{reader} saw {shown}, which was written only after that");
            return Some(("future-read", why));
        }
        let over = self.overwritten(op, value, kept)?;
        let by = self.named(over);
        Some(if writers.is_empty() {
            ("lost-write", format!("{reader} found nothing, though {by} had completed before"))
        } else {
            let why = format!(
                "{reader} saw {shown}, which {by} had replaced by {} before",
                over.action.produces().map_or_else(String::new, |value| self.register.show(value))
            );
            ("stale-read", why)
        })
    }

    /// Returns a change that was complete before the operation began, if every write of the value
    /// that it returned was complete before that change began.
    fn overwritten<'b>(&self, op: &Op, value: ValueId, kept: &'b [Op]) -> Option<&'b Op> {
        let other = |over: &&Op| {
            over.ret < op.call && over.action.produces().is_some_and(|left| left != value)
        };
        kept.iter().filter(other).find(|over| {
            kept.iter()
                .filter(|writer| writer.action.produces() == Some(value) && writer.call != op.call)
                .all(|writer| writer.ret < over.call)
        })
    }

    fn at(&self, position: usize) -> Option<&Event> {
        self.history.events.get(position)
    }

    fn named(&self, op: &Op) -> String {
        let Some(invoke) = self.at(op.call) else { return String::new() };
        let end = op.end.and_then(|position| self.at(position));
        let until = end.map_or_else(String::new, |event| format!("-{}", event.index));
        format!("the {} of {} (events {}{until})", invoke.f, process(invoke.process), invoke.index)
    }

    fn described(&self, op: &Op) -> String {
        let Some(invoke) = self.at(op.call) else { return String::new() };
        let end = op.end.and_then(|position| self.at(position));
        let show = |value| self.register.show(value);
        let what = match op.action {
            Action::Read(value) => format!("read {}", show(value)),
            Action::Write(NIL) => "deleted".to_owned(),
            Action::Write(value) => format!("wrote {}", show(value)),
            Action::Cas(old, new) => format!("changed {} to {}", show(old), show(new)),
        };
        let client = process(invoke.process);
        let from = format!("from event {} at {}", invoke.index, seconds(invoke.time));
        let how = match end {
            Some(event) if op.ret != OPEN => {
                format!("to event {} at {}", event.index, seconds(event.time))
            }
            Some(event) => format!("and had no answer before event {}", event.index),
            None => "and never had an answer".to_owned(),
        };
        format!("{client} {what}, {from} {how}")
    }

    /// Returns the indexes of all invocations and completions, in order.
    fn events(&self, ops: &[Op]) -> Vec<u64> {
        let positions = ops.iter().flat_map(|op| [Some(op.call), op.end]).flatten();
        let mut indices: Vec<u64> =
            positions.filter_map(|position| self.at(position)).map(|event| event.index).collect();
        indices.sort_unstable();
        indices.dedup();
        indices
    }
}

fn process(process: Process) -> String {
    match process {
        Process::Client(number) => format!("process {number}"),
        Process::Nemesis => "the nemesis".to_owned(),
    }
}

fn seconds(nanoseconds: u64) -> String {
    let micros = nanoseconds / 1_000;
    format!("{}.{:06} s", micros / 1_000_000, micros % 1_000_000)
}
