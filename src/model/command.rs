//! The content of one log entry of a group.
//!
//! Promises: [`Command::decode`] of [`Command::encode`] returns the same command; decoding never
//! panics; keys, values and patches share the memory of the log entry. Relies on [`codec`] for the
//! encoding. The parts of a request are in [`op`](super::op).
//!
//! [`Request`] holds what a client requested, [`Maintenance`] the background work of the leader.
//! New variants go to the end.

mod proposal;
mod rules;
mod size;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::apply::inherited::InheritedChange;
use super::backup_lineage::LineageChange;
use super::codec::{self, CodecError, IntoShared};
use super::etcd::EtcdRequest;
use super::id::{NamespaceId, Slot, SlotRange};
use super::last_backup::LastBackup;
use super::lease::LeaseId;
use super::lease_clock::ClockRecord;
use super::load::Load;
use super::op::{KeyOp, LeaseOp, LockOp, NamespaceSpec, Txn, TxnOp, WriteOp};
use super::reshard::Reshard;
use super::transaction::batch::Batch;
use super::transaction::{Commit, Prepare, Settle};
use super::ttl_index::IndexTtls;
use tetrarch_runtime::planted::{self, Bug};

pub use proposal::RequestFacts;
pub use rules::{RequestRules, UnknownRules};

/// One log entry of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command<B = Bytes> {
    /// Sets the slots that the group owns: the first command of every data group.
    SetOwnership {
        /// The owned slots.
        ranges: Vec<SlotRange>,
        /// The epoch of the catalog that assigned them; a newer one wins.
        epoch: u64,
    },
    /// Changes the catalog (group 0 only). Opaque here: `placement` encodes and applies it.
    Catalog(B),
    /// A client's request, version 1. It is only replayed: [`Command::for_request`] builds today's.
    Request(Request<B>),
    /// Background work of the leader.
    Maintenance(Maintenance),
    /// Records the lease clock.
    LeaseClock(ClockRecord),
    /// A client's request, version 2.
    RequestV2(RequestV2<B>),
    /// Changes the idempotency records from before a mode switch (group 0 only).
    Inherited(InheritedChange),
    /// Records the last backup (group 0 only). It is only replayed.
    LastBackup(LastBackup),
    /// Brings transactions across groups to their end.
    Settle(Settle),
    /// A step of a resharding.
    Reshard(Reshard),
    /// Records the lease clock, and adds keys to the TTL index.
    IndexTtls(IndexTtls),
    /// Notes that the history before this entry lacks restored keys.
    HistoryGap,
    /// Background work, with the wall clock in milliseconds for the keys that expire.
    TimedMaintenance(Maintenance, u64),
    /// Changes the lineage of the backups (group 0 only).
    Lineage(LineageChange),
    /// Begins the [lease log](crate::lease_log) of a group that has leases already.
    StartLeaseLog,
}

/// The slots that a group owns, as `SetOwnership` stores them in a row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// The owned slots.
    pub ranges: Vec<SlotRange>,
    /// The epoch of the catalog that assigned them; a newer one wins. The group rejects requests
    /// that were routed by an older one.
    pub epoch: u64,
}

/// A client's request to a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request<B = Bytes> {
    /// The epoch of the catalog by which it was routed.
    pub epoch: u64,
    /// The cluster time at the node that accepted it, in milliseconds since 1970.
    pub at_ms: u64,
    /// Set when repeated requests must take effect only once.
    pub idempotency_key: Option<ScopedIdempotencyKey<B>>,
    /// What to do.
    pub action: Action<B>,
}

/// A client's request, version 2. Unlike in version 1, the idempotency key belongs to a user, its
/// record is never removed early, and the values in the reply are limited.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestV2<B = Bytes> {
    /// What version 1 has too. The next four fields matter only if it or its writes have an idempotency key.
    pub request: Request<B>,
    /// The user to whom the key belongs; `None` if the cluster requires no authentication.
    pub user: Option<B>,
    /// The slot by which the request was routed.
    pub slot: Slot,
    /// An index that the group had committed before the node first proposed the request. The record
    /// of an earlier proposal has a greater index.
    pub known_index: u64,
    /// The key with the quotes in which it was sent: release 0.1.0 stored it in this form.
    pub quoted_key: Option<B>,
    /// The [floor](super::floor) of the namespace; 0 if it has none.
    pub floor: u64,
    /// The rules by which it is applied.
    pub rules: RequestRules,
}

/// The key under which the result of a request is stored.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScopedIdempotencyKey<B = Bytes> {
    /// The namespace of the key; 0 for the whole cluster.
    pub space: NamespaceId,
    /// The client's key.
    pub key: B,
    /// Tells whether two requests with this key are the same request.
    pub fingerprint: [u8; 16],
}

