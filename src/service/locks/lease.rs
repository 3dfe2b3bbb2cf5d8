//! Grants, renews, revokes and reads leases.
//!
//! Promises: a repeated grant finds the lease that the first one created (the id derives from the
//! idempotency key and its user, and identifies the owner group). That a lease has ended is reported only
//! after a barrier of the owner group. Does not promise exact remaining times: leaders measure them
//! by their own clocks, which stand still between two leaders. Relies on the leader of the owner
//! group to end a lease, and on ids never being reused.

use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;

use super::lease_access::{LeaseCheck, LeaseUse, lease_user};
use super::switched_ttls::switched_namespaces;
use crate::error::{ErrorKind, ServiceError};
use crate::keys::rejection::rejection_kind;
use crate::keys::write::ProposalResult;
use crate::request::{Context, IdempotencyKey};
use crate::response::{LeaseGranted, LeaseRevoked, LeaseView};
use crate::routing::forward::{GroupRequest, GroupResponse};
use crate::routing::retry::{GroupResult, RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::{Service, ceil_ms, check_key, internal};
use tetrarch_model::{
    Action, GroupId, LeaseId, LeaseOp, LeaseReply, LeaseRow, NamespaceId, Reply, Slot,
};
use tetrarch_placement::{Home, slot_of};
use tetrarch_runtime::boxed;
use tetrarch_runtime::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN};

/// Leases belong to no namespace: their idempotency keys share one scope.
const SCOPE: NamespaceId = NamespaceId(0);

/// The keys and locks that the revocation of a lease counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyCount {
    /// All of them, which takes a read of each group.
    AllGroups,
    /// Those in the group of the lease.
    OwnerGroup,
}

/// The namespace and the slot of a key or a lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NamespaceSlot {
    pub(crate) namespace: NamespaceId,
    pub(crate) slot: Slot,
}

impl Service {
    /// Creates a lease, owned by the group of `near` if that is given: a namespace, and a key that may be empty.
    ///
    /// # Errors
    ///
    /// [`ServiceError::outcome`] shows whether the lease was created.
    #[boxed]
    pub async fn lease_grant(
        &self,
        ttl: Duration,
        near: Option<(&str, Bytes)>,
        context: Context,
    ) -> Result<LeaseGranted, ServiceError> {
        let idempotency_key = self.coordinator.idempotency_key(&context);
        let slot = match near {
            Some((namespace, key)) => {
                let routes =
                    self.coordinator.linearizable_routing_table(namespace, &context).await?;
                let entry = routes.namespace(namespace)?;
                if !key.is_empty() {
                    check_key(&key, entry.limits)?;
                }
                slot_of(entry.id, entry.layout, &key)
            }
            // Not by the user: a repetition must reach the group that has its record, which may be without a user.
            None => Slot::of_hash(idempotency_key.part("lease slot", 0).number()),
        };
        self.grant(ttl, slot, &idempotency_key.part("lease", 0), &context).await
    }

    /// Creates a lease in a slot, with an id that derives from the idempotency key and its user.
    pub(crate) async fn grant(
        &self,
        ttl: Duration,
        slot: Slot,
        idempotency_key: &IdempotencyKey,
        context: &Context,
    ) -> Result<LeaseGranted, ServiceError> {
        if !(LEASE_TTL_MIN..=LEASE_TTL_MAX).contains(&ttl) {
            let (least, max) = (LEASE_TTL_MIN.as_secs(), LEASE_TTL_MAX.as_secs());
            let reason =
                format!("the time to live of a lease is between {least} and {max} seconds");
            return Err(ErrorKind::Invalid { reason }.into());
        }
        let id = LeaseId::new(slot, idempotency_key.number_of_user());
        let ttl_ms = ceil_ms(ttl);
        let op = match context.access.identity() {
            Some(user) => LeaseOp::GrantTo { id, ttl_ms, user: lease_user(&user) },
            None => LeaseOp::Grant { id, ttl_ms },
        };
        let result = self.lease_op(id, op, Some(idempotency_key), context).await?;
        let (group, index) = (result.group, result.index);
        match &result.reply {
            Reply::Lease(LeaseReply::Granted { id, ttl_ms, .. }) => {
                let ttl = Duration::from_millis(*ttl_ms);
                Ok(LeaseGranted { id: *id, ttl, group, index, replayed: result.replayed })
            }
            _ => Err(lease_error(id, result)),
        }
    }

