//! The watches of one stream of a client.
//!
//! Promises: a watch gets each event from its first revision on once, in order, and a revision in one delivery. Nothing
//! is buffered for a slow client. Progress is reported only behind all events up to its revision, and never below a
//! watch's start or an event that it has got. A watch begins after all acknowledged writes, unless this node has no
//! quorum: then it begins at the revision of any replica.

pub(super) mod history;
mod large;
pub(super) mod limits;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::feed::{Feed, ReadyWatches, Subscriber, WatchEnd};
use super::{EtcdError, EtcdNamespace};
use large::Source;
use limits::SMALL_DELIVERY_BYTES;
use tetrarch_model::etcd::{Event, Refusal, Span};
use tetrarch_runtime::CollectBTree;
use tetrarch_service::watch::WatchRegistration;
use tetrarch_service::{Context, KeyRange};

pub use large::{EventsPart, LargeDelivery};

/// What a client wants to watch.
#[derive(Clone, Debug, Default)]
pub struct WatchSpec {
    /// The keys.
    pub span: Span,
    /// The first revision; 0 for the one after the current one.
    pub start: u64,
    /// Whether each event has the version before it.
    pub has_previous: bool,
    /// Whether puts are left out.
    pub skips_puts: bool,
    /// Whether deletions are left out.
    pub skips_deletes: bool,
}

/// What a watch has for its client.
#[derive(Debug)]
pub enum Delivery {
    /// Events, which are complete up to the revision. There may be none.
    Events(u64, Vec<Event>),
    /// Events that need a part of the memory budget. The watch goes on after them, whether they are read or not.
    Large(Box<LargeDelivery>),
    /// The next events are compacted, and the history begins at this revision. The watch has ended.
    Compacted(u64),
    /// The stream must end.
    End(WatchEnd),
}

/// The revision that the progress of each watch will have, once the events up to there are delivered.
pub type Progress = BTreeMap<i64, u64>;

#[derive(Debug)]
struct Watch {
    source: Arc<Source>,
    /// The first revision that is not delivered.
    next: u64,
    /// The lowest revision of a progress report.
    progress_min: u64,
    subscriber: Arc<Subscriber>,
    /// Its place in the index of the feed.
    place: (tetrarch_model::NamespaceId, Bytes),
    registration: WatchRegistration,
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.source.feed.state.write().watches.remove(
            self.place.0,
            &self.place.1,
            self.registration.id,
        );
    }
}

/// The watches of a stream, by their ids. Dropping it ends them.
#[derive(Debug)]
pub struct EtcdWatches {
    namespace: EtcdNamespace,
    watches: BTreeMap<i64, Watch>,
    ready: Arc<ReadyWatches>,
}

impl EtcdWatches {
    /// Creates a stream without watches.
    pub fn new(namespace: EtcdNamespace) -> Self {
        Self { namespace, watches: BTreeMap::new(), ready: Arc::default() }
    }

    /// Returns whether a watch has this id.
    pub fn has(&self, id: i64) -> bool {
        self.watches.contains_key(&id)
    }

    /// Begins a watch under an id that is free, and returns the current revision.
    ///
    /// # Errors
    ///
    /// When the keys belong to several partitions, the node has too many watches, or the group does not respond.
    pub async fn create(
        &mut self,
        id: i64,
        spec: WatchSpec,
        context: &Context,
    ) -> Result<u64, EtcdError> {
        let namespace = &self.namespace;
        let partition = namespace.partition_prefix(&spec.span)?;
        let registration = namespace.service.query_context.hub.register(&context.access)?;
        let slot = namespace.slot_of(&partition);
        let state = namespace.watched_state(slot, context).await?;
        let feed = namespace.feed(partition, state.revision);
        let next = if spec.start == 0 { state.revision + 1 } else { spec.start };
        let subscriber = Arc::new(Subscriber {
            id,
            span: spec.span.clone(),
            ready: Arc::clone(&self.ready),
            first: AtomicU64::new(u64::MAX),
        });
        let prefix = KeyRange::new(b"", &spec.span.from, spec.span.to.as_deref()).shared_prefix();
        feed.state.write().watches.add(
            namespace.id,
            &prefix,
            registration.id,
            Arc::clone(&subscriber),
        );
        // The feed has marked only other watches until now.
        subscriber.mark(next);
        let watch = Watch {
            next,
            progress_min: if spec.start == 0 { state.revision } else { spec.start },
            source: Arc::new(Source {
                namespace: namespace.clone(),
                feed,
                spec,
                compacted: state.compacted,
            }),
            subscriber,
            place: (namespace.id, prefix),
            registration,
        };
        self.watches.insert(id, watch);
        Ok(state.revision)
    }

    /// Returns the revision for a response that belongs to no watch.
    ///
    /// # Errors
    ///
    /// When the group does not respond in time.
    pub async fn revision(&self, context: &Context) -> Result<u64, EtcdError> {
        Ok(self.namespace.watched_state(self.namespace.main_slot(), context).await?.revision)
    }

