//! Merges the rows of several groups into one ordered stream.
//!
//! Why it exists: in a spread namespace neighbouring keys are in different groups. Each group has a
//! cursor with a bounded queue; the next item is the smallest head (in reverse the largest), once
//! every cursor with more items shows one. Promises: each key once, in order; a prefix that several
//! groups have grouped is one item; every cursor stays at the index of its first page, where there
//! are views; the buffer and the pages on their way stay within [`MergeScan::bytes_max`], however many
//! groups there are: without room the merge drops the rows that it needs last, and reads them again in
//! their turn. Does not promise one instant across groups. Relies on [`ReplicaReader`].

mod first_pages;
mod view;

use std::cmp::Ordering;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::range::after;
use crate::cursor::SnapshotPosition;
use crate::limits::{
    MEMORY_SCAN_BYTES_MAX, SCAN_BUFFER_BYTES, SCAN_CHUNK_BYTES_MIN, SCAN_CHUNK_ROWS_MAX,
    SCAN_PAGE_BYTES_MAX, SCAN_PARALLEL_MAX,
};
use crate::replica_read::{
    PageItem, PageQuery, PageResponse, PrefixGrouping, ReplicaQuery, ReplicaReadError,
    ReplicaReader, RowFields, edge_after, read_page,
};
use tetrarch_model::GroupId;
use tetrarch_placement::limits::VALUE_BYTES_MAX;
use tetrarch_runtime::limits::KEY_BYTES_MAX;
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{Instant, boxed};

/// The most bytes of an item beside its key and value.
const ROW_OVERHEAD: usize = 1024;

/// The parameters of a merge.
#[derive(Clone, Debug)]
pub struct MergePlan {
    /// The first row key.
    pub from: Bytes,
    /// The row key below which all are.
    pub to: Bytes,
    /// Whether the order is descending.
    pub reverse: bool,
    /// The requested fields of each row.
    pub fields: RowFields,
    /// The grouping of rows into items.
    pub grouping: Option<PrefixGrouping>,
    /// Whether the later pages of a group have the same index as its first.
    pub views: bool,
    /// The approximate number of requested items, over all groups.
    pub hint: usize,
}

impl MergePlan {
    /// Returns the most bytes of an item.
    fn row_bytes(&self) -> usize {
        let value = if self.fields == RowFields::Keys { 0 } else { VALUE_BYTES_MAX };
        ROW_OVERHEAD + KEY_BYTES_MAX + value
    }

    /// Compares row keys in the order of the scan.
    fn compare(&self, a: &Bytes, b: &Bytes) -> Ordering {
        if self.reverse { b.cmp(a) } else { a.cmp(b) }
    }
}

/// An item with its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MergedItem {
    /// The group that has the key.
    pub group: GroupId,
    pub(crate) item: PageItem,
}

/// The cursor of one group.
#[derive(Debug)]
struct GroupCursor {
    group: GroupId,
    /// The index of its first page, once that has arrived, or as given.
    at: Option<u64>,
    at_least: u64,
    /// The entries after `at` whose writes belong to the view, ascending.
    late: Vec<u64>,
    queue: VecDeque<PageItem>,
    /// The start of the next page, or in reverse its end; `None`: there are no more pages.
    next: Option<Bytes>,
    /// The key of its next item, if that was read and dropped. The queue is then empty.
    dropped: Option<Bytes>,
    /// The number of items of the last page.
    last_page: usize,
    chunk: usize,
}

/// A merge in progress.
#[derive(Debug)]
pub struct MergeScan {
    reader: Arc<dyn ReplicaReader>,
    plan: MergePlan,
    cursors: Vec<GroupCursor>,
    /// The next item of each cursor that has one.
    heads: BTreeSet<(Bytes, usize)>,
    chunk_bytes: usize,
    /// The bytes of the queued items and of the keys of dropped ones.
    buffered: usize,
    /// The limit of those bytes, together with the pages on their way.
    buffer_max: usize,
    /// The values of `chunk_bytes` and `buffer_max` with as much memory as the merge can use.
    full_size: (usize, usize),
    epoch: u64,
    /// The row key from which the scan continues after the last item that was taken.
    edge: Option<Bytes>,
}

