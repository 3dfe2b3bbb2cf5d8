//! The limits and timers of resharding.

use std::time::Duration;

/// The rows that a copier reads at once if imports are fast. A child applies them within a few milliseconds.
pub(super) const PORTION_ROWS_MIN: usize = 1024;

/// A portion has that many rows for each such time that an import takes.
pub(super) const PORTION_LATENCY_STEP: Duration = Duration::from_millis(10);

/// Most rows that a copier reads at once.
pub(super) const PORTION_ROWS_MAX: usize = 16 * 1024;

/// Most idempotency records among them. A child lists those of many imports in one row, and one entry expires them all.
pub(super) const PORTION_RECORDS_MAX: usize = 1024;

/// Most bytes that a copier reads at once, apart from the last row.
pub(super) const PORTION_BYTES_MAX: usize = 512 * 1024;

/// The bytes of the first portion of a walk, and of each one on a slow link.
pub(super) const PORTION_BYTES_MIN: usize = 32 * 1024;

/// If a portion of a walk takes so much longer than the fastest, the next has half its bytes, and otherwise twice as
/// many. Heartbeats and lease renewals wait behind a portion in the links.
pub(super) const PORTION_DELAY_MAX: Duration = Duration::from_millis(250);

/// The bytes of changed row keys from which on a copier interrupts its walk to send these rows.
pub(super) const CHANGED_BYTES_DUE: usize = 2 * 1024 * 1024;

/// Most bytes of changed row keys of one parent. Above them the copier has fallen too far behind.
pub(super) const CHANGED_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The pause of a copier that has caught up.
pub(super) const COPIER_TICK: Duration = Duration::from_millis(20);

/// How long a copier tries one import, and the driver waits for a copier that does not begin.
pub(super) const IMPORT_MAX: Duration = Duration::from_secs(15);

/// How long the driver waits for a copier that does not answer, while the parents surely serve.
pub(super) const COPIER_SILENCE_MAX: Duration = Duration::from_secs(4);

/// The round trips that the driver gets for the activation of the children, before their replicas do it.
pub(super) const ACTIVATION_ROUND_TRIPS: u32 = 3;

/// Longest wait for one answer of another node, apart from its round trips.
pub(super) const CALL_MAX: Duration = Duration::from_secs(2);

/// The first and the longest pause before a command is proposed again.
pub(super) const RETRY_FIRST: Duration = Duration::from_millis(2);
pub(super) const RETRY_MAX: Duration = Duration::from_millis(200);

/// Longest wait for the intents of the parents. Those of a dead coordinator end within two seconds.
pub(super) const DRAIN_MAX: Duration = Duration::from_secs(3);

/// Longest time from the seal to the commit, apart from round trips: requests wait meanwhile.
pub(super) const SEALED_MAX: Duration = Duration::from_secs(2);

/// The round trips that each of these two waits may take in addition.
pub(super) const STEP_ROUND_TRIPS: u32 = 10;

/// The interval of the driver during an operation, and at rest.
pub(super) const DRIVER_TICK: Duration = Duration::from_millis(50);
pub(super) const DRIVER_REST: Duration = Duration::from_secs(1);

/// The first and the longest pause after an abort.
pub(super) const ABORT_PAUSE_FIRST: Duration = Duration::from_secs(2);
pub(super) const ABORT_PAUSE_MAX: Duration = Duration::from_secs(300);

/// How long load or a shrunken size must suggest another number of groups before the cluster follows.
pub(super) const SUGGESTION_STABLE: Duration = Duration::from_secs(600);

/// Rounds of changed rows in which a copier tries to get down to one portion.
pub(super) const SHRINKING_ROUNDS: u64 = 8;

/// Longest round of several portions after which the parents may be sealed.
pub(super) const SHORT_ROUND_MAX: Duration = Duration::from_millis(500);

/// Most longer rounds in a row, after which the copy fails.
pub(super) const LONG_ROUNDS_MAX: u64 = 32;

/// How long a disk must stay scarce before retired parents are dropped. The log and the garbage
/// make space meanwhile.
pub(super) const DROP_SCARCE_FOR: Duration = Duration::from_secs(5);

/// Bytes of a node's retired parents below which they are not dropped for space, which they would hardly make.
pub(super) const DROP_BYTES_MIN: u64 = 1024 * 1024;

/// A parent that is dropped within this time is not purged first.
pub(super) const PURGE_GAIN_MIN: Duration = Duration::from_secs(60);
