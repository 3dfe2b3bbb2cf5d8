//! Limits of the package `peer`.

use std::time::Duration;

/// Longest payload of one frame, in bytes. A frame must fit into memory at both ends; larger bodies
/// are sent in chunks.
pub const PEER_FRAME_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Most bytes queued on a connection, for each of control frames, calls, Raft's streams and other streams.
/// A gigabit link carries 125 MB per second. A queue
/// that does not drain in a fraction of that means overload, and the caller must get an error.
pub const PEER_QUEUE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Most frames in each of these queues: limits the memory of tiny messages. All streams can be opened at once.
pub const PEER_QUEUE_FRAMES_MAX: usize = PEER_STREAMS_MAX / 2;

/// Most frames of a connection that have arrived in part. Released nodes accept no more.
pub const PEER_PARTIAL_FRAMES_MAX: usize = 6;

/// Bytes written to the socket at once on a fast link. A control message that arrives meanwhile waits
/// for them.
pub const PEER_WRITE_BATCH_BYTES: usize = 256 * 1024;

/// Bytes written to the socket at once on a slow link: 16 ms at 8 Mbit/s.
pub const PEER_WRITE_BATCH_BYTES_MIN: usize = 16 * 1024;

/// Time for one write to the socket beyond which the following ones are shorter.
pub const PEER_WRITE_SLOW: Duration = Duration::from_millis(20);

/// Unsent bytes in a socket from which on the kernel accepts no more. No message can overtake them.
pub const PEER_SOCKET_UNSENT_BYTES: u32 = 32 * 1024;

/// Longest round trip by which time limits grow, so that an overloaded link does not lift them.
pub const PEER_ROUND_TRIP_COUNTED_MAX: Duration = Duration::from_secs(1);

/// Round trips by which the timeout of a call in the background grows: its own, and one that the other node makes.
pub const PEER_CALL_ROUND_TRIPS: u32 = 2;

/// Most calls of one connection and priority that run at the same time; more are rejected as overload. A node can
/// forward all of its clients' requests to one leader.
pub const PEER_CALLS_RUNNING_MAX: usize = 8 * 1024;

/// Most open streams in each share of a connection. It is twice what the groups or the namespaces need, since a stream
/// that has ended counts until both ends have noticed. The packages that open streams assert that.
pub const PEER_STREAMS_MAX: usize = 64 * 1024;

/// Most open streams that release 0.6.0 accepts on a connection, of both shares together.
pub const PEER_OLDER_STREAMS_MAX: usize = 8 * 1024;

/// The part of these that is left to Raft: enough for one node to lead a thousand groups and all homes.
pub const PEER_OLDER_RAFT_STREAMS: usize = 1536;

/// Most bytes of one stream that are in flight or not yet read, per direction. Enough for a gigabit
/// link with a round trip of 16 ms.
pub const PEER_STREAM_WINDOW_BYTES: u32 = 2 * 1024 * 1024;

/// Bytes of the window that a stream message uses in addition to its length: limits the memory of
/// tiny messages.
pub const PEER_STREAM_MESSAGE_COST: u32 = 1024;

/// Messages that wait between a stream's task and its reader; the window limits the rest.
pub const PEER_STREAM_QUEUE: usize = 16;

/// Interval of keepalive pings on a connection.
pub const PEER_PING_EVERY: Duration = Duration::from_millis(500);

/// Time without any received byte after which a connection is considered dead: six pings were not
/// answered.
pub const PEER_SILENCE_MAX: Duration = Duration::from_secs(3);

/// Pings whose median is the round-trip time of a connection.
pub const PEER_ROUND_TRIP_SAMPLES: usize = 5;

/// The round-trip time from which a node counts as distant: further messages that save a round trip are
/// then worth their CPU time.
pub const PEER_DISTANCE_MIN: Duration = Duration::from_millis(5);

/// How late a timer may be handled on an idle node.
pub const PEER_LAG_IGNORED: Duration = Duration::from_millis(2);

/// Ticks of [`SUSPICION_TICK`] after which a third of a late one still counts: the age of the oldest timed ping.
pub const PEER_LAG_TICKS: u32 = 50;

/// Interval at which a node looks for bytes from each other one.
pub const SUSPICION_TICK: Duration = Duration::from_millis(50);

/// Time without any byte from a node after which it is suspected, unless the heartbeat is set longer.
pub const SUSPICION_SILENCE: Duration = Duration::from_millis(700);

/// Time without any byte from or to a node after which it is pinged. It determines the cost of an idle
/// cluster: about four pings a second for each pair of nodes.
pub const SUSPICION_PING_AFTER: Duration = Duration::from_millis(200);

