//! Finds one index of each group at which a range of keys shows one state of all groups.
//!
//! The indexes of a first reading do that if nothing in the range has changed until a later reading, and no committed
//! transaction was about to change it: all groups then had these rows at the end of the first. If writes prevent
//! that, a cut holds back those of the namespace.
//!
//! Promises: the state is that of a moment during the call, and has each transaction whole or not at all. The scans
//! of a namespace share cuts, and leave its writers time between them. Writers of other namespaces do not wait.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::future::join;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use crate::cursor::SnapshotPosition;
use crate::cut::WriteHold;
use crate::error::ServiceError;
use crate::etcd::deletions::EtcdDeletions;
use crate::limits::{
    CUT_READINGS_MAX, CUT_READS_MAX, RETRY_PAUSE_FIRST, SNAPSHOT_PAUSES_MAX,
    SNAPSHOT_READINGS_BESIDE_LEASES,
};
use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::replica_read::{ChangesQuery, read_changes, scan_error};
use crate::scan::KeyRange;
use crate::{Context, ErrorKind, Service};
use tetrarch_consensus::raft::write_hold::HoldScope;
use tetrarch_model::transaction::Locks;
use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_runtime::planted::{self, Bug};
use tetrarch_runtime::{Instant, boxed};

/// The last cut that this node has made of each namespace, for as long as one of its scans may need it.
#[derive(Debug, Default)]
pub(super) struct SharedCut(Mutex<BTreeMap<NamespaceId, Weak<LastCut>>>);

/// When a cut began, and its indexes. The scan that makes the next one has the lock.
type LastCut = tokio::sync::Mutex<Option<(Instant, SnapshotPosition)>>;

impl SharedCut {
    fn of(&self, namespace: NamespaceId) -> Arc<LastCut> {
        let mut cuts = self.0.lock();
        cuts.retain(|_, cut| cut.strong_count() > 0);
        let cut = cuts.get(&namespace).and_then(Weak::upgrade).unwrap_or_default();
        cuts.insert(namespace, Arc::downgrade(&cut));
        cut
    }
}

impl Service {
    /// Returns the indexes of a snapshot of the rows from the first bound on and below the second.
    #[boxed]
    pub async fn snapshot(
        &self,
        namespace: &NamespaceGroups,
        range: &(Bytes, Bytes),
        context: &Context,
    ) -> Result<SnapshotPosition, ServiceError> {
        if !namespace.recorded {
            let reason = "snapshot=1 needs a namespace with a history".to_owned();
            return Err(ErrorKind::Rejected { code: crate::ErrorCode::WatchOff, reason }.into());
        }
        self.wait_for_history_enabled(namespace, context).await?;
        let choose = Box::pin(self.snapshot_of_rows(namespace, range, context));
        Box::pin(EtcdDeletions(self).between_deletions(
            (namespace.id, &namespace.groups),
            choose,
            context,
        ))
        .await
    }

    /// Does the same in a namespace whose changes are recorded, and that has no deletions of etcd's API.
    pub(crate) async fn snapshot_of_rows(
        &self,
        namespace: &NamespaceGroups,
        range: &(Bytes, Bytes),
        context: &Context,
    ) -> Result<SnapshotPosition, ServiceError> {
        let arrived = self.env().clock.now();
        let last = self.coordinator.transactions.snapshots.of(namespace.id);
        let mut indexes = self.indexes(&namespace.groups, context).await?;
        if indexes.len() == 1
            || planted::active(Bug::SnapshotUnvalidated)
            || self.confirm_or_advance(namespace, range, &mut indexes, context).await?
        {
            return Ok(indexes);
        }
        let remaining = context.deadline.since(self.env().clock.now());
        let cut = self.shared_cut(namespace, &last, arrived, context).boxed();
        let cut = tokio::time::timeout(remaining, cut).await;
        let reason = || "the scan has waited for a snapshot until its deadline".to_owned();
        let indexes = cut.map_err(|_elapsed| ErrorKind::Unavailable { reason: reason() })??;
        if !namespace.covers(&indexes) {
            return Err(ErrorKind::Resharded.into());
        }
        Ok(indexes)
    }

