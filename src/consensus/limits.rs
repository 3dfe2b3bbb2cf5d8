//! Limits of the module `consensus`.

use std::time::Duration;

/// Interval between two checks whether a replica that has applied nothing yet has started.
pub const APPLIED_RETRY: Duration = Duration::from_millis(10);

/// Entries applied in one step under a group's lock; this bounds how long readers of the group
/// wait.
pub const APPLY_BATCH_ENTRIES: usize = 256;

/// Bytes of entries read from the log at a time when many entries must be applied, as after a
/// restart.
pub const APPLY_READ_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Bytes of a command that may wait in memory for the state machine, as 2,048 of a group may.
pub const APPLY_AHEAD_COMMAND_BYTES_MAX: usize = 16 * 1024;

/// Bytes of entries in one append request (at least one entry): a follower answers only when it has all of them.
pub const APPEND_BYTES_MAX: usize = 1024 * 1024;

/// Append requests in flight to one follower of one group. A larger number only makes smaller
/// batches.
pub const APPEND_WINDOW_REQUESTS: usize = 4;

/// The same for a distant follower: the entries and the commit index of each batch in flight.
pub const APPEND_WINDOW_DISTANT_REQUESTS: usize = 2 * PROPOSAL_QUEUE_DISTANT_BATCHES_MAX;

/// Bytes of append requests in flight to one follower of one group.
pub const APPEND_WINDOW_BYTES: usize = 4 * 1024 * 1024;

/// Bytes of all groups that wait for the connection to a follower, beyond which each group has only one
/// request in flight.
pub const APPEND_BACKLOG_BYTES: usize = 8 * 1024 * 1024;

/// Bytes of entries in the first request of a stream, beyond which the leader first asks which of them the
/// follower has.
pub const APPEND_UNCHECKED_BYTES: usize = 64 * 1024;

/// Checkpoints after which a follower that has not caught up is reported.
pub const CATCH_UP_CHECKPOINTS_MAX: u32 = 2;

/// How old the log of a follower that keeps up may be, besides three round trips.
pub const FOLLOWER_DELAY_MAX: Duration = Duration::from_millis(100);

/// How long a commit index may wait for the next entries of a busy group, so that both reach a
/// follower in one request. Stale reads, sessions and watches at followers see an entry later by as
/// much.
pub const COMMIT_HOLD_MAX: Duration = Duration::from_millis(5);

/// Maximum number of commit indexes that are sent at once after some have waited in vain.
pub const COMMIT_HOLD_SKIPS_MAX: u32 = 64;

/// Bytes of the long requests and replies that a relay holds for other nodes.
pub const RELAYED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Bytes of a relayed message that does not count for that, such as a heartbeat.
pub const RELAYED_SHORT_BYTES: usize = 16 * 1024;

/// Bytes of a checkpoint read and sent at a time.
pub const SNAPSHOT_CHUNK_BYTES: usize = 512 * 1024;

/// How long a follower may take to answer an append request before the stream is closed, not
/// counting the time in which the connection delivers a backlog.
pub const STREAM_ANSWER_MAX: Duration = Duration::from_secs(5);

/// How long the reply to a heartbeat, a vote request or a transfer still counts: the default timeout of a request.
pub const RAFT_ANSWER_MAX: Duration = Duration::from_secs(5);

/// The pause before a new group asks a voter again that has not opened it yet.
pub const FIRST_VOTE_RETRY: Duration = Duration::from_millis(50);

/// Proposals that wait for one group; one more is rejected (503).
pub const PROPOSAL_QUEUE_QUEUE_MAX: usize = 8192;

/// Bytes of proposals that wait or are in flight for one group; more are rejected (503).
pub const PROPOSAL_QUEUE_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Longest command: a little less than a third of the smallest `segment-mib`.
pub const COMMAND_BYTES_MAX: usize = 3 * 1024 * 1024 - 4096;

/// Most bytes that the entry of a command has beside it: a version and a log id.
pub const ENTRY_HEAD_BYTES_MAX: usize = 64;

