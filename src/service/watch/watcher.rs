//! One watch: reads the changes that it was notified of, in order, when its client is ready.
//!
//! ```text
//!   initial state (a scan of a view) ---> synced ---> changes after exactly that view ---> end
//! ```
//!
//! Promises: every change is delivered once, in the order of its group; an entry is read whole; the
//! watch buffers only one read of [`WATCH_READ_BYTES`] and an entry. There is never a silent gap:
//! the watch ends when no replica has its next change any more. It returns a bookmark only while
//! all its groups are confirmed, unless it accepts a stale view. Rows that do not belong to a local history or a change buffer are
//! charged to the memory budget. Relies on the notifications of the hub, the history of any replica,
//! and `Position`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::Instant as TokioInstant;

use super::change_notifier::{ChangeNotifier, EntryRange};
use super::confirmation::Confirmation;
use super::event::{EndReason, Kind, Kinds, WatchEvent, Watched};
use super::handover::Handover;
use super::hub::{IdleBookmark, WatchRegistration};
use super::initial_hold::InitialHold;
use super::limits::WATCH_HOLD_MAX;
use super::memory::{WatchReservation, WatchShare};
use super::pace::Pace;
use super::position::Position;
use super::read::reason_of;
use super::units::Units;
use super::{accepts_stale, continue_scan, scan_of};
use crate::Service;
use crate::limits::{
    CATALOG_APPLY_WAIT_MAX, SCAN_BUFFER_BYTES, SCAN_CHUNK_WAIT_MAX, SCAN_LIMIT_MAX,
    WATCH_BOOKMARK_EVERY, WATCH_READ_BYTES,
};
use crate::query_context::QueryContext;
use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::scan::merge::{MergeScan, edge_of};
use crate::scan::{Item, KeyRange, Scan, item};
use tetrarch_model::floor::FLOOR_MIN;
use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_runtime::{Instant, boxed};

/// The filter of a watch.
#[derive(Clone, Debug)]
pub(super) struct Filter {
    pub(super) range: KeyRange,
    pub(super) kinds: Kinds,
    /// Whether each change has the row before it.
    pub(super) previous: bool,
}

/// A watch. Dropping it ends it.
#[derive(Debug)]
pub struct Watch {
    pub(super) query_context: Arc<QueryContext>,
    pub(super) registration: WatchRegistration,
    pub(super) namespace: NamespaceGroups,
    pub(super) filter: Filter,
    pub(super) bounds: (Bytes, Bytes),
    /// The prefix by which the hub finds the watch.
    pub(super) prefix: Bytes,
    pub(super) notifier: Arc<ChangeNotifier>,
    pub(super) pace: Pace,
    pub(super) ticks: watch::Receiver<Option<Arc<IdleBookmark>>>,
    pub(super) position: Position,
    /// The scan of the initial state, until that is delivered.
    pub(super) initial: Option<MergeScan>,
    /// Set while the watch may need the expired changes since its initial state.
    pub(super) hold: Option<Box<InitialHold>>,
    /// The changes that were read and not delivered yet.
    pub(super) queue: VecDeque<Queued>,
    /// The group and the index up to which everything is delivered once the queue is empty.
    pub(super) read: Option<(GroupId, u64)>,
    /// The memory of the rows that only this watch holds.
    pub(super) reserved: Option<WatchReservation>,
    /// When the watch began to hold the rows that it has read.
    pub(super) read_at: TokioInstant,
    pub(super) last_group: GroupId,
    /// The moment since which the next change is searched at other nodes.
    pub(super) seeking_since: Option<Instant>,
    /// The children in which the watch goes on, once a resharding has replaced some of its groups.
    pub(super) handover: Option<Box<Handover>>,
    /// Set if the watch delivers whole transactions.
    pub(super) units: Option<Box<Units>>,
    /// Set while a watch in units stays at a stale view, which may have a part of a transaction.
    pub(super) verifier: Option<Service>,
    /// Until when the changes of each group are delivered, if the watch accepts a stale view.
    pub(super) progress: BTreeMap<GroupId, Confirmation>,
    /// The epoch of the newest catalog by which the history is known to have no gap.
    pub(super) history_checked: u64,
    pub(super) ended: bool,
}

