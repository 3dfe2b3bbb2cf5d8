//! The manifest of a backup: what it has, and in which chunks.

mod highest_revision;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use tetrarch_runtime::CollectBTree;
use tetrarch_wire::{Lineage, NamespaceView};

use super::access::SavedAccess;
use super::copies::Copies;
use super::create::PartialBackup;
use super::error::BackupError;
use super::gaps::Gap;
use super::homes::{HomeCopy, HomePlacement, SavedHome};
use super::legacy::members::Members;

pub(crate) use highest_revision::HighestRevision;

/// The format of manifests and chunks that this release writes.
pub(super) const FORMAT: u32 = 1;

/// The format of a manifest or a point that lacks a home.
pub(super) const FORMAT_WITH_MISSING_HOMES: u32 = 2;

/// The format of a point with [`Copies`], and the newest one that this release reads.
pub(super) const FORMAT_WITH_COPIES: u32 = 3;

/// What a backup has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The format of the backup.
    pub format: u32,
    /// The id of the backup, which begins with the time at which it was complete.
    pub id: String,
    /// The release that has made it.
    pub release: String,
    /// The id of the cluster.
    pub cluster: Option<String>,
    /// The namespaces, with their settings.
    pub namespaces: Vec<NamespaceView>,
    /// The rows of linearizable namespaces, by group.
    pub groups: Vec<GroupRows>,
    /// The exports of eventual namespaces.
    pub eventual: Vec<EventualExport>,
    /// The leases that were granted after the rows of their group were read, unless the changes have them.
    pub late_leases: Vec<LateLease>,
    /// The changes after the rows of each group, up to the moment of the backup.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<GroupChanges>,
    /// How many of them, at the end, are from restore points.
    #[serde(skip)]
    pub(crate) changes_of_points: usize,
    /// The moment for which all groups have their keys, in milliseconds since 1970; `None` if the groups have
    /// different moments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moment_ms: Option<u64>,
    /// When the backup began, in milliseconds since 1970; `None` in backups of release 0.2.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub began_ms: Option<u64>,
    /// The users and roles; `None` if an older release has made the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<SavedAccess>,
    /// The number of keys that its linearizable namespaces had when their rows were read; `None` if an older
    /// release has made the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<u64>,
    /// What the backup is known to lack.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<Gap>,
    /// The lineage of the cluster after all was read; `None` if the client or the cluster is of a release up to 0.4.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
    /// The nodes at the start of the backup; `None` if the client is of a release up to 0.4.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<Members>,
    /// The homes, also those that `namespaces` lacks; none if the client is of a release up to 0.5.0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub homes: Vec<SavedHome>,
    /// The last copy of each home before the present restore point.
    #[serde(skip)]
    pub(crate) earlier_home_copies: BTreeMap<u64, HomeCopy>,
    /// When each namespace was read whose copy is from a restore point, by its id, in milliseconds since 1970.
    #[serde(skip)]
    pub(crate) copied_ms: BTreeMap<u64, RangeInclusive<u64>>,
    /// The exports that only earlier restore points need, since their namespaces were deleted or copied again.
    #[serde(skip)]
    pub(crate) earlier_exports: Vec<EventualExport>,
    /// The keys of the namespaces without a history that have joined with a restore point.
    #[serde(skip)]
    pub(crate) partial_backups: Vec<PartialBackup>,
    /// Where a restore puts the namespaces.
    #[serde(skip)]
    pub(crate) placement: HomePlacement,
}

/// The changes of one group between two indexes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupChanges {
    /// The group.
    pub group: u64,
    /// The index after which they begin.
    pub after: u64,
    /// The index of the last entry that is included.
    pub last: u64,
    /// The highest revision or fencing token, if the group has had a restored namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub highest_revision: Option<u64>,
    /// The chunks with the changes, in their order.
    pub chunks: Vec<Chunk>,
}

/// A restore point of a backup: the changes since the one before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Point {
    /// The format of the point.
    pub format: u32,
    /// The id of the backup.
    pub backup: String,
    /// Its time, in milliseconds since 1970.
    pub moment_ms: u64,
    /// The time of the last point with a change before it, or else of the backup; `None` in points of release
    /// 0.2.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub follows_ms: Option<u64>,
    /// The namespaces at that time, with their settings.
    pub namespaces: Vec<NamespaceView>,
    /// The changes of the groups that have any.
    pub changes: Vec<GroupChanges>,
    /// The leases that no chunk has.
    pub late_leases: Vec<LateLease>,
    /// The users and roles, if they have changed since the restore point before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<SavedAccess>,
    /// As [`Manifest::lineage`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lineage: Option<Lineage>,
    /// As [`Manifest::members`], but only without a lineage.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<Members>,
    /// As [`Manifest::homes`]; `None` if the client is of a release up to 0.5.0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub homes: Option<Vec<SavedHome>>,
    /// The data of the namespaces that the backup and its earlier points lack.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copies: Option<Copies>,
}

impl Point {
    /// Returns all chunks.
    pub(super) fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        let changes = self.changes.iter().flat_map(|changes| &changes.chunks);
        changes.chain(self.copies.iter().flat_map(Copies::chunks))
    }

    /// Returns whether the point only says that the state of a backup is still true.
    pub(super) fn is_idle(&self, backup: &Manifest) -> bool {
        self.backup == backup.id
            && self.follows_ms.is_some_and(|follows| Some(follows) == backup.moment_ms)
            && self.changes.is_empty()
            && self.copies.is_none()
            && self.access.is_none()
            && self.homes.as_ref().is_none_or(|homes| *homes == backup.homes)
            && settings(&self.namespaces) == settings(&backup.namespaces)
    }
}

