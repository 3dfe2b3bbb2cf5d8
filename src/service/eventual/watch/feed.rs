//! Reads the names of changed and expired keys once for all watches of an eventual namespace.
//!
//! Promises: one read of each kind runs at a time, and its page stays for a moment for the other watches.
//! A page is charged to the memory budget as long as anything holds it.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::limits::{SMALL_KEY_BYTES, WATCH_READ_BYTES};
use crate::scan::range::after;
use crate::watch::limits::{
    FEED_KEPT, FEED_KEPT_BYTES, FEED_LIST_KEYS, FEED_PAGE_OVERHEAD, FEED_READ_MEMORY,
};
use crate::watch::{EndReason, WatchMemory, WatchReservation, WatchShare};
use tetrarch_eventual::{
    ChangedKeys, KeyPageRequest, LogUnavailable, ReadError, RecentRemovals, Shard,
};
use tetrarch_runtime::Tasks;

/// The reader that the watches of one namespace share.
#[derive(Debug)]
pub(super) struct Feed {
    shard: Shard,
    tasks: Tasks,
    pub(super) memory: WatchMemory,
    removals: Arc<RecentRemovals>,
    changed: RecentPages<ChangedKeys>,
    expiring: RecentPages<KeyList>,
}

/// Names of keys, with their memory.
#[derive(Debug)]
pub(super) struct Page<T> {
    pub(super) content: T,
    bytes: usize,
    read_at: Instant,
    _memory: WatchReservation,
}

/// The keys that have a deadline between two times, after a place in their list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ExpiryQuery {
    pub(super) from_ms: u64,
    pub(super) to_ms: u64,
    pub(super) after: Option<Bytes>,
}

/// A part of a list of keys.
#[derive(Debug)]
pub(super) struct KeyList {
    /// Each key, with the place at which the list continues after it.
    pub(super) keys: Vec<(Bytes, Bytes)>,
    /// The place of the next part; `None` at the end.
    pub(super) next: Option<Bytes>,
    /// For expiring keys: the query, and the last log entry that the list certainly reflects.
    source: Option<(ExpiryQuery, u64)>,
}

impl KeyList {
    fn bytes(&self) -> usize {
        self.keys.iter().map(|it| size_of_val(it) + it.0.len() + it.1.len()).sum()
    }
}

impl<T> Page<T> {
    fn new(bytes: usize, content: T, mut memory: WatchReservation) -> Arc<Self> {
        let bytes = bytes + FEED_PAGE_OVERHEAD;
        memory.resize(bytes);
        Arc::new(Self { content, bytes, read_at: Instant::now(), _memory: memory })
    }
}

#[derive(Debug)]
struct RecentPages<T> {
    /// The pages, the oldest first, and the sum of their bytes.
    kept: Mutex<(VecDeque<Arc<Page<T>>>, usize)>,
    reading: tokio::sync::Mutex<()>,
}

impl<T> RecentPages<T> {
    fn new() -> Self {
        Self { kept: Mutex::default(), reading: tokio::sync::Mutex::default() }
    }

    fn find(&self, fits: &impl Fn(&T) -> bool) -> Option<Arc<Page<T>>> {
        self.kept.lock().0.iter().rev().find(|page| fits(&page.content)).cloned()
    }

    fn keep(&self, page: Arc<Page<T>>) -> Arc<Page<T>> {
        self.trim(FEED_KEPT_BYTES.saturating_sub(page.bytes));
        let mut kept = self.kept.lock();
        kept.0.push_back(Arc::clone(&page));
        kept.1 += page.bytes;
        page
    }

    /// Drops the pages that are old, or exceed a size.
    fn trim(&self, bytes_max: usize) {
        let (pages, bytes) = &mut *self.kept.lock();
        while let Some(oldest) = pages.front()
            && (*bytes > bytes_max || oldest.read_at.elapsed() >= FEED_KEPT)
        {
            *bytes -= oldest.bytes;
            pages.pop_front();
        }
    }
}

impl Feed {
    pub(super) fn new(
        shard: &Shard,
        tasks: &Tasks,
        memory: &WatchMemory,
        removals: Arc<RecentRemovals>,
    ) -> Self {
        Self {
            shard: shard.clone(),
            tasks: tasks.clone(),
            memory: memory.clone(),
            removals,
            changed: RecentPages::new(),
            expiring: RecentPages::new(),
        }
    }

