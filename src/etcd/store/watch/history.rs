//! Reads events from the rows of the history, one page at a time.
//!
//! Promises: a page has whole revisions, or a part of one *long* revision, which fits into no page.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;

use super::limits::QUORUM_CHECK_EVERY;
use crate::store::limits::ETCD_STEP_MAX;
use crate::store::query::Freshness;
use crate::store::{EtcdError, EtcdNamespace};
use tetrarch_model::Slot;
use tetrarch_model::etcd::{Answer, Event, EventPosition, EventsQuery, Partition, Span, Wanted};
use tetrarch_service::{Context, WatchReservation, WatchShare};

/// A page of events.
#[derive(Debug)]
pub(crate) struct EventsPage {
    pub(crate) events: Vec<Event>,
    /// The last revision that it covers.
    pub(crate) revision: u64,
    /// Where that revision continues, if it is long.
    pub(crate) rest: Option<EventPosition>,
}

impl EventsPage {
    pub(crate) fn of(query: &EventsQuery, answer: Answer) -> Self {
        let mut events = answer.events;
        let (revision, rest) = match answer.next_event {
            None => (query.until.min(answer.state.revision), None),
            Some(next) if next.revision == query.from.revision => (next.revision, Some(next)),
            Some(next) => (next.revision - 1, None),
        };
        events.retain(|event| event.current.revision <= revision);
        Self { events, revision, rest }
    }
}

/// The range of keys in each page of a long revision, so that a watch reads only the pages that may concern it.
#[derive(Debug)]
pub(crate) struct SparseIndex {
    pub(super) revision: u64,
    pages: Vec<(Range<u32>, RangeInclusive<Bytes>)>,
    _memory: WatchReservation,
}

/// Returns whether a span and a range have a key in common.
pub(crate) fn overlaps(span: &Span, keys: &RangeInclusive<Bytes>) -> bool {
    span.contains(keys.start()) || keys.contains(&span.from)
}

/// Returns the range from the lowest key to the highest. It has copies, since a key may keep its page in memory.
fn bounds<'a>(keys: impl Iterator<Item = &'a Bytes> + Clone) -> Option<RangeInclusive<Bytes>> {
    Some(Bytes::copy_from_slice(keys.clone().min()?)..=Bytes::copy_from_slice(keys.max()?))
}

impl SparseIndex {
    /// Returns the range of all its keys.
    pub(crate) fn keys(&self) -> Option<RangeInclusive<Bytes>> {
        bounds(self.pages.iter().flat_map(|(_, keys)| [keys.start(), keys.end()]))
    }

    /// Returns the first event from a number on that may be in a span.
    pub(super) fn seek(&self, span: &Span, from: u32) -> Option<EventPosition> {
        let first = self.pages.partition_point(|(numbers, _)| numbers.end <= from);
        let (numbers, _) = self.pages.iter().skip(first).find(|(_, keys)| overlaps(span, keys))?;
        Some(EventPosition { revision: self.revision, number: numbers.start.max(from) })
    }
}

impl EtcdNamespace {
    /// Executes a query, on any replica if this node has no quorum or loses it meanwhile. Also returns whether the
    /// answer is as fresh as requested.
    pub(in crate::store) async fn read_or_stale(
        &self,
        slot: Slot,
        wanted: &Wanted,
        freshness: Freshness,
        context: &Context,
    ) -> Result<(Answer, bool), EtcdError> {
        let lost = async {
            while !self.lacks_quorum() {
                tokio::time::sleep(QUORUM_CHECK_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            read = self.read(slot, wanted, freshness, context) => return Ok((read?.0, true)),
            () = lost => {}
        }
        Ok((self.read(slot, wanted, self.serializable(slot), context).await?.0, false))
    }

    /// Returns the state of a partition: linearizably, unless this node has no quorum.
    pub(super) async fn watched_state(
        &self,
        slot: Slot,
        context: &Context,
    ) -> Result<Partition, EtcdError> {
        Ok(self
            .read_or_stale(slot, &Wanted::State, Freshness::Linearizable, context)
            .await?
            .0
            .state)
    }

    /// Reads a page of revisions that a feed has seen. Each page has a deadline of its own.
    pub(super) async fn past_events(
        &self,
        slot: Slot,
        query: EventsQuery,
        context: &Context,
    ) -> Result<EventsPage, EtcdError> {
        let context =
            Context { deadline: self.service.env().clock.now() + ETCD_STEP_MAX, ..context.clone() };
        let wanted = Wanted::Events(query.clone());
        let nearest = Some(self.read(slot, &wanted, Freshness::Any, &context).await?.0);
        // The feed may have read a replica that is ahead of the nearest one.
        let answer = match nearest.filter(|answer| answer.state.revision >= query.until) {
            Some(answer) => answer,
            None => self.read(slot, &wanted, Freshness::Linearizable, &context).await?.0,
        };
        Ok(EventsPage::of(&query, answer))
    }

    /// Builds the index of a long revision.
    pub(crate) async fn index_revision(
        &self,
        slot: Slot,
        revision: u64,
        context: &Context,
    ) -> Result<SparseIndex, EtcdError> {
        let (mut pages, mut next) = (Vec::new(), Some(EventPosition::first_of(revision)));
        while let Some(from) = next {
            let query =
                EventsQuery { span: Span::default(), from, until: revision, has_previous: false };
            let page = self.past_events(slot, query, context).await?;
            next = page.rest;
            let numbers = from.number..next.map_or(u32::MAX, |next| next.number);
            pages.extend(Some(numbers).zip(bounds(page.events.iter().map(|it| &it.current.key))));
        }
        let bytes = pages.iter().map(|it| size_of_val(it) + it.1.start().len() + it.1.end().len());
        let memory = self.service.watch_memory().charge(WatchShare::Buffers, bytes.sum());
        Ok(SparseIndex { revision, pages, _memory: memory })
    }
}