/// Interval of the pings to a node that does not answer.
pub const SUSPICION_PING_EVERY: Duration = Duration::from_millis(100);

/// Round trips that are added to [`SUSPICION_SILENCE`]: enough to replace a broken connection.
pub const SUSPICION_ROUND_TRIPS: u32 = 4;

/// Longest round trip that counts for the limit of silence.
pub const SUSPICION_ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

/// Time for which the limit of silence is doubled after a false suspicion.
pub const SUSPICION_DOUBLED_FOR: Duration = Duration::from_secs(60);

/// Time limit for each step of connecting: TCP, TLS, a request for the upgrade, the handshake. Each takes a round trip.
pub const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Time that an attempt to connect waits for a name lookup, before its own time limit begins. The lookup goes on, and
/// the next attempt uses its result.
pub const PEER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Time that it waits instead if it can try the node's last known addresses.
pub const PEER_LOOKUP_FALLBACK_AFTER: Duration = Duration::from_millis(250);

/// Time that one address of a host name has before the next one is tried in parallel, as RFC 8305
/// recommends. With many addresses it is shorter, so that all are tried in time.
pub const PEER_DIAL_STAGGER: Duration = Duration::from_millis(250);

/// Most addresses of a host name that are tried in parallel.
pub const PEER_ADDRESSES_MAX: usize = 16;

/// Time that a call waits for a connection that is being made. Longer than a normal handshake, and
/// short compared with any request's deadline.
pub const PEER_CONNECT_WAIT_MAX: Duration = Duration::from_millis(500);

/// Shortest pause between attempts to connect.
pub const PEER_BACKOFF_MIN: Duration = Duration::from_millis(50);

/// Longest pause between attempts to connect: a node that returns is connected again within this
/// time.
pub const PEER_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// Shortest pause between two attempts to replace a connection by one with renewed certificates.
pub const PEER_RENEW_PAUSE_MIN: Duration = Duration::from_millis(250);

/// How often a node checks whether the calls of a replaced connection have their results.
pub const PEER_REPLACED_CHECK: Duration = Duration::from_millis(100);

/// Most handshakes in progress, with nodes that are not verified yet; further connections get 503.
pub const PEER_HANDSHAKES_MAX: usize = 64;

/// Shortest cluster secret, in bytes: as long as the numbers that it signs.
pub const CLUSTER_SECRET_BYTES_MIN: usize = 32;

/// Longest cluster secret, in bytes.
pub const CLUSTER_SECRET_BYTES_MAX: usize = 1024;

/// Most proofs of the cluster secret that a node accepts within [`PEER_CONNECT_TIMEOUT`]. Only nodes
/// that have the secret can use them up.
pub const PEER_PROOFS_MAX: usize = 4 * 1024;

/// Longest chunk of a bulk transfer, in bytes.
pub const PEER_BULK_CHUNK_BYTES: usize = 1024 * 1024;

/// Chunks of a bulk transfer that wait for the request handler.
pub const PEER_BULK_QUEUE: usize = 4;

/// Most bulk transfers that a node receives at the same time: each uses disk bandwidth that writes
/// need.
pub const PEER_BULK_RECEIVES_MAX: usize = 4;

/// Most bulk transfers to one node at the same time, each of which holds a file descriptor. The node would reject
/// further ones, and a transfer may count here a little longer than there.
pub const PEER_BULK_SENDS_MAX: usize = PEER_BULK_RECEIVES_MAX + 1;

/// Most file descriptors for one other node: both connections, their renewals, and the bulk transfers in both directions.
pub const PEER_DESCRIPTORS_MAX: usize = 4 + 2 * PEER_BULK_SENDS_MAX;

/// Time without progress after which a bulk transfer is aborted.
pub const PEER_BULK_STALL_MAX: Duration = Duration::from_secs(30);

/// Time that the receiver of a bulk transfer has for its reply after the last byte: it makes a
/// snapshot durable and installs it.
pub const PEER_BULK_ANSWER_MAX: Duration = Duration::from_secs(300);

/// The receiver also gets so many times as long as the body took: it reads all of a snapshot again, whose history
/// may have any size.
pub const PEER_BULK_ANSWER_FACTOR: u32 = 4;

/// Most bytes in flight on one simulated link: a gigabit link with a delay of a quarter of a
/// second.
pub const LAB_LINE_BYTES: usize = 32 * 1024 * 1024;

/// Bytes that a simulated link accepts at once: as many as a connection writes at once.
pub const LAB_PIECE_BYTES: usize = PEER_WRITE_BATCH_BYTES;
