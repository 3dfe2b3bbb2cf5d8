//! Limits of deletions through etcd's API.

use std::time::Duration;

/// How often a leader looks for deletions that nobody continues.
pub(super) const DELETION_CHECK_EVERY: Duration = Duration::from_secs(1);

/// The disk space that the history of a deleted key needs beside a copy of it, for a key of a usual length.
pub(super) const DELETED_KEY_BYTES: u64 = 256;

/// Keys in a page of the search for partitions, which then skips the rest of the last one.
pub(super) const PIECES_PAGE_KEYS: usize = 64;

/// Most memory of the pieces of a range: about 5,000 partitions.
pub(super) const PIECES_BYTES_MAX: usize = 1024 * 1024;
