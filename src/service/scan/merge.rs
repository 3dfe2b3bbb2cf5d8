//! Merges the rows of several groups into one ordered stream.
//!
//! Why it exists: in a spread namespace neighbouring keys are in different groups. Each group has a
//! cursor with a bounded queue; the next item is the smallest head (in reverse the largest), once
//! every cursor with more items shows one. Promises: each key once, in order; a prefix that several
//! groups have grouped is one item; every cursor stays at the index of its first page, where there
//! are views; the buffer is bounded by [`SCAN_BUFFER_BYTES`] and a row for each group. Does not
//! promise one instant across groups. Relies on [`ReplicaReader`].

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;

use crate::cursor::Vector;
use crate::limits::{
    MEMORY_SCAN_BYTES_MAX, SCAN_BUFFER_BYTES, SCAN_CHUNK_BYTES_MIN, SCAN_CHUNK_ROWS_MAX,
    SCAN_PARALLEL_MAX,
};
use crate::replica_read::{
    PageItem, PageQuery, PageResponse, PrefixGrouping, ReplicaQuery, ReplicaReadError,
    ReplicaReader, RowFields, edge_after, read_page,
};
use tetrarch_model::GroupId;
use tetrarch_placement::limits::VALUE_BYTES_MAX;
use tetrarch_runtime::Moment;
use tetrarch_runtime::limits::KEY_BYTES_MAX;
use tetrarch_runtime::planted::{self, Bug};

/// The parameters of a merge.
#[derive(Clone, Debug)]
pub(crate) struct MergePlan {
    /// The first row key.
    pub(crate) from: Bytes,
    /// The row key below which all are.
    pub(crate) to: Bytes,
    /// Whether the order is descending.
    pub(crate) reverse: bool,
    /// The requested fields of each row.
    pub(crate) fields: RowFields,
    /// The grouping of rows into items.
    pub(crate) grouping: Option<PrefixGrouping>,
    /// Whether the later pages of a group have the same index as its first.
    pub(crate) views: bool,
    /// The approximate number of requested items, over all groups.
    pub(crate) hint: usize,
}

/// An item with its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MergedItem {
    pub(crate) group: GroupId,
    pub(crate) item: PageItem,
}

/// The cursor of one group.
#[derive(Debug)]
struct GroupCursor {
    group: GroupId,
    /// The index of its first page, once that has arrived, or as given.
    at: Option<u64>,
    at_least: u64,
    queue: VecDeque<PageItem>,
    /// The start of the next page, or in reverse its end; `None`: there are no more pages.
    next: Option<Bytes>,
    /// The number of items of the last page.
    last_page: usize,
    chunk: usize,
}

/// A merge in progress.
#[derive(Debug)]
pub(crate) struct MergeScan {
    reader: Arc<dyn ReplicaReader>,
    plan: MergePlan,
    cursors: Vec<GroupCursor>,
    /// The next item of each cursor that has one.
    heads: BTreeSet<(Bytes, usize)>,
    chunk_bytes: usize,
    epoch: u64,
    /// The row key from which the scan continues after the last item that was taken.
    edge: Option<Bytes>,
}

/// The indexes at which the cursors start.
#[derive(Clone, Debug)]
pub(crate) enum ScanStart {
    /// The current state, but not older than these indexes.
    Now(Vector),
    /// The state at exactly these indexes.
    View(Vector),
}

