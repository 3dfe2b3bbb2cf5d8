//! Determines which write replaced which other, from the history alone.
//!
//! Why it exists: what nodes report about lost writes must be compared with something that does not
//! come from these reports: what each writer had read before it wrote.
//!
//! A write replaces what its writer had read, if its node still has that when the write is
//! executed. Only writes from other nodes can come in between, since writers of one key at one node
//! take turns. So the *rivals* of a write are those that had begun by then and of which nothing
//! proves that its node already had them; without rivals, its parent is certain. A node has what it
//! accepted, what it returned, and everything that these writes had read, since a write is never
//! applied before what it replaces.
//!
//! Responses contain the node's vector (`heard`): rivals are only those writes that were not in it
//! when the writer read, and were in it after the write.
//!
//! A rival may have been sent long before and still not have arrived, for example during a
//! partition. So rivals are removed that provably had not arrived: a node that returns a value that
//! a write `y` has certainly replaced does not have `y`, and hence nothing that was sent later to
//! `y`'s node, since the writes of a node arrive in order. (This holds only if no node was
//! restarted, which makes it a new writer.)
//!
//! Promises: what is called certain holds for any behaviour of network and clocks. Relies on: no
//! key is deleted.

use std::collections::{BTreeMap, BTreeSet};

use super::lost_disks::LostDisks;
use super::version_vector::{Dot, VersionVector};
use crate::checker::anomalies::{at, ended, extra, extra_number, text};
use crate::history::faults::{Outcome, windows};
use crate::history::{Event, History, Kind, Operation, Value};

/// A write that was not refused.
#[derive(Clone, Debug)]
pub(super) struct Write<'a> {
    pub(super) operation: Operation<'a>,
    pub(super) kind: Kind,
    pub(super) value: i64,
    /// Its receipt, if it is known.
    pub(super) receipt: Option<&'a str>,
    /// The write that its writer had read.
    pub(super) shown: Option<usize>,
    /// Whether it contained the context of that read.
    pub(super) context: bool,
    /// The writes that may have come in between.
    pub(super) rivals: BTreeSet<usize>,
}

impl Write<'_> {
    /// Returns whether it is certain what it replaced.
    pub(super) fn is_certain(&self) -> bool {
        self.kind == Kind::Ok && self.rivals.is_empty()
    }

    /// Returns whether it was acknowledged, even if its disk was lost later.
    pub(super) fn was_acknowledged(&self) -> bool {
        self.operation.kind() == Kind::Ok
    }

    /// Returns when it was sent, or a slightly earlier time.
    pub(super) fn sent(&self) -> u64 {
        let sent_us = self.operation.complete.and_then(|event| extra_number(event, "sent-us"));
        let nanos = sent_us.unwrap_or(0).saturating_mul(1000);
        self.operation.invoke.time.saturating_add(nanos)
    }

    /// Returns whether it may have replaced the other write, after its writer had read it.
    pub(super) fn may_have_seen(&self, other: usize) -> bool {
        self.shown == Some(other) || (!self.context && self.rivals.contains(&other))
    }
}

/// The writes to one key.
#[derive(Debug, Default)]
pub(super) struct Key<'a> {
    pub(super) writes: Vec<Write<'a>>,
    /// The index of the write of each value.
    pub(super) values: BTreeMap<i64, usize>,
}

/// Returns the writes to all keys.
pub(super) fn keys<'a>(history: &'a History, lost_disks: &LostDisks) -> BTreeMap<i64, Key<'a>> {
    let operations = history.operations();
    let mut keys: BTreeMap<i64, Key<'a>> = BTreeMap::new();
    let mut observations: BTreeMap<i64, Vec<Observation>> = BTreeMap::new();
    for operation in operations.iter().filter(|operation| operation.invoke.f == "write") {
        let value = &operation.invoke.value;
        let (Some(key), Some(value)) = (at(value, 0).as_int(), at(value, 1).as_int()) else {
            continue;
        };
        let kind = lost_disks.kind(operation);
        if kind != Kind::Fail {
            let key = keys.entry(key).or_default();
            key.values.insert(value, key.writes.len());
            key.writes.push(Write {
                operation: *operation,
                kind,
                value,
                receipt: operation.complete.and_then(|event| extra(event, "receipt").as_text()),
                shown: None,
                context: extra_of(operation, "context") == Some(&Value::Bool(true)),
                rivals: BTreeSet::new(),
            });
        }
    }
    for operation in &operations {
        let Some(event) = operation.complete else { continue };
        let key = at(&operation.invoke.value, 0).as_int().unwrap_or_default();
        let Some(known) = keys.get_mut(&key) else { continue };
        if let ("read" | "write", Some(node)) = (operation.invoke.f.as_str(), event.node) {
            let shown = known.shown_by(event);
            let began = operation.invoke.time;
            observations.entry(key).or_default().push(Observation {
                began,
                time: event.time,
                node,
                shown,
            });
        }
    }
    for event in history.events.iter().filter(|e| e.f == "shown" && e.kind == Kind::Ok) {
        let (key, value) = (at(&event.value, 1).as_int(), at(&event.value, 3).as_int());
        if let (Some(key), Some(value)) = (key.and_then(|key| keys.get_mut(&key)), value) {
            key.name(value, text(&event.value, 2));
        }
    }
    for (key, known) in &mut keys {
        known.find_parents();
        known.find_rivals(observations.get(key).map(Vec::as_slice).unwrap_or_default());
        known.ask_vectors();
    }
    if lost_disks.is_empty() && !starts_again(history) {
        for _ in 0..ROUNDS {
            let lacks = KnownMissing::of(&keys, &observations);
            keys.values_mut().for_each(|key| lacks.sharpen(key));
        }
    }
    keys
}

