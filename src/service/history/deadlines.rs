//! Reads when versions of keys expire or would have expired, for scans, histories, rollbacks and mode switches.
//!
//! A key's TTL is stored as a lease of that key alone. A *granted* lease is one that a client has asked for, and may
//! have many keys. The *cluster time* is the wall time on which a majority of the nodes agree. A *view* fixes one log
//! index for each group, and a *parent* is a group that a split or merge has replaced.
//!
//! The row of a version has no deadline: it only names a lease, which may have ended since. This module asks a replica
//! what has become of that lease, and turns the answer into a cluster time:
//!
//! ```text
//! the lease lives, with 30 s left          now + 30 s
//! it has expired                           the time of the expiry, at most now
//! a later write has ended it               the deadline that this write has recorded in the history
//! that write has recorded no deadline      unknown
//! the history does not have its end        ask the group that had the key before a resharding; else unknown
//! a granted lease was revoked              the deadline that it had, if the key has left it; else now
//! a granted lease has expired              unknown, if the key has left it; else now
//! ```
//!
//! Invariant: a deadline is that of the version, also if the key was written since; it is unknown rather than that of
//! another version. Relies on the caller to check that the cluster time is known.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::limits::{DEADLINES_PER_QUERY_MAX, ENDED_TTL_PAGE_BYTES};
use super::sources;
use super::walk::Source;
use crate::cluster_time::known_time_ms;
use crate::cursor::SnapshotPosition;
use crate::query_context::QueryContext;
use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::replica_read::ttl_states::{TtlState, TtlVersion, recorded_ttls};
use crate::replica_read::{
    ChangesQuery, DROPPED_FLOOR, ReplicaQuery, ReplicaReadError, ReplicaResponse, read_changes,
    read_index, scan_error, unexpected_response,
};
use crate::{Item, ServiceError};
use tetrarch_model::control_record::control_key;
use tetrarch_model::ttl_control_record::ttl_lease_of;
use tetrarch_model::{CHANGE_EXPIRE, GroupId, LeaseId, data_key, split_data_key};
use tetrarch_placement::{Catalog, Feature};
use tetrarch_runtime::{CollectBTree, Instant, boxed};
use tetrarch_storage::state::{KeyChanges, KeyChangesQuery, KeyVersion};

/// When a version expires, or would have expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The deadline is known.
    At {
        /// The deadline in milliseconds since 1970. That of an expired version is past.
        deadline_ms: u64,
        /// The time that a renewal gives, in milliseconds. It is known from catalog format 6 on, until the expiry.
        ttl_ms: Option<u64>,
    },
    /// The history does not have the deadline.
    Unrecorded,
    /// The node that has ended the lease did not know the cluster time.
    UnknownTime,
}

impl Expiry {
    /// Returns the deadline, if it is known.
    pub const fn deadline_ms(self) -> Option<u64> {
        if let Self::At { deadline_ms, .. } = self { Some(deadline_ms) } else { None }
    }

    /// Returns the time that a renewal gives, if it is known.
    pub const fn ttl_ms(self) -> Option<u64> {
        if let Self::At { ttl_ms, .. } = self { ttl_ms } else { None }
    }
}

/// The state of a lease, and the cluster time after it was read.
#[derive(Clone, Copy, Debug)]
struct Found {
    state: TtlState,
    now_ms: u64,
}

impl Found {
    const NOTHING: Self = Self { state: TtlState::NotFound(0), now_ms: 0 };

    fn expiry(self) -> Expiry {
        let Self { state, now_ms } = self;
        let (deadline_ms, ttl_ms) = match state {
            TtlState::Running(left_ms) => (now_ms + left_ms, None),
            TtlState::RunningOf { left_ms, ttl_ms } => (now_ms + left_ms, Some(ttl_ms)),
            TtlState::Expired(at_ms) => (at_ms.map_or(now_ms, |ms| ms.min(now_ms)), None),
            TtlState::Replaced(deadline_ms) => (deadline_ms, None),
            TtlState::EndedEarly { deadline_ms, ttl_ms } => (deadline_ms, Some(ttl_ms)),
            TtlState::EndedAtUnknownTime => return Expiry::UnknownTime,
            TtlState::Unrecorded | TtlState::NotFound(_) => return Expiry::Unrecorded,
        };
        Expiry::At { deadline_ms, ttl_ms }
    }
}

