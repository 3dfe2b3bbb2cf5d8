//! Leases with ids that clients choose. Each id names a native lease in the group of the main partition.
//!
//! Promises: an id may be used again after its lease has ended. The rules of native leases decide who may use one.
//! As in etcd, revoking and listing also need permissions for the attached keys. A refusal names no key.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::{EtcdError, EtcdNamespace};
use crate::store::limits::{ETCD_TTL_MAX_S, ETCD_TTL_MIN_S};
use crate::store::query::Freshness;
use tetrarch_model::etcd::{Done, EtcdOp, Grant, GrantKind, Refusal, Wanted, lease_text};
use tetrarch_model::limits::ETCD_PAGE_ROWS;
use tetrarch_model::{GroupId, LeaseId, Maintenance, split_data_key};
use tetrarch_placement::Right;
use tetrarch_service::etcd::deletions::EtcdDeletions;
use tetrarch_service::limits::{LEASE_GROUPS_AT_ONCE, REPLICA_READ_RETRY};
use tetrarch_service::locks::etcd_rights::{KeysOfLeases, REVOKE_RIGHTS};
use tetrarch_service::locks::lease_access::{LeaseCheck, LeaseUse, lease_user};
use tetrarch_service::routing::forward::GroupRequest;
use tetrarch_service::routing::retry::{RoutedRequest, execute_with_retry};
use tetrarch_service::routing::route::{RoutingTable, Target};
use tetrarch_service::{Context, ErrorCode, ErrorKind, ServiceError, across_resharding, internal};

/// The state of a lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaseLife {
    /// The time to live after each renewal.
    pub ttl: Duration,
    /// About how much of it is left.
    pub remaining: Duration,
    /// Its keys, if they were requested.
    pub keys: Vec<Bytes>,
}

/// Returns `None` for the error of a lease that has ended.
fn unless_ended<T>(result: Result<T, ServiceError>) -> Result<Option<T>, ServiceError> {
    match result {
        Err(ServiceError { kind: ErrorKind::NoLease { .. }, .. }) => Ok(None),
        other => other.map(Some),
    }
}

/// Makes the refusal of a native lease name the id that the client knows.
fn renamed(mut error: ServiceError, native: LeaseId, id: i64) -> ServiceError {
    if let ErrorKind::Rejected { reason, .. } = &mut error.kind {
        *reason = reason.replace(&native.to_string(), &lease_text(id));
    }
    error
}

impl EtcdNamespace {
    /// Creates a lease; with the id 0 under a new id. Returns the revision, the id and the time to live in seconds.
    ///
    /// # Errors
    ///
    /// When the id is in use, or the time to live is too long.
    pub async fn grant(
        &self,
        id: i64,
        ttl_s: i64,
        context: &Context,
    ) -> Result<(u64, i64, i64), EtcdError> {
        if ttl_s > ETCD_TTL_MAX_S {
            return Err(Refusal::TtlTooLarge.into());
        }
        let generated = || (self.service.env().rng.next() >> 1).cast_signed().max(1);
        let (id, ttl_s) = (if id == 0 { generated() } else { id }, ttl_s.max(ETCD_TTL_MIN_S));
        let (revision, _) =
            self.grant_native(id, ttl_s.unsigned_abs() * 1_000, GrantKind::New, context).await?;
        Ok((revision, id, ttl_s))
    }

    /// Creates or changes a lease. Returns the revision, and the native lease if there is one. A lease of a restore has
    /// no owner.
    pub(super) async fn grant_native(
        &self,
        id: i64,
        ttl_ms: u64,
        kind: GrantKind,
        context: &Context,
    ) -> Result<(u64, Option<LeaseId>), EtcdError> {
        let native = LeaseId::new(self.main_slot(), self.service.env().rng.next());
        let user = context
            .access
            .identity()
            .filter(|_| kind == GrantKind::New)
            .map(|user| lease_user(&user));
        let grant = Grant { id, native, ttl_ms, user, kind };
        match self.propose(self.main_slot(), None, EtcdOp::Grant(grant), context).await? {
            (revision, Done::Granted(native)) => Ok((revision, Some(native))),
            (revision, Done::All) => Ok((revision, None)),
            _ => Err(internal(GroupId::SYSTEM, "a grant got a reply of another kind").into()),
        }
    }

    /// Returns the revision, and the native lease of an id.
    async fn find(&self, id: i64, context: &Context) -> Result<(u64, Option<LeaseId>), EtcdError> {
        let wanted = Wanted::Leases(vec![id]);
        let (answer, _) =
            self.read(self.main_slot(), &wanted, Freshness::Linearizable, context).await?;
        Ok((answer.state.revision, answer.leases.first().map(|(_, native)| *native)))
    }

