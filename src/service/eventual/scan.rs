//! Scans ranges of keys of an eventual namespace: in pages, counted, grouped, deleted.
//!
//! Promises: keys in order, each once. Every page shows the rows of this node at the time of the
//! read, and reflects at least what the session requires. Does not promise one view over several
//! pages: eventual namespaces have no history. Relies on the shard for pages.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::keys::read_failed;
use super::range_deletion::Cutoff;
use super::{EventualNamespace, EventualWrite};
use crate::cursor::{CursorScope, ScanCursor, edge_within, query_hash};
use crate::error::{ErrorKind, ServiceError};
use crate::limits::{
    BATCH_PORTION, EVENTUAL_COUNT_PAGE_KEYS, MEMORY_EVENTUAL_PAGE_BYTES, PAGE_KEY_BYTES,
    SCAN_PAGE_BYTES_MAX,
};
use crate::memory::{Purpose, Reservation, view_bytes};
use crate::overload::{ReadKind, ReadPath, ReadPermit, count_cost};
use crate::request::Context;
use crate::scan::KeyRange;
use crate::scan::delete::{error_to_report, partial_failure};
use crate::scan::range::after;
use crate::scan::steps::{EVENTUAL_COUNT_STEP, StepEnd, StepScope, Stepping};
use tetrarch_eventual::{KeyPage, KeyPageRequest};
use tetrarch_model::eventual::{KeyChange, KeyContent, KeyView, Vector};
use tetrarch_model::{NamespaceId, end_of_prefix};
use tetrarch_runtime::boxed;

/// A scan: its keys, and the form of the result.
#[derive(Clone, Debug, Default)]
pub struct EventualScanRequest {
    /// The keys.
    pub range: KeyRange,
    /// The length of the prefix after which the delimiter is searched.
    pub prefix_bytes: usize,
    /// Whether the order is descending.
    pub reverse: bool,
    /// The delimiter: keys that are equal up to its first occurrence after the prefix become one
    /// item.
    pub delimiter: Option<Bytes>,
    /// The vector that the page must reflect at least.
    pub need: Option<Vector>,
    /// Whether the caller needs no contents; large sets and maps are then not read.
    pub keys_only: bool,
    /// Whether only keys with several values count.
    pub siblings_only: bool,
    /// Whether the caller copies the keys, so that none may be hidden by a clock that no majority confirms.
    pub deadlines: bool,
}

/// An item of a scan.
#[allow(clippy::large_enum_variant, reason = "nearly all of them are keys with contents")]
#[derive(Clone, Debug)]
pub enum EventualScanItem {
    /// A key with its contents.
    Key {
        /// The key.
        key: Bytes,
        /// Its contents.
        view: KeyView,
    },
    /// A large set or map whose contents were not requested.
    Name {
        /// The key.
        key: Bytes,
    },
    /// All keys with a common prefix.
    Folded {
        /// The prefix.
        prefix: Bytes,
    },
}

impl EventualScanItem {
    fn bytes(&self) -> usize {
        match self {
            Self::Key { key, view } => key.len() + view_bytes(view),
            Self::Name { key } | Self::Folded { prefix: key } => key.len(),
        }
    }
}

/// Items that were read together.
struct Items {
    items: Vec<EventualScanItem>,
    /// Whether more may follow.
    more: bool,
    vector: Arc<Vector>,
    /// The memory of the first item, if that is a large set or map.
    large: Option<Reservation>,
}

/// A page of a scan.
#[derive(Debug)]
pub struct EventualScanPage {
    /// The items, in the requested order.
    pub items: Vec<EventualScanItem>,
    /// The cursor of the next page.
    pub next: Option<String>,
    /// The vector that the page reflects at least.
    pub vector: Arc<Vector>,
    /// The memory of the items.
    pub memory: Reservation,
}

/// The content of a count's cursor.
#[derive(Serialize, Deserialize)]
struct PausedCount {
    count: u64,
    edge: Bytes,
    /// The writes that the node of the first step had. All steps reflect them.
    received: Arc<Vector>,
}

/// The part of a range that is not scanned yet.
#[derive(Clone, Debug)]
struct RemainingRange {
    from: Bytes,
    to: Option<Bytes>,
    reverse: bool,
}

impl RemainingRange {
    /// Returns the range of a scan, from an edge on.
    fn of(scan: &EventualScanRequest, edge: Option<Bytes>) -> Self {
        let (from, to) = scan.range.bounds();
        let whole = Self { from: from.clone(), to: to.cloned(), reverse: scan.reverse };
        match edge.map(|edge| edge_within(edge, from, to)) {
            None => whole,
            Some(edge) if scan.reverse => Self { to: Some(edge), ..whole },
            Some(edge) => Self { from: edge, ..whole },
        }
    }

