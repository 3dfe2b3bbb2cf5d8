//! Bodies about namespaces.
//!
//! Why it exists: the bodies for creating, reading and changing a namespace share their fields. A
//! change may leave out any of them.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_with::skip_serializing_none;

use super::homes::HomeDetails;
use super::ops::present;

/// The body of `POST /v1/namespaces`.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NamespaceCreate {
    /// The name: lower-case letters, digits, `.`, `_`, `-`; it begins with a letter or digit.
    #[cfg_attr(feature = "openapi", schema(pattern = "^[a-z0-9][a-z0-9._-]{0,63}$"))]
    pub name: String,
    /// `linearizable` (the default) or `eventual`.
    #[serde(default)]
    #[cfg_attr(
        feature = "openapi",
        schema(nullable = false, pattern = "^(linearizable|eventual)$")
    )]
    pub mode: Option<String>,
    /// The type of an eventual namespace: required for it, and not allowed for others.
    #[serde(default, rename = "type")]
    #[cfg_attr(
        feature = "openapi",
        schema(nullable = false, pattern = "^(lww|mv|counter|set|map)$")
    )]
    pub data_type: Option<String>,
    /// Eventual namespaces: how the nodes are linked; `"mesh"` by default.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub topology: Option<Topology>,
    /// `spread` over all groups (the default), `ordered` in one, or for etcd's API `etcd` or `kubernetes`. With a
    /// home, the default and `ordered` become `home`, and `etcd` becomes `home-etcd`.
    #[serde(default)]
    #[cfg_attr(
        feature = "openapi",
        schema(nullable = false, pattern = "^(spread|ordered|etcd|kubernetes|home|home-etcd)$")
    )]
    pub layout: Option<String>,
    /// The limits; the default for each one is the maximum.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub limits: Option<NamespaceLimits>,
    /// Bytes of keys and values above which writes are refused with 507; `null` for no quota.
    #[serde(default)]
    pub quota: Option<u64>,
    /// How long changes are kept for watches, such as `5m` (the default); `0s` for none.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, pattern = "^[0-9]{1,15}(ms|s|m|h)$"))]
    pub history: Option<String>,
}

/// The limits of a namespace.
#[skip_serializing_none]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NamespaceLimits {
    /// Longest key, in bytes.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, minimum = 1))]
    pub key_bytes: Option<u64>,
    /// Longest value, in bytes; 0 allows only empty values.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, minimum = 0))]
    pub value_bytes: Option<u64>,
}

/// The body of `PATCH /v1/namespaces/{ns}`: fields that are left out stay as they are.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NamespaceChange {
    /// The new limits.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub limits: Option<NamespaceLimits>,
    /// The quota in bytes; `null` removes it.
    #[serde(default, deserialize_with = "present")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub quota: Option<Option<u64>>,
    /// How long changes are kept for watches from now on.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, pattern = "^[0-9]{1,15}(ms|s|m|h)$"))]
    pub history: Option<String>,
    /// Eventual namespaces: how the nodes are linked from now on.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub topology: Option<Topology>,
}

/// How the nodes of an eventual namespace are linked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "TopologyJson", into = "TopologyJson")]
pub enum Topology {
    /// Each node with every other one.
    Mesh,
    /// Each node with its neighbours in the order of ids.
    Ring,
    /// All nodes with this one, unless the value is [`Topology::ZONES`].
    Hub(u64),
    /// Exactly these links.
    Links(Vec<SiteLink>),
}

impl Topology {
    /// One copy of a write crosses to each other site; `"zones"` in a request.
    ///
    /// It is a constant, so that applications which match all variants still compile. Match it before `Hub`.
    pub const ZONES: Self = Self::Hub(u64::MAX);
}

/// How the nodes of an eventual namespace are linked.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
enum TopologyJson {
    /// Each node with every other one.
    Mesh,
    /// Each node with its neighbours in the order of ids.
    Ring,
    /// All nodes with this one.
    Hub(u64),
    /// Exactly these links.
    Links(Vec<SiteLink>),
    /// One copy of a write crosses to each other site, which is the first part of a zone. Only in requests.
    Zones,
}

impl From<Topology> for TopologyJson {
    fn from(topology: Topology) -> Self {
        match topology {
            Topology::Mesh => Self::Mesh,
            Topology::Ring => Self::Ring,
            Topology::ZONES => Self::Zones,
            Topology::Hub(node) => Self::Hub(node),
            Topology::Links(links) => Self::Links(links),
        }
    }
}

