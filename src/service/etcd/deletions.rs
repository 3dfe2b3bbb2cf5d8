//! Keeps those who read current rows, such as backups and snapshots, from seeing half of a large deletion.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;

use crate::cursor::SnapshotPosition;
use crate::limits::{DELETION_POLL_EVERY, SCAN_LIMIT_MAX, SCAN_PAGE_BYTES_MAX};
use crate::replica_read::{PageItem, PageQuery, ReplicaQuery, read_index, read_page, scan_error};
use crate::scan::range::after;
use crate::{
    Context, ErrorKind, RowFields, Service, ServiceError, across_resharding, internal, no_catalog,
};
use tetrarch_model::etcd::rows::partition_of_row;
use tetrarch_model::etcd::{Deletion, Partition, PartitionId};
use tetrarch_model::rows::{ETCD_PARTITION, namespace_rows};
use tetrarch_model::{GroupId, NamespaceId};
use tetrarch_placement::Catalog;
use tetrarch_runtime::boxed;

type States = BTreeMap<PartitionId, Partition>;

/// The large deletions of etcd's API, as one node sees them.
#[derive(Clone, Copy, Debug)]
pub struct EtcdDeletions<'a>(pub &'a Service);

impl EtcdDeletions<'_> {
    /// Returns the error of a request that cannot wait for a deletion any longer.
    pub fn deletion_runs() -> ServiceError {
        let reason = "a large range is being deleted through etcd's API: try again".to_owned();
        ErrorKind::Unavailable { reason }.into()
    }

    /// Returns the few rows of a range, at an index or later.
    async fn rows_since(
        &self,
        (group, at_least): (GroupId, u64),
        range: &(Bytes, Bytes),
        context: &Context,
    ) -> Result<Vec<PageItem>, ServiceError> {
        let (mut rows, mut next) = (Vec::new(), Some(range.0.clone()));
        while let Some(from) = next {
            let query = ReplicaQuery::Page(PageQuery {
                from,
                to: range.1.clone(),
                reverse: false,
                at: None,
                at_least,
                limit: SCAN_LIMIT_MAX,
                bytes_max: SCAN_PAGE_BYTES_MAX,
                fields: RowFields::Rows,
                grouping: None,
            });
            let page =
                read_page(&*self.0.query_context.reader, group, query, context.deadline).await;
            let page = page.map_err(scan_error)?;
            rows.extend(page.items);
            next = page.next;
        }
        Ok(rows)
    }

    async fn states_since(
        &self,
        at: (GroupId, u64),
        states: &(Bytes, Bytes),
        context: &Context,
    ) -> Result<States, ServiceError> {
        let mut found = States::new();
        for PageItem { key, row } in self.rows_since(at, states, context).await? {
            let state = Partition::of_row(row.as_ref(), 0)
                .map_err(|error| internal(at.0, &error.to_string()))?;
            found.extend(partition_of_row(&key).map(|id| (id, state)));
        }
        Ok(found)
    }

    /// Returns whether a deletion runs in a partition with its state among these rows, at an index or a later one.
    #[boxed]
    pub async fn has_deletion(
        &self,
        at: (GroupId, u64),
        states: &(Bytes, Bytes),
        context: &Context,
    ) -> Result<bool, ServiceError> {
        Ok(self.0.with_catalog(may_have_deletions) == Some(true)
            && self.states_since(at, states, context).await?.values().any(|it| it.is_deleting))
    }

    /// Waits until no deletion runs in a partition with its state among these rows, and returns the states then.
    #[boxed]
    pub async fn wait_for_deletions(
        &self,
        group: GroupId,
        states: &(Bytes, Bytes),
        context: &Context,
    ) -> Result<States, ServiceError> {
        if self.0.with_catalog(may_have_deletions) != Some(true) {
            return Ok(States::new());
        }
        loop {
            let index = read_index(&*self.0.query_context.reader, group, context.deadline).await;
            let found =
                self.states_since((group, index.map_err(scan_error)?), states, context).await?;
            if !found.values().any(|state| state.is_deleting) {
                return Ok(found);
            }
            if self.0.env().clock.now() + DELETION_POLL_EVERY >= context.deadline {
                return Err(Self::deletion_runs());
            }
            tokio::time::sleep(DELETION_POLL_EVERY).await;
        }
    }

    /// Waits for that in all shared groups.
    #[boxed]
    pub async fn wait_for_all_deletions(
        &self,
        states: &(Bytes, Bytes),
        context: &Context,
    ) -> Result<(), ServiceError> {
        let wait = || async {
            let catalog = self.0.catalog().ok_or_else(no_catalog)?;
            let groups = catalog.shared_groups().into_iter();
            let waits: Vec<_> =
                groups.map(|group| self.wait_for_deletions(group, states, context)).collect();
            join_all(waits).await.into_iter().try_for_each(|waited| waited.map(drop))
        };
        across_resharding!(self.0.coordinator, context, wait().await)
    }

    /// Chooses current indexes of a namespace's groups once no deletion runs in it, and fails if one begins meanwhile.
    pub async fn between_deletions(
        &self,
        (namespace, groups): (NamespaceId, &[GroupId]),
        choose: impl Future<Output = Result<SnapshotPosition, ServiceError>>,
        context: &Context,
    ) -> Result<SnapshotPosition, ServiceError> {
        let is_etcd = self.0.with_catalog(|catalog| {
            catalog.entries().any(|it| it.id == namespace && it.layout.is_etcd())
        });
        if is_etcd != Some(true) {
            return choose.await;
        }
        let (states, mut before) = (namespace_rows(ETCD_PARTITION, namespace), States::new());
        for group in groups {
            before.extend(self.wait_for_deletions(*group, &states, context).await?);
        }
        let indexes = choose.await?;
        for at in indexes.clone() {
            let mut changed = self.states_since(at, &states, context).await?;
            changed.retain(|id, now| before.get(id) != Some(now));
            for id in changed.into_keys() {
                let range = (id.deletion_key(), after(&id.deletion_key()));
                let row = self.rows_since(at, &range, context).await?.pop().and_then(|it| it.row);
                let newest = row.as_ref().map(Deletion::decode).transpose();
                let newest = newest.map_err(|error| internal(at.0, &error.to_string()))?;
                if newest.map(|it| it.next.revision) > before.get(&id).map(|it| it.revision) {
                    return Err(Self::deletion_runs());
                }
            }
        }
        Ok(indexes)
    }
}

/// Returns whether the cluster may have large deletions.
pub fn may_have_deletions(catalog: &Catalog) -> bool {
    catalog.namespaces.values().any(|entry| entry.layout.is_etcd())
}
