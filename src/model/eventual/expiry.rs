//! Values with a TTL: which versions have expired at a time, and the operation that removes them.
//!
//! In an eventual namespace, a key's *cell* has a *version* for each concurrent write. Under last-writer-wins, reads
//! show only the *winner*, which *outranks* the others. See rule R10 in `docs/internals/replication.md`.
//!
//! A version carries its deadline, which merges and digests treat like the value.
//!
//! Promises: when a winner expires, the versions that it outranks do not reappear. An expiry removes only the versions
//! that its node knows, so a concurrent refresh stays. Unlike a deletion it leaves no marker (tombstone), so neither
//! the expiry nor the refresh is recorded as a lost write. Relies on its callers for the time.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::cell::{Cell, Content};
use super::cell_reader::CellReader;
use super::dot::{Dot, Hlc};
use super::make_op::local;
use super::op::OpKind;
use super::read::{KeyContent, KeyView};
use super::request::{DataType, KeyChange, KeyWrite, LocalError, OpOrigin};
use tetrarch_runtime::CollectBTree;

/// When the value of a put expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ttl {
    /// The time until the deadline in milliseconds.
    pub left_ms: Option<u64>,
    /// The length of the TTL in milliseconds, if it is known. A copied key has less than this left.
    pub full_ms: Option<u64>,
    /// Whether the key keeps its present deadline and TTL, if it has them. The other fields then apply only if it has
    /// none.
    pub keeps: bool,
}

/// When a value expires, and how long its TTL is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetime {
    /// In milliseconds since 1970.
    pub deadline_ms: u64,
    /// In milliseconds; `None` if it is not known.
    pub ttl_ms: Option<u64>,
}

impl Ttl {
    /// Keeps the deadline and the TTL of the key, or its lack of them.
    pub const KEEP: Self = Self { left_ms: None, full_ms: None, keeps: true };

    /// Creates a TTL that replaces that of the key.
    pub const fn of_ms(ms: u64) -> Self {
        Self::of_copy(ms, Some(ms))
    }

    /// Creates a TTL of which only a part is left.
    pub const fn of_copy(left_ms: u64, full_ms: Option<u64>) -> Self {
        Self { left_ms: Some(left_ms), full_ms, keeps: false }
    }

    /// Returns the lifetime of a value that is written to a cell; `None` if the value is permanent.
    pub(super) fn lifetime(
        self,
        ty: DataType,
        cell: Option<&Cell>,
        now_ms: u64,
    ) -> Option<Lifetime> {
        if self.keeps
            && let Some(kept) = cell.and_then(|cell| cell.last_lifetime(ty))
            && kept.deadline_ms > now_ms
        {
            return Some(kept);
        }
        let deadline_ms = now_ms.saturating_add(self.left_ms?);
        Some(Lifetime { deadline_ms, ttl_ms: self.full_ms })
    }
}

/// Returns the last of some deadlines; `None` if a value has none.
fn last(deadlines: impl Iterator<Item = Option<u64>>) -> Option<u64> {
    deadlines.reduce(|one, other| Some(one?.max(other?))).flatten()
}

impl Content {
    /// Creates the value of a register that expires.
    pub(super) fn expiring(value: Bytes, content_type: Option<String>, lifetime: Lifetime) -> Self {
        let deadline_ms = lifetime.deadline_ms;
        match lifetime.ttl_ms {
            Some(ttl_ms) => Self::ExpiringWithTtl { value, content_type, deadline_ms, ttl_ms },
            None => Self::Expiring { value, content_type, deadline_ms },
        }
    }

    /// Returns when the value expires, in milliseconds since 1970.
    pub const fn deadline_ms(&self) -> Option<u64> {
        match self {
            Self::Expiring { deadline_ms, .. } | Self::ExpiringWithTtl { deadline_ms, .. } => {
                Some(*deadline_ms)
            }
            Self::Value { .. }
            | Self::Counter(_)
            | Self::Element
            | Self::ValueDropped
            | Self::Reset(_) => None,
        }
    }

    /// Returns the length of the TTL in milliseconds. If none is stored, it is the time from the write to the deadline.
    pub fn ttl_ms(&self, written: Hlc) -> Option<u64> {
        match self {
            Self::ExpiringWithTtl { ttl_ms, .. } => Some(*ttl_ms),
            _ => self.deadline_ms()?.checked_sub(written.ms()),
        }
    }
}

impl Cell {
    /// Returns the lifetime of the shown version that expires last; `None` if one of them is permanent.
    fn last_lifetime(&self, ty: DataType) -> Option<Lifetime> {
        let deadline_ms = last(self.shown(ty).map(|(_, deadline)| deadline))?;
        let (dot, _) = self.shown(ty).find(|(_, deadline)| *deadline == Some(deadline_ms))?;
        let version = self.live.get(&dot)?;
        Some(Lifetime { deadline_ms, ttl_ms: version.content.ttl_ms(version.hlc) })
    }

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

/// Returns the operation that removes the [expired](Cell::expired) versions of a key, and those that they outrank.
///
/// # Errors
///
/// When one of them cannot be removed yet because the node's version vector does not cover it (rule R3), or the cell
/// cannot be read.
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
