//! Compares the latencies of nodes without a majority with those of the same nodes before.
//!
//! Why it exists: the responses show that a minority continues to serve requests; only figures show
//! that it does so as fast as before, for reads and for writes.
//!
//! Promises: a node counts as isolated while it can reach, in both directions, fewer nodes than a
//! majority; an operation counts if it began and ended within that time. *Before* are operations at
//! the same node while no link was broken, before its last partition. Nothing here affects the
//! verdict.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value as Json, json};

use crate::checker::anomalies::ended;
use crate::history::faults::Window;
use crate::history::{Operation, Value};

/// Latencies in nanoseconds.
#[derive(Debug, Default)]
struct Sides {
    before: Vec<u64>,
    cut: Vec<u64>,
}

/// The latencies of nodes on the smaller side.
#[derive(Debug, Default)]
pub(super) struct CutOff {
    /// When each node was isolated.
    times: BTreeMap<u32, Vec<(u64, u64)>>,
    reads: Sides,
    writes: Sides,
}

impl CutOff {
    /// Returns which nodes these faults isolated, and when.
    pub(super) fn of(windows: &[Window]) -> Self {
        let mut times: BTreeMap<u32, Vec<(u64, u64)>> = BTreeMap::new();
        for window in windows.iter().filter(|window| window.name == "partition") {
            for node in alone(&window.value) {
                times.entry(node).or_default().push((window.begin, window.end));
            }
        }
        Self { times, ..Self::default() }
    }

    /// Adds an answered operation; `is_cut` says whether any link was broken meanwhile.
    pub(super) fn add(&mut self, operation: &Operation<'_>, took: u64, is_cut: bool) {
        let node = operation.complete.and_then(|event| event.node);
        let Some(times) = node.and_then(|node| self.times.get(&node)) else { return };
        let (begin, end) = (operation.invoke.time, ended(operation));
        let sides = if operation.invoke.f == "read" { &mut self.reads } else { &mut self.writes };
        if times.iter().any(|(from, to)| *from <= begin && end <= *to) {
            sides.cut.push(took);
        } else if !is_cut && times.iter().any(|(from, _)| end < *from) {
            sides.before.push(took);
        }
    }

    /// Returns all figures.
    pub(super) fn figures(&mut self) -> Json {
        let as_json = |sides: &mut Sides| json!({ "before": latencies(&mut sides.before), "cut_off": latencies(&mut sides.cut) });
        json!({
            "nodes": self.times.keys().collect::<Vec<_>>(), "reads": as_json(&mut self.reads),
            "writes": as_json(&mut self.writes),
        })
    }

    /// Returns both latencies as text, or nothing when no node was isolated.
    pub(super) fn words(&self) -> String {
        let side = |name: &str, sides: &Sides| {
            let [before, cut] = [&sides.before, &sides.cut].map(|times| {
                let at = |permille: usize| {
                    let index = (times.len() * permille / 1000).min(times.len().saturating_sub(1));
                    let micros = times.get(index).map_or(0, |nanos| nanos / 1000);
                    format!("{}.{} ms", micros / 1000, micros % 1000 / 100)
                };
                format!("{} (p99 {})", at(500), at(990))
            });
            format!("{name} in {cut}, before in {before}")
        };
        if self.reads.cut.is_empty() && self.writes.cut.is_empty() {
            return String::new();
        }
        format!(
            "; nodes without a majority answered {}; {}",
            side("reads", &self.reads),
            side("writes", &self.writes)
        )
    }
}

/// Returns the nodes that, themselves included, reach no majority, from the cut links: `{from [to
/// …]}`.
fn alone(value: &Value) -> Vec<u32> {
    let Value::Map(pairs) = value else { return Vec::new() };
    let cut = pairs.iter().find(|(name, _)| name.as_text() == Some("cut")).map(|(_, cut)| cut);
    let Some(Value::Map(cut)) = cut else { return Vec::new() };
    let node = |value: &Value| match value {
        Value::Text(text) => text.parse().ok(),
        value => u32::try_from(value.as_int()?).ok(),
    };
    let mut cut_off: BTreeMap<u32, BTreeSet<u32>> = BTreeMap::new();
    for (from, to) in cut {
        for to in to.as_list().unwrap_or_default() {
            let (Some(from), Some(to)) = (node(from), node(to)) else { continue };
            cut_off.entry(from).or_default().insert(to);
            cut_off.entry(to).or_default().insert(from);
        }
    }
    // A node without cut links is in no pair: the largest number is a lower bound of the number of
    // nodes.
    let nodes = usize::try_from(cut_off.keys().last().copied().unwrap_or(0)).unwrap_or(0);
    let small = |cut_off: &BTreeSet<u32>| nodes.saturating_sub(cut_off.len()) <= nodes / 2;
    cut_off.iter().filter(|(_, cut_off)| small(cut_off)).map(|(node, _)| *node).collect()
}

pub(super) fn latencies(times: &mut [u64]) -> Json {
    times.sort_unstable();
    let at = |of: usize| {
        let index = (times.len() * of / 1000).min(times.len().saturating_sub(1));
        times.get(index).map(|nanos| nanos / 1000)
    };
    json!({
        "operations": times.len(), "median_us": at(500), "p99_us": at(990),
        "slowest_us": times.last().map(|nanos| nanos / 1000),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::faults::windows;
    use crate::history::test_script::Script;
    use crate::history::{Kind, Process};

    fn cut(pairs: &[(&str, &[i64])]) -> Value {
        let pairs = pairs.iter().map(|(from, to)| (Value::from(*from), Value::from(to.to_vec())));
        Value::Map(vec![(Value::Keyword("cut".into()), Value::Map(pairs.collect()))])
    }

    #[test]
    fn a_node_that_reaches_no_majority_is_cut_off() {
        assert_eq!(alone(&cut(&[("1", &[2, 3]), ("2", &[1]), ("3", &[1])])), [1]);
        assert_eq!(alone(&cut(&[("1", &[2, 3]), ("2", &[1, 3]), ("3", &[1, 2])])), [1, 2, 3]);
        // One way is none: what it sends does not arrive.
        assert_eq!(alone(&cut(&[("3", &[1, 2])])), [3]);
        assert_eq!(alone(&Value::Nil), [0_u32; 0]);
    }

    #[test]
    fn latencies_are_split_at_the_partition() {
        let mut script = Script::default();
        script.operation("read", 1, Kind::Ok, 1);
        let value = cut(&[("1", &[2, 3]), ("2", &[1]), ("3", &[1])]);
        for f in ["start-partition", "stop-partition"] {
            let event = script.event(0, Kind::Info, f, value.clone());
            event.process = Process::Nemesis;
            script.operation("read", 1, Kind::Ok, 1);
        }
        let history = script.history();
        let mut sides = CutOff::of(&windows(&history));
        let operations = history.operations();
        for (operation, is_cut) in operations.iter().zip([false, true, false]) {
            sides.add(operation, 1_000_000, is_cut);
        }
        assert_eq!((sides.reads.before.len(), sides.reads.cut.len()), (1, 1));
        sides.figures();
        assert!(sides.words().contains("reads in 1.0 ms (p99 1.0 ms), before in 1.0 ms"));
    }
}
