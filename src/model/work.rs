//! Identifies the commands whose work depends on the stored data, and not on their own length.
//!
//! Why it exists: a patch of 30 bytes may parse a megabyte, and a comparison may read 200,000 keys. Admission control
//! estimates the cost of such a command from the bytes that recent ones of the same kind and namespace have read.

use std::num::NonZeroU16;

use crate::command::Action;
use crate::etcd::{EtcdOp, Step, Txn};
use crate::id::NamespaceId;
use crate::op::{Patch, WriteOp};

/// Why a command may read far more bytes than its own length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkKind {
    /// It names several keys.
    Keys,
    /// It patches a value, which it parses or copies.
    Patch,
    /// It compares or reads ranges of keys.
    Range,
}

/// The work of a command that depends on the stored data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Work {
    /// Its cause.
    pub kind: WorkKind,
    /// How often the command does it: the number of its patches, or else once.
    pub times: NonZeroU16,
}

impl Work {
    const fn once(kind: WorkKind) -> Self {
        Self { kind, times: NonZeroU16::MIN }
    }

    /// Returns the work of a single write; `None` if it parses and copies no stored value.
    pub fn of_write(write: &WriteOp) -> Option<Self> {
        let rewrites =
            matches!(write.patch(), Some(Patch::Merge(_) | Patch::Json(_) | Patch::Append(_)));
        rewrites.then_some(Self::once(WorkKind::Patch))
    }

    /// Returns the work of a transaction or batch with these writes.
    pub fn of_writes<'a>(writes: impl Iterator<Item = &'a WriteOp>) -> Self {
        let patches = writes.filter_map(Self::of_write).count();
        match NonZeroU16::new(u16::try_from(patches).unwrap_or(u16::MAX)) {
            Some(times) => Self { kind: WorkKind::Patch, times },
            None => Self::once(WorkKind::Keys),
        }
    }
}

impl WorkKind {
    fn of_etcd(txn: &Txn) -> Self {
        let compares_range = txn.compare.iter().any(|compare| !compare.span.is_single());
        let has_range = |step: &Step| match step {
            Step::Range(range) => !range.span.is_single(),
            Step::Delete(delete) => !delete.span.is_single(),
            Step::Txn(nested) => Self::of_etcd(nested) == Self::Range,
            Step::Put(_) => false,
        };
        let reads_range = txn.then.iter().chain(&txn.or_else).any(has_range);
        if compares_range || reads_range { Self::Range } else { Self::Keys }
    }
}

impl Action {
    /// Returns the namespace and the work; `None` if the action reads one row at most, and parses none.
    pub fn work(&self) -> Option<(NamespaceId, Work)> {
        match self {
            Self::Key(space, write) => Some((space.id, Work::of_write(&write.op)?)),
            Self::Many(space, _)
            | Self::KeyedMany(space, ..)
            | Self::Txn(space, _)
            | Self::Prepare(space, _)
            | Self::Commit(space, _)
            | Self::Batch(space, _) => {
                Some((space.id, Work::of_writes(self.writes().map(|write| &write.op))))
            }
            Self::Etcd(asked) => match &asked.op {
                EtcdOp::Txn(txn) | EtcdOp::LargeTxn(txn) => {
                    Some((asked.partition.namespace, Work::once(WorkKind::of_etcd(txn))))
                }
                _ => None,
            },
            Self::Catalog(_)
            | Self::Lease(_)
            | Self::Lock(..)
            | Self::Note(..)
            | Self::Load(..) => None,
        }
    }
}
