//! The result of a command: equal at every replica, and small enough to store.
//!
//! Promises: [`Reply::decode`] of [`Reply::encode`] returns the same reply; decoding never panics;
//! the values of rows share the memory of the decoded bytes. Relies on [`codec`] for the encoding.
//! New variants go to the end.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::codec::{self, CodecError, IntoShared};
use super::etcd::EtcdReply;
use super::lease::LeaseId;
use super::lock::LockQueueEntry;
use super::rejection::WriteRejection;
use super::reshard::ReshardReply;
use super::row::Row;
use super::transaction::TxnStatus;
use super::txn_outcome::Evidence;

/// The deterministic result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Result of `SetOwnership`: the group owns the slots that the newest epoch assigns to it.
    Owned,
    /// The group does not own the slot, or knows a newer epoch than the one that routed the
    /// request. Nothing was changed. The sender must read a newer catalog and try again.
    NotOwner {
        /// The epoch of the group's ownership.
        epoch: u64,
    },
    /// Result of a catalog command, as `placement` encodes it.
    Catalog(Bytes),
    /// Result of blank and membership entries.
    None,
    /// Result of a write of one key.
    Key(KeyReply),
    /// Results of writes of several keys, in their order. In version 2 the group stops when the
    /// results are large: the writes without a result were not made.
    Many(Vec<KeyReply>),
    /// Result of a transaction.
    Txn(TxnReply),
    /// Result of a lease operation.
    Lease(LeaseReply),
    /// Result of a lock operation.
    Lock(LockReply),
    /// Result of the leader's background work.
    Maintenance(MaintenanceReply),
    /// The idempotency key was used for another request. Nothing was changed.
    IdempotencyMismatch,
    /// The request was done before; this is its stored result.
    Replayed {
        /// The log index at which it was done.
        index: u64,
        /// The stored result. Never `Replayed` itself.
        reply: Box<Self>,
    },
    /// The request was done before, and its result was too large to keep. Only in version 2.
    ResultNotKept {
        /// The log index at which it was done.
        index: u64,
        /// Whether it changed a key.
        changed: bool,
    },
    /// The namespace has the most idempotency records that it may have. Nothing was changed. Only
    /// in version 2.
    RecordsFull {
        /// The limit.
        limit: u64,
    },
    /// Records after the request's `known_index` have expired, so the group cannot tell whether an
    /// earlier proposal was applied. Nothing was changed. Only in version 2.
    RecordsExpired,
    /// The request has no user, and several users have made it with its idempotency key. The group
    /// cannot tell which of them repeats it. Nothing was changed. Only in version 2.
    SeveralRecords,
    /// The command must wait for an intent of a transaction across groups. It has no effect, except that
    /// `SetOwnership` has raised the epoch.
    Locked,
    /// The state of a transaction across groups.
    TxnStatus(TxnStatus),
    /// Result of a step of a resharding.
    Reshard(ReshardReply),
    /// The stored results of the parts of a transaction whose groups were merged, by their lowest slots.
    TxnParts(Vec<(crate::Slot, TxnReply)>),
    /// Result of a write to a partition with the semantics of etcd.
    Etcd(EtcdReply),
    /// The request was done before, and a resharding has dropped its result.
    ResultDropped {
        /// The log index at which it was done.
        index: u64,
        /// What is known of its effect.
        evidence: Evidence,
    },
    /// The bytes of [`Action::Note`](crate::Action::Note).
    Note(Bytes),
    /// For each write of [`Action::KeyedMany`](crate::Action::KeyedMany), the encoded reply that it would have got
    /// alone. This entry has not made the writes after the last reply.
    KeyedMany(Vec<Bytes>),
}

