//! Starts a watch in units: as an ordinary watch from the cursor of a causal cut.
//!
//! Promises: a new watch begins after the transactions that have no control records. A refusal names no cursor to restart from,
//! which would be no cut.

use crate::causal_cut::lineage::{raised, spans};
use crate::cursor::{OpenUnit, SnapshotPosition, UnitCursor, WatchCursor};
use crate::replica_read::{PageQuery, ReplicaQuery, read_page, scan_error};
use crate::scan::Scan;
use crate::watch::limits::UNIT_START_ATTEMPTS;
use crate::watch::start::{WatchStart, initial_from_start};
use crate::watch::{Since, Watch, WatchRequest, scan_of};
use crate::{Context, ErrorKind, ExpiredCursor, Service, ServiceError};
use tetrarch_model::control_record::control_rows;
use tetrarch_runtime::CollectBTree;

impl Service {
    pub(in crate::watch) async fn begin_unit_watch(
        &self,
        name: &str,
        request: &WatchRequest,
        context: &Context,
    ) -> Result<Watch, ServiceError> {
        let mut attempts =
            if matches!(request.since, Since::Cursor(_)) { 1 } else { UNIT_START_ATTEMPTS };
        loop {
            let namespace = self.groups_with_history(name, request.read, context).await?;
            let start = WatchStart { service: self, namespace: &namespace, request, context };
            let mut error = match Box::pin(start.in_units()).await {
                Ok(watch) => return Ok(watch),
                Err(error) => error,
            };
            let ErrorKind::CursorGone { expired, restart, .. } = &mut error.kind else {
                return Err(error);
            };
            (*expired, *restart) = (ExpiredCursor::History, None);
            attempts -= 1;
            if attempts == 0 {
                return Err(error);
            }
        }
    }
}

impl WatchStart<'_> {
    async fn in_units(&self) -> Result<Watch, ServiceError> {
        let Self { service, namespace, request, context } = *self;
        let (cursor, late) = if let Since::Cursor(text) = &request.since {
            let cursor = UnitCursor::decode(text, namespace.scope())
                .map_err(|error| ErrorKind::InvalidCursor { reason: error.to_string() })?;
            (cursor, None)
        } else {
            let from = Box::pin(self.first_indexes()).await?;
            let cut = service.causal_cut(namespace, from, context).await?;
            (self.first_cursor(&cut.at), Some(cut.late))
        };
        let since = Since::Cursor(cursor.watch.encode());
        let plain = WatchRequest { since, initial: false, ..request.clone() };
        let mut watch =
            Box::pin(service.begin_watch(&namespace.name, plain, context.clone())).await?;
        let late = match (late, cursor.watch.at.vector()) {
            (None, Some(at)) if cursor.open.is_some_and(|open| open.head.is_none()) => {
                Box::pin(service.cut_round(namespace, &at, context)).await?.late
            }
            (late, _) => late.unwrap_or_default(),
        };
        let catalog = service.query_context.catalog_at(0, context.deadline).await?;
        watch.begin_units(&catalog, cursor.open, late);
        Ok(watch)
    }

    fn first_cursor(&self, at: &SnapshotPosition) -> UnitCursor {
        let Self { service, namespace, request, .. } = *self;
        let query_context = &*service.query_context;
        let query = Scan { query_context, namespace, request: &scan_of(&request.range) }.query();
        let initial = request.initial.then(|| (query, request.range.row_bounds(namespace.id).0));
        UnitCursor {
            watch: WatchCursor {
                scope: namespace.scope(),
                at: at.into(),
                parts: Vec::new(),
                initial,
                late: Vec::new(),
            },
            open: request.initial.then_some(OpenUnit { head: None, done: None }),
        }
    }

    /// Returns the indexes at or after which a new watch begins.
    async fn first_indexes(&self) -> Result<SnapshotPosition, ServiceError> {
        let Self { service, namespace, request, context } = *self;
        if request.since == Since::Start {
            return if request.initial { Err(initial_from_start()) } else { self.oldest().await };
        }
        let queries = &*service.query_context;
        let now = service.indexes(&namespace.groups, context).await?;
        if let Some((group, index)) = now.first_key_value() {
            // This node may not know yet that the namespace was deleted.
            let query = ReplicaQuery::Page(PageQuery::of_keys(control_rows(namespace.id), *index));
            let page = read_page(&*queries.reader, *group, query, context.deadline).await;
            let epoch = page.map_err(scan_error)?.epoch;
            if !queries.is_current(namespace, epoch, context.deadline).await? {
                return Err(queries.outdated_watch(namespace));
            }
        }
        Ok(now)
    }

    /// Returns the oldest indexes after which all changes are retained.
    async fn oldest(&self) -> Result<SnapshotPosition, ServiceError> {
        let Self { service, namespace, context, .. } = *self;
        let (_, catalog, _) = Box::pin(service.history_of(&namespace.name, context)).await?;
        let now = service.indexes(&namespace.groups, context).await?;
        if namespace.slot.is_some() {
            let groups = self.oldest_groups(&catalog).await?;
            let unbounded: SnapshotPosition =
                groups.into_iter().map(|group| (group, u64::MAX)).collect_btree();
            return self.floors(&unbounded).await;
        }
        let earliest = namespace.earlier_groups(&catalog).last();
        let groups = earliest.unwrap_or_else(|| namespace.groups.clone());
        let first: SnapshotPosition = groups.into_iter().map(|group| (group, 0)).collect_btree();
        let all = spans(&catalog, &first, &now)?;
        let ends: SnapshotPosition =
            all.iter().map(|span| (span.group, span.up_to)).collect_btree();
        let mut floors = self.floors(&ends).await?;
        for span in &all {
            if floors.get(&span.group) <= Some(&span.after) {
                floors.remove(&span.group);
            }
        }
        Ok(raised(&catalog, &first, &floors))
    }
}
