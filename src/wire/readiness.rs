//! The body of `/readyz`.

use serde::{Deserialize, Serialize};

/// What a node can serve at this moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Serves {
    /// Linearizable reads and writes of all keys outside homes, by this node or through it.
    pub linearizable: bool,
    /// Stale reads of those keys.
    pub stale: bool,
    /// Eventual namespaces.
    pub eventual: bool,
}

/// The response of `/readyz` in JSON; the body of a 503 also has the last two fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Readiness {
    /// Whether the node can serve what the query names.
    pub ready: bool,
    /// What the node can serve.
    pub serves: Serves,
    /// Why the node cannot serve the rest.
    pub reasons: Vec<String>,
}
