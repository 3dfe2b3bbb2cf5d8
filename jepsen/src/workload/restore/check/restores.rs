//! Checks the restored namespaces against the writes of the clients.
//!
//! A *restore point* is a state that the continuous backup has saved, and its *window* is the interval in which that
//! happened. Points are built from a full backup and the *history* of each namespace, the record of its changes, which
//! the workload switches off at times.
//!
//! Promises: there is one moment in the window of the restore point at which all keys can have had their restored
//! values, and the keys that were not restored can have been absent. Both keys of a transaction are equal. Each key has
//! the time left that it had at that moment, and a renewal gives its full TTL. A namespace whose history was off may be
//! as old as the full backup.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::gaps::Gaps;
use super::points::PointWindows;
use super::span::{MILLISECOND, Span, intersection};
use super::time_left::{Bounds, COPIED_TTL_MIN, LeaseClocks};
use super::writes::{self, KeyWrites, Version, Writes};
use super::{ok_results, wrong_value};
use crate::checker::anomalies::{Findings, at, number, shows, text};
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::history::{History, Operation, Value};
use crate::workload::restore::archive::Point;
use crate::workload::restore::{ORDERED, TWIN, layout_of};

/// The checker of restore points.
#[derive(Debug)]
pub(in crate::workload::restore) struct Restores;

/// A restored namespace.
struct Restored<'a> {
    layout: &'a str,
    /// Whether it was restored as of the restore point, and not as of the full backup.
    is_of_point: bool,
    /// A key that had at most this time left can have expired before the scan.
    margin: u64,
    rows: BTreeMap<&'a str, &'a Value>,
}

impl<'a> Restored<'a> {
    fn parse(value: &'a Value) -> Self {
        let scanned = number(value, 2).unwrap_or(0) * MILLISECOND;
        let rows = at(value, 3).as_list().unwrap_or_default();
        Self {
            layout: text(value, 0).unwrap_or_default(),
            is_of_point: *at(value, 1) == Value::Bool(true),
            margin: if scanned < COPIED_TTL_MIN { 0 } else { scanned },
            rows: rows.iter().map(|row| (text(row, 0).unwrap_or_default(), row)).collect(),
        }
    }

    /// Returns the value of a key; nil if it is missing.
    fn value(&self, key: &str) -> &'a Value {
        self.rows.get(key).map_or(&Value::Nil, |row| at(row, 1))
    }
}

/// One restore, and the window in which its data was read.
#[derive(Clone, Copy)]
struct Source<'a> {
    restore: &'a Operation<'a>,
    point: &'a Point,
    window: Span,
}

struct Check<'a> {
    writes: &'a Writes<'a>,
    windows: PointWindows,
    clocks: LeaseClocks,
    gaps: Gaps,
    findings: Findings,
    keys: usize,
    ttls: usize,
}

impl Checker for Restores {
    fn name(&self) -> &'static str {
        "restore"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let operations = history.operations();
        let mut check = Check {
            writes: &writes::by_key(&operations),
            windows: PointWindows::of(&operations),
            clocks: LeaseClocks::of(history, &operations),
            gaps: Gaps::of(history, &operations),
            findings: Findings::default(),
            keys: 0,
            ttls: 0,
        };
        let mut points = 0;
        for (restore, result) in ok_results(&operations, "restore") {
            let Some(point) = Point::from_value(at(result, 0)) else { continue };
            // The backup from before the clients began may be in no list of the history.
            let Some(window) = check.windows.0.get(&point).copied() else { continue };
            check.restore(Source { restore, point: &point, window }, result);
            points += 1;
        }
        let Check { findings, keys, ttls, .. } = check;
        let fine = format!("{points} restore points had the right {keys} keys and {ttls} TTLs");
        let figures = json!({ "points": points, "keys": keys, "ttls": ttls });
        // Restores without any TTL prove too little.
        let judged = if ttls == 0 { 0 } else { points };
        findings.verdict(self.name(), judged, fine, figures)
    }
}

