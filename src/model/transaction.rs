//! The commands and rows of transactions across groups: two-phase locking with one replicated decision.
//!
//! ```text
//!   coordinator    participants                        primary (the group of the lowest slot)
//!       |-- Prepare -> lock, test, try both branches
//!       |-- Commit ------------------------------------> test, decide, apply its part     the commit point
//!       |-- Finish --> apply the branch, unlock
//!       '-- Forget ------------------------------------> remove the decision
//!   resolver: Resolve at the primary returns the decision, or makes every later Commit fail
//! ```
//!
//! Promises: a participant holds its locks from before the commit point until it has applied the decision.
//! Only the log of the primary decides. Relies on: coordinators that propose one `Commit` for an id, and
//! `Forget` only after every participant has confirmed its `Finish`. All other commands may come late, or twice.

pub mod batch;

use std::fmt;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::codec::{self, CodecError, IntoShared};
use crate::command::{Action, Command, Request, RequestV2, ScopedIdempotencyKey};
use crate::control_record::Committed;
use crate::id::{NamespaceId, NodeId, Slot};
use crate::lease::LeaseId;
use crate::op::{KeyExpiry, KeyOp, LeaseOp, NamespaceSpec, Txn, TxnOp};
use crate::rejection::WriteRejection;
use tetrarch_runtime::planted::{self, Bug};

/// The unique id of one attempt of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TxnId(pub [u8; 16]);

impl fmt::Display for TxnId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// The tests and steps of a transaction whose keys belong to one group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnPart<B = Bytes> {
    /// The transaction.
    pub id: TxnId,
    /// The node that coordinates it.
    pub coordinator: NodeId,
    /// The tests and steps.
    pub txn: Txn<B>,
    /// The position of each step in the whole branch, for `then` and for `else`.
    pub positions: [Vec<u8>; 2],
}

/// Locks the keys of a participant, and finds out what each branch would do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepare<B = Bytes> {
    /// The participant's part.
    pub part: TxnPart<B>,
    /// A slot of the primary.
    pub primary: Slot,
    /// Whether the leader queues it behind locks. If not, it answers [`Reply::Locked`](crate::Reply).
    pub waits: bool,
}

/// What one or several participants have found out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vote {
    /// Whether a test has failed.
    pub is_unmet: bool,
    /// What `then` and `else` would do.
    pub trials: [Trial; 2],
}

/// What a branch would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// The first step that is rejected, by its position in the whole branch.
    pub failed: Option<(usize, WriteRejection)>,
    /// The bytes of the values in the results.
    pub result_bytes: usize,
    /// The bytes that it adds to the namespace.
    pub growth: i64,
    /// The position of the last step that returns a value.
    pub last_result: usize,
    /// The position of the last step that writes a value.
    pub last_write: usize,
}

impl Vote {
    /// Adds the vote of another participant.
    pub fn add(&mut self, other: Self) {
        self.is_unmet |= other.is_unmet;
        for (own, other) in self.trials.iter_mut().zip(other.trials) {
            own.add(other);
        }
    }
}

impl Trial {
    pub(crate) fn add(&mut self, other: Self) {
        self.failed = self.failed.take().into_iter().chain(other.failed).min_by_key(|(at, _)| *at);
        self.result_bytes = self.result_bytes.saturating_add(other.result_bytes);
        self.growth = self.growth.saturating_add(other.growth);
        self.last_result = self.last_result.max(other.last_result);
        self.last_write = self.last_write.max(other.last_write);
    }
}

/// Decides a transaction at its primary, and applies the primary's part.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Commit<B = Bytes> {
    /// The primary's part.
    pub part: TxnPart<B>,
    /// An index that the primary had committed before the first `Prepare`. Each abort of the transaction has a
    /// greater one.
    pub known_index: u64,
    /// The sum of the participants' votes; `None` if one of them has an idempotency record of the request,
    /// so that the primary only returns its own.
    pub vote: Option<Vote>,
    /// A slot of each participant, and the index of its intent.
    pub intents: Vec<(Slot, u64)>,
    /// Earlier transactions that all their participants have finished.
    pub forget: Vec<TxnId>,
}

