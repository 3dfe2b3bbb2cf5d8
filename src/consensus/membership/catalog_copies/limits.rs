//! The limits of the copies of the catalog that nodes give each other.

use std::time::Duration;

/// How long a node waits for the system group to bring a catalog that another node has, before it fetches a copy.
pub(super) const CATALOG_COPY_DELAY: Duration = Duration::from_millis(100);

/// Longest wait of a home's replica for the catalog that an entry needs. The entry is then refused, and sent again.
pub(super) const CATALOG_COPY_WAIT_MAX: Duration = Duration::from_secs(2);

/// The bytes of a copy that one reply carries.
pub(super) const CATALOG_PART_BYTES: usize = 256 * 1024;

/// Longest wait for one such reply from a near node.
pub(super) const CATALOG_PART_WAIT_MAX: Duration = Duration::from_secs(2);

/// The largest copy that a node receives or reads.
pub(crate) const CATALOG_COPY_BYTES_MAX: u64 = 1024 * 1024 * 1024;
