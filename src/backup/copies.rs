//! The first copy of a namespace in a restore point, with which the namespace joins a backup that lacks it.
//!
//! A *restore point* adds the changes since the one before to a full backup. They have all keys of a new linearizable
//! namespace in the shared groups. But a *home* has a Raft group of its own, and an eventual namespace has none. So the
//! first point that lists one of them has its rows or its exports, as a full backup would.
//!
//! Promises: a backup that is brought to a point has the exports of exactly the eventual namespaces of that point. A
//! point with copies has a format that earlier releases refuse, since they would restore these namespaces empty.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use tetrarch_runtime::CollectBTree;
use tetrarch_wire::NamespaceDetails;

use super::create::BackupReader;
use super::error::BackupError;
use super::gaps::Gap;
use super::manifest::{Chunk, EventualExport, GroupRows, Manifest};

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
}

impl Copies {
    pub(super) fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        let rows = self.groups.iter().flat_map(|group| group.keys.iter().chain(&group.leases));
        rows.chain(self.eventual.iter().flat_map(|export| &export.parts))
    }

    /// Returns the index of the rows of each group.
    pub(super) fn indexes(&self) -> BTreeMap<u64, u64> {
        self.groups.iter().map(|group| (group.group, group.applied)).collect_btree()
    }
}

/// Returns the eventual namespaces of one list that another one lacks.
pub(super) fn eventual_only_in<'a>(
    list: &'a [NamespaceDetails],
    other: &[NamespaceDetails],
) -> Vec<&'a NamespaceDetails> {
    let eventual = list.iter().filter(|namespace| namespace.mode == "eventual");
    eventual.filter(|namespace| other.iter().all(|known| known.id != namespace.id)).collect()
}

impl BackupReader<'_> {
    /// Stores the exports of eventual namespaces. Returns them with the rows of new homes, unless there are neither.
    pub(super) async fn copies(
        &mut self,
        groups: Vec<GroupRows>,
        namespaces: &[&NamespaceDetails],
        began_ms: u64,
    ) -> Result<Option<Copies>, BackupError> {
        if groups.is_empty() && namespaces.is_empty() {
            return Ok(None);
        }
        let mut eventual = Vec::new();
        for namespace in namespaces {
            let exports = self.eventual(namespace).await?;
            if exports.is_empty() {
                return Err(BackupError::Changing);
            }
            eventual.extend(exports);
        }
        let (ended_ms, gaps) = (self.env.clock.wall_ms(), std::mem::take(&mut self.gaps));
        Ok(Some(Copies { began_ms, ended_ms, groups, eventual, gaps }))
    }
}

impl Manifest {
    /// Sets aside the exports of the namespaces that the next point lacks: another one may get the same name.
    pub(super) fn set_aside_exports(&mut self, next: &[NamespaceDetails]) {
        for NamespaceDetails { name, .. } in eventual_only_in(&self.namespaces, next) {
            let exports = self.eventual.extract_if(.., |export| export.namespace == *name);
            self.earlier_exports.extend(exports);
            self.gaps.retain(|gap| gap.namespace.as_ref() != Some(name));
        }
    }

    /// Adds the copies of the point whose namespaces and homes the backup has just taken.
    pub(super) fn add_copies(&mut self, copies: Copies) {
        let Copies { began_ms, ended_ms, groups, eventual, gaps } = copies;
        for namespace in &self.namespaces {
            let group = self.home_of(namespace.id).map(|home| home.group);
            let has_rows = groups.iter().any(|rows| Some(rows.group) == group);
            if has_rows || eventual.iter().any(|export| export.namespace == namespace.name) {
                self.copied_ms.insert(namespace.id, began_ms..=ended_ms);
            }
        }
        self.groups.extend(groups);
        self.eventual.extend(eventual);
        self.gaps.extend(gaps);
    }
}
