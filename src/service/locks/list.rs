//! Lists the leases of the cluster, and the locks of a namespace.
//!
//! Promises: a page reflects every change that was acknowledged before its request, and takes a bounded amount of
//! work, so that it may be short or empty although more follow. What exists during a whole listing is on exactly one
//! page, also across reshardings. A *partial* list goes without the groups that do not respond, and its caller learns
//! which they are; any other list fails then.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::lease_access::lease_user;
use super::silent_groups::{SilentGroups, find_silent_groups};
use crate::error::{ErrorKind, ServiceError};
use crate::limits::{
    LEASE_GROUPS_AT_ONCE, LEASE_PAGE_BYTES, LIST_ITEMS_MAX, LIST_READS_MAX, LIST_STEP_MAX,
    LIST_TIMES_AT_ONCE,
};
use crate::replica_read::{
    PageQuery, PageResponse, Pages, ReplicaQuery, RowFields, read_index, read_page, scan_error,
};
use crate::{Context, Service, across_resharding, internal};
use tetrarch_model::rows::{
    LEASE, LOCK, kind_rows, lease_user_key, lock_key, namespace_rows, split_lease_key,
    split_lock_key,
};
use tetrarch_model::{GroupId, LeaseId, LeaseRow, LockRow, Slot, end_of_prefix, lease_key};
use tetrarch_placement::Catalog;
use tetrarch_runtime::{CollectBTree, boxed};

/// A lease that a client was granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedLease {
    /// Its id.
    pub id: LeaseId,
    /// How long it lives after each renewal.
    pub ttl: Duration,
    /// About how long it still lives, if that is known.
    pub remaining: Option<Duration>,
    /// The keys and places in lock queues that depend on it.
    pub keys: u64,
    /// The user who owns it, if there is one, and it still exists.
    pub user: Option<String>,
    /// Its namespace and its id there, if it was granted through etcd's API.
    pub etcd: Option<(String, i64)>,
}

/// Leases in the order of their slots and ids, and the id at which the next page begins.
pub type LeasePage = (Vec<ListedLease>, Option<LeaseId>);

/// Locks by their names, and the name at which the next page begins.
pub type LockPage = (BTreeMap<Bytes, LockRow>, Option<Bytes>);

/// Returns a query for the first rows of a range.
fn rows_of(range: (Bytes, Bytes), at_least: u64) -> PageQuery {
    let (limit, bytes_max, fields) = (LIST_ITEMS_MAX, LEASE_PAGE_BYTES, RowFields::Rows);
    PageQuery { limit, bytes_max, fields, ..PageQuery::of_keys(range, at_least) }
}

/// The ids of leases from one on that have the same owner group.
struct OwnedIds {
    /// The group; `None` for the slot of a home that does not exist.
    group: Option<GroupId>,
    /// The bounds of their rows.
    rows: (Bytes, Bytes),
    /// The first id of the next group. The homes come after the last shared slot.
    next: Option<LeaseId>,
}

impl OwnedIds {
    fn from(catalog: &Catalog, first: LeaseId) -> Self {
        let slot = first.slot();
        let is_deleted = catalog.homes.get(&slot).is_some_and(|home| catalog.is_deleted_home(home));
        let group = catalog.group_of(slot).filter(|_| !is_deleted);
        let range = group.and_then(|group| catalog.groups.get(&group)?.range());
        let last = range.map_or(slot, |range| range.last);
        let next_shared = Slot::new(last.get() + 1).filter(|next| !next.is_home());
        let mut homes = catalog.live_homes().map(|home| Slot::of_home(home.namespace.0));
        let next = next_shared.or_else(|| homes.find(|home| *home > last));
        let end =
            next_shared.map_or_else(|| kind_rows(LEASE).1, |next| lease_key(LeaseId::new(next, 0)));
        Self { group, rows: (lease_key(first), end), next: next.map(|next| LeaseId::new(next, 0)) }
    }
}

/// The names that a list of locks covers.
#[derive(Clone, Copy, Debug)]
pub struct LockNames<'a> {
    /// What they begin with.
    pub prefix: &'a [u8],
    /// The first one, which has that prefix.
    pub from: &'a [u8],
}

