//! Cells: versions under their dots, and the versions that were removed unseen.
//!
//! All types are stored as cells, and a state sync merges them one by one. Promises: equal cells
//! have equal bytes. Relies on the rules in the documentation of the parent module.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::counter::CounterReset;
use super::dot::{Actor, Dot, Hlc};

/// The content of one field of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cell {
    /// The versions that no known operation has removed.
    pub live: BTreeMap<Dot, Version>,
    /// Versions that were removed although no client had seen them, until their fate is final. They
    /// are lost unless an operation arrives whose client had seen them. The markers of
    /// [removals](super::removal) and the records of a counter's resets are here too.
    pub removed_unseen: BTreeMap<Dot, RemovedUnseen>,
    /// For a register, the number of writes of each actor since the cell was created. Their sum
    /// less the winner's `ancestor_writes` is the number of writes without effect. Exact as long as
    /// no client deletes the key.
    pub writes: BTreeMap<Actor, u64>,
}

impl Cell {
    /// Returns the cell, or `None` if it is empty.
    pub fn present(mut self) -> Option<Self> {
        if self.live.is_empty() && self.removed_unseen.values().all(RemovedUnseen::is_marker) {
            // The counts of a deleted register end with its versions.
            self.writes.clear();
        }
        (!self.live.is_empty() || !self.removed_unseen.is_empty()).then_some(self)
    }

    /// Returns the version with the latest hybrid time: the one that a read returns where only one
    /// is shown.
    pub fn winner(&self) -> Option<(Dot, &Version)> {
        self.live.iter().map(|(dot, version)| (*dot, version)).max_by_key(|(dot, v)| (v.hlc, *dot))
    }

    /// Drops the values of versions that were removed unseen until at most `bytes_max` bytes of
    /// them are left. The oldest writes go first, and the newest value always stays. The versions
    /// themselves stay: which writes are lost must not depend on how many values a replica keeps.
    pub fn drop_values(&mut self, bytes_max: usize) {
        let bytes_of = |mark: &RemovedUnseen| mark.version.content.value_bytes();
        if self.removed_unseen.values().map(bytes_of).sum::<usize>() <= bytes_max {
            return;
        }
        let mut newest: Vec<(Dot, &mut RemovedUnseen)> =
            self.removed_unseen.iter_mut().map(|(dot, mark)| (*dot, mark)).collect();
        newest.retain(|(_, mark)| !mark.is_marker());
        newest.sort_by_key(|(dot, mark)| std::cmp::Reverse((mark.version.hlc, *dot)));
        let mut bytes = 0_usize;
        for (at, (_, mark)) in newest.into_iter().enumerate() {
            bytes = bytes.saturating_add(bytes_of(mark));
            if at > 0 && mark.version.content.is_value() && bytes > bytes_max {
                mark.version.content = Content::ValueDropped;
            }
        }
    }

    /// Returns how many writes to this register have no effect on its value: they are neither the
    /// winner nor in its history.
    pub fn without_effect(&self) -> u64 {
        let lineage = self.winner().map_or(0, |(_, version)| version.ancestor_writes);
        self.writes.values().sum::<u64>().saturating_sub(lineage)
    }
}

/// A value with its rank among concurrent ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    /// When it was written.
    pub hlc: Hlc,
    /// The number of writes in its history, itself included. For a counter, it can say where the subtotal began.
    pub ancestor_writes: u64,
    /// The value.
    pub content: Content,
}

/// A version that was removed although no client had seen it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedUnseen {
    /// The operation that removed it.
    pub by: Dot,
    /// The removed version.
    pub version: Version,
}

/// The content of a version. New kinds of content go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    /// A register's value.
    Value {
        /// The bytes; for a field of a document, its JSON.
        value: Bytes,
        /// Their media type, if the client gave one.
        content_type: Option<String>,
    },
    /// The sum of all that its actor has added to this counter since the cell was created.
    Counter(i64),
    /// Marks that an element of a set, or an object, exists.
    Element,
    /// A value that is no longer kept. Only in versions that were removed unseen.
    ValueDropped,
    /// A register's value that has a deadline.
    Expiring {
        /// The bytes.
        value: Bytes,
        /// Their media type, if the client gave one.
        content_type: Option<String>,
        /// When the value expires, in milliseconds since 1970.
        deadline_ms: u64,
    },
    /// A register's value that has a deadline and the length of its TTL.
    ExpiringWithTtl {
        /// The bytes.
        value: Bytes,
        /// Their media type, if the client gave one.
        content_type: Option<String>,
        /// When the value expires, in milliseconds since 1970.
        deadline_ms: u64,
        /// The TTL in milliseconds, which a renewal gives the key after a switch to the linearizable mode.
        ttl_ms: u64,
    },
    /// The record of a counter's reset. Never a live version.
    Reset(CounterReset),
}

impl Content {
    /// Returns the bytes and the media type, if it is the value of a register.
    pub fn value(&self) -> Option<(&Bytes, Option<&str>)> {
        match self {
            Self::Value { value, content_type }
            | Self::Expiring { value, content_type, .. }
            | Self::ExpiringWithTtl { value, content_type, .. } => {
                Some((value, content_type.as_deref()))
            }
            Self::Counter(_) | Self::Element | Self::ValueDropped | Self::Reset(_) => None,
        }
    }

    /// Returns whether it is the value of a register.
    pub(super) fn is_value(&self) -> bool {
        self.value().is_some()
    }

    /// Returns the length of the value.
    pub fn value_bytes(&self) -> usize {
        self.value().map_or(0, |(value, _)| value.len())
    }
}
