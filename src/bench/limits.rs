//! Limits of the module `bench`.

use std::time::Duration;

/// The maximum number of concurrent operations of one site in an open load; further ones wait, and
/// count as late. A site that answers within a second serves this many per second.
pub const BENCH_IN_FLIGHT_MAX: usize = 2_048;

/// The maximum number of operations of one run: each one is planned ahead and each write is
/// recorded.
pub const BENCH_OPS_MAX: u64 = 20_000_000;

/// The maximum number of connections of a closed load, over all sites.
pub const BENCH_CONNECTIONS_MAX: u64 = 8_192;

/// The maximum length of a value.
pub const BENCH_VALUE_BYTES_MAX: usize = 1024 * 1024;

/// The time limit of an operation with all its tries, before it counts as failed.
pub const BENCH_OP_MAX: Duration = Duration::from_secs(5);

/// An operation that is answered within this time of its intended start counts as available.
pub const BENCH_IN_TIME: Duration = Duration::from_secs(1);

/// The maximum number of concurrent requests while a run is prepared and verified.
pub const BENCH_CHECK_CONCURRENCY: usize = 48;

/// The maximum number of writes whose fate is requested individually; of more writes, a share is.
pub const BENCH_FATES_MAX: usize = 30_000;

/// The maximum number of writes that are watched at a time until the other sites return them.
pub const BENCH_WATCHED_MAX: usize = 64;

/// The time limit for a watched write to become visible.
pub const BENCH_VISIBLE_MAX: Duration = Duration::from_secs(20);

/// How long a run waits until the nodes are equal.
pub const BENCH_CONVERGE_MAX: Duration = Duration::from_secs(120);

/// The maximum staleness, in writes, that is counted separately; the last number stands for all
/// above.
pub const BENCH_STALE_MAX: u64 = 100;

/// The maximum number of tries of one conditional write.
pub const BENCH_TRIES_MAX: u64 = 200;

/// The maximum number of wrong results of a run that are described as text.
pub const BENCH_EXAMPLES_MAX: usize = 5;

/// The maximum number of HTTP/2 connections from one thread to one node, of Tetrarch or etcd, each
/// with many concurrent requests: fewer would form a queue for many callers, more would share fewer
/// writes.
pub const BENCH_HTTP2_CONNECTIONS: usize = 4;

/// The maximum size of values for which a load uses HTTP/2 by itself: longer ones travel in frames
/// of 16 KiB, which cost more than the shared system calls save.
pub const BENCH_HTTP2_VALUE_BYTES_MAX: usize = 4 * 1024;

/// The minimum number of callers that share connections of HTTP/2 in a comparison: with few, each
/// request still takes a packet of its own.
pub const BENCH_HTTP2_CALLERS_MIN: u64 = 16;

/// The maximum number of operations in a transaction of etcd: the default of its `--max-txn-ops`.
pub const BENCH_PEER_TXN_OPS_MAX: usize = 128;

/// The maximum total length of the values in a transaction of etcd: with keys, less than the 1.5 MiB
/// that its `--max-request-bytes` allows by default.
pub const BENCH_PEER_TXN_BYTES_MAX: usize = 1024 * 1024;

/// The time limit for the members of etcd to elect a leader.
pub const BENCH_PEER_READY_MAX: Duration = Duration::from_secs(30);

/// The number of keys with a writer that measures the gap when a node fails: enough that each node
/// leads some.
pub const BENCH_GAP_WRITERS: u64 = 48;

/// How long such a writer waits for a response: longer than both stores work on a request by
/// default, which is 5 s for Tetrarch and 7 s for etcd.
pub const BENCH_GAP_WAIT_MAX: Duration = Duration::from_secs(15);

/// The time limit for the groups of a cluster to reach their preferred leaders, or to quiesce.
pub const BENCH_SETTLE_MAX: Duration = Duration::from_secs(120);

/// The time after which such a writer abandons its write and tries again, unless it is one that
/// waits.
pub const BENCH_GAP_WRITE_TIMEOUT: Duration = Duration::from_millis(250);

/// The number of callers for each thread: so few that a second core is used before the first is
/// full, so many that a wake-up serves several.
pub const BENCH_CALLERS_PER_THREAD: u64 = 128;

/// How long a caller pauses after a failure, so that a store that refuses at once does not get
/// requests in a tight loop.
pub const BENCH_FAILURE_PAUSE: Duration = Duration::from_millis(5);

/// The maximum number of keys that a caller draws until one suits it and is not being written; then
/// it takes any key, or pauses.
pub const BENCH_DRAWS_MAX: u32 = 64;

/// The maximum number of tries of a write that fills a store before the load begins.
pub const BENCH_FILL_TRIES_MAX: u32 = 100;

/// The maximum length of a line of a trace: the longest key in base64 with everything else.
pub const BENCH_TRACE_LINE_BYTES_MAX: usize = 64 * 1024;

/// The maximum number of requests of a trace that are replayed: each takes about 80 bytes of
/// memory.
pub const BENCH_TRACE_STEPS_MAX: usize = 5_000_000;

/// How long after the end of a recording a node may take to send its last line.
pub const BENCH_TRACE_END_WAIT: Duration = Duration::from_secs(10);

/// The maximum time of which a trace loses the requests when its recorder is killed.
pub const BENCH_TRACE_FLUSH: Duration = Duration::from_secs(1);

/// The maximum number of keys that the load tool writes and later checks by sample.
pub const BENCH_KEYS_MAX: u64 = 10_000_000;

/// The same for the measurement of storage, which has one node: they take about 20 GB of its disk.
pub const BENCH_STORAGE_KEYS_MAX: u64 = 100_000_000;

/// How often accounts are read until their sum is right: a transfer with an unknown outcome may take effect between
/// two of the reads.
pub const BENCH_AUDITS_MAX: u32 = 3;

/// The maximum number of tags that are tried to find one for the group of each site.
pub const BENCH_TAGS_MAX: u32 = 1_000;

/// How long nodes take to measure a new round-trip time, by which they choose how writes are committed.
pub const BENCH_DISTANCE_SETTLE: Duration = Duration::from_secs(3);

/// Longest file of results, in bytes.
pub const BENCH_RESULTS_BYTES_MAX: u64 = 1024 * 1024 * 1024;
