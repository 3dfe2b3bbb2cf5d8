//! Limits of the client.

use std::time::Duration;

/// Idle connections kept to one endpoint: more than the load generators open.
pub const CLIENT_IDLE_CONNECTIONS_MAX: usize = 1024;

/// How long the client skips an endpoint that it could not reach, in milliseconds.
pub const ENDPOINT_REST_MS: u64 = 500;

/// Timeout for establishing a connection, in milliseconds.
pub const CLIENT_CONNECT_MS: u64 = 1_000;

/// How long later connection attempts wait for a name lookup that an earlier one has begun.
pub const CLIENT_LOOKUP_MAX: Duration = tetrarch_runtime::limits::LOOKUP_KEPT_MAX;

/// The age from which a connection pool is replaced when its address is silent. Calls with very short timeouts would
/// otherwise open a connection each.
pub const CLIENT_POOL_AGE_MIN: Duration = Duration::from_secs(1);

/// How long a watch may be silent once another request has found its node silent: two bookmark intervals.
pub const CLIENT_WATCH_SUSPECT_MAX: Duration = Duration::from_secs(2);

/// Silence on a connection after which TCP sends a probe, and the time between two probes.
pub const CLIENT_TCP_KEEPALIVE: Duration = Duration::from_secs(15);

/// Probes without an answer after which TCP closes a connection.
pub const CLIENT_TCP_KEEPALIVE_PROBES: u32 = 3;

/// Timeout for establishing a connection with TLS.
pub const CLIENT_TLS_CONNECT: Duration = Duration::from_secs(3);

/// How long a call may wait until the client knows whether an endpoint speaks HTTP/2.
pub const CLIENT_HTTP2_CHECK: Duration = Duration::from_secs(2);

/// How long the client uses HTTP/1.1 for an endpoint that did not speak HTTP/2.
pub const CLIENT_HTTP2_RETRY: Duration = Duration::from_secs(10);

/// Bytes of one response that may arrive over HTTP/2 before the caller has read them.
pub const CLIENT_HTTP2_STREAM_BYTES: u32 = 1024 * 1024;

/// The same for all responses of a connection: more than those of as many requests as a node serves
/// at once, so that a response that nobody reads never stops the others.
pub const CLIENT_HTTP2_CONNECTION_BYTES: u32 = 1024 * CLIENT_HTTP2_STREAM_BYTES;

/// Silence of an HTTP/2 connection with open requests after which the client sends a ping.
pub const CLIENT_HTTP2_PING_AFTER: Duration = Duration::from_secs(2);

/// How long the response to a ping may take before the connection counts as broken. Without this
/// limit, requests would go on to use a connection that a fault of the network has cut.
pub const CLIENT_HTTP2_PING_MAX: Duration = Duration::from_secs(5);

/// First and longest pause between tries of one request, in milliseconds.
pub const CLIENT_BACKOFF_MS: (u64, u64) = (10, 500);

/// Retries after `overloaded` that a full retry budget allows.
pub const CLIENT_RETRY_BUDGET: usize = 100;

/// Successful requests that add one retry to the budget.
pub const CLIENT_SUCCESSES_PER_RETRY: usize = 10;

/// Pause after `overloaded` in a line of a batch, which has no `Retry-After`, and of a throttled client.
pub const CLIENT_OVERLOAD_PAUSE: Duration = Duration::from_secs(1);

/// Processes whose clocks the client remembers, for the deadlines of batches: the most nodes of a cluster.
pub(crate) const CLIENT_NODE_CLOCKS_MAX: usize = 64;

/// The share of the elapsed time by which a node's monotonic clock may fall behind the client's.
pub(crate) const CLIENT_CLOCK_DRIFT_MAX: f64 = 0.001;

/// The age up to which the reading of a node's clock gives a deadline that leaves a batch nearly all of its time.
pub(crate) const CLIENT_NODE_CLOCK_FRESH: Duration = Duration::from_secs(10);

/// Bytes down to which a throttled client shrinks its requests.
pub const CLIENT_THROTTLE_BYTES_MIN: usize = 8 * 1024;

/// The shortest timeout of a cut with its retries. A cut takes ten or more round trips between the nodes, one after the
/// other, and one try gets a third of this time.
pub const CLIENT_CUT_TIMEOUT_MIN: Duration = Duration::from_secs(20);

/// The shortest timeout of a client that has slowed down.
pub const CLIENT_THROTTLE_TIMEOUT_MIN: Duration = Duration::from_secs(20);

/// How long a throttled client retries a batch with an unknown outcome. Nodes keep idempotency records for 15 minutes.
pub const CLIENT_THROTTLE_UNKNOWN_MAX: Duration = Duration::from_secs(600);

/// Timeout for reading a node's cluster view when the client checks an address that only the nodes
/// have named. No call waits for this check.
pub const CLIENT_ADDRESS_CHECK: Duration = Duration::from_secs(3);

/// How long the client does not use an address that leads nowhere or to another cluster.
pub const CLIENT_ADDRESS_RETRY: Duration = Duration::from_secs(30);

