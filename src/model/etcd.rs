//! Namespaces with the semantics of etcd's v3 API: requests, results, and the rows of their history.
//!
//! The keys of such a namespace belong to *partitions*. A partition is one slot with a revision counter and a
//! history of its own, so a resharding moves it whole. The layout `etcd` has one partition, and the layout
//! `kubernetes` one for each resource type.
//!
//! The current keys are ordinary data rows. The history is rows too, unlike the change history of `storage`,
//! since a transaction may read the past and all replicas must get the same result.
//!
//! Promises: enums grow at the end only.

mod deletion;
mod partitions;
mod query;
mod range;
mod reader;
pub mod rows;
mod txn;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::{NamespaceId, Slot};
use crate::lease::{LeaseId, LeaseUser};
use crate::limits::{
    ETCD_CHANGED_BYTES_MAX, ETCD_CHANGES_MAX, ETCD_ITEM_BYTES, ETCD_READ_ROWS_MAX,
};
use crate::row::Row;

pub use deletion::{Deletion, deleting_partitions};
pub use partitions::{kubernetes_partition, partition_of_span, pinned_slot};
pub use query::{
    Answer, CountCache, Counted, Event, EventPosition, EventsQuery, KeysQuery, Query, Wanted,
};
pub use range::{Range, RangeCollector, RangeResult, SortTarget, Span};
pub use reader::PartitionReader;
pub use rows::Partition;
pub use txn::{Compare, CompareTarget, Delete, Put, Step, StepResult, Txn, TxnResult};

/// The name of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PartitionId {
    /// Its namespace.
    pub namespace: NamespaceId,
    /// Its slot.
    pub slot: Slot,
}

/// What a data row with a lease has in such a namespace, besides the id of the native lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EtcdLease {
    /// The id that clients know.
    pub id: i64,
    /// The slot of the key's partition, which gets a revision when the lease ends.
    pub slot: Slot,
}

/// A version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValue {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The revision that has created the key.
    pub created: u64,
    /// The revision of this version.
    pub revision: u64,
    /// The number of writes since the creation, which counts as the first.
    pub version: u64,
    /// The id of its lease; 0 for none.
    pub lease: i64,
}

impl KeyValue {
    /// Returns the version that a row has.
    pub fn of(key: Bytes, row: Row) -> Self {
        let Row { created, revision, version, value, etcd_lease, .. } = row;
        Self { key, value, created, revision, version, lease: etcd_lease.map_or(0, |it| it.id) }
    }

    /// Returns about its size in memory; that in a message is less.
    pub const fn bytes(&self) -> usize {
        ETCD_ITEM_BYTES + self.key.len() + self.value.len()
    }
}

/// A write to a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdRequest {
    /// The partition.
    pub partition: PartitionId,
    /// Whether revisions follow the clock, in microseconds, instead of counting.
    pub is_timed: bool,
    /// Most bytes of keys and history in the group.
    pub quota: Option<u64>,
    /// The native leases of the ids that the operation may use. `None`: the partition has the names of the leases.
    pub leases: Option<Vec<(i64, LeaseId)>>,
    /// The operation.
    pub op: EtcdOp,
}

/// The operation of an [`EtcdRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EtcdOp {
    /// Executes a transaction.
    Txn(Txn),
    /// Writes a key. It differs from a transaction of one step only in the order of its checks.
    Put(Put),
    /// Creates a lease.
    Grant(Grant),
    /// Ends the history before a revision, in all partitions of the group.
    Compact {
        /// The revision.
        revision: u64,
        /// Whether it is refused if it is in the future or the compacted past of this partition.
        is_checked: bool,
    },
    /// Removes some rows of the compacted history, in all partitions of the group.
    Trim,
    /// Stores keys of a restore as they are, without history. Version 0 removes a key.
    Load(Vec<KeyValue>),
    /// Executes a transaction that may begin a [`Deletion`]. Its last step then has a higher revision than the reply.
    LargeTxn(Txn),
    /// Removes the next keys of the partition's [`Deletion`].
    ContinueDeletion,
}

/// A request for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The id that clients know.
    pub id: i64,
    /// The id of the native lease, which was never used.
    pub native: LeaseId,
    /// The time to live after each renewal, in milliseconds.
    pub ttl_ms: u64,
    /// Its owner.
    pub user: Option<LeaseUser>,
    /// What happens if a lease has the id, and if none has.
    pub kind: GrantKind,
}

/// Which lease a [`Grant`] is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GrantKind {
    /// A new one: the request is refused if the id is in use.
    New,
    /// A new one, or the one that has the id, which gets the time to live and is renewed.
    Any,
    /// Only the one that has the id. The time to live 0 ends it.
    Existing,
    /// As `Existing`, but the lease has only this much of its time to live left.
    Resumed {
        /// The time left, in milliseconds.
        left_ms: u64,
    },
}

/// The result of an [`EtcdRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EtcdReply {
    /// The revision of the partition afterwards.
    pub revision: u64,
    /// What was done.
    pub result: Result<Done, Refusal>,
}

