//! Reads when versions of keys expire or would have expired, for scans, histories and rollbacks.
//!
//! The row of a version with a TTL has no deadline: it only names a lease, which may have ended since. This module asks
//! a replica of the key's group what has become of that lease, and turns the answer into a wall clock time:
//!
//! ```text
//! the lease lives, with 30 s left          now + 30 s
//! it has expired                           the time of the expiry, at most now
//! a later write has ended it               the deadline that this write has recorded in the history
//! that write has recorded no deadline      unknown
//! the history does not have its end        ask the group that had the key before a resharding; else unknown
//! ```
//!
//! Invariant: a deadline is that of the version, also if the key was written since; it is unknown rather than that of
//! another version. Relies on wall clocks for the time since a TTL was replaced.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::limits::{DEADLINES_PER_QUERY_MAX, ENDED_TTL_PAGE_BYTES};
use super::sources;
use crate::cursor::SnapshotPosition;
use crate::query_context::QueryContext;
use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::replica_read::ttl_states::{TtlState, TtlVersion, recorded_deadlines};
use crate::replica_read::{
    ChangesQuery, DROPPED_FLOOR, ReplicaQuery, ReplicaReadError, ReplicaResponse, read_changes,
    scan_error, unexpected_response,
};
use crate::{Item, ServiceError};
use tetrarch_model::control_record::control_key;
use tetrarch_model::ttl_control_record::ttl_lease_of;
use tetrarch_model::{CHANGE_EXPIRE, GroupId, data_key, split_data_key};
use tetrarch_placement::Feature;
use tetrarch_runtime::{Instant, boxed};
use tetrarch_storage::state::KeyChangesQuery;

/// The deadlines of versions that were read in one view, or before it.
#[derive(Debug)]
pub struct Deadlines<'a> {
    /// Reads the replicas.
    pub query_context: &'a QueryContext,
    /// The namespace of the keys.
    pub namespace: &'a NamespaceGroups,
    /// The index of each group that the reads must reflect.
    pub view: &'a SnapshotPosition,
    /// The deadline of the request.
    pub until: Instant,
}

