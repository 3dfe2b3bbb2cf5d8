//! The placement of data: which nodes hold and lead which groups, and which group owns which slots.
//!
//! [`slot_of`] returns the slot of a key. The [`Catalog`] records which group owns that slot, and
//! on which nodes the group has replicas. [`assign`] creates the first catalog, and [`rebalance`]
//! decides what should move next.
//!
//! Promises: the code is pure. It does no I/O and does not know which nodes are alive. The catalog
//! is a replicated value: every replica of group 0 runs [`Catalog::apply`] and arrives at the same
//! catalog and the same replies. The texts of rejections are part of the replies and are stored in
//! idempotency records, so a changed text would make replicas of different releases differ.
//!
//! Relies on group 0 to replicate the commands, and on its callers for facts about the running
//! cluster.

pub mod access;
pub mod access_changes;
pub mod assign;
mod authorized;
pub mod catalog;
mod catalog_codec;
pub mod ceilings;
mod change;
mod cluster_name;
pub mod command;
mod departures;
mod drain;
mod etcd_urls;
mod feature;
mod floors;
pub mod generations;
mod history_times;
pub mod homes;
mod joining;
pub mod legacy;
pub mod limits;
pub mod links;
pub mod mode_switch;
mod namespaces;
mod nearness;
mod node_checks;
pub mod placement_state;
pub mod planner;
pub mod rebalance;
mod recovery;
mod replica_changes;
pub mod resharding;
pub mod restore;
pub mod slots;
mod succession;
mod successor_floors;
mod tolerance;
pub mod topology;
pub mod waits;

pub use access::{
    ADMIN_ROLE, AccessState, BuiltInRole, Grant, Right, Rule, Rules, TokenEntry, TokenHash,
    matches_pattern, token_hash,
};
pub use access_changes::AccessCommand;
pub use authorized::Proof;
pub use catalog::{
    Catalog, GroupEntry, Layout, Mode, NamespaceEntry, NamespaceLimits, NodeEntry, NodeState,
};
pub use ceilings::check_ceiling_pattern;
pub use cluster_name::check_cluster_name;
pub use command::{CatalogCommand, CatalogReply, PlacementCommand, RejectionCode};
pub use departures::Departure;
pub use etcd_urls::{EtcdListeners, EtcdUrls};
pub use feature::{CATALOG_FORMAT, Feature, SERVING_FORMAT_MIN, min_format_of, not_finalized};
pub use floors::Floor;
pub use history_times::HistoryTimes;
pub use homes::{Home, HomeChange};
pub use mode_switch::{
    ModeSettings, ModeSwitch, ModeSwitchPhase, ModeSwitchStep, ModeSwitchTarget, Siblings,
};
pub use namespaces::check_namespace_name;
pub use placement_state::{NodeAttributes, PlacementSettings, PlacementState, ReplicaChange};
pub use planner::{Action, ClusterFacts, GroupFacts, NodeFacts, plan};
pub use rebalance::{MisplacedLeader, TransferLimits, transfers};
pub use recovery::OnlyNode;
pub use resharding::{GroupCount, Lineage, Operation, ReshardCommand, Resharding};
pub use slots::{SlotTable, ranges, slot_of, tagged_prefix};
pub use tolerance::{FaultTolerance, GroupVoters, ZoneTolerance, weakest_voters};
pub use topology::{LinkMode, SiteLink, Topology};