/// A lease that no chunk has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LateLease {
    /// Its id.
    pub id: u64,
    /// How long it lives after each renewal, in milliseconds.
    pub ttl_ms: u64,
}

/// The rows of one group, as of one index of its log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRows {
    /// The group.
    pub group: u64,
    /// The index that the rows reflect.
    pub applied: u64,
    /// The highest revision or fencing token, if the group has had a restored namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub highest_revision: Option<u64>,
    /// The reading of the group's lease clock, in milliseconds. It is there if the cluster had the lease log, so that the
    /// changes have all grants, renewals and ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_clock_ms: Option<u64>,
    /// The number of keys and leases.
    pub rows: u64,
    /// The sum of the rows' hashes.
    pub digest: u64,
    /// The chunks with the keys, in their order.
    pub keys: Vec<Chunk>,
    /// The chunks with the leases, which say how long keys live.
    pub leases: Vec<Chunk>,
}

/// The export of one eventual namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventualExport {
    /// The name of the namespace.
    pub namespace: String,
    /// The parts of the export, in their order.
    pub parts: Vec<Chunk>,
}

/// A chunk of a backup. Equal chunks are stored once, also for several backups.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    /// The SHA-256 of the content, in hex digits. It is also the name.
    pub sha256: String,
    /// The length of the content in bytes, before compression.
    pub bytes: u64,
}

impl Chunk {
    pub(super) fn damaged(&self, reason: &str) -> BackupError {
        BackupError::Damaged { object: format!("chunk {}", self.sha256), reason: reason.to_owned() }
    }
}

impl Manifest {
    /// Returns all chunks.
    pub fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        let rows = self.groups.iter().flat_map(|group| group.keys.iter().chain(&group.leases));
        let changes = self.changes.iter().flat_map(|changes| &changes.chunks);
        let partial = self.partial_backups.iter().flat_map(PartialBackup::chunks);
        rows.chain(changes).chain(self.export_parts()).chain(partial)
    }

    /// Returns the chunks of the exports, also of those that only earlier restore points need.
    pub(crate) fn export_parts(&self) -> impl Iterator<Item = &Chunk> {
        self.eventual.iter().chain(&self.earlier_exports).flat_map(|export| &export.parts)
    }

    /// Returns whether the changes of the backup include those of leases.
    pub(crate) fn has_lease_log(&self) -> bool {
        self.groups.iter().all(|group| group.lease_clock_ms.is_some())
    }

    /// Returns the index up to which the backup has each group.
    pub fn indexes(&self) -> BTreeMap<u64, u64> {
        let rows = self.groups.iter().map(|group| (group.group, group.applied));
        rows.chain(self.changes.iter().map(|changes| (changes.group, changes.last))).collect_btree()
    }

    /// Brings the backup to a later restore point. An idle point changes only the lineage and the members.
    ///
    /// # Errors
    ///
    /// When the point does not continue the backup. `indexes` are those of [`Self::indexes`], and go along.
    pub(super) fn advance(
        &mut self,
        point: Point,
        indexes: &mut BTreeMap<u64, u64>,
    ) -> Result<(), &'static str> {
        if matches!((&point.lineage, &self.lineage), (Some(new), Some(old)) if !new.continues(old))
        {
            return Err("it is of another history than the restore point before it");
        }
        self.lineage.clone_from(&point.lineage);
        self.members = point.members.clone().or(self.members.take());
        if point.is_idle(self) {
            return Ok(());
        }
        let follows = point.follows_ms.is_none_or(|follows| Some(follows) == self.moment_ms);
        let copied = point.copies.as_ref().map(Copies::indexes).unwrap_or_default();
        let continues = |new: &GroupChanges| {
            copied.get(&new.group).or_else(|| indexes.get(&new.group)) == Some(&new.after)
        };
        if point.backup != self.id || !follows || !point.changes.iter().all(continues) {
            return Err("it does not continue the restore point before it");
        }
        indexes.extend(copied);
        indexes.extend(point.changes.iter().map(|changes| (changes.group, changes.last)));
        self.earlier_home_copies = self.home_copies();
        if let Some(homes) = point.homes {
            self.homes = homes;
        }
        self.set_aside_exports(&point.namespaces);
        self.namespaces = point.namespaces;
        if let Some(copies) = point.copies {
            self.add_copies(copies);
        }
        self.access = point.access.or(self.access.take());
        self.changes_of_points += point.changes.len();
        self.changes.extend(point.changes);
        self.late_leases.extend(point.late_leases);
        self.moment_ms = Some(point.moment_ms);
        Ok(())
    }

    /// Returns a warning for each gap, and one for the missing homes.
    pub fn warnings(&self) -> Vec<String> {
        let gaps = self.gaps.iter().map(|gap| gap.warning(&self.id));
        gaps.chain(self.missing_homes_warning()).collect()
    }

    /// Returns the length of all content in bytes, before compression.
    pub fn bytes(&self) -> u64 {
        self.chunks().map(|chunk| chunk.bytes).sum()
    }
}

/// The namespaces to restore, each with its name in the cluster. Empty: all, under their own names.
pub type Selection = BTreeMap<String, String>;

/// Returns the namespaces without their usage, which changes with every write.
pub(super) fn settings(namespaces: &[NamespaceView]) -> Vec<NamespaceView> {
    let mut settings = namespaces.to_vec();
    for namespace in &mut settings {
        namespace.keys = None;
        namespace.bytes = None;
    }
    settings
}

/// Returns whether the nodes record the changes of a namespace.
pub(crate) fn is_recorded(namespace: &NamespaceView) -> bool {
    namespace.mode == "eventual" || namespace.history != "0s"
}
