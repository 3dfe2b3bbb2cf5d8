//! Checks that types with merging writes have lost nothing.
//!
//! Promises: every rule holds for any delays and partitions, and none needs a clock.
//!
//! - Counters: the final sum consists of all acknowledged additions and of some of those with an
//!   unknown outcome. Before the end, a node returns at least its own additions.
//! - Sets: an element whose insertion no removal can have seen exists. An element is gone if an
//!   acknowledged removal has seen each of its insertions: a removal sees what its own node
//!   accepted before, and what its node returned just before, if that was inserted only once.
//! - Maps: a field that one thread writes at one node has its last acknowledged value, or one with
//!   an unknown outcome; `hits` is a counter and `tags` a set; no write counts as lost.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};

use super::lost_disks::LostDisks;
use crate::checker::anomalies::{Findings, at, ended, extra, number, shows, text};
use crate::checker::verdict::Verdict;
use crate::checker::{Budget, Checker};
use crate::history::{Event, History, Kind, Operation, Value};

/// The checker of merging types.
#[derive(Clone, Copy, Debug)]
pub struct Merging;

type Ops<'a> = Vec<(Operation<'a>, Kind)>;

/// The operations on the keys of one namespace: by type, key and, for sets, element.
#[derive(Default)]
struct Done<'a> {
    adds: BTreeMap<&'a Value, Ops<'a>>,
    inserts: BTreeMap<(&'a Value, i64), Ops<'a>>,
    removes: BTreeMap<(&'a Value, i64), Ops<'a>>,
    fields: BTreeMap<&'a Value, Ops<'a>>,
    hits: BTreeMap<&'a Value, Ops<'a>>,
    tags: BTreeMap<&'a Value, Ops<'a>>,
    reads: Vec<(Operation<'a>, &'a Event)>,
    states: Vec<&'a Event>,
    totals: Vec<&'a Event>,
}

impl Checker for Merging {
    fn name(&self) -> &'static str {
        "merging"
    }

    fn check(&self, history: &History, _: Budget) -> Verdict {
        let lost_disks = LostDisks::of(history);
        let done = gather(history, &lost_disks);
        let mut findings = Findings::default();
        for (operation, read) in &done.reads {
            match text(&read.value, 0) {
                Some("counter") => own_additions(&done, operation, read, &mut findings),
                _ => own_elements(&done, operation, read, &mut findings),
            }
        }
        let mut judged = 0;
        for event in &done.states {
            for pair in at(&event.value, 2).as_list().unwrap_or_default() {
                judged += 1;
                let (key, contents) = (at(pair, 0), at(pair, 1));
                match text(&event.value, 1) {
                    Some("counter") => {
                        let sum = contents.as_int().map(i128::from);
                        counter(&done.adds, key, sum, event, &mut findings);
                    }
                    Some("set") => set(&done, key, contents, event, &mut findings),
                    _ => map(&done, key, &fields(contents), event, &mut findings),
                }
            }
        }
        for event in done.totals.iter().filter(|_| lost_disks.is_empty()) {
            let count = |index| number(&event.value, index);
            if (count(2), count(3)) != (Some(0), Some(0)) {
                let words = format!(
                    "each field has only one writer at one node, but writes were lost: {}",
                    event.value
                );
                findings.add("conflict-between-fields", words, [event.index]);
            }
        }
        let unknown = all(&done).filter(|(_, kind)| *kind == Kind::Info).count();
        let fine = format!(
            "{judged} keys hold what was acknowledged{}",
            if unknown == 0 { ", exactly" } else { " and nothing that was not sent" }
        );
        let figures = json!({
            "additions": done.adds.values().map(Vec::len).sum::<usize>(),
            "elements": done.inserts.len(), "unknown": unknown, "reads": done.reads.len(),
        });
        findings.verdict(self.name(), judged, fine, figures)
    }
}

fn all<'a, 'b>(done: &'b Done<'a>) -> impl Iterator<Item = &'b (Operation<'a>, Kind)> {
    let by_key = [&done.adds, &done.fields, &done.hits, &done.tags];
    let by_element = [&done.inserts, &done.removes];
    let keyed = by_key.into_iter().flat_map(|ops| ops.values().flatten());
    keyed.chain(by_element.into_iter().flat_map(|ops| ops.values().flatten()))
}