/// An event, and the position after it.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) event: Watched,
    pub(super) kind: QueuedKind,
}

#[derive(Debug)]
pub(super) enum QueuedKind {
    /// The first key that is not delivered yet.
    Initial {
        edge: Bytes,
    },
    Change {
        last_of_entry: bool,
    },
    /// The position moves only at the end of the unit.
    InUnit,
}

impl Drop for Watch {
    fn drop(&mut self) {
        let mut index = self.registration.hub.index.write();
        index.remove(self.namespace.id, &self.prefix, self.registration.id);
        if self.units.is_some() {
            index.remove_for_marks(self.namespace.id, self.registration.id);
        }
    }
}

impl Watch {
    /// Returns the next event; `None` after the end. If the future is dropped before it completes,
    /// only [`Watch::cursor`] and [`Watch::end_if_unconfirmed`] may still be called.
    #[boxed]
    pub async fn next(&mut self) -> Option<WatchEvent> {
        loop {
            if self.ended {
                return None;
            }
            if self.registration.hub.closing.is_cancelled() {
                return Some(self.end(EndReason::NodeStopping));
            }
            self.keep_hold();
            if self.ticks.has_changed().unwrap_or(false) {
                let event = self.advance_cursor();
                self.note_progress();
                return Some(event);
            }
            if !self.queue.is_empty()
                && self.read_epoch() > self.history_checked
                && let Some(reason) = Box::pin(self.check_history()).await
            {
                return Some(self.end(reason));
            }
            if let Some(queued) = self.queue.pop_front() {
                return Some(self.deliver(queued));
            }
            if let Some((group, up_to)) = self.read.take() {
                self.position.reach(group, up_to);
            }
            if self.initial.is_some() {
                if let Some(event) = Box::pin(self.read_initial()).await {
                    return Some(event);
                }
                continue;
            }
            if self.units.is_none() {
                self.reserved = None;
            }
            if self.verifier.is_some() {
                match Box::pin(self.stay_until_verified()).await {
                    Some(reason) => return Some(self.end(reason)),
                    None => continue,
                }
            }
            if self.is_handover_due() {
                match Box::pin(self.hand_over()).await {
                    Some(reason) => return Some(self.end(reason)),
                    None => continue,
                }
            }
            if self.pace.is_drained && !self.notifier.is_empty() {
                self.wait_for_turn().await;
            }
            if self.units.is_some() {
                match self.step_in_units().await {
                    Some(event) => return Some(event),
                    None => continue,
                }
            }
            if let Some((group, entries)) = self.notifier.take(self.last_group) {
                self.last_group = group;
                // Other watches may be in the children of its groups already, or still in their parents.
                if self.namespace.groups.binary_search(&group).is_err() {
                    continue;
                }
                let hub = Arc::clone(&self.registration.hub);
                if let Some(reason) = self.read_changes(&hub, group, entries).await {
                    return Some(self.end(reason));
                }
                continue;
            }
            self.wait_for_news().await;
        }
    }

    /// Returns the highest epoch that the groups had when this watch read from them, or a later one.
    fn read_epoch(&self) -> u64 {
        let of_initial = self.initial.as_ref().map_or(0, MergeScan::epoch);
        of_initial.max(self.query_context.changes_reader.min_epoch())
    }

    /// Returns why the changes that were read must not be sent. A group has the epoch at which a history was turned off
    /// before it leaves out a change, so a catalog of that epoch shows any gap before them.
    async fn check_history(&mut self) -> Option<EndReason> {
        let context = &self.query_context;
        let deadline = context.env.clock.now() + CATALOG_APPLY_WAIT_MAX;
        let Ok(catalog) = context.catalog_at(self.read_epoch(), deadline).await else {
            return Some(EndReason::Unavailable);
        };
        self.history_checked = catalog.epoch;
        // The next tick ends the watch of a deleted namespace.
        let now = NamespaceGroups::of(&catalog, &self.namespace.name).ok()?;
        let has_gap = now.id == self.namespace.id && self.namespace.has_lost_history(&now);
        has_gap.then_some(EndReason::HistoryOff)
    }

