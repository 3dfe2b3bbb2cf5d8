//! What a cluster may use only once all its nodes know it, and the format that each command needs.
//!
//! A node stops at a log entry, file or message that it cannot decode. So a release uses what an older one
//! does not know only after [`CatalogCommand::Finalize`] has raised the format of the catalog. Commands need
//! no check of their own: every proposal is compared with [`min_format_of`]. A [`Feature`] is for code that
//! chooses between an older and a newer way.

use tetrarch_model::Command;

use super::access_changes::AccessCommand;
use super::catalog::Catalog;
use super::command::{CatalogCommand, PlacementCommand};
use super::mode_switch::{ModeSwitchStep, ModeSwitchTarget};
use super::topology::Topology;

/// The newest format of the catalog that this release knows.
///
/// The format says what every node must understand, in the catalog and elsewhere. Release 0.1.0 knows
/// format 1, and each later release one more: release 0.4.0 knows format 4.
pub const CATALOG_FORMAT: u64 = 7;

/// Something that an older release does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Planned moves of replicas, zones, and learners that the catalog records.
    Placement,
    /// Requests of version 2: idempotency records that last and belong to a user, and limited replies.
    RequestsV2,
    /// Transactions across groups, and numeric conditions.
    Transactions,
    /// The recorded lease clock, and ttls above a day.
    LeaseClock,
    /// Leases that belong to a user.
    LeaseOwners,
    /// Rights that are checked when a change of the catalog is applied, and the reserve of users and tokens.
    CheckedRights,
    /// Splits and merges of groups.
    Resharding,
    /// etcd's API.
    Etcd,
    /// Restores that keep clients out and raise revisions.
    Restores,
    /// Reads of a backup that another node relays, in parts.
    BackupRelay,
    /// The record of the last backup.
    BackupRecord,
    /// Removals that can be cancelled or give up writes, and links that a replacement inherits.
    Departures,
    /// Nodes that join with their zone and role.
    JoinWithRole,
    /// Replicas that get a lost checkpoint from other nodes.
    ReplicaRebuild,
    /// Checkpoints that consist of a manifest and its files.
    Manifests,
    /// Log entries that are larger than the limit of release 0.2.0.
    LargeEntries,
    /// A follower's request for the read index that names its vote.
    ReadIndexByVote,
    /// Idempotency records that keep their outcome in a resharding, and those of the deletion of a prefix.
    RecordsV3,
    /// Names of data directories that are unique to an eventual namespace.
    OwnMembers,
    /// The high-water mark of the log, and its provisional batches.
    LogMarks,
    /// Comparisons of replicas in the background, their stored findings, and the leader changes in checkpoints.
    Verification,
    /// Forwarded proposals that expire by the clock of the leader.
    StrictDeadlines,
    /// Removals in eventual namespaces that leave a marker, so that their loss is reported.
    TrackedRemovals,
    /// The removal of a namespace from a retired group.
    RetiredPurge,
    /// A rejection of forwarded requests that tells a full disk from an overload.
    DiskFullRejection,
    /// Commands 3: one limit of leases for groups of any size; reserves of leases and idempotency records.
    LeaseReserve,
    /// The TTL index, writes that keep a TTL, patches that set one, and the remaining time in reads.
    TtlIndex,
    /// A reserve beyond the limit of namespaces.
    NamespaceReserve,
    /// The stored events and load of a node, and the requests of other nodes for them.
    Timeline,
    /// The built-in roles `backup` and `monitor`.
    BuiltInRoles,
    /// Floors of at most 14 digits in the layout `etcd`.
    ShortFloors,
    /// Values above etcd's default limit, and deletions of large ranges through etcd's API.
    EtcdLargeWrites,
    /// Flush notices, with which a follower commits entries and answers the writes that it has forwarded.
    FollowerCommit,
    /// Transactions across groups that share their locks and their decision.
    TxnBatches,
    /// Several writes in one call to the leader.
    ForwardBatches,
    /// Requests for the first pages of several groups, and scan cursors that name only the group of a tag.
    FirstPages,
    /// Restores that write blocks of keys, without history.
    RestoreBlocks,
    /// Log entries with many writes, each of which has its own idempotency key.
    KeyedBatches,
    /// Values with a deadline in eventual namespaces, and mode switches that carry TTLs.
    EventualTtls,
    /// The times of deletions and of gaps in the change history, reads by time, and histories above a day.
    KeyHistory,
    /// Control records in the history, which link the parts of a transaction across groups.
    ControlRecords,
    /// The condition of a transaction that a lock is held, and that of a release that it is not.
    LockConditions,
    /// The topology `zones` of eventual namespaces.
    ZoneTopology,
    /// Drained nodes, and another preferred leader for a retired group.
    Drain,
    /// The lineage of backups, and the earlier starts of a data directory.
    Lineage,
    /// The events of backups, namespaces and users.
    AdminEvents,
    /// Deadlines in scans and histories, ids of versions above a floor, and the time of a namespace's creation.
    VersionDetails,
    /// Relays of writes that need memory, and reads of etcd's API that a follower serves for its zone.
    NearReplicas,
    /// Commands 5: the lease log, the full TTLs of replaced values, and copies that keep a TTL with its time left.
    LeaseLog,
    /// Ids of versions that name their history, a fence before recording stops, and the repair of stored times.
    HistoryGenerations,
    /// Values of eventual namespaces that have the length of their TTL.
    TtlLengths,
    /// Resets of eventual counters that record the subtotals which they have seen.
    CounterResets,
    /// Leaders that are unfit for single groups, and tests of links.
    GroupFitness,
    /// Ceilings, quotas of eventual namespaces, and the overhead of keys and locks.
    SharedQuotas,
    /// Manifests of version 3, with deletion vectors.
    DeletionVectors,
    /// Namespaces with a group of their own in one zone.
    Homes,
    /// Floors of namespaces that succeed an earlier one under their name.
    SuccessorFloors,
    /// Mode switches that keep the quota, and remember the settings of the other mode.
    KeptSettings,
    /// Restore points with the first copy of a new home or eventual namespace.
    PointCopies,
    /// Scans with whole transactions: first pages that check for them, pages and cursors with late finishes.
    WholeScans,
    /// Idempotency records in the state syncs and exports of eventual namespaces, and retries at any of their nodes.
    SyncedRequests,
}

