//! Executes queries of scans and watches on the local replica.
//!
//! Promises: a response is never older than the query requires: a replica that lags waits a moment
//! and then rejects the query. Never forwards a query. Only short pages are read on an async worker.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::limits::{
    CHANGE_BUFFER_RESPONSE_BYTES, COUNT_ROWS_MAX, REPLICA_READ_LAG_WAIT_MAX, SCAN_PAGE_BYTES_MAX,
};
use crate::local_groups::LocalGroups;
use crate::resharding::sealed_at;
use crate::resharding::stale_reads::{is_filled, pending_seal};
use tetrarch_consensus::ReadError;
use tetrarch_model::rows::{purged_from_parent_key, split_data_key, split_lock_key};
use tetrarch_model::{GroupId, NamespaceId, OWNED_KEY, Ownership, Row};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{Env, Instant};

use super::history::{index_at, key_changes, ttl_states, when_applied};
use super::late_finishes::page_with_finishes;
use super::messages::{
    ChangesQuery, ChangesResponse, PageQuery, PageResponse, ReplicaQuery, ReplicaRejection,
    ReplicaResponse, RowFields,
};
use super::parts::without_first;
use super::prefix_grouping::page;

/// Executes a query on the local replica.
pub(crate) async fn serve_query(
    groups: &Arc<dyn LocalGroups>,
    env: &Env,
    group: GroupId,
    query: ReplicaQuery,
    deadline: Instant,
) -> ReplicaResponse {
    let is_held = matches!(query, ReplicaQuery::HeldChanges(..));
    let response = match query {
        ReplicaQuery::ReadIndex => {
            groups.barrier(group, deadline).await.map_err(rejection).and_then(|index| {
                check_in_service(&**groups, group).map(|()| ReplicaResponse::Index(index))
            })
        }
        ReplicaQuery::Page(query) => {
            rows(groups, env, group, query, Vec::new(), deadline).await.map(ReplicaResponse::Page)
        }
        ReplicaQuery::PageWithFinishes(query, late) => {
            rows(groups, env, group, query, late, deadline).await.map(ReplicaResponse::Page)
        }
        ReplicaQuery::Count(query) => count(groups, env, group, query, Vec::new(), deadline).await,
        ReplicaQuery::CountWithFinishes(query, late) => {
            count(groups, env, group, query, late, deadline).await
        }
        ReplicaQuery::Changes(query) => changes(groups, env, group, &query, is_held, deadline)
            .await
            .map(ReplicaResponse::Changes),
        ReplicaQuery::ChangesAfter(query, skip) | ReplicaQuery::HeldChanges(query, skip) => {
            let all = changes(groups, env, group, &query, is_held, deadline).await;
            all.and_then(|all| without_first(all, skip)).map(ReplicaResponse::Changes)
        }
        ReplicaQuery::KeyChanges { query, at_least, complete_from_ms } => {
            let local = Arc::clone(groups);
            let read = move || key_changes(&*local, group, query, complete_from_ms);
            when_applied(groups, env, (group, at_least), deadline, read).await
        }
        ReplicaQuery::IndexAt { partition, at_ms, at_least } => {
            let local = Arc::clone(groups);
            let read = move || index_at(&*local, group, &partition, at_ms);
            when_applied(groups, env, (group, at_least), deadline, read).await
        }
        ReplicaQuery::Unused => {
            let reason = "the query is unknown: upgrade the node that has sent it".to_owned();
            return ReplicaResponse::Rejected(ReplicaRejection::Failed(reason));
        }
        ReplicaQuery::TtlStates { versions, at_least, complete_from_ms } => {
            let local = Arc::clone(groups);
            let read = move || {
                ttl_states(&*local, group, &versions, complete_from_ms)
                    .map(ReplicaResponse::TtlStates)
            };
            when_applied(groups, env, (group, at_least), deadline, read).await
        }
    };
    match response {
        Ok(response) => response,
        // `NotHere` would say that this node lacks the history.
        Err(ReplicaRejection::NotHere) if groups.is_opening(group) => ReplicaResponse::Rejected(
            ReplicaRejection::Failed("a replica is still starting".into()),
        ),
        Err(rejection) => ReplicaResponse::Rejected(rejection),
    }
}

