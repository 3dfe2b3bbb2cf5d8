//! Which rows of a group are not known to be what the lost cluster had.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::ranges::{self, KeyRange};
use tetrarch_model::{NamespaceId, NodeId, rows};

/// What is known of a row, or of its absence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Certainty {
    /// The row is that of the lost cluster.
    Known,
    /// The row is the result of a command whose outcome depended on a row that is not known.
    Uncertain,
    /// Nothing is known; the row is absent.
    Lost,
}

/// A range that has the rows of a replica which lacks later writes.
#[derive(Clone, Debug)]
pub(crate) struct OlderRange {
    pub(crate) range: KeyRange,
    pub(crate) node: NodeId,
    /// The log index up to which that replica is complete; `None` in an eventual namespace.
    pub(crate) index: Option<u64>,
}

/// The rows of a group that are not known.
#[derive(Clone, Debug, Default)]
pub(crate) struct Doubts {
    /// The ranges that are lost, except for their marked rows.
    pub(crate) lost: Vec<KeyRange>,
    pub(crate) older: Vec<OlderRange>,
    /// The rows whose certainty differs from that of their range.
    pub(crate) marks: BTreeMap<Bytes, Certainty>,
    /// The data rows that the log has changed.
    pub(crate) written: BTreeSet<Bytes>,
    /// The namespaces whose usage and revisions may differ from those of the lost cluster.
    pub(crate) inexact: BTreeSet<NamespaceId>,
    /// Whether idempotency records may be lost.
    pub(crate) lacks_records: bool,
}

impl Doubts {
    pub(crate) fn of(&self, row_key: &[u8]) -> Certainty {
        let unmarked = if self.is_in_lost(row_key) { Certainty::Lost } else { Certainty::Known };
        self.marks.get(row_key).copied().unwrap_or(unmarked)
    }

    pub(crate) fn is_known(&self, row_key: &[u8]) -> bool {
        self.of(row_key) == Certainty::Known
    }

    pub(crate) fn is_in_lost(&self, row_key: &[u8]) -> bool {
        self.lost.iter().any(|range| range.start[..] <= *row_key && *row_key < range.end[..])
    }

    /// Returns whether a lost range overlaps a range.
    pub(crate) fn touches(&self, range: &KeyRange) -> bool {
        !ranges::within(&self.lost, range).is_empty()
    }

    /// Notes that no row of a range is lost.
    pub(crate) fn clear(&mut self, range: KeyRange) {
        self.lost = ranges::without(&self.lost, &[range]);
    }

    pub(crate) fn set(&mut self, row_key: Bytes, certainty: Certainty) {
        if certainty != Certainty::Known {
            self.inexact.extend(rows::split_data_key(&row_key).map(|(namespace, _)| namespace));
        } else if !self.is_in_lost(&row_key) {
            self.marks.remove(&row_key);
            return;
        }
        self.marks.insert(row_key, certainty);
    }

    /// Notes that a row may have been changed.
    pub(crate) fn doubt(&mut self, row_key: Bytes) {
        let certainty = self.of(&row_key).max(Certainty::Uncertain);
        self.set(row_key, certainty);
    }
}
