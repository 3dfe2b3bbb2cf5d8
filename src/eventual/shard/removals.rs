//! Limits and cleans up the markers that removals leave in a shard, one node's copy of an eventual namespace.
//!
//! A removal loses if a concurrent write survives it, and otherwise it has *held*. So that a loss can be reported, a
//! *tracked* removal leaves a *marker*, a kind of tombstone, until its outcome is final. That needs all members, so
//! markers pile up while one is away. This is rule R9 in `docs/internals/replication.md`.
//!
//! Promises: the markers that a node makes are limited, however long a member is away, and each removal that
//! is not tracked for that reason is counted. A replica that takes no writes removes no markers.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::commit_batch::CommitBatch;
use super::types::ReadError;
use super::worker::ShardWorker;
use crate::limits::{HELD_REMOVALS_CELLS_MAX, MARKER_SHARE_DIVISOR, OPEN_REMOVALS_MAX};
use tetrarch_model::eventual::{CellChange, OpKind, Record};
use tetrarch_model::usage::overhead_limit;
use tetrarch_storage::budget::DiskPressure;

impl ShardWorker {
    /// Returns whether further markers may be stored. They must neither fill a quota while a member is away, nor take
    /// the space that a full disk has left for deletions.
    fn may_store_markers(&self, quota: Option<u64>) -> bool {
        let stats = self.inner.live.read().digests.stats;
        let disk = self.inner.shard_rows.state.disk_pressure(&self.inner.log);
        let marker_bytes = stats.marker_bytes - stats.reset_bytes;
        stats.open_removals < OPEN_REMOVALS_MAX
            && quota.is_none_or(|quota| marker_bytes < overhead_limit(quota) / MARKER_SHARE_DIVISOR)
            && disk < DiskPressure::Full
    }

    /// Makes the removals of a new operation untracked if the shard may not store their markers.
    pub(super) fn limit_open_removals(&self, kind: &mut OpKind, quota: Option<u64>) {
        let OpKind::Write { changes, .. } = kind else { return };
        if !changes.iter().any(CellChange::is_tracked) || self.may_store_markers(quota) {
            return;
        }
        for change in changes.iter_mut().filter(|change| change.is_tracked()) {
            // The last entry is `Removed::TRACKED`, which asks for the marker.
            change.removes.pop();
        }
        changes.retain(|change| change.put.is_some() || !change.removes.is_empty());
        if self.inner.counts.untracked.fetch_add(1, Ordering::Relaxed) == 0 {
            tracing::warn!(
                namespace = %self.inner.namespace, limit = OPEN_REMOVALS_MAX,
                "too many removals wait for a member, or the disk is full: further ones are not reported if they \
                 lose; bring the member back or remove it, or free the disk"
            );
        }
    }

    /// Writes the operations that remove markers, from changes in the order of their keys. Returns
    /// whether it wrote any.
    pub(super) fn remove_markers(
        &mut self,
        held: &[(Bytes, CellChange)],
        batch: &mut CommitBatch,
    ) -> Result<bool, ReadError> {
        // Without a key, because the limit of keys may have been lowered since the removal.
        if held.is_empty() || batch.writes.check_write(&self.inner.settings.read(), b"").is_err() {
            return Ok(false);
        }
        let unfinished = &batch.writes.local_head.partial_sync;
        assert!(
            !batch.writes.is_syncing(),
            "markers are removed during a state sync to {unfinished}"
        );
        self.choose_actor(&batch.writes.head.vector);
        let keys = held.chunk_by(|a, b| a.0 == b.0);
        for part in keys.flat_map(|of_key| of_key.chunks(HELD_REMOVALS_CELLS_MAX)) {
            let Some((key, _)) = part.first() else { continue };
            let changes = part.iter().map(|(_, change)| change.clone()).collect();
            let kind = OpKind::Write { key: key.clone(), changes, idempotency_key: None };
            let op = self.own_op(batch, kind);
            batch.record(&Record::Op(op))?;
        }
        Ok(true)
    }
}
