//! Requests to a shard, and its results.
//!
//! Streams and the coordinator use these types and need not know how a shard works. Promises: an
//! error says what its reader may conclude; only `TimeUp` and `PartlyDeleted` allow an effect.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::limits::BUCKET_WORDS;
use tetrarch_model::codec::CodecError;
use tetrarch_model::eventual::{
    Cell, Dot, Fate, Field, Hlc, KeyChange, KeyView, LostRecord, Member, Op, OpRejection, Record,
    StabilityAck, Vector,
};
use tetrarch_runtime::Instant;

/// A client's write.
#[derive(Clone, Debug)]
pub struct WriteRequest {
    /// The key.
    pub key: Bytes,
    /// The change.
    pub change: KeyChange,
    /// The versions that the client has read, if it sent them.
    pub context: Option<Vec<Dot>>,
    /// Hashes of the idempotency key and of the request's body.
    pub idempotency_key: Option<(u64, u64)>,
    /// Whether the result contains the key's content after the write.
    pub return_view: bool,
    /// The usage from which on the write is refused, unless it only removes.
    pub quota: Option<u64>,
    /// When the client stops waiting for the result.
    pub deadline: Instant,
}

/// The result of a write that is flushed and visible on this node.
#[derive(Clone, Debug)]
pub struct ShardWriteResult {
    /// The operation's name: the receipt.
    pub dot: Dot,
    /// The operation's hybrid timestamp.
    pub hlc: Hlc,
    /// Whether an earlier request with the same idempotency key made the write.
    pub replayed: bool,
    /// What this replica has applied, the write included.
    pub vector: Arc<Vector>,
    /// The number of concurrent versions in the key's register.
    pub siblings: usize,
    /// The key's content after the write, if the request asked for it. `None` also for a set or a map
    /// that exceeds [`WRITE_VIEW_BYTES_MAX`](crate::limits::WRITE_VIEW_BYTES_MAX).
    pub after: Option<KeyView>,
}

/// Why a write was not made. Only after `TimeUp` and `PartlyDeleted` may it have an effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// The write is invalid for this data type, or for the key's present content.
    #[error(transparent)]
    Refused(#[from] OpRejection),
    /// The idempotency key was used for another request.
    #[error("idempotency mismatch: this key was used for another request")]
    IdempotencyMismatch,
    /// The shard has the most idempotency keys that it may have, and must still remember all.
    #[error(
        "the namespace has {limit} idempotency records at this node, and each is kept for 15 minutes: retry the \
         request later"
    )]
    RecordsFull {
        /// The limit.
        limit: u64,
    },
    /// The namespace has reached its quota at this node.
    #[error("the namespace has reached its quota")]
    Quota,
    /// The key or the value is longer than the namespace permits.
    #[error("{what} has {bytes} bytes; the limit is {max}")]
    TooLarge {
        /// Which of them: the key, the value, or the whole operation.
        what: &'static str,
        /// Its length in bytes.
        bytes: u64,
        /// The limit in bytes.
        max: u64,
    },
    /// This node accepts no writes of the namespace: no link leads from it.
    #[error("this node is a read replica of the namespace; write at another node")]
    Reader,
    /// This node got the namespace when it joined the cluster, and has not received it yet.
    #[error(
        "this node has joined the cluster and has not received all of the namespace yet; ask \
         another node"
    )]
    Receiving,
    /// This node got the namespace when it joined the cluster, and will not receive it.
    #[error(
        "this node has joined the cluster, and the namespace's topology has no link to it; ask \
         another node, or add a link"
    )]
    Unlinked,
    /// This node is leaving the cluster.
    #[error("this node is leaving the cluster and accepts no more writes; ask another node")]
    Leaving,
    /// The namespace is being switched to the other mode.
    #[error("the namespace is being switched to the other mode; retry when the switch is done")]
    Switching,
    /// The other nodes would remove the value long before its TTL is over.
    #[error(
        "the clock of this node is at least {behind_ms} ms behind those of the others, so the key would expire \
         early: correct the clocks, or ask another node"
    )]
    ClockBehind {
        /// The difference.
        behind_ms: u64,
    },
    /// There is no lost value to restore.
    #[error("there is nothing to restore: {reason}")]
    Restore {
        /// Why.
        reason: &'static str,
    },
    /// Too many writes are waiting; this one was not made.
    #[error("too many writes are waiting on this node; retry later")]
    Overloaded,
    /// The disk has no space for the write, which was not made.
    #[error(
        "the disk of this node is full, and takes only deletions while its reserve lasts: delete keys, enlarge the disk, or use another node"
    )]
    DiskFull,
    /// The deadline has passed; the write may have been made or not.
    #[error("no answer in time; the write may have been made")]
    TimeUp,
    /// The deletion of a large set or map has ended after some of its parts.
    #[error("the key is deleted at least in part, and a retry deletes the rest: {reason}")]
    PartlyDeleted {
        /// Why the next part has failed.
        reason: String,
    },
    /// The shard is closed, or has failed.
    #[error("{0}")]
    Stopped(#[from] ShardStopped),
}

