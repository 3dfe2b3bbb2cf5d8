//! Turns the chunks of a backup into the keys of namespaces with the layout `etcd` or `kubernetes`.
//!
//! Promises: keys keep their revisions, versions and the ids of their leases. A chunk yields each key once.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use tetrarch_client::Client;
use tetrarch_model::etcd::KeyValue;
use tetrarch_model::floor::SHORT_REVISION_MAX;
use tetrarch_model::{NamespaceId, Row, rows};
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::limits::LEASE_TTL_MIN;
use tetrarch_wire::{RestoreKeys, RestoredKey, RestoredLease};

use super::leases::{LeaseTimes, Lifetime};
use super::steps::Step;
use super::targets::Target;
use crate::error::BackupError;
use crate::limits::RESTORE_LEASE_TTL_MS;
use crate::repository::Repository;

/// Returns the warning for a namespace whose revisions have become longer than those of its source.
pub(crate) fn long_revisions_warning(name: &str) -> String {
    format!(
        "the revisions of {name} have more than 14 digits, which Lua clients cannot use: this name may have had \
         such revisions before; see docs/reference/etcd.md"
    )
}

/// Returns what an operator must know about the revisions of a restored namespace.
pub(super) async fn revision_warning(target: &Target<'_>, client: &Client) -> Option<String> {
    if target.namespace.revision_floor? > SHORT_REVISION_MAX {
        return None;
    }
    let name = &target.progress.name;
    let floor = match client.namespace_document(name).await {
        Ok(namespace) => namespace.view.revision_floor,
        Err(error) => {
            return Some(format!(
                "cannot check that the revisions of {name} have at most 14 digits, as Lua clients need ({error}): \
                 see revision_floor in `tetrarch ns get --json {name}`"
            ));
        }
    };
    floor.is_none_or(|floor| floor > SHORT_REVISION_MAX).then(|| long_revisions_warning(name))
}

/// The keys of one namespace, and the lifetimes of their leases.
#[derive(Debug, Default)]
pub(crate) struct Load {
    pub(crate) keys: Vec<KeyValue>,
    pub(crate) leases: BTreeMap<i64, Lifetime>,
}

impl Load {
    /// Returns the request that writes the keys. Their leases outlast the restore: one that ended in between would
    /// be created again, and then lack its earlier keys.
    pub(crate) fn keys_request(&self, namespace: &str) -> RestoreKeys {
        let lease = |id: &i64| RestoredLease::new(*id, RESTORE_LEASE_TTL_MS);
        let key =
            |KeyValue { key, value, created, revision, version, lease }: KeyValue| RestoredKey {
                key64: STANDARD.encode(key),
                value64: STANDARD.encode(value),
                created,
                revision,
                version,
                lease,
            };
        let leases = self.leases.keys().map(lease).collect();
        RestoreKeys::new(namespace, leases, self.keys.iter().cloned().map(key).collect())
    }

    /// Returns the request that gives the leases their full TTLs, once all keys are written.
    pub(crate) fn leases_request(&self, namespace: &str) -> RestoreKeys {
        let leases =
            self.leases.iter().map(|(id, lifetime)| RestoredLease::renewed(*id, lifetime.ttl_ms));
        RestoreKeys::new(namespace, leases.collect(), Vec::new())
    }

    /// Removes and returns the leases that have only a part of their TTL left.
    pub(super) fn take_resumed(&mut self) -> Vec<RestoredLease> {
        let least_ms = u64::try_from(LEASE_TTL_MIN.as_millis()).unwrap_or(u64::MAX);
        let mut resumed = Vec::new();
        self.leases.retain(|id, lifetime| {
            let left_ms = lifetime.left_ms.max(least_ms);
            let is_whole = left_ms >= lifetime.ttl_ms;
            if !is_whole {
                resumed.push(RestoredLease::resumed(*id, lifetime.ttl_ms, left_ms));
            }
            is_whole
        });
        resumed
    }
}

/// The leases of one namespace after all steps.
#[derive(Debug, Default)]
pub(super) struct FinalLeases {
    ids: BTreeSet<i64>,
    of_keys: BTreeMap<Vec<u8>, (i64, Lifetime)>,
}

impl FinalLeases {
    /// Adds the next step.
    pub(super) fn add(&mut self, load: &Load) {
        self.ids.extend(load.leases.keys());
        for KeyValue { key, lease, .. } in &load.keys {
            match load.leases.get(lease) {
                Some(lifetime) => self.of_keys.insert(key.to_vec(), (*lease, *lifetime)),
                None => self.of_keys.remove(&**key),
            };
        }
    }

    /// Returns their lifetimes. A lease without keys is ended, since its keys alone tell its id.
    pub(super) fn finish(self) -> Load {
        let mut leases: BTreeMap<i64, Lifetime> =
            self.ids.into_iter().map(|id| (id, Lifetime::default())).collect_btree();
        for (id, lifetime) in self.of_keys.into_values() {
            keep_longest(&mut leases, id, lifetime);
        }
        Load { keys: Vec::new(), leases }
    }
}

/// Notes the lifetime of a lease. Clients may have used its id for an earlier lease too, which has ended.
fn keep_longest(leases: &mut BTreeMap<i64, Lifetime>, id: i64, lifetime: Lifetime) {
    let known = leases.entry(id).or_default();
    *known = lifetime.max(*known);
}

/// Returns what a step writes, for the wanted namespaces.
pub(super) async fn loads(
    repository: &Repository,
    step: Step<'_>,
    leases: &LeaseTimes,
    is_wanted: impl Fn(NamespaceId) -> bool,
) -> Result<BTreeMap<NamespaceId, Load>, BackupError> {
    let last: BTreeMap<Bytes, Option<Bytes>> = if step.has_changes {
        let changes = repository.changes(step.chunk).await?;
        changes.into_iter().map(|change| (change.key, change.value)).collect()
    } else {
        let rows = repository.rows(step.chunk).await?;
        rows.into_iter().map(|(row_key, row)| (row_key, Some(row))).collect()
    };
    let mut loads = BTreeMap::<NamespaceId, Load>::new();
    for (row_key, row) in &last {
        let found = rows::split_data_key(row_key).filter(|(namespace, _)| is_wanted(*namespace));
        let Some((namespace, key)) = found else { continue };
        let (key, load) = (row_key.slice_ref(key), loads.entry(namespace).or_default());
        let row = row.as_ref().map(Row::decode).transpose();
        let row = row.map_err(|error| step.chunk.damaged(&error.to_string()))?;
        let Some(row) = row else {
            load.keys.push(KeyValue { key, ..KeyValue::default() });
            continue;
        };
        let lifetime = row.lease.map(|id| leases.lifetime(namespace, id)).transpose()?;
        let version = KeyValue::of(key, row);
        if let Some(lifetime) = lifetime {
            keep_longest(&mut load.leases, version.lease, lifetime);
        }
        load.keys.push(version);
    }
    Ok(loads)
}
