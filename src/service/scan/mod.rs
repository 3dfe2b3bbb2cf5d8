//! Scans ranges of keys in order: in pages or as a stream, counted, grouped by a delimiter; and
//! deletes ranges.
//!
//! ```text
//!   scan, scan_stream, count ---> NamespaceGroups ---> MergeScan ---> a cursor for each group
//! ```
//!
//! Promises: every page of a cursor, and all of a stream, are of one view: for each group the state at one index. A
//! linearizable view has all that was acknowledged before the scan began, and each transaction whole or not at all
//! (`start`). The indexes of two groups are of a common instant only in a snapshot. A trimmed view is an error, never a
//! mixture. Without a history, only a linearizable scan has a view, which moves on past writes of single keys
//! (`renewal`). In other scans each page then shows the current rows.

mod count;
pub mod delete;
pub mod merge;
pub mod range;
mod renewal;
mod resume;
mod short_cursor;
mod start;
pub(crate) mod steps;
mod stream;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use bytes::{Buf, Bytes};
use futures_util::FutureExt;

use super::causal_cut::CausalCut;
use super::cursor::{edge_within, query_hash};
use super::error::{ErrorKind, ServiceError};
use super::history::deadlines::{Deadlines, Expiry};
use super::memory::{Purpose, Reservation};
use super::overload::{ReadKind, ReadPath};
use super::query_context::QueryContext;
use super::replica_read::namespace_groups::NamespaceGroups;
use super::replica_read::{PrefixGrouping, RowFields};
use super::resharding::TagGroups;
use super::session::Session;
use super::{Context, ReadMode, Service};
use crate::across_resharding;
use crate::limits::{RETRY_PAUSE_FIRST, SCAN_LIMIT_MAX, SCAN_PAGE_BYTES_MAX};
use merge::{MergePlan, MergeScan, MergedItem, ScanStart, edge_of};
use start::OpenScan;
use tetrarch_model::{GroupId, Row, split_data_key};
use tetrarch_runtime::{CollectBTree, Instant, boxed};

pub use count::CountResult;
pub use delete::RangeDeleted;
pub use range::KeyRange;
pub use short_cursor::CursorCapacity;
pub(crate) use start::ScanOpener;
pub use steps::Stepping;
pub use stream::ScanStream;

/// A scan: its keys, and the form of the result.
#[derive(Clone, Debug, Default)]
pub struct ScanRequest {
    /// The keys.
    pub range: KeyRange,
    /// The length of the prefix after which the delimiter is searched.
    pub prefix_bytes: usize,
    /// Whether the order is descending.
    pub reverse: bool,
    /// The requested fields of each row.
    pub fields: RowFields,
    /// The delimiter: keys that are equal up to its first occurrence after the prefix become one
    /// item.
    pub delimiter: Option<Bytes>,
    /// The consistency of the first page.
    pub read: ReadMode,
    /// Whether the view is one state of all groups; it is then linearizable.
    pub snapshot: bool,
    /// Whether the items have the deadlines of their TTLs.
    pub deadlines: bool,
}

/// A key with its row, or a group of keys with a common prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// A key.
    Key {
        /// The key.
        key: Bytes,
        /// The group that its ETag names.
        group: GroupId,
        /// Its row, without the value if only the other fields were requested; `None` when only
        /// keys were.
        row: Option<Row>,
        /// When this value expires, if that was requested.
        expiry: Option<Expiry>,
    },
    /// All keys with this prefix, as one item.
    Folded {
        /// The prefix, which ends with the delimiter.
        prefix: Bytes,
    },
}

impl Item {
    fn bytes(&self) -> usize {
        match self {
            Self::Key { key, row, .. } => key.len() + row.as_ref().map_or(0, |row| row.value.len()),
            Self::Folded { prefix } => prefix.len(),
        }
    }
}

/// A page of a view.
#[derive(Debug)]
pub struct ScanPage {
    /// The items, in order.
    pub items: Vec<Item>,
    /// The cursor of the next page; `None`: this is the last one.
    pub next: Option<String>,
    /// The index of each group.
    pub view: Session,
    /// The memory of the items.
    pub memory: Reservation,
}

