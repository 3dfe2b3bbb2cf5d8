//! Checks eventual writes with `?ack=N` and with a TTL, against what each node returns for their keys.
//!
//! In an *eventual* namespace any node accepts a write, and replicates it later. With `?ack=N` it answers only once N
//! nodes have the write.
//!
//! Promises: after a write that N nodes have confirmed, at most as many nodes lack it as the cluster has beyond N. A
//! node that had a key keeps it until its deadline, hides it from then on, and reports the time left. At the end every
//! node has each unexpired key, unless as many disks were lost as had confirmed it. Deadlines follow wall clocks, so
//! keys with a TTL may expire at any time after the first fault of a clock. Relies on: each key is written once; the
//! final scans follow convergence.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::lost_disks::LostDisks;
use crate::checker::anomalies::{Findings, at, ended, extra_number, number, shows, text};
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::history::faults::{Outcome, Window, windows};
use crate::history::{History, Kind, Operation, Value};
use crate::workload::eventual::ack_ttl::type_of;

const MILLISECOND: u64 = 1_000_000;
/// By how much the clocks of the nodes may differ without a fault.
const CLOCK_ERROR: u64 = 500 * MILLISECOND;
/// The age at which a TTL has outlasted some faults.
const OLD_TTL: u64 = 15_000 * MILLISECOND;
/// Faults after which the cluster may have a new node. A node with damaged files is replaced.
const ADDING: &[&str] = &["join", "replace", "files"];

/// The checker of acknowledgements and TTLs.
#[derive(Clone, Copy, Debug)]
pub struct AckTtlChecker;

/// The only write of a key, and what the nodes have returned for it, in the order of the invocations.
struct Key<'a> {
    name: i64,
    write: Operation<'a>,
    answers: Vec<Answer<'a>>,
}

/// What one node has returned for a key.
#[derive(Clone, Copy)]
struct Answer<'a> {
    /// A read or a final scan.
    read: Operation<'a>,
    node: i64,
    /// Nil if the node lacks the key.
    value: &'a Value,
    left: Option<u64>,
}

impl Answer<'_> {
    fn is_scan(&self) -> bool {
        self.read.invoke.f == "scan"
    }

    fn is_missing(&self) -> bool {
        *self.value == Value::Nil
    }
}

impl Key<'_> {
    fn ttl(&self) -> Option<u64> {
        number(&self.write.invoke.value, 1).map(|ttl_ms| ttl_ms * MILLISECOND)
    }

    /// Returns when the write had certainly taken effect; never if its outcome is unknown.
    fn acknowledged(&self) -> u64 {
        if self.write.kind() == Kind::Ok { ended(&self.write) } else { u64::MAX }
    }

    /// Returns the earliest and the latest deadline; `None` without a TTL.
    fn deadlines(&self) -> Option<(u64, u64)> {
        let ttl = self.ttl()?;
        let earliest = (self.write.invoke.time + ttl).saturating_sub(CLOCK_ERROR);
        Some((earliest, self.acknowledged().saturating_add(ttl + CLOCK_ERROR)))
    }

    fn extra(&self, name: &str) -> u64 {
        self.write.complete.and_then(|event| extra_number(event, name)).unwrap_or(0)
    }
}

struct Check {
    lost_disks: LostDisks,
    /// When the first fault of a clock began.
    clocks_wrong_from: u64,
    /// When each fault began that may have added a node.
    additions: Vec<u64>,
    findings: Findings,
    /// The number of answers whose remaining TTL was checked.
    times: u64,
}

impl Checker for AckTtlChecker {
    fn name(&self) -> &'static str {
        "ack-ttl"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let faults = windows(history);
        let mut check = Check {
            lost_disks: LostDisks::of(history),
            clocks_wrong_from: beginnings(&faults, &["clock"]).min().unwrap_or(u64::MAX),
            additions: beginnings(&faults, ADDING).collect(),
            findings: Findings::default(),
            times: 0,
        };
        let keys = keys(history);
        let (mut answers, mut acks) = (0, 0);
        for key in &keys {
            for answer in &key.answers {
                check.answer(key, answer);
                answers += 1;
            }
            if key.write.kind() == Kind::Ok && key.extra("copies") > 1 {
                check.copies(key);
                acks += 1;
            }
        }
        let Check { findings, times, .. } = check;
        let fine = format!(
            "{acks} writes were on as many nodes as had confirmed them, and {answers} answers had the right keys, \
             {times} of them with a checked time left"
        );
        findings.verdict(self.name(), answers, fine, json!({ "acks": acks, "times": times }))
    }
}

