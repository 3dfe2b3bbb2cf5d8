//! The bodies of the requests with which a restore closes, fills and opens namespaces.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::NamespaceCreate;

/// The path of restores.
pub const RESTORES_PATH: &str = "/v1/restores";

/// The data that a namespace is restored from. The cluster only compares and shows it.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RestoreSource {
    /// The id of the backup.
    pub backup: String,
    /// The name of the namespace in the backup.
    pub namespace: String,
    /// The number of steps in which it is written.
    pub steps: u64,
    /// The id of the cluster that the backup is of.
    #[serde(default)]
    pub cluster: Option<String>,
    /// The time, in milliseconds since 1970.
    #[serde(default)]
    pub moment_ms: Option<u64>,
}

/// A namespace to restore.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RestoreTarget {
    /// Its name, and the settings that it has in the end; no topology.
    pub namespace: NamespaceCreate,
    /// Where its data comes from.
    pub source: RestoreSource,
    /// The zone of its home, which the layouts `home` and `home-etcd` need.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub home: Option<String>,
    /// With `home`: the other zones whose read replicas hold a copy.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub read_zones: Option<Vec<String>>,
}

impl RestoreTarget {
    /// Returns the target for a namespace without a home.
    pub const fn new(namespace: NamespaceCreate, source: RestoreSource) -> Self {
        Self { namespace, source, home: None, read_zones: None }
    }
}

/// The body of `POST /v1/restores`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RestoreBegin {
    /// The namespaces.
    pub namespaces: Vec<RestoreTarget>,
    /// The highest revision of the backups: those of the namespaces will be above it.
    #[serde(default)]
    pub revisions_above: u64,
    /// Replaces `revisions_above` for namespaces with the layout `etcd`, by name. Their revisions then stay within 14
    /// digits if they can.
    #[serde(default)]
    pub etcd_revisions_above: BTreeMap<String, u64>,
}

impl RestoreBegin {
    /// Returns the body with one revision for all namespaces.
    pub const fn new(namespaces: Vec<RestoreTarget>, revisions_above: u64) -> Self {
        Self { namespaces, revisions_above, etcd_revisions_above: BTreeMap::new() }
    }
}

/// How far the restore of a namespace is.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RestoreProgress {
    /// The namespace.
    pub name: String,
    /// The number of first steps that are complete.
    pub steps: u64,
    /// The keys that these steps have written.
    #[serde(default)]
    pub keys: u64,
    /// The later changes that these steps have written.
    #[serde(default)]
    pub changes: u64,
    /// With the last step of an eventual namespace: the vectors that its imports have returned.
    #[serde(default)]
    pub vectors: Option<Vec<String>>,
}

/// The response to `POST /v1/restores`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RestoreRun {
    /// The number of the run.
    pub run: u64,
    /// What precedes the name of a namespace in the requests of this run.
    pub prefix: String,
    /// The number above which the revisions of its namespaces begin; the highest one, if they differ.
    #[serde(default)]
    pub floor: u64,
    /// What earlier runs have written.
    pub namespaces: Vec<RestoreProgress>,
}

/// The body of `PATCH /v1/restores/{run}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RestoreAdvance {
    /// The namespaces that have advanced.
    pub namespaces: Vec<RestoreProgress>,
}

/// The body of `POST /v1/restores/{run}/finish`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RestoreFinish {
    /// The number of namespaces with which the run began.
    pub namespaces: u64,
}

/// A namespace whose restore is not finished.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UnfinishedRestore {
    /// Where its data comes from.
    pub source: RestoreSource,
    /// Its name, and what is written.
    pub progress: RestoreProgress,
    /// Whether it may have a part of the keys. If not, a restore from any source can take it over.
    pub filling: bool,
}

/// The response to `GET /v1/restores`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RestoresView {
    /// Whether the cluster can close namespaces for a restore: always true.
    pub supported: bool,
    /// The unfinished restores, by name.
    pub unfinished: Vec<UnfinishedRestore>,
}

/// Keys and leases that a run writes into a namespace with the layout `etcd` or `kubernetes`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RestoreKeys {
    /// The name of the namespace.
    pub namespace: String,
    /// The leases, which are created or renewed first. They include those of all keys here.
    #[serde(default)]
    pub leases: Vec<RestoredLease>,
    /// The keys, each once.
    #[serde(default)]
    pub keys: Vec<RestoredKey>,
}

impl RestoreKeys {
    /// Returns the body with these parts.
    pub fn new(namespace: &str, leases: Vec<RestoredLease>, keys: Vec<RestoredKey>) -> Self {
        Self { namespace: namespace.to_owned(), leases, keys }
    }
}

/// A lease of etcd's API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RestoredLease {
    /// Its id, which is not 0.
    pub id: i64,
    /// Its time to live, in milliseconds.
    pub ttl_ms: u64,
    /// Whether it is only changed if it exists, and not created. The time to live 0 then ends it.
    #[serde(default)]
    pub existing: bool,
    /// With `existing`: the time that it has left until its first renewal, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub left_ms: Option<u64>,
}

impl RestoredLease {
    /// Returns a lease that is created, or renewed if it exists.
    pub const fn new(id: i64, ttl_ms: u64) -> Self {
        Self { id, ttl_ms, existing: false, left_ms: None }
    }

    /// Returns a lease that is renewed if it exists, and not created.
    pub const fn renewed(id: i64, ttl_ms: u64) -> Self {
        Self { id, ttl_ms, existing: true, left_ms: None }
    }

    /// Returns an existing lease that has a part of its time to live left.
    pub const fn resumed(id: i64, ttl_ms: u64, left_ms: u64) -> Self {
        Self { id, ttl_ms, existing: true, left_ms: Some(left_ms) }
    }
}

/// A key with the revisions that it keeps. They are not above the floor of the run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RestoredKey {
    /// The key, in base64.
    pub key64: String,
    /// The value, in base64.
    #[serde(default)]
    pub value64: String,
    /// The revision of its creation.
    #[serde(default)]
    pub created: u64,
    /// The revision of its last write.
    #[serde(default)]
    pub revision: u64,
    /// The number of its writes; 0 deletes the key.
    pub version: u64,
    /// The id of its lease; 0 for none.
    #[serde(default)]
    pub lease: i64,
}
