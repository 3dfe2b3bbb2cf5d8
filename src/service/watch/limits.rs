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
pub(super) const WATCH_PACE_WATCHES_MIN: usize = 32;

/// What each of them adds to the time between two reads: a few times the cost of a write to a socket.
pub(super) const WATCH_PACE_PER_WATCH: Duration = Duration::from_micros(50);

/// The longest such time.
pub(super) const WATCH_PACE_MAX: Duration = Duration::from_millis(25);
