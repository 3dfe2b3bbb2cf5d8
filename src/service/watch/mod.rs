//! Watches: deliver every change of some keys once, in the order of each group, from any node.
//!
//! ```text
//!   Service::watch ---> WatchHub (one per node) ---> Watch::next, called as the client reads
//! ```
//!
//! Promises: from a cursor on, every change of the watched keys is delivered exactly once, those of
//! each group in order, until the watch ends with a reason and a cursor. No order between groups is
//! promised. Nothing is buffered for a slow client: its watch reads the history when the client is
//! ready, and ends when no replica has the next changes any more. A watch starts and goes on only
//! while the leaders of all its groups confirm that this node has their changes. Relies on the
//! history that every replica keeps of each group, which is equal at all of them.

mod change_buffer;
mod change_notifier;
mod confirmation;
mod event;
mod follower;
mod handover;
mod hub;
mod index;
pub(crate) mod limits;
mod memory;
mod pace;
mod position;
mod wakeup;
mod watcher;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use tokio::time::Instant;

use crate::limits::{SCAN_BUFFER_BYTES, SCAN_PARALLEL_MAX};
use tetrarch_model::GroupId;

use super::cursor::{Vector, WatchCursor};
use super::error::{ErrorKind, ExpiredCursor, ServiceError};
use super::replica_read::namespace_groups::NamespaceGroups;
use super::replica_read::{ChangesQuery, ReplicaReadError, RowFields, read_changes, scan_error};
use super::resharding::across_resharding;
use super::scan::merge::{MergeScan, ScanStart};
use super::scan::{KeyRange, Scan, ScanRequest};
use super::{Context, ReadMode, Service};

use change_notifier::ChangeNotifier;
pub use event::{EndReason, Kind, Kinds, WatchEvent, Watched};
pub(super) use hub::{WatchHub, WatchRegistration};
pub(super) use index::WatchIndex;
pub use memory::{WatchMemory, WatchReservation, WatchShare};
use position::Position;
pub(super) use wakeup::Wakeup;
use watcher::Filter;
pub use watcher::Watch;

/// The start of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Since {
    /// After the current state of the local replicas, or after the session if that is newer.
    /// Changes that were acknowledged a moment ago may be delivered; later ones are never missed.
    Now,
    /// With the oldest retained changes.
    Start,
    /// After the position of this cursor.
    Cursor(String),
}

/// A request to watch keys.
#[derive(Clone, Debug)]
pub struct WatchRequest {
    /// The keys.
    pub range: KeyRange,
    /// The start of the watch.
    pub since: Since,
    /// Whether the current keys are delivered first, followed by all changes after exactly that
    /// state.
    pub initial: bool,
    /// Whether each change has the row before it.
    pub previous: bool,
    /// The kinds of changes.
    pub kinds: Kinds,
}

impl Service {
    /// Starts a watch.
    ///
    /// # Errors
    ///
    /// `HistoryOff`, `TooManyWatches`, `InvalidCursor`, `CursorGone` with a cursor to restart from,
    /// or the reason why a group cannot be followed.
    pub async fn watch(
        &self,
        name: &str,
        request: WatchRequest,
        context: Context,
    ) -> Result<Watch, ServiceError> {
        self.coordinator.catch_up_with_session(&context).await?;
        across_resharding!(
            self.coordinator,
            &context,
            self.begin_watch(name, request.clone(), context.clone()).await
        )
    }

    async fn begin_watch(
        &self,
        name: &str,
        request: WatchRequest,
        context: Context,
    ) -> Result<Watch, ServiceError> {
        let mut namespace = self.groups_at_min_epoch(name, &context).await?;
        if !namespace.recorded {
            return Err(ErrorKind::HistoryOff { name: name.to_owned() }.into());
        }
        if let Some(groups) = self.earlier_groups(&namespace, &request, &context).await? {
            namespace.groups = groups;
        }
        let hub = &self.query_context.hub;
        if hub.closing.is_cancelled() {
            return Err(ErrorKind::Unavailable { reason: "the node is stopping".into() }.into());
        }
        let mut registration = hub.register(&context.access)?;
        let now =
            registration.follow(&namespace.groups, context.deadline).await.map_err(|group| {
                let reason = format!(
                    "no leader of group {group} has confirmed lately that this node has its \
                     changes: watch at another node, or try again later"
                );
                ServiceError::from(ErrorKind::Unavailable { reason }).with_group(group, None)
            })?;
        let start = WatchStart {
            service: self,
            namespace: &namespace,
            request: &request,
            context: &context,
        };
        let (position, initial, reserved) = start.position(now).await?;
        if initial.is_none() {
            start.check_history_kept(&registration, &position).await?;
        }
        let mut watch = start_watch(self, registration, namespace, request, position, initial);
        watch.reserved = reserved;
        watch.count_initial();
        watch.plan_handover(&*self.query_context.catalog_at(0, context.deadline).await?);
        Ok(watch)
    }

