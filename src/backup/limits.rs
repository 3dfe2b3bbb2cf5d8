//! Limits of the package `backup`.

use std::time::Duration;

/// Bytes of rows from which on a chunk may end.
pub const CHUNK_BYTES_MIN: usize = 64 * 1024;

/// Bytes of rows at which a chunk ends in any case; a larger row has a chunk of its own.
pub const CHUNK_BYTES_MAX: usize = 4 * 1024 * 1024;

/// One key of this many ends a chunk, so that the same rows make the same chunks in the next backup.
pub const CHUNK_CUT_ONE_IN: u64 = 2048;

/// Longest content of a chunk that is read, in bytes: enough for the longest row.
pub const CHUNK_READ_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Longest object that is read, in bytes: a manifest can have millions of chunks.
pub const OBJECT_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Chunks that a backup stores at the same time.
pub const STORE_PARALLEL_MAX: usize = 8;

/// Bytes of chunks that a backup stores at the same time before it knows the speed of the location.
pub const STORE_BYTES_FIRST: usize = 4 * CHUNK_BYTES_MAX;

/// Time in which the location should take all chunks that are stored at the same time. A node ends a stream of rows
/// that is not read for 30 seconds.
pub const STORE_TIME_WANTED: Duration = Duration::from_secs(10);

/// Longest time that a failed backup waits for its uploads, which would otherwise end after its clean-up.
pub const STORE_END_WAIT_MAX: Duration = Duration::from_secs(30);

/// Chunks that a check reads at the same time.
pub const READ_PARALLEL_MAX: usize = 8;

/// Requests with which a restore writes into the cluster at the same time.
pub const RESTORE_PARALLEL_MAX: usize = 4;

/// Bytes of disk that a restore needs for each byte of a row: the row is in a checkpoint, and in the log or
/// the output of a compaction.
pub const RESTORE_DISK_FACTOR: u64 = 2;

/// Bytes of the further rows of a key with a TTL, besides a second copy of the key.
pub const RESTORE_TTL_BYTES: usize = 80;

/// With these rows, the shortest key takes so many times its bytes in the backup.
pub const RESTORE_TTL_FACTOR_MAX: u64 = 5;

/// Operations that a restore sends in one try.
pub const RESTORE_BATCH_OPS_MAX: usize = 1_024;

/// Bytes of a block that a restore sends, unless one key alone has more.
pub const RESTORE_BLOCK_BYTES: usize = 1024 * 1024;

/// Failures lower that limit down to this one.
pub const RESTORE_BLOCK_BYTES_MIN: usize = 8 * 1024;

/// After a block that takes less time, the next ones may be twice as large.
pub const RESTORE_BLOCK_QUICK: Duration = Duration::from_secs(2);

/// After overload they grow only by this part, or every second block would be refused.
pub const RESTORE_BLOCK_GROWTH_DIVISOR: usize = 8;

/// Bytes of the chunks that share their blocks, unless one alone has more.
pub const RESTORE_JOINED_BYTES_MAX: u64 = 2 * 1024 * 1024;

/// The number of such chunks.
pub const RESTORE_JOINED_CHUNKS_MAX: usize = 16;

/// Time after which a restore records its progress in the cluster.
pub const RESTORE_RECORD_EVERY: Duration = Duration::from_secs(2);

/// Chunks after which it does so earlier.
pub const RESTORE_RECORD_STEPS: u64 = 64;

/// Leases of a backup that a restore keeps in memory; the others are in a temporary file.
pub const RESTORE_LEASES_IN_MEMORY_MAX: usize = 262_144;

/// How often a backup of one moment reads the changes of the groups that it has read, so that few must be held.
pub const FOLLOW_EVERY: Duration = Duration::from_secs(30);

/// How often it renews its holds on the other changes. A hold lasts for at least a minute.
pub const HOLDS_RENEW_EVERY: Duration = Duration::from_secs(10);

/// Most holds in one request, whose body has at most 64 KiB.
pub const HOLDS_PER_REQUEST: usize = 1_024;

/// The time for which nodes keep any change without a hold.
pub const UNHELD_CHANGES_KEPT_MIN: Duration = Duration::from_secs(60);

/// Leases of etcd's API that one request gives their time left.
pub const RESTORE_RESUMED_LEASES_MAX: usize = 1_024;

/// Most times that all groups are brought to one moment, if the cluster loses changes before they are read.
pub const MOMENT_TRIES: u32 = 3;

/// Most tries to write a chunk into the cluster.
pub const WRITE_TRIES: u32 = 10;

/// How often a restore checks that an import is still there, while too few nodes have received it.
pub const IMPORT_CHECK_EVERY: Duration = Duration::from_secs(5);

/// Tries to import an eventual namespace, however long they take. More follow for [`NODE_WAIT_MAX`].
pub const IMPORT_TRIES: u32 = 5;

