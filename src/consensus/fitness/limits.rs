//! Limits of the measurements of fitness, and the thresholds of a diagnosis.

use std::time::Duration;

/// The shortest pause between two samples.
pub(super) const SAMPLE_PAUSE_MIN: Duration = Duration::from_millis(100);

/// The longest such pause.
pub(super) const SAMPLE_PAUSE_MAX: Duration = Duration::from_millis(400);

/// The samples of which a report has quantiles: ten seconds. A symptom must thus last for five.
pub(super) const WINDOW_SAMPLES: usize = 40;

/// The samples of a window in which the log must have been written, for the disk to be judged.
pub(super) const WRITE_SAMPLES_MIN: usize = 5;

/// Milliseconds of delay below which a report leaves a link out.
pub(super) const DELAY_REPORTED_MIN_MS: u32 = 10;

/// Milliseconds of delay from which a node can count as slow. It stays so down to half of that.
pub(super) const SLOW_DELAY_MIN_MS: u32 = 100;

/// The same for a node whose links are full for a known reason: a replica catches up, or it leads most of the load.
pub(super) const BUSY_DELAY_MIN_MS: u32 = 1_000;

/// The bytes of appends on one link in a window from which they can explain a queue.
pub(super) const LOAD_BYTES_MIN: u64 = 1024 * 1024;

/// How many times the delay of most nodes a slow node has at least. It stays slow down to half of that.
pub(super) const SLOW_FACTOR: u32 = 6;

/// The wait for an append is divided by this before it counts as a delay: an append is more work than a call.
pub(super) const APPEND_DELAY_DIVISOR: u32 = 4;

/// The writes of a follower's log that an append may wait for: the running one, its own, and one to spare.
pub(super) const APPEND_WRITES_MAX: u32 = 3;

/// The highest throughput of a link is remembered with a loss of one part in so many at each sample: half of it after
/// about 45 seconds.
pub(super) const PEAK_DECAY_DIVISOR: u64 = 256;

/// The usual time of a call is the shortest of the present period of this length and the one before. A node whose
/// route has become longer for good is slow for that long, and then distant.
pub(super) const BASELINE_PERIOD: Duration = Duration::from_secs(600);

/// Milliseconds of a write to the log from which a disk is reported as slow.
pub(super) const SLOW_WRITE_MIN_MS: u32 = 250;

/// Milliseconds of round trip to the nearest majority from which a node can count as distant.
pub(super) const DISTANT_MIN_MS: u32 = 20;

/// How long a node must have been silent before a report says that the link is down. Short silences at different
/// observers must not add up to an unreachable node.
pub(super) const LINK_DOWN_AFTER: Duration = Duration::from_secs(1);

/// How long a report is valid. Several of the calls that carry it may be lost.
pub(super) const REPORT_AGE_MAX: Duration = Duration::from_secs(3);

/// How much later than this node another one may notice the same silence. A write that it relayed meanwhile would
/// end as unknown.
pub(super) const SUSPICION_SKEW_MAX: Duration = Duration::from_millis(400);

/// The time that a slow node has to transfer its groups, which fails no request, before they are taken over.
pub(super) const TRANSFER_GRACE: Duration = Duration::from_secs(2);

/// The round trips that are added to that time, for the steps of a transfer.
pub(super) const TRANSFER_GRACE_ROUND_TRIPS: u32 = 4;

/// How a node's wait for its leaderships grows with each episode.
#[derive(Clone, Copy, Debug)]
pub(super) struct BackoffSteps {
    /// The wait after the first episode.
    pub(super) first: Duration,
    /// The wait after the second one. It doubles with each further episode.
    pub(super) second: Duration,
    /// The longest wait.
    pub(super) max: Duration,
    /// An episode that begins within this time after the last one continues it.
    pub(super) gap_max: Duration,
    /// The time without an episode after which the earlier ones do not count.
    pub(super) kept: Duration,
}