/// The indexes at which the cursors start.
#[derive(Clone, Debug)]
pub enum ScanStart {
    /// The current state, but not older than these indexes.
    Now(SnapshotPosition),
    /// The state at exactly these indexes.
    View(SnapshotPosition),
}

impl MergeScan {
    /// Creates the merge, without a request.
    pub fn new(reader: Arc<dyn ReplicaReader>, plan: MergePlan, start: ScanStart) -> Self {
        let edge = if plan.reverse { plan.to.clone() } else { plan.from.clone() };
        let (vector, fixed) = match start {
            ScanStart::Now(vector) => (vector, false),
            ScanStart::View(vector) => (vector, true),
        };
        let groups = vector.len().max(1);
        let chunk = share(plan.hint, groups);
        let row = plan.row_bytes();
        let chunk_bytes =
            (SCAN_BUFFER_BYTES / groups).max(SCAN_CHUNK_BYTES_MIN).min(2 * chunk * row);
        let buffer_max =
            (groups * (chunk_bytes + row)).min(MEMORY_SCAN_BYTES_MAX - SCAN_PAGE_BYTES_MAX - row);
        let empty = plan.from >= plan.to;
        let cursor = |(group, index): (GroupId, u64)| GroupCursor {
            group,
            at: fixed.then_some(index),
            at_least: index,
            late: Vec::new(),
            queue: VecDeque::new(),
            // The first page is requested in any case, since it determines the view.
            next: (!empty || !fixed).then(|| edge.clone()),
            dropped: None,
            last_page: 0,
            chunk,
        };
        Self {
            reader,
            cursors: vector.into_iter().map(cursor).collect(),
            plan,
            heads: BTreeSet::new(),
            chunk_bytes,
            buffered: 0,
            buffer_max,
            full_size: (chunk_bytes, buffer_max),
            epoch: 0,
            edge: None,
        }
    }

