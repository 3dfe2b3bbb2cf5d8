//! The limits of the waits with which a node makes sure that it decides by the newest rights, and of the warning
//! before a token expires.

use std::time::Duration;

/// Longest time for which a node admits no client after its start, if it reaches a majority of the system
/// group and that group does not confirm its catalog.
pub(super) const ACCESS_FIRST_CONFIRM_MAX: Duration = Duration::from_secs(5);

/// The same for a node that reaches no majority.
pub(super) const ACCESS_FIRST_CONFIRM_CUT_OFF_MAX: Duration = Duration::from_secs(1);

/// Longest wait for the catalog that a group demands, before data of that group is sent.
pub(super) const ACCESS_CATALOG_WAIT_MAX: Duration = Duration::from_secs(5);

/// Health warns of a token in this last part of its lifetime.
pub(super) const TOKEN_WARNING_DIVISOR: u64 = 5;

/// Longest such warning period.
pub(super) const TOKEN_WARNING_MAX_MS: u64 = 14 * 86_400_000;

/// A token counts as replaced when it was not used for this part of its warning period.
pub(super) const TOKEN_UNUSED_DIVISOR: u64 = 4;
