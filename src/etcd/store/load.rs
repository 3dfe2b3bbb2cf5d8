//! Stores the keys and leases of a restore, or of the copy of an etcd.
//!
//! Promises: only a namespace that is closed for clients takes them. Keys keep their revisions and versions.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::{EtcdError, EtcdNamespace, EtcdStore};
use crate::store::limits::{ETCD_LOADS_PARALLEL_MAX, ETCD_TTL_MAX_S, ETCD_TTL_MIN_S};
use tetrarch_http::EtcdLoader;
use tetrarch_model::etcd::{EtcdOp, GrantKind, KeyValue, Refusal};
use tetrarch_model::limits::ETCD_PAGE_BYTES;
use tetrarch_model::{LeaseId, Slot};
use tetrarch_placement::restore::is_restore_alias;
use tetrarch_runtime::limits::KEY_BYTES_MAX;
use tetrarch_runtime::{CollectBTree, boxed};
use tetrarch_service::{Context, ServiceError};

impl EtcdNamespace {
    /// Creates or renews leases, with their times to live in milliseconds, and then stores keys. Version 0 removes a
    /// key. So does a lease that is not among `leases`.
    ///
    /// # Errors
    ///
    /// When a key is invalid, or a group does not respond in time. Some keys may be stored then.
    ///
    /// # Panics
    ///
    /// If the namespace was not found by the alias of a restore.
    pub async fn load(
        &self,
        leases: BTreeMap<i64, (u64, GrantKind)>,
        keys: Vec<KeyValue>,
        context: &Context,
    ) -> Result<(), EtcdError> {
        assert!(
            is_restore_alias(&self.name),
            "clients must not see keys change without a revision"
        );
        let mut seen = BTreeSet::new();
        for KeyValue { key, value, .. } in &keys {
            super::write::check_value_length(value)?;
            let refusal = match key.len() {
                0 => Refusal::EmptyKey,
                length if length > KEY_BYTES_MAX => Refusal::KeyTooLong(KEY_BYTES_MAX as u64),
                _ if !seen.insert(key) => Refusal::DuplicateKey,
                _ => continue,
            };
            return Err(refusal.into());
        }
        let grants = stream::iter(leases).map(|(id, (ttl_ms, kind))| async move {
            let [min, max] =
                [ETCD_TTL_MIN_S, ETCD_TTL_MAX_S].map(|seconds| seconds.unsigned_abs() * 1_000);
            let ttl_ms =
                if (ttl_ms, kind) == (0, GrantKind::Existing) { 0 } else { ttl_ms.clamp(min, max) };
            let (_, native) = self.grant_native(id, ttl_ms, kind, context).await?;
            Ok::<_, EtcdError>((id, native))
        });
        let leases: BTreeMap<i64, Option<LeaseId>> =
            grants.buffer_unordered(ETCD_LOADS_PARALLEL_MAX).try_collect().await?;
        let loads = stream::iter(self.entries(keys)).map(|(slot, keys)| {
            let used: BTreeMap<i64, LeaseId> = keys
                .iter()
                .filter_map(|key| Some((key.lease, (*leases.get(&key.lease)?)?)))
                .collect_btree();
            self.propose(slot, Some(used.into_iter().collect()), EtcdOp::Load(keys), context)
        });
        loads.buffer_unordered(ETCD_LOADS_PARALLEL_MAX).try_collect::<Vec<_>>().await.map(drop)
    }

    /// Divides keys into log entries.
    fn entries(&self, keys: Vec<KeyValue>) -> Vec<(Slot, Vec<KeyValue>)> {
        let (mut full, mut open) = (Vec::new(), BTreeMap::<Slot, (usize, Vec<KeyValue>)>::new());
        for key in keys {
            let slot = self.slot_of(&key.key);
            let (bytes, entry) = open.entry(slot).or_default();
            if *bytes + key.bytes() > ETCD_PAGE_BYTES / 4 && !entry.is_empty() {
                full.push((slot, std::mem::take(entry)));
                *bytes = 0;
            }
            *bytes += key.bytes();
            entry.push(key);
        }
        full.extend(open.into_iter().map(|(slot, (_, entry))| (slot, entry)));
        full
    }
}

#[boxed]
impl EtcdLoader for EtcdStore {
    async fn load(
        &self,
        alias: &Arc<str>,
        leases: BTreeMap<i64, (u64, GrantKind)>,
        keys: Vec<KeyValue>,
        context: &Context,
    ) -> Result<Result<(), Refusal>, ServiceError> {
        let loaded =
            async { self.namespace(alias, context).await?.load(leases, keys, context).await };
        match loaded.await {
            Ok(()) => Ok(Ok(())),
            Err(EtcdError::Refused(refusal)) => Ok(Err(refusal)),
            Err(EtcdError::Service(error)) => Err(*error),
        }
    }
}