    /// Returns the native leases of those ids that exist, if the client may attach keys to all of them.
    pub(super) async fn leases_to_attach(
        &self,
        ids: BTreeSet<i64>,
        context: &Context,
    ) -> Result<Vec<(i64, LeaseId)>, EtcdError> {
        let wanted = Wanted::Leases(ids.into_iter().collect());
        let (answer, _) =
            self.read(self.main_slot(), &wanted, Freshness::Linearizable, context).await?;
        let mut allowed = Vec::new();
        for (id, native) in answer.leases {
            let check = self.service.check_lease_use(native, LeaseUse::Attach, context).await;
            if check.map_err(|error| renamed(error, native, id))? == LeaseCheck::Allowed {
                allowed.push((id, native));
            }
        }
        Ok(allowed)
    }

    /// Renews a lease. Returns the revision, and its time to live unless it has ended. The context may be that of a
    /// long stream: permissions that the client has gained since count.
    ///
    /// # Errors
    ///
    /// When the lease is not the client's.
    pub async fn renew(
        &self,
        id: i64,
        context: &Context,
    ) -> Result<(u64, Option<Duration>), EtcdError> {
        let context = self.service.with_gained_rights(context.clone());
        // An id names a native lease until that ends, so a successful renewal confirms what any replica says.
        if let Some(known) =
            self.read_nearby(self.main_slot(), &Wanted::Leases(vec![id]), &context).await
            && let Some(&(_, native)) = known.leases.first()
        {
            match unless_ended(self.service.lease_renew(native, context.clone()).await) {
                Ok(Some(lease)) => {
                    // The group has made this node learn of a deletion of the namespace.
                    self.entry(&*self.service.coordinator.wait_for_catalog(&context).await?)?;
                    return Ok((known.state.revision, Some(lease.ttl)));
                }
                Err(error) if error.error_code() != ErrorCode::Forbidden => {
                    return Err(error.into());
                }
                Ok(None) | Err(_) => {}
            }
        }
        Box::pin(self.renew_newest(id, context)).await
    }

    /// Renews the lease that an id names in the newest state.
    async fn renew_newest(
        &self,
        id: i64,
        context: Context,
    ) -> Result<(u64, Option<Duration>), EtcdError> {
        let (revision, native) = self.find(id, &context).await?;
        let Some(native) = native else { return Ok((revision, None)) };
        let mut renewed = self.service.lease_renew(native, context.clone()).await;
        if renewed.as_ref().is_err_and(|error| error.error_code() == ErrorCode::Forbidden) {
            let context = self.service.with_newest_rights(context).await;
            renewed = self.service.lease_renew(native, context).await;
        }
        let renewed = unless_ended(renewed).map_err(|error| renamed(error, native, id))?;
        Ok((revision, renewed.map(|lease| lease.ttl)))
    }

    /// Ends a lease, and deletes its keys in all partitions. Returns the revision afterwards.
    ///
    /// # Errors
    ///
    /// When the lease has ended already, is not the client's, or has a key that the client may not change.
    pub async fn revoke(&self, id: i64, context: &Context) -> Result<u64, EtcdError> {
        let native = self.find(id, context).await?.1.ok_or(Refusal::LeaseNotFound)?;
        let action = format!("revoke lease {}", lease_text(id));
        self.keys_of_leases().check((native, native), REVOKE_RIGHTS, &action, context).await?;
        let revoked = self
            .service
            .revoke(native, tetrarch_service::KeyCount::OwnerGroup, context.clone())
            .await;
        let revoked = unless_ended(revoked).map_err(|error| renamed(error, native, id))?;
        let revoked = revoked.ok_or(Refusal::LeaseNotFound)?;
        self.record_seen(revoked.group, revoked.index);
        let ended = Box::pin(async {
            if self.is_partitioned() {
                across_resharding!(
                    self.service.coordinator,
                    context,
                    self.end_in_all(native, context).await
                )?;
            }
            self.wait_for_deletions(context).await
        });
        ended.await.map_err(|error| ErrorKind::Unfinished {
            reason: format!("the lease is revoked, but some keys may be deleted later: {error}"),
        })?;
        self.revision(context).await.map_err(|error| {
            let reason = format!("the lease is revoked, but the revision cannot be read: {error}");
            ErrorKind::Unfinished { reason }.into()
        })
    }

