//! Commands that change the catalog, and their replies.
//!
//! Promises: decoding returns what was encoded, and never panics. Commands and replies travel as
//! the opaque bytes of [`Command::Catalog`](tetrarch_model::Command::Catalog) and
//! [`Reply::Catalog`](tetrarch_model::Reply::Catalog). New variants go to the end.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::access_changes::AccessCommand;
use super::authorized::Proof;
use super::catalog::{Layout, Mode, NamespaceEntry, NamespaceLimits};
use super::feature::CATALOG_FORMAT;
use super::homes::HomeChange;
use super::mode_switch::{ModeSwitchStep, ModeSwitchTarget};
use super::placement_state::{NodeAttributes, ReplicaChange};
use super::resharding::ReshardCommand;
use super::restore::RestoreCommand;
use super::topology::Topology;
use tetrarch_model::codec::{self, CodecError};
use tetrarch_model::eventual::DataType;
use tetrarch_model::{ClusterId, GroupId, Incarnation, NamespaceId, NodeId};

/// A change of the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogCommand {
    /// Bootstraps the cluster by creating the first catalog. Repeating it with the same cluster id
    /// changes nothing, so that every founding member may propose it.
    Found {
        /// The id of the new cluster.
        cluster: ClusterId,
        /// The founding nodes: id, address (`host:port`), data directory.
        nodes: Vec<(NodeId, String, Incarnation)>,
        /// The number of groups that share the slots.
        groups: u64,
        /// The number of replicas of each group, if there are enough nodes.
        replicas: u64,
    },
    /// Adds a node. It holds no groups until it replaces another node.
    AddNode {
        /// An id that was never used.
        node: NodeId,
        /// Its `host:port`.
        address: String,
        /// Its data directory.
        incarnation: Incarnation,
    },
    /// Changes the address of a node.
    SetAddress {
        /// The node.
        node: NodeId,
        /// Its data directory. No other directory may change the address.
        incarnation: Incarnation,
        /// Its `host:port`.
        address: String,
    },
    /// Replaces a node by another one, which takes over all groups.
    Replace {
        /// The node to be replaced.
        old: NodeId,
        /// The joining node that replaces it.
        new: NodeId,
    },
    /// Records that a group's members have changed: `to` replaces `from`.
    Moved {
        /// The group.
        group: GroupId,
        /// The node whose replica was removed.
        from: NodeId,
        /// The node whose replica was added.
        to: NodeId,
    },
    /// Creates a namespace. Repeating it with equal settings changes nothing.
    CreateNamespace {
        /// Its name: 1 to 64 characters of `a-z`, `0-9`, `.`, `_` and `-`, beginning with a letter
        /// or digit.
        name: String,
        /// Its mode: linearizable or eventual.
        mode: Mode,
        /// How its keys are assigned to slots.
        layout: Layout,
        /// The longest keys and values that it accepts.
        limits: NamespaceLimits,
        /// Most bytes of keys and values together; `None` for no limit.
        quota: Option<u64>,
        /// How long its changes can be watched, in milliseconds; 0 disables the change history.
        history_ms: u64,
        /// Its data type. Set if and only if the namespace is eventual.
        data_type: Option<DataType>,
        /// The links between its replicas, if it is eventual.
        topology: Topology,
    },
    /// Changes settings of a namespace. Settings that are `None` stay.
    ChangeNamespace {
        /// The namespace.
        name: String,
        /// Changes it only if its last change was at this epoch.
        if_epoch: Option<u64>,
        /// The new limit for keys, in bytes.
        key_bytes_max: Option<u64>,
        /// The new limit for values, in bytes.
        value_bytes_max: Option<u64>,
        /// The new quota in bytes; `Some(None)` removes the quota.
        quota: Option<Option<u64>>,
        /// The new time for which its changes can be watched, in milliseconds.
        history_ms: Option<u64>,
        /// The new links between its replicas.
        topology: Option<Topology>,
    },
    /// Deletes a namespace. Its name is free at once; the groups remove its rows later.
    DeleteNamespace {
        /// The namespace.
        name: String,
    },
    /// Records that no group has a row of a deleted namespace any more.
    Purged {
        /// The namespace.
        namespace: NamespaceId,
    },
    /// Starts switching a namespace to the other mode. Repeating it changes nothing.
    SwitchNamespace {
        /// The namespace.
        name: String,
        /// The requested mode and settings.
        to: ModeSwitchTarget,
    },
    /// Advances a mode switch by one step, or stops it.
    StepSwitch {
        /// The namespace.
        name: String,
        /// The switch, identified by the epoch at which it began.
        job: u64,
        /// The step.
        step: ModeSwitchStep,
    },
    /// Moves replicas, or changes what decides about their moves.
    Placement(PlacementCommand),
    /// Changes who may do what.
    Access(AccessCommand),
    /// Changes the catalog to a newer format, see [`CATALOG_FORMAT`]. From then on, no node of a
    /// release that does not know the format can read it.
    Finalize {
        /// The format.
        format: u64,
    },
    /// Bootstraps the cluster as [`CatalogCommand::Found`] does, with a catalog of a newer format.
    FoundInFormat {
        /// The format, which every founding node knows.
        format: u64,
        /// The id of the new cluster.
        cluster: ClusterId,
        /// The founding nodes.
        nodes: Vec<(NodeId, String, Incarnation)>,
        /// The number of groups that share the slots.
        groups: u64,
        /// The number of replicas of each group, if there are enough nodes.
        replicas: u64,
    },
    /// Applies a command if its client may still make it. The catalog must have format 3.
    Authorized {
        /// What the client has presented.
        by: Proof,
        /// The command.
        command: Box<Self>,
    },
    /// Begins, advances or ends a restore. The catalog must have format 3.
    Restore(RestoreCommand),
    /// Bootstraps the cluster as [`CatalogCommand::FoundInFormat`] does, with the zones of the founding
    /// nodes. Each of them must know format 3.
    FoundInZones {
        /// The format.
        format: u64,
        /// The id of the new cluster.
        cluster: ClusterId,
        /// The founding nodes.
        nodes: Vec<(NodeId, String, Incarnation)>,
        /// The number of groups that share the slots.
        groups: u64,
        /// The number of replicas of each group, if there are enough nodes.
        replicas: u64,
        /// The zones of the nodes that have one.
        zones: BTreeMap<NodeId, String>,
    },
    /// Adds a node as [`CatalogCommand::AddNode`] does, with its zone and role. The catalog must have
    /// format 3.
    Join {
        /// An id that was never used.
        node: NodeId,
        /// Its `host:port`.
        address: String,
        /// Its data directory.
        incarnation: Incarnation,
        /// Its zone and role.
        attributes: NodeAttributes,
    },
    /// Records that a node has joined although it gets no vote in a group: a reader with all its
    /// copies, or a node for which the planner has no replica. The command is ignored for a voter
    /// that is replacing another node. The catalog must have format 3.
    Activate {
        /// The node.
        node: NodeId,
    },
    /// Splits and merges groups. Needs format 3.
    Reshard(ReshardCommand),
    /// Records where a node serves etcd's API. Needs format 3.
    SetEtcdUrls {
        /// The node.
        node: NodeId,
        /// Its listeners.
        urls: crate::EtcdUrls,
    },
    /// Names the cluster, or with an empty text removes its name. Needs format 3.
    SetName(String),
    /// Gives a time to the gaps in histories and the reshardings that have none yet. Needs format 4.
    NoteTime {
        /// Only the events up to this epoch get the time.
        epoch: u64,
        /// A time after these events, in milliseconds since 1970.
        at_ms: u64,
        /// The namespaces whose gaps get no time, because a group of theirs may still accept older requests.
        except: BTreeSet<NamespaceId>,
        /// An index of each group with keys, after its last transaction without marks and before the time; or none.
        indexes: BTreeMap<GroupId, u64>,
    },
    /// Replaces the times of gaps and reshardings that a wrong clock has put into the future. Needs format 6.
    RepairTimes {
        /// Only the catalog of this epoch is repaired: a later one may have later events.
        epoch: u64,
        /// The cluster time, read after that catalog, in milliseconds since 1970.
        now_ms: u64,
    },
    /// Limits the sum of all namespaces whose names match a pattern. Needs format 6.
    SetCeiling {
        /// A name in which `*` matches any characters.
        pattern: String,
        /// The limit; `None` removes it.
        bytes: Option<u64>,
    },
    /// Creates, changes or begins to restore namespaces, and sets their homes in the same change. Needs format 6.
    WithHomes {
        /// The homes, by the names of their namespaces.
        homes: BTreeMap<String, HomeChange>,
        /// The nodes that the proposer does not reach. A new group avoids them.
        unreachable: BTreeSet<NodeId>,
        /// `CreateNamespace`, `ChangeNamespace`, or the `Begin` of a restore.
        command: Box<Self>,
    },
}

