//! The periodic work on all shards of a node: ticks, checkpoints, trimming of logs, and audits.
//!
//! Promises: a shard with nothing to do costs no task switch and no read, except for the rare checks of its log's age
//! and of its digests. A node may have ten thousand of them.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::Shards;
use crate::limits::{
    AUDIT_EVERY, EVENTUAL_LOG_AGE_CHECK_EVERY, EVENTUAL_LOG_BYTES_MIN, EVENTUAL_LOGS_BYTES,
    SHARD_TICK, SHARD_UPKEEP_TICK,
};
use crate::shard::Shard;
use crate::storage_group_id;
use tetrarch_runtime::CollectBTree;
use tetrarch_storage::GroupId;
use tetrarch_storage::budget::DiskPressure;

impl Shards {
    pub(super) async fn tick(&self) {
        let mut tick = tokio::time::interval(SHARD_TICK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            self.clocks.follow_own(&*self.config.env.clock);
            for shard in self.all() {
                shard.tick();
            }
        }
    }

    pub(super) async fn maintain_shards(&self) {
        // A log with a low limit is checked more often.
        let is_short = self.config.log_bytes < EVENTUAL_LOG_BYTES_MIN;
        let every = if is_short { SHARD_UPKEEP_TICK / 5 } else { SHARD_UPKEEP_TICK };
        let mut tick = tokio::time::interval(every);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let clock = &self.config.env.clock;
        let mut ages_checked_at = clock.now();
        loop {
            tick.tick().await;
            let checks_ages = clock.now().since(ages_checked_at) >= EVENTUAL_LOG_AGE_CHECK_EVERY;
            if checks_ages {
                ages_checked_at = clock.now();
            }
            self.maintain(checks_ages).await;
        }
    }

    /// Compares the digests in memory with the rows periodically. At open they were computed from
    /// the rows.
    pub(super) async fn audits(&self) {
        let mut tick = tokio::time::interval(AUDIT_EVERY);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        tick.tick().await;
        loop {
            tick.tick().await;
            self.audit().await;
        }
    }

    /// Audits all shards, one after the other.
    async fn audit(&self) {
        for shard in self.all() {
            if let Err(error) = shard.audit().await
                && !self.config.env.tasks.is_stopping()
            {
                let namespace = shard.namespace();
                tracing::error!(%namespace, %error, "cannot read an eventual namespace's rows");
            }
        }
    }

    /// Writes the checkpoints that are due, and trims logs that are too long. With `checks_ages`, it also reads the
    /// other logs for entries that are too old.
    pub(crate) async fn maintain(&self, checks_ages: bool) {
        let shards = self.all();
        if shards.is_empty() {
            return;
        }
        let live = self.config.log.stats().live_bytes;
        let due: BTreeSet<GroupId> =
            self.config.state.checkpoints_due().into_iter().collect_btree();
        let each = EVENTUAL_LOGS_BYTES / u64::try_from(shards.len()).unwrap_or(u64::MAX);
        let mut each = each.max(EVENTUAL_LOG_BYTES_MIN).min(self.config.log_bytes);
        let log_bytes = |shard: &Shard| live.get(&storage_group_id(shard.namespace()));
        let all_log_bytes: u64 = shards.iter().filter_map(log_bytes).sum();
        let mut missing = shards.iter().filter_map(Shard::missing_sync_bytes);
        let is_scarce = self.config.state.disk_pressure(&self.config.log) >= DiskPressure::Scarce;
        if is_scarce || missing.any(|bytes| bytes <= all_log_bytes) {
            // Nodes that are away then get rows instead.
            each = each.min(self.config.state.negligible_bytes() / shards.len() as u64);
        }
        for shard in shards {
            let group = storage_group_id(shard.namespace());
            let bytes = live.get(&group).copied().unwrap_or(0);
            shard.inner.counts.log_bytes.store(bytes, Ordering::Relaxed);
            let is_due = due.contains(&group);
            if !is_due && bytes <= each && !checks_ages {
                continue;
            }
            // The lock keeps the group from being dropped meanwhile: it would have no state for a
            // checkpoint.
            let _following = self.following.lock().await;
            if self.get(shard.namespace()).is_none() {
                continue;
            }
            let kept = self.config.env.tasks.blocking(move || {
                if is_due {
                    shard.checkpoint_if_space()?;
                }
                shard.trim(bytes, each)
            });
            if let Err(error) = kept.await
                && !self.config.env.tasks.is_stopping()
            {
                tracing::error!(group, %error, "cannot trim an eventual log");
            }
        }
    }
}
