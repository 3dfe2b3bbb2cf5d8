//! Finds the groups that a partial list of leases or locks goes without.
//!
//! Promises: the groups are asked at the same time, so that a page waits once, however many do not respond. The cursor
//! carries the result, and so later pages do not wait for them again.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use crate::limits::LIST_SILENCE_MAX;
use crate::replica_read::{ReplicaReadError, read_index};
use crate::{Context, Service};
use tetrarch_model::GroupId;

/// The groups that a listing leaves out, because they did not respond.
pub type SilentGroups = BTreeSet<GroupId>;

/// Adds those of `groups` to `silent` that do not confirm a read in time. If the system group is among them and
/// responds, this node then has the newest catalog.
pub(super) async fn find_silent_groups(
    service: &Service,
    mut groups: BTreeSet<GroupId>,
    silent: &mut SilentGroups,
    context: &Context,
) {
    let now = service.coordinator.env.clock.now();
    let deadline = now + LIST_SILENCE_MAX.min(context.deadline.since(now) / 2);
    let context = &Context { deadline, ..context.clone() };
    groups.retain(|group| !silent.contains(group));
    let probes = groups.into_iter().map(|group| async move {
        let is_silent = if group == GroupId::SYSTEM {
            service.newest_routes(context).await.is_err()
        } else {
            // The read of the rows deals with the other errors.
            let index = read_index(service.query_context.reader.as_ref(), group, deadline).await;
            matches!(index, Err(ReplicaReadError::Unavailable { .. }))
        };
        is_silent.then_some(group)
    });
    silent.extend(join_all(probes).await.into_iter().flatten());
}
