//! The requests that the HTTP API passes to the service, in its terms: names and keys, no slots.
//!
//! Why it exists: a client's condition names an ETag, `"<group>-<at>"`; which ETags can match is
//! known only once the group of the key is known. Promises: only the service translates these
//! requests into the types of the model, so an ETag of another group never matches. Relies on
//! `model` for what a write is.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use tetrarch_model::eventual::DataType;
use tetrarch_model::{
    Cmp, GroupId, LeaseId, NamespaceSpec, Precondition, ReturnRow, WriteIndex, WriteOp,
};
use tetrarch_placement::{
    Catalog, HomeChange, Layout, Mode, NamespaceEntry, NamespaceLimits, Topology,
};
use tetrarch_runtime::Instant;

use super::access::{Access, Admission};
use super::session::Session;

/// The id of a request in the logs.
#[derive(Clone, Debug)]
pub enum RequestId {
    /// The number that the node has generated. Its text is made only where it is needed.
    Generated(u64),
    /// The text that the client has sent.
    Given(Arc<str>),
}

impl<T: Into<Arc<str>>> From<T> for RequestId {
    fn from(text: T) -> Self {
        Self::Given(text.into())
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Generated(number) => write!(f, "{number:016x}"),
            Self::Given(text) => f.write_str(text),
        }
    }
}

/// The part that all requests have in common.
#[derive(Clone, Debug)]
pub struct Context {
    /// The moment at which the client gives up.
    pub deadline: Instant,
    /// The id of the request in the logs.
    pub request_id: RequestId,
    /// The idempotency key, which makes a repetition harmless; `None` when the client sent none.
    pub idempotency_key: Option<IdempotencyKey>,
    /// The positions that the client has seen: no read may be older.
    pub session: Session,
    /// Who the client is, and what it may do.
    pub access: Access,
    /// Why the request was admitted. It is checked again before each attempt.
    pub admission: Admission,
    /// Whether the request may take effect after its deadline.
    pub lateness: Lateness,
    /// Whether it passes admission control: it is urgent, or a part of an admitted request.
    pub skips_queue: bool,
}

/// Whether a request may take effect after its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lateness {
    /// It may, and its outcome is then unknown.
    Tolerated {
        /// For how long it may have waited unread while this process was frozen.
        frozen_for: Duration,
    },
    /// It enters no log after its deadline.
    Refused,
}

impl Context {
    /// Creates the context of a request without an idempotency key, a session and a user.
    pub fn new(deadline: Instant, request_id: impl Into<RequestId>) -> Self {
        Self {
            deadline,
            request_id: request_id.into(),
            idempotency_key: None,
            session: Session::default(),
            access: Access::Open,
            admission: Admission::default(),
            lateness: Lateness::Tolerated { frozen_for: Duration::ZERO },
            skips_queue: false,
        }
    }
}

/// A client's `Idempotency-Key` header and the fingerprint of its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// 1 to 255 bytes.
    pub key: Bytes,
    /// The fingerprint of the whole request: the same key with another fingerprint is rejected.
    pub fingerprint: [u8; 16],
    /// The same without `ack` and the escapes in the path, which do not change a write. Eventual namespaces store this one,
    /// since two nodes cannot reject a mismatch.
    pub lenient_fingerprint: [u8; 16],
    /// The key with the quotes in which it was sent: records of version 1 may have it in this form.
    pub quoted: Option<Bytes>,
    /// The user to whom the key belongs. The service sets it from the context of the request.
    pub(crate) user: Option<Bytes>,
}

/// An ETag: the write at one index of one group's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntityTag {
    /// The group.
    pub group: GroupId,
    /// The log index of the write.
    pub at: u64,
}

/// The condition under which a write is executed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// No condition.
    #[default]
    None,
    /// The key exists: `If-Match: *`.
    Exists,
    /// The key does not exist: `If-None-Match: *`.
    Missing,
    /// The newest write is one of these: `If-Match`.
    Any(Vec<EntityTag>),
    /// The newest write is none of these: `If-None-Match`.
    NoneOf(Vec<EntityTag>),
}

impl Condition {
    /// Returns the precondition for one group. An ETag of another group becomes one that no row
    /// has.
    pub(super) fn of_group(&self, group: GroupId) -> Precondition {
        self.with(&|tag| tag.of_group(group))
    }

    /// Returns the precondition with the ETags of all groups unchanged: to compare requests, not to
    /// send it to a group.
    pub(super) fn of_any(&self) -> Precondition {
        self.with(&|tag| WriteIndex(tag.at))
    }

    fn with(&self, number: &dyn Fn(&EntityTag) -> WriteIndex) -> Precondition {
        let tags = |tags: &[EntityTag]| tags.iter().map(number).collect();
        match self {
            Self::None => Precondition::None,
            Self::Exists => Precondition::Exists,
            Self::Missing => Precondition::Missing,
            Self::Any(any) => Precondition::Any(tags(any)),
            Self::NoneOf(none) => Precondition::NoneOf(tags(none)),
        }
    }
}

impl EntityTag {
    pub(super) fn of_group(self, group: GroupId) -> WriteIndex {
        if self.group == group { WriteIndex(self.at) } else { WriteIndex::NEVER }
    }
}

/// A write of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRequest {
    /// The condition of the write.
    pub precondition: Condition,
    /// The operation.
    pub op: WriteOp,
    /// The row that the response carries.
    pub return_row: ReturnRow,
}

impl From<WriteOp> for KeyRequest {
    fn from(op: WriteOp) -> Self {
        Self { precondition: Condition::None, op, return_row: ReturnRow::Nothing }
    }
}

