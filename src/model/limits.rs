//! Limits of the package `model`.

pub use tetrarch_types::limits::IDEMPOTENCY_KEY_BYTES_MAX;

/// Longest content type that is stored with a value, in bytes. Real ones have a tenth of this.
pub const CONTENT_TYPE_BYTES_MAX: usize = 255;

/// Most idempotency records of version 1 in a group; the oldest are removed first.
pub const IDEMPOTENCY_RECORDS_MAX: u64 = 65_536;

/// Most bytes of idempotency records of version 1 in a group.
pub const IDEMPOTENCY_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Idempotency records of a namespace that every group takes, however few slots it owns: all writes
/// can go to one slot. At 10,000 writes per second they last for 33 minutes, since a leader that has
/// just started keeps the records that it finds for another 15 minutes.
pub const NAMESPACE_RECORDS_MIN: u64 = 20_000_000;

/// Idempotency records of a namespace that a group takes for each slot that it owns, if that is more
/// than [`NAMESPACE_RECORDS_MIN`]. So fewer groups do not lower the sum below 268 million.
pub const NAMESPACE_RECORDS_PER_SLOT: u64 = 16_384;

/// Idempotency records beyond these limits, from catalog format 4 on, of which no user gets more than half.
pub const NAMESPACE_RECORDS_RESERVE: u64 = 4_000_000;

/// Longest reply with values that is stored in its idempotency record, in bytes.
pub const RECORD_REPLY_BYTES_MAX: usize = 512;

/// Most bytes of the longer replies of a namespace in a group; the oldest are removed first.
pub const LARGE_REPLIES_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Log indexes whose idempotency records are listed in one row.
pub const RECORD_LIST_INDEXES: u64 = 32;

/// Most lists of idempotency records that one log entry expires: up to 4,096 records.
pub const RECORD_LISTS_AT_ONCE: usize = 128;

/// Most users with the same idempotency key whose records a request without a user is compared with.
pub const RECORD_USERS_MAX: usize = 1024;

/// Longest reason for the rejection of a patch, in bytes. It may quote the patch, and is stored.
pub const REJECTION_REASON_BYTES_MAX: usize = 1024;

/// Most bytes of values in the reply to one log entry. With the metadata of 128 rows the reply fits
/// into one frame of the peer protocol.
pub const RESULT_BYTES_MAX: usize = 8 * 1024 * 1024 - 64 * 1024;

/// Idempotency records that one log entry removes when a limit is reached or their time is over.
/// One scan serves many removals, and no entry delays the others by more than a few milliseconds.
pub const IDEMPOTENCY_FORGET_AT_ONCE: usize = 1024;

/// Most keys and lock queue places that depend on one lease: one log entry removes them all.
pub const LEASE_KEYS_MAX: u64 = 4096;

/// Most leases for each [`LEASES_MAX_SLOTS`] slots of a group, without those in the TTL index: the
/// leader holds their deadlines in memory.
pub const LEASES_MAX: u64 = 262_144;

/// Leases up to which a group of any size grants more to anybody, from catalog format 4 on: those of the twelve
/// groups of release 0.2.0.
pub const GRANTED_LEASES_MAX: u64 = 12 * LEASES_MAX;

/// Leases beyond [`GRANTED_LEASES_MAX`], of which no tenant gets more than half.
pub const GRANTED_LEASES_RESERVE: u64 = 262_144;

/// Removed keys and lock queue places after which a log entry expires no further lease.
pub const MAINTENANCE_KEYS_MAX: u64 = 8192;

/// Bytes of removed keys and values after which a log entry expires no further key of the TTL index.
pub const MAINTENANCE_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Most intents of transactions across groups in a group: each command is compared with all of them.
pub const INTENTS_MAX: usize = 1024;

/// Locked keys and leases of a group from which on it takes no further intent. Their hashes are one row.
pub const LOCKED_KEYS_MAX: usize = 16 * 1024;

/// Most decisions of a group that are not forgotten. They are one row.
pub const DECISIONS_MAX: usize = 4096;

/// Most transactions in a batch: a set of them is one `u64`.
pub const TXN_BATCH_MEMBERS_MAX: usize = 64;

/// Most bytes of values in the results of a batch of several transactions: they are one message.
pub const TXN_BATCH_RESULT_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Aborted transactions that a group knows by their ids. It refuses all transactions that began before an
/// older abort, and their coordinators try again.
pub const ABORTS_KEPT: usize = 256;

/// Most places in the queue of one lock, including its holder's: the queue is one row.
pub const LOCK_QUEUE_MAX: usize = 256;

/// Longest name of a lock's owner, in bytes.
pub const LOCK_OWNER_BYTES_MAX: usize = 256;

/// The overhead of a key or lock besides its name and content type: about the rest of its stored row.
pub const ROW_OVERHEAD_BYTES: u64 = 64;

/// The overhead that every quota allows, however small it is.
pub const OVERHEAD_LIMIT_MIN: u64 = 4 * 1024 * 1024;

/// Most rows of a deleted namespace that one log entry removes.
pub const PURGE_ROWS_MAX: u32 = 8192;

