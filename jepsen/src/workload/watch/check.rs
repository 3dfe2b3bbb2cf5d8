//! Checks the events of watches against the writes.
//!
//! Promises: the union of the events of all watchers is the list of changes of each group; every
//! watcher must have received a part of it without a gap, every acknowledged write must be in it at
//! its index, every change in it must have been written, and each previous value must be that of
//! the change before. A gap after a 410 with a cursor to continue from was announced, hence it is
//! only counted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use serde_json::json;

use crate::checker::anomalies::{Findings, extra, extra_number, number, shows, text};
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::history::{History, Kind, Operation, Value};

/// Group, index, and position within the entry.
type ChangePosition = (u64, u64, u64);

/// The checker of `watch` histories.
#[derive(Debug)]
pub(super) struct WatchChecker;

/// A change in an event of a watch.
#[derive(Clone, Debug, PartialEq)]
struct Change {
    kind: String,
    key: String,
    value: Option<String>,
    previous: Option<String>,
}

/// The state of one watcher while the checker goes through its connections.
#[derive(Debug, Default)]
struct WatcherRun {
    begin: String,
    /// The last handled change of each group.
    position: BTreeMap<u64, ChangePosition>,
    /// The keys of its initial view: value by (group, key).
    initial: BTreeMap<(u64, String), String>,
    /// Groups whose part of the view was compared.
    compared: BTreeSet<u64>,
    /// When its first connection ended.
    settled: u64,
    /// The event of its final `drain`, and when that began.
    drained: Option<(u64, u64)>,
    begun: bool,
}

struct WatchJudge<'a> {
    operations: Vec<Operation<'a>>,
    truth: BTreeMap<ChangePosition, (Change, u64)>,
    writes: BTreeMap<i64, Operation<'a>>,
    trimmed: u64,
    watchers: BTreeMap<u64, WatcherRun>,
    findings: Findings,
}

impl Checker for WatchChecker {
    fn name(&self) -> &'static str {
        "watch"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let mut judge = WatchJudge::new(history);
        judge.gather();
        judge.walk();
        judge.ends();
        judge.entries();
        judge.acknowledged();
        judge.keys();
        let drained = judge.watchers.values().filter(|watcher| watcher.drained.is_some()).count();
        let figures = json!({
            "changes": judge.truth.len(),
            "writes": judge.writes.len(),
            "watchers_lives": judge.watchers.len(),
            "drained": drained,
            "history_trimmed": judge.trimmed,
        });
        let judged = if drained == 0 { 0 } else { u64::try_from(judge.truth.len()).unwrap_or(0) };
        let fine = "every change was seen once, in order, without a hole, after the right value";
        judge.findings.verdict(self.name(), judged, fine, figures)
    }
}

/// Returns position and content of an event; the content is `None` for a key of a view.
fn change(event: &Value) -> Option<(ChangePosition, Change)> {
    let kind = text(event, 0)?;
    let change_position = (number(event, 1)?, number(event, 2)?, number(event, 3)?);
    let owned = |index| text(event, index).map(str::to_owned);
    let change =
        Change { kind: kind.to_owned(), key: owned(4)?, value: owned(5), previous: owned(6) };
    Some((change_position, change))
}

/// Returns keys and number of a write.
fn asked(operation: &Operation<'_>) -> Option<(Vec<String>, Option<i64>)> {
    let (target, number) = operation.invoke.value.as_keyed()?;
    let keys = match target.as_list() {
        Some(keys) => keys.iter().filter_map(|key| key.as_text().map(str::to_owned)).collect(),
        None => vec![target.as_text()?.to_owned()],
    };
    Some((keys, number.as_int()))
}

/// Returns the number of the write that wrote this value.
fn last_number(value: &str) -> Option<i64> {
    value.rsplit(',').next()?.parse().ok()
}

impl<'a> WatchJudge<'a> {
    fn new(history: &'a History) -> Self {
        let operations = history.operations();
        let mut writes = BTreeMap::new();
        let trimmed =
            operations.iter().filter_map(|operation| operation.complete?.error.as_deref());
        let trimmed = trimmed.filter(|error| *error == "history_trimmed").count();
        let trimmed = u64::try_from(trimmed).unwrap_or(u64::MAX);
        for operation in &operations {
            if let Some((_, Some(number))) = asked(operation) {
                writes.insert(number, *operation);
            }
        }
        Self {
            operations,
            truth: BTreeMap::new(),
            writes,
            trimmed,
            watchers: BTreeMap::new(),
            findings: Findings::default(),
        }
    }

