//! Finds the first position of a watch, and checks that the history reaches back to it.

use futures_util::{StreamExt, TryStreamExt};

use tetrarch_model::GroupId;
use tetrarch_model::change_time::time_of;
use tetrarch_placement::Catalog;
use tetrarch_runtime::CollectBTree;
use tetrarch_storage::state::Change;

use super::hub::WatchRegistration;
use super::memory::{WatchReservation, WatchShare};
use super::position::Position;
use super::{Since, WatchRequest, accepts_stale, continue_scan, scan_of};
use crate::cursor::{SnapshotPosition, WatchCursor};
use crate::error::{ErrorKind, ExpiredCursor, ServiceError};
use crate::limits::{SCAN_BUFFER_BYTES, SCAN_PARALLEL_MAX};
use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::replica_read::{
    ChangesQuery, PageQuery, ReplicaQuery, ReplicaReadError, RowFields, read_changes, read_page,
    scan_error,
};
use crate::scan::merge::MergeScan;
use crate::scan::{Scan, ScanOpener, ScanRequest};
use crate::{Context, ReadMode, Service};

/// The position of a new watch, the scan of its initial state, and the memory of the rows that the
/// scan has read.
type Started = (Position, Option<MergeScan>, Option<WatchReservation>);

/// A watch that is being started.
pub(super) struct WatchStart<'a> {
    pub(super) service: &'a Service,
    pub(super) namespace: &'a NamespaceGroups,
    pub(super) request: &'a WatchRequest,
    pub(super) context: &'a Context,
}

