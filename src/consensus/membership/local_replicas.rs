//! Runs the groups on this node that the catalog places here, and no others.
//!
//! The founding replicas of a group initialize it with the same members: the preferred one at once,
//! the others only if the preferred one does not. The leader of a group that owns no slots yet
//! proposes the catalog's ranges as its first command. A replica that the catalog no longer places
//! here is stopped and deleted, and so is what an earlier run has left of one. Homes and the children of a
//! resharding are not initialized: each first replica is seeded.
//!
//! Promises: no replica is deleted because of a catalog that is older than the start of the node. After
//! a crash the node may have an older catalog than the one by which it has received a replica.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use openraft::EmptyNode;
use openraft::async_runtime::watch::WatchReceiver;

use super::identity::BootstrapRecord;
use super::seeding;
use crate::limits::{CATALOG_PROPOSE_MAX, HOSTING_REST, HOSTING_TICK};
use crate::raft::check_quorum::has_lost_quorum;
use crate::raft::group::Group;
use crate::raft::groups::{Groups, OpenError};
use crate::raft::rebuild;
use tetrarch_model::{self as model, Command, GroupId, NodeId};
use tetrarch_placement::{Catalog, GroupEntry};
use tetrarch_runtime::clock::Instant;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{CollectBTree, boxed, causes};

/// Opens the system group; the first founding member initializes it.
///
/// # Errors
///
/// When it cannot be opened.
#[boxed]
pub async fn open_system(groups: &Groups, record: &BootstrapRecord) -> Result<(), OpenError> {
    let system = groups.open(GroupId::SYSTEM).await?;
    let node = groups.node();
    let is_first = record.members.first().is_some_and(|m| m.node == node);
    let may_found = is_first && record.is_founders() && groups.is_accepted(GroupId::SYSTEM);
    if may_found && is_uninitialized(&system) {
        initialize(&system, record.members.iter().map(|m| m.node)).await;
    }
    Ok(())
}

