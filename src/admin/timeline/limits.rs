//! The limits of the timeline.

use std::time::Duration;

/// How often a node looks at its counters, leaders and connections.
pub const OBSERVE_EVERY: Duration = Duration::from_secs(1);

/// How often a node saves its timeline while there are requests or events.
pub const SAVE_EVERY: Duration = Duration::from_secs(2);

/// How often it does so while there are none, and after a failure.
pub const SAVE_IDLE_EVERY: Duration = Duration::from_secs(60);

/// The most changes of leaders that a node keeps and a response has, and the most other events. They are counted
/// apart, since one failover of many groups would displace its own cause.
pub const EVENTS_MAX: usize = 250;

/// The length of a fine sample of the load.
pub const FINE_STEP_MS: u64 = 5_000;

/// The most fine samples: an hour.
pub const FINE_SAMPLES_MAX: usize = 720;

/// The length of a coarse sample of the load.
pub const COARSE_STEP_MS: u64 = 60_000;

/// The most coarse samples: a day.
pub const COARSE_SAMPLES_MAX: usize = 1_440;

/// The age at which a step is first shown: by then every running node has a sample in it.
pub const STEP_SHOWN_AFTER_MS: u64 = 1_500;

/// Within this time, equal events of different nodes count as one.
pub const SAME_EVENT_WITHIN_MS: u64 = 10_000;

/// The age beyond which a node's knowledge is outdated, so that it cannot tell when a change happened.
pub const KNOWLEDGE_AGE_MAX: Duration = Duration::from_secs(10);

/// Reports of continuous backup that follow each other within so many milliseconds are no events.
pub const RESTORE_POINTS_WITHIN_MS: u64 = 10 * 60_000;
