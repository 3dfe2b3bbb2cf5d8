//! Checks that every acknowledged write is accounted for, and that every loss is counted.
//!
//! Promises: it compares the nodes' final reports with what the history proves about which write
//! replaced which other:
//!
//! - each acknowledged write is `current`, `superseded` or `lost`, the same at all nodes; one is
//!   current, and it is the value that reads return;
//! - a write is `superseded` only if another writer may have read it before writing; it is never
//!   `lost` if one certainly had, and the write to which it was lost exists;
//! - the recorded losses are the writes whose fate is `lost`, with their values, at all nodes;
//! - the totals are the number of recorded losses (direct loss) and the number of writes on which
//!   the final values do not build (effective loss): exactly, where it is certain what each write
//!   replaced, otherwise within the bounds that follow from what is certain;
//! - a restored write is returned again.
//!
//! Relies on `causality` for what is certain, and on few writes with an unknown outcome.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::causality::{Key, keys};
use super::loss_model::{self, percent};
use super::lost_disks::LostDisks;
use crate::checker::anomalies::{Findings, at, number, shows, text};
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::history::{Event, History, Kind, Value};

mod effect;

use effect::Bounds;

/// The checker of fates.
#[derive(Clone, Copy, Debug)]
pub struct FateChecker;

/// The fate of a write at a node.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Fate<'a> {
    status: &'a str,
    by: Option<&'a str>,
    is_final: bool,
}

/// A recorded loss: key, value, and the write to which it was lost.
type LossEntry<'a> = (i64, Option<i64>, Option<&'a str>);

/// The final reports of the nodes.
#[derive(Default)]
struct FinalState<'a> {
    /// The fate of each write at each node, by key and receipt.
    fates: BTreeMap<(i64, &'a str), Vec<(u64, Fate<'a>)>>,
    /// The value of each key at each node.
    shown: BTreeMap<i64, Vec<(u64, Option<&'a str>)>>,
    conflicts: Vec<(&'a Event, BTreeMap<&'a str, LossEntry<'a>>)>,
    totals: Vec<&'a Event>,
    restored: Vec<&'a Event>,
}

impl Checker for FateChecker {
    fn name(&self) -> &'static str {
        "fates"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let lost_disks = LostDisks::of(history);
        let keys = keys(history, &lost_disks);
        let state = gather(history);
        let mut findings = Findings::default();
        let mut bounds = Bounds::default();
        for (key, record) in &keys {
            one_current(*key, record, &state, &mut findings);
            for index in 0..record.writes.len() {
                accounted(*key, record, index, &state, &mut findings);
            }
            bounds.add(
                record,
                |receipt| state.reported(*key, receipt).map(|fate| (fate.status, fate.by)),
                state.current(*key),
                &state.recorded(),
            );
        }
        conflicts(&keys, &state, &mut findings);
        totals(&state, &bounds, &mut findings);
        restored(&state, &mut findings);
        let writes = keys.values().flat_map(|key| &key.writes);
        let count = |wanted: fn(&super::causality::Write<'_>) -> bool| {
            writes.clone().filter(|write| wanted(write)).count()
        };
        let acknowledged = count(|write| write.kind == Kind::Ok);
        let direct = state.conflicts.first().map_or(0, |(_, lost)| lost.len());
        let effective = state.totals.first().and_then(|event| number(&event.value, 3));
        let figures = json!({
            "acknowledged": acknowledged, "unknown": count(|write| write.kind == Kind::Info),
            "uncertain": count(|write| write.kind == Kind::Ok && !write.is_certain()),
            "direct_loss": direct, "effective_loss": effective,
            "effective_at_least": bounds.least, "effective_at_most": bounds.most,
            "direct_percent": percent(wide(direct), wide(acknowledged)),
            "effective_percent": percent(effective.unwrap_or(0), wide(acknowledged)),
            "model": loss_model::of(history, &keys),
            "restored": state.restored.iter().filter(|event| text_of(event).is_some()).count(),
        });
        let own = if bounds.least == bounds.most {
            "exactly as computed from the history".to_owned()
        } else {
            format!("and {} to {} as computed from the history", bounds.least, bounds.most)
        };
        let fine = format!(
            "{acknowledged} acknowledged writes are accounted for at all nodes; {direct} were lost, and \
             {} have no effect, {own}",
            effective.unwrap_or(0)
        );
        let judged = state.fates.len().min(state.totals.len()).min(state.conflicts.len());
        findings.verdict(self.name(), u64::try_from(judged).unwrap_or(0), fine, figures)
    }
}

fn wide(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}

fn text_of(event: &Event) -> Option<i64> {
    at(&event.value, 2).as_int()
}

