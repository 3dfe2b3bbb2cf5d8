//! Starts a scan: chooses its groups and their indexes, and reads their first pages.
//!
//! Promises: after its first attempt, a scan holds no memory while it waits for a read index. Relies on
//! `replica_read::first_pages`; a group that it leaves out is asked by itself.

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};

use tetrarch_model::GroupId;
use tetrarch_placement::Feature;
use tetrarch_runtime::CollectBTree;

use super::Scan;
use super::merge::{MergeScan, ScanStart};
use crate::cursor::SnapshotPosition;
use crate::error::ServiceError;
use crate::memory::Reservation;
use crate::replica_read::limits::{FIRST_PAGES_BYTES_MAX, READ_INDEXES_PARALLEL_MAX};
use crate::replica_read::{read_index, scan_error};
use crate::{Context, ReadMode, Service};

impl Service {
    /// Returns the merge of a scan from its first key or from a cursor, and the memory of the items that it has read.
    pub(super) async fn open_scan(
        &self,
        scan: &Scan<'_>,
        hint: usize,
        cursor: Option<&str>,
        context: &Context,
    ) -> Result<(MergeScan, Reservation), ServiceError> {
        let mut is_linearizable = false;
        let mut merge = if let Some(text) = cursor {
            scan.resume(text, hint, context.deadline).boxed().await?
        } else if scan.request.snapshot {
            let range = scan.request.range.row_bounds(scan.namespace.id);
            let view = self.snapshot(scan.namespace, &range, context).boxed().await?;
            scan.merge(ScanStart::View(view), hint)
        } else {
            is_linearizable = scan.request.read == ReadMode::Linearizable;
            scan.merge(ScanStart::Now(scan.seen(&scan.groups(), context)), hint)
        };
        let mut memory = self.reserve_for_scan(FIRST_PAGES_BYTES_MAX, context).await?;
        let Some(query) = merge.first_query() else { return Ok((merge, memory)) };
        let groups = query.0.len();
        let pages = self.coordinator.first_pages(query, is_linearizable, context.deadline).await;
        if is_linearizable && pages.len() < groups {
            let answered: SnapshotPosition =
                pages.into_iter().map(|(group, page)| (group, page.at)).collect_btree();
            memory.resize(0);
            let mut others = merge.view();
            others.retain(|group, _| !answered.contains_key(group));
            merge.require(&answered);
            merge.require(&scan.read_indexes(others, context).boxed().await?);
        } else {
            merge.begin_with(pages);
            memory.resize(merge.buffered_bytes());
        }
        Ok((merge, memory))
    }
}

impl Scan<'_> {
    /// Returns the groups that may have keys of the range.
    pub(super) fn groups(&self) -> Vec<GroupId> {
        let catalog = self.query_context.local_groups.catalog().borrow().clone();
        let catalog = catalog.filter(|catalog| catalog.allows(Feature::FirstPages));
        let of_tag = catalog.and_then(|it| self.namespace.of_tag(&it, &self.request.range));
        // The catalog may be newer than the one of the namespace.
        let of_tag =
            of_tag.filter(|part| part.groups.iter().all(|it| self.namespace.groups.contains(it)));
        of_tag.map_or_else(|| self.namespace.groups.clone(), |part| part.groups)
    }

    /// Returns for each group of the namespace the index that its first page must reflect.
    pub(super) async fn min_indexes(
        &self,
        context: &Context,
    ) -> Result<SnapshotPosition, ServiceError> {
        let seen = self.seen(&self.namespace.groups, context);
        match self.request.read {
            ReadMode::Linearizable => self.read_indexes(seen, context).await,
            _ => Ok(seen),
        }
    }

    /// Returns the indexes that the session and a restore require of groups.
    fn seen(&self, groups: &[GroupId], context: &Context) -> SnapshotPosition {
        let restored = |group| self.namespace.restored.get(group).copied().unwrap_or(0);
        groups
            .iter()
            .map(|group| (*group, context.session.of(*group).max(restored(group))))
            .collect_btree()
    }

    /// Raises indexes to those from which on their groups have all that has committed.
    async fn read_indexes(
        &self,
        seen: SnapshotPosition,
        context: &Context,
    ) -> Result<SnapshotPosition, ServiceError> {
        let Self { query_context, namespace, .. } = *self;
        let raise = move |(group, seen): (GroupId, u64)| async move {
            let index = read_index(&*query_context.reader, group, context.deadline).await;
            let mut index = index.map_err(scan_error)?;
            if namespace.has_intents {
                index = query_context
                    .index_after_intents((group, index), namespace.id, context)
                    .await?;
            }
            Ok((group, index.max(seen)))
        };
        stream::iter(seen)
            .map(raise)
            .buffer_unordered(READ_INDEXES_PARALLEL_MAX)
            .try_collect()
            .await
    }
}
