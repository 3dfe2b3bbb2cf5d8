//! Reads the new events of a partition once for all watches of this node, and marks the watches that they concern.
//!
//! Promises: a watch that is not marked has no event up to the revision of the feed. The feed never waits for a
//! watch, and holds only its newest events: a watch that is behind reads the rows of the history. Of a revision
//! that exceeds a page it holds only an index. Without a quorum it follows any replica, as etcd does; it ends when
//! its reads keep failing. Relies on the watch hub to wake it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use super::watch::history::{EventsPage, SparseIndex, overlaps};
use super::watch::limits::{FEED_FAILING_MAX, FEED_POLL_EVERY, QUORUM_CHECK_EVERY};
use super::{EtcdError, EtcdNamespace};
use crate::store::query::Freshness;
use tetrarch_model::etcd::{Event, EventPosition, EventsQuery, PartitionId, Refusal, Span, Wanted};
use tetrarch_model::{GroupId, Slot};
use tetrarch_runtime::Instant;
use tetrarch_service::limits::{CHANGE_BUFFER_BYTES_MAX, REPLICA_READ_RETRY, WATCH_BOOKMARK_EVERY};
use tetrarch_service::routing::retry::wait_until;
use tetrarch_service::watch::{Wakeup, WatchIndex};
use tetrarch_service::{Context, WatchReservation, WatchShare};

/// Why the watches of a stream must go on at another node, or later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchEnd {
    /// This node has not heard of the group's leader for too long.
    NoLeader,
    /// This node is stopping.
    Stopping,
    /// The namespace was deleted or replaced.
    NamespaceGone,
}

/// The feeds of a node, by their partitions and the beginnings of their keys.
#[derive(Debug, Default)]
pub(super) struct Feeds(Mutex<BTreeMap<(PartitionId, Bytes), Weak<Feed>>>);

/// The watches of one stream that have something to read.
#[derive(Debug, Default)]
pub(super) struct ReadyWatches {
    pub(super) ids: Mutex<BTreeSet<i64>>,
    pub(super) notify: Notify,
}

/// What a feed knows of a watch.
#[derive(Debug)]
pub(super) struct Subscriber {
    pub(super) id: i64,
    pub(super) span: Span,
    pub(super) ready: Arc<ReadyWatches>,
    /// The first revision that may concern the watch; `u64::MAX` for none.
    pub(super) first: AtomicU64,
}

impl Subscriber {
    pub(super) fn mark(&self, revision: u64) {
        self.first.fetch_min(revision, Ordering::SeqCst);
        if self.ready.ids.lock().insert(self.id) {
            self.ready.notify.notify_one();
        }
    }
}

/// The newest events of a partition.
#[derive(Debug)]
pub(super) struct Feed {
    pub(super) slot: Slot,
    pub(super) state: RwLock<FeedState>,
    /// Changes when the revision does, and when the feed ends.
    pub(super) advanced: watch::Sender<()>,
    /// Makes the feed read without a wake-up. Other keys than its own may have raised the revision.
    pub(super) nudge: Arc<Notify>,
}

/// What changes in a feed.
#[derive(Debug)]
pub(super) struct FeedState {
    /// The revision up to which the watches are marked.
    pub(super) revision: u64,
    /// The revision after which `events` is complete.
    pub(super) floor: u64,
    pub(super) events: VecDeque<Event>,
    /// The index of the newest long revision.
    pub(super) long: Option<Arc<SparseIndex>>,
    pub(super) watches: WatchIndex<Arc<Subscriber>>,
    pub(super) end: Option<WatchEnd>,
    bytes: usize,
    memory: WatchReservation,
}

impl FeedState {
    /// Returns the events of a range of revisions, if it has them all.
    pub(super) fn buffered(&self, first: u64, last: u64) -> Option<impl Iterator<Item = &Event>> {
        let start = self.events.partition_point(|event| event.current.revision < first);
        let events = self.events.range(start..).take_while(move |it| it.current.revision <= last);
        (first > self.floor).then_some(events)
    }

    /// Advances to a revision without its events: the watches read those from the history.
    fn skip_to(&mut self, revision: u64) {
        self.shrink(0, u64::MAX);
        (self.revision, self.floor) = (revision, revision);
    }