/// How long a restore waits for the last nodes to receive an eventual namespace, before it leaves it a mesh.
pub const TOPOLOGY_WAIT_MAX: Duration = Duration::from_secs(60);

/// Pause between two checks of that.
pub const TOPOLOGY_PAUSE: Duration = Duration::from_millis(200);

/// How long a backup repeats a read that no node answers: enough for the restart of a node.
pub const NODE_WAIT_MAX: Duration = Duration::from_secs(60);

/// How long a backup waits for homes that have no majority, before it goes on without them.
pub const HOME_WAIT_MAX: Duration = Duration::from_secs(10);

/// How long the last copy of a deleted home stays: the home of a lost region is deleted before it is restored.
pub const DELETED_HOME_KEPT_FOR: Duration = Duration::from_secs(30 * 86_400);

/// Pause between two tries of a read, a write or an import.
pub const NODE_RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Most times in a row that the rows of a group or an export may break off no farther than before.
pub const STREAM_BREAKS_MAX: u32 = 8;

/// How often a backup reads on while the store takes no chunk: a node ends a response after 30 s without.
pub const READ_AHEAD_EVERY: Duration = Duration::from_secs(10);

/// Bytes that it reads each time: enough to free space in the buffers of a TCP connection.
pub const READ_AHEAD_BYTES: usize = 2 * 1024 * 1024;

/// Most bytes that it holds in this way.
pub const READ_AHEAD_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The level of compression (zstd): higher ones take much longer for little.
pub const COMPRESSION_LEVEL: i32 = 3;

/// Longest time to connect to an object store.
pub const CONNECT_MAX: Duration = Duration::from_secs(10);

/// Connections to an object store that stay open without requests.
pub const CONNECTIONS_IDLE_MAX: usize = 16;

/// Longest time in which a request to an object store makes no progress.
pub const REQUEST_WAIT_MAX: Duration = Duration::from_secs(30);

/// Bytes a second below which a transfer counts as failed, once [`REQUEST_WAIT_MAX`] is over.
pub const REQUEST_BYTES_PER_SECOND_MIN: u64 = 1024 * 1024;

/// Bytes of a request that are given to its connection at a time.
pub const SEND_BYTES: usize = 64 * 1024;

/// Bytes of a request that may wait in the buffers of systems and proxies, where their progress cannot be seen.
pub const BUFFERED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Bytes a second with which these buffers are taken to drain at least.
pub const BUFFERED_BYTES_PER_SECOND_MIN: u32 = 16 * 1024;

/// Longest time of a request to an object store that may rely on the lock, with its redirects.
pub const REQUEST_MAX: Duration = Duration::from_secs(240);

/// Longest time of a transfer, which does no harm after the end of the lock: a chunk, or the read of a manifest.
pub const TRANSFER_MAX: Duration = Duration::from_secs(3_600);

/// Most tries of a transfer that breaks late. Such tries use up [`RETRY_FOR`].
pub const TRANSFER_TRIES: u32 = 3;

/// Time from its beginning after which a transfer breaks late.
pub const TRANSFER_LATE: Duration = Duration::from_secs(10);

/// Time after which a transfer is not sent again: its signature is valid for 15 minutes.
pub const TRANSFER_RETRY_FOR: Duration = Duration::from_secs(600);

/// Longest answer of an object store, in bytes, except to a successful `GET`.
pub const ANSWER_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Most redirects of a request to an object store.
pub const REDIRECTS_MAX: usize = 5;

/// Most retries of a request to an object store: so many that [`RETRY_FOR`] ends them.
pub const RETRIES_MAX: usize = 1_000;

const _: () = assert!(RETRIES_MAX as u128 * RETRY_PAUSE.as_millis() > RETRY_FOR.as_millis());

/// Time after which such a request is not sent again.
pub const RETRY_FOR: Duration = Duration::from_secs(60);

/// Pause before the first retry; each further one is up to three times as long.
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
    LOCK_HELD_MAX.as_secs()
        + RETRY_FOR.as_secs()
        + RETRY_PAUSE_MAX.as_secs()
        + REQUEST_MAX.as_secs()
        < LOCK_EXPIRES.as_secs()
);

/// Longest time that a process waits for the release of its lock. It goes on trying while it runs.
pub const LOCK_RELEASE_WAIT_MAX: Duration = Duration::from_secs(15);

/// Pause between these tries.
pub const LOCK_RELEASE_PAUSE: Duration = Duration::from_secs(5);

/// Most objects of ended locks that a process removes when it takes a lock.
pub const LOCK_REMOVALS_MAX: usize = 16;

/// Bytes from which on no further object joins a deletion without the lock. They are in memory meanwhile.
pub const UNLOCKED_DELETE_BYTES: usize = 4 * CHUNK_BYTES_MAX;

