//! Limits of takeovers.

use std::time::Duration;

/// Interval between two checks for new connections, and for votes for a node that is suspected
/// already. A new suspicion causes a check at once.
pub(super) const TAKEOVER_TICK: Duration = Duration::from_millis(250);

/// The first pause between two polls of a group, and the time that its first election gets. Round
/// trips are added.
pub(super) const TAKEOVER_PAUSE_FIRST: Duration = Duration::from_millis(50);

/// The pause doubles up to this.
pub(super) const TAKEOVER_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Round trips that are added to each pause and time limit.
pub(super) const TAKEOVER_ROUND_TRIPS: u32 = 2;

/// How long a poll waits for further voters once a quorum has answered. One of them may have a longer
/// log.
pub(super) const POLL_LINGER_MAX: Duration = Duration::from_millis(50);

/// How long a node may take to answer a poll.
pub(super) const POLL_WAIT_MAX: Duration = Duration::from_millis(500);

/// Heartbeat intervals for which polls go on after a suspicion has ended, unless the leader answers.
/// openraft's timers act within this time.
pub(super) const DOUBT_BEATS: u32 = 10;

/// Elections that a node runs at the same time.
pub(super) const CAMPAIGNS_MAX: usize = 64;

/// How long a replica that was chosen waits for its turn before it needs a new poll.
pub(super) const CAMPAIGN_WAIT_MAX: Duration = Duration::from_secs(1);
