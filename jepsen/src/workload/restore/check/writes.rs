//! The versions of each key, one for each write of the test that may have taken effect, and the times at which a key
//! can have had a value.
//!
//! Relies on: a key has one write or renewal at a time, and none after one whose outcome is unknown. So the order of
//! the invocations is the order of the versions.

use std::collections::BTreeMap;

use super::span::{MILLISECOND, Span, acknowledged};
use crate::checker::anomalies::{at, extra, number, shows, text};
use crate::history::{Kind, Operation, Value};
use crate::workload::restore::TWIN;

/// The result of a write that may have taken effect.
#[derive(Clone, Debug)]
pub(super) struct Version<'a> {
    pub(super) write: Operation<'a>,
    /// Nil for a deletion.
    pub(super) value: &'a Value,
    /// When the key can have had this version: until the next write was acknowledged.
    pub(super) span: Span,
    /// The full length of its TTL or lease.
    pub(super) ttl: Option<u64>,
    /// The write that set the TTL, and its renewals. A rollback takes over those of the earlier version.
    pub(super) starts: Vec<Operation<'a>>,
    /// The rollbacks through which the version has its TTL.
    pub(super) rollbacks: Vec<Operation<'a>>,
}

impl Version<'_> {
    /// Returns the earliest deadline that the version can have had at a time; `None` without a TTL.
    pub(super) fn earliest_deadline(&self, time: u64) -> Option<u64> {
        let certain = self.starts.iter().rfind(|start| acknowledged(start) < time);
        Some(certain.or(self.starts.first())?.invoke.time + self.ttl?)
    }

    /// Returns the times at which the version can have had at most `margin` left.
    fn expiry_spans(&self, margin: u64) -> Vec<Span> {
        let Some(ttl) = self.ttl else { return Vec::new() };
        let mut spans = Vec::new();
        for (position, start) in self.starts.iter().enumerate() {
            let from = (start.invoke.time + ttl).saturating_sub(margin);
            let until = self.starts.get(position + 1).map_or(u64::MAX, acknowledged);
            spans.extend(self.span.overlap(Span { from, until }));
        }
        spans
    }
}

/// The versions of a key, the oldest first.
#[derive(Debug, Default)]
pub(super) struct KeyWrites<'a> {
    pub(super) versions: Vec<Version<'a>>,
}

impl<'a> KeyWrites<'a> {
    /// Returns the times at which the key can have had `value`; for nil, at which it can have been absent. A key whose
    /// TTL had at most `margin` left may count as absent too.
    pub(super) fn spans_of(&self, value: &Value, margin: u64) -> Vec<Span> {
        let equal = self.versions.iter().filter(|version| version.value == value);
        let mut spans: Vec<Span> = equal.map(|version| version.span).collect();
        if *value == Value::Nil {
            let created = self.versions.first().map(|first| acknowledged(&first.write));
            spans.push(Span { from: 0, until: created.unwrap_or(u64::MAX) });
            spans.extend(self.versions.iter().flat_map(|version| version.expiry_spans(margin)));
        }
        spans
    }

    /// Returns the versions that the key can have had within a window.
    pub(super) fn within(&self, window: Span) -> impl Iterator<Item = &Version<'a>> {
        self.versions.iter().filter(move |version| version.span.overlap(window).is_some())
    }

    /// Returns the events of the versions within a window, to show with an anomaly.
    pub(super) fn events_within(&self, window: Span) -> Vec<u64> {
        let mut events = Vec::new();
        for version in self.within(window) {
            events.extend(shows([&version.write]));
            events.extend(shows(&version.starts));
        }
        events
    }

    /// Returns the last version with a value that was written before a time.
    pub(super) fn last_with(&self, value: &Value, before: u64) -> Option<&Version<'a>> {
        self.versions.iter().rfind(|version| version.value == value && version.span.from < before)
    }

    fn add_write(&mut self, write: Operation<'a>) {
        let value = at(&write.invoke.value, 1);
        let mut version = Version {
            write,
            value,
            span: Span { from: write.invoke.time, until: u64::MAX },
            ttl: number(&write.invoke.value, 2).map(|ttl_ms| ttl_ms * MILLISECOND),
            starts: vec![write],
            rollbacks: Vec::new(),
        };
        if write.invoke.f == "rollback"
            && let Some(earlier) = self.last_with(value, write.invoke.time)
        {
            version = Version { write, span: version.span, ..earlier.clone() };
            version.rollbacks.push(write);
        }
        if let Some(replaced) = self.versions.last_mut() {
            replaced.span.until = acknowledged(&write);
        }
        self.versions.push(version);
    }

    fn add_renewal(&mut self, renewal: Operation<'a>) {
        if let Some(version) = self.versions.last_mut() {
            version.starts.push(renewal);
        }
    }
}

/// The versions of all keys.
pub(super) type Writes<'a> = BTreeMap<String, KeyWrites<'a>>;

/// Returns whether a rollback left its key alone, because the earlier version had expired.
pub(super) fn is_expired_rollback(operation: &Operation<'_>) -> bool {
    operation.complete.is_some_and(|event| *extra(event, "expired") == Value::Bool(true))
}

/// Sorts the writes by key. A key whose operations have all failed has no versions.
pub(super) fn by_key<'a>(operations: &[Operation<'a>]) -> Writes<'a> {
    let mut writes = Writes::new();
    for operation in operations.iter().copied() {
        let f = operation.invoke.f.as_str();
        let key = text(&operation.invoke.value, 0).filter(|_| f != "restore");
        let Some(key) = key else { continue };
        let of_key = writes.entry(key.to_owned()).or_default();
        if operation.kind() == Kind::Fail || is_expired_rollback(&operation) {
            continue;
        }
        match f {
            "put" | "delete" | "move" | "rollback" => of_key.add_write(operation),
            "renew" => of_key.add_renewal(operation),
            "transact" => {
                of_key.add_write(operation);
                writes.entry(format!("{key}{TWIN}")).or_default().add_write(operation);
            }
            _ => {}
        }
    }
    writes
}
