//! Follows the log of an eventual namespace, and wakes only the watches whose prefix has changed.
//!
//! Promises: a watch passes over entries without reading them only if they name no key with its prefix.
//! Entries that cannot be read concern all watches.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use super::feed::Feed;
use crate::limits::WATCH_BOOKMARK_EVERY;
use crate::watch::limits::{FEED_PACE_MAX, WATCH_PACE_PER_WATCH, WATCH_PACE_WATCHES_MIN};
use crate::watch::{WatchIndex, WatchMemory};
use tetrarch_eventual::{FeedPosition, RecentRemovals, Shard};
use tetrarch_model::NamespaceId;
use tetrarch_runtime::Tasks;

/// The dispatchers of the namespaces that are being watched.
#[derive(Debug, Default)]
pub(crate) struct Feeds {
    dispatchers: Mutex<BTreeMap<NamespaceId, Weak<Dispatcher>>>,
    /// Kept here, since no dispatcher may exist between two long polls.
    removals: Arc<RecentRemovals>,
}

#[derive(Debug)]
struct Dispatcher {
    feed: Arc<Feed>,
    waiters: Arc<Mutex<Waiters>>,
    _task: AbortOnDropHandle<()>,
}

#[derive(Debug)]
struct Waiters {
    namespace: NamespaceId,
    index: WatchIndex<Arc<Waiter>>,
    last_id: u64,
    /// The position after all entries that were dispatched.
    position: Arc<FeedPosition>,
}

#[derive(Debug)]
struct Waiter {
    woken: Notify,
    unrelated: Mutex<Unrelated>,
}

/// Log entries that do not concern a watch.
#[derive(Debug)]
struct Unrelated {
    /// From an entry up to the first change since the watch last looked.
    earlier: Option<(u64, Arc<FeedPosition>)>,
    /// From this entry up to the position of the dispatcher.
    from: u64,
}

/// The registration of a watch with its dispatcher.
#[derive(Debug)]
pub(super) struct Subscription {
    dispatcher: Arc<Dispatcher>,
    prefix: Bytes,
    id: u64,
    waiter: Arc<Waiter>,
}

impl Feeds {
    /// Has a watch woken by all changes of a prefix from now on.
    pub(super) fn subscribe(
        &self,
        shard: &Shard,
        prefix: Bytes,
        tasks: &Tasks,
        memory: &WatchMemory,
    ) -> Subscription {
        let (namespace, mut all) = (shard.namespace(), self.dispatchers.lock());
        let running = all.get(&namespace).and_then(Weak::upgrade);
        let dispatcher = running.unwrap_or_else(|| {
            let feed = Arc::new(Feed::new(shard, tasks, memory, Arc::clone(&self.removals)));
            let waiters = Arc::new(Mutex::new(Waiters::new(namespace, shard.feed_position())));
            let work = dispatch(shard.clone(), Arc::clone(&feed), Arc::clone(&waiters));
            let task = AbortOnDropHandle::new(tasks.spawn_to_end("watch dispatcher", work));
            let dispatcher = Arc::new(Dispatcher { feed, waiters, _task: task });
            all.retain(|_, other| other.strong_count() > 0);
            all.insert(namespace, Arc::downgrade(&dispatcher));
            dispatcher
        });
        drop(all);
        let (id, waiter) = dispatcher.waiters.lock().add(&prefix);
        Subscription { dispatcher, prefix, id, waiter }
    }
}

async fn dispatch(shard: Shard, feed: Arc<Feed>, waiters: Arc<Mutex<Waiters>>) {
    let mut commits = shard.vectors();
    let mut position = FeedPosition::clone(&waiters.lock().position);
    loop {
        let (tail, mut woken) = (shard.log_tail(), 0);
        while position.local.next <= tail {
            tokio::task::coop::consume_budget().await;
            let page = feed.changed(position.local.next, WATCH_BOOKMARK_EVERY).await.ok();
            match &page {
                Some(page) => position.pass_page(&page.content),
                None => position = shard.feed_position(),
            }
            let keys = page.as_ref().map(|page| page.content.keys.as_slice());
            woken = waiters.lock().advance(position.clone(), keys).max(woken);
        }
        // Changes then collect, so that each of many watches sends several with one write to its socket.
        if woken >= WATCH_PACE_WATCHES_MIN {
            let pace = WATCH_PACE_PER_WATCH * u32::try_from(woken).unwrap_or(u32::MAX);
            tokio::time::sleep(pace.min(FEED_PACE_MAX)).await;
        }
        if commits.changed().await.is_err() {
            return;
        }
    }
}