impl MergeScan {
    /// Creates the merge, without a request.
    pub(crate) fn new(reader: Arc<dyn ReplicaReader>, plan: MergePlan, start: ScanStart) -> Self {
        let edge = if plan.reverse { plan.to.clone() } else { plan.from.clone() };
        let (vector, fixed) = match start {
            ScanStart::Now(vector) => (vector, false),
            ScanStart::View(vector) => (vector, true),
        };
        let groups = vector.len().max(1);
        let chunk = (plan.hint / groups).saturating_add(plan.hint / groups / 4 + 8);
        let chunk = chunk.min(SCAN_CHUNK_ROWS_MAX);
        let empty = plan.from >= plan.to;
        let cursor = |(group, index): (GroupId, u64)| GroupCursor {
            group,
            at: fixed.then_some(index),
            at_least: index,
            queue: VecDeque::new(),
            // The first page is requested in any case, since it determines the view.
            next: (!empty || !fixed).then(|| edge.clone()),
            last_page: 0,
            chunk,
        };
        Self {
            reader,
            cursors: vector.into_iter().map(cursor).collect(),
            plan,
            heads: BTreeSet::new(),
            chunk_bytes: (SCAN_BUFFER_BYTES / groups).max(SCAN_CHUNK_BYTES_MIN),
            epoch: 0,
            edge: None,
        }
    }

    /// Returns the index of each group; known once the first items have been taken.
    pub(crate) fn view(&self) -> Vector {
        self.cursors
            .iter()
            .map(|cursor| (cursor.group, cursor.at.unwrap_or(cursor.at_least)))
            .collect()
    }

    /// Returns the newest epoch in the responses of the groups.
    pub(crate) const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the next items, at least one if there are any: no more than `limit`, about `bytes`
    /// of them. Not cancel-safe, and unusable after an error: the items that were taken are lost.
    pub(crate) async fn take(
        &mut self,
        limit: usize,
        bytes: usize,
        deadline: Moment,
    ) -> Result<Vec<MergedItem>, ReplicaReadError> {
        let mut taken = Vec::new();
        let mut size = 0;
        while taken.len() < limit && size < bytes {
            // Buffered items are returned before the merge waits for more.
            if !self.is_ready() {
                if !taken.is_empty() && taken.len() >= limit / 2 {
                    break;
                }
                self.fill(deadline).await?;
            }
            let Some(merged) = self.pop() else { break };
            size += merged.item.bytes();
            taken.push(merged);
        }
        if let Some(last) = taken.last() {
            self.edge = edge_of(last, self.plan.reverse);
        }
        Ok(taken)
    }

    /// Returns the memory to reserve for [`Self::take`]: the taken items, the buffer, and a row for
    /// each group.
    pub(crate) fn bytes_max(&self, limit: usize, bytes: usize) -> usize {
        let value = if self.plan.fields == RowFields::Keys { 0 } else { VALUE_BYTES_MAX };
        let row = KEY_BYTES_MAX + value;
        let of_cursor = |cursor: &GroupCursor| self.chunk_bytes.min(2 * cursor.chunk * row) + row;
        let buffer: usize = self.cursors.iter().map(of_cursor).sum();
        (buffer + bytes.min(limit.saturating_mul(row))).min(MEMORY_SCAN_BYTES_MAX)
    }

