//! Bodies of rollbacks.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

/// A step of a rollback: exactly one of `at`, `version` and `cursor`.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RollbackBody {
    /// The time to go back to: RFC 3339, or an age such as `10m`.
    pub at: Option<String>,
    /// For one key: the `id` of a version in its history.
    pub version: Option<u64>,
    /// The `start` or `next` of an earlier step.
    pub cursor: Option<String>,
    /// Lists the changes without writing them. It holds for this step only.
    #[serde(default)]
    pub dry_run: bool,
    /// Restores keys whose TTL or lease has expired, as permanent keys. A cursor keeps the choice of its plan.
    #[serde(default)]
    pub keep_expired: bool,
    /// Goes on although clocks disagree. A cursor keeps the choice of its plan.
    #[serde(default)]
    pub ignore_clocks: bool,
}

/// The result of one step of a rollback.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RollbackStep {
    /// The time to which the keys go back (RFC 3339); missing for a version.
    pub at: Option<String>,
    /// For a prefix: the lowest time that an undone change may have.
    pub undoes_from: Option<String>,
    /// The time to which a second rollback must go to undo this one.
    pub undo_at: String,
    /// Whether the whole rollback is one atomic write; missing while that is open, and nothing is written.
    pub atomic: Option<bool>,
    /// The cursor of the same plan from its first key.
    pub start: String,
    /// The cursor of the next step; missing after the last one.
    pub next: Option<String>,
    /// The changes of this step. There may be none although more steps follow.
    pub changes: Vec<RollbackChange>,
    /// The bytes that the writes of this step add to the namespace and its history.
    #[serde(default)]
    pub bytes: u64,
    /// The bytes that the quota left before this step; missing without a quota, or while the usage is unknown.
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub quota_left: Option<u64>,
}

/// A key that differs from its earlier state.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RollbackChange {
    /// The key, if it is UTF-8.
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    pub key64: Option<String>,
    /// `create`, `update` or `delete`.
    pub action: String,
    /// `planned` in a dry run, or `done`. Not written: `conflict` if the key has changed since the plan or is refused,
    /// `expired` if its TTL or lease has run out. `overwritten`: restored, although another client has just created
    /// and deleted it.
    pub status: String,
    /// Whether the `conflict` is with a limit or the quota, and not with another client.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refused: bool,
    /// Why the key is left out, where the status does not say it.
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub detail: Option<String>,
}