/// What an operation has done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Done {
    /// A transaction or a put was executed.
    Txn(TxnResult),
    /// The lease exists, with this native id.
    Granted(LeaseId),
    /// Rows were removed, and more are left.
    Partly,
    /// Nothing is left to do.
    All,
    /// Nothing was done, since a [`Deletion`] runs.
    Blocked,
    /// The newest [`Deletion`] is complete.
    Deleted {
        /// Its revision.
        revision: u64,
        /// See [`Deletion::counts`].
        counts: Vec<u64>,
    },
}

/// Why a request was refused. It has changed nothing. The texts without a colon of advice are those of etcd, which
/// clients compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    /// A key is empty.
    #[error("key is not provided")]
    EmptyKey,
    /// A put keeps the value or the lease of a key that does not exist.
    #[error("key not found")]
    KeyNotFound,
    /// A put has a value that it shall ignore.
    #[error("value is provided")]
    ValueProvided,
    /// A put has a lease that it shall ignore.
    #[error("lease is provided")]
    LeaseProvided,
    /// A transaction would change a key twice.
    #[error("duplicate key given in txn request")]
    DuplicateKey,
    /// A list of a transaction is too long.
    #[error("too many operations in txn request")]
    TooManyOperations,
    /// A request or a value is too long.
    #[error("request is too large")]
    TooLarge,
    /// No lease has the id.
    #[error("requested lease not found")]
    LeaseNotFound,
    /// A lease has the id already.
    #[error("lease already exists")]
    LeaseExists,
    /// The time to live is too long.
    #[error("too large lease TTL")]
    TtlTooLarge,
    /// The quota is used up.
    #[error("mvcc: database space exceeded")]
    NoSpace,
    /// The history begins later, at this revision.
    #[error("mvcc: required revision has been compacted")]
    Compacted(u64),
    /// The partition has not reached the revision.
    #[error("mvcc: required revision is a future revision")]
    FutureRevision,
    /// A key is longer than this.
    #[error("the key is longer than {0} bytes: use a shorter one")]
    KeyTooLong(u64),
    /// The group has this many leases.
    #[error("the group has {0} leases: revoke some, or let keys share a lease")]
    TooManyLeases(u64),
    /// The lease has the most keys.
    #[error(
        "the lease would have more than {ETCD_CHANGES_MAX} keys, each counted once for every KiB of its value: use another lease"
    )]
    TooManyLeaseKeys,
    /// A transaction would delete too much.
    #[error(
        "the request would change more than {ETCD_CHANGES_MAX} keys or {} MiB: delete smaller ranges",
        ETCD_CHANGED_BYTES_MAX >> 20
    )]
    TooManyChanges,
    /// A transaction would read too many keys.
    #[error(
        "the transaction would read more than {ETCD_READ_ROWS_MAX} keys or 128 MiB: read them outside of a transaction"
    )]
    TooManyRows,
    /// The result of a transaction would be too long.
    #[error(
        "the response would be longer than 8 MiB: read the keys with a Range of their own, or leave out prev_kv"
    )]
    ResultTooLarge,
    /// A request needs one order of the keys of several partitions.
    #[error(
        "the keys belong to several resource types, which have no common order in the layout kubernetes: make a \
         request for each type, or use the layout etcd"
    )]
    SeveralPartitions,
}

impl EtcdRequest {
    /// Returns whether the request removes data, and adds none.
    pub fn frees_space(&self) -> bool {
        match &self.op {
            EtcdOp::Txn(txn) => {
                let steps = txn.all_steps();
                steps.iter().any(|step| matches!(step, Step::Delete(_)))
                    && !steps.iter().any(|step| matches!(step, Step::Put(_)))
            }
            EtcdOp::Compact { .. } | EtcdOp::Trim | EtcdOp::ContinueDeletion => true,
            // The history of a large deletion may need more than the reserve of a full disk.
            EtcdOp::LargeTxn(_) | EtcdOp::Put(_) | EtcdOp::Grant(_) | EtcdOp::Load(_) => false,
        }
    }

    /// Estimates the encoded length.
    pub(crate) fn bytes(&self) -> usize {
        match &self.op {
            EtcdOp::Txn(txn) | EtcdOp::LargeTxn(txn) => txn.bytes(),
            EtcdOp::Put(put) => put.key.len() + put.value.len(),
            EtcdOp::Load(keys) => keys.iter().map(KeyValue::bytes).sum(),
            EtcdOp::Grant(_) | EtcdOp::Compact { .. } | EtcdOp::Trim | EtcdOp::ContinueDeletion => {
                0
            }
        }
    }
}

impl EtcdOp {
    /// Returns the most bytes of keys and values in the reply, if no value is above the default limit.
    pub fn result_bytes_max(&self) -> usize {
        match self {
            Self::Txn(txn) | Self::LargeTxn(txn) => txn.result_bytes_max(),
            Self::Put(put) => put.result_bytes_max(),
            Self::Grant(_)
            | Self::Compact { .. }
            | Self::Trim
            | Self::Load(_)
            | Self::ContinueDeletion => 0,
        }
    }
}

/// Formats the id of a lease as etcdctl does.
pub fn lease_text(id: i64) -> String {
    if id < 0 { format!("-{:015x}", id.unsigned_abs()) } else { format!("{id:016x}") }
}