/// Returns the groups that a page of a partial list from an id on may need. These are all that are left, since silent
/// groups do not count for the length of a page.
fn groups_for_page(catalog: &Catalog, from: LeaseId) -> BTreeSet<GroupId> {
    let first = OwnedIds::from(catalog, from);
    let owned = successors(Some(first), |ids| Some(OwnedIds::from(catalog, ids.next?)));
    let mut groups: BTreeSet<GroupId> = owned.filter_map(|ids| ids.group).collect_btree();
    if !from.is_of_home() {
        groups.extend(catalog.shared_groups());
        groups.insert(GroupId::SYSTEM);
    }
    groups
}

impl Service {
    /// Lists the leases from an id on, without those of single keys. A user who does not administer the cluster gets
    /// its own. With `partial`, the list goes without these groups, and adds others that do not respond.
    ///
    /// # Errors
    ///
    /// When a group does not respond in time.
    #[boxed]
    pub async fn lease_list(
        &self,
        from: LeaseId,
        limit: usize,
        partial: Option<&mut SilentGroups>,
        context: &Context,
    ) -> Result<LeasePage, ServiceError> {
        let routes = self.coordinator.wait_for_catalog(context).await?;
        let (is_partial, mut no_groups) = (partial.is_some(), SilentGroups::new());
        let silent = partial.unwrap_or(&mut no_groups);
        if is_partial {
            let groups = groups_for_page(&routes.catalog, from);
            find_silent_groups(self, groups, silent, context).await;
        } else if !from.is_of_home() {
            // This node's catalog may lack a home that has leases already.
            self.newest_routes(context).await?;
        }
        let (limit, mut leases, mut next) = (limit.min(LIST_ITEMS_MAX), Vec::new(), Some(from));
        let clock = &self.coordinator.env.clock;
        let step = LIST_STEP_MAX.min(context.deadline.since(clock.now()) / 4);
        let (late, mut reads) = (clock.now() + step, 0);
        while let Some(first) = next {
            let catalog = &self.coordinator.wait_for_catalog(context).await?.catalog;
            let owned = OwnedIds::from(catalog, first);
            if owned.group.is_some_and(|group| silent.contains(&group)) {
                next = owned.next;
                continue;
            }
            let has_capacity = leases.len() < limit && (reads == 0 || clock.now() < late);
            // A home that is down must not fail the page of the shared groups.
            let may_read = is_partial || first.is_of_home() == from.is_of_home();
            if reads == LIST_READS_MAX || !has_capacity || !may_read {
                break;
            }
            let found;
            (found, next) = across_resharding!(
                self.coordinator,
                context,
                self.leases_at(first, silent, context).await
            )?;
            leases.extend(found);
            reads += 1;
        }
        next = leases.get(limit).map(|first| first.id).or(next);
        leases.truncate(limit);
        // Only the leader of the owner group knows the remaining time. The page goes without it rather than fail.
        let deadline = context.deadline.min(clock.now() + step);
        let timed = stream::iter(leases).map(|lease| async move {
            if clock.now() >= deadline {
                return Some(lease);
            }
            match self.lease_get(lease.id, Context { deadline, ..context.clone() }).await {
                Ok(view) => Some(ListedLease { remaining: view.remaining, ..lease }),
                Err(error) => (!matches!(error.kind, ErrorKind::NoLease { .. })).then_some(lease),
            }
        });
        let timed: Vec<_> = timed.buffered(LIST_TIMES_AT_ONCE).collect().await;
        Ok((timed.into_iter().flatten().collect(), next))
    }

