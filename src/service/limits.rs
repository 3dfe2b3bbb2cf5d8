//! The limits of the service: timeouts, intervals, sizes and counts.

mod batches;
mod etcd;

use std::time::Duration;

pub use batches::*;
pub use etcd::*;

/// The longest timeout of a request: a client that needs longer repeats the request.
pub const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// The default of the most watches that a node serves for one user. They wait most of the time, so
/// they do not count as requests.
pub const WATCHES_MAX: usize = 20_000;

/// The limit of watches divided by this is the reserve beyond it, for users that hold few.
pub const WATCHES_RESERVE_DIVISOR: usize = 5;

/// The memory budget of a node whose memory is unknown, or between 1 and 8 GiB.
pub const MEMORY_BUDGET_BYTES_DEFAULT: usize = 256 * 1024 * 1024;

/// The smallest memory budget: the longest request and its result fit.
pub const MEMORY_BUDGET_BYTES_MIN: usize = 16 * 1024 * 1024;

/// The longest body or result that is not reserved: the limit on requests bounds their memory, and
/// they never wait.
pub const MEMORY_UNRESERVED_BYTES: usize = 16 * 1024;

/// The longest body or result that does not wait behind longer ones.
pub const MEMORY_SMALL_BYTES: usize = 256 * 1024;

/// The time for which work for another node waits for memory; then that node tries again.
pub const MEMORY_PEER_WAIT_MAX: Duration = Duration::from_millis(500);

/// The most bytes that a scan reserves before it reads a page.
pub const MEMORY_SCAN_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The bytes that are reserved for a page of an eventual namespace: the page, and the rows that are
/// read at a time.
pub const MEMORY_EVENTUAL_PAGE_BYTES: usize = SCAN_PAGE_BYTES_MAX + 2 * 1024 * 1024;

/// The most memory of a set or a map that is read without a reservation.
pub const SMALL_KEY_BYTES: usize = 256 * 1024;

/// The most memory of a set or a map that is read within the reservation of a page.
pub const PAGE_KEY_BYTES: usize = 1024 * 1024;

/// Larger sets and maps that a node measures at the same time.
pub const LARGE_KEY_READS_MAX: usize = 2;

/// The bytes of dropped values after which a portion of a batch starts no further read.
pub const BATCH_DROPPED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The most bytes of changes in one frame to another node; one log entry can change more.
pub const CHANGES_PART_BYTES: usize = 4 * 1024 * 1024;

/// The first pause of a request that waits for a leader; changes that this node sees end it early.
pub const RETRY_PAUSE_FIRST: Duration = Duration::from_millis(50);

/// The longest such pause.
pub const RETRY_PAUSE_MAX: Duration = Duration::from_millis(400);

/// The first pause of a request whose groups were just replaced: the new ones serve one commit later.
pub const RESHARDED_PAUSE: Duration = Duration::from_millis(5);

/// How long a request that needs the cluster time waits for the first comparison of the clocks.
pub const CLUSTER_TIME_WAIT_MAX: Duration = Duration::from_secs(1);

/// How often it looks for the result.
pub const CLUSTER_TIME_POLL: Duration = Duration::from_millis(20);

/// The interval at which a node without a replica looks for the successor of a suspected leader.
pub const LEADER_SEARCH_EVERY: Duration = Duration::from_millis(50);

/// The age of a forwarded request from which it follows leaders and suspicions. Most are answered sooner.
pub const FORWARD_WATCH_AFTER: Duration = Duration::from_millis(10);

/// The time that a node which is not suspected has for its answer once another one leads, in addition to
/// two round trips.
pub const DEPOSED_WAIT_MAX: Duration = Duration::from_millis(50);

/// The same for a write without an idempotency key, whose outcome is unknown afterwards.
pub const DEPOSED_WRITE_WAIT_MAX: Duration = Duration::from_secs(1);

/// The longest attempt of a forwarded read before the next node is tried.
pub const READ_ATTEMPT_MAX: Duration = Duration::from_secs(1);

