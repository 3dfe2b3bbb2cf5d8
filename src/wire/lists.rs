//! The lists of leases and locks.

use serde::{Deserialize, Serialize};

use super::leases::{LeaseView, LockView};

/// A lease in their list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ListedLease {
    /// Its id and its times.
    #[serde(flatten)]
    pub lease: LeaseView,
    /// The keys and locks that depend on it.
    pub keys: u64,
    /// The user who was granted it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// For a lease of etcd's API: the id that its clients know, in hex as etcdctl prints it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd_id: Option<String>,
    /// The namespace in which it has that id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub etcd_ns: Option<String>,
}

/// A part of a list that could not be read, because its group did not respond.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct MissingPart {
    /// The group; 0 is the system group. One entry without it stands for all homes that the user may not see.
    pub group: Option<u64>,
    /// The namespace, if the group is that of a home.
    pub ns: Option<String>,
    /// The zone of that home.
    pub zone: Option<String>,
    /// What is missing, as a sentence for people.
    pub detail: String,
}

/// The response to `GET /v1/leases`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LeaseList {
    /// Leases, in the order of their ids. There may be none although more follow.
    pub leases: Vec<ListedLease>,
    /// The cursor of the next page; `null` after the last one.
    pub next: Option<String>,
    /// With `partial=1`: what the listing leaves out. Each page repeats the entries of the earlier ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<MissingPart>,
}

/// A key or a lock that depends on a lease: it has one of `key`, `key64` and `lock`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeaseKey {
    /// Its namespace.
    pub ns: String,
    /// The key, if it is text.
    pub key: Option<String>,
    /// Any other key, in base64url.
    pub key64: Option<String>,
    /// The name of a lock that the lease holds or waits for.
    pub lock: Option<String>,
}

/// The response to `GET /v1/leases/{id}/keys`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LeaseKeys {
    /// Keys, then locks, as far as the user has permission to see them.
    pub keys: Vec<LeaseKey>,
    /// The number of all keys and locks of the lease.
    pub total: u64,
    /// The cursor of the next page; `null` after the last one.
    pub next: Option<String>,
}

/// The response to `GET /v1/ns/{ns}/locks`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct LockList {
    /// Held locks, in the order of their names.
    pub locks: Vec<LockView>,
    /// The cursor of the next page; `null` after the last one.
    pub next: Option<String>,
    /// With `partial=1`: what the listing leaves out. Each page repeats the entries of the earlier ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<MissingPart>,
}