    /// Returns the newest epoch in the responses of the groups.
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns the next items, at least one if there are any: no more than `limit`, about `bytes`
    /// of them. Not cancel-safe, and unusable after an error: the items that were taken are lost.
    #[boxed]
    pub async fn take(
        &mut self,
        limit: usize,
        bytes: usize,
        deadline: Instant,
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

    /// Returns the memory to reserve for [`Self::take`]: the taken items, the buffer, and the pages on
    /// their way.
    pub(crate) fn bytes_max(&self, limit: usize, bytes: usize) -> usize {
        let row = self.plan.row_bytes();
        self.full_size.1 + (bytes + row).min(limit.saturating_mul(row))
    }

    /// Fits the buffer into a reservation that also holds the items of a [`Self::take`] of so many
    /// bytes. With less than [`Self::bytes_max`] the merge reads shorter pages, and fewer at a time.
    pub fn fit_into(&mut self, reserved: usize, bytes: usize) {
        let row = self.plan.row_bytes();
        let capacity_left = reserved.saturating_sub(bytes + row);
        (self.chunk_bytes, self.buffer_max) = self.full_size;
        if capacity_left < self.buffer_max {
            let chunk_bytes = (capacity_left / 2).saturating_sub(row).max(SCAN_CHUNK_BYTES_MIN);
            (self.chunk_bytes, self.buffer_max) =
                (self.chunk_bytes.min(chunk_bytes), capacity_left);
        }
    }

    /// Returns the bytes of the items that were read and not taken yet.
    pub(crate) const fn buffered_bytes(&self) -> usize {
        self.buffered
    }

    /// Drops the items that were read and not taken yet; the groups are asked for them again.
    pub(crate) fn forget_buffered(&mut self) {
        let Some(edge) = &self.edge else { return };
        for cursor in &mut self.cursors {
            if cursor.dropped.take().is_some() || !cursor.queue.is_empty() {
                cursor.queue = VecDeque::new();
                cursor.next = Some(edge.clone());
            }
        }
        self.heads.clear();
        self.buffered = 0;
    }

    /// Returns whether every group has sent its last page.
    pub(crate) fn has_all_pages(&self) -> bool {
        self.cursors.iter().all(|cursor| cursor.next.is_none())
    }

    /// Returns whether more items follow.
    pub(crate) async fn has_more(&mut self, deadline: Instant) -> Result<bool, ReplicaReadError> {
        if self.heads.is_empty() {
            self.fill(deadline).await?;
        }
        Ok(!self.heads.is_empty())
    }

    fn is_ready(&self) -> bool {
        !self.cursors.iter().any(|cursor| self.may_be_next(cursor))
    }

    /// Returns whether the next item of the merge may be one that the cursor has yet to read.
    fn may_be_next(&self, cursor: &GroupCursor) -> bool {
        if !cursor.queue.is_empty() || cursor.next.is_none() {
            return false;
        }
        let first = if self.plan.reverse { self.heads.last() } else { self.heads.first() };
        let known = cursor.dropped.as_ref().zip(first);
        known.is_none_or(|(dropped, (head, _))| self.plan.compare(dropped, head).is_le())
    }

    fn pop(&mut self) -> Option<MergedItem> {
        let (key, n) = self.pop_smallest()?;
        let cursor = self.cursors.get_mut(n)?;
        let item = cursor.queue.pop_front()?;
        let group = cursor.group;
        self.buffered -= item.bytes();
        self.update_heap(n);
        if item.row.is_none() {
            // Other groups may have grouped the same prefix.
            while self.heads.range((key.clone(), 0)..=(key.clone(), usize::MAX)).next().is_some() {
                let Some((_, other)) = self.pop_smallest() else { break };
                if let Some(cursor) = self.cursors.get_mut(other) {
                    self.buffered -= cursor.queue.pop_front().map_or(0, |same| same.bytes());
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

    /// Requests pages until the next item is known, as many at a time as the buffer has room for.
    async fn fill(&mut self, deadline: Instant) -> Result<(), ReplicaReadError> {
        let reader = Arc::clone(&self.reader);
        let read =
            async |(n, group, query)| (n, read_page(reader.as_ref(), group, query, deadline).await);
        while !self.is_ready() {
            if !self.has_capacity_for(1) {
                self.drop_last_needed();
            }
            let mut wanted = self.cursors_to_refill().into_iter();
            let mut running = FuturesUnordered::new();
            running.extend(wanted.next().and_then(|n| self.replica_query(n)).map(&read));
            loop {
                while running.len() < SCAN_PARALLEL_MAX
                    && self.has_capacity_for(running.len() + 1)
                    && let Some(n) = wanted.next()
                {
                    running.extend(self.replica_query(n).map(&read));
                }
                let Some((n, response)) = running.next().await else { break };
                self.queue(n, response?);
            }
        }
        Ok(())
    }

    fn has_capacity_for(&self, pages: usize) -> bool {
        self.buffered + pages * (self.chunk_bytes + self.plan.row_bytes()) <= self.buffer_max
    }

    /// Returns the cursors to request a page for, the most urgent first. Cursors that will soon be
    /// empty are among them: otherwise the merge would wait for each of them in turn.
    fn cursors_to_refill(&self) -> Vec<usize> {
        let (mut empty, mut dropped, mut low) = (Vec::new(), Vec::new(), Vec::new());
        for (n, cursor) in self.cursors.iter().enumerate() {
            match (&cursor.dropped, self.may_be_next(cursor)) {
                (None, true) => empty.push(n),
                (Some(key), true) => dropped.push((key, n)),
                (None, false)
                    if cursor.next.is_some() && cursor.queue.len() <= cursor.last_page / 2 =>
                {
                    low.push(n);
                }
                (_, false) => {}
            }
        }
        dropped.sort_by(|(a, _), (b, _)| self.plan.compare(a, b));
        // More of them would be dropped again before their turn.
        let dropped = dropped.into_iter().take(SCAN_PARALLEL_MAX / 2).map(|(_, n)| n);
        empty.into_iter().chain(dropped).chain(low).collect()
    }

    /// Frees half of the buffer by dropping the items that come last. The first item stays, and so does
    /// a grouped item at the head of a queue: it is no more than a key.
    fn drop_last_needed(&mut self) {
        let mut items: Vec<&PageItem> = self.cursors.iter().flat_map(|it| &it.queue).collect();
        items.sort_by(|a, b| self.plan.compare(&a.key, &b.key));
        let mut bytes = 0;
        let kept = items.iter().take_while(|item| {
            let is_first = bytes == 0;
            bytes += item.bytes();
            is_first || bytes <= self.buffer_max / 2
        });
        let Some(last_kept) = kept.last().map(|item| item.key.clone()) else { return };
        for (n, cursor) in self.cursors.iter_mut().enumerate() {
            let kept =
                cursor.queue.partition_point(|it| self.plan.compare(&it.key, &last_kept).is_le());
            let kept =
                kept.max(usize::from(cursor.queue.front().is_some_and(|it| it.row.is_none())));
            let dropped = cursor.queue.split_off(kept);
            let Some(first) = dropped.front() else { continue };
            self.buffered -= dropped.iter().map(PageItem::bytes).sum::<usize>();
            cursor.last_page = 0;
            if let Some(last) = cursor.queue.back() {
                cursor.next = edge_after(last, self.plan.reverse);
                continue;
            }
            self.heads.remove(&(first.key.clone(), n));
            // A copy, because the key may share its memory with the row.
            let key = Bytes::copy_from_slice(&first.key);
            self.buffered += key.len();
            cursor.next = Some(if self.plan.reverse { after(&key) } else { key.clone() });
            cursor.dropped = Some(key);
        }
    }

    fn replica_query(&self, n: usize) -> Option<(usize, GroupId, ReplicaQuery)> {
        let cursor = self.cursors.get(n)?;
        Some((n, cursor.group, ReplicaQuery::page(self.page_query(cursor)?, &cursor.late)))
    }

    fn page_query(&self, cursor: &GroupCursor) -> Option<PageQuery> {
        let edge = cursor.next.clone()?;
        let (from, to) = match self.plan.reverse {
            true => (self.plan.from.clone(), edge),
            false => (edge, self.plan.to.clone()),
        };
        Some(PageQuery {
            from,
            to,
            reverse: self.plan.reverse,
            at: cursor.at.filter(|_| !planted::active(Bug::ScanMixesViews)),
            at_least: cursor.at_least,
            limit: cursor.chunk,
            bytes_max: self.chunk_bytes,
            fields: self.plan.fields,
            grouping: self.plan.grouping.clone(),
        })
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
        self.buffered += response.items.iter().map(PageItem::bytes).sum::<usize>();
        self.buffered -= cursor.dropped.take().map_or(0, |key| key.len());
        cursor.last_page = response.items.len();
        cursor.chunk = cursor.chunk.saturating_mul(2).min(SCAN_CHUNK_ROWS_MAX);
        let was_empty = cursor.queue.is_empty();
        cursor.queue.extend(response.items);
        if was_empty {
            self.update_heap(n);
        }
    }
}

/// Returns the items to request from each group, so that they most likely include the next `wanted` of all
/// groups. Keys are hashed to groups, so this is the mean and three standard deviations of a binomial distribution.
fn share(wanted: usize, groups: usize) -> usize {
    let mean = (wanted / groups).min(SCAN_CHUNK_ROWS_MAX);
    (mean + 3 * (mean - mean / groups).isqrt() + 4).min(SCAN_CHUNK_ROWS_MAX)
}

/// Returns the row key from which a scan continues after an item.
pub(crate) fn edge_of(merged: &MergedItem, reverse: bool) -> Option<Bytes> {
    edge_after(&merged.item, reverse)
}
