//! Lists the keys and locks that depend on a lease, in all groups.
//!
//! Promises: a page reflects every change that was acknowledged before its request. Neither a page nor its cursor
//! names a key or lock that the client may not read.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};

use crate::error::ServiceError;
use crate::limits::{LEASE_COUNT_MAX, LEASE_GROUPS_AT_ONCE, LEASE_PAGE_BYTES, LIST_ITEMS_MAX};
use crate::replica_read::{PageQuery, Pages, read_index, scan_error};
use crate::routing::route::RoutingTable;
use crate::{Context, Homes, Service, across_resharding};
use tetrarch_model::limits::LEASE_KEYS_MAX;
use tetrarch_model::rows::{attached_rows, split_attached_key, split_lock_key};
use tetrarch_model::{GroupId, LeaseId, NamespaceId, split_data_key};
use tetrarch_placement::Right;
use tetrarch_runtime::{CollectBTree, boxed};

/// A key or a lock that depends on a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependent {
    /// Its namespace.
    pub namespace: String,
    /// The key, or the name of the lock.
    pub name: Bytes,
    /// Whether it is a lock.
    pub is_lock: bool,
}

/// A page of the dependents of a lease.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DependentPage {
    /// The dependents by their positions in the list.
    pub items: BTreeMap<Bytes, Dependent>,
    /// The number of all dependents, also of those that the client may not read.
    pub total: u64,
    /// The position at which the next page begins.
    pub next: Option<Bytes>,
}

/// Returns the groups that may have dependents of a lease.
pub(super) fn groups_of(routes: &RoutingTable, id: LeaseId) -> Vec<GroupId> {
    if id.is_own() || id.is_of_home() {
        return routes.group(id.slot()).into_iter().collect();
    }
    routes.catalog.shared_groups()
}

impl Service {
    /// Lists the keys and locks of a lease from a position on.
    ///
    /// # Errors
    ///
    /// `NoLease` when it has ended, or when a group does not respond in time.
    #[boxed]
    pub async fn lease_keys(
        &self,
        id: LeaseId,
        from: &[u8],
        limit: usize,
        context: &Context,
    ) -> Result<DependentPage, ServiceError> {
        self.lease_get(id, context.clone()).await?;
        let limit = limit.min(LIST_ITEMS_MAX);
        let attempt = async || {
            let routes = Homes(self).routes_of_dependents(id, context).await?;
            let names: BTreeMap<NamespaceId, &String> = routes
                .catalog
                .namespaces
                .iter()
                .map(|(name, entry)| (entry.id, name))
                .collect_btree();
            let mut page = DependentPage::default();
            let mut groups = self.dependents(id, groups_of(&routes, id), context);
            while let Some(rows) = groups.try_next().await? {
                for row_key in rows {
                    let lock = split_lock_key(&row_key);
                    let Some((namespace, name)) = lock.or_else(|| split_data_key(&row_key)) else {
                        continue;
                    };
                    let Some(&namespace) = names.get(&namespace) else { continue };
                    page.total += 1;
                    let (is_lock, name) = (lock.is_some(), row_key.slice_ref(name));
                    let right = if is_lock { Right::Lock } else { Right::Read };
                    if row_key >= from && context.access.allows_key(right, namespace, &name) {
                        page.items.insert(
                            row_key,
                            Dependent { namespace: namespace.clone(), name, is_lock },
                        );
                    }
                    if page.items.len() > limit {
                        let surplus = page.items.pop_last().map(|(position, _)| position);
                        page.next = page.next.take().into_iter().chain(surplus).min();
                    }
                }
            }
            Ok::<_, ServiceError>(page)
        };
        across_resharding!(self.coordinator, context, attempt().await)
    }

    /// Counts the dependents of a lease outside its owner group. It leaves out the groups that do not respond within
    /// [`LEASE_COUNT_MAX`], since these must not keep a lease from ending.
    pub(super) async fn remote_dependents(
        &self,
        routes: &RoutingTable,
        id: LeaseId,
        context: &Context,
    ) -> u64 {
        let now = self.coordinator.env.clock.now();
        let deadline = now + LEASE_COUNT_MAX.min(context.deadline.since(now) / 4);
        let (context, mut others) =
            (Context { deadline, ..context.clone() }, groups_of(routes, id));
        others.retain(|group| Some(*group) != routes.group(id.slot()));
        let counts = self
            .dependents(id, others, &context)
            .map(|rows| rows.map_or(0, |rows| rows.len() as u64));
        counts.collect::<Vec<_>>().await.iter().sum()
    }

    /// Returns whether these groups have a dependent of a range of leases whose row key passes a test, linearizably.
    pub async fn has_dependent(
        &self,
        (first, last): (LeaseId, LeaseId),
        groups: Vec<GroupId>,
        test: impl Fn(&[u8]) -> bool,
        context: &Context,
    ) -> Result<bool, ServiceError> {
        let (reader, deadline) = (self.query_context.reader.as_ref(), context.deadline);
        let test = &test;
        let reads = groups.into_iter().map(|group| async move {
            let at_least = read_index(reader, group, deadline).await.map_err(scan_error)?;
            let query = PageQuery { to: attached_rows(last).1, ..attachments_of(first, at_least) };
            let mut pages = Pages::new(reader, group, query, deadline);
            while let Some(items) = pages.next().await? {
                if items.iter().filter_map(|it| split_attached_key(&it.key)).any(|it| test(it.1)) {
                    return Ok(true);
                }
            }
            Ok(false)
        });
        let found = stream::iter(reads.collect::<Vec<_>>()).buffer_unordered(LEASE_GROUPS_AT_ONCE);
        found.try_any(std::future::ready).await
    }

    /// Returns for each group the row keys of the dependents of a lease, linearizably.
    pub fn dependents(
        &self,
        id: LeaseId,
        groups: Vec<GroupId>,
        context: &Context,
    ) -> impl Stream<Item = Result<Vec<Bytes>, ServiceError>> {
        let (reader, deadline) = (self.query_context.reader.as_ref(), context.deadline);
        let reads =
            groups.into_iter().map(|group| async move {
                let at_least = read_index(reader, group, deadline).await.map_err(scan_error)?;
                let mut pages = Pages::new(reader, group, attachments_of(id, at_least), deadline);
                let mut rows = Vec::new();
                while let Some(items) = pages.next().await? {
                    rows.extend(items.iter().filter_map(|it| {
                        Some(Bytes::copy_from_slice(split_attached_key(&it.key)?.1))
                    }));
                }
                Ok(rows)
            });
        stream::iter(reads.collect::<Vec<_>>()).buffer_unordered(LEASE_GROUPS_AT_ONCE)
    }
}

/// Returns the query for the attachments of a lease in one group.
pub(super) fn attachments_of(id: LeaseId, at_least: u64) -> PageQuery {
    PageQuery {
        limit: usize::try_from(LEASE_KEYS_MAX).unwrap_or(usize::MAX),
        bytes_max: LEASE_PAGE_BYTES,
        ..PageQuery::of_keys(attached_rows(id), at_least)
    }
}