/// The number of passes: what is certain after one pass makes more certain in the next.
const ROUNDS: usize = 3;
/// Faults that restart no node.
const KEEPING: &[&str] =
    &["partition", "packet", "pause", "clock", "slow", "gray", "heal", "link-delay", "silence"];

/// Returns whether nodes may have been restarted.
fn starts_again(history: &History) -> bool {
    windows(history).iter().any(|window| {
        window.outcome != Outcome::Skipped && !KEEPING.contains(&window.name.as_str())
    })
}

/// A node that returned a write.
struct Observation {
    /// The request was sent at this time or later.
    began: u64,
    /// The response had arrived by then.
    time: u64,
    node: u32,
    shown: Option<usize>,
}

/// Writes that nodes certainly lacked: by reading and writing node, when, and from which time on
/// the writes were missing.
#[derive(Default)]
struct KnownMissing(BTreeMap<(u32, u32), BTreeMap<u64, u64>>);

impl KnownMissing {
    fn of(keys: &BTreeMap<i64, Key<'_>>, observations: &BTreeMap<i64, Vec<Observation>>) -> Self {
        let mut all: BTreeMap<(u32, u32), Vec<(u64, u64)>> = BTreeMap::new();
        for (key, known) in keys {
            // For each replaced write: the node of the write that replaced it, and when that was
            // answered.
            let mut replaced: BTreeMap<usize, Vec<(u32, u64)>> = BTreeMap::new();
            for write in known.writes.iter().filter(|write| write.is_certain()) {
                if let (Some(shown), Some(node)) = (write.shown, node_of(write)) {
                    replaced.entry(shown).or_default().push((node, ended(&write.operation)));
                }
            }
            for observation in observations.get(key).into_iter().flatten() {
                let replaced = observation.shown.and_then(|shown| replaced.get(&shown));
                for (writer, answered) in replaced.into_iter().flatten() {
                    let pair = (observation.node, *writer);
                    all.entry(pair).or_default().push((observation.began, *answered));
                }
            }
        }
        // What was missing at one time was also missing before.
        let least = |mut seen: Vec<(u64, u64)>| {
            seen.sort_unstable_by(|a, b| b.cmp(a));
            let mut least = u64::MAX;
            let down = seen.into_iter().map(|(at, since)| {
                least = least.min(since);
                (at, least)
            });
            down.collect::<BTreeMap<u64, u64>>()
        };
        Self(all.into_iter().map(|(pair, seen)| (pair, least(seen))).collect())
    }

    /// Removes rivals that had not arrived by the time of the response.
    fn sharpen(&self, key: &mut Key<'_>) {
        let sent: Vec<(Option<u32>, u64, Kind)> =
            key.writes.iter().map(|write| (node_of(write), write.sent(), write.kind)).collect();
        for write in key.writes.iter_mut().filter(|write| write.kind == Kind::Ok) {
            let (node, answered) = (node_of(write), ended(&write.operation));
            write.rivals.retain(|rival| {
                let Some((Some(writer), sent, _)) = sent.get(*rival) else { return true };
                let lacks = node.and_then(|node| self.0.get(&(node, *writer)));
                let lacks = lacks.and_then(|lacks| lacks.range(answered..).next());
                lacks.is_none_or(|(_, since)| sent < since)
            });
        }
    }
}

fn extra_of<'a>(operation: &Operation<'a>, name: &str) -> Option<&'a Value> {
    operation.complete.map(|event| extra(event, name))
}

/// The events of the analysis, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum TimelineEvent {
    /// A writer is about to read from its node.
    Looks(usize),
    /// A write is sent, and may be applied anywhere from now on.
    Begins(usize),
    /// A writer has received its response.
    Ends(usize),
    /// A node has returned a write.
    Showed(usize),
}

impl<'a> Key<'a> {
    /// Returns the write that a response contained; its receipt is known from now on.
    fn shown_by(&mut self, event: &'a Event) -> Option<usize> {
        self.name(extra(event, "shown-value").as_int()?, extra(event, "shown").as_text())
    }

    /// Records the receipt of the write of a value, which may have had no response itself.
    fn name(&mut self, value: i64, receipt: Option<&'a str>) -> Option<usize> {
        let index = self.values.get(&value).copied()?;
        self.writes.get_mut(index)?.receipt.get_or_insert(receipt?);
        Some(index)
    }