    /// Drops the oldest events beyond so many bytes, but none after `kept_after`.
    fn shrink(&mut self, bytes_max: usize, kept_after: u64) {
        while let Some(first) = self.events.front()
            && first.current.revision <= kept_after
            && (self.bytes > bytes_max || first.current.revision == self.floor)
        {
            (self.bytes, self.floor) = (self.bytes - first.bytes(), first.current.revision);
            self.events.pop_front();
        }
        self.memory.resize(self.bytes);
    }
}

impl EtcdNamespace {
    /// Returns the feed of the keys with a prefix. A new one begins after `revision`, which the partition has reached.
    pub(super) fn feed(&self, prefix: Bytes, revision: u64) -> Arc<Feed> {
        let key = (self.partition(self.slot_of(&prefix)), prefix);
        let mut feeds = self.store.state.feeds.0.lock();
        let known = feeds.get(&key).and_then(Weak::upgrade);
        if let Some(feed) = known.filter(|feed| feed.state.read().end.is_none()) {
            return feed;
        }
        let wakeup = Wakeup::new(&self.service.query_context.hub, self.id, key.1.clone());
        let state = FeedState {
            revision,
            floor: revision,
            events: VecDeque::new(),
            long: None,
            watches: WatchIndex::default(),
            end: None,
            bytes: 0,
            memory: self.service.watch_memory().charge(WatchShare::Buffers, 0),
        };
        let (advanced, nudge) = (watch::Sender::new(()), Arc::default());
        let feed = Arc::new(Feed { slot: key.0.slot, state: RwLock::new(state), advanced, nudge });
        feeds.retain(|_, feed| feed.strong_count() > 0);
        feeds.insert(key, Arc::downgrade(&feed));
        let task = FeedTask {
            namespace: self.clone(),
            feed: Arc::downgrade(&feed),
            wakeup,
            group: None,
            is_followed: false,
            gives_up_at: None,
        };
        self.service.env().tasks.spawn("etcd feed", task.run());
        feed
    }
}

/// The task that fills a feed, until no watch needs it.
struct FeedTask {
    namespace: EtcdNamespace,
    feed: Weak<Feed>,
    wakeup: Wakeup,
    /// The group that it follows.
    group: Option<GroupId>,
    /// Whether the hub wakes it for each change of that group.
    is_followed: bool,
    /// When it ends, if its reads go on failing.
    gives_up_at: Option<Instant>,
}

impl FeedTask {
    async fn run(mut self) {
        let mut due = None;
        while let Some(feed) = self.feed.upgrade() {
            if let Err(end) = self.step(&feed, &mut due).await {
                let mut state = feed.state.write();
                state.end = Some(end);
                state.watches.all().for_each(|watch| watch.mark(u64::MAX));
                feed.advanced.send_replace(());
                return;
            }
        }
    }

    /// Reads events if that is due, and otherwise waits for a reason.
    async fn step(&mut self, feed: &Feed, due: &mut Option<Freshness>) -> Result<(), WatchEnd> {
        let coordinator = &self.namespace.service.coordinator;
        let routes =
            coordinator.routing_table().filter(|routes| self.namespace.entry(routes).is_ok());
        let group =
            routes.and_then(|routes| routes.group(feed.slot)).ok_or(WatchEnd::NamespaceGone)?;
        let context = Context::new(coordinator.env.clock.now() + FEED_FAILING_MAX, "watch");
        if coordinator.env.tasks.are_waits_ended() {
            return Err(WatchEnd::Stopping);
        }
        if self.group.replace(group) != Some(group) {
            (*due, self.is_followed) = (None, false);
        }
        // The hub lacks a confirmation at first, and while a replica moves. The feed asks the leader meanwhile, since
        // many clients do not go on after `no leader`.
        if due.is_none() && !self.is_followed {
            let clock = &coordinator.env.clock;
            let until = clock.now() + FEED_POLL_EVERY;
            self.is_followed = self.wakeup.follow(group, until).await;
            if !self.is_followed {
                tokio::time::sleep(until.since(clock.now())).await;
            }
            *due = Some(Freshness::Linearizable);
        }
        if let Some(freshness) = due.take() {
            let read = tokio::select! {
                read = self.read(feed, freshness, &context) => read,
                () = self.wakeup.closed() => return Err(WatchEnd::Stopping),
            };
            *due = (read != Ok(false)).then_some(freshness);
            if read.is_ok() {
                self.gives_up_at = None;
                return Ok(());
            }
            if coordinator.env.clock.now() >= *self.gives_up_at.get_or_insert(context.deadline) {
                return Err(WatchEnd::NoLeader);
            }
            tokio::time::sleep(REPLICA_READ_RETRY).await;
            return Ok(());
        }
        let has_moved = |catalog: &Option<Arc<tetrarch_placement::Catalog>>| {
            catalog.as_ref().is_some_and(|catalog| !catalog.groups.contains_key(&group))
        };
        tokio::select! {
            biased;
            () = self.wakeup.closed() => return Err(WatchEnd::Stopping),
            () = feed.nudge.notified() => *due = Some(Freshness::Linearizable),
            index = self.wakeup.changed(group) => *due = Some(Freshness::AtLeast(group, index)),
            () = wait_until(coordinator.groups.catalog(), has_moved) => {}
            () = tokio::time::sleep(WATCH_BOOKMARK_EVERY) => {
                feed.state.write().shrink(0, u64::MAX);
                self.is_followed = self.wakeup.is_confirmed();
            }
        }
        Ok(())
    }

