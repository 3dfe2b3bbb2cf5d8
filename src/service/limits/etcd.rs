//! The limits of the operations of etcd's API.

use std::time::Duration;

/// The keys of such leases after which a page of the native list ends: it has to count them.
pub const LIST_COUNTED_KEYS_MAX: u64 = 65_536;

/// Bytes of the key counts that a node caches for paginated lists: enough for about a million keys.
pub const ETCD_COUNT_CACHE_BYTES: usize = 6 * 1024 * 1024;

/// How often a request looks whether the deletion that it waits for has ended.
pub(crate) const DELETION_POLL_EVERY: Duration = Duration::from_millis(100);