    /// Reads one page of the rows of the group that owns an id.
    async fn leases_at(
        &self,
        from: LeaseId,
        silent: &SilentGroups,
        context: &Context,
    ) -> Result<LeasePage, ServiceError> {
        let routes = self.coordinator.wait_for_catalog(context).await?;
        let OwnedIds { group, rows, next: end } = OwnedIds::from(&routes.catalog, from);
        let Some(group) = group else { return Ok((Vec::new(), end)) };
        let page = self.newest_rows(group, rows, context).await?;
        let mut leases = Vec::new();
        for item in &page.items {
            let Some((id, row)) = split_lease_key(&item.key).zip(item.row.as_ref()) else {
                continue;
            };
            let row = LeaseRow::decode(row).map_err(|error| internal(group, &error.to_string()))?;
            if !id.is_own() && !row.remote {
                let ttl = Duration::from_millis(row.full_ttl_ms());
                leases.push(ListedLease {
                    id,
                    ttl,
                    remaining: None,
                    keys: row.keys,
                    user: None,
                    etcd: None,
                });
            }
        }
        if let Some((first, last)) = leases.first().zip(leases.last()) {
            let range = (lease_user_key(first.id), lease_user_key(LeaseId(last.id.0 + 1)));
            let query = rows_of(range, page.at);
            let mut pages = Pages::new(&*self.query_context.reader, group, query, context.deadline);
            let mut owners = BTreeMap::new();
            while let Some(items) = pages.next().await? {
                owners.extend(items.into_iter().filter_map(|item| Some((item.key, item.row?))));
            }
            let users = routes.catalog.access.grants();
            let names: BTreeMap<Bytes, String> =
                users.map(|it| (lease_user(&it.identity()).encode(), it.user)).collect_btree();
            for lease in &mut leases {
                lease.user =
                    owners.get(&lease_user_key(lease.id)).and_then(|it| names.get(it)).cloned();
            }
        }
        let access = &context.access;
        leases.retain(|lease| access.allows_cluster() || lease.user.as_deref() == access.user());
        let holders =
            self.add_remote_keys(&routes.catalog, group, silent, &mut leases, context).await?;
        let cut =
            self.add_etcd_names(&routes.catalog, (group, holders), &mut leases, context).await?;
        // Any user may learn an id: it gives no right.
        let last = page.items.last().and_then(|item| split_lease_key(&item.key));
        let after = last.and_then(LeaseId::next);
        Ok((leases, cut.or(after.filter(|_| page.next.is_some())).or(end)))
    }

    /// Adds the keys in other groups to the leases of one owner group, which are in the order of their ids. Returns
    /// those groups for each lease.
    async fn add_remote_keys(
        &self,
        catalog: &Catalog,
        owner: GroupId,
        silent: &SilentGroups,
        leases: &mut [ListedLease],
        context: &Context,
    ) -> Result<BTreeMap<LeaseId, Vec<GroupId>>, ServiceError> {
        let mut holders = BTreeMap::<_, Vec<_>>::new();
        let Some((first, last)) = leases.first().zip(leases.last()) else { return Ok(holders) };
        let range = &(lease_key(first.id), lease_key(LeaseId(last.id.0 + 1)));
        let (reader, deadline) = (self.query_context.reader.as_ref(), context.deadline);
        let shared = if first.id.is_of_home() { Vec::new() } else { catalog.shared_groups() };
        let others = shared.into_iter().filter(|group| *group != owner && !silent.contains(group));
        let reads = others.map(|group| async move {
            let at_least = read_index(reader, group, deadline).await.map_err(scan_error)?;
            let mut pages = Pages::new(reader, group, rows_of(range.clone(), at_least), deadline);
            let mut counts = BTreeMap::new();
            while let Some(items) = pages.next().await? {
                for (id, row) in
                    items.into_iter().filter_map(|it| split_lease_key(&it.key).zip(it.row))
                {
                    let row = LeaseRow::decode(&row)
                        .map_err(|error| internal(group, &error.to_string()))?;
                    counts.insert(id, row.keys);
                }
            }
            Ok::<_, ServiceError>((group, counts))
        });
        let mut groups =
            stream::iter(reads.collect::<Vec<_>>()).buffer_unordered(LEASE_GROUPS_AT_ONCE);
        while let Some((group, counts)) = groups.try_next().await? {
            for lease in &mut *leases {
                let Some(keys) = counts.get(&lease.id) else { continue };
                lease.keys += keys;
                holders.entry(lease.id).or_default().push(group);
            }
        }
        Ok(holders)
    }