/// Keeps the replicas on this node equal to the catalog's placement, for ever.
pub async fn run(groups: Arc<Groups>) {
    let mut catalog = groups.catalog();
    let started = groups.env().clock.now();
    let mut owned = BTreeSet::new();
    let mut may_delete = false;
    let mut first_catalog_at = None;
    loop {
        // Before the catalog is read, so that it holds for that catalog.
        may_delete = may_delete || has_catalog_since(&groups, started);
        let current = catalog.borrow_and_update().clone();
        let mut pause = HOSTING_TICK;
        if let Some(current) = current {
            let known_since = *first_catalog_at.get_or_insert(groups.env().clock.now());
            match reconcile(&groups, &current, known_since, may_delete, &mut owned).await {
                // Only a change of the catalog can require another action.
                Ok(true) => pause = HOSTING_REST,
                Ok(false) => {}
                Err(error) => {
                    groups.env().tasks.fail(format!("cannot start a group: {}", causes(&error)));
                    return;
                }
            }
        }
        tokio::select! {
            changed = catalog.changed() => if changed.is_err() { return },
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// Returns whether the catalog here has every change that was committed before a moment.
fn has_catalog_since(groups: &Groups, instant: Instant) -> bool {
    let elapsed = groups.env().clock.now().since(instant);
    groups.staleness(GroupId::SYSTEM).is_some_and(|staleness| staleness <= elapsed)
}

/// Applies the catalog's placement to this node, as far as it is possible now; returns whether it
/// is complete. `known_since` is when this node got its first catalog.
async fn reconcile(
    groups: &Groups,
    catalog: &Catalog,
    known_since: Instant,
    may_delete: bool,
    owned: &mut BTreeSet<GroupId>,
) -> Result<bool, OpenError> {
    let node = groups.node();
    let (mut is_settled, mut is_reconciled) = (true, true);
    if !discard_dropped(groups, catalog, may_delete).await {
        is_settled = false;
    }
    owned.retain(|id| catalog.groups.contains_key(id));
    for (ref id, entry) in catalog.hosted() {
        let is_system = *id == GroupId::SYSTEM;
        let is_moving = catalog.change_of(*id).is_some_and(|change| change.remove == Some(node));
        let is_dropped = is_moving && planted::active(Bug::ReplicaDroppedEarly);
        if !is_system && (!catalog.assigns_replica(*id, node) || is_dropped) {
            if groups.group(*id).is_some() {
                is_settled = false;
                if may_delete && has_stopped_leading(groups, *id) || is_dropped {
                    discard(groups, *id).await;
                } else {
                    is_reconciled = false;
                }
            } else if has_stored_data(groups, *id) {
                is_settled = false;
                if may_delete {
                    discard(groups, *id).await;
                }
            }
            continue;
        }
        if awaits_checkpoint(groups, catalog, *id) {
            is_settled = false;
            continue;
        }
        let was_open = groups.group(*id).is_some();
        let Some(group) = seed_and_open(groups, catalog, *id).await? else {
            // A quarantine lasts, while a replica that lacks space is tried again.
            is_settled &= groups.is_quarantined(*id);
            continue;
        };
        if !group.campaign_gate().is_accepted() {
            is_settled = false;
            continue;
        }
        is_settled &= groups.update_counts(&group);
        if !is_system && (owned.contains(id) || !catalog.groups.contains_key(id)) {
            continue;
        }
        if catalog.home_of_group(*id).is_some() {
            // A tick after this replica, the others are open too.
            if was_open && entry.preferred == node && entry.founders.contains(&node) {
                seeding::begin_first_election(&group).await;
            }
        } else if entry.founders.contains(&node) && is_uninitialized(&group) {
            is_settled = false;
            let waited = groups.env().clock.now().since(known_since);
            if waited >= wait_before_initializing(groups, entry) {
                initialize(&group, entry.founders.iter().copied()).await;
            }
        }
        if !is_system {
            if claim_slots(groups, &group, entry, catalog.epoch).await {
                owned.insert(*id);
            } else {
                is_settled = false;
            }
        }
    }
    if is_reconciled {
        groups.set_reconciled_epoch(catalog.epoch);
    }
    Ok(is_settled)
}

/// Returns whether a replica stays closed until it has the checkpoint of another one. A retired parent that no other
/// node has is dropped instead.
fn awaits_checkpoint(groups: &Groups, catalog: &Catalog, id: GroupId) -> bool {
    rebuild::is_needed(groups, id)
        && (rebuild::is_possible(catalog, id, groups.node()) || catalog.retired(id).is_some())
}

/// Opens a replica, after giving a new one its first state. `None`: it is quarantined, or waits for disk space or a
/// checkpoint.
async fn seed_and_open(
    groups: &Groups,
    catalog: &Catalog,
    id: GroupId,
) -> Result<Option<Arc<Group>>, OpenError> {
    seeding::seed(groups, catalog, id)
        .map_err(|source| OpenError::Storage { group: id, source })?;
    match groups.open(id).await {
        Ok(group) => Ok(Some(group)),
        Err(OpenError::Quarantined { .. }) => Ok(None),
        // The replica has given up its rows meanwhile.
        Err(OpenError::NeedsCheckpoint { .. })
            if rebuild::is_possible(catalog, id, groups.node()) =>
        {
            Ok(None)
        }
        // A new replica needs a first checkpoint. The node goes on, so that its disk can be freed.
        Err(OpenError::Storage { source, .. }) if source.kind() == ErrorKind::StorageFull => {
            tracing::debug!(group = %id, %source, "a replica waits for disk space");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Deletes the replicas of dropped groups, those of a resharding or of deleted homes; returns whether none is left.
async fn discard_dropped(groups: &Groups, catalog: &Catalog, may_delete: bool) -> bool {
    if catalog.resharding.highest_group == 0 {
        return true;
    }
    let state = groups.state();
    let stored =
        groups.log().groups().into_iter().chain(state.groups()).chain(state.damaged().into_keys());
    let mut ids: BTreeSet<GroupId> = stored.map(GroupId).collect_btree();
    // A new learner runs before it has stored anything.
    ids.extend(groups.all().iter().map(|group| group.id()));
    ids.retain(|id| {
        catalog.is_dropped(*id) && (groups.group(*id).is_some() || has_stored_data(groups, *id))
    });
    for id in ids.iter().filter(|_| may_delete) {
        discard(groups, *id).await;
    }
    ids.is_empty()
}

/// Returns whether a replica that the catalog has removed no longer leads its group.
///
/// A change ends in the catalog only after the group has removed the replica, which may never hear of it. A leader that
/// was cut off meanwhile never hears of the new one either, if the replicas that it knows are gone.
fn has_stopped_leading(groups: &Groups, id: GroupId) -> bool {
    groups.group(id).is_some_and(|group| {
        !group.is_leader() || has_lost_quorum(&group, groups.timing().heartbeat)
    })
}

/// Returns whether the log or the state has anything of a group, except its vote, that may be deleted.
fn has_stored_data(groups: &Groups, id: GroupId) -> bool {
    if groups.is_quarantined(id) {
        return false;
    }
    let log = groups.log().state(id.0);
    log.last_index.is_some()
        || log.purged.is_some()
        || log.committed.is_some()
        || groups.state().has_data(id.0)
}

async fn discard(groups: &Groups, id: GroupId) {
    match groups.remove_replica(id).await {
        Ok(()) => tracing::info!(group = %id, "replica removed"),
        Err(error) => {
            groups.env().tasks.fail(format!("cannot remove a replica: {}", causes(&error)));
        }
    }
}

/// Returns how long after its first catalog a founding replica initializes a group.
fn wait_before_initializing(groups: &Groups, entry: &GroupEntry) -> Duration {
    if entry.preferred != groups.node() {
        // The preferred replica rarely fails before it has initialized the group.
        return groups.timing().heartbeat * 20;
    }
    // A distant replica that gets the catalog later could not vote yet.
    let distances = entry.founders.iter().filter_map(|node| groups.transport().distance(*node));
    distances.max().unwrap_or_default()
}

/// Returns whether the replica has never had an entry.
fn is_uninitialized(group: &Group) -> bool {
    let metrics = group.raft().metrics();
    metrics.borrow_watched().last_log_index.is_none()
}

async fn initialize(group: &Group, members: impl Iterator<Item = NodeId>) {
    let members: std::collections::BTreeMap<u64, EmptyNode> =
        members.map(|node| (node.0, EmptyNode {})).collect_btree();
    if let Err(error) = group.raft().initialize(members).await {
        // The group was initialized before, by an earlier start or by another replica.
        tracing::debug!(group = %group.id(), %error, "the group was not initialized by this start");
    }
}

/// Sets the slots that a group led here owns; returns whether it owns them.
async fn claim_slots(groups: &Groups, group: &Group, entry: &GroupEntry, epoch: u64) -> bool {
    match groups.get(group.id(), model::OWNED_KEY) {
        Ok(read) if read.value.is_some() => return true,
        Ok(_) => {}
        Err(error) => {
            tracing::warn!(group = %group.id(), %error, "cannot read which slots the group owns");
            return false;
        }
    }
    if group.is_leader() {
        let command = Command::SetOwnership { ranges: entry.ranges.clone(), epoch };
        let deadline = groups.env().clock.now() + CATALOG_PROPOSE_MAX;
        if let Err(error) = groups.propose(group.id(), command.encode(), deadline).await {
            tracing::info!(
                group = %group.id(),
                %error,
                "cannot set the slots that the group owns, retrying"
            );
        }
    }
    false
}
