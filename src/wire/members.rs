//! The addresses of the members of the cluster.
//!
//! Why it exists: a client that runs for long reads them regularly, to find the cluster after its
//! endpoints were removed.

use serde::{Deserialize, Serialize};

/// Path of the addresses of the members.
pub const MEMBERS_PATH: &str = "/v1/cluster/members";

/// Header of the response with the members: every node recognises the `Idempotency-Key` of a change of the
/// cluster, and of the deletion of a prefix. Clients of 0.6.0 retry those only if they have seen it.
pub const KV_SAFE_RETRIES: &str = "kv-safe-retries";

/// The members of the cluster, as one node knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MembersView {
    /// The cluster's id, 16 hex digits; `null` while the answering node does not know it.
    pub cluster: Option<String>,
    /// The catalog's epoch.
    pub epoch: u64,
    /// `host:port` of each node that is not removed.
    pub addresses: Vec<String>,
}
