//! Finds one index of each group at which a range of keys shows one state of all groups.
//!
//! The indexes of a first reading do that if nothing in the range has changed until a second reading, and no intent
//! was about to change it: all groups then had these rows at a moment between the two. Otherwise a cut is needed.
//!
//! Promises: the state is that of a moment during the call, and has each transaction whole or not at all. A cut
//! pauses all writes, so scans share cuts, and those of a node take a bounded part of the time.

use std::ops::Range;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_runtime::Moment;
use tetrarch_runtime::planted::{self, Bug};

use crate::cursor::Vector;
use crate::cut::CutUse;
use crate::error::ServiceError;
use crate::limits::{CUT_READS_MAX, SNAPSHOT_CUT_PAUSE_FACTOR, SNAPSHOT_CUT_PAUSE_MAX};
use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::replica_read::{ChangesQuery, read_changes, scan_error};
use crate::{Context, ErrorKind, Service};

/// The last cut that this node has made for scans.
#[derive(Debug, Default)]
pub(super) struct SharedCut(tokio::sync::Mutex<Option<LastCut>>);

#[derive(Debug)]
struct LastCut {
    began: Moment,
    /// The earliest beginning of the next one.
    next: Moment,
    /// `None` if it has failed.
    indexes: Option<Vector>,
}

impl Service {
    /// Returns the indexes of a snapshot of the rows from the first bound on and below the second.
    pub(crate) async fn snapshot(
        &self,
        namespace: &NamespaceGroups,
        range: &(Bytes, Bytes),
        context: &Context,
    ) -> Result<Vector, ServiceError> {
        if !namespace.recorded {
            let reason = "snapshot=1 needs a namespace with a history".to_owned();
            return Err(ErrorKind::Rejected { code: crate::ErrorCode::WatchOff, reason }.into());
        }
        self.wait_for_history_enabled(namespace, context).await?;
        let choose = Box::pin(self.snapshot_of_rows(namespace, range, context));
        Box::pin(self.between_deletions((namespace.id, &namespace.groups), choose, context)).await
    }

    async fn snapshot_of_rows(
        &self,
        namespace: &NamespaceGroups,
        range: &(Bytes, Bytes),
        context: &Context,
    ) -> Result<Vector, ServiceError> {
        let arrived = self.env().clock.now();
        let first = self.indexes(&namespace.groups, context).await?;
        if first.len() == 1 || planted::active(Bug::SnapshotUnvalidated) {
            return Ok(first);
        }
        let second = self.indexes(&namespace.groups, context).await?;
        let checks =
            first.clone().into_iter().zip(second.into_values()).map(|((group, from), to)| {
                self.is_unchanged(group, namespace.id, range, from..to, context)
            });
        if stream::iter(checks).buffer_unordered(CUT_READS_MAX).try_all(async |is| is).await? {
            return Ok(first);
        }
        let remaining = context.deadline.since(self.env().clock.now());
        let cut = tokio::time::timeout(remaining, self.shared_cut(arrived, context)).await;
        let reason = || "the scan has waited for a snapshot until its deadline".to_owned();
        let mut indexes = cut.map_err(|_elapsed| ErrorKind::Unavailable { reason: reason() })??;
        indexes.retain(|group, _| namespace.groups.contains(group));
        if !namespace.covers(&indexes) {
            return Err(ErrorKind::Resharded.into());
        }
        Ok(indexes)
    }

    /// Returns whether a range was the same between two indexes, and no intent of that time may still change it.
    async fn is_unchanged(
        &self,
        group: GroupId,
        namespace: NamespaceId,
        range: &(Bytes, Bytes),
        indexes: Range<u64>,
        context: &Context,
    ) -> Result<bool, ServiceError> {
        let Range { start: first, end: second } = indexes;
        let (locks, _, until) =
            self.query_context.open_transactions_of(group, second, context).await?;
        let mut intents = locks.locks.iter().filter(|locks| locks.intent <= second);
        if intents.any(|locks| locks.namespace == namespace && !locks.keys.writes.is_empty()) {
            return Ok(false);
        }
        let mut after = first;
        while after < until {
            let (from, to) = range.clone();
            let query = ChangesQuery { after, from, to, bytes_max: 1, at_least: until, wait_ms: 0 };
            let found =
                read_changes(&*self.query_context.reader, group, query, context.deadline).await;
            let found = found.map_err(scan_error)?;
            if !found.changes.is_empty() {
                return Ok(false);
            }
            after = found.upto;
        }
        Ok(true)
    }

    /// Returns the indexes of a cut that began after a moment.
    async fn shared_cut(&self, arrived: Moment, context: &Context) -> Result<Vector, ServiceError> {
        let clock = &self.env().clock;
        let mut last = self.coordinator.transactions.snapshots.0.lock().await;
        loop {
            match &*last {
                Some(LastCut { began, indexes: Some(indexes), .. }) if *began > arrived => {
                    return Ok(indexes.clone());
                }
                Some(LastCut { next, .. }) => tokio::time::sleep(next.since(clock.now())).await,
                None => {}
            }
            let began = clock.now();
            // This stays if the client disconnects.
            *last = Some(LastCut { began, next: began + SNAPSHOT_CUT_PAUSE_MAX, indexes: None });
            let cut = self.cut_for(CutUse::Scans, context).await.map(|cut| cut.groups);
            let pause = clock.now().since(began) * SNAPSHOT_CUT_PAUSE_FACTOR;
            let next = clock.now() + pause.min(SNAPSHOT_CUT_PAUSE_MAX);
            *last = Some(LastCut { began, next, indexes: cut.clone().ok() });
            // A transaction that its coordinator has left keeps a cut from succeeding until it is resolved.
            if cut.is_ok() || next >= context.deadline {
                return cut;
            }
        }
    }
}