impl Feature {
    /// Returns the first format of the catalog that allows the feature.
    pub const fn min_format(self) -> u64 {
        match self {
            Self::Placement => 2,
            Self::RequestsV2
            | Self::Transactions
            | Self::LeaseClock
            | Self::LeaseOwners
            | Self::CheckedRights
            | Self::Resharding
            | Self::Etcd
            | Self::Restores
            | Self::BackupRelay
            | Self::BackupRecord
            | Self::Departures
            | Self::JoinWithRole
            | Self::ReplicaRebuild
            | Self::Manifests
            | Self::LargeEntries
            | Self::ReadIndexByVote => 3,
            Self::RecordsV3
            | Self::Verification
            | Self::OwnMembers
            | Self::LogMarks
            | Self::RetiredPurge
            | Self::DiskFullRejection
            | Self::StrictDeadlines
            | Self::LeaseReserve
            | Self::TtlIndex
            | Self::Timeline
            | Self::NamespaceReserve
            | Self::BuiltInRoles
            | Self::ShortFloors
            | Self::EtcdLargeWrites
            | Self::FollowerCommit
            | Self::ForwardBatches
            | Self::TxnBatches
            | Self::KeyedBatches
            | Self::EventualTtls
            | Self::KeyHistory
            | Self::ControlRecords
            | Self::LockConditions
            | Self::ZoneTopology
            | Self::FirstPages
            | Self::RestoreBlocks
            | Self::TrackedRemovals => 4,
            Self::Drain
            | Self::Lineage
            | Self::AdminEvents
            | Self::VersionDetails
            | Self::NearReplicas => 5,
            Self::LeaseLog
            | Self::HistoryGenerations
            | Self::TtlLengths
            | Self::CounterResets
            | Self::GroupFitness
            | Self::SharedQuotas
            | Self::DeletionVectors
            | Self::Homes => 6,
            Self::SuccessorFloors
            | Self::KeptSettings
            | Self::PointCopies
            | Self::WholeScans
            | Self::SyncedRequests => 7,
        }
    }
}

impl Catalog {
    /// Returns whether every node knows a feature.
    pub fn allows(&self, feature: Feature) -> bool {
        self.format() >= feature.min_format()
    }
}