/// Age of a client at which it first reads the members of the cluster.
pub const CLIENT_MEMBERS_FIRST: Duration = Duration::from_secs(1);

/// Interval at which the client reads the members again.
pub const CLIENT_MEMBERS_EVERY: Duration = Duration::from_secs(5);

/// Pause before the client reads the members or checks one again after a failure.
pub const CLIENT_MEMBER_RETRY: Duration = Duration::from_secs(2);

/// How long a watch may be silent before the client continues at another node: longer than a node
/// waits for a group or for memory.
pub const CLIENT_WATCH_SILENCE_MAX: Duration = Duration::from_secs(15);

/// Duration of a call after which the client reports why it takes long.
pub const CLIENT_NOTE_AFTER: Duration = Duration::from_secs(1);

/// Minimum interval between two such reports.
pub const CLIENT_NOTE_EVERY: Duration = Duration::from_secs(10);

/// Minimum interval between two warnings of a watch, mirror, lease keeper or lock waiter about the same cause.
pub const CLIENT_WARN_EVERY: Duration = Duration::from_secs(60);

/// Minimum interval between two reads of the cluster's routes, in milliseconds.
pub const ROUTES_REFRESH_MS: u64 = 1_000;

/// Operations in one request of a batch: enough to fill a group's commits, few enough that a retry
/// costs little.
pub const CLIENT_BATCH_OPS_MAX: usize = 1_024;

/// Bytes of keys and values after which the client sends a batch request.
pub const CLIENT_BATCH_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Keys with a failed operation at which a batch with the application's idempotency key ends.
pub const CLIENT_BATCH_FAILED_KEYS_MAX: usize = 1 << 16;

/// Shortest time of a try, unless the call has less left.
pub const CLIENT_TRY_MIN: Duration = Duration::from_secs(1);

/// Remaining time below which the failed operations of a batch are not sent again; at most a tenth of the timeout.
pub const CLIENT_BATCH_TRY_MIN: Duration = Duration::from_millis(500);

/// Longest percent-encoded key or name in a path. A longer one is sent in base64, in which the longest
/// key is shorter than this and fits the 8 KiB that proxies allow for a request line.
pub const CLIENT_PATH_NAME_BYTES_MAX: usize = 6 * 1024;

/// Longest line of a stream that the client accepts: the longest value, each byte escaped, and its
/// key.
pub const CLIENT_LINE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// How long a stream may be silent before the client treats it as broken: several bookmark
/// intervals.
pub const CLIENT_SILENCE_MAX: Duration = Duration::from_secs(60);

/// Longest time that one request waits in the queue of a lock; the client then sends another one.
/// It is below the longest request that the server accepts.
pub const CLIENT_LOCK_WAIT: Duration = Duration::from_secs(45);

/// Longest error body that the client reads.
pub const PROBLEM_BYTES_MAX: usize = 64 * 1024;

/// How long an export or import may make no progress before it fails: longer than a node waits for
/// it.
pub const CLIENT_COPY_SILENCE_MAX: Duration = Duration::from_secs(40);

/// The longest value, with its escapes, that a request carries as JSON text. A longer one is sent as
/// base64, in which the longest value is about as long.
pub const CLIENT_VALUE_TEXT_BYTES_MAX: usize = 1_400_000;

/// Shortest timeout of a request that begins, advances or finishes a restore: it may wait some seconds
/// for a node that does not answer.
pub const CLIENT_RESTORE_STEP_MAX: Duration = Duration::from_secs(45);

/// The bytes of keys and values at which a request that restores them is full. One more key may follow.
pub const CLIENT_RESTORE_KEYS_BYTES: usize = 1024 * 1024;

/// Most keys in such a request, or leases without keys.
pub const CLIENT_RESTORE_KEYS_MAX: usize = 1_024;

/// Most bytes of one unit of a watch, which the client collects in memory. The initial state is one unit.
pub const CLIENT_UNIT_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Most bytes of the rows of a mirror.
pub const CLIENT_MIRROR_BYTES_MAX: usize = CLIENT_UNIT_BYTES_MAX;

/// Most namespaces whose layouts the client remembers.
pub const CLIENT_NAMESPACES_MAX: usize = 1_024;

/// Pause before the client reads the layout of a namespace again after a failure.
pub const CLIENT_NAMESPACE_RETRY: Duration = Duration::from_secs(10);

/// How often a scan uses its cursor while the caller handles a page. The nodes keep an unused view for at least a minute.
pub(crate) const SCAN_VIEW_RENEW_EVERY: Duration = Duration::from_secs(15);

/// Keys on a page of an export. A node must find all their deadlines within one request.
pub(crate) const EXPORT_PAGE_ITEMS: u64 = 4_000;

/// How often an export reads a key, or its lease, to learn its deadline.
pub(crate) const EXPORT_TRIES_MAX: u32 = 20;

/// The pause before an export reads a lease again whose remaining time is not known.
pub(crate) const EXPORT_LEASE_PAUSE: Duration = Duration::from_millis(100);

/// The milliseconds after which a node may end a step of a count or a deletion, so that the caller sees its progress.
pub(crate) const CLIENT_STEP_MS: u32 = 2_000;
