//! Limits of the package `etcd`.

use std::time::Duration;

use tetrarch_model::limits::ETCD_REQUEST_BYTES_MAX;

/// The release of etcd whose API is served. Kubernetes and Patroni choose features by it, and parse it as numbers.
pub const ETCD_VERSION: &str = "3.5.30";

/// The timeout of a request, unless the client has a shorter one: etcd's default.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(7);

/// The longest time of a call with the sending of its request, which takes that long at about 10 kB a second.
pub const CALL_MAX: Duration = Duration::from_secs(180);

/// Longest gRPC message that is read, so that a request that is a little too large gets the error for that: as etcd.
pub const MESSAGE_BYTES_MAX: usize = ETCD_REQUEST_BYTES_MAX + 512 * 1024;

/// Longest body of a request to the gateway: such a message in base64.
pub const JSON_BYTES_MAX: usize = MESSAGE_BYTES_MAX / 2 * 3;

/// Most comparisons and steps of a transaction with all that it nests. An empty one has two bytes in a message, and
/// hundreds in memory.
pub const TXN_ITEMS_MAX: usize = 16_384;

/// Longest request on a stream, and of Authenticate: two keys, or a token.
pub const SHORT_MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// The bytes of responses to the watches of a stream after which they are sent.
pub const WATCH_SEND_BYTES: usize = 32 * 1024;

/// The bytes after which a fragment of a revision ends: as etcd.
pub const WATCH_FRAGMENT_BYTES: usize = ETCD_REQUEST_BYTES_MAX;

/// How long a request waits for a namespace that does not exist, since it is often created while the nodes start.
pub const NAMESPACE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The pause between two looks for it.
pub const NAMESPACE_WAIT_STEP: Duration = Duration::from_millis(50);

/// The timeout of the read behind `/health`.
pub const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// Longest bound of a watch: the end of the range of the longest key.
pub const WATCH_KEY_BYTES_MAX: usize = tetrarch_runtime::limits::KEY_BYTES_MAX + 1;

/// Most renewals of one stream that run at a time. A client sends those of all its leases on one.
pub const RENEWALS_PARALLEL_MAX: usize = 256;

/// The bytes of responses on a stream that are encoded without waiting for the memory budget.
pub const STREAM_UNRESERVED_BYTES: usize = 4 * WATCH_SEND_BYTES;