    /// Lists the held locks with some names. With `partial`, the list goes without these groups, and adds others that do
    /// not respond.
    ///
    /// # Errors
    ///
    /// When the namespace is missing or eventual, or a group does not respond in time.
    #[boxed]
    pub async fn lock_list(
        &self,
        namespace: &str,
        names: LockNames<'_>,
        limit: usize,
        partial: Option<&mut SilentGroups>,
        context: &Context,
    ) -> Result<LockPage, ServiceError> {
        let LockNames { prefix, from } = names;
        assert!(from.starts_with(prefix), "the rights were checked for the prefix");
        let limit = limit.min(LIST_ITEMS_MAX);
        let mut silent = SilentGroups::new();
        if let Some(known) = partial {
            let routes = self.coordinator.linearizable_routing_table(namespace, context).await?;
            let groups = routes.catalog.groups_of(routes.namespace(namespace)?);
            find_silent_groups(self, groups.into_iter().collect_btree(), known, context).await;
            silent.clone_from(known);
        }
        let attempt = async || {
            let routes = self.coordinator.linearizable_routing_table(namespace, context).await?;
            let entry = routes.namespace(namespace)?;
            let to = end_of_prefix(prefix)
                .map_or_else(|| namespace_rows(LOCK, entry.id).1, |end| lock_key(entry.id, &end));
            let range = (lock_key(entry.id, from), to);
            let mut groups = routes.catalog.groups_of(entry);
            groups.retain(|group| !silent.contains(group));
            let reads =
                groups.into_iter().map(|group| {
                    let range = range.clone();
                    async move {
                        self.newest_rows(group, range, context).await.map(|page| (group, page))
                    }
                });
            let mut pages =
                stream::iter(reads.collect::<Vec<_>>()).buffer_unordered(LEASE_GROUPS_AT_ONCE);
            let mut found = LockPage::default();
            while let Some((group, page)) = pages.try_next().await? {
                add_locks(&mut found, page, limit)
                    .map_err(|error| internal(group, &error.to_string()))?;
            }
            Ok::<_, ServiceError>(found)
        };
        across_resharding!(self.coordinator, context, attempt().await)
    }

    /// Reads the first rows of a range, linearizably.
    async fn newest_rows(
        &self,
        group: GroupId,
        range: (Bytes, Bytes),
        context: &Context,
    ) -> Result<PageResponse, ServiceError> {
        let (reader, deadline) = (self.query_context.reader.as_ref(), context.deadline);
        let at_least = read_index(reader, group, deadline).await.map_err(scan_error)?;
        let query = ReplicaQuery::Page(rows_of(range, at_least));
        read_page(reader, group, query, deadline).await.map_err(scan_error)
    }
}

/// Adds the first locks of a group to a page. The page ends before the first name that any group has left out.
fn add_locks(
    (locks, next): &mut LockPage,
    page: PageResponse,
    limit: usize,
) -> Result<(), tetrarch_model::codec::CodecError> {
    let name =
        |row_key: &Bytes| split_lock_key(row_key).map(|(_, name)| Bytes::copy_from_slice(name));
    for item in page.items {
        if let Some((name, row)) = name(&item.key).zip(item.row) {
            locks.insert(name, LockRow::decode(&row)?);
        }
    }
    let ends = [next.take(), page.next.as_ref().and_then(name), locks.keys().nth(limit).cloned()];
    *next = ends.into_iter().flatten().min();
    locks.retain(|name, _| next.as_ref().is_none_or(|next| name < next));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::{ClusterId, Incarnation, NodeId};
    use tetrarch_placement::{
        CATALOG_FORMAT, CatalogCommand, HomeChange, Layout, Mode, NamespaceLimits, Topology,
    };

    fn creation_of_home(name: String) -> CatalogCommand {
        let command = CatalogCommand::CreateNamespace {
            name: name.clone(),
            mode: Mode::Linearizable,
            layout: Layout::Home,
            limits: NamespaceLimits::default(),
            quota: None,
            history_ms: 1_000,
            data_type: None,
            topology: Topology::Mesh,
        };
        let homes = [(name, HomeChange { zone: Some("eu".to_owned()), read_zones: None })].into();
        CatalogCommand::WithHomes {
            homes,
            unreachable: BTreeSet::new(),
            command: Box::new(command),
        }
    }

    #[test]
    fn later_page_asks_every_home_that_it_may_read() {
        let mut catalog = Catalog::default();
        catalog.apply(&CatalogCommand::FoundInZones {
            format: CATALOG_FORMAT,
            cluster: ClusterId(1),
            nodes: (1..=3).map(|id| (NodeId(id), format!("n{id}:1"), Incarnation(id))).collect(),
            groups: 2,
            replicas: 3,
            zones: (1..=3).map(|id| (NodeId(id), format!("eu/{id}"))).collect(),
        });
        for number in 0..LIST_READS_MAX * 2 {
            catalog.apply(&creation_of_home(format!("home-{number}")));
        }
        let first = catalog.live_homes().next().unwrap();
        let from = LeaseId::new(Slot::of_home(first.namespace.0), 0);
        assert_eq!(groups_for_page(&catalog, from).len(), LIST_READS_MAX * 2);
    }
}