impl TryFrom<TopologyJson> for Topology {
    type Error = &'static str;

    fn try_from(json: TopologyJson) -> Result<Self, Self::Error> {
        Ok(match json {
            TopologyJson::Mesh => Self::Mesh,
            TopologyJson::Ring => Self::Ring,
            TopologyJson::Zones => Self::ZONES,
            TopologyJson::Hub(u64::MAX) => return Err("the id of the hub is too large"),
            TopologyJson::Hub(node) => Self::Hub(node),
            TopologyJson::Links(links) => Self::Links(links),
        })
    }
}

#[cfg(feature = "openapi")]
impl utoipa::PartialSchema for Topology {
    fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
        <TopologyJson as utoipa::PartialSchema>::schema()
    }
}

#[cfg(feature = "openapi")]
impl utoipa::ToSchema for Topology {
    fn schemas(schemas: &mut Vec<(String, utoipa::openapi::RefOr<utoipa::openapi::Schema>)>) {
        <TopologyJson as utoipa::ToSchema>::schemas(schemas);
    }
}

/// The topology in a response or a backup.
#[skip_serializing_none]
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
struct TopologyFields {
    /// Eventual namespaces: how the nodes are linked.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    topology: Option<Topology>,
    /// `true` in the topology `zones`, which `topology` shows as `"mesh"`; otherwise left out.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    by_zones: Option<bool>,
}

fn write_topology<'a, S: Serializer>(
    topology: impl Into<Option<&'a Topology>>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let topology: Option<&Topology> = topology.into();
    let by_zones = topology == Some(&Topology::ZONES);
    let topology = if by_zones { Some(Topology::Mesh) } else { topology.cloned() };
    TopologyFields { topology, by_zones: by_zones.then_some(true) }.serialize(serializer)
}

fn read_topology<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Topology>, D::Error> {
    let TopologyFields { topology, by_zones } = TopologyFields::deserialize(deserializer)?;
    Ok(if by_zones == Some(true) { Some(Topology::ZONES) } else { topology })
}

/// One direction of a link.
#[skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SiteLink {
    /// The node that sends.
    pub from: u64,
    /// The node that receives.
    pub to: u64,
    /// When it transfers: `"push"` (at once, the default), `{"interval":"5m"}` or `"manual"`.
    #[serde(default)]
    pub mode: LinkMode,
    /// The maximum number of bytes per second.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, minimum = 1))]
    pub bytes_per_s: Option<u64>,
    /// The hours of the day (UTC) in which it transfers: from the first, until before the second,
    /// `[22, 6]`.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, value_type = Option<Vec<u8>>, min_items = 2, max_items = 2))]
    pub hours: Option<(u8, u8)>,
}

/// When a link transfers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum LinkMode {
    /// At once.
    #[default]
    Push,
    /// At this interval, such as `5m`.
    Interval(String),
    /// On request.
    Manual,
}

/// A namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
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
    /// In the layouts `etcd` and `home-etcd`: the revision at which it began after a deletion of its name, or at which
    /// its last copy, restore or recovery began; otherwise 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub revision_floor: Option<u64>,
}

/// The response to `GET /v1/namespaces`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct NamespacesView {
    /// All namespaces, by name.
    // They have their homes, but not the bytes of their history and overhead.
    #[cfg_attr(feature = "openapi", schema(value_type = Vec<NamespaceView>))]
    pub namespaces: Vec<NamespaceDocument>,
}

/// The response to `DELETE /v1/namespaces/{ns}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NamespaceDeleted {
    /// Always `deleting`: the name is free at once, and the data is removed in the background.
    pub state: String,
}

/// A namespace with its home, and the part of its history that counts for its quota.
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
    /// The bytes of its overhead: the metadata of keys, locks, and the records of lost writes. Left out if it has no
    /// quota or ceiling.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub overhead_bytes: Option<u64>,
    /// Whether its quota or a ceiling is reached, so that it may not grow. Left out if it has neither.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub quota_reached: Option<bool>,
    /// Its home, if it has one.
    #[serde(flatten)]
    pub home: Option<HomeDetails>,
}

impl NamespaceDocument {
    /// Returns the document with these parts.
    pub const fn new(view: NamespaceView, history_bytes: Option<u64>) -> Self {
        Self { view, history_bytes, overhead_bytes: None, quota_reached: None, home: None }
    }
}
