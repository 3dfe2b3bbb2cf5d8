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
/// The format says what every node must understand, in the catalog and elsewhere. Release 0.N.0 knows format N.
pub const CATALOG_FORMAT: u64 = 7;

/// The oldest format of the catalog in which a node serves. In an older one it runs only the system group, until
/// the leader has finalized the upgrade to this format.
pub const SERVING_FORMAT_MIN: u64 = 6;

/// Something that the previous release does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    /// Floors of namespaces that succeed an earlier one under their name.
    SuccessorFloors,
    /// Mode switches that keep the quota, and remember the settings of the other mode.
    KeptSettings,
    /// Restore points with the first copy of a new home or eventual namespace.
    PointCopies,
    /// Scans with whole transactions: first pages that check for them, pages and cursors with late finishes.
    WholeScans,
    /// Cursors of counts and deletions. An older node ignores one, and would begin the deletion anew.
    StepCursors,
    /// Idempotency records in the state syncs and exports of eventual namespaces, and retries at any of their nodes.
    SyncedRequests,
    /// Queries for the expired changes that the hold of a long reader keeps.
    HeldChanges,
    /// Padding in the export of an eventual namespace whose rows take long to copy.
    ExportPadding,
    /// Checkpoint files of version 3, which give long keys larger blocks.
    LongBlocks,
    /// Copies of the catalog that nodes fetch from each other, and store in a file.
    CatalogCopies,
    /// The file with the last known usage of groups.
    UsageFile,
}

impl Feature {
    /// Returns the first format of the catalog that allows the feature.
    pub const fn min_format(self) -> u64 {
        match self {
            Self::SuccessorFloors
            | Self::KeptSettings
            | Self::PointCopies
            | Self::WholeScans
            | Self::StepCursors
            | Self::LongBlocks
            | Self::CatalogCopies
            | Self::UsageFile
            | Self::HeldChanges
            | Self::ExportPadding
            | Self::SyncedRequests => 7,
        }
    }
}

impl Catalog {
    /// Returns whether the format is one in which nodes serve, see [`SERVING_FORMAT_MIN`].
    pub fn has_serving_format(&self) -> bool {
        self.format() >= SERVING_FORMAT_MIN
    }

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
    ///
    /// The old formats count too: a log can have a command that was refused for its format, and a replay must refuse it
    /// again.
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
            Self::SetCeiling { .. } | Self::WithHomes { .. } | Self::RepairTimes { .. } => 6,
            _ if self.needs_home() => 6,
            Self::CreateNamespace { topology: Topology::Zones, .. }
            | Self::ChangeNamespace { topology: Some(Topology::Zones), .. }
            | Self::SwitchNamespace {
                to: ModeSwitchTarget { topology: Topology::Zones, .. },
                ..
            } => 4,
            Self::CreateNamespace { layout, .. } if layout.is_etcd() => 3,
            Self::StepSwitch {
                step: ModeSwitchStep::ReplaceTarget { .. } | ModeSwitchStep::SealTarget { .. },
                ..
            }
            | Self::NoteTime { .. } => 4,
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
            Self::SetDrained { .. } => 5,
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
