//! Limits of the HTTP API.

use std::time::Duration;

use tetrarch_peer::limits::PEER_CALLS_RUNNING_MAX;
use tetrarch_placement::limits::VALUE_BYTES_MAX;
use tetrarch_runtime::limits::KEY_BYTES_MAX;
use tetrarch_service::limits::{PROPOSAL_GRACE, TXN_BYTES_MAX};

/// Imports that a node runs at the same time: each may hold a chunk of the maximum length.
pub const IMPORTS_MAX: usize = 4;

/// How long a connection beyond the limit may take to send its request.
pub const HTTP_SPARE_TIMEOUT: Duration = Duration::from_secs(2);

/// Connections of other nodes that are served while clients hold all spare ones. Each counts only until its upgrade.
pub const HTTP_PEER_RESERVE: usize = 8;

/// The spare connections that only health checks get.
pub const HTTP_PROBE_RESERVE: usize = 4;

/// Connections beyond the spare ones that wait for their first bytes, which tell a node or a probe from a client.
pub const HTTP_UNKNOWN_CONNECTIONS_MAX: usize = 8;

/// The bytes that are looked at for that: more than the first TLS message of a node.
pub const HTTP_PEER_PEEK_BYTES: usize = 4096;

/// Siblings of a key from which on responses warn: some client does not send its context.
pub const SIBLINGS_WARN: usize = 25;

/// The timeout of a request without `Request-Timeout`.
pub const REQUEST_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

/// Longest request id that is accepted from a client.
pub const REQUEST_ID_BYTES_MAX: usize = 128;

/// Longest time until the next backup that the report of a backup can name, in seconds.
pub const BACKUP_EVERY_S_MAX: u64 = 366 * 86_400;

/// Longest JSON body of an administrative request.
pub const ADMIN_BODY_BYTES_MAX: usize = 64 * 1024;

/// Longest body that lists the namespaces of a restore, in bytes: room for all that a cluster can have.
pub const RESTORE_BODY_BYTES_MAX: usize = 6 * 1024 * 1024;

/// Bytes of a refused body that are still read and dropped: a client not far over the limit can
/// finish sending, and then reads why it was refused.
pub const BODY_DISCARD_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The copies of a long body that are reserved: the body, and the command that is made of it.
pub const BODY_COPIES: usize = 2;

/// The longest wait of an unread body for its memory. The node takes no data meanwhile, and some clients,
/// such as reqwest, break off after 30 seconds of that (`TCP_USER_TIMEOUT`): they would not get the refusal.
pub const BODY_MEMORY_WAIT_MAX: Duration = Duration::from_secs(20);

/// Escapes of a JSON response that are written out at once; the others when they are sent.
pub const JSON_PLAIN_ESCAPES: usize = 1024;

/// Bytes of such a response that are written out at a time.
pub const JSON_PIECE_BYTES: usize = 32 * 1024;

/// Requests served at the same time; one more gets 503.
pub const HTTP_REQUESTS_MAX: usize = 4 * 1024;

/// The limits of requests, waits for locks, overviews and imports have this part on top, as a reserve for
/// users that hold few.
pub const RESERVE_DIVISOR: usize = 4;

const _: () = assert!(
    HTTP_REQUESTS_MAX + 2 * (HTTP_REQUESTS_MAX / RESERVE_DIVISOR) < PEER_CALLS_RUNNING_MAX,
    "one leader accepts all requests of a node, with their reserve and the urgent ones"
);

/// Batches of one user served at the same time; one more gets 503. All users together have twice as
/// many places.
pub const BATCHES_MAX: usize = 64;

/// Scans of one user streamed at the same time; one more gets 503. All users together have twice as
/// many places.
pub const SCAN_STREAMS_MAX: usize = 64;

/// Groups whose rows are streamed to backups at the same time; one more gets 503. Each begins with a
/// checkpoint, which copies all rows of the group.
pub const ROW_STREAMS_MAX: usize = 2;

/// Requests for the overview of the cluster that are served at the same time, streams included; one more
/// gets 503.
pub const OVERVIEWS_MAX: usize = 256;

