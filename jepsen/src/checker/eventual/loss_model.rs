//! A model of how many writes are lost with last-writer-wins, given only the delay between nodes.
//!
//! Why it exists: the nodes' reports about losses may be consistent and still describe a store that
//! loses too much. How much must be lost follows from the times and nodes of the writes, and from
//! the delay.
//!
//! The model: each node applies its own writes at once and all others `delay` later; clocks are
//! right, and reads return the newest known write. A write replaces what its node returned: its
//! **parent** is the newer of its node's own last write and the newest of all that is at least
//! `delay` old. The last write wins. **Direct** losses are writes that are no parent, except the
//! winner; **effective** losses are those on which the winner does not build: all but its parent,
//! the parent's parent, and so on. With writes at a rate `r` for each of `n` nodes, other writes
//! arrive during a delay with the probability `1 - exp(-(n - 1) r delay)`, which is about the share
//! of writes that are concurrent with another.
//!
//! A store needs more time than its links: a write is sent after it was flushed, and visible after
//! it was flushed at the other node. So the model is evaluated twice: with the delay of the links,
//! and with the time of two flushes added.
//!
//! Promises: the results depend only on the arguments. [`predicted`] takes the writes as they were
//! made; [`drawn`] takes only the rates of the keys, and generates random writes.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};

use super::causality::Key;
use crate::checker::anomalies::extra;
use crate::history::{History, Value};

/// How often random writes are generated for each key.
const ROUNDS: u64 = 20;

/// The predicted losses of a number of writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Predicted {
    pub(super) writes: u64,
    pub(super) direct: u64,
    pub(super) effective: u64,
}

/// Returns the predicted losses of writes to a key, each with its time and node, for this delay.
pub(super) fn predicted(mut writes: Vec<(u64, u32)>, delay: u64) -> Predicted {
    writes.sort_unstable();
    let times: Vec<u64> = writes.iter().map(|(time, _)| *time).collect();
    let mut last: BTreeMap<u32, usize> = BTreeMap::new();
    let mut parents: Vec<Option<usize>> = Vec::new();
    let mut has_child = vec![false; writes.len()];
    for (index, (time, node)) in writes.iter().enumerate() {
        let received =
            time.checked_sub(delay).map_or(0, |then| times.partition_point(|t| *t <= then));
        let newest = received.min(index).checked_sub(1);
        let parent = newest.max(last.insert(*node, index));
        if let Some(is_parent) = parent.and_then(|parent| has_child.get_mut(parent)) {
            *is_parent = true;
        }
        parents.push(parent);
    }
    let mut next = writes.len().checked_sub(1);
    let mut chain = 0;
    while let Some(index) = next {
        chain += 1;
        next = parents.get(index).copied().flatten();
    }
    let leaves = has_child.iter().filter(|is_parent| !**is_parent).count();
    let count = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
    Predicted {
        writes: count(writes.len()),
        direct: count(leaves.saturating_sub(1)),
        effective: count(writes.len().saturating_sub(chain)),
    }
}

/// Returns the average predicted losses over so many rounds of random writes during `length`;
/// `rates` has the number of writes of each node.
pub(super) fn drawn(
    rates: &BTreeMap<u32, u64>,
    length: u64,
    delay: u64,
    rounds: u64,
    rng: &mut fastrand::Rng,
) -> Predicted {
    let mut sum = Predicted::default();
    for _ in 0..rounds {
        let mut writes = Vec::new();
        for (node, count) in rates {
            // Independent uniform times are a Poisson process with a known number of events.
            writes.extend((0..*count).map(|_| (rng.u64(..length.max(1)), *node)));
        }
        sum.add(predicted(writes, delay));
    }
    let rounds = rounds.max(1);
    let mean = |sum: u64| (sum + rounds / 2) / rounds;
    Predicted { writes: mean(sum.writes), direct: mean(sum.direct), effective: mean(sum.effective) }
}

impl Predicted {
    /// Adds the losses of another key.
    pub(super) fn add(&mut self, other: Self) {
        self.writes += other.writes;
        self.direct += other.direct;
        self.effective += other.effective;
    }
}

