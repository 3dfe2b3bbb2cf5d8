//! Bodies about switching a namespace to the other mode.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::namespaces::Topology;

/// The target of a switch: the body of `POST /v1/namespaces/{ns}/switch`.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SwitchRequest {
    /// The new mode: `linearizable` or `eventual`.
    pub to: String,
    /// To eventual: the type, `lww`, `mv`, `counter`, `set` or `map`. By default the one that it last had.
    #[serde(default, rename = "type")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub data_type: Option<String>,
    /// To eventual: how its nodes are linked. By default as before, or else as a mesh.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub topology: Option<Topology>,
    /// To linearizable: `spread` or `ordered`. By default the layout that it last had, or else `spread`.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub layout: Option<String>,
    /// To linearizable: how long changes are kept for watches. By default as long as before, or else 5 minutes.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub history: Option<String>,
    /// What to do with keys that have siblings: `refuse` (the default: they block the switch) or
    /// `latest`.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub siblings: Option<String>,
}

/// The state of a switch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SwitchView {
    /// The namespace.
    pub namespace: String,
    /// The id of the switch.
    pub job: u64,
    /// `freezing`, `copying`, `sealing`; `done`, or `stopped`.
    pub phase: String,
    /// The new mode: `linearizable` or `eventual`.
    pub to: String,
    /// The type, if the new mode is eventual.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub data_type: Option<String>,
    /// The number of copied keys; `null` while the node that executes the switch does not answer.
    pub copied: Option<u64>,
    /// The total number of keys; `null` if it is not known.
    pub keys: Option<u64>,
    /// What it waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub waits_for: Option<String>,
    /// Why it was stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub reason: Option<String>,
    /// How long ago it began, in milliseconds.
    pub age_ms: u64,
}

/// The keys that block a switch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SwitchSurvey {
    /// The number of keys that were checked.
    pub keys: u64,
    /// Whether all keys were checked.
    pub complete: bool,
    /// The number of keys that block the switch.
    pub obstacles: u64,
    /// The first of them.
    pub named: Vec<SwitchObstacle>,
}

/// A key that blocks a switch.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SwitchObstacle {
    /// The key, if it is UTF-8.
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    pub key64: Option<String>,
    /// Why it blocks the switch.
    pub why: String,
}
