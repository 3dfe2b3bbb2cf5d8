//! What a replica of an eventual namespace remembers of a request with an idempotency key: the writes made for it.
//!
//! A node cannot recognise the retry of a write that it has not received, so several nodes may *execute* one request.
//! The later executions are *duplicates*, which a further write [takes back](super::take_back). All these writes
//! carry the hashes of the idempotency key and of the request, so every replica collects the same list.
//!
//! Promises: release 0.6.0 applies and relays these operations unchanged. An addition has its amount in
//! `Put::write_count`, which no release reads for a counter. A take-back begins with a change of a cell
//! that no key has. That change "removes" the writes which its node had received, so every replica waits for those.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

use super::cell::Content;
use super::dot::{Dot, Hlc, Vector};
use super::limits::{EXECUTION_FIELDS_BYTES_MAX, REQUEST_WRITES_MAX};
use super::op::{CellChange, Field, FieldKind, Op, OpKind, Removed};
use crate::codec;

/// The bytes of a field beside those of its names.
const FIELD_OVERHEAD_BYTES: usize = 8;

/// The cell of the first change of a take-back. No element has an empty path.
const UNUSED_CELL: Field = Field { path: Vec::new(), kind: FieldKind::Element };

impl CellChange {
    /// Returns the first change of a take-back. It has no effect, but replicas apply it only after the vector's writes.
    pub(super) fn waiting_for(vector: &Vector) -> Self {
        let latest =
            vector.0.iter().map(|(actor, counter)| Dot { actor: *actor, counter: *counter });
        let removes = latest.filter(|dot| dot.counter > 0).map(|dot| Removed { dot, seen: true });
        Self { field: UNUSED_CELL, removes: removes.collect(), put: None }
    }

    /// Returns whether it is the first change of a take-back.
    pub fn only_waits(&self) -> bool {
        self.field == UNUSED_CELL && self.put.is_none() && !self.is_tracked()
    }
}

/// A request with an idempotency key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyedRequest {
    /// The hash of the idempotency key.
    pub hash: u64,
    /// The hash of the request.
    pub body: u64,
    /// The key that it writes.
    pub key: Bytes,
    /// Its writes, the oldest first.
    pub writes: Vec<RequestWrite>,
    /// The versions of executions that a client has removed, by the hash of their cell, as far as this replica has noted.
    pub removed_by_clients: BTreeSet<(u64, Dot)>,
}

/// One write for a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestWrite {
    /// Its id.
    pub dot: Dot,
    /// Its timestamp.
    pub hlc: Hlc,
    /// What it has added to each counter. Empty for the writes of releases up to 0.6.0.
    pub additions: Vec<(Field, i64)>,
    /// Why it was made.
    pub purpose: WritePurpose,
}

/// Why a write was made. New variants go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WritePurpose {
    /// It has executed the request.
    Execution {
        /// A hash of the cells that it has changed, and of the versions that it has removed from them.
        footprint: u64,
        /// The cells in which it has put anything but an addition; `None` if they are too many to list.
        fields: Option<Vec<Field>>,
        /// When its value expires, in milliseconds since 1970.
        deadline_ms: Option<u64>,
        /// No value that it has replaced is newer than this.
        replaced_up_to: Hlc,
    },
    /// It has taken back a duplicate.
    TakeBack {
        /// The executions of which it has removed versions.
        removed: Vec<Dot>,
    },
}

impl KeyedRequest {
    /// Returns the request with only this operation, if that has an idempotency key. No value that the operation
    /// has replaced is newer than `replaced_up_to`.
    pub fn of(op: &Op, replaced_up_to: Hlc) -> Option<Self> {
        let OpKind::Write { key, changes, idempotency_key } = &op.kind else { return None };
        let (hash, body) = (*idempotency_key)?;
        let additions = changes.iter().filter_map(addition).collect();
        let purpose = match changes.first().is_some_and(CellChange::only_waits) {
            true => WritePurpose::TakeBack { removed: removed_values(changes) },
            false => WritePurpose::Execution {
                footprint: footprint(changes),
                fields: fields_with_values(changes),
                deadline_ms: changes
                    .iter()
                    .find_map(|change| change.put.as_ref()?.content.deadline_ms()),
                replaced_up_to,
            },
        };
        let write = RequestWrite { dot: op.dot, hlc: op.hlc, additions, purpose };
        let removed_by_clients = BTreeSet::new();
        Some(Self { hash, body, key: key.clone(), writes: vec![write], removed_by_clients })
    }

