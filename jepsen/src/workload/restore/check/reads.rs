//! Checks the reads, renewals and rollbacks in the namespaces that the clients write.
//!
//! A *renewal* restarts the TTL of a key. A *rollback* writes an earlier version of a key again, with the rest of its
//! TTL, unless that version has expired.
//!
//! Promises: a read returns a value that its key can have had meanwhile, so no key expires early and a rollback writes
//! the earlier value. The reported time left is within its bounds, and no key stays long after its deadline. A renewal
//! gives the full TTL. A rollback calls a version expired only if it can be.

use serde_json::json;

use super::gaps::Gaps;
use super::span::{MILLISECOND, SECOND, Span};
use super::time_left::LeaseClocks;
use super::writes::{self, KeyWrites, Version, Writes, is_expired_rollback};
use super::{ok_results, wrong_value};
use crate::checker::anomalies::{Findings, at, ended, extra_number, number, shows, text};
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::history::{History, Operation, Value};

/// How long after its deadline an overloaded leader may delete a key, whose lease may be in another group.
const DELETED_WITHIN: u64 = 7 * SECOND;

/// The checker of reads and TTLs.
#[derive(Debug)]
pub(in crate::workload::restore) struct Reads;

struct Check<'a> {
    writes: &'a Writes<'a>,
    clocks: LeaseClocks,
    gaps: Gaps,
    findings: Findings,
}

impl Checker for Reads {
    fn name(&self) -> &'static str {
        "ttl"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let operations = history.operations();
        let mut check = Check {
            writes: &writes::by_key(&operations),
            clocks: LeaseClocks::of(history, &operations),
            gaps: Gaps::of(history, &operations),
            findings: Findings::default(),
        };
        let mut reads = 0;
        for (read, result) in ok_results(&operations, "read") {
            check.read(read, result);
            reads += 1;
        }
        for (renewal, _) in ok_results(&operations, "renew") {
            check.renewal(renewal);
        }
        for (rollback, _) in ok_results(&operations, "rollback") {
            check.rollback(rollback);
        }
        let fine = format!("{reads} reads had the right value and time left");
        check.findings.verdict(self.name(), reads, fine, json!({}))
    }
}

impl<'a> Check<'a> {
    fn key_of<'b>(&self, operation: &Operation<'b>) -> Option<(&'b str, &'a KeyWrites<'a>)> {
        let name = text(&operation.invoke.value, 0)?;
        Some((name, self.writes.get(name)?))
    }

    fn read(&mut self, read: &Operation<'_>, result: &Value) {
        let Some((name, key)) = self.key_of(read) else { return };
        let window = Span::of(read);
        let value = at(result, 1);
        let events = shows([read]).chain(key.events_within(window));
        if let Some(kind) = wrong_value(key, value, window, 0) {
            self.findings.add(kind, format!("a read of {name} {window} returned {value}"), events);
            return;
        }
        if *value == Value::Nil {
            return;
        }
        let left = number(result, 2).map(|left_ms| left_ms * MILLISECOND);
        let candidates = key.within(window).filter(|version| version.value == value);
        // Several versions may have this value. The result is `None` if any of them explains the time left.
        let violations: Option<Vec<_>> =
            candidates.map(|version| self.wrong_time(version, left, window)).collect();
        if let Some((kind, expected)) = violations.and_then(|mut all| all.pop()) {
            let left = at(result, 2);
            let words = format!("{name} had {left} ms left {window}; expected: {expected}");
            self.findings.add(kind, words, events);
        }
    }

    /// Returns the kind of the anomaly and what was expected, if a version cannot have had this time left.
    fn wrong_time(
        &self,
        version: &Version<'_>,
        left: Option<u64>,
        window: Span,
    ) -> Option<(&'static str, String)> {
        let Some(bounds) = self.clocks.bounds(version, window) else {
            return left.map(|_| ("ttl-added", "no TTL".to_owned()));
        };
        let Some(left) = left else { return Some(("ttl-lost", bounds.to_string())) };
        let deadline = self.clocks.latest_deadline(version, window)?;
        if window.from.saturating_sub(deadline) > DELETED_WITHIN {
            return Some(("outlived", "no key".to_owned()));
        }
        Some((bounds.violation(left)?, bounds.to_string()))
    }

    fn renewal(&mut self, renewal: &Operation<'_>) {
        let Some((name, key)) = self.key_of(renewal) else { return };
        let Some(version) = key.within(Span::of(renewal)).last() else { return };
        let given_ms = renewal.complete.and_then(|event| extra_number(event, "ttl-ms"));
        let given_ms = given_ms.unwrap_or(0);
        let ttl_ms = version.ttl.unwrap_or(0) / MILLISECOND;
        if given_ms != ttl_ms {
            let words = format!("a renewal gave {name} {given_ms} ms; its TTL is {ttl_ms} ms");
            self.findings.add("wrong-renewal", words, shows([&version.write, renewal]));
        }
    }

    fn rollback(&mut self, rollback: &Operation<'_>) {
        let Some((name, key)) = self.key_of(rollback) else { return };
        let value = at(&rollback.invoke.value, 1);
        let Some(earlier) = key.last_with(value, rollback.invoke.time) else { return };
        // A gap in the history can make the deadline unknown, which counts as expired.
        let has_gap = self.gaps.complete_from(name, ended(rollback)) > earlier.span.from;
        let deadline = earlier.earliest_deadline(rollback.invoke.time).unwrap_or(u64::MAX);
        if is_expired_rollback(rollback) && !has_gap && ended(rollback) < deadline {
            let words = format!("a rollback of {name} called the value {value} expired too early");
            self.findings.add("expired-early", words, shows([&earlier.write, rollback]));
        }
    }
}