/// The idempotency key of one write of several.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WriteKey<B = Bytes> {
    /// See [`Request::idempotency_key`].
    pub scoped: ScopedIdempotencyKey<B>,
    /// See [`RequestV2::quoted_key`].
    pub quoted: Option<B>,
}

/// The operation of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action<B = Bytes> {
    /// Writes one key.
    Key(NamespaceSpec, KeyOp<B>),
    /// Writes several keys independently. No key occurs twice.
    Many(NamespaceSpec, Vec<KeyOp<B>>),
    /// Tests and writes several keys atomically.
    Txn(NamespaceSpec, Txn<B>),
    /// Changes the catalog (group 0 only).
    Catalog(B),
    /// Creates, renews or revokes a lease.
    Lease(LeaseOp),
    /// Acquires or releases a lock.
    Lock(NamespaceSpec, LockOp<B>),
    /// Prepares a part of a transaction across groups. Only in version 2.
    Prepare(NamespaceSpec, Box<Prepare<B>>),
    /// Decides a transaction across groups. Only in version 2.
    Commit(NamespaceSpec, Box<Commit<B>>),
    /// Writes to a partition with the semantics of etcd. Only in version 2.
    Etcd(Box<EtcdRequest>),
    /// Changes nothing, and returns its bytes. With an idempotency key every repetition so gets the bytes of the
    /// first one, by which a request of many entries remembers a decision.
    Note(Slot, B),
    /// Prepares or decides several transactions across groups. Only in version 2.
    Batch(NamespaceSpec, Box<Batch>),
    /// Puts the keys of a restore. It has no idempotency key.
    Load(NamespaceSpec, Load<B>),
    /// As [`Self::Many`], but each write has the idempotency key at its position. Only in version 2.
    KeyedMany(NamespaceSpec, Vec<KeyOp<B>>, Vec<WriteKey<B>>),
}

impl Action {
    /// Returns its writes of keys, those of both branches of a transaction included.
    pub fn writes(&self) -> impl Iterator<Item = &KeyOp> {
        let ops = match self {
            Self::Key(_, op) => std::slice::from_ref(op),
            Self::Many(_, ops) | Self::KeyedMany(_, ops, _) => ops,
            _ => &[],
        };
        ops.iter().chain(self.txns().flat_map(|(_, txn)| txn.writes()))
    }

    /// Returns what [`Self::txn`] does, or that of each member of a batch.
    pub fn txns(&self) -> impl Iterator<Item = (&NamespaceSpec, &Txn)> {
        let batch = if let Self::Batch(space, asked) = self { Some((space, asked)) } else { None };
        let members = batch.into_iter().flat_map(|(space, asked)| {
            asked.members.iter().map(move |member| (space, &member.part.txn))
        });
        self.txn().into_iter().chain(members)
    }

    /// Returns the tests and steps of a transaction, or of the part that belongs to this group.
    pub fn txn(&self) -> Option<(&NamespaceSpec, &Txn)> {
        match self {
            Self::Txn(space, txn) => Some((space, txn)),
            Self::Prepare(space, asked) => Some((space, &asked.part.txn)),
            Self::Commit(space, asked) => Some((space, &asked.part.txn)),
            Self::Key(..)
            | Self::Many(..)
            | Self::KeyedMany(..)
            | Self::Catalog(_)
            | Self::Lease(_)
            | Self::Lock(..)
            | Self::Etcd(_)
            | Self::Load(..)
            | Self::Batch(..)
            | Self::Note(..) => None,
        }
    }
}

/// Background work of a leader. The state machine has no clock: the leader names what has expired.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    /// Expired leases that this group owns, each with the log index of the renewal from which the
    /// leader counted. A lease that was renewed since is left alone.
    pub expired_leases: Vec<(LeaseId, u64)>,
    /// Remote leases that their owner groups no longer have.
    pub remote_expired: Vec<LeaseId>,
    /// Idempotency records up to this log index are removed.
    pub idempotency_up_to: u64,
    /// A deleted namespace, and the most rows of it to remove.
    pub purge: Option<(NamespaceId, u32)>,
}

// The bytes that stand for these variants in the encodings of `Command`, `Settle` and `Action`.
const REQUEST_V2_TAG: u8 = 5;
const SETTLE_TAG: u8 = 8;
const FORGET_TAG: u8 = 3;
const LEASE_TAG: u8 = 4;
const PREPARE_TAG: u8 = 6;
const COMMIT_TAG: u8 = 7;
const BATCH_TAG: u8 = 10;
const LOAD_TAG: u8 = 11;

