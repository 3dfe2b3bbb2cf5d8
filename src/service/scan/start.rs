//! Starts a scan: chooses its groups and its view, and reads their first pages.
//!
//! A linearizable view has each transaction whole or not at all. Most take one round of requests:
//!
//! 1. The node notes an index of each group that is committed already.
//! 2. A replica of each group catches up with its leader, and sends a page unless it has an intent that writes to the
//!    namespace, or has applied a part of a transaction across groups after that index.
//!
//! If all pages arrive, each transaction of which they have a part was decided before the scan began. So all replicas
//! have had its intents, and have finished them. Otherwise the view is a [`CausalCut`], which makes no writer wait.
//!
//! Promises: after its first attempt, a scan holds no memory while it waits for a read index. Relies on
//! `replica_read::first_pages`; a group that it leaves out is asked by itself.

use std::sync::Arc;

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};

use tetrarch_model::GroupId;
use tetrarch_placement::Feature;
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::planted::{self, Bug};

use super::Scan;
use super::merge::{MergePlan, MergeScan, ScanStart};
use crate::causal_cut::CausalCut;
use crate::cursor::SnapshotPosition;
use crate::error::{ErrorKind, ServiceError};
use crate::limits::VIEW_LATE_FINISHES_MAX;
use crate::memory::Reservation;
use crate::replica_read::first_pages::FirstPages;
use crate::replica_read::limits::{FIRST_PAGES_BYTES_MAX, READ_INDEXES_PARALLEL_MAX};
use crate::replica_read::{read_index, scan_error};
use crate::{Context, ReadMode, Service};

/// A scan that has begun.
pub(crate) struct OpenScan {
    pub(crate) merge: MergeScan,
    /// The memory of the items that the merge has read.
    pub(crate) memory: Reservation,
    /// The wall time at which its view was chosen or renewed.
    pub(crate) view_ms: u64,
}

impl OpenScan {
    fn begin_with(mut self, pages: FirstPages) -> Self {
        self.merge.begin_with(pages);
        self.memory.resize(self.merge.buffered_bytes());
        self
    }
}

/// Opens a scan for a request.
#[derive(Clone, Copy)]
pub(crate) struct ScanOpener<'a> {
    pub(crate) service: &'a Service,
    pub(crate) scan: &'a Scan<'a>,
    /// The approximate number of requested items.
    pub(crate) hint: usize,
    pub(crate) context: &'a Context,
}

