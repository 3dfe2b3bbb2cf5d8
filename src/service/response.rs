//! The responses of the service, which the HTTP API renders as headers and JSON.
//!
//! Promises: every response names its group and the index of that group that it reflects, so that a
//! session can record it. Relies on `model` for rows and replies.

use std::time::Duration;

use tetrarch_model::eventual::DataType;
use tetrarch_model::{GroupId, KeyReply, LeaseId, LockQueueEntry, NodeId, Row, Slot, TxnReply};
use tetrarch_placement::{Home, Layout, Mode, NamespaceLimits, Topology};

use super::request::ReadMode;

/// The response to a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadResult {
    /// The key's row; `None` when there is no such key.
    pub row: Option<Row>,
    /// About how many milliseconds the key still lives, if it has a TTL.
    pub expires_in_ms: Option<u64>,
    /// The key's group.
    pub group: GroupId,
    /// The group that the key's ETags name.
    pub tag_group: GroupId,
    /// The index of the group that the response reflects, exactly.
    pub index: u64,
    /// How the key was read.
    pub read: ReadMode,
    /// The greatest possible age of a stale response; `None` when it is unknown, or for a
    /// linearizable read.
    pub staleness: Option<Duration>,
    /// The node whose replica was read.
    pub served_by: NodeId,
    /// The leader of the group.
    pub leader: Option<NodeId>,
}

/// The response to a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteResult {
    /// The result: `Put`, `Deleted` or `Patched`. Everything else is an error.
    pub reply: KeyReply,
    /// The key's group.
    pub group: GroupId,
    /// The group that the key's ETags name.
    pub tag_group: GroupId,
    /// The index of the write in its group; for a replayed write, the index of the first execution.
    pub index: u64,
    /// The leader of the group: the node that executed the write.
    pub leader: Option<NodeId>,
    /// Whether an earlier request with this idempotency key had executed it.
    pub replayed: bool,
}

/// The response to a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TxnResult {
    /// The result. Never one with a denied operation: that is an error.
    pub reply: TxnReply,
    /// The group in the ETag of each result.
    pub groups: Vec<GroupId>,
    /// Its indexes in the other groups, if its keys belong to several.
    pub seen: Option<crate::Session>,
    /// The group that has decided it.
    pub group: GroupId,
    /// Its index in that group.
    pub index: u64,
    /// The leader of the group.
    pub leader: Option<NodeId>,
    /// Whether an earlier request with this idempotency key had executed it.
    pub replayed: bool,
}

/// The result of one operation of a batch; an error states its own outcome.
pub type BatchResult = Result<BatchOpResult, super::error::ServiceError>;

/// The result of an operation of a batch that was executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchOpResult {
    /// The result: `Put`, `Deleted`, `Patched` or, for a get, `Found`.
    pub reply: KeyReply,
    /// The key's group.
    pub group: GroupId,
    /// The group that the key's ETags name.
    pub tag_group: GroupId,
    /// The index of the write, or the index that the read reflects.
    pub index: u64,
    /// Whether an earlier request with this idempotency key had executed it.
    pub replayed: bool,
}

/// The slot, the group and the nodes of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The key's slot.
    pub slot: Slot,
    /// The group that owns it.
    pub group: GroupId,
    /// The leader of the group, as far as this node knows.
    pub leader: Option<NodeId>,
    /// The preferred leader of the group.
    pub preferred: NodeId,
    /// The nodes with a replica of the group, each with its address.
    pub replicas: Vec<(NodeId, Option<String>)>,
    /// The epoch of the catalog that this reflects.
    pub epoch: u64,
}

