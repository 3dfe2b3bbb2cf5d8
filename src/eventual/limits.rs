//! Limits of the eventual module.

use std::time::Duration;

/// Commands that wait for one shard: several batches of small ones. Further writes are refused.
pub const EVENTUAL_QUEUE_MAX: usize = 4_096;

/// Commands in one batch; they share one sync.
pub const EVENTUAL_BATCH_MAX: usize = 1_000;

/// Bytes of the commands or records in one batch: its memory, beside the rows that it changes.
pub const EVENTUAL_BATCH_BYTES: usize = 1024 * 1024;

/// Age up to which log entries are kept, in milliseconds. A node that was away for longer gains
/// little from single operations.
pub const EVENTUAL_LOG_AGE_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// The precision of the ages of log entries: an entry counts as younger by up to this time.
pub const EVENTUAL_LOG_AGE_STEP: Duration = Duration::from_secs(60 * 60);

/// How often the logs that are not too long are read for entries that are too old.
pub const EVENTUAL_LOG_AGE_CHECK_EVERY: Duration = Duration::from_secs(10 * 60);

/// How long a shard must be open before timestamps tell the age of its older log entries. A machine
/// may start with a wrong clock, which its time server corrects meanwhile.
pub const EVENTUAL_LOG_DATES_AFTER: Duration = Duration::from_secs(15 * 60);

/// How many times its usual length a log may have while a state sync runs whose reader will need the
/// operations since its beginning. Beyond that the sync is repeated.
pub const EVENTUAL_LOG_HELD_FACTOR: u64 = 4;

/// Bytes of log that one step of log trimming reads.
pub const EVENTUAL_TRIM_STEP_BYTES: usize = 1024 * 1024;

/// Entries between two log positions whose vector is remembered. A returning reader is sent at most
/// so many entries that it already has.
pub const EVENTUAL_CUT_ENTRIES: u64 = 4_096;

/// Log positions that are remembered, the newest first. A reader older than all of them starts at
/// the beginning of the log.
pub const EVENTUAL_CUTS_MAX: usize = 512;

/// State syncs across which a watch can resume from a cursor of another node or run.
pub const SYNC_STARTS_MAX: usize = 16;

/// The removals that the watches of a node remember, at about 100 bytes each, to report each only once.
pub const RECENT_REMOVALS_MAX: usize = 16_384;

/// Minimum time between two stability acks of a node in one namespace. A loss becomes final no
/// faster than that.
pub const STABILITY_ACK_EVERY: Duration = Duration::from_secs(1);

/// How long a shard delays its stability acks after a clean stop, so that the other nodes can confirm its actor.
pub const ACTOR_RESUME_WAIT_MAX: Duration = Duration::from_secs(5);

/// How often each shard checks whether a stability ack or the recording of final losses is due.
pub const SHARD_TICK: Duration = Duration::from_millis(250);

/// How often each shard's log and checkpoint are checked.
pub const SHARD_UPKEEP_TICK: Duration = Duration::from_secs(5);

/// Shards that are being opened or deleted at the same time. Each takes a thread, and a few MiB while it reads its log.
pub const SHARDS_CHANGING_MAX: usize = 32;

/// Lost writes that one log entry records as final.
pub const STABILITY_MAX: usize = 256;

/// Removals of a shard that are tracked until every member has acknowledged them: about 10 MiB of rows.
/// So many gather only while a member is away. Further ones are made, but not reported if they lose.
pub const OPEN_REMOVALS_MAX: u64 = 100_000;

/// Under a quota, their markers may take this part of the limit of the overhead. Namespaces under a ceiling share that limit.
pub const MARKER_SHARE_DIVISOR: u64 = 8;

/// Cells whose markers one operation removes.
pub const HELD_REMOVALS_CELLS_MAX: usize = 128;

/// Rows that one check for final losses reads.
pub const STABILITY_LOOK_ROWS: usize = 1_024;

/// How far other nodes may advance this node's hybrid logical clock, and how far this node's clock
/// may be ahead of most others before the node dates its operations by theirs.
pub const MAX_DRIFT_MS: u64 = 500;

/// How long a node leaves the removal of an expired value to its origin, and to each node with a lower id.
pub const EXPIRY_GRACE_MS: u64 = 5_000;

/// How long a step of the clock must last, in running time, before the only node of a cluster trusts it.
pub const EXPIRY_CLOCK_STEP_WAIT: Duration = Duration::from_secs(24 * 3_600);

