//! Decides whether a node starts although files are damaged.

use super::error::AppError;
use tetrarch_consensus::raft::rebuild;
use tetrarch_model::{CATALOG_KEY, GroupId, NodeId};
use tetrarch_placement::Catalog;
use tetrarch_runtime::limits::EVENTUAL_GROUP_BASE;
use tetrarch_storage::{State, StorageError};

/// Adds to the error of a damaged file what the operator can do.
pub(super) fn with_remedy(error: StorageError) -> AppError {
    match error {
        StorageError::Corrupt { .. } => AppError::Damaged { reason: error.to_string() },
        other => other.into(),
    }
}

/// Fails unless other nodes can supply every damaged checkpoint that has present keys.
pub(super) fn check(state: &State, node: NodeId) -> Result<(), AppError> {
    let stored = state.get(GroupId::SYSTEM.0, CATALOG_KEY)?.value;
    let catalog = stored.and_then(|bytes| Catalog::decode(&bytes).ok());
    for (group, reason) in state.damaged() {
        if !catalog.as_ref().is_some_and(|catalog| is_dispensable(catalog, GroupId(group), node)) {
            return Err(AppError::Damaged { reason });
        }
        tracing::error!(
            group,
            reason,
            "the checkpoint is damaged: the replica will be rebuilt from another one, or dropped if it is the only one of a retired group; check the disk"
        );
    }
    Ok(())
}

/// Returns whether the node can do without the checkpoint. The catalog is that of a checkpoint too, and may not
/// know the children of a later resharding.
fn is_dispensable(catalog: &Catalog, group: GroupId, node: NodeId) -> bool {
    let is_later = group.0 < EVENTUAL_GROUP_BASE && catalog.hosted_group(group).is_none();
    let has_other_replicas = catalog.replicas > 1 && catalog.present_nodes().count() > 1;
    rebuild::is_possible(catalog, group, node)
        || catalog.retired(group).is_some()
        || catalog.is_dropped(group)
        || (is_later && has_other_replicas)
}