/// The shard accepts no more commands: the namespace was deleted, or the node stops.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the shard has stopped: {reason}")]
pub struct ShardStopped {
    /// Why.
    pub reason: String,
}

/// The shard's rows or log cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot read the shard: {reason}")]
pub struct ReadError {
    /// Why.
    pub reason: String,
}

/// The range of keys to read.
#[derive(Clone, Debug)]
pub struct KeyPageRequest {
    /// First key, inclusive.
    pub from: Bytes,
    /// Last key, exclusive; without it to the end.
    pub to: Option<Bytes>,
    /// Whether to read from the last key to the first.
    pub reverse: bool,
    /// The maximum number of keys.
    pub limit: usize,
    /// The approximate maximum of row bytes; the page has at least one key.
    pub bytes_max: usize,
}

/// A page of keys.
#[derive(Clone, Debug)]
pub struct KeyPage {
    /// Keys with their content, in the requested order.
    pub keys: Vec<(Bytes, KeyView)>,
    /// The key after which the next page begins; `None` on the last page.
    pub next: Option<Bytes>,
    /// Whether `next` is a set or a map that was too large for the page, and is not in `keys`.
    pub next_is_large: bool,
    /// What this replica had applied when the page was begun. The page contains at least this.
    pub vector: Arc<Vector>,
}

/// The result of receiving operations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReceiveResult {
    /// The number of operations that were applied: flushed and visible.
    pub applied: u64,
    /// The number of operations that were already known.
    pub known: u64,
    /// Operations that cannot be applied yet, in their order. The subscriber keeps them until the
    /// missing ones arrive.
    pub early: Vec<Op>,
}

/// An operation in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedOp {
    /// Its index in this node's log.
    pub index: u64,
    /// Its name.
    pub dot: Dot,
    /// Its encoded record, which [`decode_op`] reads.
    pub bytes: Bytes,
}

/// Decodes the record of an operation.
///
/// # Errors
///
/// When the bytes are not the record of an operation.
pub fn decode_op(bytes: &Bytes) -> Result<Op, CodecError> {
    match Record::decode(bytes)? {
        Record::Op(op) => Ok(op),
        _ => Err(CodecError::Malformed {
            what: "an operation",
            reason: "it is a record of another kind".to_owned(),
        }),
    }
}

/// Where a log begins for its readers. This vector and the operations behind it are all that the
/// replica has applied. Of each actor, the log contains every operation beyond the vector.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogStart {
    /// The last entry that readers cannot get.
    pub index: u64,
    /// What the log does not contain, by actor. A reader that lacks any of it needs a state sync
    /// (rule R2).
    pub vector: Vector,
}

/// A page of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogPage {
    /// The operations, in order.
    pub ops: Vec<LoggedOp>,
    /// The index at which the next page begins.
    pub next: u64,
}