impl ScanOpener<'_> {
    /// Opens the scan from its first key or from a cursor.
    pub(super) async fn open(self, cursor: Option<&str>) -> Result<OpenScan, ServiceError> {
        let Self { service, scan, hint, context } = self;
        let now_ms = service.env().clock.wall_ms();
        let (merge, view_ms) = if let Some(text) = cursor {
            scan.resume(text, hint, context).boxed().await?
        } else if scan.request.snapshot {
            let range = scan.request.range.row_bounds(scan.namespace.id);
            let view = service.snapshot(scan.namespace, &range, context).boxed().await?;
            (scan.merge_of_cut(&view.into(), hint), now_ms)
        } else if scan.request.read == ReadMode::Linearizable {
            return self.open_linearizable(&scan.groups()).await;
        } else {
            (scan.merge(ScanStart::Now(scan.seen(&scan.groups(), context)), hint), now_ms)
        };
        self.open_merge(merge, view_ms).await
    }

    /// Reads the first pages of a merge that needs no read index.
    async fn open_merge(self, merge: MergeScan, view_ms: u64) -> Result<OpenScan, ServiceError> {
        let Self { service, context, .. } = self;
        let memory = service.reserve_for_scan(FIRST_PAGES_BYTES_MAX, context).await?;
        let open = OpenScan { merge, memory, view_ms };
        let Some(query) = open.merge.first_query() else { return Ok(open) };
        Ok(open.begin_with(service.coordinator.first_pages(query, false, context.deadline).await))
    }

    /// Opens the scan of one group, or of all groups of its namespace, in a linearizable view.
    pub(crate) async fn open_linearizable(
        self,
        groups: &[GroupId],
    ) -> Result<OpenScan, ServiceError> {
        let Self { service, scan, hint, context } = self;
        let memory = service.reserve_for_scan(FIRST_PAGES_BYTES_MAX, context).await?;
        let view_ms = service.env().clock.wall_ms();
        let mut committed = scan.seen(groups, context);
        for (group, index) in &mut committed {
            *index = self.known_commit(*group).max(*index);
        }
        let mut open =
            OpenScan { merge: scan.linearizable_merge(committed, hint), memory, view_ms };
        let may_tear = groups.len() > 1 && scan.namespace.has_txns_across_groups;
        // The replicas of an older release do not look for transactions.
        let is_local = |group: &GroupId| service.coordinator.groups.hosts(*group);
        if !may_tear || scan.allows(Feature::WholeScans) || groups.iter().all(is_local) {
            let Some(query) = open.merge.first_query() else { return Ok(open) };
            let pages = service.coordinator.first_pages(query, true, context.deadline).await;
            if pages.len() == groups.len() {
                return Ok(open.begin_with(pages));
            }
            if planted::active(Bug::ScanTearsTransactions) {
                // The groups that have answered stay at their pages, while the others finish their intents.
                open.merge.begin_with(pages);
                return self.open_each_group(open, Vec::new()).boxed().await;
            }
            if !may_tear {
                return self.open_each_group(open, pages).boxed().await;
            }
        }
        drop(open);
        let cut = self.whole_view().boxed().await?;
        self.open_merge(scan.merge_of_cut(&cut, hint), view_ms).boxed().await
    }

    /// Lets a merge read each group by itself, after only some have sent their linearizable pages.
    async fn open_each_group(
        self,
        mut open: OpenScan,
        pages: FirstPages,
    ) -> Result<OpenScan, ServiceError> {
        let answered: SnapshotPosition =
            pages.into_iter().map(|(group, page)| (group, page.at)).collect_btree();
        open.memory.resize(0);
        let mut others = open.merge.view();
        others.retain(|group, _| !answered.contains_key(group));
        open.merge.require(&answered);
        open.merge.require(&self.scan.read_indexes(others, self.context).await?);
        Ok(open)
    }

    /// Returns an index that a group has committed, without a request.
    fn known_commit(self, group: GroupId) -> u64 {
        let groups = &self.service.coordinator.groups;
        if groups.hosts(group) {
            return *groups.applied_watch(group).borrow();
        }
        groups.newest_commit(group).map_or(0, |commit| commit.index)
    }

    /// Returns a view of all groups with whole transactions, and with all that has committed.
    async fn whole_view(self) -> Result<CausalCut, ServiceError> {
        let Self { service, scan, context, .. } = self;
        let namespace = scan.namespace;
        let catalog = service.query_context.catalog_at(namespace.epoch, context.deadline).await?;
        if catalog.last_unmarked(namespace.id).is_some() {
            let mut from = service.indexes(&namespace.groups, context).await?;
            for (group, seen) in scan.seen(&namespace.groups, context) {
                from.entry(group).and_modify(|index| *index = seen.max(*index));
            }
            let cut = service.causal_cut(namespace, from, context).await?;
            if !namespace.covers(&cut.at) {
                return Err(ErrorKind::Resharded.into());
            }
            let late_max =
                if catalog.allows(Feature::WholeScans) { VIEW_LATE_FINISHES_MAX } else { 0 };
            if cut.late.len() <= late_max {
                return Ok(cut);
            }
        }
        // A snapshot needs neither control records nor late finishes, but may hold back the writes for a moment.
        let range = scan.request.range.row_bounds(namespace.id);
        Ok(service.snapshot_of_rows(namespace, &range, context).await?.into())
    }
}

impl Scan<'_> {
    /// Returns a merge of the current state, which has a view: the changes of transactions are always recorded.
    fn linearizable_merge(&self, at_least: SnapshotPosition, hint: usize) -> MergeScan {
        let plan = MergePlan { views: true, ..self.plan(hint) };
        MergeScan::new(Arc::clone(&self.query_context.reader), plan, ScanStart::Now(at_least))
    }

    /// Returns the groups that may have keys of the range.
    pub(super) fn groups(&self) -> Vec<GroupId> {
        let catalog = self.query_context.local_groups.catalog().borrow().clone();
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
