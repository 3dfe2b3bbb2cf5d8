//! Watches of an eventual namespace, which this node serves alone.
//!
//! ```text
//!   initial state ---> synced ---> round: keys that expired, keys of the new log entries ---> wait
//! ```
//!
//! Promises: each key that changes at this node is sent at least once afterwards, with its present
//! state and never with the value of an operation, which may have lost already. A watch that resumes at
//! another node waits until that has all writes that it may have shown. There is never a silent gap.
//! Does not promise every intermediate state, nor any order between keys.

mod dispatcher;
mod feed;
mod position;
mod start;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::EventualNamespace;
use crate::error::{ErrorKind, ExpiredCursor, ServiceError};
use crate::limits::{SMALL_KEY_BYTES, WATCH_BOOKMARK_EVERY};
use crate::memory::view_bytes;
use crate::scan::KeyRange;
use crate::watch::limits::{FEED_EVENT_OVERHEAD, FEED_EXPIRY_STEP_MS, FEED_KEPT_BYTES};
use crate::watch::{EndReason, Kind, Kinds, WatchRegistration, WatchReservation, WatchShare};
use dispatcher::Subscription;
use feed::{ExpiryQuery, Feed, KeyList, Page};
use position::{Listing, Position};
use tetrarch_eventual::{AccessMode, ChangedKeys};
use tetrarch_model::NamespaceId;
use tetrarch_model::eventual::{KeyContent, KeyView, ViewSize};
use tetrarch_runtime::boxed;

pub(crate) use dispatcher::Feeds;

/// The state of a key that has changed, or that belongs to the initial state.
#[derive(Debug)]
pub struct EventualChange {
    /// `Put` if the key exists, and `Delete` otherwise.
    pub kind: Kind,
    /// The key.
    pub key: Bytes,
    /// Its contents, unless it is missing, or a large set or map.
    pub view: Option<KeyView>,
    /// Whether the key is part of the initial state.
    pub initial: bool,
    /// The number of the change in its watch, from 1. A cursor carries it to the next node.
    pub number: u64,
    /// The memory of the contents and of their text.
    pub memory: WatchReservation,
}

/// An event of a watch; [`EventualWatch::cursor`] continues after it.
#[derive(Debug)]
pub enum EventualEvent {
    /// A key.
    Change(Box<EventualChange>),
    /// The initial state is complete.
    Synced,
    /// There was no other event in time.
    Bookmark,
    /// The watch cannot go on.
    End(EndReason),
}

/// A watch. Dropping it ends it.
#[derive(Debug)]
pub struct EventualWatch {
    namespace: EventualNamespace,
    name: String,
    range: KeyRange,
    kinds: Kinds,
    position: Position,
    feed: Arc<Feed>,
    /// The present page of the log, and the numbers of its keys that were read.
    changed: Option<(Arc<Page<ChangedKeys>>, BTreeSet<usize>)>,
    /// The present page of a listing, and how many of its keys are done.
    listed: Option<(Arc<Page<KeyList>>, usize)>,
    /// When the watch got its page.
    held_since: Instant,
    /// The last log entry that the keys which were sent may reflect.
    shown_entry: u64,
    /// The last log entry of this round.
    round_end: u64,
    subscription: Subscription,
    closing: CancellationToken,
    _registration: WatchRegistration,
}

/// Returns the refusal of a cursor from which this node can never continue.
fn gone(why: &str, restart: Option<String>) -> ServiceError {
    let reason = format!("{why}: start again with initial=1");
    ErrorKind::CursorGone { expired: ExpiredCursor::History, reason, restart }.into()
}

impl EventualWatch {
    /// Returns the watched namespace.
    pub const fn namespace(&self) -> NamespaceId {
        self.namespace.id
    }

    /// Returns the cursor after all events that were returned.
    pub fn cursor(&self) -> String {
        self.position.encode(self.namespace.scope())
    }

    /// Returns the next event. Waits for a change until a moment, and for memory so long.
    #[boxed]
    pub async fn next(&mut self, until: Instant, memory_wait: Duration) -> EventualEvent {
        // The log may have a long run of other keys.
        let search_until = until.max(Instant::now() + WATCH_BOOKMARK_EVERY);
        loop {
            tokio::task::coop::consume_budget().await;
            if let Err(reason) = self.check() {
                return EventualEvent::End(reason);
            }
            // Boxed, so that an idle watch stays small.
            let step = if let Some(listing) = self.position.listing.clone() {
                Box::pin(self.next_listed(listing, memory_wait)).await
            } else if self.position.feed.local.next <= self.round_end {
                Box::pin(self.next_changed(memory_wait)).await
            } else if Instant::now() < until {
                self.wait_for_round(until).await;
                continue;
            } else {
                return EventualEvent::Bookmark;
            };
            match step {
                Ok(Some(event)) => return event,
                Ok(None) if Instant::now() >= search_until => return EventualEvent::Bookmark,
                Ok(None) => {}
                Err(reason) => return EventualEvent::End(self.check().err().unwrap_or(reason)),
            }
        }
    }

