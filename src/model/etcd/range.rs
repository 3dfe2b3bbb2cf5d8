//! Ranges of keys, and how the result of a read is filtered, sorted and cut.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::KeyValue;
use crate::id::NamespaceId;
use crate::rows::{DATA, data_key, namespace_rows};

/// The keys from one on and below another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    /// The first key.
    pub from: Bytes,
    /// The key below which all are; `None` for no end.
    pub to: Option<Bytes>,
}

/// Returns the smallest key above `key`.
pub(super) fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

impl Span {
    /// Returns the keys that etcd means: one without a `range_end`, and all further ones if it is a zero byte.
    pub fn new(key: Bytes, range_end: Bytes) -> Self {
        let to = match *range_end {
            [] => Some(after(&key)),
            [0] => None,
            _ => Some(range_end),
        };
        Self { from: key, to }
    }

    /// Returns whether it is one key.
    pub fn is_single(&self) -> bool {
        self.to.as_ref().and_then(|to| to.strip_suffix(&[0])) == Some(&self.from)
    }

    /// Returns whether no key can be in it.
    pub fn is_empty(&self) -> bool {
        self.to.as_ref().is_some_and(|to| *to <= self.from)
    }

    /// Returns whether a key is in it.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.from <= key && self.to.as_ref().is_none_or(|to| key < to)
    }

    /// Returns the range `[from, to)` of its data rows.
    pub fn row_bounds(&self, namespace: NamespaceId) -> (Bytes, Bytes) {
        let to = self.to.as_ref().map(|to| data_key(namespace, to));
        (data_key(namespace, &self.from), to.unwrap_or_else(|| namespace_rows(DATA, namespace).1))
    }
}

/// The field by which keys are sorted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SortTarget {
    /// The key.
    #[default]
    Key,
    /// The version.
    Version,
    /// The revision of the creation.
    Created,
    /// The revision of the last write.
    Revision,
    /// The value.
    Value,
}

/// A read of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    /// The keys.
    pub span: Span,
    /// The revision to read at; 0 for the current one.
    pub revision: u64,
    /// Most keys in the result; 0 for no limit.
    pub limit: u64,
    /// The order of the result.
    pub sort: SortTarget,
    /// Whether that order is descending.
    pub is_descending: bool,
    /// Whether the result has no values.
    pub keys_only: bool,
    /// Whether the result has only the count.
    pub count_only: bool,
    /// The lowest and highest revision of the last write; 0 for no bound.
    pub revisions: (i64, i64),
    /// The same for the revision of the creation.
    pub creations: (i64, i64),
}

impl Range {
    /// Returns the most keys that decide the result: one more than the limit, which shows whether there are more.
    pub fn capacity_left(&self) -> usize {
        match usize::try_from(self.limit) {
            _ if self.count_only => 0,
            Ok(0) | Err(_) => usize::MAX,
            Ok(limit) => limit.saturating_add(1),
        }
    }

    /// Returns whether the result has the order in which keys are stored.
    pub fn is_in_key_order(&self) -> bool {
        self.sort == SortTarget::Key && !self.is_descending
    }

    /// Returns whether it has bounds of revisions.
    pub fn is_filtered(&self) -> bool {
        self.revisions != (0, 0) || self.creations != (0, 0)
    }

    /// Returns how many of the next keys are needed after so many were admitted. Of later ones the count is enough.
    pub fn wanted(&self, admitted: usize) -> usize {
        match self.capacity_left().saturating_sub(admitted) {
            _ if self.count_only => 0,
            missing if self.is_in_key_order() && (missing == 0 || !self.is_filtered()) => missing,
            _ => usize::MAX,
        }
    }

    /// Returns whether the result depends on the values of the keys.
    pub fn needs_values(&self) -> bool {
        !self.keys_only || self.sort == SortTarget::Value
    }

    /// Returns whether a key is within the bounds of revisions.
    pub fn admits(&self, found: &KeyValue) -> bool {
        let is_within = |number: u64, (min, max): (i64, i64)| {
            let number = i128::from(number);
            (min == 0 || number >= min.into()) && (max == 0 || number <= max.into())
        };
        is_within(found.revision, self.revisions) && is_within(found.created, self.creations)
    }

    /// Returns the order of two keys in the result. Equal ones stay in key order.
    pub fn order(&self, a: &KeyValue, b: &KeyValue) -> Ordering {
        let order = match self.sort {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Created => a.created.cmp(&b.created),
            SortTarget::Revision => a.revision.cmp(&b.revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        if self.is_descending { order.reverse() } else { order }
    }
}

/// The result of a [`Range`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeResult {
    /// The keys.
    pub keys: Vec<KeyValue>,
    /// The number of keys in the span, whatever the limit and the bounds of revisions are.
    pub count: u64,
    /// Whether the limit has cut the result.
    pub more: bool,
}

/// Builds the result of a read from the keys of its span, in their order. With a limit it holds at most twice as
/// many keys.
#[derive(Debug)]
pub struct RangeCollector<'a> {
    range: &'a Range,
    /// One more than the limit, which shows whether there are more.
    capacity_left: usize,
    result: RangeResult,
    bytes: usize,
}

impl<'a> RangeCollector<'a> {
    /// Creates a collector without keys.
    pub fn new(range: &'a Range) -> Self {
        Self {
            range,
            capacity_left: range.capacity_left(),
            result: RangeResult::default(),
            bytes: 0,
        }
    }

    /// Returns the bytes of the keys that it holds.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds the next key.
    pub fn add(&mut self, mut found: KeyValue) {
        self.result.count += 1;
        if self.range.wanted(self.result.keys.len()) == 0 || !self.range.admits(&found) {
            return;
        }
        if !self.range.needs_values() {
            found.value = Bytes::new();
        }
        self.bytes += found.bytes();
        self.result.keys.push(found);
        if self.result.keys.len() / 2 >= self.capacity_left {
            self.sort_and_cut();
            self.bytes = self.result.keys.iter().map(KeyValue::bytes).sum();
        }
    }

    fn sort_and_cut(&mut self) {
        self.result.keys.sort_by(|a, b| self.range.order(a, b));
        self.result.keys.truncate(self.capacity_left);
    }

    /// Returns the result.
    pub fn finish(mut self) -> RangeResult {
        self.sort_and_cut();
        self.result.more =
            self.result.keys.len() == self.capacity_left && self.result.keys.pop().is_some();
        if self.range.keys_only {
            self.result.keys.iter_mut().for_each(|found| found.value = Bytes::new());
        }
        self.result
    }
}