/// How often a shard that has had values with a TTL stores its time.
pub const STEADY_TIME_STORE_EVERY: Duration = Duration::from_secs(60);

/// The longest downtime of the only node of a cluster that a mode switch does not take for a step of its clock.
pub const SWITCH_DOWNTIME_MAX_MS: u64 = 7 * 24 * 3_600_000;

/// The largest recent step of that node's clock with which a mode switch converts TTLs, to the later expiry.
pub const SWITCH_CLOCK_STEP_MAX_MS: u64 = 60_000;

/// Deadlines that one step of the expiry checks while no command waits.
pub const EXPIRY_STEP_KEYS: usize = 256;

/// Further deadlines and bytes that the step checks for each waiting command and byte, so that it keeps up.
pub const EXPIRY_LOAD_FACTOR: usize = 4;

/// Clock comparisons that are remembered for each peer. The largest lead among them contains the
/// least network delay.
pub const CLOCK_SAMPLES_MAX: usize = 16;

/// How long a clock comparison counts. It expires because the peer's clock may have been
/// corrected since.
pub const CLOCK_SAMPLE_KEPT: Duration = Duration::from_secs(30);

/// How long an idempotency key is remembered, in milliseconds.
pub const EVENTUAL_IDEMPOTENCY_KEEP_MS: u64 = 60 * 60 * 1000;

/// How long an idempotency key is remembered however many follow it, in milliseconds of real time.
pub const EVENTUAL_IDEMPOTENCY_KEEP_MIN_MS: u64 = 15 * 60 * 1000;

/// Idempotency keys above which a shard remembers them only for the shorter time: about 100 MiB of rows.
pub const EVENTUAL_IDEMPOTENCY_MAX: u64 = 500_000;

/// Expired idempotency keys that are deleted for each new one, so that no write pays for an hour of
/// them.
pub const EVENTUAL_IDEMPOTENCY_TRIM: usize = 4;

/// Expired idempotency keys with a date in the future that are deleted with each stability ack.
pub const EVENTUAL_IDEMPOTENCY_FUTURE_TRIM: usize = 1_024;

/// The precision of the ages of idempotency keys: a key counts as younger by up to this time.
pub const EVENTUAL_IDEMPOTENCY_AGE_STEP: Duration = Duration::from_secs(30);

/// Idempotency keys up to which a shard keeps those of additions that a member has not acknowledged: about 1 GiB of rows.
pub const UNCONFIRMED_ADDITIONS_MAX: u64 = 5_000_000;

/// Requests with duplicates that one step checks for a take-back.
pub const TAKE_BACK_STEP_REQUESTS: usize = 256;

/// Most requests with duplicates of one key that are searched for a version that a client has removed.
pub const REMOVAL_SEARCH_REQUESTS_MAX: usize = 4_096;

/// Duplicates that a shard lists. Beyond that each new one displaces the oldest.
pub const DUPLICATES_MAX: u64 = 10_000;

/// Writes that one duplicate names.
pub const DUPLICATE_WRITES_MAX: usize = 64;

/// Bytes of lost values that a shard keeps. Beyond that the oldest losses keep their names only.
pub const LOST_VALUE_BYTES: u64 = 64 * 1024 * 1024;

/// Bytes of removed-unseen values that one cell keeps; each may still turn out not to be lost.
/// While a member is away nothing becomes final, and each conflict on a hot key adds one. A cell is
/// one row, and one page of a state sync contains it whole. Beyond this limit the oldest keep their
/// names only.
pub const REMOVED_UNSEEN_VALUE_BYTES: usize = 1024 * 1024;

/// Words of the bit set that names the buckets of a digest.
pub const BUCKET_WORDS: usize = 64;

/// Bytes of one page of a state sync, and of one step in which the receiver merges it.
pub const SNAPSHOT_PAGE_BYTES: usize = 1024 * 1024;

/// Rows that one step of a scan over a shard reads.
pub const SHARD_SCAN_ROWS: usize = 512;

/// Bytes of rows that a client's request, an audit or the opening of a shard reads at a time.
pub const SHARD_SCAN_BYTES: usize = 1024 * 1024;

/// Bytes after which a page of losses ends.
pub const CONFLICT_PAGE_BYTES: usize = 4 * 1024 * 1024;

