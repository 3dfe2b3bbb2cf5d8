//! Limits of the search for a causal cut.

/// The bytes of control records that one read asks for.
pub(super) const CONTROL_PAGE_BYTES: usize = 32 * 1024;

/// The most groups whose marks are read at one time.
pub(super) const CONTROL_PAGES_MAX: usize = 8;

/// The memory of these pages. A decoded mark is a few times as large as a stored one.
pub(super) const CONTROL_PAGES_MEMORY_BYTES: usize = 4 * CONTROL_PAGES_MAX * CONTROL_PAGE_BYTES;
