//! The limits of the operations of etcd's API.

use std::time::Duration;

/// Shortest time to live of a lease of etcd's API, in seconds, to which shorter ones are raised: as etcd by default.
pub const ETCD_TTL_MIN_S: i64 = 2;

/// Longest time to live of such a lease, in seconds: as etcd.
pub const ETCD_TTL_MAX_S: i64 = 9_000_000_000;

/// How long a status waits until a majority confirms the leader; it names none otherwise.
pub const ETCD_STATUS_CONFIRM_MAX: Duration = Duration::from_secs(2);

/// The timeout of one step of longer work for that API.
pub const ETCD_STEP_MAX: Duration = Duration::from_secs(10);

/// The time from a compaction to the removal of its rows, in which watches that lag can still read them.
pub const ETCD_TRIM_AFTER: Duration = Duration::from_secs(1);

/// The same if the client waits for the removal.
pub const ETCD_TRIM_PHYSICAL_AFTER: Duration = Duration::from_millis(50);

/// Most such removals that a node runs. The rows of a further compaction are removed by those, or after the next one.
pub const ETCD_TRIMS_MAX: usize = 64;

/// How often a history is compacted within the age for which it is kept.
pub const ETCD_COMPACTIONS_PER_AGE: u32 = 10;

/// Most log entries of one request of a restore that are proposed at a time.
pub const ETCD_LOADS_PARALLEL_MAX: usize = 64;

/// How long a node has no sign of a leader and no connections to a majority before `hasleader` fails.
pub const ETCD_CUT_OFF_AFTER: Duration = Duration::from_secs(2);

/// How long a failed Lock or Campaign waits for the deletion of its key before it responds.
pub const ETCD_WITHDRAW_WAIT_MAX: Duration = Duration::from_secs(2);

/// Most encoded bytes of the keys that one read of etcd's API returns: gRPC's 2 GiB, less room for the other fields.
pub const ETCD_READ_BYTES_MAX: usize = 2046 * 1024 * 1024;

/// Most bytes of such a result that stay in memory while it is sized. A longer one is read a second time.
pub const ETCD_ONE_PASS_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Bytes of such a result that a connection gets at a time. They are outside the memory budget.
pub const ETCD_PIECE_BYTES: usize = 32 * 1024;

/// How long the unsent keys of such a result keep their memory while other requests wait for some.
pub const ETCD_UNSENT_HOLD_MAX: Duration = Duration::from_millis(500);

/// How long a step of such a read waits for memory.
pub const ETCD_READ_QUEUE_WAIT_MAX: Duration = Duration::from_secs(30);

/// Most keys of a sorted result that are read a second time concurrently.
pub const ETCD_REREADS_PARALLEL_MAX: usize = 16;

/// How long a serializable read looks for a replica with all that its node has shown or acknowledged.
pub const ETCD_SERIALIZABLE_WAIT_MAX: Duration = Duration::from_secs(3);

/// How long the client of a long sorted result may read nothing while other requests wait for memory.
pub const ETCD_ORDER_HOLD_MAX: Duration = Duration::from_secs(5);