impl Waiters {
    fn new(namespace: NamespaceId, position: FeedPosition) -> Self {
        Self { namespace, index: WatchIndex::default(), last_id: 0, position: Arc::new(position) }
    }

    fn add(&mut self, prefix: &Bytes) -> (u64, Arc<Waiter>) {
        let unrelated = Mutex::new(Unrelated { earlier: None, from: self.position.local.next });
        let waiter = Arc::new(Waiter { woken: Notify::new(), unrelated });
        self.last_id += 1;
        self.index.add(self.namespace, prefix, self.last_id, Arc::clone(&waiter));
        (self.last_id, waiter)
    }

    /// Moves past entries that changed these keys, or unknown ones. Returns the number of woken watches.
    fn advance(&mut self, position: FeedPosition, keys: Option<&[Bytes]>) -> usize {
        let (next, count) = (position.local.next, Cell::new(0));
        let before = std::mem::replace(&mut self.position, Arc::new(position));
        let wake = |waiter: &Arc<Waiter>| {
            let mut unrelated = waiter.unrelated.lock();
            let from = std::mem::replace(&mut unrelated.from, next);
            unrelated.earlier.get_or_insert_with(|| (from, Arc::clone(&before)));
            waiter.woken.notify_one();
            count.set(count.get() + 1);
        };
        if let Some(keys) = keys {
            let changes = keys.iter().map(|key| (self.namespace, &**key, next));
            self.index.find(changes, |waiter, _| wake(waiter));
        } else {
            self.index.all().for_each(wake);
        }
        count.get()
    }

    fn skip_unrelated(&self, waiter: &Waiter, position: &mut FeedPosition) {
        let mut unrelated = waiter.unrelated.lock();
        if let Some((from, until)) = unrelated.earlier.take() {
            position.skip(from, &until);
        }
        position.skip(unrelated.from, &self.position);
    }
}

impl Subscription {
    /// Returns the reader of the namespace.
    pub(super) fn feed(&self) -> Arc<Feed> {
        Arc::clone(&self.dispatcher.feed)
    }

    /// Waits until a key with the prefix may have changed since the last wait. Cancel-safe.
    pub(super) async fn changed(&self) {
        self.waiter.woken.notified().await;
    }

    /// Moves a position past the entries that are known to name no key with the prefix.
    pub(super) fn skip_unrelated(&self, position: &mut FeedPosition) {
        self.dispatcher.waiters.lock().skip_unrelated(&self.waiter, position);
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let Waiters { namespace, index, .. } = &mut *self.dispatcher.waiters.lock();
        index.remove(*namespace, &self.prefix, self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(entry: u64) -> FeedPosition {
        let mut position = FeedPosition::default();
        position.local.next = entry;
        position
    }

    fn skipped(waiters: &Waiters, waiter: &Waiter, entry: u64) -> u64 {
        let mut position = at(entry);
        waiters.skip_unrelated(waiter, &mut position);
        position.local.next
    }

    #[test]
    fn watch_is_woken_for_its_prefix_and_skips_only_other_entries() {
        let mut waiters = Waiters::new(NamespaceId(1), at(10));
        let [busy, idle] = ["a/", "b/"].map(|prefix| waiters.add(&Bytes::from(prefix)).1);
        for (next, key, woken) in [(20, "c", 0), (30, "a/1", 1), (40, "a/2", 1), (50, "c", 0)] {
            assert_eq!(waiters.advance(at(next), Some([Bytes::from(key)].as_slice())), woken);
        }
        assert_eq!([10, 30, 40].map(|entry| skipped(&waiters, &busy, entry)), [20, 30, 50]);
        assert_eq!([9, 10, 55].map(|entry| skipped(&waiters, &idle, entry)), [9, 50, 55]);
        assert_eq!(waiters.advance(at(60), None), 2);
        assert_eq!(skipped(&waiters, &idle, 50), 50);
    }
}
