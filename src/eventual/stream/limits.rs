//! Limits of the replication streams.

use std::time::Duration;

use crate::limits::EXPORT_FRAME_BYTES_MAX;
use tetrarch_peer::limits::{PEER_FRAME_BYTES_MAX, PEER_QUEUE_BYTES_MAX, PEER_STREAMS_MAX};
use tetrarch_placement::limits::NAMESPACE_IDS_MAX;

const _: () = assert!(
    2 * NAMESPACE_IDS_MAX <= PEER_STREAMS_MAX,
    "each namespace keeps a stream to each node, and may be replacing it"
);

/// Bytes of operations that the streams of all namespaces may send to one node before it has applied them. More would
/// only wait for the queue of the connection.
pub const PEER_UNCREDITED_BYTES_MAX: usize = PEER_QUEUE_BYTES_MAX;

/// State syncs that a node receives from one other node at the same time. Each holds a window and a page at both.
pub const PEER_STATE_SYNCS_MAX: usize = 16;

/// Bytes of one message of operations: large enough that flushes are shared, small enough that ten
/// of them are under way within the window.
pub const STREAM_BATCH_BYTES: usize = 128 * 1024;

/// Bytes that a source may send before the first of them is applied. This is enough for 100 MB/s
/// with 20 ms of network delay and flush.
pub const STREAM_WINDOW_BYTES: u64 = 2 * 1024 * 1024;

/// The smallest congestion window of a stream.
pub const STREAM_WINDOW_BYTES_MIN: u64 = 16 * 1024;

/// How long a stream's messages may queue, beyond their base delay.
pub const STREAM_DELAY_TARGET: Duration = Duration::from_millis(50);

/// How often a stream measures its base delay, which costs it a round trip.
pub const STREAM_DRAIN_EVERY: Duration = Duration::from_secs(10);

/// Bytes that each message uses of the window beside its own length: limits the number of tiny
/// messages.
pub const STREAM_MESSAGE_COST: u64 = 1024;

/// How often a subscriber reports its vector while that changes.
pub const VECTOR_EVERY: Duration = Duration::from_secs(1);

/// How often nodes compare their clocks: one small call to each node for all namespaces together.
pub const CLOCKS_EVERY: Duration = Duration::from_secs(5);

/// How often a node compares its clock while it does not know the cluster time.
pub const CLOCKS_UNKNOWN_EVERY: Duration = Duration::from_millis(200);

/// Ticks of [`VECTOR_EVERY`] for which a subscriber must lack other nodes' operations before a
/// source relays them. The direct path from their origin takes less.
pub const RELAY_AFTER_TICKS: u32 = 2;

/// Further ticks before a source offers rows in place of operations that its log no longer has.
/// Another node may still have them, which costs less.
pub const RELAY_ROWS_AFTER_TICKS: u32 = 10;

/// How long a subscriber asks other sources not to relay operations, while none arrive from their origin
/// and the connection to it delivers a backlog.
pub const RELAY_PUT_OFF_MAX: Duration = Duration::from_secs(120);

/// How long the preferred source of an actor's operations may be silent before another one replaces
/// it.
pub const PRIMARY_KEPT: Duration = Duration::from_secs(2);

/// How long the carrier to another site may get no credit before a standby takes over. A broken connection is
/// noticed sooner.
pub const CARRIER_STALL_MAX: Duration = Duration::from_secs(5);

/// How often a source ends the relays that bypass a carrier. Those that are still needed begin again.
pub const SITE_RELAYS_END_EVERY: Duration = Duration::from_secs(60);

/// Operations of one namespace that wait for those they depend on.
pub const REORDER_BUFFER_OPS_MAX: usize = 64 * 1024;

/// Bytes of these operations. Beyond it the subscriber opens the stream again, in its source's
/// order.
pub const REORDER_BUFFER_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The part of these bytes that each namespace has whatever the others hold: room for a few small operations.
pub const REORDER_OWN_BYTES: usize = 4 * 1024;