impl<'a> FinalState<'a> {
    /// Returns the fate that the first answering node reports.
    fn reported<'s>(&'s self, key: i64, receipt: &'s str) -> Option<&'s Fate<'s>> {
        self.fates.get(&(key, receipt))?.first().map(|(_, fate)| fate)
    }

    fn fate<'s>(&'s self, key: i64, receipt: &'s str) -> Option<&'s str> {
        self.reported(key, receipt).map(|fate| fate.status)
    }

    fn current(&self, key: i64) -> Option<&'a str> {
        self.shown.get(&key)?.first()?.1
    }

    /// Returns all values that are recorded as lost, by key.
    fn recorded(&self) -> BTreeSet<(i64, i64)> {
        let all = self.conflicts.iter().flat_map(|(_, lost)| lost.values());
        all.filter_map(|(key, value, _)| Some((*key, (*value)?))).collect()
    }
}

fn gather(history: &History) -> FinalState<'_> {
    let mut state = FinalState::default();
    for event in history.events.iter().filter(|event| event.kind == Kind::Ok) {
        let node = || number(&event.value, 0).unwrap_or_default();
        let key = || at(&event.value, 1).as_int().unwrap_or_default();
        match event.f.as_str() {
            "fates" => {
                for report in at(&event.value, 2).as_list().unwrap_or_default() {
                    let (Some(receipt), Some(status)) = (text(report, 0), text(report, 1)) else {
                        continue;
                    };
                    let is_final = *at(report, 3) == Value::Bool(true);
                    let fate = Fate { status, by: text(report, 2), is_final };
                    state.fates.entry((key(), receipt)).or_default().push((node(), fate));
                }
            }
            "shown" => state.shown.entry(key()).or_default().push((node(), text(&event.value, 2))),
            "conflicts" => {
                let lost = at(&event.value, 2).as_list().unwrap_or_default().iter();
                let lost = lost.filter_map(|lost| {
                    let key = text(lost, 1)?.strip_prefix('k')?.parse().ok()?;
                    let value = text(lost, 2).and_then(|value| value.parse().ok());
                    Some((text(lost, 0)?, (key, value, text(lost, 3))))
                });
                state.conflicts.push((event, lost.collect()));
            }
            "totals" => state.totals.push(event),
            "restore" => state.restored.push(event),
            _ => {}
        }
    }
    state
}

/// Checks that one write of a key is current, and that all nodes return it.
fn one_current(key: i64, record: &Key<'_>, state: &FinalState<'_>, findings: &mut Findings) {
    let shown: BTreeSet<Option<&str>> =
        state.shown.get(&key).into_iter().flatten().map(|(_, receipt)| *receipt).collect();
    let acknowledged = record.writes.iter().any(|write| write.kind == Kind::Ok);
    if shown.len() > 1 {
        findings.add(
            "shown-otherwise",
            format!("nodes return different writes of {key}: {shown:?}"),
            [],
        );
    } else if acknowledged && !shown.is_empty() && shown.contains(&None) {
        findings.add("lost-key", format!("key {key} was written, never deleted, and is gone"), []);
    }
    let current = state.current(key);
    for write in &record.writes {
        let Some(receipt) = write.receipt else { continue };
        let is_current = state.fate(key, receipt) == Some("current");
        if is_current && current != Some(receipt) {
            let words = format!("{receipt} of key {key} is current, but reads return {current:?}");
            findings.add("current-and-not-shown", words, shows([&write.operation]));
        }
        let fate = state.fate(key, receipt).filter(|_| current == Some(receipt));
        if let Some(fate) = fate.filter(|fate| *fate != "current") {
            let words =
                format!("{receipt} of key {key} is returned by reads, but its fate is {fate}");
            findings.add("shown-and-not-current", words, shows([&write.operation]));
        }
    }
}

/// Checks that the fate of a write is possible.
fn accounted(
    key: i64,
    record: &Key<'_>,
    index: usize,
    state: &FinalState<'_>,
    findings: &mut Findings,
) {
    let Some(write) = record.writes.get(index) else { return };
    let Some(fates) = write.receipt.and_then(|receipt| state.fates.get(&(key, receipt))) else {
        // Without any final report, nothing can be compared.
        if write.kind == Kind::Ok && !state.fates.is_empty() {
            let words = format!(
                "write {} of key {key} was acknowledged, but no node reported its fate",
                write.value
            );
            findings.add("unaccounted", words, shows([&write.operation]));
        }
        return;
    };
    let receipt = write.receipt.unwrap_or_default();
    let mut report = |kind: &str, words: String| {
        findings.add(
            kind,
            format!("write {} of key {key} ({receipt}) {words}", write.value),
            shows([&write.operation]),
        );
    };
    let Some((_, first)) = fates.first() else { return };
    if fates.iter().any(|(_, fate)| fate != first) {
        return report(
            "fates-differ",
            format!("has different fates at different nodes: {fates:?}"),
        );
    }
    let seen_by = |certain: bool| {
        record.writes.iter().find(|later| {
            if certain {
                later.is_certain() && later.shown == Some(index)
            } else {
                later.may_have_seen(index)
            }
        })
    };
    match first.status {
        "current" if seen_by(true).is_some() => {
            report("replaced-and-current", "is current, and a later write replaced it".into());
        }
        "current" => {}
        "superseded" => {
            if seen_by(false).is_none() {
                report(
                    "lost-in-silence",
                    "is called superseded, and no writer had been shown it".into(),
                );
            } else if !first.is_final {
                report("never-final", "is superseded, and that is not final".into());
            }
        }
        "lost" => {
            let by = first.by.unwrap_or("nobody");
            let winner = record.writes.iter().position(|other| other.receipt == Some(by));
            let unnamed = record.writes.iter().any(|other| other.receipt.is_none());
            if let Some(later) = seen_by(true) {
                let words =
                    format!("is called lost, but the writer of {} had read it", later.value);
                report("seen-and-lost", words);
            } else if winner == Some(index) || (winner.is_none() && !unnamed) {
                report("lost-to-nobody", format!("is lost to {by}, which is no write of this key"));
            } else if !first.is_final {
                report("never-final", "is lost, but not finally".into());
            }
        }
        other if write.kind == Kind::Ok => {
            report("unaccounted", format!("was acknowledged, and its fate is {other}"));
        }
        _ => {}
    }
}