/// After a node was silent or unreachable. That it works again is seen at once.
pub(super) const OUTAGE_BACKOFF: BackoffSteps = BackoffSteps {
    first: Duration::ZERO,
    second: Duration::from_secs(4),
    max: Duration::from_secs(16),
    gap_max: Duration::ZERO,
    kept: Duration::from_secs(60),
};

/// After a node was slow. It may be fast only while it leads nothing, so the waits keep a group at three changes of
/// leader a minute. The longest lets a node lead again within two minutes.
pub(super) const SLOWNESS_BACKOFF: BackoffSteps = BackoffSteps {
    first: Duration::from_secs(24),
    second: Duration::from_secs(48),
    max: Duration::from_secs(90),
    gap_max: Duration::from_secs(20),
    kept: Duration::from_secs(600),
};

/// After a link has broken or failed a test. The first time it is tested at once.
pub(super) const LINK_BACKOFF: BackoffSteps = BackoffSteps {
    first: Duration::ZERO,
    second: Duration::from_secs(4),
    max: Duration::from_secs(60),
    gap_max: Duration::ZERO,
    kept: Duration::from_secs(300),
};

/// The time from a suspicion within which a relay must report the node as well, for the link to be at fault. A later
/// report may be that of a node which has returned.
pub(super) const LINK_BLAMED_WITHIN: Duration = Duration::from_millis(1_500);

/// The milliseconds of delay with which a report shows a degraded link. It carries too little for its own measurement.
pub(super) const DEGRADED_DELAY_MS: u32 = 1_000;

/// The pause after a test that a link has passed, before it is tested for being late.
pub(super) const LINK_TEST_PAUSE: Duration = Duration::from_secs(5);

/// The shortest pause after a failed test, in which the queue of the link empties.
pub(super) const LINK_RETEST_PAUSE: Duration = Duration::from_secs(1);

/// The bytes of a probe and of its reply: more than any MTU on a real network.
pub(super) const LINK_PROBE_BYTES: usize = 32 * 1024;

/// The probes of a test.
pub(super) const LINK_PROBES_MAX: usize = 16;

/// The time after which a test sends no further probe.
pub(super) const LINK_TEST_MAX: Duration = Duration::from_secs(2);

/// The same once a probe has stalled. Further probes show whether that was an exception.
pub(super) const LINK_TEST_WITH_STALLS_MAX: Duration = Duration::from_secs(10);

/// The timeout of a probe.
pub(super) const LINK_PROBE_WAIT_MAX: Duration = Duration::from_secs(5);

/// By how much a probe may exceed twice the time of the relayed ones. A retransmission timeout of TCP is twice as long.
pub(super) const LINK_PROBE_SLACK: Duration = Duration::from_millis(100);

/// The least time by which a stalled probe exceeds the fastest one: a little less than a retransmission timeout of TCP.
pub(super) const LINK_PROBE_STALL: Duration = Duration::from_millis(150);

/// The most stalled probes in a test that a link passes.
pub(super) const LINK_STALLS_MAX: usize = 2;

/// The usual round trips of the link that are added to this, for TCP's slow start.
pub(super) const LINK_PROBE_ROUND_TRIPS: u32 = 4;

/// What takes the place of twice the relayed time if there is no relay.
pub(super) const LINK_PROBE_ALONE_MAX: Duration = Duration::from_secs(1);

/// The longest round trip in an assessment is a multiple of this.
pub(super) const ROUND_TRIP_STEP: Duration = Duration::from_millis(250);

/// The time by which a replica may be behind its leader, and still count for the fault tolerance.
pub(super) const LAG_BEHIND_MAX: Duration = Duration::from_secs(10);

/// The time after which the replicas on a stalled disk no longer count: the default timeout of a write.
pub(super) const LAG_DISK_STALLED: Duration = Duration::from_secs(5);

/// The time without progress after which a lagging replica is stuck.
pub(super) const LAG_LASTING: Duration = Duration::from_secs(60);
