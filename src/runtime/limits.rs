//! Limits that several packages share: sizes of requests, and open files.

use std::time::Duration;

/// Most groups of a cluster: one for each slot.
pub const GROUPS_MAX: u64 = 16_384;

/// Most groups of a new cluster: a session or a cursor has a position for each.
pub const FOUNDING_GROUPS_MAX: u64 = 2_000;

const _: () = assert!(
    FOUNDING_GROUPS_MAX * 12 < SESSION_TEXT_BYTES_MAX as u64,
    "a session has an id of two bytes and an index of up to seven for each group, in base64"
);

/// Most threads for blocking work other than Raft's; further work waits.
pub const BLOCKING_THREADS_MAX: usize = 256;

/// Most threads for the blocking work of Raft and of the upkeep of its groups.
pub const BLOCKING_THREADS_RAFT_MAX: usize = 128;

const _: () = assert!(
    BLOCKING_THREADS_MAX + BLOCKING_THREADS_RAFT_MAX + 128 <= 512,
    "tokio's pool keeps threads that take over the tasks of a worker which waits for the disk"
);

/// First storage group id of eventual namespaces, far above every group id that the catalog
/// assigns.
pub const EVENTUAL_GROUP_BASE: u64 = 1 << 40;

/// Bytes of log that are kept of one shard for readers that fall behind. A reader further behind
/// gets rows instead.
pub const EVENTUAL_LOG_BYTES: u64 = 64 * 1024 * 1024;

/// Most checkpoint files that are kept open. Opening one again takes a few microseconds, and its
/// content stays in the page cache.
pub const DESCRIPTORS_CHECKPOINTS_MAX: usize = 8 * 1024;

/// Checkpoint files that are kept open even at a low limit of open files.
pub const DESCRIPTORS_CHECKPOINTS_MIN: usize = 8;

/// The limit of open files that a process sets if its hard limit is "unlimited", as on macOS, which refuses that as a
/// soft limit. It is `OPEN_MAX` there.
pub const DESCRIPTORS_IF_UNLIMITED: u64 = 10_240;

/// Most descriptors reserved for the log, other files and peer connections.
pub const DESCRIPTORS_KEPT_MAX: usize = 1_024;

/// Descriptors reserved even at a low limit of open files: about twenty for the process itself, as
/// many for the log, and the connections of a few nodes.
pub const DESCRIPTORS_KEPT_MIN: usize = 56;

/// Connections accepted beyond the limit of client connections: for other nodes, for probes, and to
/// answer that the limit is reached.
pub const HTTP_SPARE_CONNECTIONS_MAX: usize = 16;

/// Most open client connections: all watches, and as many other clients. For a new connection
/// beyond that, those that were idle longest are closed.
pub const HTTP_CONNECTIONS_MAX: usize = 32 * 1024;

/// Most requests of one recording, which a replay reads into memory.
pub const TRACE_RECORDS_MAX: u64 = 10_000_000;

/// Longest key, in bytes after percent-decoding.
pub const KEY_BYTES_MAX: usize = 4 * 1024;

/// Longest text of a session: it has room for [`FOUNDING_GROUPS_MAX`] groups, and fits into a request's head
/// many times.
pub const SESSION_TEXT_BYTES_MAX: usize = 24 * 1024;

/// Most eventual namespaces of one session, so that it fits into a header even with the vectors of
/// large clusters.
pub const SESSION_SPACES_MAX: usize = 8;

/// Shortest time to live of a lease: with a shorter one, an election alone would end leases that
/// are renewed in time.
pub const LEASE_TTL_MIN: Duration = Duration::from_secs(1);

/// Longest time to live of a lease: a leap year.
pub const LEASE_TTL_MAX: Duration = Duration::from_secs(366 * 24 * 60 * 60);

/// Longest time between two reads of the clock while waiting for a moment. Timers stop while the
/// machine is suspended, so the end of the wait may be noticed this much later.
pub const CLOCK_LOOK_MAX: Duration = Duration::from_millis(100);

/// Longest transient byte string that shares its buffer with others.
pub const TRANSIENT_BYTES_MAX: usize = 512;

/// Length of that buffer.
pub const TRANSIENT_BUFFER_BYTES: usize = 4 * 1024;

/// Shortest time between two samples of the CPU load, which is also how long it lags behind.
pub const CPU_SAMPLE_EVERY: Duration = Duration::from_millis(20);

/// The lengths of the buffers that are reused. The allocator reuses shorter ones itself.
pub const POOLED_BYTES: std::ops::Range<usize> = 64 * 1024..8 * 1024 * 1024;

/// Most bytes of buffers that wait to be reused: what the flush of the memtables frees at once.
pub const BUFFER_POOL_BYTES_MAX: usize = 64 * 1024 * 1024;

/// They are at most this part of the memory budget.
pub const BUFFER_POOL_BUDGET_PART: usize = 4;

/// The ticks after which such a buffer is freed.
pub const BUFFER_POOL_TICKS: u64 = 5;

/// How long after its start a name lookup can serve a later connection attempt. With the defaults of glibc, each silent
/// name server costs 5 s for each search domain.
pub const LOOKUP_KEPT_MAX: Duration = Duration::from_secs(60);

/// How far the clocks of a majority may differ, and still agree.
pub const AGREED_CLOCKS_SPREAD_MS: u64 = 5_000;

/// How far a node's clock may be from those of a majority before the node uses their time instead.
pub const CLUSTER_TIME_TOLERANCE_MS: u64 = 500;

/// How long the last agreement of a majority overrules the clock of a node that cannot compare it again.
pub const CLOCK_AGREEMENT_KEPT: Duration = Duration::from_secs(30);
