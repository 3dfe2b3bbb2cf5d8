//! Starts a merge with pages that were read for all groups together, and completes a page of the scan.

use bytes::Bytes;

use tetrarch_runtime::Instant;

use super::{MergeScan, MergedItem, share};
use crate::cursor::SnapshotPosition;
use crate::limits::SCAN_PAGE_BYTES_MAX;
use crate::replica_read::first_pages::{FirstPages, GroupAt};
use crate::replica_read::{PageQuery, ReplicaReadError};

impl MergeScan {
    /// Returns the groups of a new merge, and the query for their first pages; `None` if it needs none. That query
    /// has no late finishes, so the merge reads groups with any by itself.
    pub(crate) fn first_query(&self) -> Option<(Vec<GroupAt>, PageQuery)> {
        let query = self.page_query(self.cursors.first()?)?;
        let plain = self.cursors.iter().filter(|cursor| cursor.late.is_empty());
        Some((plain.map(|cursor| (cursor.group, cursor.at_least)).collect(), query))
    }

    /// Gives a new merge the responses to [`Self::first_query`].
    pub(crate) fn begin_with(&mut self, pages: FirstPages) {
        self.edge = Some(self.start());
        for (group, page) in pages {
            if let Ok(n) = self.cursors.binary_search_by_key(&group, |cursor| cursor.group) {
                self.queue(n, page);
            }
        }
    }

    /// Raises the indexes that the first pages of a new merge must reflect.
    pub(crate) fn require(&mut self, indexes: &SnapshotPosition) {
        for cursor in &mut self.cursors {
            cursor.at_least = cursor.at_least.max(indexes.get(&cursor.group).copied().unwrap_or(0));
        }
    }

    /// Returns the first items that need no request, and whether [`Self::has_more`] and a page of `limit`
    /// items need none either.
    pub(crate) fn take_buffered(&mut self, limit: usize) -> (Vec<MergedItem>, bool) {
        let queued: usize = self.cursors.iter().map(|cursor| cursor.queue.len()).sum();
        let mut taken = Vec::with_capacity(queued.min(limit));
        while taken.len() < limit
            && self.is_ready()
            && let Some(merged) = self.pop()
        {
            taken.push(merged);
        }
        let is_whole = self.has_all_pages() || (taken.len() == limit && !self.heads.is_empty());
        (taken, is_whole)
    }

    /// Drops all items, and returns to the first key of the same view.
    pub(crate) fn rewind(&mut self) {
        self.edge = Some(self.start());
        self.forget_buffered();
        for cursor in &mut self.cursors {
            cursor.next.clone_from(&self.edge);
        }
    }

    /// Adds items to a page until it is full or the merge ends.
    pub(crate) async fn complete(
        &mut self,
        page: &mut Vec<MergedItem>,
        limit: usize,
        deadline: Instant,
    ) -> Result<(), ReplicaReadError> {
        loop {
            let bytes: usize = page.iter().map(|merged| merged.item.bytes()).sum();
            let wanted = limit.saturating_sub(page.len());
            let unfinished = self.cursors.iter().filter(|cursor| cursor.next.is_some()).count();
            for cursor in &mut self.cursors {
                cursor.chunk = share(wanted, unfinished.max(1));
            }
            let taken =
                self.take(wanted, SCAN_PAGE_BYTES_MAX.saturating_sub(bytes), deadline).await?;
            if taken.is_empty() {
                return Ok(());
            }
            page.extend(taken);
        }
    }

    fn start(&self) -> Bytes {
        if self.plan.reverse { &self.plan.to } else { &self.plan.from }.clone()
    }
}