/// Proposals in one batch.
pub const PROPOSAL_QUEUE_BATCH_ENTRIES_MAX: usize = 512;

/// Bytes of a batch with more than one proposal.
pub const PROPOSAL_QUEUE_BATCH_BYTES_MAX: usize = APPEND_BYTES_MAX;

/// Bytes of the longest command that may overtake others.
pub const PROPOSAL_QUEUE_URGENT_BYTES_MAX: usize = 8 * 1024;

/// Bytes from which on a batch counts as full: they then cost far more than its messages.
pub const PROPOSAL_QUEUE_FULL_BYTES: usize = 256 * 1024;

/// Batches in flight per group when each takes longer than [`PROPOSAL_QUEUE_LINGER_MAX`] or is
/// full.
pub const PROPOSAL_QUEUE_BATCHES_MAX: usize = 4;

/// Batches that a group with distant followers begins in one round trip. A proposal waits for at most that part
/// of a round trip.
pub const PROPOSAL_QUEUE_BATCHES_PER_ROUND_TRIP: u32 = 16;

/// The shortest time between two such batches, which bounds their CPU time.
pub const PROPOSAL_QUEUE_DISTANT_GAP_MIN: Duration = Duration::from_millis(2);

/// Such batches in flight. Full ones count towards [`PROPOSAL_QUEUE_BATCHES_MAX`] instead.
pub const PROPOSAL_QUEUE_DISTANT_BATCHES_MAX: usize = 24;

/// Flushed batches that wait for their flush notice; a further one gets none.
pub const NOTICE_QUEUE_MAX: usize = 64;

/// How long the entry of a flush notice may stay uncommitted before the leader withdraws its notices, besides
/// [`NOTICE_PENDING_ROUND_TRIPS`]. Linearizable reads wait meanwhile.
pub const NOTICE_PENDING_MAX: Duration = Duration::from_millis(100);

/// See [`NOTICE_PENDING_MAX`].
pub const NOTICE_PENDING_ROUND_TRIPS: u32 = 2;

/// A node with at most so many replicas does not quiesce groups with distant followers, since the next write would
/// take another round trip. With more, the heartbeats cost too much.
pub const QUIESCE_DISTANT_REPLICAS_MAX: usize = 32;

/// How long a proposal waits for the batch before it to finish, so that more proposals share the
/// cost of a batch. It is about the duration of a batch on a busy machine, and short compared with
/// the latency between distant nodes.
pub const PROPOSAL_QUEUE_LINGER_MAX: Duration = Duration::from_millis(10);

/// A busy group waits for this fraction (one divided by the number) of a batch's duration before
/// the next batch.
pub const PROPOSAL_QUEUE_PAUSE_PART: u32 = 4;

/// Maximum wait of a busy group before the next batch.
pub const PROPOSAL_QUEUE_PAUSE_MAX: Duration = Duration::from_millis(3);

/// Proposals in a batch from which on a group counts as busy.
pub const PROPOSAL_QUEUE_PAUSE_ENTRIES_MIN: usize = 4;

/// A group pauses between two batches only if they take at least this much longer than on idle
/// nodes.
pub const PROPOSAL_QUEUE_DELAY_MIN: Duration = Duration::from_millis(1);

/// Maximum wait before the next batch while the nodes are busy.
pub const PROPOSAL_QUEUE_BUSY_PAUSE_MAX: Duration = Duration::from_millis(10);

/// The shortest batch of at least this period counts as the duration on idle nodes.
pub const PROPOSAL_QUEUE_SHORTEST_WINDOW: Duration = Duration::from_secs(30);

/// How long after the last batch a group still counts as busy.
pub const PROPOSAL_QUEUE_BUSY_VALID: Duration = Duration::from_millis(100);

/// Linearizable reads that wait for one group, and those of all groups that wait for the next
/// leadership check; one more is rejected (503).
pub const BARRIER_QUEUE_MAX: usize = 65_536;

/// Quorum rounds for reads in flight per group; reads that arrive meanwhile share the next round.
pub const BARRIER_ROUNDS_MAX: usize = 2;