/// The shortest time between two documents of such a stream.
pub const OVERVIEW_EVERY_MIN: Duration = Duration::from_secs(1);

/// Requests that wait for a lock at the same time; one more gets 503. They count as requests too,
/// so a quarter of that limit leaves the rest free.
pub const LOCK_WAITS_MAX: usize = HTTP_REQUESTS_MAX / 4;

/// Requests at the same time whose bodies do not arrive at once; beyond that the oldest is refused.
/// Slow uploads must not use up the permits of all other requests.
pub const HTTP_SLOW_BODIES_MAX: usize = HTTP_REQUESTS_MAX / 4;

/// The length above which an unfinished head is long: the buffer that every connection has.
pub const HTTP_LONG_HEAD_BYTES: usize = 8 * 1024;

/// Connections with such a head at the same time; beyond that the oldest is closed.
pub const HTTP_LONG_HEADS_MAX: usize = 1024;

/// How long a client may pause within a body before the request is refused.
pub const HTTP_BODY_STALL_MAX: Duration = Duration::from_secs(5);

/// Connections that wait to be accepted; the system allows fewer if `net.core.somaxconn` is lower.
/// One more is not answered, and its client retries after a second. Nodes and clients share the
/// queue.
pub const HTTP_BACKLOG_MAX: u32 = 4 * 1024;

/// Connections that wait unread under backpressure. Beyond them, the oldest is read.
pub const HTTP_WAITING_CONNECTIONS_MAX: usize = 8 * 1024;

/// How long such a connection waits at most: longer than the default timeout of clients, who mostly leave before.
pub const HTTP_CONNECTION_WAIT_MAX: Duration = Duration::from_secs(10);

/// The longest wait of an address that has at most [`HTTP_FEW_CONNECTIONS`] waiting: a quarter of the time in which another
/// node must connect.
pub const HTTP_CONNECTION_SHORT_WAIT: Duration = Duration::from_millis(500);

/// The waiting connections of an address that are no flood.
pub const HTTP_FEW_CONNECTIONS: usize = 16;

/// Waiting connections whose first bytes are looked for in each round, during their short wait.
pub const HTTP_SILENT_CONNECTIONS_MAX: usize = 256;

/// Connections that need no credit, after which a round accepts no more.
pub const HTTP_ADMITTED_MAX: usize = 128;

/// The interval at which the listener looks for new connections and for credit while connections wait.
pub const HTTP_PACING_ROUND: Duration = Duration::from_millis(20);

/// Waiting connections that are admitted together, before backpressure can see their requests.
pub const HTTP_PACING_BATCH: usize = 16;

/// The first bytes of a waiting connection that tell what it asks for: a method, a namespace and the next path segment.
pub const HTTP_PEEK_BYTES: usize = 128;

/// Idle connections that are closed together when no permit is free: finding them scans all
/// connections.
pub const HTTP_EVICT_AT_ONCE: usize = 128;

/// How long a new connection may stay without a request before it can be closed for others.
pub const HTTP_FIRST_REQUEST_MIN: Duration = Duration::from_secs(1);

/// How long a client without a permit waits before idle connections are searched again.
pub const HTTP_EVICT_AGAIN: Duration = Duration::from_millis(100);

/// How long a client may take for the head of a request after its first byte.
pub const HTTP_HEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the TLS handshake of a client may take after its first byte.
pub const TLS_HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// How long a client may still take for its TLS handshake when the node stops.
pub const TLS_CLOSING_MAX: Duration = Duration::from_secs(1);

/// How long before the end of a client's certificate its connection begins to close. Less than
/// [`HTTP_DRAIN_MAX`], so that requests that wait until the end get their response.
pub const TLS_CLOSE_BEFORE_END: Duration = Duration::from_secs(2);

/// Bytes of a response that TLS takes before its client reads them.
pub const TLS_UNREAD_BYTES_MAX: usize = 64 * 1024;

/// How long an idle connection is kept.
pub const HTTP_IDLE_TIMEOUT: Duration = Duration::from_secs(75);

/// How long a client may read nothing of a response that is ready.
pub const HTTP_WRITE_STALL_MAX: Duration = Duration::from_secs(30);