const WHAT: &str = "command";
const WHAT_OWNERSHIP: &str = "ownership";

impl Command {
    /// Returns the bytes of the log entry.
    pub fn encode(&self) -> Bytes {
        codec::encode_transient(self, self.bytes())
    }

    /// Returns the epoch of an encoded [`Self::SetOwnership`]. Of any other command it reads only two bytes.
    pub fn fence_epoch(bytes: &Bytes) -> Option<u64> {
        const FIRST_VARIANT: [u8; 2] = [codec::VERSION, 0];
        if !bytes.starts_with(&FIRST_VARIANT) {
            return None;
        }
        let Ok(Self::SetOwnership { epoch, .. }) = Self::decode(bytes) else { return None };
        Some(epoch)
    }

    /// Returns the client's request, of either version.
    pub const fn request(&self) -> Option<&Request> {
        match self {
            Self::Request(request) | Self::RequestV2(RequestV2 { request, .. }) => Some(request),
            _ => None,
        }
    }

    /// Returns whether the command renews a lease, or records the time of leases. A full disk takes it.
    pub fn keeps_leases(&self) -> bool {
        let renews =
            |request: &Request| matches!(request.action, Action::Lease(LeaseOp::Renew { .. }));
        matches!(self, Self::LeaseClock(_))
            || (self.request().is_some_and(renews) && !planted::active(Bug::RenewalNeedsSpace))
    }

    /// Returns whether the command removes data, or may be needed before that. A full disk takes it.
    pub fn frees_space(&self) -> bool {
        let deletes = |op: &KeyOp| op.op == WriteOp::Delete;
        match self {
            Self::SetOwnership { .. }
            | Self::Catalog(_)
            | Self::Settle(_)
            | Self::Maintenance(_)
            | Self::TimedMaintenance(..)
            | Self::LastBackup(_)
            | Self::Lineage(_)
            | Self::HistoryGap
            | Self::Inherited(InheritedChange::Remove { .. })
            | Self::Reshard(Reshard::Unseal { .. } | Reshard::Purge(_)) => true,
            _ => self.request().is_some_and(|request| match &request.action {
                Action::Key(_, op) => deletes(op),
                Action::Many(_, ops) | Action::KeyedMany(_, ops, _) => ops.iter().all(deletes),
                Action::Etcd(asked) => asked.frees_space(),
                Action::Txn(..) | Action::Prepare(..) | Action::Commit(..) => {
                    let steps = request
                        .action
                        .txn()
                        .into_iter()
                        .flat_map(|(_, txn)| txn.then.iter().chain(&txn.or_else));
                    let mut writes = steps
                        .filter_map(|step| match step {
                            TxnOp::Write(op) => Some(op),
                            TxnOp::Get { .. } => None,
                        })
                        .peekable();
                    // Reads must not use up the room of deletions, but one part of a transaction may only compare.
                    (writes.peek().is_some() || !matches!(request.action, Action::Txn(..)))
                        && writes.all(deletes)
                }
                Action::Catalog(_)
                | Action::Note(..)
                | Action::Lease(LeaseOp::Revoke { .. } | LeaseOp::RevokeCounted { .. })
                | Action::Lock(_, LockOp::Release { .. }) => true,
                _ => false,
            }),
        }
    }

    /// Returns whether keys of a transaction across groups may stay locked until an encoded command is applied.
    pub fn holds_locks(encoded: &[u8]) -> bool {
        match encoded {
            [_, SETTLE_TAG, kind, ..] => *kind != FORGET_TAG,
            _ => matches!(Self::action_tag(encoded), Some(PREPARE_TAG | COMMIT_TAG | BATCH_TAG)),
        }
    }

    /// Returns the lease that an encoded request of version 2 renews.
    pub fn renewed_lease(encoded: &Bytes) -> Option<LeaseId> {
        Self::action_tag(encoded).filter(|tag| *tag == LEASE_TAG)?;
        match Self::decode(encoded).ok()?.request()?.action {
            Action::Lease(LeaseOp::Renew { id }) => Some(id),
            _ => None,
        }
    }

    /// Returns whether an encoded command is a batch of transactions.
    pub fn is_batch(encoded: &[u8]) -> bool {
        Self::action_tag(encoded) == Some(BATCH_TAG)
    }

    /// Returns whether an encoded command has keys of a restore.
    pub fn is_load(encoded: &[u8]) -> bool {
        Self::action_tag(encoded) == Some(LOAD_TAG)
    }

