//! Limits of storage.

mod log;
mod pages;

use std::time::Duration;

pub use log::*;
pub use pages::*;

/// Most bytes of all memtables of a node before they are flushed: about 200,000 short rows, so that a frequently
/// changed row is flushed once and not each time.
pub const MEMTABLE_BYTES: usize = 32 * 1024 * 1024;

/// Most bytes of all memtables of a node before `apply` waits: the flusher is seconds behind.
pub const MEMTABLE_BYTES_MAX: usize = 4 * MEMTABLE_BYTES;

/// Bytes that a row costs in a memtable beside its content: its entry in a hash table, and its number in the order.
pub const MEMTABLE_ROW_OVERHEAD: usize = 56;

/// Bytes that a key or value costs there in addition if it has an allocation of its own.
pub const MEMTABLE_BUFFER_OVERHEAD: usize = 96;

/// Bytes that a row costs there in addition if it is added after a scan, and so gets an entry in a tree.
pub const MEMTABLE_TREE_OVERHEAD: usize = 112;

/// Bytes of a block of a memtable that holds short keys and values.
pub const MEMTABLE_BLOCK_BYTES: usize = 4 * 1024;

/// Most bytes of a key or value in such a block. Each read copies it.
pub const MEMTABLE_PACKED_BYTES_MAX: usize = 256;

/// Time with hardly any writes after which a node frees the memory of earlier ones.
pub const IDLE_AFTER: Duration = Duration::from_secs(15);

/// Most bytes of rows that are applied in such a time: the entries of timers, and a few writes each second.
pub const IDLE_APPLIED_BYTES: usize = 64 * 1024;

/// An idle node keeps changes of this part of the memtables' limit in memory, and as many bytes of log entries.
pub const IDLE_KEPT_PART: usize = 16;

/// An idle node also keeps the changes of a group below this part, 4 KiB: a checkpoint of them would free no memory.
pub const IDLE_GROUP_KEPT_PART: usize = 8 * 1024;

/// Most checkpoints that an idle node writes in one tick, which has other work.
pub const IDLE_CHECKPOINTS_MAX: usize = 16;

/// Bytes of the working index that are cached. It holds recent changes only, so a useful part fits.
pub const INDEX_CACHE_BYTES: u64 = 64 * 1024 * 1024;

/// Most rows that one step of a scan reads from the working index: bounds memory, amortises the seek.
pub const INDEX_SCAN_ROWS: usize = 512;

/// Bytes of values after which such a step may end.
pub const INDEX_SCAN_BYTES: usize = 256 * 1024;

/// Smallest target size of a block, which one lookup reads and checks.
pub const CHECKPOINT_BLOCK_BYTES: usize = 2 * 1024;

/// Keys from this length on count twice for the space that a checkpoint needs, since the block index repeats many.
pub const LONG_KEY_BYTES: usize = CHECKPOINT_BLOCK_BYTES / 4;

/// Largest target size of a block with short keys. Its index entry is then about a hundredth of its bytes.
pub const CHECKPOINT_BLOCK_BYTES_MAX: usize = 8 * 1024;

/// A block may be so many times as long as its first key, which the index repeats. This is part of the format.
pub const LONG_BLOCK_KEY_FACTOR: usize = 8;

/// Most bytes of such a block. This is part of the format.
pub const LONG_BLOCK_BYTES_MAX: usize = 64 * 1024;

const _: () = assert!(LONG_BLOCK_BYTES_MAX <= CHECKPOINT_READ_BUFFER_BYTES_MAX);

/// Blocks of a node's checkpoints above which new files get larger blocks: about 20 MiB of indexes.
pub const CHECKPOINT_BLOCKS_USUAL: u64 = 256 * 1024;

/// Bytes of the checkpoints that are checked before a node serves after an unclean stop. The rest is
/// checked in the background; every read checks its block anyway.
pub const VERIFY_AT_START_BYTES: u64 = 256 * 1024 * 1024;

/// Bits of an increment's filter for each key: about one lookup in 200 reads a block in vain.
pub const FILTER_BITS_PER_KEY: u64 = 12;