/// Returns why something is refused that needs a newer format than the catalog has, and what to do.
pub fn not_finalized(min_format: u64) -> String {
    format!(
        "nodes of release 0.{}.0 do not support this request, and the upgrade from that release is not \
         finalized: upgrade all nodes, then run `tetrarch cluster finalize`, after which no node can go back",
        min_format.saturating_sub(1)
    )
}

/// Returns the format that a command needs, with the change of the catalog that it carries. A change that
/// does not decode needs a format that no release knows.
pub fn min_format_of(command: &Command) -> u64 {
    let of_change = |bytes| CatalogCommand::decode(bytes).map_or(u64::MAX, |it| it.min_format());
    command.min_format().max(command.catalog_change().map_or(1, of_change))
}

impl CatalogCommand {
    /// Returns the first format of the catalog in which the command may be proposed. The commands that set
    /// the format are exempt: their proposer asks the nodes what they know.
    pub fn min_format(&self) -> u64 {
        // No recursion: with many codegen units, Rust 1.95 compiles `command.min_format().max(3)` so that this
        // function returns 3 for every command.
        let (mut inner, mut format) = (self, self.own_format());
        while let Self::Authorized { command, .. } = inner {
            inner = command;
            format = format.max(inner.own_format());
        }
        format
    }

    /// Returns the format of the command without one that it wraps.
    fn own_format(&self) -> u64 {
        match self {
            Self::SetCeiling { .. } => Feature::SharedQuotas.min_format(),
            Self::WithHomes { .. } => Feature::Homes.min_format(),
            _ if self.needs_home() => Feature::Homes.min_format(),
            Self::CreateNamespace { topology: Topology::Zones, .. }
            | Self::ChangeNamespace { topology: Some(Topology::Zones), .. }
            | Self::SwitchNamespace {
                to: ModeSwitchTarget { topology: Topology::Zones, .. },
                ..
            } => Feature::ZoneTopology.min_format(),
            Self::CreateNamespace { layout, .. } if layout.is_etcd() => 3,
            Self::StepSwitch {
                step: ModeSwitchStep::ReplaceTarget { .. } | ModeSwitchStep::SealTarget { .. },
                ..
            } => 4,
            Self::Found { .. }
            | Self::FoundInFormat { .. }
            | Self::FoundInZones { .. }
            | Self::Finalize { .. }
            | Self::AddNode { .. }
            | Self::SetAddress { .. }
            | Self::Replace { .. }
            | Self::Moved { .. }
            | Self::CreateNamespace { .. }
            | Self::ChangeNamespace { .. }
            | Self::DeleteNamespace { .. }
            | Self::Purged { .. }
            | Self::SwitchNamespace { .. }
            | Self::StepSwitch { .. } => 1,
            Self::Placement(command) => command.min_format(),
            Self::Access(command) => command.min_format(),
            Self::Restore(command) => command.min_format(),
            Self::Authorized { .. }
            | Self::Join { .. }
            | Self::Activate { .. }
            | Self::Reshard(_)
            | Self::SetEtcdUrls { .. }
            | Self::SetName(_) => 3,
            Self::NoteTime { .. } => Feature::KeyHistory.min_format(),
            Self::RepairTimes { .. } => Feature::HistoryGenerations.min_format(),
        }
    }
}

impl PlacementCommand {
    const fn min_format(&self) -> u64 {
        match self {
            Self::DescribeNode { .. }
            | Self::RemoveNode { .. }
            | Self::FinishRemoval { .. }
            | Self::Configure { .. }
            | Self::PlanChange { .. }
            | Self::CountReplica { .. }
            | Self::CancelChange { .. }
            | Self::FinishChange { .. }
            | Self::Prefer { .. } => 2,
            Self::CancelRemoval { .. } | Self::DropNode { .. } | Self::CompleteChange { .. } => 3,
            Self::SetDrained { .. } => Feature::Drain.min_format(),
        }
    }
}

impl AccessCommand {
    const fn min_format(&self) -> u64 {
        match self {
            Self::Require { .. }
            | Self::Open
            | Self::SetRole { .. }
            | Self::DeleteRole { .. }
            | Self::SetUser { .. }
            | Self::DeleteUser { .. }
            | Self::AddToken { .. }
            | Self::RevokeToken { .. } => 2,
            Self::RequireFromReserve { .. } => 3,
        }
    }
}
