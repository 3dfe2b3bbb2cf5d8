//! The first copy of a namespace in a restore point, with which the namespace joins a backup that lacks it.
//!
//! A *restore point* adds the changes since the one before to a full backup. They have all keys of a new linearizable
//! namespace in the shared groups, if that has a history. But a *home* has a Raft group of its own, an eventual namespace
//! has none, and `history: 0s` leaves no changes. So the first point that lists one of them has its rows or its exports,
//! as a full backup would. An eventual namespace whose copy lacks the writes of a node is copied again when all respond.
//!
//! Promises: a backup that is brought to a point has the exports of exactly the eventual namespaces of that point. A
//! point with copies has a format that earlier releases refuse, since they would restore these namespaces empty.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use tetrarch_runtime::CollectBTree;
use tetrarch_wire::NamespaceView;

use super::create::{BackupReader, PartialBackup};
use super::error::BackupError;
use super::gaps::Gap;
use super::homes::is_home;
use super::manifest::{Chunk, EventualExport, GroupRows, Manifest, is_recorded};

/// What a restore point has of the namespaces that join the backup with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Copies {
    /// When the reading began, in milliseconds since 1970.
    pub began_ms: u64,
    /// When it ended.
    pub ended_ms: u64,
    /// The rows of the homes. The changes of the point lead from them to its moment.
    pub groups: Vec<GroupRows>,
    /// The exports of the eventual namespaces.
    pub eventual: Vec<EventualExport>,
    /// What these are known to lack.
    pub gaps: Vec<Gap>,
    /// The keys of the namespaces without a history and without a home.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partial: Option<PartialBackup>,
}

impl Copies {
    pub(super) fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        let rows = self.groups.iter().flat_map(|group| group.keys.iter().chain(&group.leases));
        let exports = self.eventual.iter().flat_map(|export| &export.parts);
        rows.chain(exports).chain(self.partial.iter().flat_map(PartialBackup::chunks))
    }

    /// Returns the index of the rows of each group.
    pub(super) fn indexes(&self) -> BTreeMap<u64, u64> {
        self.groups.iter().map(|group| (group.group, group.applied)).collect_btree()
    }
}

/// Returns the namespaces of one list that another one lacks.
fn only_in<'a>(list: &'a [NamespaceView], other: &[NamespaceView]) -> Vec<&'a NamespaceView> {
    list.iter().filter(|namespace| other.iter().all(|known| known.id != namespace.id)).collect()
}

/// Returns the ids of the eventual namespaces whose exports may lack the writes of a node.
pub(super) fn with_gaps(namespaces: &[NamespaceView], gaps: &[Gap]) -> BTreeSet<u64> {
    let of_nodes = gaps.iter().filter(|gap| gap.node.is_some());
    let names: BTreeSet<&String> =
        of_nodes.filter_map(|gap| gap.namespace.as_ref()).collect_btree();
    let named = namespaces.iter().filter(|namespace| names.contains(&namespace.name));
    named.map(|namespace| namespace.id).collect_btree()
}

/// The namespaces without a home that a restore point must copy.
pub(super) struct Uncopied<'a> {
    /// All namespaces of the point.
    listed: &'a [NamespaceView],
    eventual: Vec<&'a NamespaceView>,
    /// The ids of the linearizable ones.
    without_history: BTreeSet<u64>,
}

impl<'a> Uncopied<'a> {
    /// Compares the namespaces of a point with those of the one before. The eventual ones in `again` count as new.
    pub(super) fn new(
        listed: &'a [NamespaceView],
        before: &[NamespaceView],
        again: &BTreeSet<u64>,
    ) -> Self {
        let mut new = only_in(listed, before);
        let unrecorded = new.iter().filter(|new| !is_recorded(new) && !is_home(new));
        let without_history = unrecorded.map(|new| new.id).collect_btree();
        new.extend(listed.iter().filter(|namespace| again.contains(&namespace.id)));
        new.retain(|namespace| namespace.mode == "eventual");
        Self { listed, eventual: new, without_history }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.eventual.is_empty() && self.without_history.is_empty()
    }
}

impl BackupReader<'_> {
    /// Stores the copies of namespaces. Returns them with the rows of new homes, unless there are neither.
    pub(super) async fn copies(
        &mut self,
        groups: Vec<GroupRows>,
        uncopied: &Uncopied<'_>,
        began_ms: u64,
    ) -> Result<Option<Copies>, BackupError> {
        if groups.is_empty() && uncopied.is_empty() {
            return Ok(None);
        }
        let mut eventual = Vec::new();
        for namespace in &uncopied.eventual {
            let exports = self.eventual(namespace).await?;
            if exports.is_empty() {
                return Err(BackupError::Changing);
            }
            eventual.extend(exports);
        }
        let partial = self.partial_backup(uncopied.without_history.clone(), uncopied.listed);
        let partial = Box::pin(partial).await?;
        let (ended_ms, gaps) = (self.env.clock.wall_ms(), std::mem::take(&mut self.gaps));
        Ok(Some(Copies { began_ms, ended_ms, groups, eventual, gaps, partial }))
    }
}

impl Manifest {
    /// Sets aside the exports of the namespaces that the next point lacks: another one may get the same name.
    pub(super) fn set_aside_exports(&mut self, next: &[NamespaceView]) {
        let mut deleted = only_in(&self.namespaces, next);
        deleted.retain(|namespace| namespace.mode == "eventual");
        let names: Vec<String> = deleted.iter().map(|namespace| namespace.name.clone()).collect();
        for name in &names {
            self.set_aside_exports_of(name);
        }
    }

    fn set_aside_exports_of(&mut self, name: &str) {
        let exports = self.eventual.extract_if(.., |export| export.namespace == name);
        self.earlier_exports.extend(exports);
        self.gaps.retain(|gap| gap.namespace.as_deref() != Some(name));
    }

    /// Adds the copies of the point whose namespaces and homes the backup has just taken.
    pub(super) fn add_copies(&mut self, copies: Copies) {
        let Copies { began_ms, ended_ms, groups, eventual, gaps, partial } = copies;
        for namespace in &self.namespaces {
            let group = self.home_of(namespace.id).map(|home| home.group);
            let has_rows = groups.iter().any(|rows| Some(rows.group) == group)
                || partial.iter().any(|partial| partial.namespaces.contains(&namespace.id));
            if has_rows || eventual.iter().any(|export| export.namespace == namespace.name) {
                self.copied_ms.insert(namespace.id, began_ms..=ended_ms);
            }
        }
        for export in &eventual {
            self.set_aside_exports_of(&export.namespace);
        }
        self.groups.extend(groups);
        self.eventual.extend(eventual);
        self.gaps.extend(gaps);
        self.partial_backups.extend(partial);
    }

    /// Returns the manifest from which a namespace is restored, if its keys are in a partial backup. It has the id and
    /// the moment of this one, by which an interrupted restore finds it again.
    pub(super) fn of_partial_backup(&self, namespace: u64) -> Option<Self> {
        let mut all = self.partial_backups.iter();
        let partial = all.find(|partial| partial.namespaces.contains(&namespace))?;
        Some(Self {
            groups: partial.groups.clone(),
            changes: partial.changes.clone(),
            changes_of_points: 0,
            eventual: Vec::new(),
            earlier_exports: Vec::new(),
            partial_backups: Vec::new(),
            ..self.clone()
        })
    }
}