/// Fewest bits of a base's filter for each key: about one lookup in 40 reads a block in vain. It may have twice
/// as many.
pub const BASE_FILTER_BITS_PER_KEY: u64 = 8;

/// Most bytes of one filter, which is in memory while its file is written. With 90 million keys, one lookup in 14
/// reads a block in vain.
pub const FILTER_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Changes of a group below which they leave memory for the working index, and not for an increment,
/// which costs five syncs.
pub const INCREMENT_BYTES_MIN: usize = 1024 * 1024;

/// Files of a similar size that are merged into one. A row is written once more each time that a group's
/// data grows by this factor, and a scan reads up to this many files for each such step.
pub const MERGE_FILES: usize = 8;

/// Groups wait for fewer than so many further files before a merge, depending on their ids.
pub const MERGE_SPREAD: u64 = 4;

/// Size up to which all files count as similar.
pub const MERGE_SIMILAR_BYTES: u64 = 64 * 1024;

/// Most bytes of a merge on the first of the two merging threads, which a long merge must not occupy.
pub const MERGE_SHORT_BYTES: u64 = 256 * 1024 * 1024;

/// Increments of a group at which the next one waits for a short merge, and with it the writes.
pub const INCREMENTS_MAX: usize = 64;

/// Increments of a group at which the next one waits for a merge of any size.
pub const INCREMENTS_LONG_MAX: usize = 4 * INCREMENTS_MAX;

/// How often the merging threads look for work that no new file has announced.
pub const MERGE_TICK: Duration = Duration::from_secs(1);

/// Bytes after which a running merge checks that the disk still has twice as many free.
pub const MERGE_SPACE_CHECK_BYTES: u64 = 4 * 1024 * 1024;

/// How long a group's files are not merged after the disk had no space for it.
pub const MERGE_SPACE_RETRY: Duration = Duration::from_secs(10);

/// Percentage of replaced and removed rows in a group's files at which they are written anew. That costs
/// at most one byte for each byte that it frees.
pub const GARBAGE_PERCENT: u64 = 50;

/// Replaces `GARBAGE_PERCENT` while the disk is short.
pub const GARBAGE_SHORT_PERCENT: u64 = 12;

/// The part of a group's files by which the reserve allows for a wrong estimate of their garbage.
pub const GARBAGE_ERROR_PART: u64 = 16;

/// The part of a small group's files up to which its tombstones are negligible on a full disk.
pub const TOMBSTONES_NEGLIGIBLE_PART: u64 = 64;

/// Bytes of a group's files below which their garbage stays.
pub const GARBAGE_BYTES_MIN: u64 = 256 * 1024;

/// Rows from which the garbage is estimated: the error is about 6 % of the files.
pub const GARBAGE_SAMPLES: u64 = 64;

/// Shortest time between two estimates of a group's garbage.
pub const GARBAGE_CHECK_EVERY: Duration = Duration::from_secs(5);

/// Time for each group of a node between two estimates of the same group, if that is longer.
pub const GARBAGE_CHECK_PER_GROUP: Duration = Duration::from_millis(30);

/// Bytes that can be written anew in the time in which a scan skips one removed row.
pub const SKIPPED_ROW_BYTES: u64 = 64;

/// Fewest consecutive removed rows that a scan remembers as an empty range: to skip one, it seeks in all layers.
/// Tests have few keys.
pub const EMPTY_RANGE_ROWS_MIN: u64 = if cfg!(test) { 2 } else { 16 };

/// Bytes of a group's empty ranges above which the shorter ones are forgotten: those of about 300 queues.
pub const EMPTY_RANGES_BYTES_MAX: usize = 64 * 1024;

/// Bytes that an empty range costs beside its two keys.
pub const EMPTY_RANGE_OVERHEAD: usize = 160;

/// Keys of one byte below this one name the metadata of a group, which most requests read.
pub const METADATA_ROWS: usize = 0x10;

/// Most bytes of such a row that a checkpoint keeps in memory.
pub const METADATA_ROW_BYTES_MAX: usize = 4 * 1024;

/// Longest time that an async worker keeps its tasks while it waits for the lock of a group, and no thread waits
/// for the disk. Most batches are applied sooner.
pub const WORKER_LOCK_WAIT_MAX: Duration = Duration::from_millis(10);

