//! The limits of the detection of freezes.

use std::time::Duration;

/// How often a node checks whether its process was frozen.
pub(super) const FREEZE_CHECK_EVERY: Duration = Duration::from_millis(250);

/// The time between two such checks from which on the process counts as frozen.
pub(super) const FREEZE_MIN: Duration = Duration::from_millis(500);

/// For how many checks after a freeze a request may be one that waited in its socket meanwhile.
pub(super) const FREEZE_BACKLOG_CHECKS: usize = 4;