    /// Returns the groups in which a watch begins, if a resharding has replaced them since.
    async fn earlier_groups(
        &self,
        namespace: &NamespaceGroups,
        request: &WatchRequest,
        context: &Context,
    ) -> Result<Option<Vec<GroupId>>, ServiceError> {
        let catalog = self.query_context.catalog_at(0, context.deadline).await?;
        let text = match &request.since {
            Since::Start if !request.initial => {
                return Ok(namespace.earlier_groups(&catalog).last());
            }
            Since::Cursor(text) => text,
            Since::Now | Since::Start => return Ok(None),
        };
        let cursor = WatchCursor::decode(text, namespace.scope()).ok();
        let Some(vector) = cursor.and_then(|cursor| cursor.at.vector()) else { return Ok(None) };
        if self.query_context.catch_up_with(&vector, namespace, context.deadline).await? {
            return Err(ErrorKind::Resharded.into());
        }
        if vector.keys().any(|group| catalog.is_dropped(*group)) {
            // The refusal of this cursor names the oldest changes that are kept.
            return Ok(namespace.earlier_groups(&catalog).last());
        }
        Ok(namespace.covers_any(&catalog, &vector).then(|| vector.into_keys().collect()))
    }

    /// Sets the most watches that this node serves for one user, over all APIs.
    pub fn set_watches_max(&self, limit: usize) {
        let reserve = limit.div_ceil(crate::limits::WATCHES_RESERVE_DIVISOR);
        self.query_context.hub.places.resize(limit, reserve);
    }

    /// Returns that limit.
    pub fn watches_max(&self) -> usize {
        self.query_context.hub.places.limit()
    }

    /// Returns the shares of the memory budget that the watches of this node use.
    pub fn watch_memory(&self) -> &WatchMemory {
        &self.query_context.hub.memory
    }

    /// Returns the groups of the namespace, by a catalog that is at least as new as the minimum
    /// epochs at the local replicas.
    async fn groups_at_min_epoch(
        &self,
        name: &str,
        context: &Context,
    ) -> Result<NamespaceGroups, ServiceError> {
        loop {
            let namespace = self.query_context.namespace_groups(name, context.deadline).await?;
            let floors = namespace.groups.iter().map(|group| self.coordinator.min_epoch(*group));
            let floor = floors.max().unwrap_or(0);
            if self.query_context.is_current(&namespace, floor, context.deadline).await? {
                self.wait_for_history_enabled(&namespace, context).await?;
                return Ok(namespace);
            }
        }
    }

    /// Makes every group reject requests that were routed before the history was enabled: a node
    /// with an older catalog would not have its writes recorded.
    pub(crate) async fn wait_for_history_enabled(
        &self,
        namespace: &NamespaceGroups,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let raised = self
            .coordinator
            .raise_epoch(namespace.groups.clone(), namespace.recorded_since, context)
            .await;
        raised.map_err(|error| {
            let reason = format!("the history is still being enabled: {error}");
            ServiceError { kind: ErrorKind::Unavailable { reason }, ..error }
        })
    }

    /// Returns the number of open watches of this node, as it counts for their limit.
    pub fn open_watches(&self) -> u64 {
        self.query_context.hub.places.usage().used
    }

    /// Ends all watches of this node, each with its cursor, so that their clients continue at other
    /// nodes.
    pub fn end_watches(&self) {
        self.query_context.hub.close();
    }
}

/// Adds the watch to the index: from here on it is notified of changes.
fn start_watch(
    service: &Service,
    registration: WatchRegistration,
    namespace: NamespaceGroups,
    request: WatchRequest,
    position: Position,
    initial: Option<MergeScan>,
) -> Watch {
    let notifier = Arc::new(ChangeNotifier::default());
    let prefix = request.range.shared_prefix();
    registration.hub.index.write().add(
        namespace.id,
        &prefix,
        registration.id,
        Arc::clone(&notifier),
    );
    let watch = Watch {
        bounds: request.range.row_bounds(namespace.id),
        filter: Filter { range: request.range, kinds: request.kinds, previous: request.previous },
        ticks: registration.hub.ticks(registration.id),
        query_context: Arc::clone(&service.query_context),
        registration,
        namespace,
        prefix,
        notifier,
        pace: pace::Pace::default(),
        position,
        initial,
        queue: VecDeque::new(),
        read: None,
        reserved: None,
        read_at: Instant::now(),
        last_group: GroupId(0),
        seeking_since: None,
        handover: None,
        ended: false,
    };
    // The watch itself reads the changes from before it was in the index.
    watch.mark_all_groups();
    watch
}