/// Steps of a page after which an async worker hands over its tasks.
pub const WORKER_PAGE_STEPS_MAX: usize = 8;

/// Most chunks of a history that an async worker searches for a page, and may have to sort: about a millisecond.
pub const WORKER_PAGE_CHUNKS_MAX: usize = 4;

/// Most keys of a memtable that an async worker sorts before it hands over its tasks: about a millisecond.
pub const WORKER_SORT_ROWS_MAX: usize = 16 * 1024;

/// Fewest rows of a batch that are prefetched. Smaller batches, such as a single PUT, make no probe.
pub const PREFETCH_KEYS_MIN: usize = 4;

/// Most rows of a batch that are prefetched.
pub const PREFETCH_KEYS_MAX: usize = 1024;

/// Most bytes of one block that are prefetched.
pub const PREFETCH_BLOCK_BYTES_MAX: u64 = 64 * 1024;

/// Batches that are prefetched after the page cache lacked a probed row. Each batch probes two rows, so
/// prefetches mostly go on while the cache lacks more than one row in 64.
pub const PREFETCH_BATCHES: u32 = 32;

/// Bytes buffered for one write to a checkpoint file. Writes end at multiples of it, for which the page
/// cache takes few large pages.
pub const CHECKPOINT_WRITE_BYTES: usize = 256 * 1024;

/// Bytes after which a checkpoint is synced while it is written: syncs of the log wait for as long
/// as one such sync takes.
pub const CHECKPOINT_SYNC_BYTES: u64 = 8 * 1024 * 1024;

/// Blocks up to this size are read into a buffer that each reading thread keeps. A larger block
/// holds one large row, which keeps the buffer of its block.
pub const CHECKPOINT_READ_BUFFER_BYTES_MAX: usize = 64 * 1024;

/// Longest key, value, `mark` or block in a checkpoint. A longer one is rejected before memory is
/// allocated for it. This is above every limit that a namespace can set.
pub const CHECKPOINT_PART_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Bytes that a group's changes since its last checkpoint must exceed before it needs a new one.
pub const CHECKPOINT_DUE_BYTES_MIN: u64 = 1024 * 1024;

/// Percentage of the last checkpoint's bytes that these changes must exceed as well, while each
/// checkpoint copies all rows: it then writes about 2 bytes for each byte of changes.
pub const CHECKPOINT_DUE_PERCENT: u64 = 50;

/// Bytes on disk for each byte of rows in the working index, measured.
pub const INDEX_BYTES_PER_BYTE: u64 = 5;

/// Percentage of the checkpoints' bytes above which the working index is too large. Then the groups
/// with the most changes need a checkpoint at `CHECKPOINT_DUE_EARLY_PERCENT` already.
pub const INDEX_DISK_PERCENT: u64 = 60;

/// Size up to which the working index is never too large.
pub const INDEX_DISK_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// Most free bytes that must remain beside a checkpoint or a merge. The log grows meanwhile.
pub const CHECKPOINT_SPARE_BYTES: u64 = 16 * 1024 * 1024;

/// How long after its last refusal the receiver of a checkpoint makes space for it, and the sender compacts it.
pub const REFUSED_COPY_KEPT: Duration = Duration::from_secs(30);

/// Replaces `CHECKPOINT_DUE_PERCENT` while the working index is too large.
pub const CHECKPOINT_DUE_EARLY_PERCENT: u64 = 10;

/// Longest delay of one apply while memtables fill. The delay grows from zero at half of
/// `MEMTABLE_BYTES_MAX`, so that writers slow down long before they have to stop.
pub const APPLY_DELAY_MAX: Duration = Duration::from_millis(4);

/// Most bytes of the histories of all groups in a node's memory. If the disk has no space for them, the group with the
/// longest history then drops its oldest changes.
pub const HISTORY_BYTES: usize = 256 * 1024 * 1024;

/// Bytes of these histories above which the longest is written to files: about 30,000 changes of short values.
pub const HISTORY_FLUSH_BYTES: usize = 12 * 1024 * 1024;

/// Groups with a history in memory above which that threshold grows with their number, so that files do not get tiny.
/// It ends at half of [`HISTORY_BYTES`].
pub const HISTORY_FLUSH_GROUPS: usize = 24;

