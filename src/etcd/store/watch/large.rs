//! Deliveries that are read in parts, within the memory budget.
//!
//! Promises: a part can be read again, so that a slow client need not keep it in memory. It has the same events each
//! time, except that a compaction may take their previous versions away, or fail the read.

use std::sync::Arc;

use super::history::SparseIndex;
use super::limits::{PAGE_BYTES_MAX, PAGE_MEMORY_WAIT_MAX, SMALL_DELIVERY_BYTES};
use super::{Delivery, WatchSpec};
use crate::store::feed::Feed;
use crate::store::{EtcdError, EtcdNamespace};
use tetrarch_model::etcd::{Event, EventPosition, EventsQuery};
use tetrarch_service::{Context, WatchReservation, WatchShare};

/// Where the events of a watch come from, and which of them it wants.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) namespace: EtcdNamespace,
    pub(super) feed: Arc<Feed>,
    pub(super) spec: WatchSpec,
    /// The compacted revision when the watch was created.
    pub(super) compacted: u64,
}

/// The events of some whole revisions, which may exceed the memory. There may be none.
#[derive(Debug)]
pub struct LargeDelivery {
    source: Arc<Source>,
    start: EventPosition,
    revision: u64,
    index: Option<Arc<SparseIndex>>,
    /// The part at `start`, if it is read already.
    first: Option<EventsPart>,
}

/// A part of a [`LargeDelivery`].
#[derive(Debug)]
pub struct EventsPart {
    /// The events. There may be none although more follow.
    pub events: Vec<Event>,
    /// Where the next part begins.
    pub next: Option<EventPosition>,
    /// The memory of the events, of [`WatchShare::Reads`]. Its holder must give it up when it is wanted back, and
    /// before it reads another part.
    pub memory: WatchReservation,
}

fn bytes_of(events: &[Event]) -> usize {
    events.iter().map(Event::bytes).sum()
}

impl Source {
    /// Returns an event as the client wants it, if it does. One of the compacted revision has no version before it.
    pub(super) fn select(&self, event: &Event) -> Option<Event> {
        let WatchSpec { span, has_previous, skips_puts, skips_deletes, .. } = &self.spec;
        let is_skipped = if event.is_delete() { skips_deletes } else { skips_puts };
        let has_previous = *has_previous && event.current.revision > self.compacted;
        (!is_skipped && span.contains(&event.current.key)).then(|| Event {
            current: event.current.clone(),
            previous: event.previous.as_ref().filter(|_| has_previous).cloned(),
        })
    }

    /// Returns the delivery of one revision, of which nothing is read yet.
    pub(super) fn unread(
        self: &Arc<Self>,
        revision: u64,
        index: Option<Arc<SparseIndex>>,
    ) -> Delivery {
        let start = match &index {
            Some(index) => index.seek(&self.spec.span, 0),
            None => Some(EventPosition::first_of(revision)),
        };
        let Some(start) = start else { return Delivery::Events(revision, Vec::new()) };
        let source = Arc::clone(self);
        Delivery::Large(Box::new(LargeDelivery { source, start, revision, index, first: None }))
    }

    /// Returns a delivery from the history, which begins at `first` and ends no later than at `until`.
    pub(super) async fn past(
        self: &Arc<Self>,
        first: u64,
        until: u64,
        context: &Context,
    ) -> Result<Delivery, EtcdError> {
        let index = self.feed.state.read().long.clone().filter(|index| index.revision == first);
        if index.is_some() {
            return Ok(self.unread(first, index));
        }
        let start = EventPosition::first_of(first);
        let (revision, part) = self.read(start, until, self.reserve().await?, context).await?;
        if part.next.is_none() && bytes_of(&part.events) <= SMALL_DELIVERY_BYTES {
            return Ok(Delivery::Events(revision, part.events));
        }
        let (source, first) = (Arc::clone(self), Some(part));
        Ok(Delivery::Large(Box::new(LargeDelivery { source, start, revision, index, first })))
    }

    async fn reserve(&self) -> Result<WatchReservation, EtcdError> {
        let memory = self.namespace.service.watch_memory();
        Ok(memory.reserve(WatchShare::Reads, PAGE_BYTES_MAX, PAGE_MEMORY_WAIT_MAX).await?)
    }

    /// Reads a page of the history. Returns it with its last revision.
    async fn read(
        &self,
        from: EventPosition,
        until: u64,
        mut memory: WatchReservation,
        context: &Context,
    ) -> Result<(u64, EventsPart), EtcdError> {
        let (span, has_previous) = (self.spec.span.clone(), self.spec.has_previous);
        let query = EventsQuery { span, from, until, has_previous };
        let page = self.namespace.past_events(self.feed.slot, query, context).await?;
        memory.resize(bytes_of(&page.events));
        let events = page.events.iter().filter_map(|event| self.select(event)).collect();
        Ok((page.revision, EventsPart { events, next: page.rest, memory }))
    }
}

impl LargeDelivery {
    /// Returns the revision up to which its events are complete.
    pub const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns where the first part begins.
    pub const fn start(&self) -> EventPosition {
        self.start
    }

    /// Waits for memory, and reads the part that begins at [`Self::start`] or at the `next` of another.
    ///
    /// # Errors
    ///
    /// When the events are compacted or cannot be read, or the client has lost its rights.
    pub async fn part(
        &mut self,
        from: EventPosition,
        context: &Context,
    ) -> Result<EventsPart, EtcdError> {
        if let Some(first) = self.first.take().filter(|_| from == self.start) {
            return Ok(first);
        }
        let shares = self.source.namespace.service.watch_memory();
        if let Some(events) = self.buffered()
            && let Some(memory) = shares.try_reserve(WatchShare::Reads, bytes_of(&events))
        {
            return Ok(EventsPart { events, next: None, memory });
        }
        let mut memory = self.source.reserve().await?;
        if let Some(events) = self.buffered() {
            memory.resize(bytes_of(&events));
            return Ok(EventsPart { events, next: None, memory });
        }
        let (revision, mut part) = self.source.read(from, self.revision, memory, context).await?;
        if revision < self.revision {
            part.next = part.next.or(Some(EventPosition::first_of(revision + 1)));
        }
        if let Some((index, next)) = self.index.as_ref().zip(part.next) {
            part.next = index.seek(&self.source.spec.span, next.number);
        }
        Ok(part)
    }

    /// Returns all events, if the feed has them. It never has a long revision.
    fn buffered(&self) -> Option<Vec<Event>> {
        let state = self.source.feed.state.read();
        let events = state.buffered(self.start.revision, self.revision)?;
        Some(events.filter_map(|event| self.source.select(event)).collect())
    }
}