fn gather<'a>(history: &'a History, lost_disks: &LostDisks) -> Done<'a> {
    let mut done = Done::default();
    for operation in history.operations() {
        let (key, kind) = (at(&operation.invoke.value, 1), lost_disks.kind(&operation));
        let element = (key, at(&operation.invoke.value, 2).as_int().unwrap_or_default());
        let ended = operation.complete.filter(|event| event.kind == Kind::Ok);
        let taken = (operation, kind);
        match (operation.invoke.f.as_str(), ended) {
            (_, None) if kind == Kind::Fail => {}
            ("add", _) => done.adds.entry(key).or_default().push(taken),
            ("insert", _) => done.inserts.entry(element).or_default().push(taken),
            ("remove", _) => done.removes.entry(element).or_default().push(taken),
            ("field", _) => done.fields.entry(key).or_default().push(taken),
            ("hit", _) => done.hits.entry(key).or_default().push(taken),
            ("tag", _) => done.tags.entry(key).or_default().push(taken),
            ("read", Some(event)) => done.reads.push((operation, event)),
            ("state", Some(event)) => done.states.push(event),
            ("totals", Some(event)) => done.totals.push(event),
            _ => {}
        }
    }
    done
}

fn amount(operation: &Operation<'_>) -> i128 {
    at(&operation.invoke.value, 2).as_int().map_or(0, i128::from)
}

fn node(operation: &Operation<'_>) -> Option<u32> {
    operation.complete.and_then(|event| event.node)
}