/// History files of a node above which it grows with their number, so that [`HISTORY_FILES_MAX`] files hold terabytes.
pub const HISTORY_FLUSH_FILES: usize = 3 * 1024;

/// Bytes by which the histories may exceed the threshold before `apply` waits for the flusher.
pub const HISTORY_BACKLOG_BYTES: usize = 64 * 1024 * 1024;

/// Bytes at the beginning of a key that name its partition: the unit whose history has a time of its own.
pub const HISTORY_PARTITION_BYTES: usize = 9;

/// Bytes of expired history that a node keeps while other partitions' history of that age is kept:
/// readers of all partitions, such as archives, can then continue.
pub const HISTORY_EXPIRED_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Bytes of a history that are not given up for space on the disk, which they would hardly make.
pub const HISTORY_KEPT_BYTES_MIN: u64 = 1024 * 1024;

/// Most history files of a node, each of which takes a few hundred bytes of memory and a line of a
/// manifest. A file usually has several mebibytes.
pub const HISTORY_FILES_MAX: u64 = 128 * 1024;

/// Bytes of a replaced value from which on a history file refers to the change that wrote it, if it has
/// that change. Following the reference reads one more block.
pub const HISTORY_REFERENCE_BYTES_MIN: usize = 96;

/// Bytes around such a block that are read with it if the page cache lacks it: the next references lead there too.
pub const HISTORY_READ_AHEAD_BYTES: u64 = 512 * 1024;

/// Most bytes of one request to read ahead. The system ignores more than its own window, by default this.
pub const READ_AHEAD_STEP_BYTES: usize = 128 * 1024;

/// Most bytes of a key or value that a history in memory copies into a block.
pub const HISTORY_COPIED_BYTES_MAX: usize = 384;

/// Bytes of such a block.
pub const HISTORY_BLOCK_BYTES: usize = 8 * 1024;

/// Ticks for which spare blocks are kept, at the pace of the last tick.
pub const HISTORY_SPARE_TICKS: usize = 16;

/// Bytes of a replaced value from which on it does not count for the memory if an earlier change has it too.
pub const HISTORY_SHARED_BYTES_MIN: usize = 1024;

const _: () = assert!(HISTORY_COPIED_BYTES_MAX < HISTORY_SHARED_BYTES_MIN);

/// Bytes of a new value from which on a history file may leave it in a segment of the log. Reading it then
/// opens one more file.
pub const LINK_VALUE_BYTES_MIN: usize = 4 * 1024;

/// Bytes at the beginning of such a value that are copied all the same: the log lacks the header of a row.
pub const LINK_ROW_HEAD_BYTES: usize = 160;

/// Bytes after these for which an entry is searched.
pub const LINK_SEARCH_BYTES: usize = 32;

/// Most places in an entry that have these bytes, and are compared with the whole value.
pub const LINK_SEARCH_TRIES: usize = 8;

/// A history file links to a segment only if its values fill this part of it.
pub const LINK_SEGMENT_PART: u64 = 128;

// A group's share of a flush must be worth a link, or busy nodes would copy all long values.
const _: () = assert!(
    LOG_SEGMENT_BYTES / LINK_SEGMENT_PART <= (HISTORY_FLUSH_BYTES / HISTORY_FLUSH_GROUPS) as u64
);

/// Bytes of linked segments that a class of histories may leave unused. The first group that writes its
/// history links to most of the log, and uses only its own part.
pub const LINK_UNUSED_BYTES: u64 = 256 * 1024 * 1024;

/// These bytes are at most this part of the free disk.
pub const LINK_UNUSED_FREE_PART: u64 = 8;

/// A class may also leave this part of its used bytes unused, for the heads of entries and short values.
pub const LINK_UNUSED_PART: u64 = 4;

/// Free bytes of the disk, beyond the reserve, below which no link is made: on a full disk the log needs
/// segments that it can reuse.
pub const LINK_FREE_BYTES_MIN: u64 = 512 * 1024 * 1024;

/// Segments of the log that histories leave available. Copies leave half as many more.
pub const HEADROOM_SEGMENTS: u64 = 2;