/// A change that moves replicas. The catalog must have format 2.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PlacementCommand {
    /// Records what a node says of itself.
    DescribeNode {
        /// The node.
        node: NodeId,
        /// Its zone and role.
        attributes: NodeAttributes,
    },
    /// Begins to remove a node: its replicas move to other nodes.
    RemoveNode {
        /// The node.
        node: NodeId,
    },
    /// Ends the removal or replacement of a node that holds nothing more.
    FinishRemoval {
        /// The node.
        node: NodeId,
    },
    /// Changes settings of the cluster. Settings that are `None` stay.
    Configure {
        /// The number of replicas of each group, if there are enough nodes.
        replicas: Option<u64>,
        /// How long a node may be silent before it is replaced; `Some(None)` for ever.
        replace_after_ms: Option<Option<u64>>,
        /// The zone in which groups should be led; `Some(None)` for any.
        leader_zone: Option<Option<String>>,
        /// The bytes of replicas that each node sends in a second; `Some(None)` for no limit.
        copy_bytes_per_s: Option<Option<u64>>,
    },
    /// Plans a change of a group's replicas.
    PlanChange {
        /// The group.
        group: GroupId,
        /// The change.
        change: ReplicaChange,
    },
    /// Records the log index from which on a replica counts that was added to a group.
    CountReplica {
        /// The group.
        group: GroupId,
        /// The node.
        node: NodeId,
        /// The log index of the membership with which it was added.
        index: u64,
    },
    /// Undoes the planned change of a group.
    CancelChange {
        /// The group.
        group: GroupId,
    },
    /// Records that the members of a group are as its planned change requires.
    FinishChange {
        /// The group.
        group: GroupId,
        /// The change.
        change: ReplicaChange,
    },
    /// Changes the preferred leaders of groups.
    Prefer {
        /// The groups with their new leaders.
        leaders: Vec<(GroupId, NodeId)>,
    },
    /// Lets a node stay that is being removed or replaced. The catalog must have format 3.
    CancelRemoval {
        /// The node.
        node: NodeId,
    },
    /// Begins to remove or replace a node unless it leaves already. If it stays silent, it is removed
    /// although it may have writes of eventual namespaces. The catalog must have format 3.
    DropNode {
        /// The node.
        node: NodeId,
        /// The node that replaces it.
        successor: Option<NodeId>,
    },
    /// Records that a cancelled change has taken effect, since its new voters were committed before.
    /// The catalog must have format 3.
    CompleteChange {
        /// The group.
        group: GroupId,
        /// The cancelled change.
        change: ReplicaChange,
    },
    /// Keeps leadership off a node, or undoes that. The catalog must have format 5.
    SetDrained {
        /// The node.
        node: NodeId,
        /// Whether it is drained from now on.
        is_drained: bool,
    },
}