async fn rows(
    groups: &Arc<dyn LocalGroups>,
    env: &Env,
    group: GroupId,
    mut query: PageQuery,
    late: Vec<u64>,
    deadline: Instant,
) -> Result<PageResponse, ReplicaRejection> {
    // The limit of another node is not trusted.
    query.bytes_max = query.bytes_max.min(SCAN_PAGE_BYTES_MAX);
    query.at_least = late.iter().copied().fold(query.at_least, u64::max);
    let needed = query.at.unwrap_or(0).max(query.at_least);
    let timeout = REPLICA_READ_LAG_WAIT_MAX.min(deadline.since(env.clock.now()));
    wait_applied(groups, group, needed, timeout).await?;
    let groups = Arc::clone(groups);
    env.tasks.blocking(move || page_now(&*groups, group, query, &late)).await
}

async fn count(
    groups: &Arc<dyn LocalGroups>,
    env: &Env,
    group: GroupId,
    query: PageQuery,
    late: Vec<u64>,
    deadline: Instant,
) -> Result<ReplicaResponse, ReplicaRejection> {
    let (fields, limit, bytes_max) = (RowFields::Keys, COUNT_ROWS_MAX, SCAN_PAGE_BYTES_MAX);
    let keys = PageQuery { limit, bytes_max, fields, ..query };
    let found = rows(groups, env, group, keys, late, deadline).await?;
    Ok(ReplicaResponse::Page(PageResponse { items: Vec::new(), ..found }))
}

/// Reads a page on this thread, without waiting for an index. Storage frees an async worker of its other
/// tasks before it waits for the disk, so a short page may be read on one.
pub(super) fn page_now(
    groups: &dyn LocalGroups,
    group: GroupId,
    mut query: PageQuery,
    late: &[u64],
) -> Result<PageResponse, ReplicaRejection> {
    let applied = *groups.applied_watch(group).borrow();
    if applied < query.at.unwrap_or(0).max(query.at_least) {
        return Err(ReplicaRejection::Behind(applied));
    }
    // A linearizable scan has checked that the group is in service.
    let is_of_keys = split_data_key(&query.from).is_some();
    if !(is_of_keys && is_filled(groups, group, applied)) {
        check_activated(groups, group)?;
    }
    // A sealed parent has the keys of the entry before the seal, and that view stays valid when it is retired.
    let last_view = pending_seal(groups, group).and_then(|seal| seal.checked_sub(1));
    let frozen = last_view.filter(|last| is_of_keys && query.at.is_none_or(|at| at == *last));
    if frozen.is_some() {
        query.at = None;
    }
    // No row has such a key. A watch asks for this epoch while it reads the last changes of a parent.
    let asks_only_for_epoch = query.from.first() == Some(&u8::MAX);
    let namespace =
        split_data_key(&query.from).or_else(|| split_lock_key(&query.from)).map(|(id, _)| id);
    let found = page(&query, |page| {
        if query.from.first() == Some(&tetrarch_model::rows::LEASE) {
            return groups.granted_leases(group, page);
        }
        let mut read = page_with_finishes(groups, group, page, late)?;
        if let (Ok(page), RowFields::Heads) = (&mut read, query.fields) {
            strip_values(&mut page.rows);
        }
        Ok(read)
    });
    let mut found =
        found.map_err(rejection)?.map_err(|gone| ReplicaRejection::Gone { floor: gone.floor })?;
    found.count = found.items.len() as u64;
    // Read after the rows: a namespace that is deleted at this epoch may have lost some of them.
    found.epoch = epoch(groups, group)?;
    let seal = sealed_at(groups, group);
    if let Some(last) = frozen {
        if seal != Some(last + 1) {
            return Err(ReplicaRejection::Failed("the group was unsealed meanwhile".to_owned()));
        }
        found.at = last;
    }
    if !asks_only_for_epoch {
        check_unsealed(seal, found.at)?;
        namespace.map_or(Ok(()), |id| check_unpurged(groups, group, seal, id))?;
    }
    Ok(found)
}

/// Refuses a group that a resharding has sealed, or not yet activated.
pub(super) fn check_in_service(
    groups: &dyn LocalGroups,
    group: GroupId,
) -> Result<(), ReplicaRejection> {
    check_activated(groups, group)?;
    check_unsealed(sealed_at(groups, group), u64::MAX)
}

/// Refuses a child that may still lack rows of its parents.
fn check_activated(groups: &dyn LocalGroups, group: GroupId) -> Result<(), ReplicaRejection> {
    let founding = groups.catalog().borrow().as_ref().map_or(0, |it| it.resharding.founding_groups);
    let is_child = founding > 0 && group.0 > founding;
    match is_child && groups.get(group, OWNED_KEY).map_err(rejection)?.value.is_none() {
        true => Err(ReplicaRejection::NotOwner),
        false => Ok(()),
    }
}