    /// Removes all keys up to this one, and the key itself.
    fn advance_past(&mut self, key: &Bytes) {
        if self.reverse {
            self.to = Some(key.clone());
        } else {
            self.from = after(key);
        }
    }

    /// Removes all keys with the prefix; returns `false` when nothing remains.
    fn advance_past_prefix(&mut self, prefix: &Bytes) -> bool {
        if self.reverse {
            self.to = Some(prefix.clone());
            return true;
        }
        match end_of_prefix(prefix) {
            Some(end) => {
                self.from = end;
                true
            }
            None => false,
        }
    }

    fn contains(&self, key: &Bytes) -> bool {
        *key >= self.from && self.to.as_ref().is_none_or(|to| key < to)
    }

    fn edge(&self) -> Bytes {
        if self.reverse { self.to.clone().unwrap_or_default() } else { self.from.clone() }
    }
}

impl EventualNamespace {
    /// Returns a page of keys.
    ///
    /// # Errors
    ///
    /// When the cursor belongs to another query, or this node does not receive in time what the
    /// session requires.
    #[boxed]
    pub async fn scan(
        &self,
        scan: &EventualScanRequest,
        limit: usize,
        cursor: Option<&str>,
        context: &Context,
    ) -> Result<EventualScanPage, ServiceError> {
        self.wait_for_vector(scan.need.as_ref(), context).await?;
        let mut remaining = self.remaining_range(scan, cursor)?;
        let permit = self.admit_read(ReadKind::Page, context).await?;
        let mut memory = self.reserve_page(context).await?;
        let page = self.items(scan, &mut remaining, limit, context).await;
        let Items { items, more, vector, large } =
            permit.finish(page, |page| page.items.iter().map(EventualScanItem::bytes).sum())?;
        if scan.deadlines {
            self.check_hidden_keys().await?;
        }
        if let Some(mut large) = large {
            memory.shrink_to(items.iter().skip(1).map(EventualScanItem::bytes).sum());
            large.merge(memory);
            memory = large;
        }
        let next = more.then(|| self.cursor(scan, &remaining).encode());
        Ok(EventualScanPage { items, next, vector, memory })
    }

    /// Fails if only the clock of this node says that a key has expired.
    async fn check_hidden_keys(&self) -> Result<(), ServiceError> {
        if self.shard.agreed_time_ms().is_some() {
            return Ok(());
        }
        let shard = self.shard.clone();
        let search = move || shard.hides_unconfirmed();
        if self.coordinator.env.tasks.blocking(search).await.map_err(read_failed)? {
            let reason = "keys have expired only by the clock of this node, which no majority confirms: correct the \
                          clock, ask another node, or use `tetrarch ns export`, which also copies expired keys";
            return Err(ErrorKind::Unavailable { reason: reason.to_owned() }.into());
        }
        Ok(())
    }

    /// Reserves the memory of a page; waits for at most half of the remaining time.
    ///
    /// # Errors
    ///
    /// When the memory is not free in time.
    pub async fn reserve_page(&self, context: &Context) -> Result<Reservation, ServiceError> {
        let wait = self.memory_wait(context);
        let budget = &self.coordinator.memory;
        Ok(budget.reserve_for(Purpose::Scan, MEMORY_EVENTUAL_PAGE_BYTES, wait).await?)
    }

    /// Returns the number of items so far, the vector that it reflects, and the cursor of the next step.
    ///
    /// # Errors
    ///
    /// The errors of [`EventualNamespace::scan`]; and when the deadline passes.
    #[boxed]
    pub async fn count(
        &self,
        scan: &EventualScanRequest,
        stepping: &Stepping,
        context: &Context,
    ) -> Result<(u64, Arc<Vector>, Option<String>), ServiceError> {
        let step_end = stepping.end(&self.coordinator, context);
        let scope =
            StepScope { kind: EVENTUAL_COUNT_STEP, namespace: self.scope(), query: query(scan) };
        let paused: Option<PausedCount> = scope.decode(stepping)?;
        self.wait_for_vector(scan.need.as_ref(), context).await?;
        let (mut count, edge, received) = match paused {
            Some(PausedCount { count, edge, received }) => {
                self.wait_for_vector(Some(&received), context).await?;
                (count, Some(edge), received)
            }
            None => (0, None, self.shard.vector()),
        };
        let mut remaining = RemainingRange::of(scan, edge);
        let _memory = self.reserve_page(context).await?;
        let scan = &EventualScanRequest { keys_only: true, ..scan.clone() };
        loop {
            let permit = self.admit_read(ReadKind::Page, context).await?;
            let page = self.items(scan, &mut remaining, EVENTUAL_COUNT_PAGE_KEYS, context).await;
            let Items { items, more, .. } =
                permit.finish(page, |page| count_cost(page.items.len() as u64))?;
            count = count.saturating_add(items.len() as u64);
            if !more {
                return Ok((count, received, None));
            }
            if step_end.has_passed() {
                let paused = PausedCount { count, edge: remaining.edge(), received };
                let next = scope.encode(&paused);
                return Ok((count, paused.received, Some(next)));
            }
            self.check_deadline(context)?;
        }
    }

