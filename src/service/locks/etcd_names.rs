//! Adds what the clients of etcd's API know of a lease to the native list: its id, and its number of keys.
//!
//! Why it exists: the row of such a lease counts its name as a key, and a long value as several.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};

use tetrarch_model::etcd::rows::partition_of_row;
use tetrarch_model::{GroupId, LeaseId};
use tetrarch_placement::{Catalog, slot_of};
use tetrarch_runtime::CollectBTree;

use super::list::ListedLease;
use crate::limits::{LEASE_GROUPS_AT_ONCE, LIST_COUNTED_KEYS_MAX};
use crate::{Context, Service, ServiceError};

impl Service {
    /// Completes the leases of one owner group. `holders` has the other groups with keys of each. If there are too
    /// many keys to count, it shortens the list, and returns the first lease that it has left out.
    pub(super) async fn add_etcd_names(
        &self,
        catalog: &Catalog,
        (owner, mut holders): (GroupId, BTreeMap<LeaseId, Vec<GroupId>>),
        leases: &mut Vec<ListedLease>,
        context: &Context,
    ) -> Result<Option<LeaseId>, ServiceError> {
        let of_etcd = catalog.namespaces.values().filter(|entry| entry.layout.is_etcd());
        let slots: BTreeSet<_> = of_etcd.map(|it| slot_of(it.id, it.layout, b"")).collect_btree();
        let (mut reads, mut keys, mut next) = (Vec::new(), 0, None);
        for lease in leases.iter_mut().filter(|lease| slots.contains(&lease.id.slot())) {
            if keys >= LIST_COUNTED_KEYS_MAX {
                next = Some(lease.id);
                break;
            }
            keys += lease.keys;
            let mut groups = holders.remove(&lease.id).unwrap_or_default();
            groups.push(owner);
            reads.push(self.add_etcd_name(catalog, groups, lease, context));
        }
        stream::iter(reads).buffer_unordered(LEASE_GROUPS_AT_ONCE).try_collect::<()>().await?;
        leases.retain(|lease| next.is_none_or(|next| lease.id < next));
        Ok(next)
    }

    async fn add_etcd_name(
        &self,
        catalog: &Catalog,
        groups: Vec<GroupId>,
        lease: &mut ListedLease,
        context: &Context,
    ) -> Result<(), ServiceError> {
        lease.keys = 0;
        for row_key in self.dependents(lease.id, groups, context).try_concat().await? {
            let Some((partition, id)) = partition_of_row(&row_key).zip(row_key.last_chunk()) else {
                lease.keys += 1;
                continue;
            };
            let named = catalog.namespaces.iter().find(|(_, it)| it.id == partition.namespace);
            lease.etcd = named.map(|(name, _)| (name.clone(), i64::from_be_bytes(*id)));
        }
        Ok(())
    }
}
