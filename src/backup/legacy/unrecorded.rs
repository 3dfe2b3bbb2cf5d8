//! Finds writes that are missing from the restore points which a release up to 0.5.0 has made.
//!
//! A *restore point* adds the changes since the last one to a backup. It takes them from the *history* of a namespace,
//! the nodes' record of its recent writes. Those releases did not notice if the history of an `ordered` namespace was
//! turned off and on again between two restore points. A namespace with that layout gives its changes consecutive
//! numbers, the *revisions*, so a gap shows in the recorded writes:
//!
//! ```text
//! put with revision 7, delete, put with revision 9    complete
//! put with revision 7, put with revision 11           three changes are missing
//! ```
//!
//! A gap before the first recorded put of a namespace, or after the last one, does not show.

use std::collections::BTreeMap;

use tetrarch_model::{NamespaceId, Row, rows};
use tetrarch_runtime::{CollectBTree, boxed};

use crate::error::BackupError;
use crate::manifest::Manifest;
use crate::repository::Repository;

/// Follows the revisions of one namespace.
#[derive(Debug, Default)]
struct Revisions {
    /// That of the newest put.
    newest: Option<u64>,
    /// The removals since then, each of which may have had a revision of its own.
    removals: u64,
    /// The revisions between which the first gap is.
    gap: Option<(u64, u64)>,
}

impl Revisions {
    /// Adds a put with its revision, or a removal.
    fn add(&mut self, revision: Option<u64>) {
        let Some(revision) = revision else {
            self.removals += 1;
            return;
        };
        if let Some(newest) = self.newest.filter(|newest| revision > newest + self.removals + 1) {
            self.gap.get_or_insert((newest, revision));
        }
        self.newest = self.newest.max(Some(revision));
        self.removals = 0;
    }
}

/// Returns a warning for each namespace whose recorded changes lack writes.
///
/// # Errors
///
/// When a chunk cannot be read.
#[boxed(?Send)]
pub async fn unrecorded_writes(
    repository: &Repository,
    manifest: &Manifest,
) -> Result<Vec<String>, BackupError> {
    let ordered = || manifest.namespaces.iter().filter(|namespace| namespace.layout == "ordered");
    let mut by_namespace: BTreeMap<NamespaceId, Revisions> = ordered()
        .map(|namespace| (NamespaceId(namespace.id), Revisions::default()))
        .collect_btree();
    // Only later releases store the changes of leases (the lease log), so such a backup is not affected.
    if by_namespace.is_empty() || manifest.has_lease_log() {
        return Ok(Vec::new());
    }
    for chunk in manifest.changes.iter().flat_map(|changes| &changes.chunks) {
        for change in repository.changes(chunk).await? {
            let namespace = rows::split_data_key(&change.key).map(|(namespace, _)| namespace);
            let Some(revisions) = namespace.and_then(|id| by_namespace.get_mut(&id)) else {
                continue;
            };
            let row = change.value.as_ref().map(Row::decode).transpose();
            let row = row.map_err(|error| chunk.damaged(&error.to_string()))?;
            revisions.add(row.map(|row| row.revision));
        }
    }
    let mut warnings = Vec::new();
    for namespace in ordered() {
        if let Some((before, after)) =
            by_namespace.get(&NamespaceId(namespace.id)).and_then(|found| found.gap)
        {
            warnings.push(format!(
                "the restore points of the backup {} lack writes to {} between its revisions {before} and {after}, \
                 when its history was off: make a full backup, and restore only an earlier time from this one",
                manifest.id, namespace.name
            ));
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gap_in(changes: &[Option<u64>]) -> Option<(u64, u64)> {
        let mut revisions = Revisions::default();
        changes.iter().for_each(|change| revisions.add(*change));
        revisions.gap
    }

    #[test]
    fn removals_and_transactions_are_no_gap() {
        assert_eq!(gap_in(&[None, Some(7), Some(7), None, Some(8), None, None, Some(11)]), None);
        assert_eq!(gap_in(&[Some(7), None, Some(11), Some(20)]), Some((7, 11)));
    }
}
