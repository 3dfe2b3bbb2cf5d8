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

use futures_util::future::try_join_all;

use super::limits::DEADLINES_PER_QUERY_MAX;
use super::sources;
use super::walk::Source;
use crate::cluster_time::known_time_ms;
use crate::cursor::SnapshotPosition;
use crate::query_context::QueryContext;
use crate::replica_read::namespace_groups::NamespaceGroups;
use crate::replica_read::ttl_states::{TtlState, TtlVersion};
use crate::replica_read::{
    DROPPED_FLOOR, ReplicaQuery, ReplicaReadError, ReplicaResponse, read_index, scan_error,
    unexpected_response,
};
use crate::{Item, ServiceError};
use tetrarch_model::{GroupId, LeaseId, data_key, split_data_key};
use tetrarch_placement::Catalog;
use tetrarch_runtime::{CollectBTree, Instant, boxed};

/// When a version expires, or would have expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// The deadline is known.
    At {
        /// The deadline in milliseconds since 1970. That of an expired version is past.
        deadline_ms: u64,
        /// The time that a renewal gives, in milliseconds. It is unknown after the expiry, and in old histories.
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
        let mut versions = Vec::new();
        let mut fields = Vec::new();
        for item in items {
            if let Item::Key { key, row: Some(row), expiry, .. } = item
                && let Some(version) =
                    TtlVersion::with_any_lease(|| data_key(self.namespace.id, key), row)
            {
                versions.push(version);
                fields.push(expiry);
            }
        }
        if versions.is_empty() {
            return Ok(());
        }
        known_time_ms(&self.query_context.env, self.until).await?;
        for (field, expiry) in fields.into_iter().zip(self.read(&versions).await?) {
            *field = Some(expiry);
        }
        Ok(())
    }

    /// Returns the expiry of each version.
    #[boxed]
    pub async fn read(&self, versions: &[TtlVersion]) -> Result<Vec<Expiry>, ServiceError> {
        let catalog = self.query_context.catalog_at(self.namespace.epoch, self.until).await?;
        let granted = self.granted_leases(&catalog, versions).await?;
        let needs_key = |version: &&TtlVersion| {
            let lease = granted.get(&version.lease);
            lease.is_none_or(|lease| {
                matches!(
                    lease.state,
                    TtlState::EndedEarly { .. } | TtlState::Expired(_) | TtlState::NotFound(_)
                )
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
                // The lease log is shorter than the history of the key, which may have ended with the lease.
                (Some(Found { state: TtlState::NotFound(_), .. }), Some(of_key))
                    if matches!(of_key.state, TtlState::Expired(Some(_))) =>
                {
                    of_key
                }
                (Some(lease @ Found { state: TtlState::NotFound(_), .. }), _) => *lease,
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
                    self.look_up(replica, portion, depth > 0).await?;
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
        replica: Replica,
        lookups: &mut [&mut Lookup<'_>],
        is_parent: bool,
    ) -> Result<(), ServiceError> {
        let versions: Vec<TtlVersion> =
            lookups.iter().map(|lookup| lookup.version.clone()).collect();
        let states = self.states(replica, &versions).await?;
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

    /// Asks a replica whose history is long enough, or else the one with the longest. A dropped group has no states.
    async fn states(
        &self,
        replica: Replica,
        versions: &[TtlVersion],
    ) -> Result<Vec<TtlState>, ServiceError> {
        let Replica { group, at_least } = replica;
        let mut complete_from_ms = 0;
        loop {
            let versions = versions.to_vec();
            let query = ReplicaQuery::TtlStates { versions, at_least, complete_from_ms };
            match self.query_context.reader.query(group, query, self.until).await {
                Ok(ReplicaResponse::TtlStates(states)) => return Ok(states),
                Ok(other) => return Err(scan_error(unexpected_response(group, &other))),
                Err(ReplicaReadError::Gone { floor: DROPPED_FLOOR, .. }) => return Ok(Vec::new()),
                Err(ReplicaReadError::Gone { floor, .. }) => {
                    complete_from_ms = if complete_from_ms == 0 { floor } else { u64::MAX };
                }
                Err(error) => return Err(scan_error(error)),
            }
        }
    }
}