/// Returns the predicted losses for a history whose links had a constant delay: from the writes as
/// they were made (`by_writes`; with two flushes added `by_writes_flushed`), and from their number
/// for each key and node (`by_rates`). Writes after the end of all faults are omitted: they were
/// concurrent with nothing.
pub(super) fn of(history: &History, keys: &BTreeMap<i64, Key<'_>>) -> Json {
    let recorded = history.events.iter().find(|event| event.f == "link-delay");
    let Some(millis) = recorded.and_then(|event| u64::try_from(event.value.as_int()?).ok()) else {
        return Json::Null;
    };
    let delay = millis.saturating_mul(1_000_000);
    let made = |key: &Key<'_>| -> Vec<(u64, u32)> {
        let operations = key.writes.iter().map(|write| write.operation);
        let own = operations.filter(|write| *extra(write.invoke, "final") == Value::Nil);
        own.filter_map(|write| write.complete.and_then(|e| Some((e.time, e.node?)))).collect()
    };
    let all: Vec<Vec<(u64, u32)>> = keys.values().map(made).collect();
    let length = all.iter().flatten().map(|(time, _)| *time).max().unwrap_or(0);
    let mut rng = fastrand::Rng::with_seed(1);
    let flushes = median(keys).saturating_mul(2);
    let [mut by_writes, mut flushed, mut by_rates] = [Predicted::default(); 3];
    for writes in all {
        let mut rates: BTreeMap<u32, u64> = BTreeMap::new();
        for (_, node) in &writes {
            *rates.entry(*node).or_default() += 1;
        }
        flushed.add(predicted(writes.clone(), delay + flushes));
        by_writes.add(predicted(writes, delay));
        by_rates.add(drawn(&rates, length, delay, ROUNDS, &mut rng));
    }
    let as_json = |found: Predicted| {
        let share = |part| percent(part, found.writes);
        json!({
            "direct": found.direct, "effective": found.effective,
            "direct_percent": share(found.direct), "effective_percent": share(found.effective),
        })
    };
    json!({
        "delay_ms": millis, "flushes_ms": flushes / 1_000_000, "by_writes": as_json(by_writes),
        "by_writes_flushed": as_json(flushed), "by_rates": as_json(by_rates),
    })
}

/// Returns the median latency of the writes.
fn median(keys: &BTreeMap<i64, Key<'_>>) -> u64 {
    let writes = keys.values().flat_map(|key| &key.writes);
    let mut took: Vec<u64> = writes
        .filter_map(|write| Some(write.operation.complete?.time.saturating_sub(write.sent())))
        .collect();
    took.sort_unstable();
    took.get(took.len() / 2).copied().unwrap_or(0)
}

/// Returns a percentage with two decimals.
pub(super) fn percent(part: u64, whole: u64) -> f64 {
    let of = |count: u64| u32::try_from(count).map_or(f64::MAX, f64::from);
    (10_000.0 * of(part) / of(whole.max(1))).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(writes: &[(u64, u32)], delay: u64) -> (u64, u64) {
        let predicted = predicted(writes.to_vec(), delay);
        (predicted.direct, predicted.effective)
    }

    #[test]
    fn fork_loses_its_shorter_branch() {
        assert_eq!(of(&[], 5), (0, 0));
        assert_eq!(of(&[(1, 1), (2, 2), (3, 1)], 0), (0, 0));
        // Node 2 has not received the first write when it writes, and wins.
        assert_eq!(of(&[(10, 1), (12, 2)], 5), (1, 1));
        // Node 2 had received what node 1 wrote before; node 1's two later writes are lost, and one of
        // them has a child.
        assert_eq!(of(&[(0, 1), (10, 1), (11, 1), (12, 2)], 5), (1, 2));
        // News that is exactly as old as the delay is there.
        assert_eq!(of(&[(10, 1), (15, 2)], 5), (0, 0));
    }

    #[test]
    fn random_losses_match_the_formula() {
        let rates = BTreeMap::from([(1, 100), (2, 100), (3, 100)]);
        let mut rng = fastrand::Rng::with_seed(7);
        // 100 writes of each node in 100 s, and 0.1 s of delay: about 18 % are concurrent with another.
        let found = drawn(&rates, 100_000, 100, 50, &mut rng);
        assert!((20..45).contains(&found.direct), "{found:?}");
        assert!(found.effective >= found.direct);
    }
}