/// The result of a catalog command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogReply {
    /// The catalog is as requested. It may have been so before.
    Done {
        /// The epoch since which it is so.
        epoch: u64,
    },
    /// The command was rejected. Nothing was changed.
    Refused {
        /// The reason, for programs.
        code: RejectionCode,
        /// The reason, and what to do, for people.
        reason: String,
    },
    /// The namespace is as requested.
    Namespace {
        /// The epoch since which it is so.
        epoch: u64,
        /// Whether this command made the change.
        made: bool,
        /// The namespace.
        entry: NamespaceEntry,
    },
}

/// Why a catalog command was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectionCode {
    /// The cluster is not bootstrapped yet.
    NotFounded,
    /// The cluster was bootstrapped with another id.
    AlreadyFounded,
    /// The command is invalid in itself: no nodes, too many groups, a malformed address.
    Invalid,
    /// The node id belongs to another data directory.
    IdTaken,
    /// The data directory is known under another node id.
    DirectoryTaken,
    /// The node does not exist.
    UnknownNode,
    /// The node was removed, and its id cannot be used again.
    NodeRemoved,
    /// The node cannot replace another one: it is not joining, or is already replacing one.
    NotJoining,
    /// The node is already being replaced.
    AlreadyReplaced,
    /// The group does not exist.
    UnknownGroup,
    /// The catalog does not plan this move.
    NotPlanned,
    /// A limit of the cluster is reached.
    TooMany,
    /// A namespace with that name and other settings exists.
    NamespaceExists,
    /// The namespace does not exist.
    UnknownNamespace,
    /// The limit on namespaces is reached.
    TooManyNamespaces,
    /// The namespace was changed after the client had read it.
    NamespaceChanged,
    /// The namespace is being switched to the other mode.
    Switching,
    /// No such switch is in progress, or it is in another phase than the one before the step.
    NotSwitching,
    /// The command needs a newer format of the catalog: the upgrade is not finalized.
    NotFinalized,
    /// Too few nodes would be left for the copies of each key.
    TooFewNodes,
    /// The user, role or token does not exist.
    UnknownName,
    /// The client of [`CatalogCommand::Authorized`] may not make the change.
    NotAllowed,
    /// The namespace is being restored.
    Restoring,
    /// The namespace has an unfinished restore from another source.
    OtherRestore,
    /// The run of a restore has lost a namespace: to a later run, or because it was given up.
    RestoreSuperseded,
    /// A deleted home with that name still has its group.
    HomeNotDropped,
}

