//! Gives committed children their slots, from which moment they serve.
//!
//! Promises: the driver does it at once, and so does the leader of a child when it gets the catalog. If that leader
//! is cut off from the driver, any other replica does it.

use std::sync::Arc;

use futures_util::future::join_all;

use super::limits::{ACTIVATION_ROUND_TRIPS, CALL_MAX, RETRY_MAX};
use super::messages;
use crate::raft::groups::Groups;
use tetrarch_model::{Command, GroupId, OWNED_KEY};

/// Sets the slots of those of the children that serve by this node's catalog.
pub(super) async fn activate(groups: &Arc<Groups>, children: impl Iterator<Item = GroupId>) {
    let Some(catalog) = groups.catalog().borrow().clone() else { return };
    let deadline = groups.env().clock.now() + CALL_MAX;
    let activate = async |child: GroupId| {
        let ranges = catalog.groups.get(&child)?.ranges.clone();
        let command = Command::SetOwnership { ranges, epoch: catalog.epoch };
        messages::propose(groups, child, &command, deadline).await.ok()
    };
    join_all(children.map(activate).collect::<Vec<_>>()).await;
}

/// Activates the children with a replica here that still have no slots a while after their commit.
pub(super) async fn help_leaders(groups: &Arc<Groups>) {
    let mut changes = groups.catalog();
    loop {
        changes.mark_unchanged();
        if !waiting(groups).is_empty() {
            tokio::time::sleep(groups.time_limit(RETRY_MAX, ACTIVATION_ROUND_TRIPS)).await;
            activate(groups, waiting(groups).into_iter()).await;
        } else if changes.changed().await.is_err() {
            return;
        }
    }
}

fn waiting(groups: &Groups) -> Vec<GroupId> {
    let Some(catalog) = groups.catalog().borrow().clone() else { return Vec::new() };
    let founding = catalog.resharding.founding_groups;
    let is_waiting = |child: &GroupId| {
        founding > 0
            && child.0 > founding
            && catalog.assigns_replica(*child, groups.node())
            && groups.get(*child, OWNED_KEY).is_ok_and(|read| read.value.is_none())
    };
    catalog.shared_groups().into_iter().filter(is_waiting).collect()
}