/// Headers of one request.
pub const HTTP_HEADERS_MAX: usize = 100;

/// How long a refusal waits for the rest of its request's body, which keeps the connection usable.
pub const HTTP_DISCARD_FIRST: Duration = Duration::from_millis(250);

/// How long the rest of a refused request is read and dropped after the response: some clients read
/// only when they have sent everything.
pub const HTTP_DISCARD_MAX: Duration = Duration::from_secs(60);

/// The same for HTTP/1.1 when the node stops.
pub const HTTP_DISCARD_STOP_MAX: Duration = Duration::from_secs(1);

/// Longest body with a `Content-Length` that an HTTP/1.1 connection reads to its end before it begins
/// a streamed response, as long as the handler goes on reading.
pub const HTTP_READ_FIRST_BYTES: u64 = 16 * 1024 * 1024;

/// Most bytes of a head and a body that are copied into one buffer for writing.
pub const HTTP_JOINED_WRITE_BYTES_MAX: usize = 1024;

/// Length of a response's head beyond which optional headers are left out: the buffer of nginx.
pub const RESPONSE_HEAD_BYTES: usize = 4 * 1024;

/// Longest `X-Forwarded-Prefix`; a longer one is ignored.
pub const FORWARDED_PREFIX_BYTES_MAX: usize = 256;

/// Requests at the same time on one HTTP/2 connection; the client delays one more. A client with
/// more uses several connections.
pub const HTTP2_STREAMS_MAX: u32 = 1024;

/// How many of them may wait for changes or for locks; one more makes the node send `GOAWAY`, so
/// that the client opens another connection. The rest is enough for short requests to fill
/// packets and group commits.
pub const HTTP2_WAITS_MAX: usize = HTTP2_STREAMS_MAX as usize / 4 * 3;

/// Other reads of one HTTP/2 connection that are served at the same time; one more waits. Each may
/// hold the longest value until its client has read it.
pub const HTTP2_READS_MAX: usize = 256;

/// How long an HTTP/2 connection ignores the frames of a stream that the node has reset.
pub const HTTP2_RESET_MEMORY: Duration = Duration::from_secs(10);

/// Violations of the protocol that end only their streams, in the life of an HTTP/2 connection; with
/// one more it is closed. Each queues a frame, even if the client reads nothing.
pub const HTTP2_STREAM_ERRORS_MAX: usize = 16 * 1024;

/// Bytes that an HTTP/2 connection reads before its requests take their frames.
pub const HTTP2_READ_BYTES: usize = 64 * 1024;

/// Requests that a client may cancel before the node has seen them; with one more the connection is
/// closed. A client whose timeout ends all its requests at once is no attack.
pub const HTTP2_RESETS_PENDING_MAX: usize = HTTP2_STREAMS_MAX as usize;

/// Bytes that a client may send of one HTTP/2 request before the node reads them: the longest value
/// arrives without waiting for the node.
pub const HTTP2_STREAM_WINDOW_BYTES: u32 = 1024 * 1024;

/// Bytes that a client may send on an HTTP/2 connection before the node reads them: a few requests
/// that the node does not read yet, such as batches with unread results, do not delay the others.
pub const HTTP2_CONNECTION_WINDOW_BYTES: u32 = 4 * HTTP2_STREAM_WINDOW_BYTES;

/// Bytes of one response that the HTTP/2 connection takes before its client reads them.
pub const HTTP2_UNREAD_BYTES_MAX: usize = 64 * 1024;

/// Longest part of a response's body that goes to the HTTP/2 connection at once: the length of a
/// frame.
pub const HTTP2_BODY_PART_BYTES: usize = 16 * 1024;

/// Bytes of HTTP/2 frames that are collected before they are written to the socket.
pub const HTTP2_WRITE_BYTES: usize = 64 * 1024;

/// How long an idle HTTP/2 connection that closes may stay without its client's confirmation, after
/// the last bytes were sent to it. Requests that arrive before are answered.
pub const HTTP2_GOODBYE_MAX: Duration = Duration::from_millis(500);

/// Longest payload of an HTTP/2 frame from a client: the protocol's default.
pub const HTTP2_FRAME_BYTES_MAX: usize = 16 * 1024;