/// Returns whether a node acknowledged an operation before another one began.
fn taken_before(first: &(Operation<'_>, Kind), at_node: Option<u32>, began: u64) -> bool {
    first.1 == Kind::Ok && node(&first.0) == at_node && ended(&first.0) < began
}

/// Checks the final sum of a counter.
fn counter(
    adds: &BTreeMap<&Value, Ops<'_>>,
    key: &Value,
    sum: Option<i128>,
    event: &Event,
    findings: &mut Findings,
) {
    let ops = adds.get(key).map(Vec::as_slice).unwrap_or_default();
    let (mut least, mut most) = (0, 0);
    for (operation, kind) in ops {
        let by = amount(operation);
        least += if *kind == Kind::Ok { by } else { by.min(0) };
        most += if *kind == Kind::Ok { by } else { by.max(0) };
    }
    let sum = sum.unwrap_or(0);
    if !(least..=most).contains(&sum) {
        let is = if least == most { format!("{least}") } else { format!("{least} to {most}") };
        let words = format!(
            "the counter {key} is {sum} at the end ({}), and the additions make {is}",
            event.value.as_list().and_then(|items| items.first()).unwrap_or(&Value::Nil)
        );
        findings.add("wrong-sum", words, [event.index]);
    }
}

/// Checks that a node's sum contains at least the additions that the node itself had acknowledged.
fn own_additions(
    done: &Done<'_>,
    operation: &Operation<'_>,
    read: &Event,
    findings: &mut Findings,
) {
    let key = at(&read.value, 1);
    let Some(sum) = at(&read.value, 2).as_int().map(i128::from) else { return };
    let (mut least, mut most) = (0, 0);
    for add in done.adds.get(key).into_iter().flatten() {
        let by = amount(&add.0);
        if taken_before(add, read.node, operation.invoke.time) {
            least += by;
            most += by;
        } else if add.0.invoke.time < read.time {
            least += by.min(0);
            most += by.max(0);
        }
    }
    if !(least..=most).contains(&sum) {
        let words = format!(
            "node {} shows {sum} of counter {key}; with what it took itself before it must be {least} \
             to {most}",
            read.node.unwrap_or_default()
        );
        findings.add("own-addition-missing", words, shows([operation]));
    }
}

/// Checks that a node returns the elements that it accepted itself, if no client tried to remove
/// them.
fn own_elements(done: &Done<'_>, operation: &Operation<'_>, read: &Event, findings: &mut Findings) {
    let key = at(&read.value, 1);
    let shown = elements(at(&read.value, 2));
    for ((_, element), inserts) in done.inserts.range((key, i64::MIN)..=(key, i64::MAX)) {
        let removes = done.removes.get(&(key, *element)).into_iter().flatten();
        let touched = removes.into_iter().any(|(remove, _)| remove.invoke.time < read.time);
        let own = inserts.iter().find(|i| taken_before(i, read.node, operation.invoke.time));
        if let (Some((insert, _)), false, false) = (own, touched, shown.contains(element)) {
            let words = format!(
                "node {} accepted the element {element} of {key}, but does not return it later",
                read.node.unwrap_or_default()
            );
            findings.add("own-element-missing", words, shows([insert, operation]));
        }
    }
    for element in &shown {
        let inserts = done.inserts.get(&(key, *element)).into_iter().flatten();
        if !inserts.into_iter().any(|(insert, _)| insert.invoke.time < read.time) {
            let words = format!("the element {element} of {key} was returned, but never inserted");
            findings.add("unexpected-element", words, shows([operation]));
        }
    }
}

fn elements(value: &Value) -> BTreeSet<i64> {
    value.as_list().unwrap_or_default().iter().filter_map(Value::as_int).collect()
}

/// Checks the final elements of a set.
fn set(done: &Done<'_>, key: &Value, contents: &Value, event: &Event, findings: &mut Findings) {
    let shown = elements(contents);
    let none = Vec::new();
    let at_node = number(&event.value, 0).unwrap_or_default();
    for ((_, element), inserts) in done.inserts.range((key, i64::MIN)..=(key, i64::MAX)) {
        let removes = done.removes.get(&(key, *element)).unwrap_or(&none);
        let unseen = inserts.iter().find(|(insert, kind)| {
            let before = |(remove, _): &(Operation<'_>, Kind)| ended(remove) < insert.invoke.time;
            *kind == Kind::Ok && removes.iter().all(before)
        });
        if let (Some((insert, _)), false) = (unseen, shown.contains(element)) {
            let words = format!(
                "the element {element} of {key} is not there at node {at_node}, though no removal can \
                 have seen its insertion"
            );
            findings.add("lost-element", words, shows([insert]).chain([event.index]));
        }
        let removed = |insert: &(Operation<'_>, Kind)| {
            removes.iter().any(|remove| surely_saw(remove, insert, inserts))
        };
        if shown.contains(element) && inserts.iter().all(removed) {
            let words = format!(
                "the element {element} of {key} is there at node {at_node}, though each insertion was \
                 seen by a removal"
            );
            let all = inserts.iter().chain(removes).map(|(operation, _)| operation);
            findings.add("removed-element", words, shows(all).chain([event.index]));
        }
    }
    for element in shown.iter().filter(|element| !done.inserts.contains_key(&(key, **element))) {
        let words = format!("the element {element} of {key} exists, but was never inserted");
        findings.add("unexpected-element", words, [event.index]);
    }
}

/// Returns whether a removal certainly removed this insertion.
fn surely_saw(
    (remove, kind): &(Operation<'_>, Kind),
    insert: &(Operation<'_>, Kind),
    inserts: &[(Operation<'_>, Kind)],
) -> bool {
    let shown = remove.complete.is_some_and(|event| *extra(event, "shown") == Value::Bool(true));
    let until = ended(remove);
    let only = inserts.iter().filter(|(other, _)| other.invoke.time < until).count() == 1
        && insert.0.invoke.time < until;
    let own = taken_before(insert, node(remove), remove.invoke.time);
    *kind == Kind::Ok && (own || (shown && only))
}

/// Checks the final fields of a map.
fn map(done: &Done<'_>, key: &Value, contents: &Json, event: &Event, findings: &mut Findings) {
    let mut last: BTreeMap<&str, (Option<i64>, &Operation<'_>)> = BTreeMap::new();
    let mut unknown: BTreeSet<i64> = BTreeSet::new();
    for (operation, kind) in done.fields.get(key).into_iter().flatten() {
        let value = at(&operation.invoke.value, 2).as_int();
        match operation.complete.and_then(|event| extra(event, "field").as_text()) {
            Some(field) if *kind == Kind::Ok => {
                last.insert(field, (value, operation));
            }
            _ => unknown.extend(value),
        }
    }
    for (field, (value, operation)) in last {
        let found = contents.get(field).and_then(Json::as_i64);
        if found != value && !found.is_some_and(|found| unknown.contains(&found)) {
            let words = format!(
                "the field {field} of {key} is {found:?}, but its only writer last wrote {value:?}"
            );
            findings.add("lost-field", words, shows([operation]).chain([event.index]));
        }
    }
    counter(
        &done.hits,
        key,
        contents.get("hits").and_then(Json::as_i64).map(i128::from),
        event,
        findings,
    );
    let tags = contents.get("tags").and_then(Json::as_array).cloned().unwrap_or_default();
    let tags: BTreeSet<i64> =
        tags.iter().filter_map(|tag| tag.as_str().and_then(|tag| tag.parse().ok())).collect();
    for (operation, kind) in done.tags.get(key).into_iter().flatten() {
        let tag = at(&operation.invoke.value, 2).as_int();
        if *kind == Kind::Ok && tag.is_some_and(|tag| !tags.contains(&tag)) {
            let words = format!("the tag {tag:?} of {key} is missing, but tags are never removed");
            findings.add("lost-element", words, shows([operation]).chain([event.index]));
        }
    }
}

/// Returns the fields of a map from its text in the history.
fn fields(text: &Value) -> Json {
    text.as_text().and_then(|text| serde_json::from_str(text).ok()).unwrap_or(Json::Null)
}

#[cfg(test)]
mod tests;
