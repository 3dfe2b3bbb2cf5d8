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
//! while the leaders of all its groups confirm that this node has their changes, unless it accepts a
//! stale view. Relies on the history that every replica keeps of each group, which is equal at all of them.

mod change_buffer;
mod change_notifier;
mod confirmation;
mod event;
mod follower;
mod freshness;
mod handover;
mod hub;
mod index;
mod initial_hold;
pub(crate) mod limits;
mod memory;
mod pace;
mod position;
mod read;
mod start;
mod units;
mod wakeup;
mod watcher;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::cursor::WatchCursor;
use super::error::{ErrorKind, ServiceError};
use super::replica_read::RowFields;
use super::replica_read::namespace_groups::NamespaceGroups;
use super::scan::merge::MergeScan;
use super::scan::{KeyRange, Scan, ScanRequest};
use super::{Context, ReadMode, Service};
use crate::across_resharding;
use change_notifier::ChangeNotifier;
use position::Position;
use start::WatchStart;
use tetrarch_model::GroupId;
use tetrarch_runtime::boxed;
use watcher::Filter;

pub use event::{EndReason, Kind, Kinds, WatchEvent, Watched};
pub use freshness::Freshness;
pub use hub::{WatchHub, WatchRegistration};
pub use index::WatchIndex;
pub use memory::{WatchMemory, WatchReservation, WatchShare};
pub use wakeup::Wakeup;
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
    /// state. It has each transaction whole or not at all.
    pub initial: bool,
    /// Whether each change has the row before it.
    pub previous: bool,
    /// The kinds of changes.
    pub kinds: Kinds,
    /// Whether the changes come in units of whole transactions, each followed by [`WatchEvent::Commit`]. They are then
    /// in order for each key, but not for each group.
    pub units: bool,
    /// How far the node may be behind. With `Stale` and `Bounded` the watch needs no leader, and has a [`Freshness`].
    pub read: ReadMode,
}

/// Returns whether a watch in this mode may start from a stale view.
const fn accepts_stale(read: ReadMode) -> bool {
    matches!(read, ReadMode::Stale | ReadMode::Bounded(_))
}

impl Service {
    /// Starts a watch.
    ///
    /// # Errors
    ///
    /// `HistoryOff`, `TooManyWatches`, `InvalidCursor`, `CursorGone` with a cursor to restart from,
    /// or the reason why a group cannot be followed.
    #[boxed]
    pub async fn watch(
        &self,
        name: &str,
        request: WatchRequest,
        context: Context,
    ) -> Result<Watch, ServiceError> {
        self.coordinator.catch_up_with_session(|routes| routes.is_home(name), &context).await?;
        let mut watch = across_resharding!(
            self.coordinator,
            &context,
            match request.units {
                true if accepts_stale(request.read) => {
                    Box::pin(units::stale::begin_stale_unit_watch(self, name, &request, &context))
                        .await
                }
                true => Box::pin(self.begin_unit_watch(name, &request, &context)).await,
                false => self.begin_watch(name, request.clone(), context.clone()).await,
            }
        )?;
        if request.initial && request.since == Since::Now {
            watch.begin_hold(&context);
        }
        Ok(watch)
    }