/// How long one quorum round may take before its readers get an error.
pub const BARRIER_WAIT_MAX: Duration = Duration::from_secs(5);

/// Minimum interval between the starts of two rounds of leadership checks, unless no round is in
/// flight.
pub const CHECK_LEADER_LINGER_MAX: Duration = Duration::from_millis(5);

/// Rounds of leadership checks in flight from one node, and requests in flight to one node, which
/// may not answer while other nodes complete the rounds. The limit is large enough for the longest
/// network delays.
pub const CHECK_LEADER_ROUNDS_MAX: usize = 512;

/// How long a node may take to answer a leadership check; its answer is ignored after that.
pub const CHECK_LEADER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Entries in one append request.
pub const APPEND_ENTRIES_MAX: u64 = 1024;

/// How long the target of a leadership transfer may take to receive the present entries, besides three
/// round trips. No proposal is held back meanwhile.
pub const LEADER_TRANSFER_TRIAL_MAX: Duration = Duration::from_millis(500);

/// How long a leadership transfer waits, with proposals held back, for the target to receive all
/// entries, besides two round trips and the time that the earlier entries took.
pub const LEADER_TRANSFER_CATCH_UP_MAX: Duration = Duration::from_millis(100);

/// How long proposals are held back until the target takes over leadership, besides three round trips.
pub const LEADER_TRANSFER_MAX: Duration = Duration::from_millis(500);

/// How often a leadership transfer checks whether the target has caught up.
pub const LEADER_TRANSFER_TICK: Duration = Duration::from_millis(2);

/// Entries that a target may lack when a leadership transfer begins.
pub const LEADER_TRANSFER_LAG_MAX: u64 = 512;

/// How often a leader checks whether a group should be led by its preferred node.
pub const LEADER_BALANCE_TICK: Duration = Duration::from_millis(200);

/// Interval of the leader balance check while this node leads only groups that prefer it.
pub const LEADER_BALANCE_REST: Duration = Duration::from_secs(1);

/// How long the preferred leader must have been connected before leadership is transferred to it.
pub const LEADER_BALANCE_STABLE_MIN: Duration = Duration::from_secs(2);

/// Leadership transfers in flight from one node. A failed transfer costs its group an election, so
/// the number is small.
pub const LEADER_BALANCE_IN_FLIGHT_MAX: usize = 2;

/// How long a node's disk must have been without trouble before the node may lead again.
pub const DISK_WELL_AFTER: Duration = Duration::from_secs(10);

/// How long another node's report that its disk is in trouble is valid. The node's requests for
/// commit reports carry it, and several of them may be lost.
pub const DISK_REPORT_MAX: Duration = Duration::from_secs(3);

/// Leadership transfers in flight from an unfit node: each group that it still leads may be rejecting writes.
pub const RELIEF_TRANSFERS_MAX: usize = 32;

/// How long a group whose leadership transfer failed waits for the next attempt while the node is unfit.
pub const RELIEF_RETRY: Duration = Duration::from_secs(1);

/// Heartbeat intervals without a leader during which an unfit node does not campaign.
/// They are enough for the other nodes to wait for the end of a lease and for their
/// election timeouts, and to try a second time.
pub const UNFIT_ELECTION_BEATS: u32 = 20;

/// How often a node compares its replicas with the catalog, in addition to watching the catalog.
pub const HOSTING_TICK: Duration = Duration::from_millis(100);

/// Interval of the comparison with the catalog once all replicas match it: nothing is missing then.
pub const HOSTING_REST: Duration = Duration::from_secs(5);

/// How often the driver checks for the next step of a replica move.
pub const MOVE_TICK: Duration = Duration::from_millis(200);

/// Interval of the check for moves while the catalog requires none; a change of the catalog notifies
/// the driver.
pub const MOVE_REST: Duration = Duration::from_secs(1);

/// How long one step of a replica move may take; a joint membership change needs two commits.
pub const MOVE_STEP_MAX: Duration = Duration::from_secs(10);

