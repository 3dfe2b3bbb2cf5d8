//! The limits of reading a key's history.

use tetrarch_placement::limits::VALUE_BYTES_MAX;

/// The most versions on one page, and in one response of a replica.
pub const HISTORY_PAGE_VERSIONS_MAX: usize = 1_000;

/// The bytes of keys and values after which a page, or the response of a replica, takes no further version.
pub(crate) const HISTORY_PAGE_BYTES: usize = 512 * 1024;

/// The approximate most bytes of a replica's response: its last version may exceed the page, and has replaced a row.
pub(crate) const HISTORY_RESPONSE_BYTES: usize = HISTORY_PAGE_BYTES + 2 * VALUE_BYTES_MAX;

/// The memory that a read of a key's history needs: a response, and the page with the row that precedes it.
pub const HISTORY_READ_BYTES: usize = 2 * HISTORY_RESPONSE_BYTES;

/// How long before the earliest time a resharding must have been for its parents to be left out. Clocks differ.
pub(super) const PARENT_MARGIN_MS: u64 = 60_000;

/// How long the earliest time in a refusal stays within the history, unless a tenth of the history is shorter.
pub(super) const RETRY_MARGIN_MS_MAX: u64 = 60_000;

/// The most versions whose deadlines one query asks a replica for.
pub const DEADLINES_PER_QUERY_MAX: usize = 256;
