//! Values with a TTL: which versions have expired at a time, and the operation that removes them (rule R10).
//!
//! A version carries its deadline, which merges and digests treat like the value. Promises: an expired
//! winner uncovers no version that it outranks. An expiry removes known versions only and leaves no marker, so a
//! concurrent refresh stays, and neither is recorded as lost. Relies on its callers for the time.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::cell::{Cell, Content};
use super::cell_reader::CellReader;
use super::dot::Dot;
use super::make_op::local;
use super::op::{Op, OpKind};
use super::read::{KeyContent, KeyView};
use super::request::{DataType, KeyChange, KeyWrite, LocalError, OpOrigin};
use tetrarch_runtime::CollectBTree;

/// When the value of a put expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ttl {
    /// The time to live in milliseconds.
    pub ms: Option<u64>,
    /// Whether a deadline that the key has stays instead.
    pub keeps: bool,
}

impl Ttl {
    /// Creates a TTL that replaces that of the key.
    pub const fn of_ms(ms: u64) -> Self {
        Self { ms: Some(ms), keeps: false }
    }

    /// Returns the deadline of a value that is written to a cell.
    pub(super) fn deadline_ms(self, ty: DataType, cell: Option<&Cell>, now_ms: u64) -> Option<u64> {
        let kept = cell
            .filter(|_| self.keeps)
            .and_then(|cell| last(cell.shown(ty).map(|(_, deadline)| deadline)));
        kept.filter(|kept| *kept > now_ms).or(self.ms.map(|ms| now_ms.saturating_add(ms)))
    }
}

/// Returns the last of some deadlines; `None` if a value has none.
fn last(deadlines: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    deadlines.reduce(|one, other| Some(one?.max(other?))).flatten()
}

impl Content {
    /// Returns when the value expires, in milliseconds since 1970.
    pub const fn deadline_ms(&self) -> Option<u64> {
        match self {
            Self::Expiring { deadline_ms, .. } => Some(*deadline_ms),
            Self::Value { .. } | Self::Counter(_) | Self::Element | Self::ValueDropped => None,
        }
    }
}

impl Cell {
    /// Returns whether a live version has a deadline.
    pub fn has_deadline(&self) -> bool {
        self.live.values().any(|version| version.content.deadline_ms().is_some())
    }

    /// Returns the versions that reads show until they expire, with their deadlines.
    fn shown(&self, ty: DataType) -> impl Iterator<Item = (Dot, Option<u64>)> + '_ {
        let winner = self.winner().map(|(dot, _)| dot).filter(|_| ty.ranks());
        let all = self.live.iter().map(|(dot, version)| (*dot, version.content.deadline_ms()));
        all.filter(move |(dot, _)| winner.is_none_or(|winner| winner == *dot))
    }

    /// Returns the times at which the result of a read changes.
    pub fn deadlines(&self, ty: DataType) -> BTreeSet<u64> {
        self.shown(ty).filter_map(|(_, deadline)| deadline).collect_btree()
    }

    /// Returns the versions that a read would show if they had not expired.
    pub fn expired(&self, ty: DataType, now_ms: u64) -> Vec<Dot> {
        let expired =
            self.shown(ty).filter(|(_, deadline)| deadline.is_some_and(|ms| ms <= now_ms));
        expired.map(|(dot, _)| dot).collect()
    }

    /// Drops the expired versions, and those that they outrank, from a copy of a cell that is being read.
    pub fn hide_expired(&mut self, ty: DataType, now_ms: u64) {
        let expired = self.expired(ty, now_ms);
        if !expired.is_empty() {
            self.live.retain(|dot, _| !ty.ranks() && !expired.contains(dot));
        }
    }
}

impl KeyView {
    /// Returns when the last value of the key expires, if all do.
    pub fn deadline_ms(&self) -> Option<u64> {
        match &self.content {
            KeyContent::Value(only) => only.deadline_ms,
            KeyContent::Siblings(all) => last(all.iter().map(|sibling| sibling.deadline_ms)),
            KeyContent::Missing | KeyContent::Text(_) | KeyContent::Json(_) => None,
        }
    }
}

impl Op {
    /// Returns whether the operation puts a value with a deadline.
    pub fn has_deadline(&self) -> bool {
        let OpKind::Write { changes, .. } = &self.kind else { return false };
        let mut puts = changes.iter().filter_map(|change| change.put.as_ref());
        puts.any(|put| put.content.deadline_ms().is_some())
    }
}

/// Returns the operation that removes the [expired](Cell::expired) versions of a key, and those that they outrank.
///
/// # Errors
///
/// When one of them cannot be removed yet (rule R3), or the cell cannot be read.
pub fn expiry<V: CellReader>(
    ty: DataType,
    view: &V,
    origin: OpOrigin<'_>,
    key: Bytes,
    expired: Vec<Dot>,
) -> Result<OpKind, LocalError<V::Error>> {
    assert!(!expired.is_empty(), "an expiry names the versions that have expired");
    let (change, context) = (KeyChange::Delete, Some(expired));
    let write = KeyWrite { key, change, context, idempotency_key: None, value_bytes_max: 0 };
    local(ty, view, OpOrigin { tracks_removals: false, ..origin }, &write)
}
