//! The parts of a request: operations on keys, leases and locks.
//!
//! Promises: enums grow at the end only, since postcard writes a variant as its number. Byte
//! strings are borrowed while a command is decoded and then share the memory of its log entry. The
//! type parameter `B` exists for this; it is [`Bytes`] everywhere but inside [`Command::decode`].
//!
//! Relies on the HTTP server to reject invalid requests early; `apply` checks them again.
//!
//! [`Command::decode`]: super::Command::decode

mod sharing;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::id::{NamespaceId, Slot};
use super::lease::{LeaseId, LeaseUser};
use super::number::Decimal;
use super::rows::{data_key, lock_key};
use tetrarch_runtime::planted::{self, Bug};

/// The settings of a namespace, as the sender of the request knew them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamespaceSpec {
    /// Its id.
    pub id: NamespaceId,
    /// Whether its revisions come from a counter of its own.
    pub ordered: bool,
    /// Whether the change history keeps its changes for a while.
    pub recorded: bool,
    /// Most bytes of keys and values in one group; writes that would exceed it are rejected.
    pub quota: Option<u64>,
    /// Longest value in bytes; it applies to patched values too.
    pub value_bytes_max: u64,
}

/// The log index of the write that created a row: the part of an ETag that identifies the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct WriteIndex(pub u64);

impl WriteIndex {
    /// The index of no row. Stands for an ETag from another group.
    pub const NEVER: Self = Self(0);
}

/// One key and the operation on it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyOp<B = Bytes> {
    /// The key's slot, as the router computed it. Only the owner of the slot applies the operation.
    pub slot: Slot,
    /// The key.
    pub key: B,
    /// The precondition on the row.
    pub precondition: Precondition,
    /// The operation.
    pub op: WriteOp<B>,
    /// The row that the reply contains.
    pub return_row: ReturnRow,
}

/// A precondition on a key's row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Precondition {
    /// No precondition.
    #[default]
    None,
    /// The row exists.
    Exists,
    /// The row does not exist.
    Missing,
    /// The row exists with one of these tags.
    Any(Vec<WriteIndex>),
    /// No row with one of these tags exists.
    NoneOf(Vec<WriteIndex>),
}

/// The row that a reply contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReturnRow {
    /// None.
    #[default]
    Nothing,
    /// The row before the write.
    Before,
    /// The row after the write.
    After,
}

/// The operation of a write on its key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriteOp<B = Bytes> {
    /// Sets the value.
    Put {
        /// The new value.
        value: B,
        /// Its media type; `None` for bytes of no known type.
        content_type: Option<String>,
        /// The new expiry of the key.
        expiry: KeyExpiry,
    },
    /// Removes the key.
    Delete,
    /// Computes a new value from the old one. Content type and lease stay.
    Patch {
        /// The patch.
        patch: Patch<B>,
    },
    /// Patches the value, and changes the expiry.
    PatchWithExpiry {
        /// The patch.
        patch: Patch<B>,
        /// The new expiry of the key.
        expiry: KeyExpiry,
    },
}

impl WriteOp {
    /// Returns a patch that gives its key this expiry.
    pub const fn of_patch(patch: Patch, expiry: KeyExpiry) -> Self {
        match expiry {
            KeyExpiry::Keep => Self::Patch { patch },
            _ => Self::PatchWithExpiry { patch, expiry },
        }
    }

    /// Returns the patch, if it is one.
    pub const fn patch(&self) -> Option<&Patch> {
        match self {
            Self::Patch { patch } | Self::PatchWithExpiry { patch, .. } => Some(patch),
            Self::Put { .. } | Self::Delete => None,
        }
    }

    /// Returns the expiry that it gives its key.
    pub const fn expiry(&self) -> KeyExpiry {
        match self {
            Self::Put { expiry, .. } | Self::PatchWithExpiry { expiry, .. } => *expiry,
            Self::Patch { .. } => KeyExpiry::Keep,
            Self::Delete => KeyExpiry::None,
        }
    }

    /// Returns whether it may give its key a new TTL or a lease.
    pub const fn sets_expiry(&self) -> bool {
        !matches!(self.expiry(), KeyExpiry::None | KeyExpiry::Keep)
    }

    /// Returns the bytes of its value or patch.
    pub fn bytes(&self) -> usize {
        match (self, self.patch()) {
            (Self::Put { value, .. }, _)
            | (_, Some(Patch::Merge(value) | Patch::Json(value) | Patch::Append(value))) => {
                value.len()
            }
            _ => 0,
        }
    }
}

