//! The outcome of a repeated transaction, from the idempotency records of its parts.
//!
//! Each group of a transaction records its own part. Reshardings then move, join and copy these records, large
//! results are dropped, and a mode switch keeps no results at all. [`assemble`] is the only function that puts
//! the parts together again, and [`Evidence`] is what is left of a part without its results.
//!
//! Promises: a transaction that has changed a key is never said to have changed nothing. One whose branch
//! has no write, or that was rejected, is never said to have taken effect. Where the records fit both, the
//! answer says so; within their time only records that were moved in the format of release 0.3.0 lead there.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::Slot;
use crate::reply::{KeyReply, Reply, TxnReply};

/// What a step of a transaction does to its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepKind {
    /// It reads the key.
    Get,
    /// It changes the key if that exists.
    Delete,
    /// It changes the key.
    Set,
}

/// What the request of a transaction says of its outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnShape {
    /// Whether it has tests. Without any, its branch is `then`.
    pub has_tests: bool,
    /// The steps when all tests pass, with their slots.
    pub then: Vec<(Slot, StepKind)>,
    /// The steps when a test fails.
    pub or_else: Vec<(Slot, StepKind)>,
}

impl TxnShape {
    /// Returns the steps of a branch.
    pub fn steps(&self, succeeded: bool) -> &[(Slot, StepKind)] {
        if succeeded { &self.then } else { &self.or_else }
    }

    fn has(&self, succeeded: bool, wanted: StepKind) -> bool {
        self.steps(succeeded).iter().any(|(_, kind)| *kind == wanted)
    }
}

/// What the records of some parts of a request say of its effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// Whether one of these parts has changed a key.
    pub changed: bool,
    /// Whether the executed branch is `then`; `None` if that was dropped with the results, or nothing was executed.
    pub branch: Option<bool>,
    /// Whether no record of another part can have been lost when these were joined.
    pub is_complete: bool,
}

impl Evidence {
    /// Returns the evidence in a stored reply; `None` if that is not of a request for keys. `is_own` tells
    /// whether the record is still in the group that has made it, so that nothing was joined with it.
    pub fn of(reply: &Reply, is_own: bool) -> Option<Self> {
        let of_txn = |reply: &TxnReply| Self {
            changed: reply.results.iter().any(KeyReply::is_change),
            branch: reply.failed.is_none().then_some(reply.succeeded),
            // No participant records a rejected transaction.
            is_complete: is_own || reply.failed.is_some(),
        };
        match reply {
            Reply::Txn(reply) => Some(of_txn(reply)),
            Reply::TxnParts(parts) => parts.iter().map(|(_, part)| of_txn(part)).reduce(Self::join),
            Reply::ResultDropped { evidence, .. } => Some(*evidence),
            Reply::ResultNotKept { changed, .. } => {
                Some(Self { changed: *changed, branch: None, is_complete: is_own })
            }
            Reply::Key(_) | Reply::Many(_) => {
                let changed = reply.key_replies().iter().any(KeyReply::is_change);
                Some(Self { changed, branch: None, is_complete: true })
            }
            // The request that has left a note changes keys in other entries.
            Reply::Note(_) => Some(Self { changed: true, branch: None, is_complete: true }),
            _ => None,
        }
    }

    /// Returns the evidence of two sets of parts together.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        Self {
            changed: self.changed || other.changed,
            branch: self.branch.or(other.branch),
            is_complete: self.is_complete && other.is_complete,
        }
    }

    /// Returns whether the transaction took effect; `None` if the evidence fits both. A branch that only
    /// deletes missing keys may get either answer, since both are true of it.
    pub fn took_effect(self, shape: &TxnShape) -> Option<bool> {
        let of_branch = |succeeded| {
            shape.has(succeeded, StepKind::Set)
                || (shape.has(succeeded, StepKind::Delete) && !self.is_complete)
        };
        match self {
            Self { changed: true, .. } => Some(true),
            Self { branch: Some(succeeded), .. } => Some(of_branch(succeeded)),
            Self { is_complete: true, .. } => Some(false),
            // Only a read makes the result of a part large that changes nothing.
            _ => {
                let may_have_run = |succeeded: &bool| {
                    (*succeeded || shape.has_tests) && shape.has(*succeeded, StepKind::Get)
                };
                let mut answers = [true, false].into_iter().filter(may_have_run).map(of_branch);
                answers.next().filter(|first| answers.all(|other| other == *first))
            }
        }
    }
}

/// The idempotency record of a transaction in one of its present groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredPart {
    /// The stored reply, or what stands for one that was not kept.
    pub reply: Reply,
    /// See [`Evidence::of`].
    pub is_own: bool,
}

/// The answer to the repetition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Assembled {
    /// Its first result, which may be a rejection.
    Result(TxnReply),
    /// The result is gone. This is [`Evidence::took_effect`].
    NotKept(Option<bool>),
}

/// Returns the answer to the repetition of a transaction; `None` if no group has a record of it. `records` has
/// an item for each present group of the transaction, in the order of their slots.
pub fn assemble(shape: &TxnShape, records: &[Option<StoredPart>]) -> Option<Assembled> {
    if let Some(reply) = whole_result(shape, records) {
        return Some(Assembled::Result(reply));
    }
    let found = || records.iter().flatten();
    let mut evidence =
        found().filter_map(|part| Evidence::of(&part.reply, part.is_own)).reduce(Evidence::join)?;
    // A group without a record is normal after a split. Otherwise its record has expired first.
    let is_split = found().any(|part| !part.is_own) && records.first().is_some_and(Option::is_some);
    evidence.is_complete &= is_split || records.iter().all(Option::is_some);
    Some(Assembled::NotKept(evidence.took_effect(shape)))
}

/// Returns the first result, if the records have that of every step.
fn whole_result(shape: &TxnShape, records: &[Option<StoredPart>]) -> Option<TxnReply> {
    // The primary has the revision of the transaction, and its rejection.
    let primary = *parts_of(&records.first()?.as_ref()?.reply).first()?;
    let steps = shape.steps(primary.succeeded);
    // Each child has a copy of a record of version 1, and so the other parts may repeat this one.
    if primary.failed.is_some() || primary.results.len() == steps.len() {
        return Some(primary.clone());
    }
    let parts: Vec<&TxnReply> =
        records.iter().flatten().flat_map(|record| parts_of(&record.reply)).collect();
    if parts.iter().map(|part| part.results.len()).sum::<usize>() != steps.len() {
        return None;
    }
    // Each part had a range of slots, and has the results of its steps in their order. So the numbers of results
    // tell which steps each part had.
    let mut positions: Vec<usize> = (0..steps.len()).collect();
    positions.sort_by_key(|at| steps.get(*at).map(|(slot, _)| *slot));
    let (mut rest, mut results) = (&mut positions[..], BTreeMap::new());
    for part in parts {
        let own = rest.split_off_mut(..part.results.len())?;
        own.sort_unstable();
        results.extend(own.iter().copied().zip(part.results.iter().cloned()));
    }
    Some(TxnReply { results: results.into_values().collect(), failed: None, ..*primary })
}

fn parts_of(reply: &Reply) -> Vec<&TxnReply> {
    match reply {
        Reply::Txn(reply) => vec![reply],
        Reply::TxnParts(parts) => parts.iter().map(|(_, part)| part).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests;
