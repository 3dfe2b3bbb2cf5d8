//! Resharding, as the groups see it: *parents* are copied into new *children* that take over their slots.
//!
//! ```text
//!   parent:  serves ----------------- Drain --- Seal ---> owns nothing (or Unseal, after an abort)
//!   child:   Import, Import, ... ------------------- last Import --- SetOwnership ---> serves
//! ```
//!
//! Promises: every command may be repeated or arrive late. A sealed parent changes no row of a user. A child
//! applies the imports of each parent in their order, and of one copier only.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::id::{GroupId, NamespaceId, SlotRange};
use super::lease::LeaseId;
use super::transaction::Decisions;
use super::usage::NamespaceUsage;

/// The least distance from the indexes of the parents to the first index of a child: the entries of ten hours,
/// at 30,000 a second.
pub const BASE_DISTANCE: u64 = 1 << 30;

/// A command of a resharding. An operation is named by the epoch of the catalog that has planned it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reshard {
    /// Changes nothing. Its index shows how far the group has come.
    Probe,
    /// Makes a parent refuse new intents.
    Drain {
        /// The operation.
        operation: u64,
    },
    /// Takes the slots from a parent that has no intents.
    Seal {
        /// The operation.
        operation: u64,
        /// The first index of the children, which the parent must not have reached.
        base: u64,
    },
    /// Lets a parent serve again. Only an abort in the catalog permits this.
    Unseal {
        /// The operation.
        operation: u64,
    },
    /// Stores rows of a parent in a child.
    Import(Box<Import>),
    /// Removes some rows of a namespace from a parent. Only a commit in the catalog permits this.
    Purge(NamespaceId),
}

/// Rows of a parent, for one child.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    /// The parent.
    pub parent: GroupId,
    /// Tells the copier from one that begins again after a restart.
    pub copier: u64,
    /// The number of imports that the copier has sent to this child before.
    pub sequence: u64,
    /// The rows.
    pub rows: Vec<MovedRow>,
    /// Set in the last import.
    pub summary: Option<Summary>,
}

/// A row on its way to a child. The child derives attachments, usage and counts from these.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MovedRow {
    /// A key, a lock, or a row of a [partition](crate::etcd).
    Named {
        /// The row key.
        key: Bytes,
        /// The row; `None` if it was removed.
        row: Option<Bytes>,
        /// Whether its namespace is ordered.
        is_ordered: bool,
    },
    /// A lease that the parent owns; `None` if it has ended.
    Lease(LeaseId, Option<MovedLease>),
    /// An idempotency record of version 2, with its row key.
    Record(Bytes, Bytes),
    /// An idempotency record of version 3, with its row key.
    RecordV3(Bytes, Bytes),
    /// A lease that the parent owns, and at most how many milliseconds after the start of the copy it had its age.
    TimedLease(LeaseId, MovedLease, u64),
    /// In the last import: at least how many milliseconds the copy has taken.
    CopyTime(u64),
    /// After a lease that is [resumed](super::LeaseRow::resumed): its full TTL.
    FullTtl(LeaseId, u64),
    /// The first row of an import whose keys and locks count as [overhead](super::usage).
    CountsOverhead,
}

/// A lease, without the indexes and the clock of its parent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MovedLease {
    /// Its time to live.
    pub ttl_ms: u64,
    /// The least time that has passed since its last renewal.
    pub age_ms: u64,
    /// Whether it was renewed after its grant.
    pub is_renewed: bool,
    /// The row of the user who owns it.
    pub user: Option<Bytes>,
}

/// What a child needs of the metadata of a sealed parent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// See [`GroupTotals::own_newest`](super::GroupTotals::own_newest).
    pub own_newest: u64,
    /// The last number of the parent in namespaces with a floor; 0 without an [`IndexOffset`](super::floor::IndexOffset).
    pub last_number: u64,
    /// The index of the newest idempotency record that has expired.
    pub records_expired: u64,
    /// The decisions of transactions that are not known to be finished.
    pub decisions: Decisions,
    /// The newest revisions of the ordered namespaces that the child gets.
    pub counters: Vec<(NamespaceId, u64)>,
}

/// The usage of all namespaces in one group.
pub type GroupUsage = BTreeMap<NamespaceId, NamespaceUsage>;

/// The result of a [`Reshard`] command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReshardReply {
    /// The command has its effect.
    Done,
    /// The parent still has intents.
    HasIntents,
    /// The parent owns nothing from this index on.
    Sealed(u64),
    /// The last import is applied, and this is the usage of the child.
    Imported(GroupUsage),
    /// The operation cannot succeed, for this reason.
    Refused(String),
    /// The parent still has rows of the purged namespace.
    HasRows,
}

/// The row that says how far the newest resharding of a parent has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealState {
    /// The operation; 0 if there was none.
    pub operation: u64,
    /// The stage.
    pub stage: SealStage,
}

/// The stage of a parent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SealStage {
    /// It serves. The operation, if there was one, is aborted.
    #[default]
    Open,
    /// It takes no new intents.
    Draining,
    /// It owns nothing.
    Sealed {
        /// The index of the seal.
        index: u64,
        /// What it owned before.
        ranges: Vec<SlotRange>,
    },
}

impl SealState {
    /// Returns the index of the seal, if the group is sealed.
    pub const fn sealed_at(&self) -> Option<u64> {
        match self.stage {
            SealStage::Sealed { index, .. } => Some(index),
            SealStage::Open | SealStage::Draining => None,
        }
    }
}

/// The row of a child with the copier of each parent, and the number of its imports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Imports(pub BTreeMap<GroupId, (u64, u64)>);

impl Reshard {
    /// Estimates the encoded length.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Import(import) => import.rows.iter().map(MovedRow::bytes).sum(),
            _ => 0,
        }
    }
}

impl MovedRow {
    /// Estimates the encoded length.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Named { key, row, .. } => key.len() + row.as_ref().map_or(0, Bytes::len) + 12,
            Self::Lease(..) | Self::TimedLease(..) | Self::CopyTime(_) | Self::FullTtl(..) => 56,
            Self::CountsOverhead => 1,
            Self::Record(key, row) | Self::RecordV3(key, row) => key.len() + row.len() + 8,
        }
    }
}
