//! Bodies about homes: namespaces with a Raft group of their own, whose voters are all in one zone.
//!
//! Why it exists: applications give the settings of a home apart from [`NamespaceCreate`] and [`NamespaceChange`], but a
//! request has them in one object. Each `...Order` type here is that whole body.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::namespaces::{NamespaceChange, NamespaceCreate, NamespaceLimits, Topology};
use super::ops::present;

/// Where a namespace lives. In a change, fields that are left out stay as they are.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HomeSettings {
    /// The zone of all voters of the namespace's own group, such as `eu`. A change moves them in the background. Only
    /// an administrator of the cluster may set it.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, min_length = 1))]
    pub home: Option<String>,
    /// With a home: the other zones whose read replicas hold a copy; `[]` for none.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub read_zones: Option<Vec<String>>,
}

/// The home in the description of a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HomeDetails {
    /// Only with a home: its zone.
    pub home: String,
    /// Only with a home: the other zones whose read replicas hold a copy.
    pub read_zones: Vec<String>,
    /// Only with a home: the id of its group.
    pub group: u64,
    /// Only while voters of a home are outside its zone: the progress of the move.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub moving: Option<HomeMove>,
}

/// The progress of a move of a home.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HomeMove {
    /// The number of voters of its group.
    pub voters: u64,
    /// How many of them are in the zone.
    pub arrived: u64,
}

/// The whole body of `POST /v1/namespaces`: the fields of [`NamespaceCreate`] and of [`HomeSettings`].
#[skip_serializing_none]
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NamespaceCreateOrder {
    name: String,
    mode: Option<String>,
    #[serde(rename = "type")]
    data_type: Option<String>,
    topology: Option<Topology>,
    layout: Option<String>,
    limits: Option<NamespaceLimits>,
    quota: Option<u64>,
    history: Option<String>,
    home: Option<String>,
    read_zones: Option<Vec<String>>,
}

impl NamespaceCreateOrder {
    /// Returns the body with these parts.
    pub fn new(namespace: NamespaceCreate, home: HomeSettings) -> Self {
        let NamespaceCreate { name, mode, data_type, topology, layout, limits, quota, history } =
            namespace;
        let HomeSettings { home, read_zones } = home;
        Self { name, mode, data_type, topology, layout, limits, quota, history, home, read_zones }
    }

    /// Returns its parts.
    pub fn into_parts(self) -> (NamespaceCreate, HomeSettings) {
        let Self { name, mode, data_type, topology, layout, limits, quota, history, .. } = self;
        (
            NamespaceCreate { name, mode, data_type, topology, layout, limits, quota, history },
            HomeSettings { home: self.home, read_zones: self.read_zones },
        )
    }
}

/// The whole body of `PATCH /v1/namespaces/{ns}`: the fields of [`NamespaceChange`] and of [`HomeSettings`].
#[skip_serializing_none]
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NamespaceChangeOrder {
    limits: Option<NamespaceLimits>,
    #[serde(default, deserialize_with = "present")]
    #[allow(clippy::option_option, reason = "`null` removes the quota")]
    quota: Option<Option<u64>>,
    history: Option<String>,
    topology: Option<Topology>,
    home: Option<String>,
    read_zones: Option<Vec<String>>,
}

impl NamespaceChangeOrder {
    /// Returns the body with these parts.
    pub fn new(change: NamespaceChange, home: HomeSettings) -> Self {
        let NamespaceChange { limits, quota, history, topology } = change;
        let HomeSettings { home, read_zones } = home;
        Self { limits, quota, history, topology, home, read_zones }
    }

    /// Returns its parts.
    pub fn into_parts(self) -> (NamespaceChange, HomeSettings) {
        let Self { limits, quota, history, topology, home, read_zones } = self;
        (NamespaceChange { limits, quota, history, topology }, HomeSettings { home, read_zones })
    }
}