/// A command that brings transactions to their end. It is applied whatever the epoch is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Settle {
    /// At a participant: applies a branch if the intent has this index, and removes the intent in any case.
    Finish {
        /// The transaction.
        id: TxnId,
        /// The index of the intent that the decision names.
        intent: u64,
        /// What the primary has decided.
        outcome: Committed,
    },
    /// At a participant: removes the intent of a transaction that will never commit.
    Release(TxnId),
    /// At the primary: returns the decision, or aborts the transaction.
    Resolve(TxnId),
    /// At the primary: removes decisions.
    Forget(Vec<TxnId>),
}

/// The reply to a command of a transaction across groups that has no results.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnStatus {
    /// The keys are locked.
    Prepared {
        /// The index of the intent.
        intent: u64,
        /// What the participant has found out.
        vote: Vote,
    },
    /// The transaction is committed.
    Committed(Decision),
    /// The transaction will never commit, unless it was committed, finished and forgotten.
    Aborted,
    /// The group has nothing of the transaction any more.
    Absent,
    /// The group has too many open transactions. Nothing was changed.
    Full,
    /// What has become of a batch: of each member at a participant, and of each candidate at the primary.
    Batch(Vec<batch::Verdict>),
    /// An earlier member of its batch must be finished first. Nothing was changed.
    OutOfTurn,
}

/// The record of a committed transaction at its primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The transaction.
    pub id: TxnId,
    /// The node that coordinates it.
    pub coordinator: NodeId,
    /// Its branch, and the entry that has decided it.
    pub outcome: Committed,
    /// A slot of each participant, and the index of its intent.
    pub intents: Vec<(Slot, u64)>,
}

/// The keys that a command uses, as hashes in ascending order. Keys with equal hashes only wait for each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Footprint {
    /// The keys that it may change.
    pub writes: Vec<KeyHash>,
    /// The keys that it reads, and the leases that must not end meanwhile.
    pub reads: Vec<KeyHash>,
}

/// The hash of a key, a named lock or a lease. It is stored, and so never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyHash(#[serde(with = "postcard::fixint::le")] u64);

impl KeyHash {
    /// Returns the hash of a key.
    pub fn of(namespace: NamespaceId, key: &[u8]) -> Self {
        Self(xxh3_64_with_seed(key, namespace.0))
    }

    /// Returns the hash of a named lock, which differs from that of a key with its name.
    pub fn of_lock(namespace: NamespaceId, name: &[u8]) -> Self {
        Self(xxh3_64_with_seed(name, !namespace.0))
    }

    /// Returns the hash of an idempotency key.
    pub(crate) fn of_record(key: &ScopedIdempotencyKey) -> Self {
        Self::of(NamespaceId(0), &key.key)
    }

    /// Returns the hash of a lease. No namespace has the id 0.
    pub fn of_lease(id: LeaseId) -> Self {
        Self::of(NamespaceId(0), &id.0.to_be_bytes())
    }
}

impl Footprint {
    /// Returns the keys for whose locks a command waits.
    pub fn awaited_by(command: &Command) -> Self {
        let mut keys = match command.request() {
            // It only asks for a record.
            Some(Request { action: Action::Commit(_, asked), .. }) if asked.vote.is_none() => {
                Self::default()
            }
            // Its locked writes are left out, and then wait alone.
            Some(Request { action: Action::KeyedMany(_, ops, _), .. }) if ops.len() > 1 => {
                Self::default()
            }
            request => request.map(Self::of).unwrap_or_default(),
        };
        // From catalog format 4 on there are batches, whose members get all their records only when they finish.
        if let Command::RequestV2(RequestV2 { request, rules, .. }) = command
            && let Some(key) = request.idempotency_key.as_ref().filter(|_| rules.has_lease_reserve)
        {
            keys.reads.push(KeyHash::of_record(key));
            keys.sort();
        }
        keys
    }