/// Entries that a new replica may lack when it becomes a voter.
pub const MOVE_LAG_MAX: u64 = 256;

/// How long a catalog command of the node itself may take before it is retried.
pub const CATALOG_PROPOSE_MAX: Duration = Duration::from_secs(5);

/// Interval between two attempts to advance the bootstrap.
pub const FOUND_RETRY: Duration = Duration::from_millis(100);

/// How long a founding member may take to store the bootstrap record.
pub const FOUND_CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node may take to list the members that it knows.
pub const MEMBER_LIST_MAX: Duration = Duration::from_secs(1);

/// How often a starting node asks for that list while it finds no majority.
pub const MEMBER_LIST_PAUSE: Duration = Duration::from_millis(500);

/// A member that has not answered for this long after a start counts as absent.
pub const PEER_ABSENT_AFTER: Duration = Duration::from_secs(2);

/// How long log garbage collection waits until a group knows of its checkpoint.
pub const CHECKPOINT_WAIT_MAX: Duration = Duration::from_secs(5);

/// How long log garbage collection waits until a purge of the log is durable; openraft delays a
/// purge while a follower reads.
pub const PURGE_WAIT_MAX: Duration = Duration::from_secs(1);

/// Multiple of the log budget up to which the log may be as large as new checkpoints.
pub const LOG_BUDGETS_MAX: u64 = 3;

/// The entries that stay for late followers take at most this part of the log budget: a quarter.
pub const LOG_KEPT_PART: u64 = 4;

/// One purge takes this part of a group's log, if checkpoints are incremental.
pub const LOG_PURGED_PART: u64 = 4;

/// Time with few writes after which a node frees the space of its log.
pub const LOG_QUIET_AFTER: Duration = Duration::from_secs(20);

/// Most bytes that are appended in such a time, and that stay of the log then.
pub const LOG_QUIET_BYTES: u64 = 1024 * 1024;

/// Shortest time between two purges for a disk that is only short. Each writes checkpoints of all groups.
pub const LOG_SPACE_PURGE_EVERY: Duration = Duration::from_secs(5);

/// The pause before a follower refuses entries for which its disk has no space.
pub const APPEND_SPACE_RETRY: Duration = Duration::from_millis(500);

/// How long a node waits for the checkpoint that replaces a damaged one, before it asks again.
pub const REBUILD_WAIT_MAX: Duration = Duration::from_secs(6 * 3600);

/// The pause before it asks again.
pub const REBUILD_RETRY: Duration = Duration::from_millis(500);

/// Multiple of the log budget up to which slow followers may delay a purge.
pub const HELD_LOG_BUDGETS: u64 = 4;

/// Multiple of the log budget up to which slow followers may delay a purge if the entries that they
/// lack are smaller than the checkpoint that they would need.
pub const HELD_LOG_BUDGETS_MAX: u64 = 16;

/// The most entries that a group keeps for followers beyond that, while the disk has space. Each takes 16 bytes of memory.
pub const HELD_LOG_ENTRIES_MAX: u64 = 4_000_000;

/// How often the size of the log is checked.
pub const UPKEEP_TICK: Duration = Duration::from_millis(500);

/// Interval between two requests for commit reports to a peer; it bounds the staleness of reads
/// when the cluster is idle.
pub const COMMIT_REPORTS_INTERVAL: Duration = Duration::from_millis(500);

/// How long a node may take to send its commit reports, besides round trips and the wait for confirmations.
pub const COMMIT_REPORTS_WAIT_MAX: Duration = Duration::from_secs(1);

/// The age up to which the confirmation of a leader serves further commit reports. It bounds the
/// number of leadership checks, however many nodes ask.
pub const CONFIRMATION_REUSE_MAX: Duration = Duration::from_millis(100);

/// How long commit reports wait for new confirmations of their leaders before they use older ones.
pub const CONFIRMATION_WAIT_MAX: Duration = Duration::from_millis(250);

/// How long a status waits for the first commit report of a replica.
pub const FIRST_COMMIT_REPORT_WAIT_MAX: Duration = Duration::from_millis(200);

