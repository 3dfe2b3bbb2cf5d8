//! Decides whether a node starts although checkpoints are damaged.

use super::error::AppError;
use tetrarch_consensus::raft::rebuild;
use tetrarch_model::{CATALOG_KEY, GroupId, NodeId};
use tetrarch_placement::Catalog;
use tetrarch_storage::State;

/// Fails unless other nodes can supply every damaged checkpoint.
pub(super) fn check(state: &State, node: NodeId) -> Result<(), AppError> {
    let stored = state.get(GroupId::SYSTEM.0, CATALOG_KEY)?.value;
    let catalog = stored.and_then(|bytes| Catalog::decode(&bytes).ok());
    for (group, reason) in state.damaged() {
        if !catalog
            .as_ref()
            .is_some_and(|catalog| rebuild::is_possible(catalog, GroupId(group), node))
        {
            return Err(AppError::Damaged { reason });
        }
        tracing::error!(
            group,
            reason,
            "the checkpoint is damaged: the replica will be rebuilt from another one; check the disk"
        );
    }
    Ok(())
}
