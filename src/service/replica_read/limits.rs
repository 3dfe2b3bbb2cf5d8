//! The limits of the first pages of a scan, which are read on an async worker, and those of the holds of views.

use std::time::Duration;

/// For how long a node collects the views that readers continue, before it sends their holds to the replicas.
pub(crate) const VIEW_HOLD_DELAY: Duration = Duration::from_secs(1);

/// The number of holds from which on it sends them at once.
pub(crate) const VIEW_HOLDS_SENT_MAX: usize = 4_096;

/// The most bytes of the first pages of all groups together.
pub(crate) const FIRST_PAGES_BYTES_MAX: usize = 512 * 1024;

/// The most items of the first pages of all groups together.
pub(crate) const FIRST_PAGES_ITEMS_MAX: usize = 2_048;

/// The same with a delimiter, where each item may take a seek.
pub(crate) const FIRST_PAGES_GROUPED_ITEMS_MAX: usize = 256;

/// The most groups whose read index one scan awaits at a time.
pub(crate) const READ_INDEXES_PARALLEL_MAX: usize = 64;

/// The bytes of control records in which a first page looks for a transaction across groups. If there are more, it
/// assumes one.
pub(crate) const FIRST_PAGES_CONTROL_BYTES_MAX: usize = 16 * 1024;
