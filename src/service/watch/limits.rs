//! Limits of the confirmation, of the pace and of the memory of watches.

use std::time::Duration;

/// The age of the last confirmation of a group after which its watches end, and new ones are
/// refused. It is longer than an election and the first report of the new leader.
pub const WATCH_UNCONFIRMED_MAX: Duration = Duration::from_secs(8);

/// The same in heartbeat intervals, where that is longer.
pub(super) const WATCH_UNCONFIRMED_BEATS: u32 = 25;

/// The time for which a followed replica may lack reported entries before other replicas are asked.
pub(super) const WATCH_LAG_MAX: Duration = Duration::from_secs(1);

/// The time for which a slow client may hold memory that another watch waits for.
pub(super) const WATCH_HOLD_MAX: Duration = Duration::from_secs(2);

/// How often a watch renews its hold on the history. An initial state that takes less time needs none.
pub(super) const WATCH_HOLD_RENEW_EVERY: Duration = Duration::from_secs(10);

/// The time after which a watch ends that hold if it has found all its changes in the local history.
pub(super) const WATCH_HOLD_UNUSED_MAX: Duration = Duration::from_secs(60);

/// The number of parts of the memory budget in which the shares of watches are measured.
pub(super) const WATCH_MEMORY_PARTS: usize = 32;

/// The largest reservation that may exceed a share.
pub(super) const WATCH_SMALL_BYTES: usize = 64 * 1024;

/// The bytes that a watch reserves before it reads changes from another node: a read and a value.
pub(super) const WATCH_SEEK_BYTES: usize = crate::limits::WATCH_READ_BYTES + 1024 * 1024;

/// The timeout of one such read. It is short, so that the client gets bookmarks meanwhile, but
/// outlasts the waits at a local replica that lags: one for the changes and one for their epoch.
pub(super) const WATCH_SEEK_ATTEMPT_MAX: Duration = Duration::from_secs(2);

/// The number of watches of one prefix at one node from which their reads are spaced.
pub(crate) const WATCH_PACE_WATCHES_MIN: usize = 32;

/// What each of them adds to the time between two reads: a few times the cost of a write to a socket.
pub(crate) const WATCH_PACE_PER_WATCH: Duration = Duration::from_micros(50);

/// The longest such time.
pub(super) const WATCH_PACE_MAX: Duration = Duration::from_millis(25);

/// The newest actors of each member that the cursor of an eventual watch lists.
pub(crate) const WATCH_CURSOR_RUNS: usize = 8;

/// How long an eventual watch that resumes waits for the writes that another node has shown it.
pub(crate) const FEED_RESUME_WAIT_MAX: Duration = Duration::from_secs(2);

/// The bytes that are reserved to read a page of names from a shard: a step of a scan, or a long record.
pub(crate) const FEED_READ_MEMORY: usize = 3 * 1024 * 1024;

/// The most keys on a page of an initial state or of expiring keys.
pub(crate) const FEED_LIST_KEYS: usize = 128;

/// The approximate memory of such a page beside its names.
pub(crate) const FEED_PAGE_OVERHEAD: usize = 512;

/// The most bytes of pages of one kind that are kept for the other watches of a namespace.
pub(crate) const FEED_KEPT_BYTES: usize = 1024 * 1024;

/// The time for which they are kept.
pub(crate) const FEED_KEPT: Duration = Duration::from_secs(1);

/// The approximate memory of an event of an eventual watch beside its key and values.
pub(crate) const FEED_EVENT_OVERHEAD: usize = 1024;

/// The steps in which eventual watches look for expired keys, in milliseconds.
pub(crate) const FEED_EXPIRY_STEP_MS: u64 = 1_000;

/// The longest time by which the watches of one eventual namespace space their rounds.
pub(crate) const FEED_PACE_MAX: Duration = Duration::from_millis(500);

/// The memory of the reads that a watch in units keeps, beside its newest one.
pub(super) const UNIT_WINDOWS_BYTES: usize = 4 * crate::limits::WATCH_READ_BYTES;

/// What each of them counts beside its changes.
pub(super) const UNIT_WINDOW_OVERHEAD: usize = 256;

/// The least bytes that such a read asks for.
pub(super) const UNIT_READ_BYTES_MIN: usize = 2 * 1024;

/// How often a new watch in units looks for its start, if the history is trimmed meanwhile.
pub(super) const UNIT_START_ATTEMPTS: u32 = 3;

/// The timeout of one try of a running watch to verify that its stale view has whole transactions. The watch sends no
/// bookmark meanwhile.
pub(super) const UNIT_VERIFY_MAX: Duration = Duration::from_secs(5);