/// Commit reports kept for a replica that has not reached them.
pub const COMMIT_REPORTS_KEPT_MAX: usize = 16;

/// How often a node whose log grows asks its peers for their flushed LSNs.
pub const ROLLBACK_POLL_EVERY: Duration = Duration::from_secs(1);

/// The flushed LSNs of the peers are stored in this node's log when one has grown by this number. Storing
/// them is a batch too, so with 1 the nodes would never become idle.
pub const ROLLBACK_NOTE_EVERY: u64 = 8;

/// The earlier starts of a peer that such a note has.
pub const PEER_STARTS_KEPT_MAX: usize = 8;

/// Maximum number of namespaces of a group whose usage is read at once; no group can have more.
pub const NAMESPACE_USAGES_MAX: usize = 16_384;

/// How often leaders are checked for a lost quorum.
pub const CHECK_QUORUM_TICK: Duration = Duration::from_millis(500);

/// Length of a leader's lease in heartbeat intervals: openraft's lease is as long as the longest
/// election timeout.
pub const CHECK_QUORUM_LEASE_BEATS: u32 = 5;

/// Heartbeat intervals during which a leader whose lease has expired goes on with its heartbeats,
/// as a leader does that has just unquiesced.
pub const CHECK_QUORUM_GRACE_BEATS: u32 = 2;

/// Round trips to its voters that are added to that time.
pub const CHECK_QUORUM_GRACE_ROUND_TRIPS: u32 = 3;

/// Heartbeat intervals for which a leader without a quorum sends no heartbeats, and then sends them
/// again. They are enough for followers to wait for the end of its lease and for their election
/// timeouts, and to try a second time.
pub const CHECK_QUORUM_SILENT_BEATS: u32 = 20;

/// Heartbeat intervals without a message after which a node counts as lost. They are as long as a
/// lease, so that a busy machine is not taken for a dead one sooner than a leader is.
pub const QUIESCE_LOST_BEATS: u32 = 5;

/// Heartbeat intervals for which a replica waits for the Raft heartbeat of a live leader that has
/// unquiesced its group.
pub const QUIESCE_GRACE_BEATS: u32 = 2;

/// Heartbeat intervals within which a node must answer a quiesce heartbeat.
pub const QUIESCE_ANSWER_BEATS: u32 = 3;

/// Replicas of a lost node that unquiesce together: each starts an election.
pub const QUIESCE_WAKE_SHARD: u32 = 64;

/// Interval between two sets of replicas that unquiesce together.
pub const QUIESCE_WAKE_STEP: Duration = Duration::from_millis(20);

/// How long a quiesced leader waits for a quorum before it goes on without one.
pub const QUIESCE_RENEW_MAX: Duration = Duration::from_secs(1);

/// Quiesced leaders of one node that renew their leases at the same time.
pub const QUIESCE_RENEWALS_MAX: usize = 64;

/// The earlier processes that a data directory remembers.
pub const STARTS_KEPT_MAX: usize = 64;

/// For how long a rejection counts as present. A node that is rejected tries each of its addresses again sooner.
pub const REFUSAL_REPEATED_WITHIN: Duration = Duration::from_secs(10);

/// For how long a node that has moved looks for the nodes that have moved with it only at their new addresses.
pub const NEW_ADDRESSES_ONLY_FOR: Duration = Duration::from_secs(10);

/// The longest address of a rejected node that is remembered, in characters.
pub const REFUSED_ADDRESS_CHARS_MAX: usize = 256;

/// Rejected nodes that are remembered, so that the rejections of each are logged at a falling rate.
pub const REFUSALS_KEPT_MAX: usize = 256;

/// Interval of the check whether the groups led here have the learners that the catalog requires; a
/// change of the catalog causes one at once.
pub const LEARNERS_REST: Duration = Duration::from_secs(5);

/// How long a node may take to report its replicas, or to say whether it has prepared one.
pub const NODE_REPORT_MAX: Duration = Duration::from_secs(1);

