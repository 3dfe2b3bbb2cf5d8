//! Executes the queries for a key's changes and for the index of a time on the local replica.
//!
//! Promises: a replica whose history begins too late rejects the query, so that the reader tries the others.

use std::sync::Arc;

use tetrarch_model::GroupId;
use tetrarch_runtime::{Env, Moment};
use tetrarch_storage::state::KeyChangesQuery;

use super::messages::{ReplicaRejection, ReplicaResponse};
use super::serve::{rejection, wait_applied};
use crate::history::limits::{HISTORY_PAGE_BYTES, HISTORY_PAGE_VERSIONS_MAX};
use crate::limits::REPLICA_READ_LAG_WAIT_MAX;
use crate::local_groups::LocalGroups;

type Served = Result<ReplicaResponse, ReplicaRejection>;

/// Executes a blocking read once the replica has applied an index.
pub(super) async fn when_applied(
    groups: &Arc<dyn LocalGroups>,
    env: &Env,
    (group, at_least): (GroupId, u64),
    deadline: Moment,
    read: impl FnOnce() -> Served + Send + 'static,
) -> Served {
    let timeout = REPLICA_READ_LAG_WAIT_MAX.min(deadline.since(env.clock.now()));
    wait_applied(groups, group, at_least, timeout).await?;
    let response = env.tasks.blocking(read).await;
    // A replica that was removed meanwhile shows an empty history.
    let applied = *groups.applied_watch(group).borrow();
    if applied < at_least { Err(ReplicaRejection::Behind(applied)) } else { response }
}

pub(super) fn key_changes(
    groups: &dyn LocalGroups,
    group: GroupId,
    mut query: KeyChangesQuery,
    complete_from_ms: u64,
) -> Served {
    // The limits of another node are not trusted.
    query.limit = query.limit.clamp(1, HISTORY_PAGE_VERSIONS_MAX);
    query.bytes_max = query.bytes_max.min(HISTORY_PAGE_BYTES);
    let found = groups.key_changes(group, &query).map_err(rejection)?;
    if found.next.is_none() && found.floor_ms > complete_from_ms {
        return Err(ReplicaRejection::Gone { floor: found.floor_ms });
    }
    Ok(ReplicaResponse::KeyChanges(found))
}

pub(super) fn index_at(
    groups: &dyn LocalGroups,
    group: GroupId,
    partition: &[u8],
    at_ms: u64,
) -> Served {
    let found = groups.index_at(group, partition, at_ms).map_err(rejection)?;
    if found.floor_ms > at_ms {
        return Err(ReplicaRejection::Gone { floor: found.floor_ms });
    }
    Ok(ReplicaResponse::TimeIndex(found))
}