/// Deepest nesting of a JSON value that can be patched: each level is one recursive call.
pub const JSON_DEPTH_MAX: usize = 128;

/// Most operations of a JSON patch: each may move a whole array.
pub const PATCH_STEPS_MAX: usize = 1000;

/// Most work of all patches in one log entry, so that no entry delays the others by more than a few
/// milliseconds. The unit is a byte read or compared, or an array item or object member passed or
/// shifted. Parsing a patch of 1 MiB and the longest value takes half of it.
pub const PATCH_WORK_MAX: usize = 4 * 1024 * 1024;

/// Bytes copied, or compared with a member name, for one unit of patch work.
pub const PATCH_COPY_BYTES: usize = 16;

/// Default number of replicas of each group, once there are enough nodes.
pub const REPLICAS_DEFAULT: u64 = 3;

/// Most replicas of a group. Each write waits for a majority of them.
pub const REPLICAS_MAX: u64 = 7;

/// Longest name of a zone, in bytes.
pub const ZONE_BYTES_MAX: usize = 64;

/// Longest reply that an idempotency record takes along in a resharding, in bytes: a value and its metadata.
pub const MOVED_REPLY_BYTES_MAX: usize = 1024 * 1024 + 8192;

/// A twelfth of all slots. A cluster with fewer than twelve groups so has room for as many leases.
pub const LEASES_MAX_SLOTS: u64 = 1366;

/// Longest request through etcd's API by default, as in etcd.
pub const ETCD_REQUEST_BYTES_DEFAULT: usize = 1536 * 1024;

/// Longest such request with any setting, and so the longest value that a node may meet: it fills a log entry.
pub const ETCD_REQUEST_BYTES_MAX: usize = 3000 * 1024;

/// Most items in a list of such a transaction, less the longest lists of those around it: etcd's default.
pub const ETCD_TXN_OPS_DEFAULT: usize = 128;

/// The same with any setting. The results of so many steps fit into [`RESULT_BYTES_MAX`].
pub const ETCD_TXN_OPS_MAX: usize = 65_536;

/// Most keys that such a transaction changes, and that depend on such a lease: one log entry changes them all.
pub const ETCD_CHANGES_MAX: u64 = 65_536;

/// Most bytes of the versions that such a transaction replaces and deletes.
pub const ETCD_CHANGED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Most keys that such a transaction reads. The other writes of its group wait meanwhile.
pub const ETCD_READ_ROWS_MAX: usize = 262_144;

/// The bytes of a value that count as one further key for that limit, and for [`ETCD_PAGE_ROWS`].
pub const ETCD_BYTES_PER_ROW: usize = 512;

/// The bytes that a key or a step counts for, besides its contents. It is no `size_of`, since all replicas must agree.
pub const ETCD_ITEM_BYTES: usize = 112;

/// Rows of such a namespace that one scan returns.
pub const ETCD_CHUNK_ROWS: usize = 64;

/// Bytes after which a page of its keys or events ends.
pub const ETCD_PAGE_BYTES: usize = 1024 * 1024;

/// Examined keys or leases after which a page ends.
pub const ETCD_PAGE_ROWS: usize = 16_384;

/// Examined events after which a page ends.
pub const ETCD_PAGE_EVENTS: usize = 1024;

/// Most events of a compacted history that one log entry removes.
pub const ETCD_TRIM_EVENTS_MAX: usize = 2048;

/// Keys of a namespace of etcd's API that one step of a count reads, and the most later events by which it is corrected.
pub const ETCD_COUNT_STEP_ROWS: usize = 4096;

/// The most runs of consecutive keys in which the count of such a namespace is cached, unless they would be too long.
pub const ETCD_COUNT_RUNS: u64 = 1024;

/// Keys in a full run of a small namespace. A shorter count is not worth caching.
pub const ETCD_RUN_KEYS_MIN: usize = 64;

/// Keys in a full run of a large one. A count reads the keys of the two runs in which its range begins and ends.
pub const ETCD_RUN_KEYS_MAX: usize = 2048;

/// Bytes of versions after which a log entry of a large deletion ends: about 2,000 small keys.
pub const ETCD_DELETION_STEP_BYTES: usize = 256 * 1024;

/// The bytes of a value that count as one for that limit, since they cost far less than further keys.
pub const ETCD_DELETION_VALUE_PART: usize = 16;

/// Most ranges that a transaction leaves to further entries: each key is compared with them.
pub const ETCD_DELETION_SPANS_MAX: usize = 128;

/// Most bytes of a block that a restore sends: room for the longest row.
pub const BLOCK_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Most rows of such a block.
pub const BLOCK_ROWS_MAX: usize = 16_384;

/// The processes whose marks the lineage of the backups keeps. Each backup and restore point has a copy.
pub const LINEAGE_MARKS_MAX: usize = 256;

/// By how many milliseconds the stored lease clock can be behind: a twentieth of a TTL, within this range.
pub const TTL_ESTIMATE_ERROR_MS: std::ops::RangeInclusive<u64> = 2_000..=60_000;
