//! Bodies about the placement of replicas: what moves, settings, and reasons.
//!
//! Why it exists: operators and their tools read and write these under `/v1/cluster`.

use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::cluster::ClusterView;
use super::ops::present;

/// The cluster as one node sees it, with what moves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterStatus {
    /// Nodes and groups.
    #[serde(flatten)]
    pub view: ClusterView,
    /// What moves; `null` while the leader of the system group does not answer.
    #[serde(default)]
    pub placement: Option<PlacementView>,
    /// The upgrade that is not finalized; `null` if there is none.
    #[serde(default)]
    pub upgrade: Option<UpgradeView>,
}

/// An upgrade that is not finalized: every node can still go back to the older release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UpgradeView {
    /// The present format of the catalog.
    pub format: u64,
    /// The format that it gets.
    pub next_format: u64,
    /// Why it cannot be finalized yet, if it cannot.
    pub waits_for: Option<String>,
    /// The nodes whose setting `finalize-after` is `never`.
    pub held_back_by: Vec<u64>,
    /// Seconds until it is finalized without a request; `null` if it waits or is held back.
    pub seconds_left: Option<u64>,
}

/// A request to finalize an upgrade.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct FinalizeRequest {
    /// The nodes that are gone for good, and need not answer: one id, or a list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(serialize_with = "NodeIds::write", deserialize_with = "NodeIds::read")]
    #[cfg_attr(feature = "openapi", schema(value_type = NodeIds, required = false))]
    pub without: Vec<u64>,
}

/// The id of a node, or a list of ids.
#[derive(Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(untagged, expecting = "expected the id of a node, or a list of ids")]
enum NodeIds {
    One(u64),
    List(Vec<u64>),
}

impl NodeIds {
    /// Writes a single id without a list, which is the form that release 0.6.0 reads.
    fn write<S: serde::Serializer>(ids: &[u64], serializer: S) -> Result<S::Ok, S::Error> {
        match ids {
            [id] => id.serialize(serializer),
            _ => ids.serialize(serializer),
        }
    }

    fn read<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<u64>, D::Error> {
        Ok(match Option::<Self>::deserialize(deserializer)? {
            None => Vec::new(),
            Some(Self::One(id)) => vec![id],
            Some(Self::List(ids)) => ids,
        })
    }
}

/// The zone and role of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodePlacement {
    /// The node.
    pub id: u64,
    /// Its zone, from the widest part to the narrowest, such as `north/rack-2`; empty if it has
    /// none.
    pub zone: String,
    /// Whether it holds learners only, and never votes.
    pub reader: bool,
}

/// What moves, and how much is left until the cluster is at rest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PlacementView {
    /// The groups whose replicas are changing.
    pub changes: Vec<ChangeView>,
    /// The number of changes that are left, including those that have not begun.
    pub changes_left: u64,
    /// The bytes of the replicas that are still to be made.
    pub bytes_left: u64,
    /// The number of groups that are about to get another preferred leader.
    pub leaders_left: u64,
    /// About how long this takes, in seconds; `null` if no replica was moved lately.
    pub seconds_left: Option<u64>,
    /// Why replicas cannot move, if they cannot.
    pub waits_for: Option<String>,
    /// The nodes that have a zone, or are read replicas.
    pub nodes: Vec<NodePlacement>,
}

/// A change of a group's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ChangeView {
    /// The group.
    pub group: u64,
    /// The node that gets a replica.
    pub add: Option<u64>,
    /// The node whose replica is removed.
    pub remove: Option<u64>,
    /// What happens at the moment.
    pub step: String,
}

/// A request to move one replica of a group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct MoveRequest {
    /// The group.
    pub group: u64,
    /// The node whose replica is removed.
    pub from: u64,
    /// The node that gets a replica.
    pub to: u64,
}

/// The settings that decide about replicas and leaders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SettingsView {
    /// The number of copies of each key, if there are enough nodes.
    pub replicas: u64,
    /// Seconds after which a silent node is replaced, where at least four nodes hold data; `null`
    /// for never.
    pub replace_after_s: Option<u64>,
    /// The zone in which groups should be led; `writers` for the one from which most writes of a
    /// group come, `null` for any.
    pub leader_zone: Option<String>,
    /// The bytes of replicas that each node sends in a second; `null` for no limit.
    pub copy_bytes_per_s: Option<u64>,
}

/// Changes of these settings. Fields that are left out stay as they are.
#[skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct SettingsChange {
    /// The number of copies of each key.
    #[serde(default)]
    #[cfg_attr(feature = "openapi", schema(nullable = false, minimum = 1, maximum = 7))]
    pub replicas: Option<u64>,
    /// Seconds after which a silent node is replaced; `null` for never.
    #[serde(default, deserialize_with = "present")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub replace_after_s: Option<Option<u64>>,
    /// The zone in which groups should be led; `writers` for the one from which most writes of a
    /// group come, `null` for any.
    #[serde(default, deserialize_with = "present")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<String>))]
    pub leader_zone: Option<Option<String>>,
    /// The bytes of replicas that each node sends in a second; `null` for no limit.
    #[serde(default, deserialize_with = "present")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u64>))]
    pub copy_bytes_per_s: Option<Option<u64>>,
}

/// Why a group lies and is led where it is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct GroupExplanation {
    /// The group.
    pub group: u64,
    /// The node that leads it, if a leader is known.
    pub leader: Option<u64>,
    /// Its replicas.
    pub replicas: Vec<ReplicaReason>,
    /// Why the preferred leader is preferred.
    pub leadership: String,
    /// What happens to the group next, or why nothing does.
    pub next: String,
}

/// What there is to say about a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReplicaReason {
    /// The node.
    pub node: u64,
    /// The node's share, zone and state.
    pub reason: String,
}