/// The result of a write of one key. In a namespace with a [floor](super::floor), its log indexes include
/// the group's offset, as in [`Row::write_index`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyReply<B = Bytes> {
    /// The value was set.
    Put {
        /// Whether the key did not exist before.
        created: bool,
        /// The write's log index.
        at: u64,
        /// The write's revision.
        revision: u64,
        /// The requested row.
        row: Option<Row<B>>,
    },
    /// The key does not exist any more.
    Deleted {
        /// Whether it existed before.
        existed: bool,
        /// The write's log index.
        at: u64,
        /// The write's revision; the namespace's newest revision if the key did not exist.
        revision: u64,
        /// The row before the write, if it was requested.
        row: Option<Row<B>>,
    },
    /// The value was patched.
    Patched {
        /// Whether the key did not exist before.
        created: bool,
        /// The write's log index.
        at: u64,
        /// The write's revision.
        revision: u64,
        /// The requested row; the row after the write if none was requested.
        row: Row<B>,
    },
    /// Result of a read within a transaction.
    Found(Option<Row<B>>),
    /// The precondition does not hold. Nothing was changed.
    PreconditionFailed {
        /// The log index of the row that was found.
        row_at: Option<u64>,
        /// The revision of that row.
        revision: Option<u64>,
    },
    /// The write was rejected. Nothing was changed.
    Rejected(WriteRejection),
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnReply<B = Bytes> {
    /// Whether all tests passed, so that the steps of `then` were done.
    pub succeeded: bool,
    /// The result of each step; empty when a step failed.
    pub results: Vec<KeyReply<B>>,
    /// The transaction's log index.
    pub at: u64,
    /// The transaction's revision; the namespace's newest revision if it changed nothing.
    pub revision: u64,
    /// The step that was rejected, which aborted the transaction.
    pub failed: Option<(usize, WriteRejection)>,
}

/// The result of a lease operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseReply {
    /// The lease exists.
    Granted {
        /// The lease.
        id: LeaseId,
        /// Its time to live after each renewal, in milliseconds.
        ttl_ms: u64,
        /// The log index of this reply.
        at: u64,
    },
    /// The lease has its full time to live again.
    Renewed {
        /// Its time to live from now on, in milliseconds.
        ttl_ms: u64,
        /// The log index of the renewal.
        at: u64,
    },
    /// The lease has ended.
    Revoked {
        /// Keys and lock queue places of this group that were removed with it.
        keys: u64,
        /// The log index of the revocation.
        at: u64,
    },
    /// The lease does not exist.
    Missing,
    /// The operation was rejected. Nothing was changed.
    Rejected(WriteRejection),
}

/// The result of a lock operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockReply {
    /// The requester holds the lock.
    Held {
        /// The fencing token: larger than that of every earlier holder.
        token: u64,
    },
    /// The requester waits in the lock's queue.
    Queued {
        /// The fencing token with which it will hold the lock.
        token: u64,
        /// The number of places before it, including the holder's.
        ahead: u64,
    },
    /// Another client holds the lock, and the requester did not want to wait.
    Busy {
        /// The holder's place.
        holder: LockQueueEntry,
        /// The number of waiting clients.
        waiting: u64,
    },
    /// The lock or the place in its queue was released.
    Released,
    /// The requester had no place in the lock's queue.
    NotHeld,
    /// The operation was rejected. Nothing was changed.
    Rejected(WriteRejection),
}

/// The result of the leader's background work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceReply {
    /// Leases that expired.
    pub expired: u64,
    /// Remote leases that were removed.
    pub remote_expired: u64,
    /// Keys and lock queue places that were removed with them.
    pub keys: u64,
    /// Idempotency records that were removed.
    pub forgotten: u64,
    /// Rows of the deleted namespace that were removed.
    pub purged: u64,
    /// Whether no row of the deleted namespace is left in this group.
    pub purged_all: bool,
    /// Whether a limit of one log entry left some of the work undone: the leader must propose it
    /// again.
    pub more: bool,
}

/// The encoded form of a reply. New variants go to the end.
#[derive(Serialize, Deserialize)]
enum Wire<B> {
    Owned,
    NotOwner { epoch: u64 },
    Catalog(B),
    None,
    Key(KeyReply<B>),
    Many(Vec<KeyReply<B>>),
    Txn(TxnReply<B>),
    Lease(LeaseReply),
    Lock(LockReply),
    Maintenance(MaintenanceReply),
    IdempotencyMismatch,
    // Nested replies are encoded as bytes, so that decoding never recurses more than once.
    Replayed { index: u64, reply: B },
    ResultNotKept { index: u64, changed: bool },
    RecordsFull { limit: u64 },
    RecordsExpired,
    SeveralRecords,
    Locked,
    TxnStatus(TxnStatus),
    Reshard(ReshardReply),
    TxnParts(Vec<(crate::Slot, TxnReply<B>)>),
    Etcd(EtcdReply),
    ResultDropped { index: u64, evidence: Evidence },
    Note(B),
    KeyedMany(Vec<B>),
}

const WHAT: &str = "reply";