    fn find_parents(&mut self) {
        let parents: Vec<Option<usize>> = self
            .writes
            .iter()
            .map(|write| {
                let value = extra_of(&write.operation, "shown-value")?.as_int()?;
                self.values.get(&value).copied()
            })
            .collect();
        for (write, parent) in self.writes.iter_mut().zip(parents) {
            write.shown = parent;
        }
    }

    fn find_rivals(&mut self, observations: &[Observation]) {
        let mut steps: Vec<(u64, TimelineEvent)> = Vec::new();
        for (index, write) in self.writes.iter().enumerate() {
            let after = |name| {
                let micros = write.operation.complete.and_then(|event| extra_number(event, name));
                let nanos = micros.unwrap_or(0).saturating_mul(1000);
                write.operation.invoke.time.saturating_add(nanos)
            };
            steps.push((after("sent-us"), TimelineEvent::Begins(index)));
            steps.push((after("waited-us"), TimelineEvent::Looks(index)));
            // A write without a response may be applied at any later time.
            let is_over = write.was_acknowledged();
            let ends = if is_over { ended(&write.operation) } else { u64::MAX };
            steps.push((ends, TimelineEvent::Ends(index)));
        }
        let showed = observations.iter().enumerate();
        steps.extend(showed.map(|(index, seen)| (seen.time, TimelineEvent::Showed(index))));
        steps.sort_unstable();
        let mut unseen = UnseenWrites::default();
        for (_, step) in steps {
            match step {
                TimelineEvent::Begins(index) => {
                    unseen.begin(index);
                    for other in &unseen.open {
                        self.add_rival(*other, index);
                    }
                }
                TimelineEvent::Looks(index) => {
                    let Some(write) = self.writes.get(index) else { continue };
                    let node = node_of(write);
                    if let Some(shown) = write.shown {
                        unseen.know(node, shown, &self.writes);
                    }
                    for rival in unseen.at(node).clone() {
                        self.add_rival(index, rival);
                    }
                    unseen.open.insert(index);
                }
                TimelineEvent::Ends(index) => {
                    unseen.open.remove(&index);
                    if let Some(write) = self.writes.get(index).filter(|w| w.kind == Kind::Ok) {
                        unseen.know(node_of(write), index, &self.writes);
                    }
                }
                TimelineEvent::Showed(index) => {
                    if let Some(Observation { node, shown: Some(shown), .. }) =
                        observations.get(index)
                    {
                        unseen.know(Some(*node), *shown, &self.writes);
                    }
                }
            }
        }
    }
}

impl Key<'_> {
    /// Removes rivals that were in the node's vector when the writer read, and those that were not
    /// in it after the write.
    fn ask_vectors(&mut self) {
        let dots: Vec<Option<Dot>> =
            self.writes.iter().map(|write| write.receipt.and_then(Dot::read)).collect();
        for write in self.writes.iter_mut().filter(|write| write.was_acknowledged()) {
            let vector =
                |name| extra_of(&write.operation, name)?.as_text().and_then(VersionVector::read);
            let (Some(before), Some(after)) = (vector("heard-before"), vector("heard")) else {
                continue;
            };
            write.rivals.retain(|rival| match dots.get(*rival).copied().flatten() {
                Some(dot) => after.has(dot) && !before.has(dot),
                None => true,
            });
        }
    }

    /// Adds a rival, unless it is from the same node, whose writers take turns.
    fn add_rival(&mut self, index: usize, rival: usize) {
        let takes_turns = |rival: &Write<'_>, write: &Write<'_>| {
            rival.kind == Kind::Ok && node_of(rival) == node_of(write)
        };
        let is_rival = match (self.writes.get(rival), self.writes.get(index)) {
            (Some(other), Some(write)) => rival != index && !takes_turns(other, write),
            _ => false,
        };
        if let (true, Some(write)) = (is_rival, self.writes.get_mut(index)) {
            write.rivals.insert(rival);
        }
    }
}

fn node_of(write: &Write<'_>) -> Option<u32> {
    write.operation.complete.and_then(|event| event.node)
}

/// For each node, the writes that it is not known to have.
#[derive(Default)]
struct UnseenWrites {
    begun: BTreeSet<usize>,
    nodes: BTreeMap<u32, BTreeSet<usize>>,
    /// Writers between their read and their response.
    open: BTreeSet<usize>,
}

impl UnseenWrites {
    fn begin(&mut self, index: usize) {
        self.begun.insert(index);
        for unseen in self.nodes.values_mut() {
            unseen.insert(index);
        }
    }

    fn at(&mut self, node: Option<u32>) -> &BTreeSet<usize> {
        match node {
            Some(node) => self.nodes.entry(node).or_insert_with(|| self.begun.clone()),
            None => &self.begun,
        }
    }

    /// Records that a node has this write, and hence everything on which it builds.
    fn know(&mut self, node: Option<u32>, index: usize, writes: &[Write<'_>]) {
        let Some(node) = node else { return };
        let unseen = self.nodes.entry(node).or_insert_with(|| self.begun.clone());
        let mut next = Some(index);
        while let Some(index) = next {
            // The ancestors of a known write were already handled.
            if !unseen.remove(&index) {
                return;
            }
            next = writes.get(index).and_then(|write| write.shown);
        }
    }
}

#[cfg(test)]
mod tests;