/// The longest attempt of a write with an idempotency key before it is proposed again: the key
/// prevents a second effect, so a leader that hangs does not use up the whole timeout.
pub const IDEMPOTENCY_ATTEMPT_MAX: Duration = Duration::from_secs(2);

/// How long a keyed write without a user to an eventual namespace is compared with those of all users,
/// after `auth open`: the time for which idempotency keys are promised.
pub const USER_KEYS_LOOKUP: Duration = Duration::from_secs(15 * 60);

/// The time for which proposals name the index from the last response of their group; after it the
/// node asks its own replica. Much shorter than the life of an idempotency record.
pub const KNOWN_INDEX_AGE_MAX: Duration = Duration::from_secs(60);

/// The time by which a node gives up forwarded work earlier than the origin, so that its response
/// arrives.
pub const FORWARD_MARGIN: Duration = Duration::from_millis(50);

/// The time after its deadline in which a proposal may still report its result.
pub const PROPOSAL_GRACE: Duration = Duration::from_millis(100);

/// The most concurrent transactions of the deletion of a range, for keys that have changed since its scan.
pub const CHANGED_DELETES_PARALLEL_MAX: usize = 128;

/// The most comparisons and operations of a transaction together: they block their group while they
/// are applied.
pub const TXN_OPS_MAX: usize = 128;

/// The most bytes of keys, values and patches in a transaction: it is one log entry.
pub const TXN_BYTES_MAX: usize = 1024 * 1024;

/// The most linearizable reads of one group that wait at a node for the read index of the leader;
/// one more is forwarded to the leader.
pub const READ_INDEX_QUEUE_MAX: usize = 16_384;

/// The most read index requests of one node for one group in progress at a time; reads that arrive
/// meanwhile share the next one.
pub const READ_INDEX_ROUNDS_MAX: usize = 2;

/// With a distant leader, one more begins this part of a round trip after the last one.
pub const READ_INDEX_ROUNDS_PER_ROUND_TRIP: u32 = 16;

/// The most that are in progress then.
pub const READ_INDEX_DISTANT_ROUNDS_MAX: usize = 32;

/// A voter relays the writes of a node if the leader is at least so many times as far away.
pub const RELAY_DISTANCE_DIVISOR: u32 = 4;

/// The timeout of a read index request; after it the reads are forwarded to the leader.
pub const READ_INDEX_WAIT_MAX: Duration = Duration::from_millis(500);

/// The time for which a read waits for the local replica to apply the read index before it is
/// forwarded.
pub const FOLLOWER_LAG_WAIT_MAX: Duration = Duration::from_millis(100);

/// For how long etcd's reads and relayed writes go past a near follower that has failed or delayed one.
pub const NEAR_FOLLOWER_SKIPPED_MIN: Duration = Duration::from_secs(5);

/// The same after repeated failures.
pub const NEAR_FOLLOWER_SKIPPED_MAX: Duration = Duration::from_secs(60);

/// A relayed write counts as delayed after this time and [`RELAY_SLOW_ROUND_TRIPS`] to the leader.
pub const RELAY_SLOW_AFTER: Duration = Duration::from_millis(150);

/// A direct write takes two.
pub const RELAY_SLOW_ROUND_TRIPS: u32 = 4;

/// The time in which a replica must apply what a session requires before the next one is tried.
pub const SESSION_WAIT_MAX: Duration = Duration::from_secs(1);

/// The time for which one node follows a lock for another one before it returns the current state.
pub const LOCK_WAIT_STEP: Duration = Duration::from_secs(5);

/// The timeout for leaving a lock queue after the wait has ended.
pub const LOCK_LEAVE_MAX: Duration = Duration::from_secs(5);

/// The time before its deadline at which a request stops waiting in a lock queue, to leave it.
pub const LOCK_LEAVE_MARGIN: Duration = Duration::from_millis(500);