const WHAT_COMMAND: &str = "catalog command";
const WHAT_REPLY: &str = "catalog reply";

impl CatalogCommand {
    /// Returns the command's bytes.
    pub fn encode(&self) -> Bytes {
        codec::encode(self, &[])
    }

    /// Decodes a catalog command.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let (command, tail) = codec::decode(WHAT_COMMAND, bytes)?;
        codec::no_tail(WHAT_COMMAND, &tail)?;
        match Self::new_format(&command) {
            Some(found) if found > CATALOG_FORMAT => {
                Err(CodecError::Newer { what: WHAT_COMMAND, found, known: CATALOG_FORMAT })
            }
            _ => Ok(command),
        }
    }

    /// Returns the format that the command gives the catalog.
    fn new_format(&self) -> Option<u64> {
        match self {
            Self::Finalize { format }
            | Self::FoundInFormat { format, .. }
            | Self::FoundInZones { format, .. } => Some(*format),
            Self::Authorized { command, .. } => command.new_format(),
            _ => None,
        }
    }
}

impl CatalogReply {
    /// Returns the epoch since which the requested state exists; `None` if the command was
    /// rejected.
    pub const fn epoch(&self) -> Option<u64> {
        match self {
            Self::Done { epoch } | Self::Namespace { epoch, .. } => Some(*epoch),
            Self::Refused { .. } => None,
        }
    }

    /// Returns the reply's bytes.
    pub fn encode(&self) -> Bytes {
        codec::encode(self, &[])
    }

    /// Decodes a catalog reply.
    pub fn decode(bytes: &Bytes) -> Result<Self, CodecError> {
        let (reply, tail) = codec::decode(WHAT_REPLY, bytes)?;
        codec::no_tail(WHAT_REPLY, &tail)?;
        Ok(reply)
    }
}