/// Checks that the recorded losses are the lost writes, at each node.
fn conflicts(keys: &BTreeMap<i64, Key<'_>>, state: &FinalState<'_>, findings: &mut Findings) {
    let mut lost: BTreeMap<&str, (i64, Option<&str>)> = BTreeMap::new();
    for ((key, receipt), fates) in &state.fates {
        if let Some((_, fate)) = fates.first().filter(|(_, fate)| fate.status == "lost") {
            lost.insert(receipt, (*key, fate.by));
        }
    }
    let first = state.conflicts.first().map(|(_, recorded)| recorded);
    for (event, recorded) in &state.conflicts {
        let node = number(&event.value, 0).unwrap_or_default();
        if first != Some(recorded) {
            let words = format!("node {node} has recorded other conflicts than another node");
            findings.add("conflicts-differ", words, [event.index]);
        }
        for (receipt, (key, by)) in &lost {
            match recorded.get(receipt) {
                None => {
                    let words = format!(
                        "node {node} reports {receipt} as lost, but has no record of the loss"
                    );
                    findings.add("loss-not-recorded", words, [event.index]);
                }
                Some((at_key, _, by_then)) if (at_key, by_then) != (key, by) => {
                    let words =
                        format!("node {node}: {receipt} was lost to {by:?} and to {by_then:?}");
                    findings.add("misquoted-conflict", words, [event.index]);
                }
                Some(_) => {}
            }
        }
        for (receipt, (key, value, _)) in recorded {
            let write = value.and_then(|value| {
                let record = keys.get(key)?;
                record.writes.get(*record.values.get(&value)?)
            });
            let named = write.and_then(|write| write.receipt);
            let words =
                || format!("node {node} has a conflict {receipt} of key {key} with {value:?}");
            match write {
                None => findings.add("conflict-of-nobody", words(), [event.index]),
                Some(_) if named.is_some_and(|named| named != *receipt) => {
                    findings.add("misquoted-conflict", words(), [event.index]);
                }
                Some(write) if write.kind == Kind::Ok && !lost.contains_key(receipt) => {
                    let words = format!("{}, whose fate is not `lost`", words());
                    findings.add("recorded-and-not-lost", words, [event.index]);
                }
                Some(_) => {}
            }
        }
    }
}

/// Checks the totals against the history.
fn totals(state: &FinalState<'_>, bounds: &Bounds, findings: &mut Findings) {
    for event in &state.totals {
        let node = number(&event.value, 0).unwrap_or_default();
        let [lost, effective, pending] = [2, 3, 4].map(|index| number(&event.value, index));
        if pending != Some(0) {
            let words = format!("node {node} still has {pending:?} losses that are not final");
            findings.add("never-final", words, [event.index]);
        }
        let own = state
            .conflicts
            .iter()
            .find(|(other, _)| number(&other.value, 0) == Some(node))
            .and_then(|(_, recorded)| u64::try_from(recorded.len()).ok());
        if lost != own {
            let words =
                format!("node {node} counts {lost:?} lost writes, but has recorded {own:?}");
            findings.add("wrong-direct-loss", words, [event.index]);
        }
        if !effective.is_some_and(|effective| (bounds.least..=bounds.most).contains(&effective)) {
            let words = format!(
                "node {node} counts {effective:?} writes without effect; by what writers had been shown it \
                 is {} to {}",
                bounds.least, bounds.most
            );
            findings.add("wrong-effective-loss", words, [event.index]);
        }
    }
}

/// Checks that a restored value is returned, at its node at once and at all nodes at the end.
fn restored(state: &FinalState<'_>, findings: &mut Findings) {
    for event in &state.restored {
        let Some(value) = text_of(event) else { continue };
        for seen in at(&event.value, 3).as_list().unwrap_or_default() {
            if at(seen, 1).as_int() != Some(value) {
                let words = format!(
                    "{value} was restored, but node {} returns {}",
                    at(seen, 0),
                    at(seen, 1)
                );
                findings.add("not-restored", words, [event.index]);
            }
        }
    }
}

#[cfg(test)]
mod tests;
