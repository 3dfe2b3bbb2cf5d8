//! The limits of the comparison of replicas.

use std::time::Duration;

/// Keys that one step of a pass compares.
pub(super) const STEP_KEYS: usize = 8_192;
/// Bytes that a replica reads for one digest, plus one row.
pub(super) const STEP_BYTES: usize = 4 << 20;
/// Time for one step in the background.
pub(super) const STEP_MAX: Duration = Duration::from_secs(30);
/// Digests that a node keeps up to date at a time. Each node can have one in the background.
pub(super) const OPEN_DIGESTS_MAX: usize = 256;
/// Time after which a node forgets a digest that nobody has ended.
pub(super) const OPEN_DIGEST_AGE_MAX: Duration = Duration::from_secs(60);
/// First and longest pause between two requests to replicas that have no index in common yet.
pub(super) const POLL_PAUSES: (Duration, Duration) =
    (Duration::from_millis(5), Duration::from_millis(200));

/// A node pauses the background passes for this multiple of the time that they have taken: 1 % of a core.
pub(super) const PAUSE_FACTOR: u32 = 100;
/// Longest pause for one digest. A process that was frozen has measured too much.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Estimated CPU time of one request, at both ends.
pub(super) const REQUEST_COST: Duration = Duration::from_micros(200);
/// Estimated CPU time to correct a digest for one written row.
pub(super) const CORRECTION_COST: Duration = Duration::from_micros(3);

/// Time to the first pass of a group, and to the next one after a difference or without all replicas.
pub(super) const RETRY_AFTER: Duration = Duration::from_secs(60);
/// Interval at which a node looks for due passes, old digests and findings to store.
pub(super) const TICK: Duration = Duration::from_secs(1);
/// Interval at which a node tells the other replicas of its quarantine.
pub(super) const ANNOUNCE_EVERY: Duration = Duration::from_secs(5);

/// Changes of the leader that the state of a group remembers.
pub(super) const LEADER_CHANGES_MAX: usize = 64;