/// A namespace with its settings and its usage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceView {
    /// Its name.
    pub name: String,
    /// Its id, which is never reused.
    pub id: u64,
    /// Its mode: linearizable or eventual.
    pub mode: Mode,
    /// How its keys are mapped to slots.
    pub layout: Layout,
    /// Its limits on keys and values.
    pub limits: NamespaceLimits,
    /// The most bytes of keys and values; `None`: no quota.
    pub quota: Option<u64>,
    /// How long changes are kept for watches.
    pub history: Duration,
    /// The number of its keys, about a second old; `None` while it is unknown.
    pub keys: Option<u64>,
    /// The bytes of its keys and values, about a second old; `None` while they are unknown.
    pub bytes: Option<u64>,
    /// The bytes of its history that count for its quota; `None` if none do.
    pub history_bytes: Option<u64>,
    /// The bytes of its overhead, if it has a quota or a ceiling.
    pub overhead_bytes: Option<u64>,
    /// Whether it may not grow, if it has a quota or a ceiling.
    pub is_quota_reached: Option<bool>,
    /// The floor of its revisions, if it has the layout `etcd`.
    pub revision_floor: Option<u64>,
    /// The number of groups that hold its keys.
    pub groups: u64,
    /// The epoch of the catalog that this reflects.
    pub epoch: u64,
    /// The data type of its values, if it is eventual.
    pub data_type: Option<DataType>,
    /// How its replicas are linked, if it is eventual.
    pub topology: Option<Topology>,
    /// Its home, if it has one.
    pub home: Option<HomeView>,
}

/// The home of a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HomeView {
    /// Its zone, its read zones and its group.
    pub home: Home,
    /// The number of the group's voters.
    pub voters: usize,
    /// How many of them are not in the zone. The home moves until there are none.
    pub voters_outside: usize,
}

/// The result of creating or changing a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceChangeResult {
    /// The namespace.
    pub view: NamespaceView,
    /// Whether the request created the namespace: `false` for a repeated creation and for a change.
    pub created: bool,
    /// Whether this is the stored response of an earlier request with this idempotency key.
    pub replayed: bool,
}

/// The result of deleting a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NamespaceRemoved {
    /// The epoch at which it was deleted.
    pub epoch: u64,
    /// Whether this is the stored response of an earlier request with this idempotency key.
    pub replayed: bool,
}

/// A lease that was granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseGranted {
    /// Its id.
    pub id: LeaseId,
    /// Its time to live without a renewal.
    pub ttl: Duration,
    /// Its owner group.
    pub group: GroupId,
    /// The index of the grant.
    pub index: u64,
    /// Whether this is the stored response of an earlier request with this idempotency key.
    pub replayed: bool,
}

/// The state of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseView {
    /// Its id.
    pub id: LeaseId,
    /// Its time to live without a renewal.
    pub ttl: Duration,
    /// About how long it still lives, by the leader of its owner group; `None` when that is
    /// unknown.
    pub remaining: Option<Duration>,
    /// Its owner group.
    pub group: GroupId,
    /// The index that this reflects.
    pub index: u64,
}

/// The result of revoking a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRevoked {
    /// The number of keys that were deleted with it in its owner group; those of other groups
    /// follow.
    pub keys: u64,
    /// Its owner group.
    pub group: GroupId,
    /// The index of the revocation.
    pub index: u64,
    /// Whether this is the stored response of an earlier request with this idempotency key.
    pub replayed: bool,
}

/// The result of acquiring a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockAcquired {
    /// The fencing token, which grows from holder to holder: the resource that the lock protects
    /// should reject smaller ones.
    pub token: u64,
    /// The lease that keeps the lock held.
    pub lease: LeaseId,
    /// The time to live of a lease that was created for the lock; `None` when the caller supplied a
    /// lease.
    pub ttl: Option<Duration>,
    /// The lock's group.
    pub group: GroupId,
    /// The group's index that this reflects.
    pub index: u64,
    /// Whether this is the stored response of an earlier request with this idempotency key.
    pub replayed: bool,
}

/// The state of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockView {
    /// The holder.
    pub holder: Option<LockQueueEntry>,
    /// The lock queue, in order, without the holder.
    pub queue: Vec<LockQueueEntry>,
    /// The lock's group.
    pub group: GroupId,
    /// The group's index that this reflects.
    pub index: u64,
    /// Whether this is the stored response of an earlier request with this idempotency key.
    pub replayed: bool,
}