/// The most groups whose minimum epoch is raised in parallel for one change of a namespace.
pub const EPOCH_FENCE_PARALLEL_MAX: usize = 64;

/// The time for which a node that changed the catalog waits for its own catalog to contain the
/// change before it responds.
pub const CATALOG_APPLY_WAIT_MAX: Duration = Duration::from_secs(2);

/// The longest text of a cursor: the positions of a thousand groups and the longest key fit.
pub const CURSOR_TEXT_BYTES_MAX: usize = 32 * 1024;

/// The most items of one page of a scan.
pub const SCAN_LIMIT_MAX: usize = 10_000;

/// The bytes of keys and values after which a page, or a portion of a stream, ends early.
pub const SCAN_PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The most bytes that a scan buffers, over all of its groups.
pub const SCAN_BUFFER_BYTES: usize = 4 * 1024 * 1024;

/// The fewest bytes that a scan requests from a group at a time, however many groups there are.
pub const SCAN_CHUNK_BYTES_MIN: usize = 8 * 1024;

/// The rows that a scan requests from a group at a time.
pub const SCAN_CHUNK_ROWS_MAX: usize = 2_048;

/// The most groups that one scan reads in parallel.
pub const SCAN_PARALLEL_MAX: usize = 16;

/// The most rows that one count request reads.
pub const COUNT_ROWS_MAX: usize = 16_384;

/// Keys that a count of an eventual namespace reads before it looks at the time.
pub(crate) const EVENTUAL_COUNT_PAGE_KEYS: usize = 1024;

/// Bytes of the row keys in the cursor of a count, which must fit into a header that proxies accept.
pub(crate) const COUNT_EDGES_BYTES_MAX: usize = 4 * 1024;

/// The timeout of a group for one portion of a stream; after it the stream ends with an error.
pub const SCAN_CHUNK_WAIT_MAX: Duration = Duration::from_secs(10);

/// The timeout of one replica for a page or for changes before the next one is tried.
pub const REPLICA_READ_ATTEMPT_MAX: Duration = Duration::from_secs(2);

/// The time for which a replica waits to apply the required index before it responds that it lags.
pub const REPLICA_READ_LAG_WAIT_MAX: Duration = Duration::from_millis(500);

/// The pause before replicas that could not respond are tried again.
pub const REPLICA_READ_RETRY: Duration = Duration::from_millis(100);

/// The bytes of changes that a watch reads at a time, and so the most that it buffers for a slow
/// client.
pub const WATCH_READ_BYTES: usize = 64 * 1024;

/// The bytes of changes that are matched against the watches at a time.
pub const WATCH_DISPATCH_BYTES: usize = 1024 * 1024;

/// The interval of bookmarks: every watch gets one at least every second, with a margin for a late
/// timer.
pub const WATCH_BOOKMARK_EVERY: Duration = Duration::from_millis(900);

/// The number of parts of the watches that get their bookmarks in turn, so that they do not all
/// wake up at once.
pub const WATCH_TICK_PHASES: usize = 8;

/// The time for which a watch looks for replicas that have the changes that it needs; after it the
/// watch ends.
pub const WATCH_SEEK_MAX: Duration = Duration::from_secs(10);

/// The bytes of changes that a node buffers of a group without a local replica.
pub const CHANGE_BUFFER_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The time for which a request for the changes of a remote group waits for new ones.
pub const CHANGE_BUFFER_WAIT: Duration = Duration::from_secs(5);

/// The most bytes of changes in one response to another node.
pub const CHANGE_BUFFER_RESPONSE_BYTES: usize = 512 * 1024;

/// The time for which a remote group is still followed after its last watch has ended.
pub const CHANGE_BUFFER_LINGER: Duration = Duration::from_secs(10);

/// The time that unreachable replicas have to return when all others respond that the requested
/// history is trimmed.
pub const REPLICA_READ_TRIMMED_WAIT_MAX: Duration = Duration::from_secs(1);

/// The interval at which a node sums up the usage of each namespace over its groups.
pub const USAGE_TICK: Duration = Duration::from_secs(1);