impl Reply {
    /// Returns the reply's bytes.
    pub fn encode(&self) -> Bytes {
        let wire = match self {
            Self::Owned => Wire::Owned,
            Self::NotOwner { epoch } => Wire::NotOwner { epoch: *epoch },
            Self::Catalog(bytes) => Wire::Catalog(bytes.clone()),
            Self::None => Wire::None,
            Self::Key(reply) => Wire::Key(reply.clone()),
            Self::Many(replies) => Wire::Many(replies.clone()),
            Self::KeyedMany(replies) => Wire::KeyedMany(replies.clone()),
            Self::Txn(reply) => Wire::Txn(reply.clone()),
            Self::Lease(reply) => Wire::Lease(reply.clone()),
            Self::Lock(reply) => Wire::Lock(reply.clone()),
            Self::Maintenance(reply) => Wire::Maintenance(*reply),
            Self::IdempotencyMismatch => Wire::IdempotencyMismatch,
            Self::Replayed { index, reply } => {
                Wire::Replayed { index: *index, reply: reply.encode() }
            }
            Self::ResultNotKept { index, changed } => {
                Wire::ResultNotKept { index: *index, changed: *changed }
            }
            Self::RecordsFull { limit } => Wire::RecordsFull { limit: *limit },
            Self::RecordsExpired => Wire::RecordsExpired,
            Self::SeveralRecords => Wire::SeveralRecords,
            Self::Locked => Wire::Locked,
            Self::TxnStatus(status) => Wire::TxnStatus(status.clone()),
            Self::Reshard(reply) => Wire::Reshard(reply.clone()),
            Self::TxnParts(parts) => Wire::TxnParts(parts.clone()),
            Self::Etcd(reply) => Wire::Etcd(reply.clone()),
            &Self::ResultDropped { index, evidence } => Wire::ResultDropped { index, evidence },
            Self::Note(bytes) => Wire::Note(bytes.clone()),
        };
        codec::encode_transient(&wire, wire.bytes())
    }

    /// Decodes a reply. Catalog bytes and values are slices of `bytes`.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let wire: Wire<&[u8]> = codec::decode_whole(WHAT, bytes)?;
        if let Wire::Replayed { index, reply } = wire {
            let inner = reply.share(bytes);
            let wire = codec::decode_whole(WHAT, &inner)?;
            let reply = Self::of(wire, &inner)?;
            return Ok(Self::Replayed { index, reply: Box::new(reply) });
        }
        Self::of(wire, bytes)
    }

    /// Returns whether these are the bytes of [`Reply::Locked`], without decoding a longer reply.
    pub fn is_locked(bytes: &Bytes) -> bool {
        bytes.len() == 2 && Self::decode(bytes) == Ok(Self::Locked)
    }

    /// Returns the results of the single keys.
    pub fn key_replies(&self) -> &[KeyReply] {
        match self {
            Self::Key(reply) => std::slice::from_ref(reply),
            Self::Many(replies) => replies,
            Self::Txn(reply) => &reply.results,
            _ => &[],
        }
    }

    /// Returns whether the namespace's quota rejected the write. A retry may succeed later, so the
    /// result is not stored under the idempotency key, like a node's own rejections for lack of
    /// space.
    pub const fn is_over_quota(&self) -> bool {
        let (Self::Key(KeyReply::Rejected(rejection))
        | Self::Lock(LockReply::Rejected(rejection))
        | Self::Txn(TxnReply { failed: Some((_, rejection)), .. })) = self
        else {
            return false;
        };
        matches!(rejection, WriteRejection::Quota { .. } | WriteRejection::Overhead)
    }

    fn of(wire: Wire<&[u8]>, bytes: &Bytes) -> Result<Self, CodecError> {
        let txn = |reply: TxnReply<&[u8]>| TxnReply {
            succeeded: reply.succeeded,
            results: reply.results.share(bytes),
            at: reply.at,
            revision: reply.revision,
            failed: reply.failed,
        };
        Ok(match wire {
            Wire::Owned => Self::Owned,
            Wire::NotOwner { epoch } => Self::NotOwner { epoch },
            Wire::Catalog(catalog) => Self::Catalog(catalog.share(bytes)),
            Wire::None => Self::None,
            Wire::Key(reply) => Self::Key(reply.share(bytes)),
            Wire::Many(replies) => Self::Many(replies.share(bytes)),
            Wire::KeyedMany(replies) => Self::KeyedMany(replies.share(bytes)),
            Wire::Txn(reply) => Self::Txn(txn(reply)),
            Wire::TxnParts(parts) => {
                Self::TxnParts(parts.into_iter().map(|(slot, part)| (slot, txn(part))).collect())
            }
            Wire::Lease(reply) => Self::Lease(reply),
            Wire::Lock(reply) => Self::Lock(reply),
            Wire::Maintenance(reply) => Self::Maintenance(reply),
            Wire::IdempotencyMismatch => Self::IdempotencyMismatch,
            Wire::ResultNotKept { index, changed } => Self::ResultNotKept { index, changed },
            Wire::RecordsFull { limit } => Self::RecordsFull { limit },
            Wire::RecordsExpired => Self::RecordsExpired,
            Wire::SeveralRecords => Self::SeveralRecords,
            Wire::Locked => Self::Locked,
            Wire::TxnStatus(status) => Self::TxnStatus(status),
            Wire::Reshard(reply) => Self::Reshard(reply),
            Wire::Etcd(reply) => Self::Etcd(reply),
            Wire::ResultDropped { index, evidence } => Self::ResultDropped { index, evidence },
            Wire::Note(note) => Self::Note(note.share(bytes)),
            Wire::Replayed { .. } => {
                let reason = "a replayed reply within another".to_owned();
                return Err(CodecError::Malformed { what: WHAT, reason });
            }
        })
    }
}

