//! Limits of the administration.

use std::time::Duration;

/// The timeout of a node's report for `/v1/cluster`, besides the round trip.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an order that changes the members waits for the nodes that it needs before it is refused.
pub const ORDER_CHECK_MAX: Duration = Duration::from_secs(2);

/// The pause between two checks of such an order.
pub const ORDER_CHECK_PAUSE: Duration = Duration::from_millis(300);

/// How long after its start a node may be silent in the driver's facts, although it answers.
pub const START_UNOBSERVED_MAX: Duration = Duration::from_secs(10);

/// Most namespaces for which the status says why a leaving node has not handed them over.
pub const WAIT_NAMESPACES_MAX: usize = 8;

/// The age of the last quorum confirmation from which on a group counts as having no leader
/// (`/readyz`).
pub const READY_AGE_MAX: Duration = Duration::from_secs(10);

/// How often a starting node checks whether it is ready.
pub const READY_CHECK_EVERY: Duration = Duration::from_millis(500);

/// How long a starting node waits for connections to the other voters of its homes, before it takes those for down.
pub const READY_CONNECT_MAX: Duration = Duration::from_secs(5);

/// How long a slow node stays ready after its start, so that a rolling restart goes on.
pub const READY_SLOW_GRACE: Duration = Duration::from_secs(15);

/// The age of an intent from which on it is a problem of the cluster.
pub const HEALTH_INTENT_AGE: Duration = Duration::from_secs(10);

/// The most namespaces in a node's report whose requests are listed; those of the others are summed.
pub const HEALTH_NAMESPACES_MAX: usize = 50;

/// The most eventual namespaces in a node's report: those that lag most.
pub const HEALTH_EVENTUAL_MAX: usize = 50;

/// The age up to which the confirmation of a leader needs no mention in a node's report.
pub const HEALTH_CONFIRMED_RECENTLY: Duration = Duration::from_secs(2);

/// The time without a leader that counts as an election, not as a problem.
pub const HEALTH_ELECTION_MAX: Duration = Duration::from_secs(5);

/// The entries that a replica may lag before this counts as a problem: a burst of writes causes some.
pub const HEALTH_LAG_ENTRIES: u64 = 10_000;

/// The time without a completed write, while some wait, from which a group counts as stalled: the default timeout.
pub const HEALTH_WRITES_STALLED: Duration = Duration::from_secs(5);

/// The time without a connection between two nodes that counts as a new connection, not as a problem.
pub const HEALTH_RECONNECT_MAX: Duration = Duration::from_secs(2);

/// The difference of two clocks from which on it is a problem: a node whose clock is this far ahead
/// refuses writes to eventual namespaces in which the later write wins.
pub const HEALTH_CLOCK_MS: u64 = 500;

/// The expected time from one backup to the next, if neither a schedule nor the last backup names one.
pub const BACKUP_EVERY_ASSUMED: Duration = Duration::from_secs(86_400);

/// How far ahead of this node's clock the record of the last backup may be dated.
pub const BACKUP_FUTURE_MAX_MS: u64 = 5 * 60 * 1_000;

/// The usage of a shared limit from which it is a problem.
pub const HEALTH_LIMIT_PERCENT: u64 = 80;

/// The time before the end of a certificate in which it is a problem.
pub const HEALTH_CERTIFICATE: Duration = Duration::from_secs(14 * 86_400);

/// The time for which another node may lack writes of an eventual namespace before this is a problem.
pub const HEALTH_EVENTUAL_LAG: Duration = Duration::from_secs(60);

/// The share of a disk in percent that should stay free.
pub const HEALTH_DISK_FREE_PERCENT: u64 = 10;

/// The disk space that live data needs with its obsolete values and a compaction, in percent of its size.
pub const HEALTH_DISK_DATA_PERCENT: u64 = 250;

/// How many times longer than its work the pause after an overview of the cluster is: viewers cost
/// a hundredth of a processor, unless the pause is capped.
pub const OVERVIEW_PAUSE_FACTOR: u32 = 100;

/// The cap of such a pause. On a busy machine the work includes waits for the processor.
pub const OVERVIEW_PAUSE_MAX: Duration = Duration::from_secs(3);

/// How many times longer than its work that pause is even beyond the cap: viewers cost at most a fifth of a processor.
pub const OVERVIEW_PAUSE_FACTOR_MIN: u32 = 4;

/// The share of a quota in percent from which on this is a problem.
pub const HEALTH_QUOTA_PERCENT: u64 = 90;

/// Time after which a request that compares replicas reports its progress.
pub const VERIFY_PAGE_MAX: Duration = Duration::from_secs(1);

/// Actors of the eventual namespaces in one session from which on health warns: 80 % of what fits.
pub const HEALTH_SESSION_ACTORS: usize = 960;

/// Longest attempt to make one group enforce a change of access.
pub(super) const ACCESS_FENCE_ATTEMPT_MAX: Duration = Duration::from_secs(5);

/// Pause before the groups are tried again that do not enforce a change of access yet.
pub(super) const ACCESS_FENCE_PAUSE: Duration = Duration::from_millis(200);