impl Deadlines<'_> {
    /// Adds their deadlines to the items of a scan.
    pub(crate) async fn add_to(&self, items: &mut [Item]) -> Result<(), ServiceError> {
        let (mut versions, mut fields) = (Vec::new(), Vec::new());
        for item in items {
            if let Item::Key { key, row: Some(row), expires_at_ms, .. } = item
                && let Some(version) = TtlVersion::of(|| data_key(self.namespace.id, key), row)
            {
                versions.push(version);
                fields.push(expires_at_ms);
            }
        }
        let found = self.if_finalized(&versions).await?;
        fields.into_iter().zip(found).for_each(|(field, ms)| *field = ms);
        Ok(())
    }

    /// Does what [`Self::read`] does, but returns nothing while replicas may be of release 0.4.0.
    pub(super) async fn if_finalized(
        &self,
        versions: &[TtlVersion],
    ) -> Result<Vec<Option<u64>>, ServiceError> {
        let catalog = self.query_context.catalog_at(0, self.until).await?;
        if catalog.allows(Feature::VersionDetails) {
            self.read(versions).await
        } else {
            Ok(Vec::new())
        }
    }

    /// Returns the deadline of each version in milliseconds since 1970, if it is known. That of an expired one is past.
    #[boxed]
    pub async fn read(&self, versions: &[TtlVersion]) -> Result<Vec<Option<u64>>, ServiceError> {
        let catalog = self.query_context.catalog_at(self.namespace.epoch, self.until).await?;
        let sources_of = |version: &TtlVersion| {
            let slot = self.namespace.tags.slot(split_data_key(&version.key)?.1);
            let group = catalog.group_of(slot)?;
            Some(sources(&catalog, slot, (group, self.view.get(&group).copied().unwrap_or(0)), 0))
        };
        let all: Vec<_> = versions.iter().map(|it| sources_of(it).unwrap_or_default()).collect();
        let mut deadlines = vec![None; versions.len()];
        let mut open: Vec<_> = versions.iter().zip(&all).zip(&mut deadlines).collect();
        // A lease that has ended before a resharding is in the history of a parent.
        for depth in 0..all.iter().map(Vec::len).max().unwrap_or(0) {
            let mut by_group = BTreeMap::<_, Vec<_>>::new();
            for asked in std::mem::take(&mut open) {
                if let Some(source) = asked.0.1.get(depth) {
                    by_group
                        .entry((source.group, source.end.max(source.start)))
                        .or_default()
                        .push(asked);
                }
            }
            for (source, asked) in by_group {
                let mut asked = asked.into_iter().peekable();
                while asked.peek().is_some() {
                    let portion: Vec<_> = asked.by_ref().take(DEADLINES_PER_QUERY_MAX).collect();
                    let versions = portion.iter().map(|it| it.0.0);
                    let states = if catalog.allows(Feature::VersionDetails) {
                        self.states(source, versions.cloned().collect()).await?
                    } else {
                        try_join_all(Vec::from_iter(
                            versions.map(|it| self.state_in_format_4(source, it)),
                        ))
                        .await?
                    };
                    let now_ms = self.query_context.env.clock.wall_ms();
                    for (one, state) in portion.into_iter().zip(states) {
                        *one.1 = match state {
                            // The lease clock of a parent stands still.
                            TtlState::Running(left_ms) => (depth == 0).then(|| now_ms + left_ms),
                            TtlState::Expired(at_ms) => {
                                Some(at_ms.map_or(now_ms, |ms| ms.min(now_ms)))
                            }
                            TtlState::Replaced(deadline_ms) => Some(deadline_ms),
                            TtlState::Unrecorded => None,
                            TtlState::NotFound(_) => {
                                open.push(one);
                                continue;
                            }
                        };
                    }
                }
            }
        }
        drop(open);
        Ok(deadlines)
    }

    async fn states(
        &self,
        (group, at_least): (GroupId, u64),
        versions: Vec<TtlVersion>,
    ) -> Result<Vec<TtlState>, ServiceError> {
        let query = |complete_from_ms| ReplicaQuery::TtlStates {
            versions: versions.clone(),
            at_least,
            complete_from_ms,
        };
        match self.ask(group, query).await? {
            Some(ReplicaResponse::TtlStates(states)) => Ok(states),
            Some(other) => Err(scan_error(unexpected_response(group, &other))),
            None => Ok(Vec::new()),
        }
    }

    /// Finds the end of a TTL with queries that release 0.4.0 knows. A running one is not found.
    async fn state_in_format_4(
        &self,
        (group, at_least): (GroupId, u64),
        version: &TtlVersion,
    ) -> Result<TtlState, ServiceError> {
        let has_lease =
            |row: &Option<Bytes>| row.as_ref().and_then(ttl_lease_of) == Some(version.lease);
        let (mut next, mut limit) = (Some(u64::MAX), 1);
        while let Some(below) = next {
            let query = KeyChangesQuery {
                key: version.key.clone(),
                below,
                limit,
                bytes_max: ENDED_TTL_PAGE_BYTES,
                until_ms: None,
            };
            let query = |complete_from_ms| ReplicaQuery::KeyChanges {
                query: query.clone(),
                at_least,
                complete_from_ms,
            };
            let Some(ReplicaResponse::KeyChanges(page)) = self.ask(group, query).await? else {
                break;
            };
            let before = page
                .versions
                .iter()
                .skip(1)
                .map(|it| &it.row)
                .chain(page.replaced.iter().map(|it| &it.1));
            match page.versions.iter().zip(before).find(|(_, before)| has_lease(before)) {
                Some((end, _)) if has_lease(&end.row) => break,
                Some((end, _)) if end.kind == CHANGE_EXPIRE => {
                    return Ok(TtlState::Expired(end.at_ms));
                }
                Some((end, _)) => {
                    let (from, to) =
                        (control_key(self.namespace.id), data_key(self.namespace.id, &[0, 0]));
                    let query = ChangesQuery {
                        after: end.index - 1,
                        from,
                        to,
                        bytes_max: 1,
                        at_least: end.index,
                        wait_ms: 0,
                    };
                    let found =
                        read_changes(&*self.query_context.reader, group, query, self.until).await;
                    let marked = recorded_deadlines(&found.map_err(scan_error)?.changes);
                    return Ok(marked
                        .get(&version.lease)
                        .map_or(TtlState::Unrecorded, |ms| TtlState::Replaced(*ms)));
                }
                None => (next, limit) = (page.next, limit + page.versions.len()),
            }
        }
        Ok(TtlState::NotFound(0))
    }

    /// Asks a replica whose history is long enough, or else the one with the longest; `None` if the group is dropped.
    async fn ask(
        &self,
        group: GroupId,
        query: impl Fn(u64) -> ReplicaQuery,
    ) -> Result<Option<ReplicaResponse>, ServiceError> {
        let mut complete_from_ms = 0;
        loop {
            match self.query_context.reader.query(group, query(complete_from_ms), self.until).await
            {
                Err(ReplicaReadError::Gone { floor: DROPPED_FLOOR, .. }) => return Ok(None),
                Err(ReplicaReadError::Gone { floor, .. }) => {
                    complete_from_ms = if complete_from_ms == 0 { floor } else { u64::MAX };
                }
                response => return response.map(Some).map_err(scan_error),
            }
        }
    }
}