/// How long one measurement serves to refuse rows of other nodes: thousands of namespaces may ask again and again.
pub const REFUSED_ROWS_MEASURE_EVERY: Duration = Duration::from_secs(1);

/// Segments up to which the reserve has space for the largest group: what a log of the default size gives back.
pub const BASE_RESERVE_SEGMENTS: u64 = 12;

/// The part of a disk up to which it has that space, if this is more.
pub const BASE_RESERVE_PART: u64 = 10;

/// A disk is short while copies may take less than half the headroom and this part of the largest group.
pub const SHORT_GROUP_PART: u64 = 4;

/// The disk is measured again when rows of this part of the available space were applied. A row takes space in the
/// log, a checkpoint, the history and the reserve.
pub const MEASURE_AFTER_PART: u64 = 8;

/// A log or a history of less than this part of a segment is not given up for space.
pub const NEGLIGIBLE_SEGMENT_PART: u64 = 16;

/// What is added to the time of a history when only the wall clock tells the age of its files.
pub const HISTORY_CLOCK_MARGIN_MS: u64 = 60_000;

/// For how much longer than its history a partition serves cursors and views, which were valid when they were made.
pub const HISTORY_CURSOR_GRACE_MS: u64 = 60_000;

/// The age of its changes from which on a reader needs a hold on them.
pub const HISTORY_HOLD_AFTER_MS: u64 = 5_000;

/// For how long a hold outlasts its last renewal: as long as the history, in this range.
pub const HISTORY_HOLD_MS: std::ops::RangeInclusive<u64> = 60_000..=300_000;

/// Most holds of a group. A further one replaces the least recently renewed one of the user with the most.
pub const HISTORY_HOLDS_MAX: usize = 512;

/// The part of the disk space that would be spare without them which the files of all holds may take.
pub const HISTORY_HELD_PERCENT_MAX: u64 = 50;

/// For how long the result of a search for the oldest served change is used: a twentieth of the history, in this range.
pub const HISTORY_SEARCH_EVERY_MS: std::ops::RangeInclusive<u64> = 250..=60_000;

/// Most floors of one group for which a process remembers that their time was in the future.
pub const HISTORY_REPAIRED_FLOORS_MAX: usize = 1_024;

/// Most bytes of the block indexes of history files in memory: those of about 4 GiB of files.
pub const HISTORY_INDEX_BYTES_MAX: usize = 32 * 1024 * 1024;

/// How far in the future the time of a change may be before a search by time ignores it. A replica whose clock is
/// behind by less finds the same entry as the others.
pub const HISTORY_FUTURE_MS_MAX: u64 = 24 * 3_600_000;

/// Most versions that one call of `key_changes` returns or skips.
pub const KEY_CHANGES_VERSIONS_MAX: usize = 4096;

/// Bytes of rows after which such a call skips no more versions.
pub const KEY_CHANGES_SKIPPED_BYTES: usize = 16 * 1024 * 1024;

/// Most history files that such a call searches.
pub const KEY_CHANGES_FILES_MAX: usize = 64;

/// History files of a group above which small ones are merged. Tests have few.
pub const HISTORY_MERGE_FILES_MIN: usize = if cfg!(test) { 8 } else { 64 };

/// Most bytes of the history files of one merge, which holds their changes in memory.
pub const HISTORY_MERGE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Most checkpoints whose history files one merge reads.
pub const HISTORY_MERGE_CHECKPOINTS_MAX: usize = 256;

/// A merged history file spans at most this part of its retention, by which its oldest changes stay longer.
pub const HISTORY_MERGE_RETENTION_PART: u64 = 32;

/// Shortest retention for which the history index has the keys of a file.
pub const HISTORY_INDEXED_MS_MIN: u64 = 3_600_000;

/// The cache of sled for the history index.
pub const HISTORY_INDEX_CACHE_BYTES: u64 = 16 * 1024 * 1024;

/// Rows that one step of the history index inserts or verifies: some milliseconds. Tests have few keys.
pub const HISTORY_INDEX_STEP_ROWS: usize = if cfg!(test) { 4 } else { 2048 };

/// Steps of the history index for each call of `compact` in a state without threads.
pub const HISTORY_INDEX_INLINE_STEPS: usize = 16;