/// How long a connection is silent before TCP asks whether the client's machine still exists.
pub const TCP_KEEPALIVE_AFTER: Duration = Duration::from_secs(30);

/// The time between two such questions. Linux gives up after nine.
pub const TCP_KEEPALIVE_EVERY: Duration = Duration::from_secs(10);

/// How long sent data may stay unacknowledged before the connection is closed: as long as keepalive takes to give up.
pub const TCP_USER_TIMEOUT: Duration = Duration::from_secs(120);

/// The time between two pings of a gRPC connection. It is closed if one is not answered when the next is due.
pub const GRPC_PING_EVERY: Duration = Duration::from_secs(300);

/// How long a gRPC client reads nothing of a response before it counts as paused: less than other calls wait for
/// memory.
pub const GRPC_PAUSED_AFTER: Duration = Duration::from_secs(5);

/// The responses of paused gRPC clients hold at most one of so many parts of the memory budget; further ones are reset.
pub const GRPC_PAUSED_SHARE: usize = 8;

/// ETags in one condition: they are written to the log.
pub const ETAGS_MAX: usize = 64;

/// Longest line of a batch: the longest value in base64, a key, and room for the rest.
pub const BATCH_LINE_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;

/// Bytes of lines that go to the coordinator together, unless a single line has more.
pub const BATCH_PORTION_BYTES: usize = 512 * 1024;

/// Reads that go to the coordinator together, until results have shown how long the values are.
pub const BATCH_PORTION_READS: usize = 64;

/// Bytes of values that the reads of one chunk keep at most.
pub const BATCH_PORTION_READ_BYTES: usize = 8 * 1024 * 1024;

/// The longest results of the writes of one chunk take at most one of so many parts of the memory budget.
pub const BATCH_PORTION_SHARE: usize = 8;

/// Reads that are repeated together, because their values exceeded the memory of their chunk.
pub const BATCH_REPEATED_READS: usize = 8;

/// Memory of the first chunk of a batch up to which it does not wait behind other batches.
pub const BATCH_SMALL_BYTES: usize = 3 * 1024 * 1024;

/// How long lines of a batch wait for memory before they are refused.
pub const BATCH_MEMORY_WAIT_MAX: Duration = Duration::from_secs(15);

/// How often a batch without room for results checks whether other batches have made some.
pub const BATCH_CAPACITY_CHECK: Duration = Duration::from_millis(100);

/// How long a batch waits for other batches to make room for results, before its response begins
/// although its body has not been read.
pub const BATCH_HEAD_DELAY_MAX: Duration = Duration::from_secs(1);

/// Chunks of one batch in progress at the same time.
pub const BATCH_PORTIONS_MAX: usize = 2;

/// How long complete lines wait for more before they are executed.
pub const BATCH_LINGER: Duration = Duration::from_millis(5);

/// How long a client may send nothing before its batch is ended.
pub const BATCH_STALL_MAX: Duration = Duration::from_secs(30);

/// How long a client may send nothing before its batch is ended while the node stops: lines on
/// their way are read and dropped, a client that pauses is not waited for.
pub const BATCH_STOP_STALL_MAX: Duration = Duration::from_millis(200);

/// Bytes of results of one batch that wait for a client that sends without reading: those of a
/// million puts. Beyond it no further chunk is started.
pub const BATCH_RESULTS_BYTES_MAX: usize = 128 * 1024 * 1024;

/// How long a client may read none of its results while there is no room for more, before the rest
/// of its batch is refused. Well below [`HTTP_WRITE_STALL_MAX`], which would close the connection
/// without a reason.
pub const BATCH_UNREAD_MAX: Duration = Duration::from_secs(15);

/// Bytes of a batch that are read and dropped after its rest was refused: a client that sends
/// everything before it reads must reach the end to see the reason.
pub const BATCH_DISCARD_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Longest JSON body of a transaction: its bytes in base64, and the JSON around them.
pub const TXN_BODY_BYTES_MAX: usize = 2 * TXN_BYTES_MAX;

/// Bytes of request line and headers together: room for a key of 4 KiB with every byte encoded.
pub const HTTP_HEAD_BYTES_MAX: usize = 64 * 1024;