impl WatchStart<'_> {
    pub(super) async fn position(&self, now: SnapshotPosition) -> Result<Started, ServiceError> {
        let cursor = match &self.request.since {
            Since::Cursor(text) => Some(self.cursor(text, &now).await?),
            Since::Now | Since::Start => None,
        };
        if let Some((cursor, position)) = cursor {
            let merge = self.resume_initial_scan(&cursor, &position)?;
            return Ok((position, merge, None));
        }
        if self.request.initial {
            if self.request.since == Since::Start {
                return Err(initial_from_start());
            }
            return self.begin_initial_scan(&now).await;
        }
        if self.request.since == Since::Start {
            return Ok((Position::at(self.floors(&now).await?), None, None));
        }
        let mut first = self.min_indexes().await?;
        for (group, index) in &mut first {
            *index = now.get(group).copied().unwrap_or(0).max(*index);
        }
        Ok((Position::at(first), None, None))
    }

    /// Returns the lowest indexes at which a new watch may begin. A stale replica can be from before the history, and
    /// until the catalog has the start of that, only the leaders know indexes that follow it.
    async fn min_indexes(&self) -> Result<SnapshotPosition, ServiceError> {
        let Self { service, namespace, request, context } = *self;
        let needs_leaders = accepts_stale(request.read)
            && namespace.recorded_since > 0
            && !super::has_history_start(service, namespace);
        let read_indexes = match needs_leaders {
            true => service.indexes(&namespace.groups, context).await?,
            false => SnapshotPosition::new(),
        };
        let lowest = |group: &GroupId| {
            let read_index = read_indexes.get(group).copied().unwrap_or(0);
            (*group, read_index.max(self.min_index(*group)))
        };
        Ok(namespace.groups.iter().map(lowest).collect_btree())
    }

    /// Returns the lowest index of a group by the session and the catalog.
    fn min_index(&self, group: GroupId) -> u64 {
        let seen = self.context.session.of(group);
        if !accepts_stale(self.request.read) {
            return seen;
        }
        let restored = self.namespace.restored.get(&group).copied().unwrap_or(0);
        seen.max(restored).max(self.start_index(group))
    }

    async fn cursor(
        &self,
        text: &str,
        now: &SnapshotPosition,
    ) -> Result<(WatchCursor, Position), ServiceError> {
        let invalid = |reason: String| ErrorKind::InvalidCursor { reason };
        let cursor = WatchCursor::decode(text, self.namespace.scope())
            .map_err(|error| invalid(error.to_string()))?;
        if cursor.scope.recorded_since != self.namespace.recorded_since {
            let reason = "the history was disabled and enabled since the cursor".to_owned();
            let restart = Some(Position::at(now.clone()).cursor(self.namespace).encode());
            return Err(
                ErrorKind::CursorGone { expired: ExpiredCursor::History, reason, restart }.into()
            );
        }
        let is_dropped =
            |group: &GroupId| self.service.catalog().is_some_and(|it| it.is_dropped(*group));
        if cursor.at.vector().is_some_and(|vector| vector.keys().any(is_dropped)) {
            let reason = "a resharding has replaced the groups of the cursor, and their history \
                          has expired or was given up with their nodes"
                .to_owned();
            let oldest = Position::at_or_after(self.floors(now).await?, &cursor);
            let restart = Some(oldest.cursor(self.namespace).encode());
            return Err(
                ErrorKind::CursorGone { expired: ExpiredCursor::History, reason, restart }.into()
            );
        }
        let position = Position::of(&cursor, self.namespace).ok_or_else(|| {
            invalid("the cursor is not valid for this request: it has other groups".into())
        })?;
        Ok((cursor, position))
    }

    /// Returns the scan for the rest of an initial state that was not delivered completely.
    fn resume_initial_scan(
        &self,
        cursor: &WatchCursor,
        position: &Position,
    ) -> Result<Option<MergeScan>, ServiceError> {
        let Some((query, edge)) = &cursor.initial else { return Ok(None) };
        let request = scan_of(&self.request.range);
        let query_context = &self.service.query_context;
        let scan = Scan { query_context, namespace: self.namespace, request: &request };
        if scan.query() != *query {
            let reason = "the cursor belongs to an initial state of other keys".into();
            return Err(ErrorKind::InvalidCursor { reason }.into());
        }
        Ok(Some(continue_scan(&scan, position, edge)))
    }

    async fn begin_initial_scan(&self, now: &SnapshotPosition) -> Result<Started, ServiceError> {
        let request = scan_of(&self.request.range);
        let query_context = &self.service.query_context;
        let scan = Scan { query_context, namespace: self.namespace, request: &request };
        let (mut position, epoch) = match accepts_stale(self.request.read) {
            true => Box::pin(self.stale_view(now)).await?,
            false => self.initial_view().await?,
        };
        let from = self.request.range.row_bounds(self.namespace.id).0;
        let mut merge = continue_scan(&scan, &position, &from);
        let deadline = self.context.deadline;
        let wait = deadline.since(query_context.env.clock.now());
        let memory = self.service.watch_memory();
        let mut reserved = memory.reserve(WatchShare::Reads, SCAN_BUFFER_BYTES, wait).await?;
        let more = memory.fit_read(&mut merge, &reserved);
        merge.has_more(deadline).await.map_err(|error| lost_view(scan_error(error)))?;
        reserved.resize(merge.buffered_bytes().max(SCAN_BUFFER_BYTES));
        drop(more);
        if !self
            .service
            .query_context
            .is_current(self.namespace, merge.epoch().max(epoch), deadline)
            .await?
        {
            return Err(self.service.query_context.outdated_watch(self.namespace));
        }
        position.initial = Some((scan.query(), from));
        Ok((position, Some(merge), Some(reserved)))
    }

    /// Returns the position after the view of a linearizable scan of all groups, and the newest epoch of these.
    async fn initial_view(&self) -> Result<(Position, u64), ServiceError> {
        let Self { service, namespace, context, .. } = *self;
        let keys = ScanRequest { fields: RowFields::Keys, ..scan_of(&self.request.range) };
        let scan = Scan { query_context: &service.query_context, namespace, request: &keys };
        let opener = ScanOpener { service, scan: &scan, hint: 0, context };
        let open = Box::pin(opener.open_linearizable(&namespace.groups)).await;
        let merge = open.map_err(lost_view)?.merge;
        Ok((Position::after(merge.cut()), merge.epoch()))
    }

    /// Returns the position of the nearest replica of each group, and the newest epoch of these. The position `now` of
    /// this node may be from a replica that it no longer reaches, so only a bound on the age requires that.
    async fn stale_view(&self, now: &SnapshotPosition) -> Result<(Position, u64), ServiceError> {
        let reader = self.service.query_context.reader.as_ref();
        let is_bounded = matches!(self.request.read, ReadMode::Bounded(_));
        let min_indexes = self.min_indexes().await?;
        let mut reads = Vec::new();
        for (&group, &confirmed) in now {
            let lowest = min_indexes.get(&group).copied().unwrap_or(0);
            let at_least = lowest.max(if is_bounded { confirmed } else { 0 });
            let keys = self.request.range.row_bounds(self.namespace.id);
            let query = ReplicaQuery::Page(PageQuery::of_keys(keys, at_least));
            reads.push(read_page(reader, group, query, self.context.deadline));
        }
        let pages = futures_util::stream::iter(reads).buffered(SCAN_PARALLEL_MAX);
        let pages: Vec<_> = pages.try_collect().await.map_err(scan_error).map_err(lost_view)?;
        let view = now.keys().zip(&pages).map(|(group, page)| (*group, page.at)).collect_btree();
        Ok((Position::at(view), pages.iter().map(|page| page.epoch).max().unwrap_or(0)))
    }

    /// Returns the groups in which the history begins. It goes back into the parents of a resharding only if it is
    /// complete in their children: a watch continues at their very start, where it would find erased or expired changes.
    pub(super) async fn oldest_groups(
        &self,
        catalog: &Catalog,
    ) -> Result<Vec<GroupId>, ServiceError> {
        let mut all = vec![self.namespace.groups.clone()];
        all.extend(self.namespace.earlier_groups(catalog));
        let lineage = &catalog.resharding.lineage;
        let is_child =
            |group: &&GroupId| lineage.iter().any(|past| past.children.contains_key(group));
        let children: SnapshotPosition =
            all.iter().flatten().filter(is_child).map(|it| (*it, u64::MAX)).collect_btree();
        let floors = self.floors(&children).await?;
        let complete = lineage.iter().rev().take_while(|past| {
            past.children.iter().all(|(group, (_, start))| floors.get(group) <= Some(start))
        });
        Ok(all.swap_remove(complete.count()))
    }

    /// Returns for each group the oldest position after which all changes are retained.
    pub(super) async fn floors(
        &self,
        now: &SnapshotPosition,
    ) -> Result<SnapshotPosition, ServiceError> {
        let (reader, deadline) =
            (self.service.query_context.reader.as_ref(), self.context.deadline);
        let floor = async |(group, now): (GroupId, u64)| match read_changes(
            reader,
            group,
            self.changes_query(0),
            deadline,
        )
        .await
        {
            Ok(found) => Ok((group, found.floor)),
            Err(ReplicaReadError::Gone { floor, .. }) => Ok((group, floor.min(now))),
            Err(error) => Err(scan_error(error)),
        };
        // All at once, since each may wait for a replica that is down and could have more.
        let floors: Vec<_> = now.iter().map(|(group, now)| floor((*group, *now))).collect();
        let floors = futures_util::future::try_join_all(floors).await?.into_iter();
        Ok(floors.map(|(group, floor)| (group, floor.max(self.start_index(group)))).collect_btree())
    }

    /// Returns the index up to which a replica may still serve erased changes, or the writes of a restore. The end of a
    /// mode switch or of an older restore is not exact, and would skip writes of clients.
    fn start_index(&self, group: GroupId) -> u64 {
        let NamespaceGroups { id, recorded_since, .. } = *self.namespace;
        let index = self.service.with_catalog(|catalog| match recorded_since {
            1.. => catalog.history_start_index(id, group),
            0 if catalog.restores.has_inexact_end(id) => 0,
            0 => catalog.restores.min_index(id, group),
        });
        index.unwrap_or(0)
    }

    /// Succeeds if some replica has the next changes of each group; otherwise the error has a
    /// cursor that continues after the gap.
    pub(super) async fn check_history_kept(
        &self,
        registration: &WatchRegistration,
        position: &Position,
    ) -> Result<(), ServiceError> {
        let query_context = &self.service.query_context;
        let mut restart = position.clone();
        let mut lost = None;
        let (from, to) = self.request.range.row_bounds(self.namespace.id);
        // The buffer of a node without a replica knows no age, so a replica decides about an old change.
        let earliest_ms = self.service.with_catalog(|catalog| {
            let history_ms = catalog.namespace(&self.namespace.name)?.history_ms;
            let start_ms = catalog.history_start_ms(self.namespace.id)?;
            Some(start_ms.max(query_context.env.cluster_time().ms.saturating_sub(history_ms)))
        });
        let may_be_hidden = |change: &Change| {
            time_of(
                change.change_kind,
                &change.key,
                change.before.as_deref(),
                change.after.as_deref(),
            ) <= earliest_ms.flatten()
        };
        let missing = self.namespace.groups.iter().copied().filter(|group| {
            let after = position.of_group(*group);
            let found = registration.hub.read(*group, after, &from, &to, 1);
            found.map_or(true, |found| found.changes.first().is_some_and(may_be_hidden))
        });
        let mut responses = futures_util::stream::iter(missing)
            .map(|group| {
                let query = self.changes_query(position.of_group(group));
                let reader = query_context.reader.as_ref();
                async move { read_changes(reader, group, query, self.context.deadline).await }
            })
            .buffer_unordered(SCAN_PARALLEL_MAX);
        while let Some(found) = responses.next().await {
            match found {
                Ok(_) => {}
                Err(error @ ReplicaReadError::Gone { group, floor, .. }) => {
                    restart.reach(group, floor);
                    let advice = "If a watch falls behind again, or right after its initial state, raise the \
                                  namespace's history or watch fewer keys";
                    lost = Some((group, format!("{error}. {advice}")));
                }
                Err(error) => return Err(scan_error(error)),
            }
        }
        let Some((group, reason)) = lost else { return Ok(()) };
        let restart = Some(restart.cursor(self.namespace).encode());
        let kind = ErrorKind::CursorGone { expired: ExpiredCursor::History, reason, restart };
        Err(ServiceError::from(kind).with_group(group, None))
    }

    /// Returns a query that shows whether a replica has the changes after an index. Its range is
    /// empty, so that the response has no rows.
    fn changes_query(&self, after: u64) -> ChangesQuery {
        let (from, _) = self.request.range.row_bounds(self.namespace.id);
        ChangesQuery { after, to: from.clone(), from, bytes_max: 1, at_least: 0, wait_ms: 0 }
    }
}

/// Makes the loss of a view that the client does not know yet a reason to retry. A full disk keeps hardly any history.
fn lost_view(mut error: ServiceError) -> ServiceError {
    if let ErrorKind::CursorGone { reason, .. } = &error.kind {
        let reason = format!("the initial state was lost before it was read ({reason}): retry");
        error.kind = ErrorKind::Unavailable { reason };
    }
    error
}

/// Returns the refusal of an initial state with [`Since::Start`].
pub(super) fn initial_from_start() -> ServiceError {
    let reason = "initial=1 starts with the current keys, not with the oldest changes";
    ErrorKind::Invalid { reason: reason.into() }.into()
}
