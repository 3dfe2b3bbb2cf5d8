//! Limits of the package `backup`.

use std::time::Duration;

/// Bytes of rows from which on a chunk may end.
pub const CHUNK_BYTES_MIN: usize = 64 * 1024;

/// Bytes of rows at which a chunk ends in any case; a larger row has a chunk of its own.
pub const CHUNK_BYTES_MAX: usize = 4 * 1024 * 1024;

/// One key of this many ends a chunk, so that the same rows make the same chunks in the next backup.
pub const CHUNK_CUT_ONE_IN: u64 = 2048;

/// Longest content of a chunk that is read, in bytes: room for the longest row.
pub const CHUNK_READ_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Longest object that is read, in bytes: a manifest can have millions of chunks.
pub const OBJECT_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Chunks that a backup stores at the same time.
pub const STORE_PARALLEL_MAX: usize = 8;

/// Chunks that a check reads at the same time.
pub const READ_PARALLEL_MAX: usize = 8;

/// Chunks that a restore writes into the cluster at the same time.
pub const RESTORE_PARALLEL_MAX: usize = 4;

/// How often a backup of one moment reads the changes of the groups that it has read. Nodes keep changes for 5
/// minutes, unless a namespace says otherwise.
pub const FOLLOW_EVERY: Duration = Duration::from_secs(30);

/// Most times that all groups are brought to one moment, if the cluster loses changes before they are read.
pub const MOMENT_TRIES: u32 = 3;

/// Most tries to write a chunk into the cluster.
pub const WRITE_TRIES: u32 = 10;

/// Pause between these tries.
pub const WRITE_PAUSE: Duration = Duration::from_secs(1);

/// Most tries to import an eventual namespace.
pub const IMPORT_TRIES: u32 = 5;

/// Pause between these tries.
pub const IMPORT_PAUSE: Duration = Duration::from_secs(1);

/// Longest time until one node has all writes of an eventual namespace that other nodes had.
pub const EVENTUAL_WAIT_MAX: Duration = Duration::from_secs(30);

/// How often the node is asked meanwhile.
pub const EVENTUAL_WAIT_TICK: Duration = Duration::from_millis(200);

/// The level of compression (zstd): higher ones take much longer for little.
pub const COMPRESSION_LEVEL: i32 = 3;

/// Longest time to connect to an object store.
pub const CONNECT_MAX: Duration = Duration::from_secs(10);

/// Connections to an object store that stay open without requests.
pub const CONNECTIONS_IDLE_MAX: usize = 16;

/// Longest time for the answer to a request to an object store, besides the transfer of its bytes.
pub const REQUEST_WAIT_MAX: Duration = Duration::from_secs(30);

/// Bytes a second below which a transfer counts as failed, once [`REQUEST_WAIT_MAX`] is over.
pub const REQUEST_BYTES_PER_SECOND_MIN: u64 = 1024 * 1024;

/// Longest time of a request to an object store, with all bytes in both directions.
pub const REQUEST_MAX: Duration = Duration::from_secs(240);

/// Most retries of a request to an object store.
pub const RETRIES_MAX: usize = 8;

/// Time after which such a request is not sent again.
pub const RETRY_FOR: Duration = Duration::from_secs(60);

/// Pause before the first retry; each further one is up to twice as long.
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Longest pause before a retry.
pub const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);

/// How often the lock of a bucket is renewed.
pub const LOCK_RENEW: Duration = Duration::from_secs(60);

/// Age of the last renewal from which on its holder must not rely on the lock.
pub const LOCK_HELD_MAX: Duration = Duration::from_secs(180);

/// Age of the last renewal from which on others ignore the lock. A request that began while the lock was
/// held has ended then: see [`RETRY_FOR`] and [`REQUEST_MAX`].
pub const LOCK_EXPIRES: Duration = Duration::from_secs(600);

const _: () = assert!(
    LOCK_HELD_MAX.as_secs() + RETRY_FOR.as_secs() + REQUEST_MAX.as_secs() < LOCK_EXPIRES.as_secs()
);

/// How often a node looks for the newest backup, if backups are not made more often.
pub const SCHEDULE_CHECK_EVERY: Duration = Duration::from_secs(60);

/// Pause after a scheduled backup that failed, if backups are not made more often.
pub const SCHEDULE_RETRY: Duration = Duration::from_secs(300);

/// How often a node that makes a scheduled backup checks that it still should.
pub const SCHEDULE_CHOSEN_CHECK_EVERY: Duration = Duration::from_secs(1);

/// How far the clocks of nodes may be apart, in seconds, before a backup counts as one of the future.
pub const CLOCK_ERROR_S: i64 = 300;

/// How long a restored key lives, in milliseconds, if its lease had ended before it could be read.
pub const UNKNOWN_TTL_MS: u64 = 60 * 60 * 1_000;
