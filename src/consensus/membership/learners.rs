//! Keeps the learners of the groups led here as the catalog requires: every node follows the system
//! group, and readers follow all others.

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver;

use super::replica_change::{add_learner, is_settled, remove_learners};
use crate::limits::{LEARNERS_REST, MOVE_TICK};
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use tetrarch_placement::Catalog;
use tetrarch_runtime::CollectBTree;

/// Adds and removes learners, for ever.
pub async fn run(groups: Arc<Groups>) {
    let mut changes = groups.catalog();
    loop {
        let catalog = changes.borrow_and_update().clone();
        let mut is_complete = true;
        if let Some(catalog) = catalog {
            let led = groups.all().into_iter().filter(|group| group.is_leader());
            for group in led {
                is_complete &= correct(&groups, &catalog, &group).await;
            }
        }
        tokio::select! {
            () = tokio::time::sleep(if is_complete { LEARNERS_REST } else { MOVE_TICK }) => {}
            changed = changes.changed() => if changed.is_err() { return },
        }
    }
}

/// Corrects the learners of one group; returns whether they were right.
async fn correct(groups: &Groups, catalog: &Catalog, group: &Group) -> bool {
    let id = group.id();
    let status = group.status();
    let is_joint = {
        let metrics = group.raft().metrics();
        let metrics = metrics.borrow_watched();
        metrics.membership_config.membership().get_joint_config().len() > 1
    };
    // A planned change decides about the members itself.
    if catalog.change_of(id).is_some() || is_joint || !is_settled(group) {
        return true;
    }
    let wanted = catalog.learners(id);
    let missing = wanted.iter().find(|node| {
        !status.learners.contains(node)
            && !status.voters.contains(node)
            && groups.is_available(**node)
    });
    let others =
        status.learners.iter().copied().filter(|node| !wanted.contains(node)).collect_btree();
    if missing.is_none() && status.learners.iter().all(|node| wanted.contains(node)) {
        return true;
    }
    group.quiesce_state().ensure_awake().await;
    if !remove_learners(group, &others).await
        && let Some(node) = missing
    {
        let reply = add_learner(groups, catalog, group, *node).await;
        tracing::debug!(group = %id, %node, ?reply, "learner requested");
    }
    false
}