/// The expiry of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyExpiry {
    /// The key does not expire.
    #[default]
    None,
    /// The key expires with a lease that a client was granted.
    Lease(LeaseId),
    /// The key has a time to live of its own, in milliseconds.
    Ttl(u64),
    /// The key keeps its TTL or its lease, if it has one.
    Keep,
    /// As `Keep`, but a key without either gets this TTL.
    KeepOrTtl(u64),
    /// The key is a copy, and has a time to live of its own of which a part has passed.
    Resumed {
        /// The time to live that a renewal gives, in milliseconds.
        ttl_ms: u64,
        /// The time until the key expires without a renewal.
        left_ms: u64,
    },
}

impl KeyExpiry {
    /// Returns the expiry of a copy that has some time left, of a TTL that may be unknown.
    pub fn of_copy(left_ms: u64, ttl_ms: Option<u64>) -> Self {
        let is_shortened = planted::active(Bug::CopyShortensTtl);
        match ttl_ms {
            Some(ttl_ms) if ttl_ms > left_ms && !is_shortened => Self::Resumed { ttl_ms, left_ms },
            _ => Self::Ttl(left_ms),
        }
    }
}

/// Computes a new value from the old one. A missing key starts from JSON `null`, 0 or no bytes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Patch<B = Bytes> {
    /// A JSON merge patch (RFC 7396).
    Merge(B),
    /// A JSON patch (RFC 6902).
    Json(B),
    /// An operation on a decimal number.
    Number(NumberOp),
    /// Appends bytes to the value.
    Append(B),
}

/// An operation on a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NumberOp {
    /// Adds the operand, which may be negative.
    Add(Decimal),
    /// Keeps the larger of value and operand.
    Max(Decimal),
    /// Keeps the smaller of value and operand.
    Min(Decimal),
}

/// A transaction on keys of one group: evaluates all tests, then does one of two lists of steps,
/// atomically.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn<B = Bytes> {
    /// The tests. An empty list passes.
    pub compare: Vec<Compare<B>>,
    /// The steps when all tests pass.
    pub then: Vec<TxnOp<B>>,
    /// The steps when a test fails.
    pub or_else: Vec<TxnOp<B>>,
}

impl Txn {
    /// Returns the writes of both branches.
    pub fn writes(&self) -> impl Iterator<Item = &KeyOp> {
        self.then.iter().chain(&self.or_else).filter_map(|step| match step {
            TxnOp::Write(op) => Some(op),
            TxnOp::Get { .. } => None,
        })
    }

    /// Returns the keys of all tests and steps, without the names of locks.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let steps = self.then.iter().chain(&self.or_else).map(TxnOp::key);
        self.tested_keys().chain(steps)
    }

    pub(crate) fn tested_keys(&self) -> impl Iterator<Item = &Bytes> {
        self.compare.iter().filter(|test| !test.is_of_lock()).map(|test| &test.key)
    }

    /// Returns the names of the tested locks.
    pub fn locks(&self) -> impl Iterator<Item = &Bytes> {
        self.compare.iter().filter(|test| test.is_of_lock()).map(|test| &test.key)
    }

    /// Returns the row keys of all tests and steps.
    pub fn row_keys(&self, namespace: NamespaceId) -> impl Iterator<Item = Bytes> {
        let locks = self.locks().map(move |name| lock_key(namespace, name));
        self.keys().map(move |key| data_key(namespace, key)).chain(locks)
    }

    /// Returns the steps for the case that all tests pass, or that one fails.
    pub fn steps(&self, succeeded: bool) -> &[TxnOp] {
        if succeeded { &self.then } else { &self.or_else }
    }
}

/// A test of one key or lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare<B = Bytes> {
    /// The key's slot.
    pub slot: Slot,
    /// The key, or the name of the lock.
    pub key: B,
    /// The test.
    pub test: RowTest<B>,
}

impl Compare {
    const fn is_of_lock(&self) -> bool {
        matches!(self.test, RowTest::LockHeld(..))
    }

    /// Returns the key of the tested row.
    pub fn row_key(&self, namespace: NamespaceId) -> Bytes {
        if self.is_of_lock() {
            lock_key(namespace, &self.key)
        } else {
            data_key(namespace, &self.key)
        }
    }
}

/// A test of a row. A missing key has revision, creation revision and version 0; its value passes
/// no test.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RowTest<B = Bytes> {
    /// Whether the row exists.
    Exists(bool),
    /// The row has this tag.
    Tag(WriteIndex),
    /// The value, compared byte by byte.
    Value(Cmp, B),
    /// The revision of the last write.
    Revision(Cmp, u64),
    /// The revision of the write that created the key.
    Created(Cmp, u64),
    /// The number of writes since the key was created.
    Version(Cmp, u64),
    /// The value as a decimal number; another value passes no test.
    Number(Cmp, Decimal),
    /// The holder of the lock of this name has this lease and fencing token. The token alone can recur in a later
    /// namespace of the same name.
    LockHeld(LeaseId, u64),
}