/// The remaining bytes of all namespaces of a node together.
pub const REORDER_SHARED_BYTES_MAX: usize = 4 * REORDER_BUFFER_BYTES_MAX;

/// How long an actor counts as ahead after its last operation with a timestamp in the future.
pub const SKEW_KEPT: Duration = Duration::from_secs(60);

/// How often a link with scheduled hours reads the wall clock, which may have been corrected.
pub const LINK_HOURS_CHECK_EVERY: Duration = Duration::from_secs(60);

/// Shortest pause before a stream is opened again.
pub const STREAM_RETRY_MIN: Duration = Duration::from_millis(100);

/// Longest pause before a stream is opened again: a node that returns is found within it.
pub const STREAM_RETRY_MAX: Duration = Duration::from_secs(3);

/// How long a state sync counts as waiting for disk space after its last attempt: its source may be gone.
pub const STATE_SYNC_REFUSAL_KEPT: Duration = Duration::from_secs(30);

/// How long a state sync may make no progress before it is aborted. Both ends compute the digests of
/// all rows without a message: a hundred million take less. The connection notices a dead peer sooner.
pub const STATE_SYNC_STALL_MAX: Duration = Duration::from_secs(600);

/// Groups of digest buckets. Replicas compare the groups first, and then the buckets of those that
/// differ.
pub const BUCKET_GROUPS: usize = 64;

/// How long a member may take to answer a convergence query.
pub const CONVERGENCE_CALL_MAX: Duration = Duration::from_secs(2);

/// Bytes of log that are searched for the oldest operation that a member lacks.
pub const OLDEST_LOOK_BYTES: usize = 4 * 1024 * 1024;

/// How often a node that has joined checks whether it has received its namespaces.
pub const FIRST_SYNC_TICK: Duration = Duration::from_millis(500);

/// Queries to one node that wait for their answers at the same time.
pub const REPLICA_QUERIES_MAX: usize = 32;

/// How often a node that does not leave the cluster asks nodes without a link what they have.
pub const UNLINKED_ASK_EVERY: Duration = Duration::from_secs(10);

/// How often the lag metrics are updated.
pub const LAG_TICK: Duration = Duration::from_secs(1);

/// How long the other end of a stream may be silent when it has something to answer. A broken
/// connection is noticed sooner; this limit is for a stuck stream on a working connection.
pub const STREAM_SILENCE_MAX: Duration = Duration::from_secs(10);

/// How often a subscriber reports its vector without a change, so that a stuck stream is noticed.
pub const STREAM_ASK_EVERY: Duration = Duration::from_secs(30);

/// The longest part of a message with rows. A page may exceed its limits, since a cell is never
/// split, and may be longer than any network message. The parts are short, so that a slow link
/// shows activity regularly.
pub const STATE_SYNC_PART_BYTES: usize = 1024 * 1024;

/// The longest page, all of its parts together: a hundred siblings of maximum length.
pub const STATE_SYNC_PAGE_BYTES_MAX: usize = EXPORT_FRAME_BYTES_MAX;

const _: () = assert!(
    STATE_SYNC_PART_BYTES + 1024 <= PEER_FRAME_BYTES_MAX,
    "a part and its envelope must fit in one network message"
);

/// The longest message on a rate-limited stream: a part of rows, or a batch of operations that ends
/// with one of maximum length. Any other message may have to wait for it.
pub const STREAM_MESSAGE_BYTES: usize = STATE_SYNC_PART_BYTES + 2 * STREAM_BATCH_BYTES;

/// How long a subscriber waits for another state sync to end before it asks its source again.
pub const STATE_SYNC_WAIT_MAX: Duration = Duration::from_secs(60);

/// The first pause between two state syncs that repair a peer's records of lost writes.
pub const LOSS_REPAIR_PAUSE_MIN: Duration = Duration::from_secs(10);

/// The longest of these pauses, which double while the records differ.
pub const LOSS_REPAIR_PAUSE_MAX: Duration = Duration::from_secs(3600);