impl Check<'_> {
    fn restore(&mut self, source: Source<'_>, result: &Value) {
        // A point without changes is replaced by the next one. A restore then takes an earlier point with equal keys.
        let is_exact = at(result, 0) == at(result, 1);
        let namespaces = at(result, 2).as_list().unwrap_or_default().iter().map(Restored::parse);
        let (of_point, of_backup): (Vec<_>, Vec<_>) = namespaces.partition(|one| one.is_of_point);
        let mut moments = vec![source.window];
        for namespace in &of_point {
            self.values(source, namespace, &mut moments);
        }
        let window = match (moments.first(), moments.last()) {
            (Some(first), Some(last)) => Span { from: first.from, until: last.until },
            _ => source.window,
        };
        for namespace in of_point.iter().filter(|_| is_exact) {
            self.times_left(Source { window, ..source }, namespace);
        }
        for namespace in &of_backup {
            self.namespace_of_backup(source, namespace);
        }
    }

    /// Checks a namespace that the restore took from the full backup, at a time of its own.
    fn namespace_of_backup(&mut self, source: Source<'_>, namespace: &Restored<'_>) {
        let from = self.windows.start_of_backup(&source.point.backup);
        let window = Span { from, ..source.window };
        let has_gap = self.gaps.history_off.iter().any(|gap| gap.overlap(window).is_some());
        if namespace.layout != ORDERED || !has_gap {
            let words = format!("the {} namespace is older than the point", namespace.layout);
            self.report("no-restore-point", source, &words, Vec::new());
        }
        self.values(Source { window, ..source }, namespace, &mut vec![window]);
    }

    /// Checks all keys of a namespace, and keeps the `moments` at which they can have had their values.
    fn values(&mut self, source: Source<'_>, namespace: &Restored<'_>, moments: &mut Vec<Span>) {
        let written = self.writes.keys().filter(|name| layout_of(name) == namespace.layout);
        let names: BTreeSet<&str> =
            written.map(String::as_str).chain(namespace.rows.keys().copied()).collect();
        let unwritten = KeyWrites::default();
        self.keys += namespace.rows.len();
        for name in names {
            let key = self.writes.get(name).unwrap_or(&unwritten);
            let value = namespace.value(name);
            if let Some(first) = name.strip_suffix(TWIN)
                && namespace.value(first) != value
            {
                let words = format!("{first} is {}, but {name} {value}", namespace.value(first));
                self.report(
                    "partial-transaction",
                    source,
                    &words,
                    key.events_within(source.window),
                );
            }
            if let Some(kind) = wrong_value(key, value, source.window, namespace.margin) {
                let words = format!("{name} is {value}");
                self.report(kind, source, &words, key.events_within(source.window));
                continue;
            }
            let remaining = intersection(moments, &key.spans_of(value, namespace.margin));
            if remaining.is_empty() {
                let words = format!("{name} is {value}, which it never was together with the rest");
                self.report("no-single-moment", source, &words, key.events_within(source.window));
            } else {
                *moments = remaining;
            }
        }
    }

    fn times_left(&mut self, source: Source<'_>, namespace: &Restored<'_>) {
        for (name, row) in &namespace.rows {
            let Some(key) = self.writes.get(*name) else { continue };
            self.ttls += usize::from(number(row, 2).is_some());
            let candidates = key.within(source.window).filter(|one| one.value == at(row, 1));
            // Several versions may have this value. The result is `None` if any of them explains the row.
            let violations: Option<Vec<_>> =
                candidates.map(|version| self.wrong_time(version, row, source.window)).collect();
            if let Some((kind, words)) = violations.and_then(|mut all| all.pop()) {
                let words = format!("{name} {words}");
                self.report(kind, source, &words, key.events_within(source.window));
            }
        }
    }

    /// Returns the kind and the words of the anomaly, if a row does not have the TTL of a version.
    ///
    /// A row is `[key value left-ms read-ms renewed-ms]`: its time left, when that was read (counted from the start of
    /// the restore), and the TTL that a renewal gave.
    fn wrong_time(
        &self,
        version: &Version<'_>,
        row: &Value,
        window: Span,
    ) -> Option<(&'static str, String)> {
        let Some(at_point) = self.clocks.bounds(version, window) else {
            return number(row, 2).map(|_| ("ttl-added", "has a TTL".to_owned()));
        };
        let Some(left_ms) = number(row, 2) else {
            return Some(("ttl-lost", "has no TTL".to_owned()));
        };
        let elapsed = number(row, 3).unwrap_or(0) * MILLISECOND;
        let least = at_point.least.max(COPIED_TTL_MIN).saturating_sub(elapsed);
        let bounds = Bounds { least, ..at_point };
        if let Some(kind) = bounds.violation(left_ms * MILLISECOND) {
            return Some((kind, format!("has {left_ms} ms left instead of {bounds}")));
        }
        let ttl_ms = version.ttl? / MILLISECOND;
        let renewed_ms = number(row, 4)?;
        // The length of a lease that has ended before its keys may be unknown.
        let is_wrong = renewed_ms != ttl_ms && at_point.least > 0;
        is_wrong.then(|| ("wrong-renewal", format!("is renewed to {renewed_ms} ms, not {ttl_ms}")))
    }

    fn report(&mut self, kind: &str, source: Source<'_>, what: &str, events: Vec<u64>) {
        let Source { restore, point, window } = source;
        let words = format!("in the restore point {}, taken {window}, {what}", point.time);
        self.findings.add(kind, words, shows([restore]).chain(events));
    }
}