/// Returns the request for the initial state of these keys.
fn scan_of(range: &KeyRange) -> ScanRequest {
    ScanRequest {
        range: range.clone(),
        prefix_bytes: 0,
        reverse: false,
        fields: RowFields::Rows,
        delimiter: None,
        read: ReadMode::Linearizable,
        snapshot: false,
    }
}

/// Returns the scan of an initial state from a row key on, in the view of the position.
fn continue_scan(scan: &Scan<'_>, position: &Position, edge: &Bytes) -> MergeScan {
    let of = |group: &GroupId| (*group, position.of_group(*group));
    let view = scan.namespace.groups.iter().map(of).collect();
    scan.continue_at(edge.clone(), ScanStart::View(view), usize::MAX)
}

/// The position of a new watch, the scan of its initial state, and the memory of the rows that the
/// scan has read.
type Started = (Position, Option<MergeScan>, Option<WatchReservation>);

/// A watch that is being started.
struct WatchStart<'a> {
    service: &'a Service,
    namespace: &'a NamespaceGroups,
    request: &'a WatchRequest,
    context: &'a Context,
}

impl WatchStart<'_> {
    async fn position(&self, now: Vector) -> Result<Started, ServiceError> {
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
                let reason = "initial=1 starts with the current keys, not with the oldest changes";
                return Err(ErrorKind::Invalid { reason: reason.into() }.into());
            }
            return self.begin_initial_scan().await;
        }
        if self.request.since == Since::Start {
            return Ok((Position::at(self.floors(&now).await?), None, None));
        }
        let seen =
            |(group, index): (GroupId, u64)| (group, index.max(self.context.session.of(group)));
        Ok((Position::at(now.into_iter().map(seen).collect()), None, None))
    }

    async fn cursor(
        &self,
        text: &str,
        now: &Vector,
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

    async fn begin_initial_scan(&self) -> Result<Started, ServiceError> {
        let request = scan_of(&self.request.range);
        let query_context = &self.service.query_context;
        let scan = Scan { query_context, namespace: self.namespace, request: &request };
        let mut merge = scan.begin(usize::MAX, self.context).await?;
        let deadline = self.context.deadline;
        let wait = deadline.since(query_context.env.clock.now());
        let memory = self.service.watch_memory();
        let mut reserved = memory.reserve(WatchShare::Reads, SCAN_BUFFER_BYTES, wait).await?;
        let more = memory.fit_read(&mut merge, &reserved);
        // This reads from every group, which determines the view.
        merge.has_more(deadline).await.map_err(scan_error)?;
        reserved.resize(merge.buffered_bytes().max(SCAN_BUFFER_BYTES));
        drop(more);
        if !self.service.query_context.is_current(self.namespace, merge.epoch(), deadline).await? {
            // The namespace was looked up a moment ago and has been replaced: a repeated request
            // finds the new one.
            return Err(ErrorKind::NamespaceNotFound { name: self.namespace.name.clone() }.into());
        }
        let mut position = Position::at(merge.view());
        let from = self.request.range.row_bounds(self.namespace.id).0;
        position.initial = Some((scan.query(), from));
        Ok((position, Some(merge), Some(reserved)))
    }

    /// Returns for each group the oldest position after which all changes are retained.
    async fn floors(&self, now: &Vector) -> Result<Vector, ServiceError> {
        let query_context = &self.service.query_context;
        let mut floors = Vector::new();
        for (group, now) in now {
            let query = self.changes_query(0);
            let found =
                read_changes(query_context.reader.as_ref(), *group, query, self.context.deadline)
                    .await;
            let floor = match found {
                Ok(found) => found.floor,
                Err(ReplicaReadError::Gone { floor, .. }) => floor.min(*now),
                Err(error) => return Err(scan_error(error)),
            };
            floors.insert(*group, floor);
        }
        Ok(floors)
    }

    /// Succeeds if some replica has the next changes of each group; otherwise the error has a
    /// cursor that continues after the gap.
    async fn check_history_kept(
        &self,
        registration: &WatchRegistration,
        position: &Position,
    ) -> Result<(), ServiceError> {
        let query_context = &self.service.query_context;
        let mut restart = position.clone();
        let mut lost = None;
        let (from, to) = self.request.range.row_bounds(self.namespace.id);
        let missing = self.namespace.groups.iter().copied().filter(|group| {
            let after = position.of_group(*group);
            registration.hub.read(*group, after, &from, &to, 1).is_err()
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
                    lost = Some((group, error.to_string()));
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