/// How long requests in progress may take when the node stops.
pub const HTTP_DRAIN_MAX: Duration = Duration::from_secs(10);

/// Pause after a failed accept: a cause such as a lack of file descriptors does not end at once.
pub const HTTP_ACCEPT_PAUSE: Duration = Duration::from_millis(50);

const _: () = assert!(HTTP_HEAD_BYTES_MAX > 4 * KEY_BYTES_MAX, "an encoded key fits into the head");

const _: () = assert!(HTTP2_STREAM_WINDOW_BYTES as usize >= VALUE_BYTES_MAX);

const _: () = assert!(PROPOSAL_GRACE.as_millis() < REQUEST_TIMEOUT_DEFAULT.as_millis());

/// How often a client that follows losses gets the new ones: a loss takes seconds to become final
/// anyway.
pub const LOSSES_FOLLOW_TICK: Duration = Duration::from_millis(500);

/// After this many intervals a client that follows losses gets a cursor, even without a new loss.
pub const LOSSES_BOOKMARK_TICKS: u32 = 20;

/// Recordings of requests at the same time at one node: each inspects every request of its
/// namespace.
pub const TRACES_MAX: usize = 4;

/// Records that wait until the client reads them; one more is left out and counted. At some 300
/// bytes each this is about a megabyte.
pub const TRACE_QUEUE_RECORDS: usize = 4 * 1024;

/// How long a recording lasts by default.
pub const TRACE_TIME_DEFAULT: Duration = Duration::from_secs(60);

/// The longest recording: a forgotten one must end by itself.
pub const TRACE_TIME_MAX: Duration = Duration::from_secs(3_600);

/// How often a recording without requests sends an empty line to show that it goes on.
pub const TRACE_TICK: Duration = Duration::from_secs(5);

/// Bytes of a patch that are searched for the name of its operation.
pub const TRACE_PEEK_BYTES: usize = 64;

/// Longest entity tag, context or receipt that a record holds as it is; a longer one is hashed.
pub const TRACE_TAG_BYTES_MAX: usize = 256;

/// Items of a page when the client sets no limit.
pub const SCAN_LIMIT_DEFAULT: usize = 1_000;

/// The number of versions on a page of a key's history, unless the client sets it.
pub const HISTORY_LIMIT_DEFAULT: usize = 100;

/// Longest delimiter for grouping keys.
pub const DELIMITER_BYTES_MAX: usize = 64;

/// Maximum number of events in one response to a long poll.
pub const WATCH_POLL_EVENTS: usize = 1_000;

/// Bytes after which a response to a long poll takes no more events.
pub const WATCH_POLL_BYTES: usize = 1024 * 1024;

/// The same within the first unit of a response. The next poll continues a larger unit.
pub const WATCH_POLL_UNIT_BYTES: usize = 8 * 1024 * 1024;

/// The time for which a long poll waits for the rest of that unit.
pub const WATCH_POLL_UNIT_WAIT: Duration = Duration::from_secs(2);

/// Shortest token that a client may choose, in bytes: a random one of this length cannot be guessed.
pub const TOKEN_BYTES_MIN: usize = 32;

/// Longest token that a client may choose, in bytes.
pub const TOKEN_BYTES_MAX: usize = 255;

/// Size at which the audit log begins a new file, in bytes.
pub const AUDIT_FILE_BYTES: u64 = 64 * 1024 * 1024;

/// Most files of the audit log: the oldest is deleted.
pub const AUDIT_FILES_MAX: usize = 8;

/// Records of the audit log that wait for the disk; further ones are left out.
pub const AUDIT_QUEUE_RECORDS: usize = 4096;

/// Longest path in the audit log, in bytes.
pub const AUDIT_TARGET_BYTES: usize = 1024;

/// How long a browser remembers what a web page of another origin may send, in seconds.
pub const CORS_PREFLIGHT_SECONDS: u32 = 600;

/// Longest body with the keys of a restore: a portion of 1 MiB and the longest value, in base64.
pub const RESTORE_KEYS_BYTES_MAX: usize = 4 * 1024 * 1024;
