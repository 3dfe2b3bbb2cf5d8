//! Executes the queries for a key's changes, for the index of a time and for the states of TTLs on the local replica.
//!
//! Promises: a replica whose history begins too late rejects the query, so that the reader tries the others.

use std::sync::Arc;

use tetrarch_model::rows::purged_from_parent_key;
use tetrarch_model::{GroupId, split_data_key};
use tetrarch_runtime::{Env, Instant};
use tetrarch_storage::state::KeyChangesQuery;

use super::messages::{ReplicaRejection, ReplicaResponse};
use super::serve::{rejection, wait_applied};
use super::ttl_states::{TtlReader, TtlState, TtlVersion};
use crate::history::limits::{
    DEADLINES_PER_QUERY_MAX, HISTORY_PAGE_BYTES, HISTORY_PAGE_VERSIONS_MAX,
};
use crate::limits::REPLICA_READ_LAG_WAIT_MAX;
use crate::local_groups::LocalGroups;

type Served = Result<ReplicaResponse, ReplicaRejection>;

/// Executes a blocking read once the replica has applied an index.
pub(super) async fn when_applied(
    groups: &Arc<dyn LocalGroups>,
    env: &Env,
    (group, at_least): (GroupId, u64),
    deadline: Instant,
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
    let mut found = groups.key_changes(group, &query).map_err(rejection)?;
    found.floor_ms = found.floor_ms.max(purged_until_ms(groups, group, &query.key)?);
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
    let floor = found.floor_ms.max(purged_until_ms(groups, group, partition)?);
    if floor > at_ms {
        return Err(ReplicaRejection::Gone { floor });
    }
    Ok(ReplicaResponse::TimeIndex(found))
}

/// Returns when a retired parent was replaced, if it has removed the rows of a key's namespace; otherwise 0.
fn purged_until_ms(
    groups: &dyn LocalGroups,
    group: GroupId,
    key: &[u8],
) -> Result<u64, ReplicaRejection> {
    let replaced_ms = groups.catalog().borrow().as_ref().and_then(|catalog| {
        let mut all = catalog.resharding.lineage.iter();
        catalog.committed_ms(all.find(|past| past.parents.contains_key(&group))?.id)
    });
    let Some((ms, (namespace, _))) = replaced_ms.zip(split_data_key(key)) else { return Ok(0) };
    let purged = groups.get(group, &purged_from_parent_key(namespace)).map_err(rejection)?;
    Ok(purged.value.map_or(0, |_| ms))
}

pub(super) fn ttl_states(
    groups: &dyn LocalGroups,
    group: GroupId,
    versions: &[TtlVersion],
    complete_from_ms: u64,
) -> Result<Vec<TtlState>, ReplicaRejection> {
    let mut reader = TtlReader::new(groups, group);
    let states = versions.iter().take(DEADLINES_PER_QUERY_MAX).map(|version| {
        match reader.state(version).map_err(rejection)? {
            TtlState::NotFound(floor) if floor > complete_from_ms => {
                Err(ReplicaRejection::Gone { floor })
            }
            state => Ok(state),
        }
    });
    states.collect()
}
