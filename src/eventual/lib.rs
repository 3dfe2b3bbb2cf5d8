//! Eventual namespaces: replicas that accept writes at any node and converge.
//!
//! A node that is cut off from the others still serves reads and writes of eventual namespaces.
//! Later it names each write that was lost to a concurrent one. Every node holds every eventual
//! namespace whole, as one *shard*: a log of operations in the order in which this node applied
//! them, and the rows that result from them.
//!
//! Promises: the rows are a function of the log. Nothing is visible, sent, or counted in a version
//! vector before it is flushed (rule R4). A version vector has no gaps. The log start names what
//! was cut off from a log (R2). A loss is final only when every member has acknowledged it (R6).
//!
//! Relies on `model::eventual` for the meaning of operations, on `storage` for log and rows, and on
//! the catalog for the list of namespaces. docs/internals/replication.md defines the rules R1 to R12.

mod clock_offsets;
pub mod export;
mod first_sync;
mod legacy;
pub mod limits;
pub mod metrics;
pub mod shard;
pub mod shards;
mod steady_time;
pub mod stream;

#[cfg(test)]
mod tests;

use tetrarch_model::eventual::Member;
use tetrarch_model::{Incarnation, NamespaceId};
use tetrarch_placement::Catalog;
use tetrarch_runtime::limits::EVENTUAL_GROUP_BASE;

pub use first_sync::not_received;
pub use shard::changed_keys::{
    ChangedKeys, FeedPosition, LocalPosition, NotLocated, RecentRemovals,
};
pub use shard::digests::ShardStats;
pub use shard::duplicates::DuplicatePage;
pub use shard::offline::{OfflineShard, begin_log};
pub use shard::quota::ShardUsage;
pub use shard::replica_state::ReplicaState;
pub use shard::rows::Duplicate;
pub use shard::types::{
    Audit, BucketSet, ConflictPage, Digest, KeyPage, KeyPageRequest, LogPage, LogStart,
    LogUnavailable, LoggedOp, LossTotals, LossesSince, PeerVector, ReadError, ReceiveResult,
    ShardStopped, ShardWriteResult, SnapshotPage, SyncHeads, WriteError, WriteFate, WriteRequest,
    decode_op,
};
pub use shard::worker::change_bytes;
pub use shard::write_fence::AccessMode;
pub use shard::{Shard, ShardSettings};
pub use shards::{Shards, ShardsConfig};
pub use stream::{
    ConvergenceReport, ConvergenceState, EventualRpcServer, MemberState, NamespaceSync,
    ReplicationLag, StreamMetrics, Streams,
};

/// Returns the storage group that holds the log and the rows of a namespace's shard.
pub const fn storage_group_id(namespace: NamespaceId) -> tetrarch_storage::GroupId {
    EVENTUAL_GROUP_BASE + namespace.0
}

/// Returns the part of a data directory's incarnation that is part of its actors' names.
pub fn short_incarnation(incarnation: Incarnation) -> u32 {
    u32::try_from(incarnation.0 & u64::from(u32::MAX)).expect("it is masked to 32 bits")
}

/// Returns the name under which a data directory writes to a namespace.
pub fn member_in(catalog: &Catalog, namespace: NamespaceId, directory: Member) -> Member {
    if catalog.has_own_members(namespace) { directory.in_namespace(namespace) } else { directory }
}
