//! Transactions, their results, and the checks that need no rows.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{KeyValue, Range, RangeResult, Refusal, Span};
use crate::limits::{ETCD_REQUEST_BYTES_DEFAULT, ETCD_TXN_OPS_MAX, RESULT_BYTES_MAX};
use crate::op::Cmp;

/// A transaction: evaluates all comparisons, also the nested ones, and then does the steps that they choose.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    /// The comparisons. An empty list holds.
    pub compare: Vec<Compare>,
    /// The steps when all comparisons hold.
    pub then: Vec<Step>,
    /// The steps when one does not.
    pub or_else: Vec<Step>,
}

/// A comparison that must hold for every key of a span. Without keys it is made with zeros, and one of values fails.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The keys.
    pub span: Span,
    /// How the stored field must compare with the given one.
    pub cmp: Cmp,
    /// The field.
    pub target: CompareTarget,
}

/// A field of a key, with the operand of a comparison.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CompareTarget {
    /// The version.
    Version(i64),
    /// The revision of the creation.
    Created(i64),
    /// The revision of the last write.
    Revision(i64),
    /// The value.
    Value(Bytes),
    /// The id of the lease.
    Lease(i64),
}

/// A step of a transaction. It sees the changes of earlier steps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Reads keys.
    Range(Range),
    /// Writes a key.
    Put(Put),
    /// Deletes keys.
    Delete(Delete),
    /// Executes a nested transaction.
    Txn(Txn),
}

/// A write of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The id of the lease; 0 for none.
    pub lease: i64,
    /// Whether the result has the version before.
    pub has_previous: bool,
    /// Whether the key keeps its value.
    pub keeps_value: bool,
    /// Whether the key keeps its lease.
    pub keeps_lease: bool,
}

/// A deletion of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delete {
    /// The keys.
    pub span: Span,
    /// Whether the result has the deleted versions.
    pub has_previous: bool,
}

/// The result of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnResult {
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// For each step that was done: the revision of the partition after it, and its result.
    pub results: Vec<(u64, StepResult)>,
}

/// The result of a step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepResult {
    /// Keys were read.
    Range(RangeResult),
    /// A key was written, which had this version before, if that was requested.
    Put(Option<KeyValue>),
    /// So many keys were deleted, with these versions, if they were requested.
    Delete(u64, Vec<KeyValue>),
    /// A nested transaction was executed.
    Txn(TxnResult),
}

impl Compare {
    /// Returns whether the comparison holds for a key, or for a missing one.
    pub fn holds(&self, found: Option<&KeyValue>) -> bool {
        let number = |field: fn(&KeyValue) -> i128, given: &i64| {
            self.cmp.holds(&found.map_or(0, field), &i128::from(*given))
        };
        match &self.target {
            CompareTarget::Version(given) => number(|it| it.version.into(), given),
            CompareTarget::Created(given) => number(|it| it.created.into(), given),
            CompareTarget::Revision(given) => number(|it| it.revision.into(), given),
            CompareTarget::Lease(given) => number(|it| it.lease.into(), given),
            CompareTarget::Value(given) => found.is_some_and(|it| self.cmp.holds(&it.value, given)),
        }
    }
}

impl Put {
    /// Refuses a put that is invalid in itself.
    pub const fn check(&self) -> Result<(), Refusal> {
        match self {
            _ if self.key.is_empty() => Err(Refusal::EmptyKey),
            _ if self.keeps_value && !self.value.is_empty() => Err(Refusal::ValueProvided),
            _ if self.keeps_lease && self.lease != 0 => Err(Refusal::LeaseProvided),
            _ => Ok(()),
        }
    }

    pub(super) const fn result_bytes_max(&self) -> usize {
        if self.has_previous { ETCD_REQUEST_BYTES_DEFAULT } else { 0 }
    }
}

impl Txn {
    /// Returns the steps for the case that all comparisons hold, or that one does not.
    pub fn steps(&self, succeeded: bool) -> &[Step] {
        if succeeded { &self.then } else { &self.or_else }
    }

    /// Returns the steps of all branches, the nested ones included.
    pub fn all_steps(&self) -> Vec<&Step> {
        let mut all: Vec<&Step> = self.then.iter().chain(&self.or_else).collect();
        let mut next = 0;
        while let Some(&step) = all.get(next) {
            if let Step::Txn(nested) = step {
                all.extend(nested.then.iter().chain(&nested.or_else));
            }
            next += 1;
        }
        all
    }

    /// Returns all comparisons, the nested ones included.
    pub fn all_compares(&self) -> impl Iterator<Item = &Compare> {
        let nested = self.all_steps().into_iter().flat_map(|step| match step {
            Step::Txn(nested) => nested.compare.as_slice(),
            _ => &[],
        });
        self.compare.iter().chain(nested)
    }

    /// Refuses a transaction of which any branch is invalid.
    pub fn check(&self) -> Result<(), Refusal> {
        self.check_lists(ETCD_TXN_OPS_MAX)?;
        Changed::by(&self.then)?;
        Changed::by(&self.or_else).map(drop)
    }