    /// Renews a lease: its time to live starts again.
    ///
    /// # Errors
    ///
    /// `NoLease` when it has ended, `forbidden` when it is not the client's. Renewing twice is harmless.
    #[boxed]
    pub async fn lease_renew(
        &self,
        id: LeaseId,
        context: Context,
    ) -> Result<LeaseGranted, ServiceError> {
        if self.check_lease_use(id, LeaseUse::Renew, &context).boxed().await? == LeaseCheck::Missing
        {
            return Err(ErrorKind::NoLease { id }.into());
        }
        // Its result is not stored: no client asks for it again.
        let result = self.lease_op(id, LeaseOp::Renew { id }, None, &context).await?;
        let (group, index) = (result.group, result.index);
        match &result.reply {
            Reply::Lease(LeaseReply::Renewed { ttl_ms, .. }) => {
                let ttl = Duration::from_millis(*ttl_ms);
                Ok(LeaseGranted { id, ttl, group, index, replayed: result.replayed })
            }
            _ => Err(lease_error(id, result)),
        }
    }

    /// Revokes a lease, and deletes all keys and locks attached to it.
    ///
    /// # Errors
    ///
    /// `NoLease` when it has ended.
    pub async fn lease_revoke(
        &self,
        id: LeaseId,
        context: Context,
    ) -> Result<LeaseRevoked, ServiceError> {
        super::etcd_rights::check_revocation(self, id, &context).boxed().await?;
        self.revoke(id, KeyCount::AllGroups, context).await
    }

    /// Revokes a lease as [`Self::lease_revoke`] does, with a choice of the keys to count.
    ///
    /// # Errors
    ///
    /// `NoLease` when it has ended.
    #[boxed]
    pub async fn revoke(
        &self,
        id: LeaseId,
        count: KeyCount,
        context: Context,
    ) -> Result<LeaseRevoked, ServiceError> {
        let idempotency_key = self.coordinator.idempotency_key(&context);
        let routes = self.coordinator.wait_for_catalog(&context).await?;
        let op = match self.check_lease_use(id, LeaseUse::End, &context).boxed().await? {
            LeaseCheck::Allowed if count == KeyCount::AllGroups => {
                let remote_keys = self.remote_dependents(&routes, id, &context).boxed().await;
                let owner = routes.group(id.slot()).and_then(|it| routes.catalog.groups.get(&it));
                let ranges = owner.map(|owner| owner.ranges.clone()).unwrap_or_default();
                let owner_slots = tetrarch_model::Ownership { ranges, epoch: 0 }.slots();
                LeaseOp::RevokeCounted { id, remote_keys, owner_slots }
            }
            LeaseCheck::Allowed => LeaseOp::Revoke { id },
            // No lease ever has this id: the request ends nothing, but a repetition gets its stored
            // response.
            LeaseCheck::Missing => LeaseOp::Revoke { id: LeaseId::own(id.slot(), 0) },
        };
        let result = self.lease_op(id, op, Some(&idempotency_key), &context).await?;
        let (group, index) = (result.group, result.index);
        match &result.reply {
            Reply::Lease(LeaseReply::Revoked { keys, .. }) => {
                Ok(LeaseRevoked { keys: *keys, group, index, replayed: result.replayed })
            }
            _ => Err(lease_error(id, result)),
        }
    }

    /// Returns the state of a lease.
    ///
    /// # Errors
    ///
    /// `NoLease` when it has ended.
    #[boxed]
    pub async fn lease_get(
        &self,
        id: LeaseId,
        context: Context,
    ) -> Result<LeaseView, ServiceError> {
        let router = |routes: &RoutingTable| {
            Ok(RoutedRequest::read(Target::Slot(routes.lease_slot(id)?), GroupRequest::Lease(id)))
        };
        let GroupResult { group, node: by, response, .. } =
            execute_with_retry(&self.coordinator, &context, &router).await?;
        let GroupResponse::Lease { index, row, remaining } = response else {
            return Err(internal(group, "a lease read got a response of another kind"));
        };
        let Some(row) = living_lease(group, row)? else {
            return Err(ServiceError::from(ErrorKind::NoLease { id }).with_group(group, Some(by)));
        };
        Ok(LeaseView { id, ttl: Duration::from_millis(row.full_ttl_ms()), remaining, group, index })
    }

