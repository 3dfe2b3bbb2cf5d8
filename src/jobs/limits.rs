//! Limits of mode switches, and others that several jobs share.

use std::time::Duration;

/// The interval at which the leader of group 0 checks for mode switches to drive, and retries one
/// that could not continue.
pub const SWITCH_TICK: Duration = Duration::from_millis(250);

/// The timeout of a node for closing its replica, or for reporting its vector.
pub const SWITCH_CALL_MAX: Duration = Duration::from_secs(3);

/// The timeout of one step of a mode switch before it is retried: an election fits.
pub const SWITCH_STEP_MAX: Duration = Duration::from_secs(10);

/// The keys that a mode switch copies at a time: with the next limit, the memory that it uses.
pub const SWITCH_PAGE_KEYS: usize = 2048;

/// The bytes, approximately, that a mode switch copies at a time.
pub const SWITCH_PAGE_BYTES: usize = 1024 * 1024;

/// The idempotency records that a mode switch copies, or removes, in one log entry of group 0: about
/// 70 KiB.
pub const SWITCH_PAGE_RECORDS: usize = 2048;

/// The interval at which a node looks for expired idempotency records from before a mode switch.
pub const SWITCH_RECORDS_TICK: Duration = Duration::from_secs(30);

/// The keys in one log entry of a group while a mode switch copies them.
pub const SWITCH_ENTRY_KEYS: usize = 128;

/// The keys whose remaining time a mode switch reads at the same time.
pub const SWITCH_TTL_READS: usize = 32;

/// The most keys that a precheck names as obstacles; the others are only counted.
pub const SWITCH_NAMED_MAX: usize = 20;

/// Bytes of the write that creates a key of the eventual namespace. A document with many fields takes
/// more than its text, and every node must be able to store the write as one entry of its log.
pub const SWITCH_OP_BYTES_MAX: usize = 1536 * 1024;

/// Bytes of changes in one response to a backup, as a rule: complete entries, and at least one.
pub const GROUP_CHANGES_BYTES: usize = 4 * 1024 * 1024;

/// How long a cut waits for the index of a home. No write is held meanwhile.
pub const CUT_HOME_WAIT_MAX: Duration = Duration::from_secs(2);
