//! The limits for checkpoints that go from one node to another, and for learners that begin anew.

use std::time::Duration;

/// The pause before a leader offers a checkpoint again for which a disk had no room.
pub(super) const NO_SPACE_RETRY: Duration = Duration::from_secs(2);

/// How long the leader then waits for another refusal, beside two round trips, before it sends more than the manifest.
pub(super) const NO_SPACE_ANSWER_WAIT: Duration = Duration::from_millis(250);

/// The refusals of a checkpoint after which it is also offered without its history. The receiver makes space meanwhile,
/// and the sender compacts.
pub(super) const REFUSALS_WITH_HISTORY: u32 = 10;

/// A replica without rows and without room asks for a checkpoint in one of so many rounds: the sender writes one for each
/// request.
pub(super) const NO_SPACE_REBUILD_ROUNDS: u32 = 20;

/// How long a leader may take to accept that the log of a learner has gone back.
pub(super) const ALLOW_REVERT_MAX: Duration = Duration::from_secs(1);