/// Generous estimate of the encoded length of a reply without the values in it.
const ROW_BYTES_GUESS: usize = 64;

impl Wire<Bytes> {
    /// Estimates the encoded length, so that the buffer is allocated once.
    fn bytes(&self) -> usize {
        let all = |replies: &[KeyReply]| replies.iter().map(KeyReply::bytes).sum();
        match self {
            Self::Catalog(bytes) | Self::Note(bytes) | Self::Replayed { reply: bytes, .. } => {
                bytes.len()
            }
            Self::Key(reply) => reply.bytes(),
            Self::Many(replies) => all(replies),
            Self::KeyedMany(replies) => replies.iter().map(|reply| reply.len() + 2).sum(),
            Self::Txn(reply) => all(&reply.results),
            Self::TxnParts(parts) => parts.iter().map(|(_, part)| all(&part.results)).sum(),
            Self::Owned
            | Self::NotOwner { .. }
            | Self::None
            | Self::Lease(_)
            | Self::Lock(_)
            | Self::Maintenance(_)
            | Self::IdempotencyMismatch
            | Self::ResultNotKept { .. }
            | Self::ResultDropped { .. }
            | Self::RecordsFull { .. }
            | Self::RecordsExpired
            | Self::SeveralRecords
            | Self::Locked
            | Self::TxnStatus(_)
            | Self::Reshard(_)
            | Self::Etcd(_) => 0,
        }
    }
}

impl KeyReply {
    /// Returns the row in the reply.
    pub const fn row(&self) -> Option<&Row> {
        match self {
            Self::Put { row, .. } | Self::Deleted { row, .. } | Self::Found(row) => row.as_ref(),
            Self::Patched { row, .. } => Some(row),
            Self::PreconditionFailed { .. } | Self::Rejected(_) => None,
        }
    }

    /// Returns whether the key was changed.
    pub const fn is_change(&self) -> bool {
        matches!(
            self,
            Self::Put { .. } | Self::Patched { .. } | Self::Deleted { existed: true, .. }
        )
    }

    /// Returns the length of the value in the reply.
    pub fn value_bytes(&self) -> usize {
        self.row().map_or(0, |row| row.value.len())
    }

    fn bytes(&self) -> usize {
        16 + self.row().map_or(0, |row| row.value.len() + ROW_BYTES_GUESS)
    }
}

impl IntoShared for KeyReply<&[u8]> {
    type Shared = KeyReply;

    fn share(self, whole: &Bytes) -> KeyReply {
        match self {
            Self::Put { created, at, revision, row } => {
                KeyReply::Put { created, at, revision, row: row.share(whole) }
            }
            Self::Deleted { existed, at, revision, row } => {
                KeyReply::Deleted { existed, at, revision, row: row.share(whole) }
            }
            Self::Patched { created, at, revision, row } => {
                KeyReply::Patched { created, at, revision, row: row.share(whole) }
            }
            Self::Found(row) => KeyReply::Found(row.share(whole)),
            Self::PreconditionFailed { row_at, revision } => {
                KeyReply::PreconditionFailed { row_at, revision }
            }
            Self::Rejected(rejection) => KeyReply::Rejected(rejection),
        }
    }
}

#[cfg(test)]
mod tests;