impl AckTtlChecker {
    /// Returns how often each case occurred that a run must cover.
    pub(crate) fn cases(history: &History) -> BTreeMap<String, u64> {
        let (mut old, mut expired, mut both) = (0, 0, 0);
        for key in keys(history) {
            let Some((_, latest)) = key.deadlines() else { continue };
            let wanted_copies = number(&key.write.invoke.value, 2);
            let is_confirmed =
                key.write.kind() == Kind::Ok && wanted_copies == Some(key.extra("copies"));
            both += u64::from(is_confirmed);
            for answer in key.answers.iter().filter(|answer| !answer.is_scan()) {
                let began = answer.read.invoke.time;
                old += u64::from(answer.left.is_some() && began > key.write.invoke.time + OLD_TTL);
                expired += u64::from(answer.is_missing() && began > latest);
            }
        }
        let counts = [
            ("confirmed write with ack and a TTL", both),
            ("read of an old TTL", old),
            ("read of an expired key", expired),
        ];
        counts.into_iter().map(|(case, count)| (case.to_owned(), count)).collect()
    }
}

/// Returns when the nemesis began to inject each fault with one of these names.
fn beginnings<'a>(faults: &'a [Window], names: &'a [&str]) -> impl Iterator<Item = u64> + 'a {
    let tried = faults.iter().filter(|fault| fault.outcome != Outcome::Skipped);
    let named = tried.filter(|fault| names.contains(&fault.name.as_str()));
    named.map(|fault| fault.attempted.unwrap_or(fault.begin))
}

/// Returns the written keys. A scan is an answer for every key of its namespace.
fn keys(history: &History) -> Vec<Key<'_>> {
    let mut keys: BTreeMap<i64, Key<'_>> = BTreeMap::new();
    let operations = history.operations();
    for write in operations.iter().copied().filter(|operation| operation.invoke.f == "write") {
        let Some(name) = at(&write.invoke.value, 0).as_int() else { continue };
        keys.insert(name, Key { name, write, answers: Vec::new() });
    }
    for read in operations.iter().copied() {
        let Some(done) = read.complete.filter(|event| event.kind == Kind::Ok) else { continue };
        let Some(first) = at(&done.value, 0).as_int() else { continue };
        if done.f == "scan" {
            let rows = at(&done.value, 2).as_list().unwrap_or_default();
            let values: BTreeMap<&Value, &Value> =
                rows.iter().filter_map(Value::as_keyed).collect();
            let data_type = text(&done.value, 1);
            for key in keys.values_mut().filter(|key| Some(type_of(key.name)) == data_type) {
                let value = values.get(&Value::Int(key.name)).copied().unwrap_or(&Value::Nil);
                key.answers.push(Answer { read, node: first, value, left: None });
            }
        } else if let Some(key) = keys.get_mut(&first) {
            for row in at(&done.value, 1).as_list().unwrap_or_default() {
                let node = at(row, 0).as_int().unwrap_or_default();
                let left = number(row, 2).map(|left_ms| left_ms * MILLISECOND);
                key.answers.push(Answer { read, node, value: at(row, 1), left });
            }
        }
    }
    keys.into_values().collect()
}

impl Check {
    fn answer(&mut self, key: &Key<'_>, answer: &Answer<'_>) {
        let anomaly =
            if answer.is_missing() { self.missing(key, answer) } else { self.present(key, answer) };
        if let Some((kind, what)) = anomaly {
            let words = format!("the key {} at node {} {what}", key.name, answer.node);
            self.findings.add(kind, words, shows([&key.write, &answer.read]));
        }
    }

