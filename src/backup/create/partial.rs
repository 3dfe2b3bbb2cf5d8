//! Reads a partial backup: the keys of some namespaces in the shared groups, and the leases that they may have.
//!
//! The nodes keep no changes of a namespace with `history: 0s`, so it can join a restore point only with its rows.
//!
//! Promises: the namespaces are read as a full backup reads them, with whole transactions. The nodes send the rows of
//! all namespaces, but no key of another one is stored.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use tetrarch_wire::NamespaceView;

use super::{BackupReader, CutPolicy, is_shared, read_rows};
use crate::error::BackupError;
use crate::manifest::{Chunk, GroupChanges, GroupRows};

/// The keys of some namespaces at a moment of their own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PartialBackup {
    /// The ids of the namespaces.
    pub namespaces: BTreeSet<u64>,
    /// Their rows and all leases, by group.
    pub groups: Vec<GroupRows>,
    /// The changes from these to that moment.
    pub changes: Vec<GroupChanges>,
}

impl PartialBackup {
    pub(crate) fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        let rows = self.groups.iter().flat_map(|group| group.keys.iter().chain(&group.leases));
        rows.chain(self.changes.iter().flat_map(|changes| &changes.chunks))
    }
}

impl BackupReader<'_> {
    /// Stores the keys of the namespaces with these ids, if there are any. `listed` are all namespaces.
    pub(crate) async fn partial_backup(
        &mut self,
        namespaces: BTreeSet<u64>,
        listed: &[NamespaceView],
    ) -> Result<Option<PartialBackup>, BackupError> {
        if namespaces.is_empty() {
            return Ok(None);
        }
        self.follow_recorded(listed, &[]);
        self.only = Some(namespaces.clone());
        let shared = self.nodes.view.groups.iter().filter(|group| is_shared(group));
        let ids: Vec<u64> = shared.map(|group| group.id).collect();
        let (mut groups, followed) = read_rows(self, &ids, CutPolicy::Required).await?;
        let moment = self.first_moment(listed, &mut groups, followed).await?;
        self.only = None;
        // A namespace whose rows were deleted meanwhile must not look whole.
        let is_there = |id: &u64| moment.listing.namespaces.iter().any(|now| now.id == *id);
        if !namespaces.iter().all(is_there) {
            return Err(BackupError::Changing);
        }
        Ok(Some(PartialBackup { namespaces, groups, changes: moment.changes }))
    }
}