    /// Drops the pages that are old, or exceed a size.
    pub(super) fn trim(&self, bytes_max: usize) {
        self.changed.trim(bytes_max);
        self.expiring.trim(bytes_max);
    }

    /// Logs a failed read, and returns the reason with which its watch ends.
    pub(super) fn failed(&self, error: &ReadError) -> EndReason {
        tracing::warn!(namespace = %self.shard.namespace(), %error, "a watch cannot read its keys");
        EndReason::Broken
    }

    async fn reserve(&self, wait: Duration) -> Result<WatchReservation, EndReason> {
        if let Some(memory) = self.memory.try_reserve(WatchShare::Reads, FEED_READ_MEMORY) {
            return Ok(memory);
        }
        self.trim(0);
        let memory = self.memory.reserve(WatchShare::Reads, FEED_READ_MEMORY, wait).await;
        memory.map_err(|_exhausted| EndReason::Unavailable)
    }

    /// Returns a page that has a log entry. Waits so long for its memory.
    pub(super) async fn changed(
        &self,
        entry: u64,
        wait: Duration,
    ) -> Result<Arc<Page<ChangedKeys>>, EndReason> {
        let fits = |page: &ChangedKeys| page.entries.contains(&entry);
        if let Some(page) = self.changed.find(&fits) {
            return Ok(page);
        }
        let began = Instant::now();
        let _turn = self.changed.reading.lock().await;
        if let Some(page) = self.changed.find(&fits) {
            return Ok(page);
        }
        let memory = self.reserve(wait.saturating_sub(began.elapsed())).await?;
        let (shard, removals) = (self.shard.clone(), Arc::clone(&self.removals));
        let read = move || shard.keys_since(entry, WATCH_READ_BYTES, &removals);
        match self.tasks.blocking(read).await {
            Ok(keys) => Ok(self.changed.keep(Page::new(keys.bytes(), keys, memory))),
            Err(LogUnavailable::Trimmed) => Err(EndReason::HistoryTrimmed),
            Err(LogUnavailable::Unreadable(error)) => Err(self.failed(&error)),
        }
    }

    /// Returns expiring keys as of a log entry, or later.
    pub(super) async fn expiring(
        &self,
        query: ExpiryQuery,
        entry: u64,
        wait: Duration,
    ) -> Result<Arc<Page<KeyList>>, EndReason> {
        let began = Instant::now();
        let _turn = self.expiring.reading.lock().await;
        let found = self.expiring.find(&|list: &KeyList| {
            list.source.as_ref().is_some_and(|(asked, at)| *asked == query && *at >= entry)
        });
        if let Some(page) = found {
            return Ok(page);
        }
        let memory = self.reserve(wait.saturating_sub(began.elapsed())).await?;
        let (shard, source) = (self.shard.clone(), Some((query.clone(), self.shard.log_tail())));
        let read = move || {
            shard.keys_expiring(query.from_ms, query.to_ms, query.after.as_ref(), FEED_LIST_KEYS)
        };
        let (keys, next) = self.tasks.blocking(read).await.map_err(|error| self.failed(&error))?;
        let list = KeyList { keys, next, source };
        Ok(self.expiring.keep(Page::new(list.bytes(), list, memory)))
    }

    /// Returns the first keys of a range that exist at a time. The page is not shared.
    pub(super) async fn existing(
        &self,
        from: Bytes,
        to: Option<Bytes>,
        time_ms: u64,
        wait: Duration,
    ) -> Result<Arc<Page<KeyList>>, EndReason> {
        let memory = self.reserve(wait).await?;
        let (limit, bytes_max) = (FEED_LIST_KEYS, SMALL_KEY_BYTES);
        let request = KeyPageRequest { from, to, reverse: false, limit, bytes_max };
        let page = self.shard.as_of(time_ms).page_within(request, SMALL_KEY_BYTES).await;
        let page = page.map_err(|error| self.failed(&error))?;
        let large = page.next.iter().filter(|_| page.next_is_large);
        let names = page.keys.iter().map(|(key, _)| key).chain(large);
        let keys = names.map(|key| (Bytes::copy_from_slice(key), after(key))).collect();
        let list = KeyList { keys, next: page.next.as_deref().map(after), source: None };
        Ok(Page::new(list.bytes(), list, memory))
    }
}