    /// Returns the answered connections.
    fn connections(&self) -> Vec<Operation<'a>> {
        let watching = |operation: &&Operation<'_>| {
            ["follow", "drain"].contains(&operation.invoke.f.as_str())
                && operation.kind() == Kind::Ok
        };
        self.operations.iter().filter(watching).copied().collect()
    }

    /// Merges the events of all watchers, which must not contradict each other.
    fn gather(&mut self) {
        for connection in self.connections() {
            let Some(complete) = connection.complete else { continue };
            for event in complete.value.as_list().unwrap_or_default() {
                let Some((change_position, change)) = change(event) else { continue };
                if change.kind == "initial" {
                    continue;
                }
                let (known, first) = self
                    .truth
                    .entry(change_position)
                    .or_insert_with(|| (change.clone(), complete.index));
                if *known != change {
                    let words = format!(
                        "at {change_position:?} one watcher saw {known:?} (event {first}), another {change:?} \
                         (event {})",
                        complete.index
                    );
                    self.findings.add("disagree", words, [*first, complete.index]);
                }
            }
        }
    }

    /// Checks the changes of each watcher one after the other.
    fn walk(&mut self) {
        for connection in self.connections() {
            let Some(complete) = connection.complete else { continue };
            let Some(id) = extra_number(complete, "life") else { continue };
            let mut watcher = self.watchers.remove(&id).unwrap_or_default();
            let begin = extra(complete, "begin").as_text().unwrap_or_default();
            if begin != "cursor" || !watcher.begun {
                let begin = begin.to_owned();
                watcher = WatcherRun {
                    begin,
                    settled: complete.time,
                    begun: true,
                    ..WatcherRun::default()
                };
            }
            let kept = extra_number(complete, "kept").unwrap_or(u64::MAX);
            self.follow(&mut watcher, &connection, usize::try_from(kept).unwrap_or(usize::MAX));
            if connection.invoke.f == "drain" {
                let whole = ["drained", "enough"]
                    .contains(&extra(complete, "ended").as_text().unwrap_or_default());
                watcher.drained = whole.then_some((complete.index, connection.invoke.time));
            }
            self.watchers.insert(id, watcher);
        }
    }

    fn follow(&mut self, watcher: &mut WatcherRun, connection: &Operation<'a>, kept: usize) {
        let Some(complete) = connection.complete else { return };
        let mut position = watcher.position.clone();
        for (turn, event) in complete.value.as_list().unwrap_or_default().iter().enumerate() {
            let Some((change_position, change)) = change(event) else { continue };
            if change.kind == "initial" {
                if turn < kept {
                    let value = change.value.unwrap_or_default();
                    watcher.initial.insert((change_position.0, change.key), value);
                }
                continue;
            }
            if !position.contains_key(&change_position.0) && watcher.begin == "initial" {
                self.compare_view(watcher, change_position, complete.index);
            }
            self.step(
                watcher,
                position.get(&change_position.0).copied(),
                change_position,
                complete.index,
            );
            position.insert(change_position.0, change_position);
            if turn < kept {
                watcher.position.insert(change_position.0, change_position);
            }
        }
    }

    /// Checks a change against the one before: none may be missing or repeated.
    fn step(
        &mut self,
        watcher: &WatcherRun,
        last: Option<ChangePosition>,
        change_position: ChangePosition,
        event: u64,
    ) {
        let from = match last {
            Some(last) if change_position <= last => {
                let words = format!(
                    "a watcher got {change_position:?} in event {event} although it had handled {last:?} before"
                );
                self.findings.add("repeated", words, [event]);
                return;
            }
            Some(last) => Bound::Excluded(last),
            None if watcher.begin == "start" => Bound::Included((change_position.0, 0, 0)),
            None => return,
        };
        for (missing, (change, seen_in)) in
            self.truth.range((from, Bound::Excluded(change_position)))
        {
            let words = format!(
                "a watcher went to {change_position:?} in event {event} without {missing:?} ({} of {:?}), \
                 which event {seen_in} shows",
                change.kind, change.key
            );
            self.findings.add("gap", words, [event, *seen_in]);
        }
    }

    /// Checks that the initial view of a watcher is the state just before its first change.
    fn compare_view(
        &mut self,
        watcher: &mut WatcherRun,
        change_position: ChangePosition,
        event: u64,
    ) {
        if self.trimmed > 0 || !watcher.compared.insert(change_position.0) {
            return;
        }
        let mut state: BTreeMap<String, String> = BTreeMap::new();
        for (_, (change, _)) in self.truth.range((change_position.0, 0, 0)..change_position) {
            match &change.value {
                Some(value) => state.insert(change.key.clone(), value.clone()),
                None => state.remove(&change.key),
            };
        }
        let view = watcher.initial.iter().filter(|((group, _), _)| *group == change_position.0);
        let view: BTreeMap<String, String> =
            view.map(|((_, key), value)| (key.clone(), value.clone())).collect();
        // Without a watcher from the start, the merged changes may begin after the first writes.
        if self.watchers.values().any(|watcher| watcher.begin == "start") && view != state {
            let words = format!(
                "the view of group {} is {view:?}, and the first change after it, {change_position:?} in event \
                 {event}, comes after {state:?}",
                change_position.0
            );
            self.findings.add("wrong-view", words, [event]);
        }
    }

    /// Returns the highest index of the writes that were acknowledged before a time, for each
    /// group.
    fn certain(&self, before: u64) -> BTreeMap<u64, u64> {
        let mut certain: BTreeMap<u64, u64> = BTreeMap::new();
        for operation in &self.operations {
            let Some(complete) = operation.complete else { continue };
            if let (Kind::Ok, Some(position)) = (complete.kind, complete.log_position)
                && complete.time < before
            {
                let highest = certain.entry(position.group).or_default();
                *highest = position.index.max(*highest);
            }
        }
        certain
    }

    /// Checks that a watcher that finished `drain` has received all acknowledged writes.
    fn ends(&mut self) {
        let watchers = std::mem::take(&mut self.watchers);
        for watcher in watchers.values() {
            let Some((event, began)) = watcher.drained else { continue };
            for (group, index) in &self.certain(began) {
                let from = match watcher.position.get(group) {
                    Some(last) => Bound::Excluded(*last),
                    None if watcher.begin == "start" => Bound::Included((*group, 0, 0)),
                    None => continue,
                };
                let to = Bound::Included((*group, *index, u64::MAX));
                if matches!(from, Bound::Excluded(last) if last >= (*group, *index, u64::MAX)) {
                    continue;
                }
                for (missing, (_, seen_in)) in self.truth.range((from, to)) {
                    let words =
                        format!("a watcher that drained in event {event} never got {missing:?}");
                    self.findings.add("missed", words, [event, *seen_in]);
                }
            }
            if watcher.begin == "now" {
                self.missed_from_now(watcher, event, began);
            }
        }
        self.watchers = watchers;
    }

    /// Checks that a watch from now received the writes that were sent after it had begun.
    fn missed_from_now(&mut self, watcher: &WatcherRun, drained: u64, began: u64) {
        for operation in &self.operations {
            let Some(complete) = operation.complete else { continue };
            let (Kind::Ok, Some(position)) = (complete.kind, complete.log_position) else {
                continue;
            };
            if operation.invoke.time <= watcher.settled || complete.time >= began {
                continue;
            }
            let first = (position.group, position.index, 0);
            // The other check finds gaps after the position; this one only finds missing changes at
            // the start of the watch.
            if watcher.position.get(&position.group).is_none_or(|last| *last < first) {
                let words = format!(
                    "a watch from now began before event {}, and never showed its change at {first:?}",
                    operation.invoke.index
                );
                self.findings.add("missed", words, shows([operation]).chain([drained]));
            }
        }
    }

    /// Checks that each transaction is complete, and that none is applied twice.
    fn entries(&mut self) {
        let mut entries_by_number: BTreeMap<i64, BTreeMap<(u64, u64), BTreeSet<String>>> =
            BTreeMap::new();
        for ((group, index, _), (change, _)) in &self.truth {
            if let Some(number) = change.value.as_deref().and_then(last_number) {
                let entries = entries_by_number.entry(number).or_default();
                entries.entry((*group, *index)).or_default().insert(change.key.clone());
            }
        }
        for (number, entries) in entries_by_number {
            let Some(operation) = self.writes.get(&number).copied() else { continue };
            if entries.len() > 1 {
                let words = format!("write {number} changed keys in several entries: {entries:?}");
                self.findings.add("applied-twice", words, shows([&operation]));
            }
            let Some((keys, _)) = asked(&operation) else { continue };
            for (entry, seen) in entries {
                if !keys.iter().all(|key| seen.contains(key)) {
                    let words =
                        format!("of write {number} to {keys:?} {entry:?} shows only {seen:?}");
                    self.findings.add("torn-entry", words, shows([&operation]));
                }
            }
        }
    }

    /// Checks that every acknowledged write appears at its index.
    fn acknowledged(&mut self) {
        let from_start = self.watchers.values().filter(|watcher| watcher.begin == "start");
        let drained = from_start.filter_map(|watcher| Some(watcher.drained?.1)).max();
        for operation in &self.operations {
            let Some(complete) = operation.complete else { continue };
            let (Kind::Ok, Some(position)) = (complete.kind, complete.log_position) else {
                continue;
            };
            let Some((keys, number)) = asked(operation) else { continue };
            let entry =
                (position.group, position.index, 0)..=(position.group, position.index, u64::MAX);
            let seen: Vec<&Change> =
                self.truth.range(entry).map(|(_, (change, _))| change).collect();
            let covered = |from: ChangePosition, to: ChangePosition| {
                self.truth.range(from..to).next().is_some()
            };
            let passed = covered((position.group, 0, 0), (position.group, position.index, 0))
                && covered((position.group, position.index + 1, 0), (position.group + 1, 0, 0));
            let matches = |key: &String| {
                seen.iter().any(|change| {
                    change.key == *key
                        && change.value.as_deref().and_then(last_number) == number
                        && (number.is_none()) == (change.kind == "delete")
                })
            };
            let shown = self.trimmed == 0 && drained.is_some_and(|began| complete.time < began);
            if (shown || passed || !seen.is_empty()) && !keys.iter().all(matches) {
                let words = format!(
                    "the acknowledged {} of {keys:?} at {position:?} is shown as {seen:?}",
                    operation.invoke.f
                );
                let kind = if seen.is_empty() { "lost-change" } else { "wrong-change" };
                self.findings.add(kind, words, shows([operation]));
            }
        }
    }

    /// Checks the changes of each key: each value was written, and each previous value is right.
    fn keys(&mut self) {
        let mut deletes: BTreeMap<String, (BTreeSet<(u64, u64)>, usize)> = BTreeMap::new();
        for operation in self.operations.iter().filter(|operation| operation.invoke.f == "delete") {
            let Some((keys, _)) = asked(operation) else { continue };
            for key in keys {
                let (certain, unknown) = deletes.entry(key).or_default();
                match (operation.kind(), operation.complete.and_then(|event| event.log_position)) {
                    (Kind::Ok, Some(position)) => {
                        certain.insert((position.group, position.index));
                    }
                    (Kind::Fail, _) => {}
                    _ => *unknown += 1,
                }
            }
        }
        let mut state: BTreeMap<String, Option<String>> = BTreeMap::new();
        let truth = std::mem::take(&mut self.truth);
        for (change_position, (change, event)) in &truth {
            let before = state.get(&change.key);
            if self.trimmed == 0 && before.is_some_and(|before| *before != change.previous) {
                let words = format!(
                    "{change_position:?} says that {:?} was {:?} before; it was {before:?}",
                    change.key, change.previous
                );
                self.findings.add("wrong-previous", words, [*event]);
            }
            let written = match change.kind.as_str() {
                "expire" => change.key.starts_with("kbrief"),
                "delete" => deletes.get_mut(&change.key).is_some_and(|(certain, unknown)| {
                    certain.contains(&(change_position.0, change_position.1)) || {
                        let some = *unknown > 0;
                        *unknown = unknown.saturating_sub(1);
                        some
                    }
                }),
                _ => self.was_written(change),
            };
            if !written {
                let words = format!("no client made the change at {change_position:?}: {change:?}");
                self.findings.add("unwritten", words, [*event]);
            }
            state.insert(change.key.clone(), change.value.clone());
        }
        self.truth = truth;
    }

    fn was_written(&self, change: &Change) -> bool {
        let Some(value) = change.value.as_deref() else { return false };
        let Some(number) = last_number(value) else { return false };
        let Some(operation) = self.writes.get(&number) else { return false };
        let Some((keys, _)) = asked(operation) else { return false };
        let expected = if operation.invoke.f == "append" {
            format!("{},{number}", change.previous.as_deref().unwrap_or_default())
        } else {
            number.to_string()
        };
        operation.kind() != Kind::Fail && keys.contains(&change.key) && value == expected
    }
}

#[cfg(test)]
mod tests;