    /// Waits for a notification or a tick. The hub also ticks when it closes.
    pub(super) async fn wait_for_news(&mut self) {
        self.pace.is_drained = true;
        // A long poll may end before its first tick.
        if self.freshness().is_some_and(|freshness| freshness.is_stale) {
            self.note_progress();
        }
        tokio::select! {
            biased;
            () = self.notifier.notified() => {}
            _ = self.ticks.changed() => { self.ticks.mark_changed(); }
        }
    }

    /// Returns the watched namespace.
    pub const fn namespace(&self) -> NamespaceId {
        self.namespace.id
    }

    /// Returns the cursor after all events that were returned.
    pub fn cursor(&self) -> Arc<str> {
        let cursor = self.position.cursor(&self.namespace);
        match &self.units {
            Some(units) => units.cursor(cursor).encode().into(),
            None => cursor.encode().into(),
        }
    }

    /// Ends the watch if one of its groups was not confirmed recently. A caller that reports that
    /// there were no changes must call this first.
    pub fn end_if_unconfirmed(&mut self) -> Option<WatchEvent> {
        let must_end = !self.ended && !self.registration.is_confirmed();
        must_end.then(|| self.end(EndReason::Unavailable))
    }

    /// Drops the rows that were read and not returned, once they were held for too long; the watch
    /// reads them again later. The caller runs this while it waits for its client. Cancel-safe.
    pub async fn release_when_slow(&mut self) {
        if self.reserved.is_some() {
            self.registration.hub.memory.wanted_back(WatchShare::Reads, self.read_at).await;
        } else {
            // The history may drop these rows, and then only this watch would keep them in memory.
            tokio::time::sleep_until(self.read_at + WATCH_HOLD_MAX).await;
        }
        let unsent = std::mem::take(&mut self.queue);
        if let (Some(merge), Some((_, edge))) = (&mut self.initial, &self.position.initial) {
            let (query_context, namespace) = (&*self.query_context, &self.namespace);
            let scan = Scan { query_context, namespace, request: &scan_of(&self.filter.range) };
            *merge = continue_scan(&scan, &self.position, edge);
        } else if let Some(units) = &mut self.units {
            units.release();
        } else if let Some(next) = unsent.front()
            && let Some((group, last)) = self.read.take()
        {
            self.notifier.notify(group, EntryRange { first: next.event.index, last });
        }
        self.reserved = None;
    }

    /// Adjusts the reservation to the rows of the initial state that are in memory, and to those
    /// that the scan may still read.
    pub(super) fn count_initial(&mut self) {
        let (Some(merge), Some(reserved)) = (&self.initial, &mut self.reserved) else { return };
        let bytes = |queued: &Queued| {
            let value = queued.event.row.as_ref().map_or(0, |row| row.value.len());
            size_of::<Queued>() + queued.event.key.len() + value
        };
        let held = merge.buffered_bytes() + self.queue.iter().map(bytes).sum::<usize>();
        reserved.resize(if merge.has_all_pages() { held } else { held.max(SCAN_BUFFER_BYTES) });
    }

    /// Reserves memory for a read, unless the watch has some. Returns false if there is none before
    /// the next bookmark is due.
    pub(super) async fn reserve(&mut self, bytes: usize) -> bool {
        if self.reserved.is_none() {
            let memory = &self.registration.hub.memory;
            self.reserved =
                memory.reserve(WatchShare::Reads, bytes, WATCH_BOOKMARK_EVERY).await.ok();
            self.read_at = TokioInstant::now();
        }
        self.reserved.is_some()
    }

    pub(super) fn end(&mut self, reason: EndReason) -> WatchEvent {
        self.ended = true;
        WatchEvent::End { reason, cursor: self.cursor() }
    }

