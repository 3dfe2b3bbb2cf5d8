//! Carries TTLs through a mode switch: a linearizable key has a remaining time, an eventual one a deadline.
//!
//! A *mode switch* turns a linearizable namespace into an eventual one, or back. It copies the keys into a *hidden*
//! namespace, the target, which then takes over the name. A *run* is one attempt at that copy. In an eventual target,
//! it writes *seed operations*, whose ids (*dots*) are the same in every run.
//!
//! Keys expire during the copy, and each reading of a remaining time gives another deadline. So two runs would write
//! different contents under the same ids. A run that meets a key with a TTL therefore replaces the hidden namespace by
//! a new one, which no other run writes to.
//!
//! Promises: times are converted only while the clocks of a majority agree, and rounded towards a later expiry.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::JobError;
use super::copy::CopyJob;
use super::freeze::{context, open, shard};
use super::key_reader::StoredKey;
use crate::limits::{SWITCH_CALL_MAX, SWITCH_STEP_MAX, SWITCH_TICK, SWITCH_TTL_READS};
use tetrarch_model::eventual::{DataType, Lifetime};
use tetrarch_model::{KeyExpiry, LeaseId, Row, data_key};
use tetrarch_placement::{Mode, ModeSwitchStep};
use tetrarch_runtime::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN};
use tetrarch_service::ReadMode;
use tetrarch_service::cursor::SnapshotPosition;
use tetrarch_service::history::deadlines::{Deadlines, Expiry};
use tetrarch_service::replica_read::namespace_groups::NamespaceGroups;
use tetrarch_service::replica_read::ttl_states::TtlVersion;
use tetrarch_service::routing::forward::ceil_ms;

/// Returns whether a linearizable key has a TTL of its own.
pub(super) fn has_ttl(row: &Row) -> bool {
    row.lease.is_some_and(LeaseId::is_own)
}

/// Returns whether the keys of an eventual namespace of this type can have a TTL.
pub(super) const fn takes_ttls(data_type: Option<DataType>) -> bool {
    matches!(data_type, Some(DataType::Lww | DataType::Mv))
}

/// Returns the expiry of a linearizable key with this lifetime.
pub(super) fn key_expiry(lifetime: Option<Lifetime>, now_ms: u64) -> KeyExpiry {
    let Some(Lifetime { deadline_ms, ttl_ms }) = lifetime else { return KeyExpiry::None };
    let left_ms = within_ttl_limits(deadline_ms.saturating_sub(now_ms));
    KeyExpiry::of_copy(left_ms, ttl_ms.map(within_ttl_limits))
}

fn within_ttl_limits(ms: u64) -> u64 {
    ceil_ms(Duration::from_millis(ms).clamp(LEASE_TTL_MIN, LEASE_TTL_MAX))
}

impl CopyJob<'_> {
    /// Returns whether a key is linearizable, and keeps its TTL in the new namespace.
    pub(super) fn carries_ttl(&self, stored: &StoredKey) -> bool {
        matches!(stored, StoredKey::Row(row) if has_ttl(row))
            && takes_ttls(self.switch.to.data_type)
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

    /// Returns the lifetimes of the keys of a page that keep their TTL, except those that have expired since.
    pub(super) async fn lifetimes(
        &self,
        page: &[(Bytes, StoredKey)],
        view: &SnapshotPosition,
    ) -> Result<BTreeMap<Bytes, Lifetime>, JobError> {
        let mut keys = Vec::new();
        let mut versions = Vec::new();
        for (key, stored) in page.iter().filter(|(_, stored)| self.carries_ttl(stored)) {
            if let StoredKey::Row(row) = stored {
                keys.push(key.clone());
                versions.extend(TtlVersion::of(|| data_key(self.from.id, key), row));
            }
        }
        let mut lifetimes = BTreeMap::new();
        if keys.is_empty() {
            return Ok(lifetimes);
        }
        let deadlines = Deadlines {
            query_context: &self.service.query_context,
            namespace: &NamespaceGroups::of_entry(&self.routes.catalog, self.name, self.from),
            view,
            until: context(&self.service.coordinator).deadline,
        };
        let began_ms = self.service.env().cluster_time().ms;
        let expiries = deadlines.read(&versions).await?;
        let mut expiries = stream::iter(keys.into_iter().zip(expiries))
            .map(|(key, expiry)| self.completed(key, expiry))
            .buffered(SWITCH_TTL_READS);
        while let Some((key, expiry)) = expiries.try_next().await? {
            let Expiry::At { deadline_ms, ttl_ms } = expiry else { continue };
            if deadline_ms > began_ms {
                let now_ms = self.service.env().cluster_time().ms;
                let agreed_ms = *self.agreed_time_ms()?.end();
                let deadline_ms = agreed_ms.saturating_add(deadline_ms.saturating_sub(now_ms));
                lifetimes.insert(key, Lifetime { deadline_ms, ttl_ms });
            }
        }
        Ok(lifetimes)
    }

    /// Reads a key again if the history does not tell its deadline, as with `history: 0s`. The
    /// namespace is frozen, so the key has the same value or has expired. Only then does the deadline stay unknown.
    async fn completed(&self, key: Bytes, expiry: Expiry) -> Result<(Bytes, Expiry), JobError> {
        if expiry.deadline_ms().is_some() {
            return Ok((key, expiry));
        }
        let context = context(&self.service.coordinator);
        let read =
            self.service.get(self.name, key.clone(), ReadMode::Linearizable, context).await?;
        if read.row.is_none() {
            return Ok((key, expiry));
        }
        let unknown = || JobError::wait("the remaining time of a key is not known yet");
        let left_ms = read.expires_in_ms.ok_or_else(unknown)?;
        let deadline_ms = self.service.env().cluster_time().ms.saturating_add(left_ms);
        Ok((key, Expiry::At { deadline_ms, ttl_ms: None }))
    }
}