/// The number of usage intervals for which a namespace without a quota is summed up after a request
/// for its usage.
pub const USAGE_REQUESTED_TICKS: u32 = 60;

/// The time for which a description of a namespace waits for its first sum: longer than the slowest
/// node may take to respond, far shorter than any client waits.
pub const USAGE_FIRST_MAX: Duration = Duration::from_millis(1_500);

/// The shortest interval between two writes of the file with the last known usage.
pub const USAGE_STORE_PAUSE: Duration = Duration::from_secs(10);

/// The most figures in that file, one for each namespace in each group. It then stays below 1 MiB.
pub const USAGE_STORED_MAX: usize = 30_000;

/// The shortest interval between two usage sums, however many requests wait for a first one: they
/// share the next.
pub const USAGE_PAUSE: Duration = Duration::from_millis(20);

/// Longest time for which a request waits for the newest users and tokens, unless it changes the cluster.
pub const ACCESS_CONFIRM_MAX: Duration = Duration::from_millis(500);

/// Time after a failed attempt in which other requests do not wait for them.
pub const ACCESS_CONFIRM_PAUSE: Duration = Duration::from_secs(2);

/// Interval in which a streamed response checks whether its client may still read it; a change of the
/// catalog causes a check at once.
pub const ACCESS_CHECK_MAX: Duration = Duration::from_secs(60);

/// How often a leader looks at the intents and decisions of transactions across groups.
pub const TXN_RESOLVER_TICK: Duration = Duration::from_millis(100);

/// How often it does while it has none.
pub const TXN_RESOLVER_IDLE_TICK: Duration = Duration::from_millis(250);

/// The age of an intent or a decision at which its coordinator is asked whether it still works on it, and
/// the time between two such questions.
pub const TXN_ASK_AFTER: Duration = Duration::from_millis(500);

/// How long a coordinator may take to answer that, besides two round trips.
pub const TXN_ASK_MAX: Duration = Duration::from_millis(500);

/// Most transactions that a node resolves at a time.
pub const TXN_RESOLVING_MAX: usize = 1024;

/// How long one attempt to end a transaction in the background takes at most.
pub const TXN_SETTLE_MAX: Duration = Duration::from_secs(5);

/// Most finished transactions of one primary that a node remembers in order to remove their decisions.
pub const TXN_FORGET_MAX: usize = 1024;

/// Most commands that wait for locks at a node, and most transactions that wait for the same keys at their coordinator.
pub const TXN_WAITERS_MAX: usize = 8192;

/// Most comparisons and operations in a batch of transactions.
pub const TXN_BATCH_OPS_MAX: usize = 512;

/// For so many batches after one has met a lock in a group, they wait for that group before they try the others.
pub const TXN_BATCH_CONTENDED_FOR: u8 = 16;

/// The time and the round trips for which a finished member of a batch waits for the groups of other members.
pub const TXN_BATCH_STRAGGLER_WAIT: (Duration, u32) = (Duration::from_millis(100), 2);

/// Longest wait for the callers of the last batch to join the next one. No lock is held meanwhile.
pub const TXN_BATCH_LINGER_MAX: Duration = Duration::from_millis(10);

/// The time and the round trips after which a transaction no longer holds up others at its coordinator.
pub const TXN_TURN_MAX: (Duration, u32) = (Duration::from_secs(1), 20);

/// The same for a batch. A second batch beside a slow one would only lengthen the queues at the leaders.
pub const TXN_BATCH_TURN_MAX: (Duration, u32) = (Duration::from_secs(4), 20);

/// The time and the round trips after which a batch stops waiting for one lock.
pub const TXN_LOCK_STUCK_AFTER: (Duration, u32) = (Duration::from_secs(2), 10);

/// The time and the round trips that a transaction must have left to get a lock for which it has waited.
pub const TXN_COMMIT_RESERVE: (Duration, u32) = (Duration::from_millis(20), 5);