    async fn begin_watch(
        &self,
        name: &str,
        request: WatchRequest,
        context: Context,
    ) -> Result<Watch, ServiceError> {
        let mut namespace = self.groups_with_history(name, request.read, &context).await?;
        if let Some(groups) = self.earlier_groups(&namespace, &request, &context).await? {
            namespace.groups = groups;
        }
        let hub = &self.query_context.hub;
        if hub.closing.is_cancelled() {
            return Err(ErrorKind::Unavailable { reason: "the node is stopping".into() }.into());
        }
        let mut registration = hub.register(&context.access)?;
        registration.read = request.read;
        let now = registration.follow(&namespace.groups, context.deadline).await;
        let now = now.map_err(|group| unconfirmed(group, request.read))?;
        let commits = registration.confirmed_commits();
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
        watch.note_commits(commits);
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
        let start = WatchStart { service: self, namespace, request, context };
        let text = match &request.since {
            Since::Start if !request.initial => {
                return Box::pin(start.oldest_groups(&catalog)).await.map(Some);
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
            return Box::pin(start.oldest_groups(&catalog)).await.map(Some);
        }
        Ok(namespace.covers_any(&catalog, &vector).then(|| vector.into_keys().collect()))
    }

    /// Sets the most watches that this node serves for one user, over all APIs.
    pub fn set_watches_max(&self, limit: usize) {
        let reserve = limit.div_ceil(crate::limits::WATCHES_RESERVE_DIVISOR);
        self.query_context.hub.user_permits.resize(limit, reserve);
    }

    /// Returns the shares of the memory budget that the watches of this node use.
    pub fn watch_memory(&self) -> &WatchMemory {
        &self.query_context.hub.memory
    }

    /// Returns the groups of the namespace, by a catalog that is at least as new as the minimum
    /// epochs at the local replicas. Refuses one without a history.
    async fn groups_with_history(
        &self,
        name: &str,
        read: ReadMode,
        context: &Context,
    ) -> Result<NamespaceGroups, ServiceError> {
        loop {
            let namespace = self.query_context.namespace_groups(name, context.deadline).await?;
            let floors = namespace.groups.iter().map(|group| self.coordinator.min_epoch(*group));
            let floor = floors.max().unwrap_or(0);
            if self.query_context.is_current(&namespace, floor, context.deadline).await? {
                if !(accepts_stale(read) && has_history_start(self, &namespace)) {
                    self.wait_for_history_enabled(&namespace, context).await?;
                }
                if !namespace.recorded {
                    return Err(ErrorKind::HistoryOff { name: name.to_owned() }.into());
                }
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
        self.query_context.hub.user_permits.usage().used
    }

    /// Ends all watches of this node, each with its cursor, so that their clients continue at other
    /// nodes.
    pub fn end_watches(&self) {
        self.query_context.hub.close();
    }
}

/// Returns whether the catalog has the start of this history. That is recorded after the epoch fence of
/// [`Service::wait_for_history_enabled`], so all changes after the start are in the history.
fn has_history_start(service: &Service, namespace: &NamespaceGroups) -> bool {
    service.catalog().is_some_and(|catalog| {
        let entry = catalog.namespace(&namespace.name);
        entry.is_some_and(|entry| entry.recorded_since == namespace.recorded_since)
            && catalog.history_start_ms(namespace.id).is_some()
    })
}

/// Returns the refusal of a watch for which this node is too far behind in a group.
fn unconfirmed(group: GroupId, read: ReadMode) -> ServiceError {
    let kind = match read {
        ReadMode::Bounded(bound) => ErrorKind::TooStale { bound },
        ReadMode::Stale => ErrorKind::Unavailable {
            reason: format!(
                "no replica of group {group} responds: watch at another node, or try again later"
            ),
        },
        ReadMode::Linearizable | ReadMode::Session => ErrorKind::Unavailable {
            reason: format!(
                "no leader of group {group} has confirmed lately that this node has its changes: \
                 watch at another node, try again later, or accept a stale view with read=stale"
            ),
        },
    };
    ServiceError::from(kind).with_group(group, None)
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
        history_checked: namespace.epoch,
        namespace,
        prefix,
        notifier,
        pace: pace::Pace::default(),
        position,
        initial,
        hold: None,
        queue: VecDeque::new(),
        read: None,
        reserved: None,
        read_at: Instant::now(),
        last_group: GroupId(0),
        seeking_since: None,
        handover: None,
        units: None,
        verifier: None,
        progress: BTreeMap::new(),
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
        deadlines: false,
    }
}

/// Returns the scan of an initial state from a row key on, in the view of the position.
fn continue_scan(scan: &Scan<'_>, position: &Position, edge: &Bytes) -> MergeScan {
    scan.continue_in(&position.cut(&scan.namespace.groups), edge.clone(), usize::MAX)
}