/// The comparison of the stored value with the given one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cmp {
    /// Equal.
    Eq,
    /// Not equal.
    Ne,
    /// Less.
    Lt,
    /// Greater.
    Gt,
    /// Less or equal.
    Le,
    /// Greater or equal.
    Ge,
}

impl Cmp {
    /// Returns whether the comparison holds.
    pub fn holds<T: Ord + ?Sized>(self, stored: &T, given: &T) -> bool {
        match self {
            Self::Eq => stored == given,
            Self::Ne => stored != given,
            Self::Lt => stored < given,
            Self::Gt => stored > given,
            Self::Le => stored <= given,
            Self::Ge => stored >= given,
        }
    }
}

/// One step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnOp<B = Bytes> {
    /// Writes a key. A precondition that does not hold aborts the whole transaction.
    Write(KeyOp<B>),
    /// Reads a key, including the changes of earlier steps.
    Get {
        /// The key's slot.
        slot: Slot,
        /// The key.
        key: B,
    },
}

impl TxnOp {
    /// Returns the key.
    pub const fn key(&self) -> &Bytes {
        match self {
            Self::Write(KeyOp { key, .. }) | Self::Get { key, .. } => key,
        }
    }

    /// Returns the key's slot.
    pub const fn slot(&self) -> Slot {
        match self {
            Self::Write(KeyOp { slot, .. }) | Self::Get { slot, .. } => *slot,
        }
    }
}

/// An operation on a lease, at its owner group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseOp {
    /// Creates the lease. Repeating it with the same time to live changes nothing.
    Grant {
        /// Chosen by the requester; its slot determines the owner group.
        id: LeaseId,
        /// The time to live after each renewal, in milliseconds.
        ttl_ms: u64,
    },
    /// Restarts the lease's time to live.
    Renew {
        /// The lease.
        id: LeaseId,
    },
    /// Ends the lease and removes what depends on it.
    Revoke {
        /// The lease.
        id: LeaseId,
    },
    /// Creates the lease as `Grant` does, and stores the user who owns it.
    GrantTo {
        /// Chosen by the requester; its slot determines the owner group.
        id: LeaseId,
        /// The time to live after each renewal, in milliseconds.
        ttl_ms: u64,
        /// The user.
        user: LeaseUser,
    },
    /// Ends the lease as `Revoke` does, and counts the keys of other groups in its reply.
    RevokeCounted {
        /// The lease.
        id: LeaseId,
        /// The keys and locks that the sender has found in other groups.
        remote_keys: u64,
        /// The number of slots of the owner group at that time. After a merge, those keys may be its own.
        owner_slots: u64,
    },
}

impl LeaseOp {
    /// Returns the id of the lease.
    pub const fn id(&self) -> LeaseId {
        match self {
            Self::Grant { id, .. }
            | Self::Renew { id }
            | Self::Revoke { id }
            | Self::RevokeCounted { id, .. }
            | Self::GrantTo { id, .. } => *id,
        }
    }
}

/// An operation on a lock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockOp<B = Bytes> {
    /// Acquires the lock or joins its queue. Repeating it with the same lease returns the current
    /// place.
    Acquire {
        /// The slot of the lock's name.
        slot: Slot,
        /// The lock's name.
        name: B,
        /// The lease on which the place in the queue depends.
        lease: LeaseId,
        /// The name of the requester. Informational only.
        owner: String,
        /// Whether to join the queue when another client holds the lock.
        queue: bool,
    },
    /// Releases the lock, or leaves its queue.
    Release {
        /// The slot of the lock's name.
        slot: Slot,
        /// The lock's name.
        name: B,
        /// Identifies the place to give up.
        by: HolderProof,
    },
}

impl<B> LockOp<B> {
    /// Returns the lock's name.
    pub const fn name(&self) -> &B {
        match self {
            Self::Acquire { name, .. } | Self::Release { name, .. } => name,
        }
    }

    /// Returns the slot of the lock's name.
    pub const fn slot(&self) -> Slot {
        match self {
            Self::Acquire { slot, .. } | Self::Release { slot, .. } => *slot,
        }
    }
}

/// How a client identifies its place in a lock queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HolderProof {
    /// By the token that it received.
    Token(u64),
    /// By its lease.
    Lease(LeaseId),
    /// By its lease, and only while it waits: the holder stays.
    Waiter(LeaseId),
}