/// How often a request that waits for a lock checks that its group has the same leader.
pub const TXN_LOCK_RECHECK: Duration = Duration::from_millis(100);

/// How often in a row a transaction reads without the log, if entries are applied meanwhile.
pub const UNLOGGED_READ_TRIES: usize = 8;

/// The pause before a command is proposed again that a lease has kept from its keys.
pub const TXN_LOCK_RETRY: Duration = Duration::from_millis(10);

/// Most pauses in a row for which the cut of a scan waits: one of another node may end meanwhile.
pub const SNAPSHOT_PAUSES_MAX: u32 = 2;

/// The failed readings after which the cut of a scan also holds back the end of leases.
pub const SNAPSHOT_READINGS_BESIDE_LEASES: u32 = 2;

/// The most late finishes of a view, which its cursors list. A scan that finds more takes a snapshot.
pub const VIEW_LATE_FINISHES_MAX: usize = 512;

/// The age at which a scan renews its view of a namespace without a history. Such a view lasts for a minute.
pub const VIEW_RENEW_AFTER_MS: u64 = 5_000;

/// The bytes of changes that one read for such a renewal asks for.
pub const VIEW_RENEW_READ_BYTES: usize = 256 * 1024;

/// Groups whose indexes are read at the same time for a cut.
pub const CUT_READS_MAX: usize = 64;

/// The most namespaces whose requests a node counts each by itself; all others share their counts.
pub const COUNTED_NAMESPACES_MAX: usize = 1024;

/// The namespaces whose counts a thread finds without a lock.
pub const RECENT_NAMESPACES: usize = 8;

/// The bytes of a namespace's history that do not count for its quota: a small namespace can then be
/// changed, and emptied and filled again, as if it had none.
pub const HISTORY_FREE_BYTES: u64 = 1024 * 1024;

/// The groups that are asked at the same time what is attached to a lease.
pub const LEASE_GROUPS_AT_ONCE: usize = 32;

/// How often a read looks for the remaining time of a key that is written meanwhile.
pub(crate) const TTL_LOOKUPS_MAX: usize = 4;

/// How long the revocation of a lease waits for the number of its keys in other groups.
pub(crate) const LEASE_COUNT_MAX: Duration = Duration::from_millis(500);

/// The approximate bytes of attached keys in one response of such a group.
pub const LEASE_PAGE_BYTES: usize = 64 * 1024;

/// How long a node remembers that a user has the rights to what is attached to a lease, for further
/// keys that the user attaches. A change of the user's rights ends this at once.
pub const LEASE_APPROVAL_KEEP: Duration = Duration::from_secs(1);

/// The most such approvals of a node; beyond them each request is checked anew.
pub const LEASE_APPROVALS_MAX: usize = 1024;

/// Most leases or locks on a page of their list, and most rows of one read for it.
pub const LIST_ITEMS_MAX: usize = 1_000;

/// Most reads of groups for one page of the list of leases.
pub const LIST_READS_MAX: usize = 16;

/// How long such reads are begun, and then how long the remaining times of the leases are asked for.
pub const LIST_STEP_MAX: Duration = Duration::from_millis(500);

/// How long a list of leases or locks with `partial=1` waits for the groups, before it goes on without the silent ones.
pub const LIST_SILENCE_MAX: Duration = Duration::from_millis(1_500);

/// Most leases of a page whose remaining times are asked for at once.
pub const LIST_TIMES_AT_ONCE: usize = 256;

/// Most times that the indexes of all groups are read for a cut.
pub const CUT_READINGS_MAX: u32 = 20;

/// How long a planned stop waits for the writes of other nodes.
pub const STOP_FORWARDED_WRITES_MAX: Duration = Duration::from_secs(2);

const _: () = assert!(
    tetrarch_model::limits::RESULT_BYTES_MAX + TXN_OPS_MAX * 400
        < tetrarch_peer::limits::PEER_FRAME_BYTES_MAX,
    "the longest reply fits into a frame, with the metadata and the content type of each row"
);