/// A version, and the groups that may know its lease: the present one, and then its ancestors.
struct Lookup<'v> {
    version: &'v TtlVersion,
    sources: Vec<Source>,
    found: Found,
}

/// A group to ask, and the index that its replica must have applied.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Replica {
    group: GroupId,
    at_least: u64,
}

/// The deadlines of versions that were read in one view, or before it.
#[derive(Debug)]
pub struct Deadlines<'a> {
    /// Reads the replicas.
    pub query_context: &'a QueryContext,
    /// The namespace of the keys.
    pub namespace: &'a NamespaceGroups,
    /// The index of each group that the reads must reflect.
    pub view: &'a SnapshotPosition,
    /// The deadline of the request.
    pub until: Instant,
}

impl Deadlines<'_> {
    /// Adds their deadlines and TTLs to the items of a scan.
    pub(crate) async fn add_to(&self, items: &mut [Item]) -> Result<(), ServiceError> {
        let catalog = self.query_context.catalog_at(0, self.until).await?;
        let has_lease_log = catalog.allows(Feature::LeaseLog);
        let mut versions = Vec::new();
        let mut fields = Vec::new();
        for item in items {
            if let Item::Key { key, row: Some(row), expiry, .. } = item
                && let Some(version) =
                    TtlVersion::with_any_lease(|| data_key(self.namespace.id, key), row)
                && (version.lease.is_own() || has_lease_log)
            {
                versions.push(version);
                fields.push(expiry);
            }
        }
        if versions.is_empty() || !self.are_served().await? {
            return Ok(());
        }
        known_time_ms(&self.query_context.env, self.until).await?;
        for (field, expiry) in fields.into_iter().zip(self.read(&versions).await?) {
            *field = Some(expiry);
        }
        Ok(())
    }

    /// Returns whether all replicas tell the deadlines of running TTLs, which those of release 0.4.0 do not.
    pub(super) async fn are_served(&self) -> Result<bool, ServiceError> {
        Ok(self.query_context.catalog_at(0, self.until).await?.allows(Feature::VersionDetails))
    }

    /// Returns the expiry of each version.
    #[boxed]
    pub async fn read(&self, versions: &[TtlVersion]) -> Result<Vec<Expiry>, ServiceError> {
        let catalog = self.query_context.catalog_at(self.namespace.epoch, self.until).await?;
        let granted = self.granted_leases(&catalog, versions).await?;
        let needs_key = |version: &&TtlVersion| {
            let lease = granted.get(&version.lease);
            lease.is_none_or(|lease| {
                matches!(lease.state, TtlState::EndedEarly { .. } | TtlState::Expired(_))
            })
        };
        let states_by_key =
            self.find(&catalog, versions.iter().filter(needs_key), self.view).await?;
        let mut states_by_key = states_by_key.into_iter();
        let mut expiries = Vec::with_capacity(versions.len());
        for version in versions {
            let of_key = if needs_key(&version) { states_by_key.next() } else { None };
            let found = match (granted.get(&version.lease), of_key) {
                // The key has left the lease before that expired, and may live on with a later deadline.
                (Some(Found { state: TtlState::Expired(_), .. }), of_key) => {
                    of_key.unwrap_or(Found::NOTHING)
                }
                // The key has left the lease before that was revoked.
                (Some(lease), None | Some(Found { state: TtlState::Unrecorded, .. })) => *lease,
                (_, of_key) => of_key.unwrap_or(Found::NOTHING),
            };
            expiries.push(found.expiry());
        }
        Ok(expiries)
    }

    /// Asks their owner groups for the granted leases of versions.
    async fn granted_leases(
        &self,
        catalog: &Catalog,
        versions: &[TtlVersion],
    ) -> Result<BTreeMap<LeaseId, Found>, ServiceError> {
        let ids = versions.iter().map(|version| version.lease).filter(|id| !id.is_own());
        let ids: BTreeSet<LeaseId> = ids.collect_btree();
        let owners = ids.iter().filter_map(|id| catalog.group_of(id.slot()));
        let owners: BTreeSet<GroupId> = owners.collect_btree();
        // The view may not have these groups, and a replica that lags would miss a grant or a renewal.
        let reader = &*self.query_context.reader;
        let reads = owners.iter().map(|group| read_index(reader, *group, self.until));
        let indexes = try_join_all(Vec::from_iter(reads)).await.map_err(scan_error)?;
        let position: SnapshotPosition = owners.into_iter().zip(indexes).collect_btree();
        let leases: Vec<TtlVersion> = ids.iter().copied().map(TtlVersion::of_granted).collect();
        let found = self.find(catalog, leases.iter(), &position).await?;
        Ok(ids.into_iter().zip(found).collect_btree())
    }

    /// Returns the state of each version's lease, from replicas that have reached a position.
    async fn find(
        &self,
        catalog: &Catalog,
        versions: impl Iterator<Item = &TtlVersion>,
        position: &SnapshotPosition,
    ) -> Result<Vec<Found>, ServiceError> {
        let mut lookups = Vec::new();
        for version in versions {
            let sources = self.sources_of(catalog, version, position).unwrap_or_default();
            lookups.push(Lookup { version, sources, found: Found::NOTHING });
        }
        // A lease that has ended before a resharding is in the history of a parent.
        let depths = lookups.iter().map(|lookup| lookup.sources.len()).max().unwrap_or(0);
        for depth in 0..depths {
            let mut by_group = BTreeMap::<_, Vec<_>>::new();
            for lookup in &mut lookups {
                let is_open = matches!(lookup.found.state, TtlState::NotFound(_));
                if let Some(source) = lookup.sources.get(depth).filter(|_| is_open) {
                    let replica =
                        Replica { group: source.group, at_least: source.end.max(source.start) };
                    by_group.entry(replica).or_default().push(lookup);
                }
            }
            for (replica, mut of_group) in by_group {
                for portion in of_group.chunks_mut(DEADLINES_PER_QUERY_MAX) {
                    self.look_up(catalog, replica, portion, depth > 0).await?;
                }
            }
        }
        Ok(lookups.into_iter().map(|lookup| lookup.found).collect())
    }

    fn sources_of(
        &self,
        catalog: &Catalog,
        version: &TtlVersion,
        position: &SnapshotPosition,
    ) -> Option<Vec<Source>> {
        let slot = match version.is_lease() {
            true => version.lease.slot(),
            false => self.namespace.tags.slot(split_data_key(&version.key)?.1),
        };
        let group = catalog.group_of(slot)?;
        let index = position.get(&group).copied().unwrap_or(0);
        Some(sources(catalog, slot, (group, index), 0))
    }

    /// Asks a replica of one group, once it has applied an index.
    async fn look_up(
        &self,
        catalog: &Catalog,
        replica: Replica,
        lookups: &mut [&mut Lookup<'_>],
        is_parent: bool,
    ) -> Result<(), ServiceError> {
        let versions: Vec<TtlVersion> =
            lookups.iter().map(|lookup| lookup.version.clone()).collect();
        let states = if catalog.allows(Feature::VersionDetails) {
            self.states(replica, versions, catalog.allows(Feature::LeaseLog)).await?
        } else {
            let reads = versions.iter().map(|version| self.state_in_format_4(replica, version));
            try_join_all(Vec::from_iter(reads)).await?
        };
        let now_ms = self.query_context.env.cluster_time().ms;
        for (lookup, state) in lookups.iter_mut().zip(states) {
            let is_running = matches!(state, TtlState::Running(_) | TtlState::RunningOf { .. });
            // A parent's leases stopped ageing when it was replaced, so the time that one has left there means nothing.
            if !(is_parent && is_running) {
                lookup.found = Found { state, now_ms };
            }
        }
        Ok(())
    }

    async fn states(
        &self,
        replica: Replica,
        versions: Vec<TtlVersion>,
        has_lease_log: bool,
    ) -> Result<Vec<TtlState>, ServiceError> {
        let Replica { group, at_least } = replica;
        let query = |complete_from_ms| {
            let versions = versions.clone();
            match has_lease_log {
                true => ReplicaQuery::FullTtlStates { versions, at_least, complete_from_ms },
                false => ReplicaQuery::TtlStates { versions, at_least, complete_from_ms },
            }
        };
        match self.ask(group, query).await? {
            Some(ReplicaResponse::TtlStates(states)) => Ok(states),
            Some(other) => Err(scan_error(unexpected_response(group, &other))),
            None => Ok(Vec::new()),
        }
    }

    /// Finds the end of a TTL with queries that release 0.4.0 knows. A running one is not found.
    async fn state_in_format_4(
        &self,
        replica: Replica,
        version: &TtlVersion,
    ) -> Result<TtlState, ServiceError> {
        let Replica { group, at_least } = replica;
        let mut next = Some(u64::MAX);
        let mut limit = 1;
        while let Some(below) = next {
            let query = KeyChangesQuery {
                key: version.key.clone(),
                below,
                limit,
                bytes_max: ENDED_TTL_PAGE_BYTES,
                until_ms: None,
            };
            let query = |complete_from_ms| ReplicaQuery::KeyChanges {
                query: query.clone(),
                at_least,
                complete_from_ms,
            };
            let Some(ReplicaResponse::KeyChanges(page)) = self.ask(group, query).await? else {
                break;
            };
            match newest_change_of_lease(&page, version.lease) {
                Some(change) if has_lease(change.row.as_ref(), version.lease) => break,
                Some(end) if end.kind == CHANGE_EXPIRE => return Ok(TtlState::Expired(end.at_ms)),
                Some(end) => return self.recorded_state(group, end.index, version.lease).await,
                None => {
                    next = page.next;
                    limit += page.versions.len();
                }
            }
        }
        Ok(TtlState::NotFound(0))
    }

    /// Returns what the control record of the log entry that has ended a lease says of it.
    async fn recorded_state(
        &self,
        group: GroupId,
        index: u64,
        lease: LeaseId,
    ) -> Result<TtlState, ServiceError> {
        let query = ChangesQuery {
            after: index - 1,
            from: control_key(self.namespace.id),
            to: data_key(self.namespace.id, &[0, 0]),
            bytes_max: 1,
            at_least: index,
            wait_ms: 0,
        };
        let found = read_changes(&*self.query_context.reader, group, query, self.until).await;
        let ttls = recorded_ttls(&found.map_err(scan_error)?.changes);
        Ok(TtlState::of_record(ttls.get(&lease)))
    }

    /// Asks a replica whose history is long enough, or else the one with the longest; `None` if the group is dropped.
    async fn ask(
        &self,
        group: GroupId,
        query: impl Fn(u64) -> ReplicaQuery,
    ) -> Result<Option<ReplicaResponse>, ServiceError> {
        let mut complete_from_ms = 0;
        loop {
            match self.query_context.reader.query(group, query(complete_from_ms), self.until).await
            {
                Err(ReplicaReadError::Gone { floor: DROPPED_FLOOR, .. }) => return Ok(None),
                Err(ReplicaReadError::Gone { floor, .. }) => {
                    complete_from_ms = if complete_from_ms == 0 { floor } else { u64::MAX };
                }
                response => return response.map(Some).map_err(scan_error),
            }
        }
    }
}

/// Returns the newest change in a page that has replaced a row with this lease.
fn newest_change_of_lease(page: &KeyChanges, lease: LeaseId) -> Option<&KeyVersion> {
    // Each change has replaced the row of the next older one. The page also has the row that its oldest one replaced.
    let older_rows = page.versions.iter().skip(1).map(|older| &older.row);
    let rows_before = older_rows.chain(page.replaced.iter().map(|(_, row)| row));
    for (change, row_before) in page.versions.iter().zip(rows_before) {
        if has_lease(row_before.as_ref(), lease) {
            return Some(change);
        }
    }
    None
}

fn has_lease(row: Option<&Bytes>, lease: LeaseId) -> bool {
    row.and_then(ttl_lease_of) == Some(lease)
}