/// Rows that are read for one page of keys or conflicts. At this limit the page is returned
/// although it is not full.
pub const SHARD_PAGE_ROWS_MAX: usize = 65_536;

/// Rows that are read for one page of a state sync. The shard applies nothing meanwhile.
pub const SNAPSHOT_PAGE_ROWS: usize = 4_096;

/// Bytes of writes that wait for one shard.
pub const EVENTUAL_QUEUE_BYTES: usize = 32 * 1024 * 1024;

/// Bytes of log that all shards together keep for readers that were away.
pub const EVENTUAL_LOGS_BYTES: u64 = 512 * 1024 * 1024;

/// Minimum share of [`EVENTUAL_LOGS_BYTES`] for each shard.
pub const EVENTUAL_LOG_BYTES_MIN: u64 = 1024 * 1024;

/// Passes of one audit while writes continue. A write during a pass makes its result void.
pub const AUDIT_TRIES: usize = 3;

/// Bytes of one frame of an export file. A page of rows may exceed its limit by one cell, and a
/// cell is never split: it may hold a hundred siblings of maximum length.
pub const EXPORT_FRAME_BYTES_MAX: usize = 128 * 1024 * 1024;

/// How long an import may make no progress. Its sender may have to skip a long part of a log that
/// the receiver already has.
pub const EXPORT_STALL_MAX: Duration = Duration::from_secs(30);

/// Minimum average rate of imported rows in bytes per second, beyond the permitted delay. No other
/// import runs meanwhile.
pub const EXPORT_RATE_MIN: u64 = 4 * 1024;

/// How long an import of rows waits for another state sync; the two must not run at the same time.
pub const EXPORT_TURN_MAX: Duration = Duration::from_secs(10);

/// Elements or fields of a key that a read returns at most. Each is a row, and the answer is built
/// in memory.
pub const KEY_CELLS_MAX: usize = 100_000;

/// Bytes of the text of a set or a map that the result of a write contains at most. The caller reads
/// a longer one afterwards.
pub const WRITE_VIEW_BYTES_MAX: usize = tetrarch_placement::limits::VALUE_BYTES_MAX;

/// Rows of one key that a page of keys decodes together. A key with more is read a row at a time.
pub const PAGE_KEY_ROWS_MAX: usize = 256;

/// How often the digests in memory are compared with the rows. Each comparison reads all rows.
pub const AUDIT_EVERY: Duration = Duration::from_secs(6 * 60 * 60);

/// Rows that are read at a time to find out whether a key holds a value. Mostly the first one
/// decides.
pub const SHARD_LOOK_ROWS: usize = 16;

/// Writes with equal dots, times and keys after which an import stops looking for one that differs.
pub const IMPORT_EQUAL_WRITES_ENOUGH: usize = 1_000;

/// Sources of imports that a namespace remembers. A partial export that release 0.3.0 has made of another one
/// needs `same=1`.
pub const IMPORT_SOURCES_MAX: usize = 256;

/// Actors of a vector above which sessions omit the earlier ones that all nodes have. Looking for them costs CPU.
pub const SESSION_ACTORS_UNTRIMMED_MAX: usize = 32;

/// How long a removal waits for the end of a state sync that has brought a newer version of its key.
pub const SYNC_WRITE_WAIT_MAX: Duration = Duration::from_secs(2);

/// Cells that one part of the deletion of a large set or map removes. Other writes wait meanwhile.
pub const DELETION_PART_CELLS: usize = 4_096;

/// Memory for the summaries of a shard's large maps: about 10,000 with short keys.
pub const MAP_SUMMARIES_BYTES_MAX: usize = 1024 * 1024;

/// Ranges of removed cells that a shard remembers for its scans. Each takes two row keys.
pub const REMOVED_RANGES_MAX: usize = 64;

/// The factor by which the steps of a scan grow, up to [`SHARD_SCAN_ROWS`].
pub const SHARD_SCAN_GROWTH: usize = 8;

/// Most memory for the lists of a decoded section of an export, and for its small maps. A page of rows needs up to 17 MiB.
pub const SECTION_CONTAINER_BYTES_MAX: usize = 24 * 1024 * 1024;

/// The same with its large maps: one cell may have the versions of all writes that were lost in a long partition.
pub const SECTION_DECODED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// The memory for that which an import reserves at first. It doubles until a section fits.
pub const SECTION_DECODED_BYTES_FIRST: usize = 1024 * 1024;
