//! The limits of the log entries of a restore.

/// The most keys in one entry: they block their group while they are applied.
pub(super) const LOAD_ENTRY_KEYS_MAX: usize = 2_048;

/// A key with a TTL counts as so many, since it changes further rows.
pub(super) const LOAD_TTL_WEIGHT: usize = 8;

/// The most bytes in one entry, unless one row alone has more.
pub(super) const LOAD_ENTRY_BYTES_MAX: usize = 256 * 1024;

/// The most entries of one block that are in progress at a time.
pub(super) const LOAD_PARALLEL_MAX: usize = 16;