    /// Drops the names that were read, once another watch needs their memory; the watch reads them
    /// again later. The caller runs this while it waits for its client. Cancel-safe.
    pub async fn release_when_slow(&mut self) {
        self.feed.memory.wanted_back(WatchShare::Reads, self.held_since).await;
        (self.changed, self.listed) = (None, None);
        self.feed.trim(0);
    }

    /// Checks that the node still serves this namespace under its name.
    fn check(&self) -> Result<(), EndReason> {
        let EventualNamespace { coordinator, id, shard, .. } = &self.namespace;
        if self.closing.is_cancelled() {
            return Err(EndReason::NodeStopping);
        }
        let routes = coordinator.routing_table().ok_or(EndReason::Unavailable)?;
        if routes.catalog.namespace(&self.name).is_none_or(|entry| entry.id != *id) {
            return Err(EndReason::NamespaceDeleted);
        }
        // The switch or the restore that has closed the shard may still be cancelled.
        if shard.access_mode() == AccessMode::Closed || coordinator.shards.shard(*id).is_none() {
            return Err(EndReason::Unavailable);
        }
        Ok(())
    }

    async fn wait_for_round(&mut self, until: Instant) {
        self.changed = None;
        let tick = until.min(Instant::now() + WATCH_BOOKMARK_EVERY);
        tokio::select! {
            biased;
            () = self.subscription.changed() => {}
            () = self.closing.cancelled() => {}
            () = sleep_until(tick) => self.feed.trim(FEED_KEPT_BYTES),
        }
        self.subscription.skip_unrelated(&mut self.position.feed);
        self.begin_round();
    }

    /// Sets the log entry and the time up to which the watch now catches up.
    fn begin_round(&mut self) {
        let (shard, position) = (&self.namespace.shard, &mut self.position);
        self.round_end = shard.log_tail();
        if position.listing.is_some() {
            return;
        }
        let now_ms = shard.expiry_time_ms();
        let to_ms = if position.read_ms > now_ms {
            // The clock went back, so keys that any read has hidden may show again.
            let to_ms = position.time_ms.min(now_ms);
            position.time_ms = position.time_ms.max(std::mem::take(&mut position.read_ms));
            to_ms
        } else {
            // Whole steps, so that watches share their lists.
            position.time_ms.clamp(now_ms - now_ms % FEED_EXPIRY_STEP_MS, now_ms)
        };
        if to_ms == position.time_ms {
            return;
        }
        if shard.stats().expiring > 0 {
            position.listing = Some(Listing::Expiring { to_ms, after: None });
        } else {
            position.time_ms = to_ms;
        }
    }

    /// Handles the next key that the log names, or the rest of a page without one.
    async fn next_changed(&mut self, wait: Duration) -> Result<Option<EventualEvent>, EndReason> {
        let (page, mut read) = match self.changed.take() {
            Some(held) => held,
            None => {
                self.held_since = Instant::now();
                (self.feed.changed(self.position.feed.local.next, wait).await?, BTreeSet::new())
            }
        };
        let (from, to) = self.range.bounds();
        let wanted = page.content.numbers(from, to);
        let next = self.position.feed.next_key(&page.content, &wanted, |it| read.contains(&it));
        let Some(number) = next else { return Ok(None) };
        let key = page.content.keys.get(number).expect("the page has numbered its keys");
        let event = self.event(key, self.position.time_ms, false, wait).await?;
        read.insert(number);
        // The cursor of the event passes its record, and the following ones that it has made needless.
        if self.position.feed.next_key(&page.content, &wanted, |it| read.contains(&it)).is_some() {
            self.changed = Some((page, read));
        }
        Ok(event)
    }