    /// Rejects a lease to which the client may not attach. Also rejects a lease that has ended, if
    /// another group than that of the slot owns it: only the owner group knows.
    /// A request that was executed before passes: it gets its stored response.
    pub(crate) async fn check_lease_exists(
        &self,
        routes: &RoutingTable,
        id: LeaseId,
        NamespaceSlot { namespace, slot }: NamespaceSlot,
        idempotency_key: Option<&IdempotencyKey>,
        context: &Context,
    ) -> Result<(), ServiceError> {
        check_same_home(routes, id, slot)?;
        let error = match self.check_lease_use(id, LeaseUse::Attach, context).boxed().await? {
            _ if routes.group(id.slot()) == routes.group(slot) => return Ok(()),
            LeaseCheck::Missing => ServiceError::from(ErrorKind::NoLease { id }),
            LeaseCheck::Allowed => match self.lease_get(id, context.clone()).await {
                Ok(_) => return Ok(()),
                Err(error) => error,
            },
        };
        let Some(idempotency_key) =
            idempotency_key.filter(|_| matches!(error.kind, ErrorKind::NoLease { .. }))
        else {
            return Err(error);
        };
        let has_record = self.has_record(Target::Slot(slot), namespace, idempotency_key, context);
        if has_record.await? { Ok(()) } else { Err(error) }
    }

    async fn lease_op(
        &self,
        id: LeaseId,
        op: LeaseOp,
        idempotency_key: Option<&IdempotencyKey>,
        context: &Context,
    ) -> Result<ProposalResult, ServiceError> {
        loop {
            let routes = self.coordinator.wait_for_catalog(context).await?;
            let switched =
                if id.is_own() { switched_namespaces(&routes.catalog) } else { Vec::new() };
            if !switched.is_empty() {
                self.check_not_switched(id, &switched, context).boxed().await?;
            }
            let result = self.propose_lease_op(id, op, &switched, idempotency_key, context).await;
            // Otherwise another switch has begun since the check.
            if !result.as_ref().is_err_and(|error| matches!(error.kind, ErrorKind::Switching)) {
                return result;
            }
        }
    }

    /// Proposes an operation on a lease that is not that of a key in the `checked` namespaces.
    async fn propose_lease_op(
        &self,
        id: LeaseId,
        op: LeaseOp,
        checked: &[NamespaceId],
        idempotency_key: Option<&IdempotencyKey>,
        context: &Context,
    ) -> Result<ProposalResult, ServiceError> {
        let router = |routes: &RoutingTable| {
            if id.is_own()
                && switched_namespaces(&routes.catalog).iter().any(|it| !checked.contains(it))
            {
                return Err(ServiceError::from(ErrorKind::Switching));
            }
            let target = Target::Slot(routes.lease_slot(id)?);
            let proposal = self.coordinator.proposal(
                routes,
                target,
                SCOPE,
                Action::Lease(op),
                idempotency_key,
            )?;
            let repeatable = proposal.repeatable || matches!(op, LeaseOp::Renew { .. });
            Ok(RoutedRequest { repeatable, ..proposal })
        };
        execute_with_retry(&self.coordinator, context, &router).await?.proposal_result()
    }
}

/// Refuses a lease that would lead into a home or out of one: a namespace would then depend on another region.
fn check_same_home(routes: &RoutingTable, id: LeaseId, slot: Slot) -> Result<(), ServiceError> {
    if id.slot() == slot || !(id.is_of_home() || slot.is_home()) {
        return Ok(());
    }
    let reason = match routes.catalog.homes.get(&slot) {
        Some(Home { name, .. }) => format!(
            "namespace {name:?} has a home, and takes only leases of its own, which lease {id} is not: grant one \
             with `\"near\": {{\"ns\": {name:?}}}`, or with `tetrarch lease grant --ns {name}`"
        ),
        None => format!(
            "lease {id} belongs to a namespace with a home, and can be used only there: grant another lease for \
             this namespace"
        ),
    };
    Err(ErrorKind::Invalid { reason }.into())
}

/// Decodes the row of a lease in its owner group; `None` if the lease has ended.
///
/// A remote row there is that of an ended lease: a merge has brought keys or locks that depend on it.
pub(super) fn living_lease(
    group: GroupId,
    row: Option<Bytes>,
) -> Result<Option<LeaseRow>, ServiceError> {
    let row = row.map(|row| LeaseRow::decode(&row)).transpose();
    Ok(row.map_err(|error| internal(group, &error.to_string()))?.filter(|row| !row.remote))
}

fn lease_error(id: LeaseId, result: ProposalResult) -> ServiceError {
    let (group, by, replayed) = (result.group, result.by, result.replayed);
    let kind = match result.reply {
        Reply::Lease(LeaseReply::Missing) => ErrorKind::NoLease { id },
        Reply::Lease(LeaseReply::Rejected(rejection)) => rejection_kind("", group, rejection),
        _ => return result.unexpected(),
    };
    ServiceError::from(kind).with_group(group, Some(by)).with_replayed(replayed)
}