    /// Deletes the keys of an ended lease in all groups. Their leaders would do that themselves, a second or two later.
    async fn end_in_all(&self, lease: LeaseId, context: &Context) -> Result<(), ServiceError> {
        let routes = self.service.coordinator.wait_for_catalog(context).await?;
        let holders = routes.catalog.groups_of(self.entry(&routes)?);
        let ends: Vec<_> = holders.into_iter().map(|it| self.end_in(it, lease, context)).collect();
        stream::iter(ends).buffer_unordered(LEASE_GROUPS_AT_ONCE).try_collect().await
    }

    async fn end_in(
        &self,
        group: GroupId,
        lease: LeaseId,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let (service, target) = (&self.service, Target::Group(group));
        let router = |routes: &RoutingTable| {
            routes.group_entry(target).ok_or(ErrorKind::Resharded)?;
            let work = Maintenance { remote_expired: vec![lease], ..Maintenance::default() };
            let command =
                tetrarch_model::Command::for_maintenance(work, service.env().cluster_time().ms);
            let request = GroupRequest::Propose(command.encode());
            Ok(RoutedRequest::idempotent(target, request))
        };
        let mut is_postponed = false;
        while service.has_dependent((lease, lease), vec![group], |_| true, context).await? {
            if service.env().clock.now() >= context.deadline {
                let reason = format!("a transaction or a deletion holds them in group {group}");
                return Err(ErrorKind::Unavailable { reason }.into());
            }
            if std::mem::replace(&mut is_postponed, true) {
                tokio::time::sleep(REPLICA_READ_RETRY).await;
            }
            let result = execute_with_retry(&service.coordinator, context, &router).await?;
            self.record_seen(group, result.proposal_result()?.index);
        }
        Ok(())
    }

    fn keys_of_leases(&self) -> KeysOfLeases<'_> {
        KeysOfLeases { service: &self.service, name: &self.name, id: self.id }
    }

    /// Returns the revision, and the state of a lease unless it has ended.
    ///
    /// # Errors
    ///
    /// When a group does not respond in time.
    pub async fn lease(
        &self,
        id: i64,
        has_keys: bool,
        context: &Context,
    ) -> Result<(u64, Option<LeaseLife>), EtcdError> {
        let (revision, native) = self.find(id, context).await?;
        let Some(native) = native else { return Ok((revision, None)) };
        let keys = match has_keys {
            true => across_resharding!(
                self.service.coordinator,
                context,
                self.keys_of(native, context).await
            )?,
            false => Vec::new(),
        };
        // After the keys, so that they are not those of a lease that was ending.
        let found = unless_ended(self.service.lease_get(native, context.clone()).await)?;
        let life = found.map(|it| LeaseLife {
            ttl: it.ttl,
            remaining: it.remaining.unwrap_or(it.ttl),
            keys,
        });
        Ok((revision, life))
    }

    async fn keys_of(&self, lease: LeaseId, context: &Context) -> Result<Vec<Bytes>, ServiceError> {
        let routes = self.service.coordinator.wait_for_catalog(context).await?;
        let holders = routes.catalog.groups_of(self.entry(&routes)?);
        let mut rows = Vec::new();
        let read = async {
            rows = self.service.dependents(lease, holders.clone(), context).try_concat().await?;
            self.service.indexes(&holders, context).await
        };
        Box::pin(EtcdDeletions(&self.service).between_deletions(
            (self.id, &holders),
            read,
            context,
        ))
        .await?;
        rows.sort();
        let own = rows
            .iter()
            .filter_map(|row| split_data_key(row))
            .filter(|(namespace, _)| *namespace == self.id);
        Ok(own.map(|(_, key)| Bytes::copy_from_slice(key)).collect())
    }

    /// Returns the revision, and the ids of all leases.
    ///
    /// # Errors
    ///
    /// When a lease has a key that the client may not read, or a group does not respond in time.
    pub async fn leases(&self, context: &Context) -> Result<(u64, Vec<i64>), EtcdError> {
        let all = (LeaseId::new(self.main_slot(), 0), LeaseId::new(self.main_slot(), u64::MAX));
        self.keys_of_leases().check(all, &[Right::Read], "list the leases", context).await?;
        let (mut ids, mut freshness) = (Vec::new(), Freshness::Linearizable);
        loop {
            let wanted = Wanted::AllLeases(ids.last().map_or(0, |last: &i64| last.wrapping_add(1)));
            let answer;
            (answer, freshness) = self.read(self.main_slot(), &wanted, freshness, context).await?;
            ids.extend(answer.leases.iter().map(|(id, _)| *id));
            // -1 is the last of all ids.
            if answer.leases.len() < ETCD_PAGE_ROWS || ids.last() == Some(&-1) {
                return Ok((answer.state.revision, ids));
            }
        }
    }
}

#[cfg(test)]
mod tests;