/// After a step, the thread of the history index waits so many times as long: it uses a quarter of a core.
pub const HISTORY_INDEX_WAIT_FACTOR: u32 = 3;

/// Most files that are indexed before all files are listed again.
pub const HISTORY_INDEX_QUEUE_FILES: usize = 64;

/// Rows that a lookup first reads from the history index. Each further scan reads twice as many.
pub const HISTORY_INDEX_LOOKUP_ROWS: usize = 16;

/// Consecutive files that must lack a key before a lookup reads the history index on disk. A key that most files
/// have is found sooner without its many rows. Tests have few files.
pub const HISTORY_INDEX_MISSES_MIN: usize = if cfg!(test) { 2 } else { 8 };

/// Files that must then be left to search. Reading the index costs about as much as searching half as many.
pub const HISTORY_INDEX_FILES_MIN: usize = if cfg!(test) { 4 } else { 16 };

/// Rows of removed files above which the history index is rebuilt, if they are also most of its rows.
pub const HISTORY_INDEX_GARBAGE_ROWS_MIN: u64 = if cfg!(test) { 16 } else { 256 * 1024 };

/// How long the history index is not written after a failure, or after it was removed for space.
pub const HISTORY_INDEX_RETRY: Duration = Duration::from_secs(60);

/// Longest wait for a step of the history index before history is given up in its place.
pub const HISTORY_INDEX_REMOVAL_WAIT: Duration = Duration::from_secs(2);

/// Bytes of history files after which one call of `changes` returns: a few milliseconds.
pub const CHANGES_READ_BYTES: usize = 1024 * 1024;

/// Size from which on the files of an empty working index are made anew, since they never shrink.
pub const INDEX_EMPTY_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// Bytes that a recorded change costs in memory beside its content: its record, its index entry,
/// allocations.
pub const HISTORY_CHANGE_OVERHEAD: usize = 192;

/// Most recorded changes of one group without history files: a read of an earlier index searches all
/// chunks of them.
pub const HISTORY_GROUP_CHANGES_MAX: usize = 1024 * 1024;

/// Changes after which a chunk of a history is sealed.
pub const HISTORY_CHUNK_CHANGES: usize = 1024;

/// Bytes after which a chunk of a history is sealed. A chunk is dropped as a whole, and an unsealed
/// chunk is searched change by change.
pub const HISTORY_CHUNK_BYTES: usize = 512 * 1024;

/// Average bytes of a chunk's changes from which on its memory is freed only as new changes need it.
pub const HISTORY_PACED_CHANGE_BYTES_MIN: usize = 4 * 1024;

/// Most sealed chunks that one call of `changes` reads: about a millisecond.
pub const CHANGES_CHUNKS_MAX: usize = 64;

/// Keys that one step of a page reads under the group's lock, which applies wait for: a few hundred
/// microseconds.
pub const PAGE_STEP_ROWS: usize = 512;

/// Bytes of rows that one step of a page reads under that lock, plus at most one row.
pub const PAGE_STEP_BYTES: usize = 512 * 1024;

/// Changed keys that one step of a page at an earlier index keeps: bounds its memory.
pub const PAGE_CHANGES_MAX: usize = 4096;

/// Bytes of the earlier values that such a step keeps, plus at most one value.
pub const PAGE_CHANGES_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Steps after which a page is returned although it is not full.
pub const PAGE_STEPS_MAX: usize = 64;

/// Values that a running digest keeps, one for each batch of entries: those of some seconds in a busy group.
pub const DIGEST_VALUES_MAX: usize = 8_192;

/// The most disk space of the side store, which has the events and graphs of the web UI.
pub const SIDE_STORE_BYTES_MAX: u64 = 12 << 20;

/// The cache of sled for the side store.
pub const SIDE_STORE_CACHE_BYTES: u64 = 1 << 20;

/// How long a start waits for the rows of the side store, before it goes on without them.
pub const SIDE_STORE_LOAD_MAX: Duration = Duration::from_secs(10);

/// How long a caller waits for a write to the side store. The write itself goes on.
pub const SIDE_STORE_SAVE_MAX: Duration = Duration::from_secs(2);