    /// Returns what a request uses.
    pub fn of(request: &Request) -> Self {
        let (mut all, action) = (Self::default(), &request.action);
        match action {
            // A repetition of the request waits for the record of this execution.
            Action::Prepare(..) => {
                all.writes.extend(request.idempotency_key.iter().map(KeyHash::of_record));
            }
            Action::Batch(_, asked) => {
                let keys = asked.members.iter().flat_map(|member| &member.idempotency_key);
                all.writes.extend(keys.map(KeyHash::of_record));
            }
            Action::Load(space, load) => {
                all.writes
                    .extend(load.rows().flatten().map(|(_, row)| KeyHash::of(space.id, row.key)));
            }
            Action::Key(space, op) => all.add_write(space.id, op),
            Action::Lock(space, op) => all.writes.push(KeyHash::of_lock(space.id, op.name())),
            Action::Many(space, ops) | Action::KeyedMany(space, ops, _) => {
                ops.iter().for_each(|op| all.add_write(space.id, op));
            }
            Action::Lease(LeaseOp::Revoke { id } | LeaseOp::RevokeCounted { id, .. }) => {
                all.writes.push(KeyHash::of_lease(*id));
            }
            _ => {}
        }
        for (space, txn) in action.txns() {
            if !planted::active(Bug::ComparedKeysUnlocked) {
                all.reads.extend(txn.tested_keys().map(|key| KeyHash::of(space.id, key)));
            }
            if !planted::active(Bug::FencedLockUnlocked) {
                all.reads.extend(txn.locks().map(|name| KeyHash::of_lock(space.id, name)));
            }
            for step in txn.then.iter().chain(&txn.or_else) {
                match step {
                    TxnOp::Write(op) => all.add_write(space.id, op),
                    TxnOp::Get { key, .. } => all.reads.push(KeyHash::of(space.id, key)),
                }
            }
        }
        all.sort();
        all
    }

    pub(crate) fn add_write(&mut self, namespace: NamespaceId, op: &KeyOp) {
        self.writes.push(KeyHash::of(namespace, &op.key));
        if let KeyExpiry::Lease(id) = op.op.expiry() {
            self.reads.push(KeyHash::of_lease(id));
        }
    }

    /// Adds leases that must not end.
    pub fn add_leases(&mut self, leases: impl IntoIterator<Item = LeaseId>) {
        self.reads.extend(leases.into_iter().map(KeyHash::of_lease));
        self.sort();
    }

    /// Puts the keys in ascending order, each once.
    pub fn sort(&mut self) {
        for keys in [&mut self.writes, &mut self.reads] {
            keys.sort_unstable();
            keys.dedup();
        }
    }

    /// Returns whether one of the two may change what the other one uses.
    pub fn conflicts_with(&self, other: &Self) -> bool {
        self.writes.iter().any(|key| other.has(*key))
            || self.reads.iter().any(|key| other.writes(*key))
    }

    /// Returns whether a key may be changed.
    pub fn writes(&self, key: KeyHash) -> bool {
        self.writes.binary_search(&key).is_ok()
    }

    pub(crate) fn has(&self, key: KeyHash) -> bool {
        self.writes(key) || self.reads.binary_search(&key).is_ok()
    }
}

/// The locks of one intent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Locks {
    /// The transaction.
    pub id: TxnId,
    /// The node that coordinates it.
    pub coordinator: NodeId,
    /// A slot of its primary.
    pub primary: Slot,
    /// Its namespace.
    pub namespace: NamespaceId,
    /// The epoch of the catalog that routed it.
    pub epoch: u64,
    /// The index of the intent.
    pub intent: u64,
    /// The locked keys.
    pub keys: Footprint,
}

