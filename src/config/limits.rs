//! Limits and defaults that the parsers and checks of the settings use.

use std::time::Duration;

/// The smallest size of a log segment in MiB: the longest value with its key and headers must fit
/// into an eighth of a segment, and the longest command of a group into a third.
pub const SEGMENT_MIB_MIN: u64 = 9;

/// The default time without traffic after which a group is quiesced. The next write then takes one
/// more round trip, so a group that is written every second must not be quiesced.
pub const QUIESCE_AFTER: Duration = Duration::from_secs(2);

/// The interval of the quiesce heartbeats, unless a heartbeat interval is set.
pub const QUIESCE_HEARTBEAT: Duration = Duration::from_millis(300);

/// The default of `founding-wait`. A member calls an absent node again within about 3 s: an attempt to connect that
/// times out, and the pause after it.
pub const FOUNDING_WAIT: Duration = Duration::from_secs(5);

/// The same for founders on loopback addresses, where an attempt fails at once and only the pause of 1 s remains.
pub(crate) const FOUNDING_WAIT_LOOPBACK: Duration = Duration::from_secs(2);

/// Shortest time from one scheduled backup to the next.
pub const BACKUP_EVERY_MIN: Duration = Duration::from_secs(1);

/// The shortest time between progress notifications of etcd's API, and the lowest age for compactions.
pub(crate) const ETCD_INTERVAL_MIN: Duration = Duration::from_secs(1);