    /// Returns the kind and the words of the anomaly, if the node must not have returned this.
    fn present(&mut self, key: &Key<'_>, answer: &Answer<'_>) -> Option<(&'static str, String)> {
        if *answer.value != Value::Int(key.name) || key.write.kind() == Kind::Fail {
            return Some((
                "unwritten-value",
                format!("is {}, which was not written", answer.value),
            ));
        }
        let Some((earliest, latest)) = key.deadlines() else {
            return answer.left.map(|_| ("ttl-added", "has a TTL".to_owned()));
        };
        if answer.left.is_none() && !answer.is_scan() {
            return Some(("ttl-lost", "has no TTL".to_owned()));
        }
        let (from, until) = (answer.read.invoke.time, ended(&answer.read));
        if until >= self.clocks_wrong_from {
            return None;
        }
        if from > latest {
            return Some(("outlived", "exists after its deadline".to_owned()));
        }
        let left = answer.left?;
        self.times += 1;
        let least = earliest.saturating_sub(until);
        let most = (latest - from).min(key.ttl()? + CLOCK_ERROR);
        let [left_ms, least_ms, most_ms] = [left, least, most].map(|time| time / MILLISECOND);
        let kind = if left < least { "ttl-too-short" } else { "ttl-too-long" };
        (left < least || left > most)
            .then(|| (kind, format!("has {left_ms} ms left instead of {least_ms} to {most_ms} ms")))
    }

    /// Returns the kind and the words of the anomaly, if the node must have returned the key.
    fn missing(&self, key: &Key<'_>, answer: &Answer<'_>) -> Option<(&'static str, String)> {
        if self.may_have_expired(key, answer) {
            return None;
        }
        let lost_disks = self.lost_disks.since(key.write.invoke.time);
        let has_survived =
            key.write.kind() == Kind::Ok && key.extra("copies") > lost_disks.len() as u64;
        let is_kept = had_key(key, answer) && !lost_disks.contains(&answer.node);
        if !(is_kept || answer.is_scan() && has_survived) {
            return None;
        }
        Some(match key.ttl() {
            Some(_) => ("expired-early", "is missing before its deadline".to_owned()),
            None => ("lost-write", "is missing".to_owned()),
        })
    }

    fn may_have_expired(&self, key: &Key<'_>, answer: &Answer<'_>) -> bool {
        key.deadlines().is_some_and(|(earliest, _)| {
            ended(&answer.read) >= earliest.min(self.clocks_wrong_from)
        })
    }

    /// Checks that the nodes which lacked a key after its write leave enough others to have confirmed it.
    fn copies(&mut self, key: &Key<'_>) {
        let lost_disks = self.lost_disks.since(key.write.invoke.time);
        let mut lacking = BTreeSet::new();
        let mut reads = vec![key.write];
        for answer in &key.answers {
            let is_after = answer.read.invoke.time > key.acknowledged();
            let is_excused =
                self.may_have_expired(key, answer) || lost_disks.contains(&answer.node);
            if answer.is_missing() && is_after && !is_excused && lacking.insert(answer.node) {
                reads.push(answer.read);
            }
        }
        let until = reads.iter().map(ended).max().unwrap_or(0);
        let added = self.additions.iter().filter(|began| **began <= until).count();
        let nodes = key.extra("nodes") + added as u64;
        let copies = key.extra("copies");
        if copies + lacking.len() as u64 > nodes {
            let words = format!(
                "{copies} of {nodes} nodes have confirmed the key {}, but the nodes {lacking:?} lacked it afterwards",
                key.name
            );
            self.findings.add("too-few-copies", words, shows(&reads));
        }
    }
}

/// Returns whether the node of an answer had accepted or returned the key before.
fn had_key(key: &Key<'_>, answer: &Answer<'_>) -> bool {
    let began = answer.read.invoke.time;
    let writer = key.write.complete.and_then(|event| event.node).map(i64::from);
    let has_returned = |earlier: &Answer<'_>| {
        earlier.node == answer.node && !earlier.is_missing() && ended(&earlier.read) < began
    };
    (writer == Some(answer.node) && key.acknowledged() < began)
        || key.answers.iter().any(has_returned)
}