impl Service {
    /// Returns one page of a scan: the first, or the one at the cursor.
    ///
    /// # Errors
    ///
    /// `InvalidCursor`, `CursorGone`, or the error of a group. Scans have no effect.
    #[boxed]
    pub async fn scan(
        &self,
        name: &str,
        request: ScanRequest,
        limit: usize,
        cursor: Option<&str>,
        context: Context,
    ) -> Result<ScanPage, ServiceError> {
        let limit = limit.clamp(1, SCAN_LIMIT_MAX);
        let attempt = || self.scan_page(name, &request, limit, cursor, &context);
        // A later page needs no quorum: its cursor has the view.
        let read = if cursor.is_some() { ReadMode::Stale } else { request.read };
        let path = || self.scan_path(name, read, &context);
        let permit = self
            .admission_control()
            .admit_read(ReadKind::Page, || self.namespace_id(name), path, &context)
            .await?;
        let page = self.read_view(cursor.is_none(), &context, attempt).await;
        permit.finish(page, |page| page.items.iter().map(Item::bytes).sum())
    }

    /// Returns what a scan of a namespace waits for.
    fn scan_path(&self, name: &str, read: ReadMode, context: &Context) -> ReadPath {
        let Some(catalog) = self.catalog() else { return ReadPath::Network };
        let Some(entry) = catalog.namespaces.get(name) else { return ReadPath::Network };
        let groups = NamespaceGroups::of_entry(&catalog, name, entry).groups;
        let needed = groups.into_iter().map(|group| (group, context.session.of(group)));
        self.coordinator.read_path(needed, read)
    }

    async fn scan_page(
        &self,
        name: &str,
        request: &ScanRequest,
        limit: usize,
        cursor: Option<&str>,
        context: &Context,
    ) -> Result<ScanPage, ServiceError> {
        self.coordinator.catch_up_with_session(|routes| routes.is_home(name), context).await?;
        loop {
            let namespace = self.query_context.namespace_groups(name, context.deadline).await?;
            let scan = Scan { query_context: &self.query_context, namespace: &namespace, request };
            let opener = ScanOpener { service: self, scan: &scan, hint: limit, context };
            let OpenScan { mut merge, mut memory, view_ms } = opener.open(cursor).await?;
            let (mut items, is_whole) = merge.take_buffered(limit);
            if !is_whole {
                let bytes = merge.bytes_max(limit, SCAN_PAGE_BYTES_MAX);
                if !memory.try_grow_to(bytes) {
                    // A holder must not wait for more.
                    items.clear();
                    merge.rewind();
                    memory.resize(0);
                    memory = self.reserve_for_scan(bytes, context).await?;
                }
                merge
                    .complete(&mut items, limit, context.deadline)
                    .boxed()
                    .await
                    .map_err(|error| scan.read_error(error))?;
            }
            let page = scan.page(&mut merge, view_ms, items, memory, context.deadline).await?;
            if self.query_context.is_current(&namespace, merge.epoch(), context.deadline).await? {
                return Ok(page);
            }
        }
    }

    /// Reads from a view. If the client does not know it yet, a view that is gone is replaced by a newer one: a full
    /// disk keeps hardly any history, and a resharding removes groups.
    async fn read_view<T, F: Future<Output = Result<T, ServiceError>>>(
        &self,
        is_new: bool,
        context: &Context,
        attempt: impl Fn() -> F,
    ) -> Result<T, ServiceError> {
        loop {
            let error = match across_resharding!(self.coordinator, context, attempt().await) {
                Err(error) if is_new && matches!(error.kind, ErrorKind::CursorGone { .. }) => error,
                result => return result,
            };
            if self.env().clock.now() + RETRY_PAUSE_FIRST >= context.deadline {
                return Err(error);
            }
            tokio::time::sleep(RETRY_PAUSE_FIRST).await;
        }
    }

    /// Reserves the memory of a scan; waits for at most half of the remaining time.
    pub async fn reserve_for_scan(
        &self,
        bytes: usize,
        context: &Context,
    ) -> Result<Reservation, ServiceError> {
        let wait = context.deadline.since(self.env().clock.now()) / 2;
        Ok(self.memory().reserve_for(Purpose::Scan, bytes, wait).await?)
    }
}

/// One scan of one namespace.
#[derive(Debug)]
pub struct Scan<'a> {
    /// Reads the replicas.
    pub query_context: &'a QueryContext,
    /// The namespace.
    pub namespace: &'a NamespaceGroups,
    /// The request.
    pub request: &'a ScanRequest,
}

