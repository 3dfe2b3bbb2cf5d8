//! Checks that operations on lists are strictly serializable.

use std::collections::{BTreeMap, BTreeSet};

use tokio::time::Instant;

use crate::Outcome;

/// An operation, which appends its own number to lists.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) began: Instant,
    pub(super) ended: Instant,
    pub(super) outcome: Outcome,
    /// The keys to which it appends if it takes effect.
    pub(super) appends: Vec<usize>,
    /// The keys that it has read, with the length of each list.
    pub(super) reads: Vec<(usize, usize)>,
}

/// Checks operations against the final lists.
pub(super) fn check(operations: &[Operation], lists: &[Vec<usize>]) -> Result<(), String> {
    let mut edges: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
    for (number, operation) in operations.iter().enumerate() {
        let count = |key: usize| lists[key].iter().filter(|found| **found == number).count();
        let all: usize = (0..lists.len()).map(count).sum();
        let is_whole =
            all == operation.appends.len() && operation.appends.iter().all(|key| count(*key) == 1);
        let is_allowed = match operation.outcome {
            Outcome::Applied => is_whole,
            Outcome::NotApplied => all == 0,
            Outcome::Unknown => is_whole || all == 0,
        };
        if !is_allowed {
            return Err(format!("{number} is not atomic: {operation:?} in {lists:?}"));
        }
        let acknowledged =
            operations.iter().enumerate().filter(|(_, other)| other.outcome == Outcome::Applied);
        let earlier = acknowledged.filter(|(_, other)| other.ended < operation.began);
        edges.entry(number).or_default().extend(earlier.map(|(other, _)| other));
        for (key, length) in &operation.reads {
            let (seen, later) =
                lists[*key].split_at_checked(*length).ok_or("a read has seen too much")?;
            edges.entry(number).or_default().extend(seen.last());
            if let Some(next) = later.first().filter(|next| **next != number) {
                edges.entry(*next).or_default().insert(number);
            }
        }
    }
    for pair in lists.iter().flat_map(|list| list.windows(2)) {
        edges.entry(pair[1]).or_default().insert(pair[0]);
    }
    // Each operation has the set of those that precede it.
    while let Some(first) = edges.iter().find(|(_, before)| before.is_empty()).map(|(at, _)| *at) {
        edges.remove(&first);
        for before in edges.values_mut() {
            before.remove(&first);
        }
    }
    if edges.is_empty() { Ok(()) } else { Err(format!("no serial order for {:?}", edges.keys())) }
}
