//! Limits of the watches of etcd's API.

use std::time::Duration;

use tetrarch_model::limits::{ETCD_PAGE_BYTES, ETCD_REQUEST_BYTES_MAX};

/// How long the reads of new events may fail before the watches end: longer than an election.
pub(crate) const FEED_FAILING_MAX: Duration = Duration::from_secs(5);

/// How often new events are read while the watch hub cannot tell of them.
pub(crate) const FEED_POLL_EVERY: Duration = Duration::from_millis(50);

/// How often a read that waits for a leader checks whether this node has lost the quorum.
pub(crate) const QUORUM_CHECK_EVERY: Duration = Duration::from_millis(200);

/// Most bytes of events that a watch gets without a reservation.
pub(super) const SMALL_DELIVERY_BYTES: usize = 32 * 1024;

/// Most bytes of a page of events: its last event may have two of the longest values.
pub(super) const PAGE_BYTES_MAX: usize = ETCD_PAGE_BYTES + 2 * ETCD_REQUEST_BYTES_MAX;

/// How long a watch waits for the memory of a page. Thousands may queue behind one large revision, and one that gave
/// up would only begin again.
pub(super) const PAGE_MEMORY_WAIT_MAX: Duration = Duration::from_secs(600);