    /// Adds the next events to the feed. Returns whether there may be more.
    async fn read(
        &self,
        feed: &Feed,
        freshness: Freshness,
        context: &Context,
    ) -> Result<bool, EtcdError> {
        let has_more = match self.read_page(feed, freshness, context).await {
            // Each watch learns that itself, when it reads the history.
            Err(EtcdError::Refused(Refusal::Compacted(compacted))) => {
                let state = &mut *feed.state.write();
                state.watches.all().for_each(|watch| watch.mark(state.revision + 1));
                state.skip_to(compacted - 1);
                true
            }
            read => read?,
        };
        feed.advanced.send_replace(());
        Ok(has_more)
    }

    async fn read_page(
        &self,
        feed: &Feed,
        freshness: Freshness,
        context: &Context,
    ) -> Result<bool, EtcdError> {
        let (namespace, after) = (&self.namespace, feed.state.read().revision);
        let from = EventPosition::first_of(after + 1);
        let query =
            EventsQuery { span: Span::default(), from, until: u64::MAX, has_previous: true };
        let wanted = Wanted::Events(query.clone());
        let (answer, is_fresh) =
            namespace.read_or_stale(feed.slot, &wanted, freshness, context).await?;
        let has_more = answer.next_event.is_some();
        let EventsPage { events, revision, rest } = EventsPage::of(&query, answer);
        if rest.is_some() {
            drop(events);
            let index = Box::pin(namespace.index_revision(feed.slot, revision, context)).await?;
            let (keys, state) = (index.keys(), &mut *feed.state.write());
            let concerned =
                state.watches.all().filter(|it| keys.iter().any(|keys| overlaps(&it.span, keys)));
            concerned.for_each(|watch| watch.mark(revision));
            state.skip_to(revision);
            state.long = Some(Arc::new(index));
        } else {
            self.buffer(feed, events, revision);
        }
        if !is_fresh && !has_more {
            tokio::time::sleep(QUORUM_CHECK_EVERY).await;
        }
        Ok(has_more || !is_fresh)
    }

    /// Adds events that are complete up to a revision, and marks their watches.
    fn buffer(&self, feed: &Feed, events: Vec<Event>, revision: u64) {
        let service = &self.namespace.service;
        let feeds = self.namespace.store.state.feeds.0.lock().len().max(1);
        let bytes_max =
            CHANGE_BUFFER_BYTES_MAX.min(service.watch_memory().limit(WatchShare::Buffers) / feeds);
        let state = &mut *feed.state.write();
        let changes =
            events.iter().map(|it| (self.namespace.id, &*it.current.key, it.current.revision));
        state.watches.find(changes, |watch, revisions| watch.mark(revisions.first));
        state.bytes += events.iter().map(Event::bytes).sum::<usize>();
        state.events.extend(events);
        state.shrink(bytes_max, state.revision);
        state.revision = state.revision.max(revision);
    }
}
