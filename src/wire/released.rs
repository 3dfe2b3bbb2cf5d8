//! Responses with only the fields that the released client has.
//!
//! Why it exists: applications build and destructure these structs, so a further field would break their code.
//! Nodes send the `…Details` types, whose JSON these types can read.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::leases::LeaseView;
#[cfg(feature = "openapi")]
use super::namespaces::TopologyFields;
use super::namespaces::{
    NamespaceDetails, NamespaceLimits, Topology, read_topology, write_topology,
};

/// A namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamespaceView {
    /// Its name.
    pub name: String,
    /// Its id, which is never used again.
    pub id: u64,
    /// `linearizable` or `eventual`.
    pub mode: String,
    /// The type of an eventual namespace: `lww`, `mv`, `counter`, `set` or `map`.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub data_type: Option<String>,
    /// Eventual namespaces: how the nodes are linked.
    #[serde(flatten, serialize_with = "write_topology", deserialize_with = "read_topology")]
    #[cfg_attr(feature = "openapi", schema(value_type = TopologyFields, inline))]
    pub topology: Option<Topology>,
    /// `spread`, `ordered`, `etcd` or `kubernetes`; with a home `home` or `home-etcd`.
    pub layout: String,
    /// Its limits.
    pub limits: NamespaceLimits,
    /// Bytes above which writes are refused.
    pub quota: Option<u64>,
    /// How long changes are kept for watches.
    pub history: String,
    /// The number of keys, about a second old; `null` while it is not known.
    pub keys: Option<u64>,
    /// The bytes of keys and values, about a second old; `null` while that is not known.
    pub bytes: Option<u64>,
    /// The number of groups that hold it; 0 for an eventual namespace, which nodes hold without
    /// groups.
    pub groups: u64,
}

/// The response to `GET /v1/namespaces`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamespacesView {
    /// All namespaces, by name.
    pub namespaces: Vec<NamespaceView>,
}

/// A namespace with the part of its history that counts for its quota.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct NamespaceDocument {
    /// Its settings and its size.
    #[serde(flatten)]
    pub view: NamespaceView,
    /// The bytes of old values in the history that count for the quota too; left out if none do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub history_bytes: Option<u64>,
}

impl NamespaceDocument {
    /// Returns the document with these parts.
    pub const fn new(view: NamespaceView, history_bytes: Option<u64>) -> Self {
        Self { view, history_bytes }
    }
}

/// A lease in their list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ListedLease {
    /// Its id and its times.
    #[serde(flatten)]
    pub lease: LeaseView,
    /// The keys and locks that depend on it.
    pub keys: u64,
    /// The user who was granted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

/// The response to `GET /v1/leases`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeaseList {
    /// Leases, in the order of their ids. There may be none although more follow.
    pub leases: Vec<ListedLease>,
    /// The cursor of the next page; `null` after the last one.
    pub next: Option<String>,
}

/// A write that was lost for good, and the write that it was lost to.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Conflict {
    /// The write that was lost.
    pub receipt: String,
    /// The key, if it is UTF-8.
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    pub key64: Option<String>,
    /// The field of a map, as a path from the outermost name to the innermost, or the element of a set.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub field: Vec<String>,
    /// The value that was lost, if it is UTF-8 and still stored.
    pub value: Option<String>,
    /// The value in base64url, if it is not UTF-8.
    pub value64: Option<String>,
    /// The media type of the value.
    pub content_type: Option<String>,
    /// The time of the write (RFC 3339).
    pub written: String,
    /// The write that it was lost to.
    pub by: String,
}

/// A page of lost writes, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ConflictPage {
    /// The writes.
    pub conflicts: Vec<Conflict>,
    /// The cursor of the next page; missing if there are no more losses yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

impl From<NamespaceView> for NamespaceDetails {
    fn from(view: NamespaceView) -> Self {
        Self {
            name: view.name,
            id: view.id,
            mode: view.mode,
            data_type: view.data_type,
            topology: view.topology,
            layout: view.layout,
            limits: view.limits,
            quota: view.quota,
            history: view.history,
            keys: view.keys,
            bytes: view.bytes,
            groups: view.groups,
            revision_floor: None,
        }
    }
}