    /// Notes the executions whose versions a change of another request has seen and removed. Returns whether that is new.
    pub fn note_removals(&mut self, change: &CellChange) -> bool {
        let mut is_new = false;
        for removed in change.removes.iter().filter(|removed| removed.seen) {
            if self.executions().any(|execution| execution.dot == removed.dot) {
                is_new |= self.removed_by_clients.insert((hash_of(&change.field), removed.dot));
            }
        }
        is_new
    }

    /// Returns whether it is noted that a client has removed the version of an execution from a cell.
    pub(super) fn has_noted_removal(&self, field: &Field, execution: Dot) -> bool {
        self.removed_by_clients.contains(&(hash_of(field), execution))
    }

    /// Adds a write. Returns false if it is known, or if the list is full.
    pub fn add(&mut self, write: RequestWrite) -> bool {
        if self.is_full() || self.writes.iter().any(|known| known.dot == write.dot) {
            return false;
        }
        let is_older = |known: &RequestWrite| (known.hlc, known.dot) < (write.hlc, write.dot);
        self.writes.insert(self.writes.partition_point(is_older), write);
        true
    }

    /// Returns whether no further write can be listed.
    pub(super) const fn is_full(&self) -> bool {
        self.writes.len() >= REQUEST_WRITES_MAX
    }

    /// Returns the executions, the oldest first.
    pub fn executions(&self) -> impl Iterator<Item = &RequestWrite> {
        self.writes.iter().filter(|write| write.is_execution())
    }

    /// Returns whether more than one node has executed the request.
    pub fn has_duplicates(&self) -> bool {
        self.executions().nth(1).is_some()
    }
}

impl RequestWrite {
    /// Returns whether it has executed the request.
    pub const fn is_execution(&self) -> bool {
        matches!(self.purpose, WritePurpose::Execution { .. })
    }

    /// Returns when its value expires; the highest number if it never does.
    pub(super) const fn deadline_ms(&self) -> u64 {
        match self.purpose {
            WritePurpose::Execution { deadline_ms: Some(deadline_ms), .. } => deadline_ms,
            WritePurpose::Execution { .. } | WritePurpose::TakeBack { .. } => u64::MAX,
        }
    }

    /// Returns whether it may have replaced a value that is not older than another write.
    pub(super) fn has_replaced_since(&self, other: &Self) -> bool {
        matches!(self.purpose, WritePurpose::Execution { replaced_up_to, .. } if replaced_up_to >= other.hlc)
    }

    /// Returns what it has added to a counter, if it says so.
    pub(super) fn amount(&self, counter: &Field) -> Option<i64> {
        self.additions.iter().find(|(field, _)| field == counter).map(|(_, amount)| *amount)
    }

    /// Returns whether two executions have changed the same cells, and removed the same versions.
    pub(super) fn is_interchangeable_with(&self, other: &Self) -> bool {
        let footprint = |write: &Self| match write.purpose {
            WritePurpose::Execution { footprint, .. } => Some(footprint),
            WritePurpose::TakeBack { .. } => None,
        };
        footprint(self) == footprint(other)
    }
}

fn hash_of(field: &Field) -> u64 {
    xxh3_64(&codec::encode_whole(field, 64))
}

fn addition(change: &CellChange) -> Option<(Field, i64)> {
    let put = change.put.as_ref().filter(|put| matches!(put.content, Content::Counter(_)))?;
    (put.write_count != 0).then(|| (change.field.clone(), put.write_count.cast_signed()))
}

fn removed_values(changes: &[CellChange]) -> Vec<Dot> {
    let removals = changes.iter().filter(|change| change.put.is_none() && !change.only_waits());
    let removed = removals.flat_map(|change| &change.removes);
    let mut dots: Vec<Dot> = removed.map(|removed| removed.dot).collect();
    dots.sort_unstable();
    dots.dedup();
    dots
}

fn footprint(changes: &[CellChange]) -> u64 {
    let mut hash = Xxh3::new();
    // Subtotals differ between nodes, and are taken back by their amounts.
    for change in changes.iter().filter(|change| addition(change).is_none()) {
        hash.update(&codec::encode_whole(&(&change.field, &change.removes), 64));
    }
    hash.digest()
}

fn fields_with_values(changes: &[CellChange]) -> Option<Vec<Field>> {
    let puts_value = |change: &&CellChange| {
        let content = change.put.as_ref().map(|put| &put.content);
        content.is_some_and(|content| content.is_value() || *content == Content::Element)
    };
    let fields = changes.iter().filter(puts_value).map(|change| &change.field);
    let bytes_of =
        |field: &Field| FIELD_OVERHEAD_BYTES + field.path.iter().map(Bytes::len).sum::<usize>();
    let bytes: usize = fields.clone().map(bytes_of).sum();
    (bytes <= EXECUTION_FIELDS_BYTES_MAX).then(|| fields.cloned().collect())
}
