//! The limits of the operations of etcd's API.

use std::time::Duration;

/// The keys of such leases after which a page of the native list ends: it has to count them.
pub const LIST_COUNTED_KEYS_MAX: u64 = 65_536;

/// Bytes of the key counts that a node caches: about 20,000 runs of short keys, each of 64 to 2,048 keys.
pub const ETCD_COUNT_CACHE_BYTES: usize = 6 * 1024 * 1024;

/// Cached runs that may start within a new one: those of lists that are in progress at other revisions.
pub(crate) const ETCD_COUNT_OVERLAPS_MAX: usize = 8;

/// How often a request looks whether the deletion that it waits for has ended.
pub(crate) const DELETION_POLL_EVERY: Duration = Duration::from_millis(100);
