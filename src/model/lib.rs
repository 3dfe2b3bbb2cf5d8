//! The replicated state machine: commands, rows, replies, and [`apply()`], which links them.
//!
//! Each group replicates [`Command`]s. Every replica runs [`apply()`] on each of them, in log
//! order, over the same rows, and must arrive at the same [`Reply`] and the same [`Effect`]s.
//!
//! Promises: the result depends on the command, its log index and the rows alone: no clock, no
//! randomness, no I/O, no `HashMap`. Later releases can read what this one writes: encoded
//! commands, replies and rows begin with a version byte, and their enums grow at the end only.
//!
//! Relies on the caller to apply every log entry once, in order.

pub mod apply;
mod backup_lineage;
pub mod change_time;
pub mod codec;
pub mod command;
pub mod control_record;
pub mod etcd;
pub mod eventual;
pub mod floor;
mod json;
mod last_backup;
pub mod lease;
pub mod lease_clock;
pub mod lease_log;
mod legacy;
pub mod limits;
pub mod load;
pub mod lock;
mod min_format;
pub mod number;
pub mod op;
mod patch;
pub mod recovery;
pub mod rejection;
pub mod reply;
pub mod reshard;
pub mod row;
pub mod rows;
pub mod transaction;
pub mod ttl_control_record;
pub mod ttl_index;
pub mod txn_outcome;
pub mod usage;
pub mod work;
pub mod zone;

pub use apply::{
    ApplyError, CHANGE_DELETE, CHANGE_EXPIRE, CHANGE_PUT, MetadataCache, Outcome, View, ViewError,
    apply, inherited, leases, records, rows_to_prefetch,
};
pub use backup_lineage::{BackupLineage, LineageChange};
pub use codec::CodecError;
pub use command::{
    Action, Command, Maintenance, Ownership, Request, RequestFacts, RequestRules, RequestV2,
    ScopedIdempotencyKey, WriteKey,
};
pub use id::{ClusterId, GroupId, Incarnation, NamespaceId, NodeId, Slot, SlotRange};
pub use last_backup::LastBackup;
pub use lease::{LeaseEvent, LeaseId, LeaseRow, LeaseState, LeaseUser};
pub use lease_clock::{ClockReading, ClockRecord, StoredClock};
pub use lock::{LockQueueEntry, LockRow};
pub use number::{Decimal, NumberError};
pub use op::{
    Cmp, Compare, HolderProof, KeyExpiry, KeyOp, LeaseOp, LockOp, NamespaceSpec, NumberOp, Patch,
    Precondition, ReturnRow, RowTest, Txn, TxnOp, WriteIndex, WriteOp,
};
pub use rejection::{BoundedField, PatchError, WriteRejection};
pub use reply::{KeyReply, LeaseReply, LockReply, MaintenanceReply, Reply, TxnReply};
pub use row::Row;
pub use rows::{
    CATALOG_KEY, OWNED_KEY, data_key, end_of_prefix, idempotency_row_key, lease_key, lock_key,
    split_data_key,
};
pub use tetrarch_types::{id, sealed_text};
pub use usage::{GroupTotals, NamespaceUsage};

pub use tetrarch_runtime::Effect;
