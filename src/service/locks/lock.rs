//! Locks: a queue whose head holds the lock, and a fencing token that only grows.
//!
//! ```text
//!   lease (made for the request, or the caller's) -> enqueue -> held?
//!                                                      '-> follow the queue's row -> head: held
//!                                                                 '-> timeout: leave the queue
//! ```
//!
//! Promises: an enqueue whose response is lost is found again by its idempotency key, so no client
//! is queued twice. A repetition never acquires the lock again: a client that held it gets the
//! first response. A client that gives up leaves the queue, also when it disconnects. A lease that
//! was created for the request is renewed while the request waits, and is revoked when the request
//! is refused or leaves the queue. Does not promise that a holder still holds the lock when its response
//! arrives: the protected resource must compare tokens. Relies on the group of the lock for the
//! order, and on leases to end abandoned entries.

use bytes::Bytes;

use super::waiter::{Dequeued, LockWaiter};
use crate::error::{ErrorKind, ServiceError};
use crate::keys::write::ProposalResult;
use crate::locks::lease::NamespaceSlot;
use crate::request::{Context, IdempotencyKey, LockLifetime, LockRequest, namespace_spec};
use crate::response::{LockAcquired, LockView};
use crate::routing::forward::{
    GroupRequest, GroupResponse, LockWaitRequest, RowRead, StalenessBound,
};
use crate::routing::retry::{GroupResult, RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::{Service, check_key, internal};
use tetrarch_model::{
    Action, GroupId, HolderProof, LeaseId, LockOp, LockReply, LockRow, NamespaceSpec, Reply, Slot,
    lock_key,
};
use tetrarch_placement::slot_of;
use tetrarch_runtime::boxed;

impl Service {
    /// Acquires a lock, and waits in its queue for as long as the request allows. Dropping the
    /// future leaves the queue.
    ///
    /// # Errors
    ///
    /// `LockBusy` when the lock was not acquired in time: the request has left the queue then.
    #[boxed]
    pub async fn lock_acquire(
        &self,
        namespace: &str,
        name: Bytes,
        request: LockRequest,
        context: Context,
    ) -> Result<LockAcquired, ServiceError> {
        let routes = self.coordinator.linearizable_routing_table(namespace, &context).await?;
        let target = lock_slot(&routes, namespace, &name)?;
        let idempotency_key = self.coordinator.idempotency_key(&context);
        let ttl = match request.lifetime {
            LockLifetime::Lease(id) => {
                let idempotency_key = idempotency_key.part("lock", 0);
                self.check_lease_exists(&routes, id, target, Some(&idempotency_key), &context)
                    .await?;
                let waiter = LockWaiter::new(self.clone(), namespace, name, id, None);
                let acquired = waiter.acquire(&request, &idempotency_key, &context).await?;
                // A split may have separated the lock from a lease that its group was to check.
                if let Some(now) = self
                    .coordinator
                    .routing_table()
                    .filter(|now| now.check_same_groups(&routes).is_err())
                {
                    self.check_lease_exists(&now, id, target, None, &context).await?;
                }
                return Ok(acquired);
            }
            LockLifetime::Ttl(ttl) => ttl,
        };
        let mut tries = 0;
        loop {
            let lease = idempotency_key.part("lock lease", tries);
            let granted = self.grant(ttl, target.slot, &lease, &context).await?;
            let own_lease_ttl = Some(granted.ttl);
            let waiter =
                LockWaiter::new(self.clone(), namespace, name.clone(), granted.id, own_lease_ttl);
            let error = match waiter
                .acquire(&request, &idempotency_key.part("lock", tries), &context)
                .await
            {
                Ok(acquired) => return Ok(acquired),
                Err(error) => error,
            };
            // The lease was created for this request, and ended while its group had no leader. Its
            // queue entry ended with it, and the client, which does not know the lease, can be
            // served with another one.
            if !matches!(error.kind, ErrorKind::NoLease { .. }) {
                return Err(error);
            }
            if context.deadline <= self.coordinator.env.clock.now() {
                let reason = "the lock's lease ended while waiting".to_owned();
                return Err(ServiceError { kind: ErrorKind::Unavailable { reason }, ..error });
            }
            tries += 1;
        }
    }

    /// Releases a lock, or leaves its queue.
    ///
    /// # Errors
    ///
    /// `LockNotHeld` when there is no such queue entry.
    #[boxed]
    pub async fn lock_release(
        &self,
        namespace: &str,
        name: Bytes,
        by: HolderProof,
        context: Context,
    ) -> Result<LockView, ServiceError> {
        let idempotency_key = self.coordinator.idempotency_key(&context);
        let op = |slot, name| LockOp::Release { slot, name, by };
        let result = self.lock_op(namespace, &name, &op, &idempotency_key, &context).await?;
        let (group, by, index, replayed) = (result.group, result.by, result.index, result.replayed);
        match result.reply {
            Reply::Lock(LockReply::Released) => {
                Ok(LockView { holder: None, queue: Vec::new(), group, index, replayed })
            }
            Reply::Lock(LockReply::NotHeld) => {
                let error = ServiceError::from(ErrorKind::LockNotHeld);
                Err(error.with_group(group, Some(by)).with_replayed(replayed))
            }
            _ => Err(result.unexpected()),
        }
    }

    /// Removes the queue entry of a lease, unless it holds the lock.
    pub(super) async fn lock_dequeue(
        &self,
        namespace: &str,
        name: &Bytes,
        lease: LeaseId,
        context: &Context,
    ) -> Result<Dequeued, ServiceError> {
        let by = HolderProof::Waiter(lease);
        let idempotency_key = self.coordinator.idempotency_key(context);
        let op = |slot, name| LockOp::Release { slot, name, by };
        let result = self.lock_op(namespace, name, &op, &idempotency_key, context).await?;
        match result.reply {
            Reply::Lock(LockReply::Released) => Ok(Dequeued::Removed),
            Reply::Lock(LockReply::NotHeld) => Ok(Dequeued::Absent),
            Reply::Lock(LockReply::Held { token }) => {
                Ok(Dequeued::Held { token, group: result.group, index: result.index })
            }
            _ => Err(result.unexpected()),
        }
    }

    /// Returns the current state of a lock.
    ///
    /// # Errors
    ///
    /// Reads have no effect, so every error but `Internal` may be retried.
    #[boxed]
    pub async fn lock_get(
        &self,
        namespace: &str,
        name: Bytes,
        context: Context,
    ) -> Result<LockView, ServiceError> {
        let row_read_for = |routes: &RoutingTable| {
            let NamespaceSlot { namespace: id, slot } = lock_slot(routes, namespace, &name)?;
            let key = lock_key(id, &name);
            Ok(RowRead { slot, key, staleness: StalenessBound::Linearizable, min_index: 0 })
        };
        let GroupResult { group, response, .. } = self.read_row(&row_read_for, &context).await?;
        let GroupResponse::Read { index, row, .. } = response else {
            return Err(internal(group, "a lock read got a response of another kind"));
        };
        let lock = row.as_ref().map(LockRow::decode).transpose();
        let lock = lock.map_err(|error| internal(group, &error.to_string()))?.unwrap_or_default();
        let mut waiters = lock.queue.into_iter();
        let (holder, queue) = (waiters.next(), waiters.collect());
        Ok(LockView { holder, queue, group, index, replayed: false })
    }

    pub(crate) async fn lock_op(
        &self,
        namespace: &str,
        name: &Bytes,
        op: &(dyn Fn(Slot, Bytes) -> LockOp + Send + Sync),
        idempotency_key: &IdempotencyKey,
        context: &Context,
    ) -> Result<ProposalResult, ServiceError> {
        self.coordinator.wait_for_catalog(context).await?;
        let router = |routes: &RoutingTable| {
            let NamespaceSlot { namespace: id, slot } = lock_slot(routes, namespace, name)?;
            let entry = routes.writable(namespace)?;
            // Locks are overhead, so a namespace that is full of values takes them too.
            let quota = self.usage().allowance(&routes.catalog, entry).limit;
            let space = NamespaceSpec { quota, ..namespace_spec(&routes.catalog, entry) };
            let action = Action::Lock(space, op(slot, name.clone()));
            self.coordinator.proposal(routes, Target::Slot(slot), id, action, Some(idempotency_key))
        };
        execute_with_retry(&self.coordinator, context, &router).await?.proposal_result()
    }

    /// Follows a queue entry until it is at the head, removed, or the deadline passes; returns the
    /// lock as it is then.
    pub(crate) async fn lock_follow(
        &self,
        namespace: &str,
        name: &Bytes,
        token: u64,
        after: u64,
        context: &Context,
    ) -> Result<(LockRow, GroupId, u64), ServiceError> {
        let router = |routes: &RoutingTable| {
            let NamespaceSlot { namespace: id, slot } = lock_slot(routes, namespace, name)?;
            let wait = LockWaitRequest { slot, key: lock_key(id, name), token, min_index: after };
            Ok(RoutedRequest::read(Target::Slot(slot), GroupRequest::LockWait(wait)))
        };
        let GroupResult { group, response, .. } =
            execute_with_retry(&self.coordinator, context, &router).await?;
        let GroupResponse::Read { index, row, .. } = response else {
            return Err(internal(group, "a lock read got a response of another kind"));
        };
        let lock = row.as_ref().map(LockRow::decode).transpose();
        let lock = lock.map_err(|error| internal(group, &error.to_string()))?.unwrap_or_default();
        Ok((lock, group, index))
    }
}

fn lock_slot(
    routes: &RoutingTable,
    namespace: &str,
    name: &[u8],
) -> Result<NamespaceSlot, ServiceError> {
    let entry = routes.namespace(namespace)?;
    check_key(name, entry.limits)?;
    Ok(NamespaceSlot { namespace: entry.id, slot: slot_of(entry.id, entry.layout, name) })
}
