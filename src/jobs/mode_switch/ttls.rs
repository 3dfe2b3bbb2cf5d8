//! Carries TTLs through a mode switch: a linearizable key has a remaining time, an eventual one a deadline.
//!
//! Keys expire during the copy, and each reading of a remaining time gives another deadline. So two runs would
//! make different seed operations under the same dots. A run that meets a key with a TTL therefore replaces
//! the hidden namespace by one that only it fills.
//!
//! Promises: times are converted only while the clocks of a majority agree, and rounded towards a later expiry.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;

use super::JobError;
use super::copy::CopyJob;
use super::freeze::{context, open, shard};
use super::key_reader::StoredKey;
use crate::limits::{SWITCH_CALL_MAX, SWITCH_STEP_MAX, SWITCH_TICK, SWITCH_TTL_READS};
use tetrarch_model::eventual::DataType;
use tetrarch_model::{KeyExpiry, LeaseId, Row};
use tetrarch_placement::{Catalog, Feature, Mode, ModeSwitchStep};
use tetrarch_runtime::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN};
use tetrarch_service::ReadMode;
use tetrarch_service::routing::forward::ceil_ms;

/// Returns whether a linearizable key has a TTL of its own.
pub(super) fn has_ttl(row: &Row) -> bool {
    row.lease.is_some_and(LeaseId::is_own)
}

/// Returns whether the keys of an eventual namespace of this type can have a TTL.
pub(super) fn takes_ttls(catalog: &Catalog, data_type: Option<DataType>) -> bool {
    matches!(data_type, Some(DataType::Lww | DataType::Mv)) && catalog.allows(Feature::EventualTtls)
}

/// Returns the expiry of a linearizable key with this deadline.
pub(super) fn key_expiry(deadline_ms: Option<u64>, now_ms: u64) -> KeyExpiry {
    deadline_ms.map_or(KeyExpiry::None, |deadline_ms| {
        let remaining = Duration::from_millis(deadline_ms.saturating_sub(now_ms));
        KeyExpiry::Ttl(ceil_ms(remaining.clamp(LEASE_TTL_MIN, LEASE_TTL_MAX)))
    })
}

impl CopyJob<'_> {
    /// Returns whether a key is linearizable, and keeps its TTL in the new namespace.
    pub(super) fn carries_ttl(&self, stored: &StoredKey) -> bool {
        matches!(stored, StoredKey::Row(row) if has_ttl(row))
            && takes_ttls(&self.routes.catalog, self.switch.to.data_type)
    }

    /// Returns the bounds of the present time.
    pub(super) fn agreed_time_ms(&self) -> Result<RangeInclusive<u64>, JobError> {
        let eventual =
            if self.from.mode == Mode::Eventual { self.from.id } else { self.switch.to.id };
        let shard = shard(&self.service.coordinator, eventual)?;
        shard.agreed_time_ms().ok_or_else(|| {
            if shard.is_only_node() {
                // Waiting would keep the namespace read-only for a day.
                let reason = "keys have a ttl, and the clock of the only node has jumped: correct it, or \
                    switch again when the node has run with it for 24 hours";
                return JobError::Blocked(reason.to_owned());
            }
            JobError::wait("keys have a ttl, and the clocks of a majority are not known to agree")
        })
    }

    /// Returns the step that gives this run a hidden namespace of its own.
    pub(super) async fn replace_target(&self) -> Result<ModeSwitchStep, JobError> {
        self.agreed_time_ms()?;
        if self.switch.is_target_replaced() {
            // Each failed run leaves a namespace to be purged.
            tokio::time::sleep(SWITCH_CALL_MAX).await;
        }
        Ok(ModeSwitchStep::ReplaceTarget { target: self.switch.to.id })
    }

    /// Waits until the hidden namespace is open here. A run that ended instead would have to replace it again.
    pub(super) async fn wait_for_target(&self) -> Result<(), JobError> {
        let (coordinator, target) = (&self.service.coordinator, self.switch.to.id);
        let opened = async {
            drop(open(coordinator, target).await);
            while coordinator.shards.exchange(target).is_none() {
                tokio::time::sleep(SWITCH_TICK).await;
            }
        };
        let opened = tokio::time::timeout(SWITCH_STEP_MAX, opened).await;
        opened.map_err(|_elapsed| JobError::wait("the new namespace is not open on this node yet"))
    }

    /// Returns the deadlines of the keys of a page that keep their TTL, except those that have expired since.
    pub(super) async fn deadlines(
        &self,
        page: &[(Bytes, StoredKey)],
    ) -> Result<BTreeMap<Bytes, u64>, JobError> {
        let keys: Vec<Bytes> = page
            .iter()
            .filter(|(_, it)| self.carries_ttl(it))
            .map(|(key, _)| key.clone())
            .collect();
        let mut deadlines = BTreeMap::new();
        for keys in keys.chunks(SWITCH_TTL_READS) {
            let reads: Vec<_> = keys.iter().map(|key| self.deadline_ms(key.clone())).collect();
            let found = join_all(reads).await;
            for (key, deadline_ms) in keys.iter().zip(found) {
                deadlines.extend(deadline_ms?.map(|ms| (key.clone(), ms)));
            }
        }
        Ok(deadlines)
    }

    async fn deadline_ms(&self, key: Bytes) -> Result<Option<u64>, JobError> {
        let context = context(&self.service.coordinator);
        let read = self.service.get(self.name, key, ReadMode::Linearizable, context).await?;
        if read.row.is_none() {
            return Ok(None);
        }
        let unknown = || JobError::wait("the remaining time of a key is not known yet");
        let remaining_ms = read.expires_in_ms.ok_or_else(unknown)?;
        Ok(Some(self.agreed_time_ms()?.end().saturating_add(remaining_ms)))
    }
}