/// The locks of all intents of a group. They are one row, which is absent while there are none: a batch of
/// entries reads and writes it once.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockTable {
    /// The locks, the oldest first.
    pub locks: Vec<Locks>,
    /// Expired leases that wait for intents, each with the index of its last renewal. They get no new intents.
    pub ending: Vec<(LeaseId, u64)>,
}

impl LockTable {
    /// Returns whether an intent keeps a command from using these keys.
    pub fn blocks(&self, keys: &Footprint) -> bool {
        self.locks.iter().any(|locks| keys.conflicts_with(&locks.keys))
    }

    /// Returns whether an earlier member of a transaction's batch still has one of its keys.
    pub(crate) fn is_out_of_turn(&self, id: TxnId, intent: u64) -> bool {
        let batch = || self.locks.iter().filter(|locks| locks.intent == intent);
        batch().find(|locks| locks.id == id).is_some_and(|own| {
            batch().take_while(|it| it.id != id).any(|it| it.keys.conflicts_with(&own.keys))
        })
    }

    /// Returns whether an intent was routed by a catalog before this epoch.
    pub fn has_older_than(&self, epoch: u64) -> bool {
        self.locks.iter().any(|locks| locks.epoch < epoch)
    }

    /// Returns whether the wait of a command for locks must go on.
    pub fn blocks_command(&self, command: &Command, keys: &Footprint) -> bool {
        match command {
            Command::SetOwnership { epoch, .. } => self.has_older_than(*epoch),
            _ => self.blocks(keys),
        }
    }
}

/// The decisions of a primary that are not forgotten, the oldest first; one row.
pub type Decisions = Vec<Decision>;

/// The transactions that a primary has aborted; one row.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Aborts {
    /// The newest ones with their indexes, the oldest first.
    pub(crate) newest: Vec<(TxnId, u64)>,
    /// The index of the last one that was dropped from that list.
    pub(crate) dropped: u64,
}

/// Decodes a [`LockTable`] or [`Decisions`]; an absent row is an empty one.
///
/// # Errors
///
/// When the row is damaged.
pub fn decode_table<T: DeserializeOwned + Default>(row: Option<&Bytes>) -> Result<T, CodecError> {
    row.map_or_else(|| Ok(T::default()), |row| codec::decode_whole("table of transactions", row))
}

/// A part that a participant has prepared; one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Intent {
    /// The index of the entry that prepared it.
    pub index: u64,
    /// The command of that entry.
    pub command: Command,
}

impl Intent {
    /// Decodes the row.
    ///
    /// # Errors
    ///
    /// When it is damaged.
    pub fn decode(row: &Bytes) -> Result<Self, CodecError> {
        let (index, command) = codec::decode("intent", row)?;
        Ok(Self { index, command: Command::decode(&command)? })
    }

    /// Returns the namespace and the part.
    pub fn prepared(&self) -> Option<(&NamespaceSpec, &Prepare)> {
        match &self.command.request()?.action {
            Action::Prepare(space, asked) => Some((space, asked)),
            _ => None,
        }
    }
}

impl IntoShared for TxnPart<&[u8]> {
    type Shared = TxnPart;

    fn share(self, whole: &Bytes) -> TxnPart {
        let Self { id, coordinator, txn, positions } = self;
        TxnPart { id, coordinator, txn: txn.share(whole), positions }
    }
}

impl IntoShared for Box<Prepare<&[u8]>> {
    type Shared = Box<Prepare>;

    fn share(self, whole: &Bytes) -> Box<Prepare> {
        Box::new(Prepare { part: self.part.share(whole), primary: self.primary, waits: self.waits })
    }
}

impl IntoShared for Box<Commit<&[u8]>> {
    type Shared = Box<Commit>;

    fn share(self, whole: &Bytes) -> Box<Commit> {
        let Commit { part, known_index, vote, intents, forget } = *self;
        Box::new(Commit { part: part.share(whole), known_index, vote, intents, forget })
    }
}