    /// Deletes the keys of a range that exist on this node, or only those with a version before a cutoff, until the
    /// step ends. Returns their number, and the first key that may be left.
    pub(super) async fn delete_keys(
        &self,
        range: KeyRange,
        before: Option<&Cutoff>,
        step_end: StepEnd<'_>,
        context: &Context,
    ) -> Result<(u64, Option<Bytes>), ServiceError> {
        let scan = EventualScanRequest { range, keys_only: true, ..EventualScanRequest::default() };
        let mut remaining = RemainingRange::of(&scan, None);
        let _memory = self.reserve_page(context).await?;
        // A key that only the clock of this node hides still exists at the others.
        let stored = Self { shard: self.shard.with_expired(), ..self.clone() };
        let mut deleted = 0;
        loop {
            let portion = stored.items(&scan, &mut remaining, BATCH_PORTION, context).await;
            let Items { items, more, .. } =
                portion.map_err(|error| partial_failure(deleted, error))?;
            self.check_deadline(context).map_err(|error| partial_failure(deleted, error))?;
            let keys = items.into_iter().filter_map(|item| match item {
                EventualScanItem::Key { key, .. } | EventualScanItem::Name { key } => Some(key),
                EventualScanItem::Folded { .. } => None,
            });
            let writes = keys.map(|key| self.delete_unless_newer(key, before, context));
            let results = futures_util::future::join_all(writes).await;
            deleted += results.iter().filter(|result| matches!(result, Ok(true))).count() as u64;
            let errors = results.into_iter().filter_map(Result::err).collect();
            if let Some(error) = error_to_report(errors) {
                return Err(partial_failure(deleted, error));
            }
            if !more || step_end.has_passed() {
                return Ok((deleted, more.then(|| remaining.edge())));
            }
        }
    }

    /// Returns whether it has deleted the key.
    async fn delete_unless_newer(
        &self,
        key: Bytes,
        before: Option<&Cutoff>,
        context: &Context,
    ) -> Result<bool, ServiceError> {
        if let Some(Cutoff { time, known }) = before
            && !self
                .shard
                .has_version_before(&key, *time, Arc::clone(known))
                .await
                .map_err(read_failed)?
        {
            return Ok(false);
        }
        self.write(key, EventualWrite::from(KeyChange::Delete), context).await?;
        Ok(true)
    }