    /// Ends a watch. Returns the revision of its partition, as far as this node knows it; `None` if no watch has the id.
    pub fn cancel(&mut self, id: i64) -> Option<u64> {
        let watch = self.watches.remove(&id)?;
        let revision = watch.source.feed.state.read().revision;
        Some(revision)
    }

    /// Waits until some watches may have a delivery, and returns their ids. Cancel-safe.
    pub async fn ready(&self) -> BTreeSet<i64> {
        loop {
            let ids = std::mem::take(&mut *self.ready.ids.lock());
            if !ids.is_empty() {
                return ids;
            }
            self.ready.notify.notified().await;
        }
    }

    /// Returns the next delivery of a watch, without events after `until`; `None` if it has caught up.
    ///
    /// # Errors
    ///
    /// When the history cannot be read, or the client has lost its rights.
    pub async fn deliver(
        &mut self,
        id: i64,
        until: u64,
        context: &Context,
    ) -> Result<Option<Delivery>, EtcdError> {
        let Some(watch) = self.watches.get_mut(&id) else { return Ok(None) };
        let delivery = match watch.next < watch.source.compacted {
            true => Some(Delivery::Compacted(watch.source.compacted)),
            false => watch.deliver(until, context).await?,
        };
        if matches!(delivery, Some(Delivery::Compacted(_))) {
            self.watches.remove(&id);
        }
        self.namespace.service.check_admission(&context.admission)?;
        Ok(delivery)
    }

    /// Waits until this node has every event that was acknowledged before the call, for the partitions of all watches.
    /// Without a quorum it waits only for the events of some replica.
    ///
    /// # Errors
    ///
    /// When a group does not respond in time.
    pub async fn catch_up(&self, context: &Context) -> Result<(), EtcdError> {
        let feeds: BTreeMap<usize, &Feed> = self
            .watches
            .values()
            .map(|watch| (Arc::as_ptr(&watch.source.feed).addr(), &*watch.source.feed))
            .collect_btree();
        for feed in feeds.into_values() {
            let revision = self.namespace.watched_state(feed.slot, context).await?.revision;
            let mut advanced = feed.advanced.subscribe();
            let is_behind = || {
                let state = feed.state.read();
                state.revision < revision && state.end.is_none()
            };
            while is_behind() {
                feed.nudge.notify_one();
                let remaining = context.deadline.since(self.namespace.service.env().clock.now());
                if tokio::time::timeout(remaining, advanced.changed()).await.is_err() {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Returns the progress that each watch can report now. A watch that begins later has none. The watches of one
    /// partition have the same revision.
    pub fn progress(&self) -> Progress {
        let mut revisions = BTreeMap::new();
        let progress = self.watches.iter().filter_map(|(id, watch)| {
            let of_feed = revisions.entry(Arc::as_ptr(&watch.source.feed).addr());
            let revision = *of_feed.or_insert_with(|| watch.source.feed.state.read().revision);
            (revision >= watch.progress_min).then_some((*id, revision))
        });
        progress.collect_btree()
    }

    /// Returns the number of watches.
    pub fn count(&self) -> usize {
        self.watches.len()
    }
}

impl Watch {
    async fn deliver(
        &mut self,
        until: u64,
        context: &Context,
    ) -> Result<Option<Delivery>, EtcdError> {
        let (newest, buffered) = {
            let state = self.source.feed.state.read();
            if let Some(end) = state.end {
                return Ok(Some(Delivery::End(end)));
            }
            let first = self.subscriber.first.swap(u64::MAX, Ordering::SeqCst);
            self.next = self.next.max(first.min(state.revision + 1));
            let last = state.revision.min(until);
            (state.revision, state.buffered(self.next, last).map(|events| self.take(events, last)))
        };
        let last = newest.min(until);
        let read = match buffered {
            _ if self.next > last => Ok(None),
            Some(found) => Ok(Some(found)),
            None => Box::pin(self.source.past(self.next, last, context)).await.map(Some),
        };
        self.next = self.next.max(match &read {
            Ok(Some(Delivery::Events(revision, _))) => revision + 1,
            Ok(Some(Delivery::Large(large))) => large.revision() + 1,
            _ => 0,
        });
        if self.next <= newest {
            self.subscriber.mark(self.next);
        }
        match read {
            Err(EtcdError::Refused(Refusal::Compacted(compacted))) => {
                Ok(Some(Delivery::Compacted(compacted)))
            }
            read => read,
        }
    }

    /// Selects from events that are complete up to `last`: small revisions, or one large one.
    fn take<'a>(&self, events: impl Iterator<Item = &'a Event>, last: u64) -> Delivery {
        let (mut taken, mut bytes) = (Vec::<Event>::new(), 0);
        for event in events.filter_map(|event| self.source.select(event)) {
            bytes += event.bytes();
            if bytes > SMALL_DELIVERY_BYTES {
                let revision = event.current.revision;
                taken.retain(|it| it.current.revision < revision);
                return match taken.is_empty() {
                    true => self.source.unread(revision, None),
                    false => Delivery::Events(revision - 1, taken),
                };
            }
            taken.push(event);
        }
        Delivery::Events(last, taken)
    }
}

#[cfg(test)]
mod tests;
