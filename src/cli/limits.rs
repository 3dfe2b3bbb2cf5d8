//! Limits of the command line.

use std::time::Duration;

/// Default maximum size of a recording's file, in bytes.
pub const BENCH_TRACE_BYTES_DEFAULT: u64 = 1024 * 1024 * 1024;

/// Default time for which a command retries endpoints that refuse connections: a node that was
/// started just now listens by then.
pub const COMMAND_REFUSED_MAX: Duration = Duration::from_secs(1);

/// Longest record of an import, in bytes: the longest value in base64 with its key, and some
/// margin.
pub const IMPORT_RECORD_BYTES_MAX: usize = 24 * 1024 * 1024;

/// Bytes of a pipe without the end of a record after which reading stops: the longest record in UTF-16.
pub(crate) const IMPORT_UNENDED_BYTES_MAX: usize = 2 * IMPORT_RECORD_BYTES_MAX;

/// Maximum concurrent requests of an import, export or verification.
pub const IMPORT_CONCURRENCY_MAX: usize = 1_024;

/// Records that wait for one worker of an import, beside its present and its next request.
pub const IMPORT_QUEUE_RECORDS: usize = 64;

/// Bytes up to which a request of an import takes more records than that. A slow link must carry all concurrent
/// requests within their timeout.
pub const IMPORT_REQUEST_BYTES: usize = 128 * 1024;

/// The requests of an import grow while they take less time than this, and otherwise shrink.
pub const IMPORT_REQUEST_TIME: Duration = Duration::from_millis(500);

/// How long an import reads its input or waits before it prints that nothing is written yet.
pub const IMPORT_SURVEY_QUIET: Duration = Duration::from_secs(2);

/// How long a stopped import waits for more of its input, to count the remaining records.
pub const IMPORT_END_MAX: Duration = Duration::from_millis(500);

/// Bytes of a journal's lines that are written together. An import that is killed loses them.
pub(crate) const IMPORT_JOURNAL_BUFFER_BYTES: usize = 8 * 1024;

/// How often an import puts a record back after a node has failed, to write it again.
pub(crate) const IMPORT_RESTARTS_MAX: u32 = 3;

/// Failed lines that an import lists; the others are only counted.
pub const IMPORT_FAILURES_SHOWN: usize = 20;

/// Ignored members that an import names; the others are counted together.
pub const IMPORT_MEMBERS_SHOWN: usize = 20;

/// Characters of an ignored member's name that an import keeps.
pub const IMPORT_MEMBER_NAME_CHARS: usize = 64;

/// Invalid lines after which an import stops looking for the first record of another store's export.
pub const IMPORT_DETECTION_ERRORS_MAX: usize = 16;

/// Most counters and elements in one patch of an import. Even the longest ones fit into a line of a batch.
pub(crate) const IMPORT_PATCH_CELLS_MAX: usize = 256;

/// Longest text of a set or a map that certainly has fewer cells than one put can change.
pub(crate) const IMPORT_PUT_CELLS_BYTES_MAX: usize = 32 * 1024;

/// How long an import waits until all nodes have the earlier writes.
pub(crate) const IMPORT_CONVERGENCE_WAIT_MAX: Duration = Duration::from_secs(10);

/// The first pause between its comparisons of the nodes.
pub(crate) const IMPORT_CONVERGENCE_PAUSE_FIRST: Duration = Duration::from_millis(5);

/// The longest of these pauses.
pub(crate) const IMPORT_CONVERGENCE_PAUSE_MAX: Duration = Duration::from_millis(250);

/// Maximum number of nodes that `dev` starts.
pub const DEV_NODES_MAX: u64 = 15;

/// Longest pause of a bridge between two tries when a cluster does not answer.
pub const BRIDGE_PAUSE_MAX: Duration = Duration::from_secs(5);

/// How often `lock` checks whether its command still runs, once the command has to end.
pub const COMMAND_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often `lock` reads the sessions of its command's processes. A process in a session of its
/// own whose parent is killed sooner after its start counts as a daemon.
pub const COMMAND_SESSIONS_EVERY: Duration = Duration::from_secs(5);

/// How long `ps` may take to list the processes where there is no `/proc`.
pub const COMMAND_PS_MAX: Duration = Duration::from_secs(10);

/// How long processes that a command leaves running may take to end by themselves: `tee`, for
/// example, still writes its input.
pub const COMMAND_REST_MAX: Duration = Duration::from_secs(1);

/// How long a command may take to reset the terminal before Ctrl-Z stops it anyway.
pub const COMMAND_SUSPEND_MAX: Duration = Duration::from_millis(500);

/// How long before the end of its lock a command is killed, at most. Less with a lease of under 5 s.
pub const COMMAND_KILL_MARGIN_MAX: Duration = Duration::from_millis(250);

/// How long killed processes may take to end before they are reported to the user. The lock is held
/// until they have ended, however long that takes: no other client may begin beside them.
pub const COMMAND_KILL_NOTE_AFTER: Duration = Duration::from_secs(5);

/// How long `etcd copy` tries to connect to the etcd.
pub const ETCD_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// Tries of `cluster verify` to find the nodes of an eventual namespace with the same writes, and the pause between them.
pub(super) const VERIFY_TRIES: (u32, Duration) = (10, Duration::from_millis(200));

/// The pause between two tries of `backup create` or `backup prune` to lock a backup location.
pub(super) const BACKUP_LOCK_RETRY_EVERY: Duration = Duration::from_millis(250);

/// The most characters of a value that `kv history` shows in its table.
pub const HISTORY_VALUE_CHARS_MAX: usize = 60;

/// Keys that `kv top` counts at a time, and as many prefixes. It then forgets at least the less busy half.
pub const TOP_ENTRIES_MAX: usize = 16 * 1024;

/// Bytes by which `kv top` tells keys apart: those of the longest key of the native API.
pub const TOP_KEY_BYTES_MAX: usize = 4 * 1024;

/// How far the clock of a cluster's only node may be from this machine's while keys with deadlines are copied.
pub const ONLY_NODE_CLOCK_ERROR_MAX: Duration = Duration::from_secs(60);

/// The lowest `expires_at_ms` of an import. A lower one is in seconds, or a duration.
pub(crate) const IMPORT_DEADLINE_MS_MIN: u64 = 100_000_000_000;

/// How often `kv watch` with a command tries to reach a cluster that is down, and checks for an outage.
pub const WATCH_CHECK_EVERY: Duration = Duration::from_secs(1);

/// How many times `--settle` it waits at most for changes to pause.
pub const WATCH_SETTLE_TIMES_MAX: u32 = 10;

/// The most keys that `kv export --keys` reads in a transaction, which is the server's limit. More need a scan.
pub(crate) const EXPORT_TXN_KEYS_MAX: usize = 128;

/// Longest journal of an import that is read, in bytes: it has about a billion keys, which are then held in memory.
pub(crate) const IMPORT_JOURNAL_BYTES_MAX: u64 = 64 * 1024 * 1024 * 1024;

/// Longest file with a value or a transaction, in bytes: far more than a node accepts, so that the node's limits decide.
pub(crate) const REQUEST_FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;

/// Longest error that is printed, and longest line of the log, in bytes. A longer one loses its middle. An
/// error may have a cursor for the next command, which must stay whole.
pub(crate) const PRINTED_BYTES_MAX: usize = 64 * 1024;