/// Most objects of such a deletion: what one request to Azure takes.
pub const UNLOCKED_DELETE_OBJECTS_MAX: usize = 256;

/// Time after which a node reports a call on the location of its backups that has not returned.
pub const SCHEDULE_CALL_MAX: Duration = Duration::from_secs(60);

/// How often a node checks for such a call.
pub const SCHEDULE_CALL_CHECK_EVERY: Duration = Duration::from_secs(5);

/// How often a node looks for the newest backup, if backups are not made more often.
pub const SCHEDULE_CHECK_EVERY: Duration = Duration::from_secs(60);

/// By how much the record of a backup may be later than the date in its id: another clock may have dated that.
pub const SCHEDULE_RECORD_DELAY_MAX: Duration = Duration::from_secs(300);

/// Pause after a scheduled backup that failed, if backups are not made more often.
pub const SCHEDULE_RETRY: Duration = Duration::from_secs(300);

/// How often a node that makes a scheduled backup checks that it still should.
pub const SCHEDULE_CHOSEN_CHECK_EVERY: Duration = Duration::from_secs(1);

/// How far the clocks of nodes may be apart, in seconds, before a backup counts as one of the future.
pub const CLOCK_ERROR_S: i64 = 300;

/// Longest time by which a namespace may be older than the time of a restore without a warning, in milliseconds.
pub const AT_GAP_QUIET_MAX_MS: u64 = 5 * 60 * 1_000;

/// Longest pause of an archive after another process had the lock of the location.
pub const ARCHIVE_LOCKED_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Shortest pause of an archive after a restore point that lacks a home, during which it leaves the lock to others.
pub const ARCHIVE_MISSING_HOME_PAUSE: Duration = Duration::from_secs(3);

/// How long a restored key lives, in milliseconds, if the backup does not know its lease.
pub const UNKNOWN_TTL_MS: u64 = 60 * 60 * 1_000;

/// The shortest interval that an archive announces to its cluster, which warns after twice that time. An archive
/// stores no restore point while it makes its daily backup.
pub const ARCHIVE_EXPECTED_EVERY_MIN: Duration = Duration::from_secs(30 * 60);

/// Time after which an archive checks again that its backup has all chunks.
pub const ARCHIVE_CHECK_EVERY: Duration = Duration::from_secs(10 * 60);

/// Steps after which it does so earlier.
pub const ARCHIVE_CHECK_STEPS: u32 = 60;

/// Time after which a command says that it waits for a call on a directory.
pub const DIRECTORY_WAIT_QUIET_MAX: Duration = Duration::from_secs(5);

/// Most times that a backup begins again because groups were split or merged. A change of their number may take
/// several operations.
pub const RESHARDED_RESTARTS_MAX: u32 = 32;

/// The time to live of the leases of etcd's API until all keys of a restore are written. A node lowers it to
/// the longest that etcd grants, 285 years.
pub const RESTORE_LEASE_TTL_MS: u64 = u64::MAX;

/// The least and the most keys that a copy reads from an etcd at once.
pub const ETCD_PAGE_KEYS: std::ops::RangeInclusive<i64> = 16..=4_096;

/// The size of such a page at which the next one has fewer keys.
pub const ETCD_PAGE_BYTES: usize = 8 * 1024 * 1024;

/// Most calls that a copy makes to an etcd at once.
pub const ETCD_CALLS_PARALLEL_MAX: usize = 32;

/// The characters of a key that the errors of a copy show.
pub const ETCD_KEY_SHOWN_CHARS: usize = 200;

/// Most bytes of keys and values in a transaction that a copy sends to an etcd, whose default limit is 1.5 MiB.
pub const ETCD_TXN_BYTES: usize = 1024 * 1024;

/// The bytes from which such a copy warns: half of etcd's default quota, since its pages are not full.
pub const ETCD_QUOTA_WARN_BYTES: u64 = 1 << 30;

/// How long it waits between two renewals of a lease, for each second of the TTL.
pub const ETCD_RENEW_EVERY: Duration = Duration::from_millis(250);

/// How long a copy waits for one response of an etcd.
pub const ETCD_CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How often a scheduled backup to the disk of its node checks that the node can spare the space.
pub const SCHEDULE_DISK_CHECK_EVERY: Duration = Duration::from_millis(50);

/// By how many milliseconds the node that records a backup may be behind the one that has dated it.
pub const NODE_CLOCKS_DIFFER_MS: u64 = 5_000;

/// For how long a schedule keeps the backups from before most nodes got new addresses, or those without a lineage
/// from before all nodes restarted. It cannot tell either from a copy, whose original needs them.
pub const BEFORE_MOVE_KEPT_FOR: Duration = Duration::from_secs(30 * 24 * 3_600);