    /// Returns the kind of an encoded request of version 2. Every proposal asks, so the action is not decoded.
    fn action_tag(encoded: &[u8]) -> Option<u8> {
        type BeforeAction<'a> = (u64, u64, Option<ScopedIdempotencyKey<&'a [u8]>>);
        let [_, REQUEST_V2_TAG, request @ ..] = encoded else { return None };
        postcard::take_from_bytes::<BeforeAction<'_>>(request).ok()?.1.first().copied()
    }

    /// Decodes a log entry. Keys, values, patches and catalog bytes are slices of `bytes`.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let read: Command<&[u8]> = codec::decode_whole(WHAT, bytes)?;
        Ok(match read {
            Command::SetOwnership { ranges, epoch } => Self::SetOwnership { ranges, epoch },
            Command::Catalog(catalog) => Self::Catalog(catalog.share(bytes)),
            Command::Request(request) => Self::Request(request.share(bytes)),
            Command::Maintenance(work) => Self::Maintenance(work),
            Command::TimedMaintenance(work, at_ms) => Self::TimedMaintenance(work, at_ms),
            Command::LeaseClock(record) => Self::LeaseClock(record),
            Command::IndexTtls(asked) => Self::IndexTtls(asked),
            Command::Inherited(change) => Self::Inherited(change),
            Command::HistoryGap => Self::HistoryGap,
            Command::StartLeaseLog => Self::StartLeaseLog,
            Command::LastBackup(last) => Self::LastBackup(last),
            Command::Lineage(change) => Self::Lineage(change),
            Command::Settle(asked) => Self::Settle(asked),
            Command::Reshard(step) => Self::Reshard(step),
            Command::RequestV2(asked) => Self::RequestV2(RequestV2 {
                request: asked.request.share(bytes),
                user: asked.user.share(bytes),
                slot: asked.slot,
                known_index: asked.known_index,
                quoted_key: asked.quoted_key.share(bytes),
                floor: asked.floor,
                rules: asked.rules,
            }),
        })
    }
}

impl IntoShared for Request<&[u8]> {
    type Shared = Request;

    fn share(self, whole: &Bytes) -> Request {
        let Self { epoch, at_ms, idempotency_key, action } = self;
        let action = match action {
            Action::Key(space, op) => Action::Key(space, op.share(whole)),
            Action::Many(space, ops) => Action::Many(space, ops.share(whole)),
            Action::KeyedMany(space, ops, keys) => {
                Action::KeyedMany(space, ops.share(whole), keys.share(whole))
            }
            Action::Txn(space, txn) => Action::Txn(space, txn.share(whole)),
            Action::Catalog(bytes) => Action::Catalog(bytes.share(whole)),
            Action::Lease(op) => Action::Lease(op),
            Action::Etcd(asked) => Action::Etcd(asked),
            Action::Load(space, Load { slots, block }) => {
                Action::Load(space, Load { slots, block: block.share(whole) })
            }
            Action::Batch(space, asked) => Action::Batch(space, asked),
            Action::Note(slot, bytes) => Action::Note(slot, bytes.share(whole)),
            Action::Lock(space, op) => Action::Lock(space, op.share(whole)),
            Action::Prepare(space, asked) => Action::Prepare(space, asked.share(whole)),
            Action::Commit(space, asked) => Action::Commit(space, asked.share(whole)),
        };
        Request { epoch, at_ms, idempotency_key: idempotency_key.share(whole), action }
    }
}

impl IntoShared for ScopedIdempotencyKey<&[u8]> {
    type Shared = ScopedIdempotencyKey;

    fn share(self, whole: &Bytes) -> ScopedIdempotencyKey {
        let Self { space, key, fingerprint } = self;
        ScopedIdempotencyKey { space, key: key.share(whole), fingerprint }
    }
}

impl IntoShared for WriteKey<&[u8]> {
    type Shared = WriteKey;

    fn share(self, whole: &Bytes) -> WriteKey {
        WriteKey { scoped: self.scoped.share(whole), quoted: self.quoted.share(whole) }
    }
}

impl Ownership {
    /// Returns whether the group owns the slot.
    pub fn owns(&self, slot: Slot) -> bool {
        self.ranges.iter().any(|range| range.contains(slot))
    }

    /// Returns the number of owned slots.
    pub fn slots(&self) -> u64 {
        let slots =
            |range: &SlotRange| u64::from(range.last.get().saturating_sub(range.first.get())) + 1;
        self.ranges.iter().map(slots).sum()
    }

    /// Returns the bytes of the ownership row.
    pub fn encode(&self) -> Bytes {
        codec::encode(self, &[])
    }

    /// Decodes the ownership row.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        codec::decode_whole(WHAT_OWNERSHIP, bytes)
    }
}

#[cfg(test)]
mod tests;
