//! Limits of the package `etcd`.

use std::time::Duration;

/// The release of etcd whose API is served. Kubernetes and Patroni choose features by it, and parse it as numbers.
pub const ETCD_VERSION: &str = "3.5.30";

/// The timeout of a request, unless the client has a shorter one: etcd's default.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(7);

/// The longest time of a call with the sending of its request, which takes that long at about 10 kB a second.
pub const CALL_MAX: Duration = Duration::from_secs(180);

/// By how much a gRPC message may exceed the longest request, so that one that is a little too large gets the error for
/// that: as etcd.
pub const MESSAGE_OVERHEAD_BYTES: usize = 512 * 1024;

/// Levels of transactions within a transaction that the decoder of protobuf always takes.
pub const TXN_DEPTH_MAX: usize = 49;

/// The same for the decoder of JSON.
pub const JSON_TXN_DEPTH_MAX: usize = 41;

/// Longest `grpc-message` and `kv-detail`, in bytes before escaping. Many clients take 8 KiB of metadata.
pub const ERROR_TEXT_BYTES_MAX: usize = 1024;

/// How often a stream with `hasleader` checks that the node reaches a quorum.
pub const QUORUM_CHECK_EVERY: Duration = Duration::from_secs(1);

/// How long a large watch response of the gateway waits for the memory to be sent as one chunk.
pub const WATCH_CHUNK_WAIT_MAX: Duration = Duration::from_secs(2);

/// Most comparisons and steps of a transaction with all that it nests. An empty one has two bytes in a message, and
/// hundreds in memory. It grows to hold three lists of `--etcd-max-txn-ops`.
pub const TXN_ITEMS_MAX: usize = 16_384;

/// Longest request on a stream, and of Authenticate: two keys, or a token.
pub const SHORT_MESSAGE_BYTES_MAX: usize = 64 * 1024;

/// The bytes of responses to the watches of a stream after which they are sent.
pub const WATCH_SEND_BYTES: usize = 32 * 1024;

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

/// How long a watcher that takes no bytes keeps a page for which others wait. Hundreds may pause at once.
pub const WATCH_STALL_MAX: Duration = Duration::from_millis(200);

/// Most streams of gRPC's health service at a listener. Anybody may open one, and it keeps its connection for ever.
pub const HEALTH_WATCHES_MAX: usize = 512;
