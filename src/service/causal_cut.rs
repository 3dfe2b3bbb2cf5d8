//! Finds a causal cut: a log index in each Raft group at which a namespace has no half of a transaction.
//!
//! Each group has its own log, and a transaction across groups has entries in several of them (two-phase commit). Each
//! participant *prepares* it by storing an intent, which locks the keys. The primary group *decides* it and applies its
//! own part. Then each participant *finishes* it by applying its part. So a snapshot position (one index for each
//! group) that is chosen group by group, for example by wall clock time, can show some writes of a transaction without
//! the others. This module moves such a position forward, as little as possible, until it does not.
//!
//! ```text
//! group A (primary)                   11: decide T
//! group B             20: prepare T                  23: finish T
//!
//! A=10, B=23   has the finish without the decision    moves to A=11, B=23
//! A=11, B=19   has the decision without the intent    moves to A=11, B=20
//! A=11, B=20   is a causal cut; entry 23 of B is a late finish
//! ```
//!
//! A finish is *late* if it is after the cut and its decision is within it. The state of a cut is the rows at its
//! indexes plus the writes of its late finishes. Their keys were locked until the finish, so no other write lies in
//! between.
//!
//! Invariant: a causal cut has the intents of each of its decisions, and the decision of each of its finishes. The
//! result depends on no clock, and no writer waits for the search.
//!
//! Relies on the control records in the change history that link decisions, intents and finishes. So no cut is before
//! the finalization of the upgrade that introduced these records, or before a recovery, which finishes transactions
//! outside the history.

mod limits;
pub mod lineage;
mod search;
#[cfg(test)]
pub(crate) mod test_logs;
#[cfg(test)]
mod tests;

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::cursor::SnapshotPosition;
use crate::limits::CUT_READS_MAX;
use crate::memory::Purpose;
use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::{Context, ErrorKind, Service, ServiceError};
use limits::CONTROL_PAGES_MEMORY_BYTES;
use search::Search;
use tetrarch_model::control_record::{CHANGE_TXN_CONTROL, TxnControlRecord};
use tetrarch_model::recovery::first_index_after;
use tetrarch_model::{CodecError, GroupId};
use tetrarch_runtime::boxed;
use tetrarch_storage::state::Change;

/// A state of a namespace with whole transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CausalCut {
    /// The index of each group. They are the present groups, or those before a resharding.
    pub at: SnapshotPosition,
    /// The finishes after `at` whose decision is within it, ascending. At most `INTENTS_MAX` for each group.
    pub late: Vec<(GroupId, u64)>,
}

impl CausalCut {
    /// Returns the indexes of a group's late finishes, ascending.
    pub(crate) fn late_of(&self, group: GroupId) -> Vec<u64> {
        self.late.iter().filter(|(owner, _)| *owner == group).map(|(_, index)| *index).collect()
    }

    /// Returns for each group the last entry of which the state has a write, or a later one.
    pub(crate) fn reach(&self) -> SnapshotPosition {
        let mut reach = self.at.clone();
        reach.extend(self.late.iter().copied());
        reach
    }
}

impl From<SnapshotPosition> for CausalCut {
    fn from(at: SnapshotPosition) -> Self {
        Self { at, late: Vec::new() }
    }
}

impl Service {
    /// Returns the least causal cut at or after `from`, which has only indexes that were committed before the call.
    /// `namespace` has the present groups, `from` these or earlier ones.
    #[boxed]
    pub async fn causal_cut(
        &self,
        namespace: &NamespaceGroups,
        from: SnapshotPosition,
        context: &Context,
    ) -> Result<CausalCut, ServiceError> {
        let mut from = self.after_unmarked(namespace, from, context).await?;
        // Each round adds only entries that precede one of `from`, so new transactions cause no further rounds.
        loop {
            let cut = Box::pin(self.cut_round(namespace, &from, context)).await?;
            if cut.at == from {
                return Ok(cut);
            }
            from = cut.at;
        }
    }

    /// Returns `from`, moved past all entries whose control records may be missing, or may name lost entries.
    async fn after_unmarked(
        &self,
        namespace: &NamespaceGroups,
        mut from: SnapshotPosition,
        context: &Context,
    ) -> Result<SnapshotPosition, ServiceError> {
        let mut epoch = namespace.epoch;
        loop {
            let catalog = self.query_context.catalog_at(epoch, context.deadline).await;
            let catalog = catalog.map_err(|_late| ErrorKind::Unavailable {
                reason: "the history of whole transactions is still being started: retry".into(),
            })?;
            // A recovery finishes transactions outside the history.
            for index in from.values_mut() {
                *index = first_index_after(catalog.recoveries()).max(*index);
            }
            if namespace.slot.is_some() {
                return Ok(from);
            }
            if let Some(last) = catalog.last_unmarked(namespace.id) {
                return Ok(lineage::raised(&catalog, &from, &last));
            }
            epoch = catalog.epoch + 1;
        }
    }

    /// Returns `from` with the entries on which it depends directly, and the late finishes of `from` itself.
    pub(crate) async fn cut_round(
        &self,
        namespace: &NamespaceGroups,
        from: &SnapshotPosition,
        context: &Context,
    ) -> Result<CausalCut, ServiceError> {
        if namespace.slot.is_some() {
            return Ok(CausalCut { at: from.clone(), late: Vec::new() });
        }
        let (queries, id, deadline) = (&*self.query_context, namespace.id, context.deadline);
        // The read indexes fail if this catalog has retired one of the groups.
        let catalog = queries.catalog_at(namespace.epoch, deadline).await?;
        let after_intents = move |(group, index): (GroupId, u64)| async move {
            queries.index_after_intents((group, index), id, context).await.map(|end| (group, end))
        };
        let now = self.indexes(&namespace.groups, context).await?;
        let ends = stream::iter(now).map(after_intents).buffer_unordered(CUT_READS_MAX);
        let end: SnapshotPosition = ends.try_collect().await?;
        let spans = lineage::spans(&catalog, from, &end)?;
        let bytes = CONTROL_PAGES_MEMORY_BYTES + spans.len() * from.len() * size_of::<u64>();
        let wait = deadline.since(self.env().clock.now()) / 2;
        let _memory = self.memory().reserve_for(Purpose::Scan, bytes, wait).await?;
        Search::new(&*queries.reader, &catalog, id, from, deadline).run(spans).await
    }
}

/// Returns whether a change is the control record of a transaction.
pub(crate) const fn is_txn_control_record(change: &Change) -> bool {
    change.change_kind == CHANGE_TXN_CONTROL
}

/// Decodes the control record of a transaction from its change.
pub(crate) fn txn_control_record(change: &Change) -> Result<TxnControlRecord, CodecError> {
    TxnControlRecord::decode(&change.before.clone().unwrap_or_default())
}
