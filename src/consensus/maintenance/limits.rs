//! Limits of the maintenance tasks.

use std::time::Duration;

/// How often a leader checks what its groups need; a lease may outlive its deadline by this time.
pub const MAINTENANCE_TICK: Duration = Duration::from_millis(100);

/// Longest stall of the driver that counts for the lease clock, and longest delay of expiry after stalls.
pub const MAINTENANCE_STALL_MAX: Duration = Duration::from_secs(5);

/// A check that is late by more than this means that the process has stalled or was paused, so that renewals may
/// be waiting. It is longer than the delay of a busy scheduler, and shorter than any useful ttl.
pub const MAINTENANCE_LATE: Duration = Duration::from_millis(300);

/// Leases that one entry ends: their keys and locks are deleted with them, and readers of the group
/// wait meanwhile.
pub const MAINTENANCE_EXPIRE_MAX: usize = 256;

/// Keys of the TTL index that one entry expires, and that one read of the index returns.
pub const TTL_EXPIRE_MAX: usize = 2048;

/// Entries of the TTL index that a leader holds in memory.
pub const TTL_READ_AHEAD_MAX: usize = 2 * TTL_EXPIRE_MAX;

/// How far a read of the TTL index looks ahead, in milliseconds: an idle leader reads once in this time.
pub const TTL_READ_AHEAD_MS: u64 = 2000;

/// The lag of expiry in milliseconds from which on later keys overtake the backlog.
pub const TTL_BACKLOG_LAG_MS: u64 = 500;

/// Keys with similar TTLs that wait to overtake a backlog.
pub const TTL_OVERTAKING_MAX: usize = 512;

/// The lag in milliseconds above which the search for such keys reads only one page for each
/// [`TTL_OVERTAKING_SKIP_MS`] of deadlines.
pub const TTL_OVERTAKING_LAG_MAX_MS: u64 = 1500;
/// See [`TTL_OVERTAKING_LAG_MAX_MS`].
pub const TTL_OVERTAKING_SKIP_MS: u64 = 250;

/// The most recently expired leases that an entry ends besides the oldest, so that they overtake a backlog.
pub const LEASES_OVERTAKING_MAX: usize = 64;

/// After how many milliseconds a leader retries the expiry of a key that a transaction has locked.
pub const TTL_RETRY_MS: u64 = 500;

/// How long new keys with a TTL wait for the entry that adds them to the TTL index.
pub const TTL_INDEX_TICK: Duration = Duration::from_millis(250);

/// The number of such keys that do not wait.
pub const TTL_INDEX_DUE: usize = 2048;

/// Keys that one entry adds to the TTL index, in about 300 KiB.
pub const TTL_INDEX_MAX: usize = 16 * 1024;

/// The keys that wait for the TTL index, and the lag of expiry in milliseconds, above which a group throttles the
/// writes of keys with a TTL.
pub const TTL_UNINDEXED_MAX: usize = 4 * TTL_INDEX_MAX;
/// See [`TTL_UNINDEXED_MAX`].
pub const TTL_LAG_MAX_MS: u64 = 60_000;

/// The keys that such a group indexes or expires for each new one. A new key needs both, so the backlog shrinks.
pub const TTL_WORK_PER_CREDIT: u64 = 3;

/// The new keys that such a group takes at once.
pub const TTL_CREDIT_MAX: i64 = 8192;

/// Rows of a deleted namespace that one entry removes; it bounds how long other writes wait.
pub const MAINTENANCE_PURGE_ROWS_MAX: u32 = 512;

/// How long a leader waits until its own maintenance step is applied before it checks again.
pub const MAINTENANCE_PROPOSE_MAX: Duration = Duration::from_secs(5);

/// How often a leader records the lease clock within the shortest ttl of its group. A change of
/// leader delays the end of a lease by one such interval at most, besides the time without a leader.
pub const LEASE_RECORDS_PER_TTL: u32 = 20;

/// Shortest interval between two records of the lease clock: each is a log entry.
pub const LEASE_RECORD_MIN: Duration = Duration::from_secs(1);

/// Longest interval between two records of the lease clock. A group that has only long leases is
/// quiesced for nearly all of it.
pub const LEASE_RECORD_MAX: Duration = Duration::from_secs(60);

/// Unused marks of the lease clock that one record removes. It adds one at most.
pub const LEASE_CHECKPOINTS_FORGET_MAX: usize = 256;

/// How often the owner groups of remote leases are asked whether these still exist.
pub const LEASE_CHECK_TICK: Duration = Duration::from_secs(2);

/// Leases in one request to an owner group.
pub const LEASE_CHECK_BATCH: usize = 4096;

/// How long an owner group may take to answer.
pub const LEASE_CHECK_MAX: Duration = Duration::from_secs(2);

/// Changed leases that are recorded while no reader takes them; with more, the reader gets all
/// leases. A group with more leases records as many changes, or reading all would cause the next overflow.
pub const LEASE_CHANGES_MAX: usize = 16 * 1024;

/// Minimum time for which the result of a request with an idempotency key is remembered: longer
/// than any sensible client retries.
pub const IDEMPOTENCY_KEEP: Duration = Duration::from_secs(15 * 60);

/// How often old idempotency records are removed.
pub const IDEMPOTENCY_TRIM_TICK: Duration = Duration::from_secs(10);

/// How often a node records how far each group is applied.
pub const SAMPLE_TICK: Duration = Duration::from_secs(1);

/// Such records kept per group. Thinning leaves at most 1,600 of them for the longest history.
pub const SAMPLES_MAX: usize = 2048;

/// Thinning makes no gap between two records that is longer than their age divided by this.
pub const SAMPLE_GAP_DIVISOR: u32 = 64;

/// How often the leader of the system group asks which deleted namespaces are purged.
pub const PURGE_TICK: Duration = Duration::from_secs(1);

/// How long a node may take to report its purged namespaces, or the usage of namespaces in its
/// groups.
pub const USAGE_CALL_MAX: Duration = Duration::from_secs(1);

/// The staleness of a replica from which the time at which it applies an entry does not tell the entry's age.
pub(crate) const LATE_ENTRY_LAG: Duration = Duration::from_secs(5);
