//! Limits of admission control. Costs and windows are in bytes.

use std::time::Duration;

/// The cost of a request besides its bytes.
pub(super) const REQUEST_COST: usize = 256;

/// The window of a resource whose capacity is not known.
pub(super) const WINDOW_INITIAL: usize = 32 * 1024;

/// What that window gains for each millisecond of round trip between the nodes: 80 Mbit/s.
pub(super) const WINDOW_INITIAL_PER_MS: usize = 10_000;

/// The round trips that a request may take without any queue.
pub(super) const BASE_ROUND_TRIPS: u32 = 2;

/// The interval at which the round trip is read.
pub(super) const DISTANCE_INTERVAL: Duration = Duration::from_secs(1);

/// The time without a waiting request after which the latest pings have met no queue of this node.
pub(super) const DISTANCE_QUIET: Duration = Duration::from_secs(3);

/// By how much the round trip must grow under load to be tried. The windows allow for a shorter queue anyway.
pub(super) const DISTANCE_TRIAL_MIN: Duration = Duration::from_millis(100);

/// The pause after a trial that has found a queue.
pub(super) const DISTANCE_TRIAL_PAUSE: Duration = Duration::from_secs(15);

/// The smallest window. A request that is alone may exceed any window.
pub(super) const WINDOW_MIN: usize = 16 * 1024;

/// The largest window.
pub(super) const WINDOW_MAX: usize = 256 * 1024 * 1024;

/// The highest factor by which a window grows in one round.
pub(super) const WINDOW_GROWTH_MAX: usize = 4;

/// How long a window keeps its size while it is neither full nor congested.
pub(super) const WINDOW_KEPT: Duration = Duration::from_secs(10);

/// A cost in flight that is too low to be the cause of a delay.
pub(super) const UNLOADED_COST_MAX: usize = 24 * 1024;

/// The consecutive rounds without load whose shortest latency becomes the base latency.
pub(super) const UNLOADED_ROUNDS: u32 = 4;

/// The queueing delay that admitted writes may cause.
pub(super) const WRITE_DELAY_TARGET: Duration = Duration::from_millis(50);

/// The same for large reads. They occupy the worker threads, for which another request waits many times.
pub(super) const READ_DELAY_TARGET: Duration = Duration::from_millis(5);

/// The target also has half of the base latency for jitter, up to this time.
pub(super) const JITTER_MAX: Duration = Duration::from_millis(100);

/// How many times that delay a very small window may cause.
pub(super) const SMALL_WINDOW_DELAY_FACTOR: u64 = 6;

/// The window that may cause half as much.
pub(super) const SMALL_WINDOW: u64 = 128 * 1024;

/// The highest cost of a request that may bypass a full window.
pub(super) const SMALL_COST_MAX: usize = 4 * 1024;

/// The cost of all such requests in flight.
pub(super) const BYPASS_COST_MAX: usize = 8 * 1024;

/// A request keeps at least its time divided by this for its execution.
pub(super) const EXECUTION_TIME_DIVISOR: u32 = 10;

/// How long a namespace must have had a queue before its throughput predicts a waiting time.
pub(super) const THROUGHPUT_PERIOD_MIN: Duration = Duration::from_millis(500);

/// The period over which that throughput is measured.
pub(super) const THROUGHPUT_PERIOD: Duration = Duration::from_secs(4);

/// How long after its last refusal a namespace counts as overloaded. It covers the pause of `Retry-After`.
pub(super) const OVERLOAD_KEPT: Duration = Duration::from_secs(2);

/// If no request of a full window ends for so many times the delay target, they count as blocked by something else,
/// such as a lock or a group that is down.
pub(super) const BLOCKED_AFTER_TARGETS: u32 = 20;

/// That time is at least this multiple of the usual latency.
pub(super) const BLOCKED_AFTER_FACTOR: u32 = 4;

/// The average size of a namespace's results from which its reads are queued.
pub(super) const LARGE_READ_BYTES: usize = 64 * 1024;

/// The size that is assumed for the first page of a namespace.
pub(super) const FIRST_PAGE_BYTES: usize = 256 * 1024;

/// How many results that average covers, about.
pub(super) const AVERAGE_READS: usize = 4;

/// The cost of a key that is only counted.
pub(super) const COUNTED_KEY_COST: usize = 32;

/// How long the next portion of a streamed scan may be queued.
pub const STREAM_WAIT_MAX: Duration = Duration::from_secs(60);

/// Most namespaces whose result sizes or refusals are remembered.
pub(super) const NAMESPACES_KEPT_MAX: usize = 1024;

/// Health reports refusals that have gone on for this long without a pause of this length.
pub(super) const REFUSALS_SUSTAINED: Duration = Duration::from_secs(5);

/// Most namespaces with such refusals in the health report of a node.
pub(super) const REFUSALS_REPORTED_MAX: usize = 8;

/// The wait for admission from which on a queue counts as standing, for backpressure.
pub(super) const STANDING_WAIT: Duration = Duration::from_millis(100);

/// The same for the tasks that are ready to run, and have no place in the queue of a worker thread.
pub(super) const STANDING_TASKS: usize = 64;

/// How long backpressure lasts after a queue was last seen standing, and the CPU short.
pub(super) const BACKPRESSURE_KEPT: Duration = Duration::from_millis(500);

/// The interval at which the node decides whether it applies backpressure.
pub(super) const BACKPRESSURE_INTERVAL: Duration = Duration::from_millis(20);

/// The credit that a served request earns under backpressure.
pub(super) const CREDIT_OF_SERVED: i64 = 1;

/// The credit that a refusal takes: it costs a quarter of a small write, and as much as a small read.
pub(super) const CREDIT_OF_REFUSAL: i64 = 8;

/// The credit that a new connection takes while deadlines are missed. It then leads to a refusal, and costs several itself.
pub(super) const CREDIT_OF_CONNECTION: i64 = 24;

/// The same with a TLS handshake.
pub(super) const CREDIT_OF_TLS_CONNECTION: i64 = 4 * CREDIT_OF_CONNECTION;

/// The most credit: that of 64 connections.
pub(super) const CREDIT_MAX: i64 = 64 * CREDIT_OF_CONNECTION;

/// The interval at which a connection is admitted without credit.
pub(super) const FREE_CONNECTION_EVERY: Duration = Duration::from_millis(200);

/// The longest delay of a refusal: its `Retry-After`.
pub(super) const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(1);