/// Interval between two requests for the reports of all nodes while replicas or leaders may move.
pub const NODE_REPORT_TICK: Duration = Duration::from_secs(1);

/// Interval between two requests for the reports of all nodes while the cluster is at rest.
pub const NODE_REPORT_REST: Duration = Duration::from_secs(3);

/// How long a proposal waits until this node learns of a finalization that the proposer knows.
pub const FORMAT_WAIT_MAX: Duration = Duration::from_secs(1);

/// How long the first catalog waits until every founding member has reported the formats that it
/// knows.
pub const FOUND_REPORTS_MAX: Duration = Duration::from_secs(10);

/// Interval between two changes of preferred leaders: the loads need a while to follow.
pub const PREFER_PAUSE: Duration = Duration::from_secs(5);

/// A request counts as one more in the load of its group for each of this many bytes.
pub const LOAD_BYTES_PER_REQUEST: usize = 16 * 1024;

/// The load of a linearizable read, in the unit of `planner::WRITE_COST_US`.
pub const READ_COST_US: u64 = 15;

/// How long a near node may take to renew the holds on its histories.
pub const HISTORY_HOLD_CALL_MAX: Duration = Duration::from_secs(2);

/// How long the writes of all groups wait at most for a cut over all groups, between near nodes.
pub const WRITE_HOLD_MAX: Duration = Duration::from_millis(500);

/// Round trips by which the hold grows: each of two readings needs two for 64 groups.
pub const WRITE_HOLD_ROUND_TRIPS: u32 = 8;

/// The pause between the cuts of a namespace, as a multiple of the time for which the last has held its writes.
pub const WRITE_HOLD_PAUSE_FACTOR: u32 = 9;

/// The longest such pause.
pub const WRITE_HOLD_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Most holds that a node remembers. Further cuts go on without one.
pub const WRITE_HOLDS_MAX: usize = 1024;

/// How long a node may take to hold back its writes, besides two round trips. The cut goes on without it.
pub const WRITE_HOLD_CALL_MAX: Duration = Duration::from_millis(200);

/// The age up to which the confirmation of a leader counts: longer than any election takes.
pub const LEADER_CONFIRMED_LATELY: Duration = Duration::from_secs(10);

/// The longest time for which a lease renewal waits for others.
pub const RENEWAL_WAIT_MAX: Duration = Duration::from_millis(50);

/// A renewal waits at most for the time that its lease has left, divided by this.
pub const RENEWAL_LEASE_PART: u32 = 200;

/// A renewal waits at most for the time that its request has left, divided by this.
pub const RENEWAL_TIMEOUT_PART: u32 = 20;

/// So many renewals wait for no more.
pub const RENEWAL_BATCH_ENTRIES: usize = 64;

/// Renewals stop waiting when no other arrives for so many of their average gaps.
pub const RENEWAL_SILENCE_GAPS: u32 = 5;

/// The shortest such time.
pub const RENEWAL_SILENCE_MIN: Duration = Duration::from_millis(2);

/// After so many batches of one renewal each, renewals no longer wait.
pub const RENEWAL_ALONE_BATCHES: u32 = 3;

/// How many commands the average of their measured work covers, about.
pub const WORK_AVERAGE_COMMANDS: usize = 4;

/// How long that average counts after its last command.
pub const WORK_SAMPLE_KEPT: Duration = Duration::from_secs(10);

/// The work of a patch or range without such an average: two fit into the smallest window of admission control.
pub const WORK_UNKNOWN_BYTES: usize = 7 * 1024;

/// The bytes that a command may read besides its own length without being charged for them.
pub const WORK_FREE_BYTES: usize = 2 * 1024;

/// The work of a row in a scan, besides its bytes.
pub const WORK_ROW_BYTES: usize = 32;

/// The work from which on a command is applied off the worker threads: it takes a millisecond or more.
pub const WORK_OFF_WORKER_BYTES: usize = 256 * 1024;

/// Most such averages of a node: one for each of the three kinds in each namespace.
pub const WORK_KINDS_MAX: usize = 3 * tetrarch_placement::limits::NAMESPACES_MAX;
