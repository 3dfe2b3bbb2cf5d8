//! What a replica of an eventual namespace stores, as far as it counts for a quota.
//!
//! Promises: a replica that has reached the quota refuses the writes of its own clients, except those that only remove.
//! It never refuses the writes that other nodes have accepted. So a namespace can exceed its quota by what the other
//! nodes accept before they have this node's writes.

use super::Shard;
use super::commit_batch::CommitBatch;
use super::digests::ShardStats;
use super::worker::ShardWorker;
use tetrarch_model::usage::overhead_limit;

/// The bytes that a replica stores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardUsage {
    /// The rows of its keys, with their metadata.
    pub bytes: u64,
    /// The markers (tombstones) that its removals leave until their outcome is final, and the records of its lost
    /// writes with the values that are kept.
    pub overhead: u64,
}

impl ShardUsage {
    const fn of(stats: ShardStats, lost_value_bytes: u64) -> Self {
        Self {
            bytes: stats.bytes - stats.marker_bytes,
            overhead: stats.marker_bytes + stats.loss_record_bytes + lost_value_bytes,
        }
    }

    /// Returns whether nothing may be added under a quota.
    pub fn reaches(self, quota: u64) -> bool {
        self.bytes >= quota || self.overhead >= overhead_limit(quota)
    }
}

impl Shard {
    /// Returns the usage of the visible rows.
    pub fn usage(&self) -> ShardUsage {
        let live = self.inner.live.read();
        ShardUsage::of(live.digests.stats, live.local_head.lost_bytes)
    }
}

impl ShardWorker {
    /// Returns the usage with the changes of a batch.
    pub(super) fn usage_with(&self, batch: &CommitBatch) -> ShardUsage {
        let stats = batch.writes.delta.added_to(self.inner.live.read().digests.stats);
        ShardUsage::of(stats, batch.writes.local_head.lost_bytes)
    }
}