    /// Handles the next key of a listing, or the end of one of its pages.
    async fn next_listed(
        &mut self,
        mut listing: Listing,
        wait: Duration,
    ) -> Result<Option<EventualEvent>, EndReason> {
        let (initial, time_ms) = match listing {
            Listing::Initial { .. } => (true, self.position.time_ms),
            Listing::Expiring { to_ms, .. } => (false, to_ms),
        };
        let (page, done) = match self.listed.take() {
            Some(held) => held,
            None => (self.list(listing.clone(), wait).await?, 0),
        };
        let keys = &page.content.keys;
        let next = keys.iter().enumerate().skip(done).find(|(_, it)| self.range.contains(&it.0));
        let mut event = None;
        if let Some((number, (key, place))) = next {
            event = self.event(key, time_ms, initial, wait).await?;
            listing.advance(place.clone());
            self.listed = Some((Arc::clone(&page), number + 1));
        } else if let Some(place) = &page.content.next {
            listing.advance(place.clone());
        } else {
            (self.position.listing, self.position.time_ms) = (None, time_ms);
            if initial {
                self.begin_round();
            }
            return Ok(initial.then_some(EventualEvent::Synced));
        }
        self.position.listing = Some(listing);
        Ok(event)
    }

    async fn list(
        &mut self,
        listing: Listing,
        wait: Duration,
    ) -> Result<Arc<Page<KeyList>>, EndReason> {
        let time_ms = self.position.time_ms;
        self.held_since = Instant::now();
        let page = match listing {
            Listing::Initial { from, .. } => {
                self.feed.existing(from, self.range.bounds().1.cloned(), time_ms, wait).await?
            }
            Listing::Expiring { to_ms, after } => {
                let query = ExpiryQuery { from_ms: time_ms, to_ms, after };
                self.feed.expiring(query, self.shown_entry, wait).await?
            }
        };
        self.check()?;
        // A key may be missing from the list because of a write that only this node has.
        self.namespace.shard.note_shown(&mut self.position.feed);
        Ok(page)
    }

    /// Reads a key as of a time, or now if that is later, and returns its event if the client wants that.
    async fn event(
        &mut self,
        key: &Bytes,
        time_ms: u64,
        initial: bool,
        wait: Duration,
    ) -> Result<Option<EventualEvent>, EndReason> {
        let (view, memory) = self.read(key, time_ms, wait).await?;
        let exists = match &view {
            Some(view) => view.content != KeyContent::Missing,
            None => {
                let (shard, key) = (self.namespace.shard.clone(), key.clone());
                let tasks = &self.namespace.coordinator.env.tasks;
                let exists = tasks.blocking(move || shard.exists(&key)).await;
                exists.map_err(|error| self.feed.failed(&error))?
            }
        };
        // The rows of a namespace that was dropped meanwhile would look deleted.
        self.check()?;
        self.shown_entry = self.namespace.shard.note_shown(&mut self.position.feed);
        let kind = match exists {
            true if initial || self.kinds.put => Kind::Put,
            false if !initial && self.kinds.delete => Kind::Delete,
            _ => return Ok(None),
        };
        self.position.count = self.position.count.saturating_add(1);
        let (key, view, number) = (key.clone(), view.filter(|_| exists), self.position.count);
        let change = EventualChange { kind, key, view, initial, number, memory };
        Ok(Some(EventualEvent::Change(Box::new(change))))
    }

    /// Returns the contents of a key, unless it is a large set or map, and the memory of its event.
    async fn read(
        &mut self,
        key: &Bytes,
        time_ms: u64,
        wait: Duration,
    ) -> Result<(Option<KeyView>, WatchReservation), EndReason> {
        let memory = &self.feed.memory;
        let mut awaited: Option<WatchReservation> = None;
        loop {
            let read_ms = time_ms.max(self.namespace.shard.expiry_time_ms());
            self.position.read_ms = self.position.read_ms.max(read_ms);
            let shard = self.namespace.shard.as_of(read_ms);
            let found = shard.get_if(key, is_small).await;
            let view = found.map_err(|error| self.feed.failed(&error))?.map(|(view, _)| view);
            let bytes = 2 * (key.len() + view.as_ref().map_or(0, view_bytes)) + FEED_EVENT_OVERHEAD;
            let reserved = awaited.take().or_else(|| memory.try_reserve(WatchShare::Events, bytes));
            if let Some(mut reserved) = reserved {
                reserved.resize(bytes);
                return Ok((view, reserved));
            }
            // A watch holds no value while it waits.
            drop(view);
            let reserved = memory.reserve(WatchShare::Events, bytes, wait).await;
            awaited = Some(reserved.map_err(|_exhausted| EndReason::Unavailable)?);
        }
    }
}

/// Returns whether an event has the value of a set or a map.
fn is_small(size: &ViewSize) -> bool {
    size.memory_bytes() <= SMALL_KEY_BYTES
}
