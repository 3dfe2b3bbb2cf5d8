//! Limits of the task that records where histories begin.

use std::time::Duration;

/// How often the task runs while the catalog does not change: after a failure, a change of leader, or as time passes.
pub(super) const HISTORY_STARTS_TICK: Duration = Duration::from_secs(1);

/// How long the fence of one group, or one change of the catalog, may take.
pub(super) const HISTORY_STARTS_ATTEMPT_MAX: Duration = Duration::from_secs(5);