    /// Refuses a transaction with an invalid item, or with a list that has more than `max` items together with the
    /// longest lists around it.
    pub fn check_lists(&self, max: usize) -> Result<(), Refusal> {
        let longest = self.compare.len().max(self.then.len()).max(self.or_else.len());
        let left = max.checked_sub(longest).ok_or(Refusal::TooManyOperations)?;
        let has_key =
            |span: &Span| if span.from.is_empty() { Err(Refusal::EmptyKey) } else { Ok(()) };
        self.compare.iter().try_for_each(|compare| has_key(&compare.span))?;
        self.then.iter().chain(&self.or_else).try_for_each(|step| match step {
            Step::Range(Range { span, .. }) | Step::Delete(Delete { span, .. }) => has_key(span),
            Step::Put(put) => put.check(),
            Step::Txn(nested) => nested.check_lists(left),
        })
    }

    pub(super) fn bytes(&self) -> usize {
        let of = |step: &Step| match step {
            Step::Put(put) => put.key.len() + put.value.len() + 16,
            Step::Txn(nested) => nested.bytes(),
            Step::Range(Range { span, .. }) | Step::Delete(Delete { span, .. }) => {
                2 * span.from.len() + 32
            }
        };
        let compares = self.compare.iter().map(|compare| 2 * compare.span.from.len() + 16);
        self.then.iter().chain(&self.or_else).map(of).chain(compares).sum()
    }

    pub(super) fn result_bytes_max(&self) -> usize {
        let of_span = |span: &Span| {
            if span.is_single() { ETCD_REQUEST_BYTES_DEFAULT } else { RESULT_BYTES_MAX }
        };
        let of_step = |step: &Step| match step {
            Step::Range(range) if !range.count_only => of_span(&range.span),
            Step::Delete(delete) if delete.has_previous => of_span(&delete.span),
            Step::Range(_) | Step::Delete(_) => 0,
            Step::Put(put) => put.result_bytes_max(),
            Step::Txn(nested) => nested.result_bytes_max(),
        };
        let of_steps = |steps: &[Step]| steps.iter().map(of_step).sum::<usize>();
        of_steps(&self.then).max(of_steps(&self.or_else)).min(RESULT_BYTES_MAX)
    }
}

/// The keys that some steps may put and delete.
#[derive(Default)]
struct Changed<'a> {
    puts: BTreeSet<&'a [u8]>,
    /// The starts and ends of ranges that do not overlap.
    deletes: BTreeMap<&'a [u8], Option<&'a [u8]>>,
}

impl<'a> Changed<'a> {
    /// Returns the changes of a branch, unless it may put a key twice, or put and delete it. Deletions may overlap.
    fn by(steps: &'a [Step]) -> Result<Self, Refusal> {
        let mut all = Self::default();
        for step in steps {
            let mut own = Self::default();
            match step {
                Step::Range(_) => {}
                Step::Put(put) => drop(own.puts.insert(&put.key)),
                Step::Delete(it) => own.add_delete(&it.span.from, it.span.to.as_deref()),
                // Only one of its branches is done.
                Step::Txn(nested) => {
                    own = Self::by(&nested.then)?;
                    own.add(Self::by(&nested.or_else)?);
                }
            }
            if !own.puts.is_disjoint(&all.puts) || own.deletes_of(&all) || all.deletes_of(&own) {
                return Err(Refusal::DuplicateKey);
            }
            all.add(own);
        }
        Ok(all)
    }

    fn add(&mut self, other: Self) {
        self.puts.extend(other.puts);
        other.deletes.into_iter().for_each(|(from, to)| self.add_delete(from, to));
    }

    /// Adds a range, joined with those that it overlaps.
    fn add_delete(&mut self, from: &'a [u8], mut to: Option<&'a [u8]>) {
        if !is_below(from, to) {
            return;
        }
        let from = self.start_of_delete(from).unwrap_or(from);
        while let Some((&start, &end)) = self.deletes.range(from..).next()
            && is_below(start, to)
        {
            self.deletes.remove(start);
            to = to.zip(end).map(|(to, end)| to.max(end));
        }
        self.deletes.insert(from, to);
    }

    /// Returns the start of the deleted range that has a key.
    fn start_of_delete(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let (from, to) = self.deletes.range(..=key).next_back()?;
        is_below(key, *to).then_some(*from)
    }

    /// Returns whether these changes delete a key that the other ones put. It passes only the shorter list.
    fn deletes_of(&self, other: &Self) -> bool {
        if other.puts.len() < self.deletes.len() {
            return other.puts.iter().any(|key| self.start_of_delete(key).is_some());
        }
        self.deletes.iter().any(|(from, to)| {
            other.puts.range(*from..).next().is_some_and(|key| is_below(key, *to))
        })
    }
}

fn is_below(key: &[u8], end: Option<&[u8]>) -> bool {
    end.is_none_or(|end| key < end)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::{Config, RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(Config { cases: 2000, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

        #[test]
        fn a_put_is_a_duplicate_exactly_if_a_range_deletes_it(
            bounds in prop::collection::vec((1..12_u8, 0..12_u8), 0..6),
            key in 1..12_u8,
            place in 0..8_usize,
        ) {
            let spans = bounds.iter().map(|(from, to)| Span::new(vec![*from].into(), vec![*to].into()));
            let expected = spans.clone().any(|span| span.contains(&[key])).then_some(Refusal::DuplicateKey);
            let mut then: Vec<_> = spans.map(|span| Step::Delete(Delete { span, has_previous: false })).collect();
            then.insert(place.min(then.len()), Step::Put(Put { key: vec![key].into(), ..Put::default() }));
            assert_eq!(Txn { then, ..Txn::default() }.check().err(), expected);
        }
    }
}