    /// Returns the bytes of the items that were read and not taken yet.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.cursors.iter().flat_map(|cursor| &cursor.queue).map(PageItem::bytes).sum()
    }

    /// Drops the items that were read and not taken yet; the groups are asked for them again.
    pub(crate) fn forget_buffered(&mut self) {
        let Some(edge) = &self.edge else { return };
        for cursor in self.cursors.iter_mut().filter(|cursor| !cursor.queue.is_empty()) {
            cursor.queue = VecDeque::new();
            cursor.next = Some(edge.clone());
        }
        self.heads.clear();
    }

    /// Returns whether every group has sent its last page.
    pub(crate) fn has_all_pages(&self) -> bool {
        self.cursors.iter().all(|cursor| cursor.next.is_none())
    }

    /// Returns whether more items follow.
    pub(crate) async fn has_more(&mut self, deadline: Moment) -> Result<bool, ReplicaReadError> {
        if self.heads.is_empty() {
            self.fill(deadline).await?;
        }
        Ok(!self.heads.is_empty())
    }

    fn is_ready(&self) -> bool {
        self.cursors.iter().all(|cursor| !cursor.queue.is_empty() || cursor.next.is_none())
    }

    fn pop(&mut self) -> Option<MergedItem> {
        let (key, n) = self.pop_smallest()?;
        let cursor = self.cursors.get_mut(n)?;
        let item = cursor.queue.pop_front()?;
        let group = cursor.group;
        self.update_heap(n);
        if item.row.is_none() {
            // Other groups may have grouped the same prefix.
            while self.heads.range((key.clone(), 0)..=(key.clone(), usize::MAX)).next().is_some() {
                let Some((_, other)) = self.pop_smallest() else { break };
                if let Some(cursor) = self.cursors.get_mut(other) {
                    cursor.queue.pop_front();
                }
                self.update_heap(other);
            }
        }
        Some(MergedItem { group, item })
    }

    fn pop_smallest(&mut self) -> Option<(Bytes, usize)> {
        if self.plan.reverse { self.heads.pop_last() } else { self.heads.pop_first() }
    }

    fn update_heap(&mut self, n: usize) {
        if let Some(head) = self.cursors.get(n).and_then(|cursor| cursor.queue.front()) {
            self.heads.insert((head.key.clone(), n));
        }
    }

    /// Requests pages until every cursor with more items shows one. Cursors that will soon be empty
    /// are refilled too: otherwise the merge would wait for each of them in turn.
    async fn fill(&mut self, deadline: Moment) -> Result<(), ReplicaReadError> {
        while !self.is_ready() {
            let low: Vec<usize> =
                (0..self.cursors.len()).filter(|n| self.needs_refill(*n)).collect();
            let queries: Vec<_> = low.into_iter().filter_map(|n| self.page_query(n)).collect();
            let reader = &self.reader;
            let mut responses = futures_util::stream::iter(queries)
                .map(|(n, group, query)| async move {
                    (
                        n,
                        read_page(reader.as_ref(), group, ReplicaQuery::Page(query), deadline)
                            .await,
                    )
                })
                .buffer_unordered(SCAN_PARALLEL_MAX);
            let mut found = Vec::new();
            while let Some((n, response)) = responses.next().await {
                found.push((n, response?));
            }
            drop(responses);
            for (n, response) in found {
                self.queue(n, response);
            }
        }
        Ok(())
    }

    fn needs_refill(&self, n: usize) -> bool {
        let Some(cursor) = self.cursors.get(n) else { return false };
        cursor.next.is_some() && cursor.queue.len() <= cursor.last_page / 2
    }

    fn page_query(&self, n: usize) -> Option<(usize, GroupId, PageQuery)> {
        let cursor = self.cursors.get(n)?;
        let edge = cursor.next.clone()?;
        let (from, to) = match self.plan.reverse {
            true => (self.plan.from.clone(), edge),
            false => (edge, self.plan.to.clone()),
        };
        let query = PageQuery {
            from,
            to,
            reverse: self.plan.reverse,
            at: cursor.at.filter(|_| !planted::active(Bug::ScanMixesViews)),
            at_least: cursor.at_least,
            limit: cursor.chunk,
            bytes_max: self.chunk_bytes,
            fields: self.plan.fields,
            grouping: self.plan.grouping.clone(),
        };
        Some((n, cursor.group, query))
    }

    fn queue(&mut self, n: usize, response: PageResponse) {
        let Some(cursor) = self.cursors.get_mut(n) else { return };
        self.epoch = self.epoch.max(response.epoch);
        if self.plan.views {
            cursor.at = Some(response.at);
        } else {
            cursor.at_least = response.at;
        }
        cursor.next = response.next;
        cursor.last_page = response.items.len();
        cursor.chunk = cursor.chunk.saturating_mul(2).min(SCAN_CHUNK_ROWS_MAX);
        let was_empty = cursor.queue.is_empty();
        cursor.queue.extend(response.items);
        if was_empty {
            self.update_heap(n);
        }
    }
}

/// Returns the row key from which a scan continues after an item.
pub(crate) fn edge_of(merged: &MergedItem, reverse: bool) -> Option<Bytes> {
    edge_after(&merged.item, reverse)
}