/// Why a part of the log is unavailable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LogUnavailable {
    /// It was trimmed, or a state sync replaced it. The reader needs a state sync.
    #[error("the log was trimmed beyond the requested entry")]
    Trimmed,
    /// The log cannot be read.
    #[error(transparent)]
    Unreadable(#[from] ReadError),
}

/// A set of digest buckets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketSet(Vec<u64>);

impl Default for BucketSet {
    fn default() -> Self {
        Self(vec![0; BUCKET_WORDS])
    }
}

impl BucketSet {
    /// Adds a bucket.
    pub fn insert(&mut self, bucket: usize) {
        if let Some(word) = self.0.get_mut(bucket / 64) {
            *word |= 1 << (bucket % 64);
        }
    }

    /// Returns whether the set contains a bucket.
    pub fn contains(&self, bucket: usize) -> bool {
        self.0.get(bucket / 64).is_some_and(|word| word & (1 << (bucket % 64)) != 0)
    }

    /// Returns the number of buckets in the set.
    pub fn len(&self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.iter().all(|word| *word == 0)
    }
}

/// All cells in a range of rows and all recorded losses there, at one moment of the source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPage {
    /// What the source had applied at that moment.
    pub vector: Vector,
    /// The first row of the range.
    pub from: Bytes,
    /// The first row behind the range, where the next page begins. `None` on the last page.
    pub to: Option<Bytes>,
    /// The buckets whose keys the page contains; `None` for all.
    pub buckets: Option<Arc<BucketSet>>,
    /// The cells.
    pub entries: Vec<(Bytes, Field, Cell)>,
    /// The losses.
    pub lost: Vec<LostRecord>,
}

/// Digests of a shard's whole content.
#[derive(Clone, Debug)]
pub struct Digest {
    /// What the replica had applied at that moment.
    pub vector: Arc<Vector>,
    /// Whether the vector covers all rows. During a state sync it does not, and the digest cannot
    /// be compared.
    pub settled: bool,
    /// The digest of all live versions.
    pub root: u128,
    /// The digest of the live versions in each bucket.
    pub buckets: Vec<u128>,
    /// The digest of the losses in each bucket.
    pub losses: Vec<u128>,
}

/// The result of an audit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Audit {
    /// Buckets whose digest in memory differs from that of their rows.
    pub wrong: Vec<usize>,
    /// The number of rows that were read.
    pub rows: u64,
}

/// What another node is known to have flushed and applied.
#[derive(Clone, Debug)]
pub struct PeerVector {
    /// The node's version vector.
    pub vector: Arc<Vector>,
    /// When this node received it.
    pub at: Instant,
}

/// The fate of a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteFate {
    /// The fate.
    pub fate: Fate,
    /// Whether it can no longer change.
    pub is_final: bool,
    /// The field whose cell decides it, if there is one.
    pub field: Option<Field>,
    /// The record of the loss, if there is one.
    pub lost: Option<LostRecord>,
}

/// A page of recorded losses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConflictPage {
    /// The losses, the oldest write first.
    pub records: Vec<LostRecord>,
    /// Where the next page begins; `None` on the last page.
    pub next: Option<Bytes>,
}

/// Losses in the order in which this node recorded them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LossesSince {
    /// The losses.
    pub records: Vec<LostRecord>,
    /// The log index at which to continue.
    pub next: u64,
}

/// Totals of lost writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossTotals {
    /// Writes whose loss is final.
    pub lost: u64,
    /// Bytes of their values.
    pub lost_bytes: u64,
    /// Writes that seem lost. That may change until every member has confirmed it.
    pub open: u64,
    /// Writes to registers that the visible values do not build on: the lost writes and the writes
    /// built on them.
    pub without_effect: u64,
    /// Cells over which these totals were summed.
    pub cells: u64,
}

/// What a replica knows of the other members, for the end of a state sync.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncHeads {
    /// The newest stability ack of each member.
    pub stability_acks: BTreeMap<Member, StabilityAck>,
    /// The highest hybrid timestamp that is known.
    pub hlc: Hlc,
}
