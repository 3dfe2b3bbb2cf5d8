//! Finds the *gaps*: the periods whose changes a namespace's history may lack, because it was off or a disk was full.
//!
//! The *history* of a namespace is the record of its recent changes, from which restore points and the lists of a key's
//! versions are made. The workload switches it off and on in one of its two namespaces, that with the layout `ordered`.
//! (The type [`History`] is something else: the operations of the test.)
//!
//! A node with a full disk drops its oldest changes, so the versions from before a gap may be lost too. The list of a
//! key's versions therefore has to contain only those that were written after the last gap.

use super::span::{SECOND, Span, acknowledged};
use crate::history::faults::{Outcome, Window, windows};
use crate::history::{History, Kind, Operation, Value};
use crate::workload::restore::{HISTORY_OFF, ORDERED, layout_of};

/// How long a node may take to notice that its disk has space again.
const SPACE_NOTICED_WITHIN: u64 = 10 * SECOND;

/// The gaps of a run.
#[derive(Debug)]
pub(super) struct Gaps {
    /// When the history of the ordered namespace can have been off.
    pub(super) history_off: Vec<Span>,
    disk_full: Vec<Span>,
}

impl Gaps {
    pub(super) fn of(history: &History, operations: &[Operation<'_>]) -> Self {
        let faults = windows(history);
        let disk_full = faults.iter().filter(|fault| fills_disk(fault)).map(|fault| Span {
            from: fault.attempted.unwrap_or(fault.begin),
            until: fault.end + SPACE_NOTICED_WITHIN,
        });
        Self { history_off: history_off(operations), disk_full: disk_full.collect() }
    }

    /// Returns the time since which the history of a key was certainly complete, up to `now`.
    pub(super) fn complete_from(&self, key: &str, now: u64) -> u64 {
        let off = self.history_off.iter().filter(|_| layout_of(key) == ORDERED);
        let begun = off.chain(&self.disk_full).filter(|gap| gap.from <= now);
        begun.map(|gap| gap.until).max().unwrap_or(0)
    }
}

fn fills_disk(fault: &Window) -> bool {
    let Value::Map(fields) = &fault.value else { return false };
    let is_full = fields.iter().any(|(_, value)| value.as_text() == Some("full"));
    fault.name == "disk" && is_full && fault.outcome != Outcome::Skipped
}

/// Returns the times at which the history of the ordered namespace can have been off. A request with an unknown
/// outcome can switch it off at any later time.
fn history_off(operations: &[Operation<'_>]) -> Vec<Span> {
    let mut gaps = Vec::new();
    let mut open = None;
    for operation in operations.iter().filter(|operation| operation.invoke.f == "history") {
        let from = operation.invoke.time;
        let is_off = operation.invoke.value.as_text() == Some(HISTORY_OFF);
        match (is_off, operation.kind()) {
            (true, Kind::Ok) => open = open.or(Some(from)),
            (true, Kind::Info) => gaps.push(Span { from, until: u64::MAX }),
            (false, Kind::Ok) => {
                gaps.extend(open.take().map(|from| Span { from, until: acknowledged(operation) }));
            }
            _ => {}
        }
    }
    gaps.extend(open.map(|from| Span { from, until: u64::MAX }));
    gaps
}