    /// Returns a bookmark, or the end when the namespace or its history is gone, or a group is not
    /// confirmed.
    fn advance_cursor(&mut self) -> WatchEvent {
        let tick = self.ticks.borrow_and_update().clone();
        let Some(tick) = tick else { return WatchEvent::Bookmark { cursor: self.cursor() } };
        if let Some(catalog) = &tick.catalog
            && catalog.epoch > self.namespace.epoch
        {
            match NamespaceGroups::of(catalog, &self.namespace.name) {
                Ok(now) if now.id != self.namespace.id => {
                    return self.end(EndReason::NamespaceDeleted);
                }
                Ok(now) if self.namespace.has_lost_history(&now) => {
                    return self.end(EndReason::HistoryOff);
                }
                Ok(now) => {
                    (self.namespace.epoch, self.namespace.tags) = (now.epoch, now.tags);
                    self.plan_handover(catalog);
                }
                Err(_) => return self.end(EndReason::NamespaceDeleted),
            }
        }
        let now = self.registration.hub.env.clock.now();
        if (tick.confirmed_until < Some(now) || accepts_stale(self.registration.read))
            && let Some(end) = self.end_if_unconfirmed()
        {
            return end;
        }
        if let Some(units) = &mut self.units {
            units.skip_idle(&self.notifier, &mut self.position, &tick.vector);
            return WatchEvent::Bookmark { cursor: self.cursor() };
        }
        // Positions are published after the watches are notified, so no notification now means that
        // all changes up to the tick are delivered.
        let idle = self.queue.is_empty() && self.read.is_none() && self.notifier.is_empty();
        if idle && self.position.adopt(&tick.vector) {
            return WatchEvent::Bookmark { cursor: tick.text(&self.namespace) };
        }
        WatchEvent::Bookmark { cursor: self.cursor() }
    }

    fn deliver(&mut self, queued: Queued) -> WatchEvent {
        let Queued { mut event, kind } = queued;
        match kind {
            QueuedKind::Initial { edge } => {
                if let Some((_, position)) = &mut self.position.initial {
                    *position = edge;
                }
            }
            QueuedKind::Change { last_of_entry: true } => {
                self.position.reach(event.group, event.index);
            }
            QueuedKind::Change { last_of_entry: false } => {
                self.position.reach_part(event.group, event.index, event.seq);
            }
            QueuedKind::InUnit => {
                if let Some(units) = &mut self.units {
                    units.delivered(&event);
                }
            }
        }
        event.cursor = self.cursor();
        WatchEvent::Change(Box::new(event))
    }

    async fn read_initial(&mut self) -> Option<WatchEvent> {
        if !self.reserve(SCAN_BUFFER_BYTES).await {
            return None;
        }
        let clock = Arc::clone(&self.registration.hub.env.clock);
        let deadline = clock.now() + SCAN_CHUNK_WAIT_MAX;
        let merge = self.initial.as_mut()?;
        let _more = self.registration.hub.memory.fit_read(merge, self.reserved.as_ref()?);
        let taken = merge.take(SCAN_LIMIT_MAX, WATCH_READ_BYTES, deadline).await;
        let taken = match taken {
            Ok(taken) => taken,
            Err(error) => return Some(self.end(reason_of(&error))),
        };
        if taken.is_empty() {
            self.initial = None;
            self.reserved = None;
            self.position.initial = None;
            self.mark_all_groups();
            // In units, the late finishes of the view come first.
            return self.units.is_none().then(|| WatchEvent::Synced { cursor: self.cursor() });
        }
        for merged in taken {
            let edge = edge_of(&merged, false).unwrap_or_else(|| self.bounds.1.clone());
            let group = merged.group;
            let Ok(Item::Key { key, group: tag_group, row: Some(row), .. }) =
                item(merged, self.namespace.tags)
            else {
                return Some(self.end(EndReason::Broken));
            };
            // The row of a restored namespace does not tell its log index.
            let is_index = row.write_index < FLOOR_MIN;
            let event = Watched {
                kind: Kind::Put,
                key,
                group,
                tag_group,
                index: if is_index { row.write_index } else { self.position.of_group(group) },
                seq: 0,
                row: Some(row),
                previous: None,
                initial: true,
                cursor: Arc::default(),
            };
            self.queue.push_back(Queued { event, kind: QueuedKind::Initial { edge } });
        }
        self.count_initial();
        None
    }

    /// Marks every group as changed, from the position of the watch to that of the hub. The watch
    /// must be in the index already: the hub has notified only other watches of the entries before
    /// that, and the local replica may be behind the hub, as after a restart.
    pub(super) fn mark_all_groups(&self) {
        for followed in &self.registration.groups {
            let first = self.position.of_group(followed.group).saturating_add(1);
            let last = followed.reached().unwrap_or(0);
            self.notifier.notify(followed.group, EntryRange { first, last });
        }
    }
}