    /// Returns whether the indexes of a reading show one state of a range. If not, replaces them by later ones.
    async fn confirm_or_advance(
        &self,
        namespace: &NamespaceGroups,
        range: &(Bytes, Bytes),
        first: &mut SnapshotPosition,
        context: &Context,
    ) -> Result<bool, ServiceError> {
        // This has the intents and the decision of each transaction that committed before the first reading ended.
        let second = self.indexes(&namespace.groups, context).await?;
        let open = self.transactions_since(&second, context).await?;
        let writes = |it: &Locks| it.namespace == namespace.id && !it.keys.writes.is_empty();
        let mut is_one = !open.has_unfinished(writes)
            && self.are_unchanged(range, first, open.indexes(), context).await?;
        if is_one && open.intents().any(writes) && !planted::active(Bug::CutAcceptsIntents) {
            // The decision of such an intent may have been removed between two reads, but only after its writes.
            let third = self.indexes(&namespace.groups, context).await?;
            is_one = self.are_unchanged(range, first, third, context).await?;
        }
        if !is_one {
            *first = second;
        }
        Ok(is_one)
    }

    /// Returns whether a range was the same between two indexes of each group.
    async fn are_unchanged(
        &self,
        range: &(Bytes, Bytes),
        from: &SnapshotPosition,
        to: SnapshotPosition,
        context: &Context,
    ) -> Result<bool, ServiceError> {
        let spans = from.clone().into_iter().zip(to.into_values());
        let checks =
            spans.map(|((group, from), to)| self.is_unchanged(group, range, from..to, context));
        stream::iter(checks).buffer_unordered(CUT_READS_MAX).try_all(std::future::ready).await
    }

    async fn is_unchanged(
        &self,
        group: GroupId,
        range: &(Bytes, Bytes),
        indexes: Range<u64>,
        context: &Context,
    ) -> Result<bool, ServiceError> {
        let Range { start: mut after, end: until } = indexes;
        while after < until {
            let (from, to) = range.clone();
            let query = ChangesQuery { after, from, to, bytes_max: 1, at_least: until, wait_ms: 0 };
            let found =
                read_changes(&*self.query_context.reader, group, query, context.deadline).await;
            let found = found.map_err(scan_error)?;
            if found
                .changes
                .iter()
                .any(|change| change.index <= until && !change.is_control_record())
            {
                return Ok(false);
            }
            after = found.upto;
        }
        Ok(true)
    }

    /// Returns the indexes of a cut that began after a moment.
    async fn shared_cut(
        &self,
        namespace: &NamespaceGroups,
        last: &LastCut,
        arrived: Instant,
        context: &Context,
    ) -> Result<SnapshotPosition, ServiceError> {
        let pause = || self.coordinator.groups.pause_before_hold(namespace.id);
        let (clock, mut last) = (&self.env().clock, last.lock().await);
        if let Some((_, indexes)) = last.as_ref().filter(|(began, _)| *began > arrived) {
            return Ok(indexes.clone());
        }
        loop {
            // All nodes see the same holds, so that their next cuts coincide.
            for _ in 0..SNAPSHOT_PAUSES_MAX {
                tokio::time::sleep(pause()).await;
            }
            let began = clock.now();
            let cut = self.cut_of_namespace(namespace, context).await;
            let has_time = clock.now() + pause().max(RETRY_PAUSE_FIRST) < context.deadline;
            match cut {
                Ok(indexes) => return Ok(last.insert((began, indexes)).1.clone()),
                // A transaction that its coordinator has left keeps a cut from succeeding until it is resolved.
                Err(ServiceError { kind: ErrorKind::Unavailable { .. }, .. }) if has_time => {}
                Err(error) => return Err(error),
            }
            tokio::time::sleep(RETRY_PAUSE_FIRST).await;
        }
    }

    /// Holds back the writes of a namespace until some indexes show one state of it.
    pub async fn cut_of_namespace(
        &self,
        namespace: &NamespaceGroups,
        context: &Context,
    ) -> Result<SnapshotPosition, ServiceError> {
        let range = KeyRange::default().row_bounds(namespace.id);
        let hold = WriteHold::begin(self, HoldScope::Namespace(namespace.id)).await?;
        let readings = async {
            let mut indexes = self.indexes(&namespace.groups, context).await?;
            for failed in 0..CUT_READINGS_MAX {
                let scope = match failed < SNAPSHOT_READINGS_BESIDE_LEASES {
                    true => HoldScope::Namespace(namespace.id),
                    false => HoldScope::NamespaceAndLeases(namespace.id),
                };
                let reading = self.confirm_or_advance(namespace, &range, &mut indexes, context);
                if join(hold.renew(scope), reading).await.1? {
                    return Ok(Some(indexes));
                }
            }
            Ok(None)
        };
        let found = readings.await;
        hold.end(found).await
    }
}