impl Scan<'_> {
    fn plan(&self, hint: usize) -> MergePlan {
        let (from, to) = self.request.range.row_bounds(self.namespace.id);
        let key_at = tetrarch_model::data_key(self.namespace.id, b"").len();
        let skip = key_at + self.request.prefix_bytes;
        let delimiter = self.request.delimiter.clone();
        MergePlan {
            from,
            to,
            reverse: self.request.reverse,
            fields: self.request.fields,
            grouping: delimiter.map(|delimiter| PrefixGrouping { skip, delimiter }),
            views: self.namespace.recorded,
            hint,
        }
    }

    async fn page(
        &self,
        merge: &mut MergeScan,
        view_ms: u64,
        taken: Vec<MergedItem>,
        memory: Reservation,
        deadline: Instant,
    ) -> Result<ScanPage, ServiceError> {
        let more = merge.has_more(deadline).await.map_err(|error| self.read_error(error))?;
        let reverse = self.request.reverse;
        let edge = taken.last().filter(|_| more).and_then(|last| edge_of(last, reverse));
        let view = merge.cut().reach();
        let next = edge.map(|edge| self.cursor(edge, merge, view_ms).encode());
        let mut items = Vec::with_capacity(taken.len());
        for merged in taken {
            items.push(item(merged, self.namespace.tags)?);
        }
        if self.request.deadlines {
            let Self { query_context, namespace, .. } = *self;
            Deadlines { query_context, namespace, view: &view, until: deadline }
                .add_to(&mut items)
                .boxed()
                .await?;
        }
        Ok(ScanPage { items, next, view: view.into_iter().collect(), memory })
    }

    /// Returns the hash of the query.
    pub(super) fn query(&self) -> u64 {
        let plan = self.plan(0);
        let (skip, delimiter) = plan
            .grouping
            .map_or((0, Bytes::new()), |grouping| (grouping.skip as u64, grouping.delimiter));
        let reverse = [u8::from(plan.reverse) | u8::from(self.request.snapshot) << 1];
        query_hash(&[&plan.from, &plan.to, &reverse, &skip.to_be_bytes(), &delimiter])
    }

    /// Starts the scan at its first key, for a caller that needs no whole transactions.
    #[boxed]
    pub async fn begin(&self, hint: usize, context: &Context) -> Result<MergeScan, ServiceError> {
        Ok(self.merge(ScanStart::Now(self.min_indexes(context).await?), hint))
    }

    fn merge(&self, start: ScanStart, hint: usize) -> MergeScan {
        MergeScan::new(Arc::clone(&self.query_context.reader), self.plan(hint), start)
    }

    fn merge_of_cut(&self, cut: &CausalCut, hint: usize) -> MergeScan {
        MergeScan::of_cut(Arc::clone(&self.query_context.reader), self.plan(hint), cut)
    }

    fn plan_from(&self, edge: Bytes, hint: usize) -> MergePlan {
        let mut plan = self.plan(hint);
        let edge = edge_within(edge, &plan.from, Some(&plan.to));
        *(if plan.reverse { &mut plan.to } else { &mut plan.from }) = edge;
        plan
    }

    /// Continues the scan from a row key, in a view.
    pub(super) fn continue_in(&self, cut: &CausalCut, edge: Bytes, hint: usize) -> MergeScan {
        MergeScan::of_cut(Arc::clone(&self.query_context.reader), self.plan_from(edge, hint), cut)
    }

    /// Continues a scan that has no view from a row key, with the current rows.
    fn continue_without_view(&self, edge: Bytes, hint: usize) -> MergeScan {
        let start =
            ScanStart::Now(self.groups().into_iter().map(|group| (group, 0)).collect_btree());
        MergeScan::new(Arc::clone(&self.query_context.reader), self.plan_from(edge, hint), start)
    }
}

/// Returns the item for a merged row.
pub fn item(merged: MergedItem, tags: TagGroups) -> Result<Item, ServiceError> {
    let MergedItem { group, item } = merged;
    let broken = |reason: &str| {
        ServiceError::from(ErrorKind::Internal { reason: reason.to_owned() })
            .with_group(group, None)
    };
    let (_, key) =
        split_data_key(&item.key).ok_or_else(|| broken("a scan found a row that is not a key"))?;
    let (before, mut key) = (item.key.len() - key.len(), item.key);
    key.advance(before);
    let Some(bytes) = item.row else { return Ok(Item::Folded { prefix: key }) };
    let group = tags.of_key(&key, group);
    if bytes.is_empty() {
        return Ok(Item::Key { key, group, row: None, expiry: None });
    }
    let row = Row::decode(&bytes).map_err(|error| broken(&error.to_string()))?;
    Ok(Item::Key { key, group, row: Some(row), expiry: None })
}