/// Refuses a state of a parent from its seal on: its children may have newer rows.
fn check_unsealed(seal: Option<u64>, at: u64) -> Result<(), ReplicaRejection> {
    match seal.is_some_and(|seal| seal <= at) && !planted::active(Bug::ViewOfSealedParent) {
        true => Err(ReplicaRejection::NotOwner),
        false => Ok(()),
    }
}

/// Refuses a retired parent that has begun to remove the rows of a namespace.
fn check_unpurged(
    groups: &dyn LocalGroups,
    group: GroupId,
    seal: Option<u64>,
    namespace: NamespaceId,
) -> Result<(), ReplicaRejection> {
    let Some(floor) = seal else { return Ok(()) };
    match groups.get(group, &purged_from_parent_key(namespace)).map_err(rejection)?.value {
        Some(_) => Err(ReplicaRejection::Gone { floor }),
        None => Ok(()),
    }
}

/// Removes the values of rows, so that they do not count for the bytes of a page.
fn strip_values(rows: &mut [(Bytes, Bytes)]) {
    for (key, bytes) in rows {
        // The key may share its memory with the value.
        *key = Bytes::copy_from_slice(key);
        // A row that cannot be decoded is returned unchanged, and the requesting node reports it.
        if let Ok(row) = Row::decode(bytes) {
            *bytes = Row { value: Bytes::new(), ..row }.encode();
        }
    }
}

fn epoch(groups: &dyn LocalGroups, group: GroupId) -> Result<u64, ReplicaRejection> {
    let owned = groups.get(group, OWNED_KEY).map_err(rejection)?.value;
    let ownership = owned.map(|bytes| Ownership::decode(&bytes)).transpose();
    let ownership = ownership.map_err(|error| ReplicaRejection::Failed(error.to_string()))?;
    Ok(ownership.unwrap_or_default().epoch)
}

async fn changes(
    groups: &Arc<dyn LocalGroups>,
    env: &Env,
    group: GroupId,
    query: &ChangesQuery,
    is_held: bool,
    deadline: Instant,
) -> Result<ChangesResponse, ReplicaRejection> {
    let remaining = deadline.since(env.clock.now());
    if query.at_least > 0 {
        wait_applied(groups, group, query.at_least, REPLICA_READ_LAG_WAIT_MAX.min(remaining))
            .await?;
    }
    let timeout = Duration::from_millis(query.wait_ms).min(remaining);
    match wait_applied(groups, group, query.after.saturating_add(1), timeout).await {
        // A response without changes is valid too.
        Ok(()) | Err(ReplicaRejection::Behind(_)) => {}
        Err(rejection) => return Err(rejection),
    }
    let bytes_max = query.bytes_max.min(CHANGE_BUFFER_RESPONSE_BYTES);
    let within = (&query.from[..], Some(&query.to[..]));
    let found = match is_held {
        true => groups.held_changes(group, query.after, within, bytes_max),
        false => groups.changes(group, query.after, within, bytes_max),
    };
    let found =
        found.map_err(rejection)?.map_err(|gone| ReplicaRejection::Gone { floor: gone.floor })?;
    if found.applied < query.at_least {
        return Err(ReplicaRejection::Behind(found.applied));
    }
    Ok(ChangesResponse {
        changes: found.changes,
        floor: found.floor,
        upto: found.upto,
        applied: found.applied,
    })
}

/// Waits until the local replica has applied an index.
pub(super) async fn wait_applied(
    groups: &Arc<dyn LocalGroups>,
    group: GroupId,
    index: u64,
    timeout: Duration,
) -> Result<(), ReplicaRejection> {
    if !groups.hosts(group) {
        return Err(ReplicaRejection::NotHere);
    }
    let mut applied = groups.applied_watch(group);
    let now = *applied.borrow();
    if now >= index {
        return Ok(());
    }
    match tokio::time::timeout(timeout, applied.wait_for(|applied| *applied >= index)).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(_)) if !groups.hosts(group) => Err(ReplicaRejection::NotHere),
        Ok(Err(_)) | Err(_) => Err(ReplicaRejection::Behind(now)),
    }
}

pub(super) fn rejection(error: ReadError) -> ReplicaRejection {
    match error {
        ReadError::NotHere => ReplicaRejection::NotHere,
        ReadError::NotLeader { leader } => ReplicaRejection::NotLeader(leader),
        error => ReplicaRejection::Failed(error.to_string()),
    }
}