/// One operation of a transaction or a batch, with its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyStep {
    /// The key.
    pub key: Bytes,
    /// The operation on the key.
    pub step: Step,
}

/// The operation of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A write.
    Write(KeyRequest),
    /// A read.
    Get,
}

/// A comparison of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    /// The key, or the name of the lock.
    pub key: Bytes,
    /// The test that the key must pass.
    pub test: KeyTest,
}

impl Comparison {
    /// Returns whether it tests a lock, and not the key of that name.
    pub const fn is_of_lock(&self) -> bool {
        matches!(self.test, KeyTest::LockHeld(..))
    }
}

/// The test of a comparison. A missing key has revision, created and version 0; every comparison
/// with its value fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyTest {
    /// Whether the key exists.
    Exists(bool),
    /// The ETag of its newest write.
    Tag(EntityTag),
    /// Its value.
    Value(Cmp, Bytes),
    /// Its revision.
    Revision(Cmp, u64),
    /// The revision of its creation.
    Created(Cmp, u64),
    /// The number of its writes since its creation.
    Version(Cmp, u64),
    /// Its value as a decimal number; the comparison with another value fails.
    Number(Cmp, tetrarch_model::Decimal),
    /// The lock of this name is held with this lease and fencing token.
    LockHeld(LeaseId, u64),
}

/// A transaction: comparisons, and the steps for when all of them hold and for when one does not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TxnRequest {
    /// The comparisons.
    pub compare: Vec<Comparison>,
    /// The steps that are executed when all comparisons hold.
    pub then: Vec<KeyStep>,
    /// The steps that are executed when a comparison fails.
    pub or_else: Vec<KeyStep>,
}

/// An operation of a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchOp {
    /// Its number in the whole request: together with the idempotency key of the request it
    /// identifies the operation.
    pub number: u64,
    /// The step.
    pub step: KeyStep,
    /// The write as earlier releases parse it, where that differs: they remember it in that form.
    pub earlier: Option<WriteOp>,
}

impl BatchOp {
    /// Creates an operation that every release parses in the same way.
    pub fn new(number: u64, step: KeyStep) -> Self {
        Self { number, step, earlier: None }
    }
}

/// The consistency of a read. Every mode honours the session of the context.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadMode {
    /// Reflects everything that was acknowledged before the read began.
    #[default]
    Linearizable,
    /// The state of any replica; the response says how old it can be.
    Stale,
    /// The state of a replica that is surely not older than this.
    Bounded(Duration),
    /// The state of a near replica that has applied what the session requires.
    Session,
}

/// What a transaction counts against the limits of a transaction or a batch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TxnSize {
    /// The number of comparisons and operations.
    pub(crate) ops: usize,
    /// The bytes of their keys, values and patches.
    pub(crate) bytes: usize,
}

/// A request for a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockRequest {
    /// The lease that keeps the lock held.
    pub lifetime: LockLifetime,
    /// The name of the client, for people.
    pub owner: String,
    /// How long to wait in the lock queue; zero: acquire the lock only if it is free.
    pub wait: Duration,
}

/// The lease that keeps a lock held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockLifetime {
    /// A new lease with this time to live.
    Ttl(Duration),
    /// An existing lease.
    Lease(LeaseId),
}

/// A request to create a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceRequest {
    /// Its name.
    pub name: String,
    /// Its mode: linearizable or eventual.
    pub mode: Mode,
    /// How its keys are mapped to slots.
    pub layout: Layout,
    /// Its limits on keys and values.
    pub limits: NamespaceLimits,
    /// The most bytes of keys and values; `None`: no quota.
    pub quota: Option<u64>,
    /// How long changes are kept for watches; zero: not at all.
    pub history: Duration,
    /// The data type of its values, if it is eventual.
    pub data_type: Option<DataType>,
    /// How its replicas are linked, if it is eventual.
    pub topology: Topology,
    /// Its home, which the layouts `home` and `home-etcd` need, and no other takes.
    pub home: Option<HomeChange>,
}

/// A request to change a namespace; `None` leaves a setting as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamespaceChange {
    /// Its longest key.
    pub key_bytes_max: Option<u64>,
    /// Its longest value.
    pub value_bytes_max: Option<u64>,
    /// The most bytes of keys and values; `Some(None)` removes the quota.
    pub quota: Option<Option<u64>>,
    /// How long changes are kept.
    pub history: Option<Duration>,
    /// How its replicas are linked.
    pub topology: Option<Topology>,
    /// The zone of its home, or the zones of its read replicas.
    pub home: Option<HomeChange>,
    /// The epoch that the catalog must have for the change to be made.
    pub if_epoch: Option<u64>,
}

/// Returns the specification of a namespace that groups take in commands.
pub fn namespace_spec(catalog: &Catalog, entry: &NamespaceEntry) -> NamespaceSpec {
    // A backup needs the changes to have whole transactions across groups, also without a history.
    let has_transactions = entry.layout == Layout::Spread;
    NamespaceSpec {
        id: entry.id,
        ordered: entry.layout.is_ordered(),
        recorded: has_transactions || catalog.is_recorded(entry),
        quota: entry.quota,
        value_bytes_max: entry.limits.value_bytes_max,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_of_another_group_never_matches() {
        let tags =
            vec![EntityTag { group: GroupId(1), at: 7 }, EntityTag { group: GroupId(2), at: 7 }];
        assert_eq!(
            Condition::Any(tags.clone()).of_group(GroupId(2)),
            Precondition::Any(vec![WriteIndex::NEVER, WriteIndex(7)])
        );
        assert_eq!(
            Condition::NoneOf(tags).of_group(GroupId(1)),
            Precondition::NoneOf(vec![WriteIndex(7), WriteIndex::NEVER])
        );
    }
}
