//! Intervals of the run's time, in nanoseconds.

use crate::checker::anomalies::ended;
use crate::history::{Kind, Operation};

pub(super) const MILLISECOND: u64 = 1_000_000;
pub(super) const SECOND: u64 = 1_000 * MILLISECOND;

/// An interval that includes both of its ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Span {
    pub(super) from: u64,
    pub(super) until: u64,
}

impl Span {
    /// Returns the time in which an operation was open.
    pub(super) fn of(operation: &Operation<'_>) -> Self {
        Self { from: operation.invoke.time, until: ended(operation) }
    }

    /// Returns the part that both spans have.
    pub(super) fn overlap(self, other: Self) -> Option<Self> {
        let both = Self { from: self.from.max(other.from), until: self.until.min(other.until) };
        (both.from <= both.until).then_some(both)
    }

    pub(super) fn length(self) -> u64 {
        self.until.saturating_sub(self.from)
    }
}

impl std::fmt::Display for Span {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "between {} and {} ms", self.from / MILLISECOND, self.until / MILLISECOND)
    }
}

/// Returns when an operation had certainly taken effect; never if its outcome is unknown.
pub(super) fn acknowledged(operation: &Operation<'_>) -> u64 {
    if operation.kind() == Kind::Ok { ended(operation) } else { u64::MAX }
}

/// Returns the same times as ascending spans that do not overlap.
pub(super) fn merged(mut spans: Vec<Span>) -> Vec<Span> {
    spans.sort_unstable();
    let mut merged: Vec<Span> = Vec::new();
    for span in spans {
        match merged.last_mut() {
            Some(last) if span.from <= last.until => last.until = last.until.max(span.until),
            _ => merged.push(span),
        }
    }
    merged
}

/// Returns the times that are in both lists.
pub(super) fn intersection(first: &[Span], second: &[Span]) -> Vec<Span> {
    let mut both = Vec::new();
    for span in first {
        both.extend(second.iter().filter_map(|other| other.overlap(*span)));
    }
    merged(both)
}