    pub(super) async fn admit_read(
        &self,
        kind: ReadKind,
        context: &Context,
    ) -> Result<ReadPermit<'_, impl Fn() -> Option<NamespaceId>>, ServiceError> {
        self.coordinator
            .admission_control
            .admit_read(kind, || Some(self.id), || ReadPath::Local, context)
            .await
    }

    pub(super) fn check_deadline(&self, context: &Context) -> Result<(), ServiceError> {
        if self.coordinator.env.clock.now() < context.deadline {
            return Ok(());
        }
        let reason = "the deadline passed before all keys were read".to_owned();
        Err(ErrorKind::Unavailable { reason }.into())
    }

    /// Returns at most `limit` items; `remaining` is then the part that remains.
    async fn items(
        &self,
        scan: &EventualScanRequest,
        remaining: &mut RemainingRange,
        limit: usize,
        context: &Context,
    ) -> Result<Items, ServiceError> {
        // The vector is read first, so that the items reflect it.
        let mut found =
            Items { items: Vec::new(), more: true, vector: self.shard.vector(), large: None };
        let mut bytes = 0;
        loop {
            let request = KeyPageRequest {
                from: remaining.from.clone(),
                to: remaining.to.clone(),
                reverse: remaining.reverse,
                limit: limit - found.items.len(),
                bytes_max: SCAN_PAGE_BYTES_MAX - bytes,
            };
            let page = self.page(scan, request, context).await?;
            let KeyPage { keys, next, next_is_large, .. } = page;
            let is_out_of_time = scan.siblings_only && keys.is_empty();
            let mut large = next.clone().filter(|_| next_is_large);
            if let Some(key) = &large
                && !self.shard.exists(key).map_err(read_failed)?
            {
                large = None;
            }
            let keys = keys.into_iter().map(|(key, view)| (key, Some(view)));
            for (key, view) in keys.chain(large.map(|key| (key, None))) {
                if !remaining.contains(&key) {
                    continue;
                }
                let item = match (common_prefix(scan, &key), view) {
                    (Some(prefix), _) => {
                        found.more = remaining.advance_past_prefix(&prefix);
                        EventualScanItem::Folded { prefix }
                    }
                    (None, Some(view)) => EventualScanItem::Key { key: key.clone(), view },
                    (None, None) if scan.keys_only => EventualScanItem::Name { key: key.clone() },
                    // A large key begins a page, so that no page waits for memory while it holds one.
                    (None, None) if !found.items.is_empty() => return Ok(found),
                    (None, None) => {
                        let read = self
                            .get_large(&key, usize::MAX, self.memory_wait(context), context)
                            .await?;
                        if read.view.content == KeyContent::Missing {
                            continue;
                        }
                        found.large = read.memory;
                        EventualScanItem::Key { key: key.clone(), view: read.view }
                    }
                };
                if remaining.contains(&key) {
                    remaining.advance_past(&key);
                }
                bytes += item.bytes();
                found.items.push(item);
                if !found.more {
                    return Ok(found);
                }
            }
            let Some(next) = next else { return Ok(Items { more: false, ..found }) };
            if remaining.contains(&next) {
                remaining.advance_past(&next);
            }
            // A page that the byte limit has ended is returned as it is; a scan that groups keys
            // continues, and so does one that has met a large key.
            let continues = (scan.delimiter.is_some() && !is_out_of_time) || next_is_large;
            if found.items.len() >= limit || bytes >= SCAN_PAGE_BYTES_MAX || !continues {
                return Ok(found);
            }
        }
    }

    async fn page(
        &self,
        scan: &EventualScanRequest,
        request: KeyPageRequest,
        context: &Context,
    ) -> Result<KeyPage, ServiceError> {
        if scan.siblings_only {
            return self.page_of_siblings(request, context).await;
        }
        self.shard.page_within(request, PAGE_KEY_BYTES).await.map_err(read_failed)
    }

    fn remaining_range(
        &self,
        scan: &EventualScanRequest,
        cursor: Option<&str>,
    ) -> Result<RemainingRange, ServiceError> {
        let cursor = cursor.map(|text| ScanCursor::decode(text, self.scope(), query(scan)));
        let cursor = cursor
            .transpose()
            .map_err(|error| ErrorKind::InvalidCursor { reason: error.to_string() })?;
        Ok(RemainingRange::of(scan, cursor.map(|cursor| cursor.edge)))
    }

    fn cursor(&self, scan: &EventualScanRequest, remaining: &RemainingRange) -> ScanCursor {
        ScanCursor { scope: self.scope(), query: query(scan), edge: remaining.edge(), view: None }
    }

    /// Returns the cluster and the namespace of valid cursors.
    pub(super) fn scope(&self) -> CursorScope {
        CursorScope { cluster: self.cluster, namespace: self.id, recorded_since: 0 }
    }
}

/// Returns the common prefix that stands for a key, if the key has the delimiter.
fn common_prefix(scan: &EventualScanRequest, key: &Bytes) -> Option<Bytes> {
    let delimiter = scan.delimiter.as_ref()?;
    let behind = key.get(scan.prefix_bytes..)?;
    let at = behind.windows(delimiter.len()).position(|window| window == delimiter)?;
    Some(key.slice(..scan.prefix_bytes + at + delimiter.len()))
}

/// Returns the hash of the query.
fn query(scan: &EventualScanRequest) -> u64 {
    let (from, to) = scan.range.bounds();
    let delimiter = scan.delimiter.clone().unwrap_or_default();
    let bound: &[u8] = to.map_or(&[], |to| to);
    let shape = [u8::from(scan.reverse), u8::from(to.is_some())];
    let skip = (scan.prefix_bytes as u64).to_be_bytes();
    let kind: &[u8] = if scan.siblings_only { b"siblings" } else { b"eventual" };
    query_hash(&[kind, from, bound, &shape, &skip, &delimiter])
}
