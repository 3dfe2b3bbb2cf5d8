//! Waits in a lock queue: enqueues, follows the queue, renews the lease, leaves.
//!
//! Why it exists: a waiting request has an entry in the queue, which must not outlive the request.
//! Promises: a [`LockWaiter`] that does not acquire the lock leaves the queue, whether it ends by a
//! response, an error or a drop. A response that says "not held" waits a moment for the removal of
//! the entry, and says so when the removal is not confirmed. The entry stays if the client is told to
//! retry, or if it holds the lock and a retry can have seen that: this node may have been frozen for any
//! time. Relies on the lease as the last resort: when it ends, the entry is removed.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::limits::{LOCK_LEAVE_MARGIN, LOCK_LEAVE_MAX};
use tetrarch_model::{GroupId, LeaseId, LockOp, LockQueueEntry, LockReply, LockRow, Reply};
use tetrarch_runtime::Instant;

use crate::Service;
use crate::error::{ErrorKind, Outcome, ServiceError};
use crate::keys::rejection::rejection_kind;
use crate::keys::write::ProposalResult;
use crate::request::{Context, IdempotencyKey, LockRequest};
use crate::response::LockAcquired;

/// The result of leaving the queue of a lock.
pub(super) enum Dequeued {
    Removed,
    /// The lease has no entry.
    Absent,
    /// The entry holds the lock by now, and stays.
    Held {
        token: u64,
        group: GroupId,
        index: u64,
    },
}

/// The number of renewals of a waiting lease in its time to live.
const RENEWALS: u32 = 3;

/// The response of a lock's group to an enqueue.
enum EnqueueResult {
    /// The entry is at the head of the queue, with this token.
    Held { token: u64 },
    /// The entry waits in the queue, with this token.
    Waits { token: u64 },
}

/// A request that waits for a lock.
pub(crate) struct LockWaiter {
    service: Service,
    namespace: String,
    name: Bytes,
    lease: LeaseId,
    /// The time to live of a lease that was created for this request.
    own_lease_ttl: Option<Duration>,
    /// Whether a queue entry or a lease may exist that must be removed.
    needs_cleanup: bool,
    /// Whether the client can repeat the request at another node.
    is_repeatable: bool,
    /// Whether the group has refused the enqueue, as it will each retry.
    is_refused: bool,
}

impl Drop for LockWaiter {
    fn drop(&mut self) {
        if self.needs_cleanup {
            drop(self.dequeue(LOCK_LEAVE_MAX));
        }
    }
}

impl LockWaiter {
    pub(crate) fn new(
        service: Service,
        namespace: &str,
        name: Bytes,
        lease: LeaseId,
        own_lease_ttl: Option<Duration>,
    ) -> Self {
        let namespace = namespace.to_owned();
        let needs_cleanup = own_lease_ttl.is_some();
        Self {
            service,
            namespace,
            name,
            lease,
            own_lease_ttl,
            needs_cleanup,
            is_repeatable: false,
            is_refused: false,
        }
    }

    /// Returns the waiter as it is when the connection of a client breaks that can repeat its request.
    #[cfg(test)]
    pub(crate) fn abandoned(mut self) -> Self {
        (self.needs_cleanup, self.is_repeatable) = (true, true);
        self
    }

    /// Enqueues and waits for the lock.
    pub(crate) async fn acquire(
        mut self,
        request: &LockRequest,
        idempotency_key: &IdempotencyKey,
        context: &Context,
    ) -> Result<LockAcquired, ServiceError> {
        self.is_repeatable = context.idempotency_key.is_some();
        let result = self.enqueue_and_wait(request, idempotency_key, context).await;
        let error = match result {
            Ok(acquired) => {
                self.needs_cleanup = false;
                return Ok(acquired);
            }
            Err(error) => error,
        };
        let env = &self.service.coordinator.env;
        let is_repeated = error.outcome() == Outcome::Unknown || env.tasks.are_waits_ended();
        let is_kept = self.is_repeatable && is_repeated;
        // An entry that the lease has by now is that of a later request.
        let is_gone = matches!(error.kind, ErrorKind::NoLease { .. } | ErrorKind::LockNotHeld);
        if !self.needs_cleanup || is_kept || (is_gone && self.is_shared()) {
            self.needs_cleanup = false;
            return Err(error);
        }
        self.needs_cleanup = false;
        // A client that is told to repeat its request may have the lock after that time.
        let time = if self.is_repeatable { LOCK_LEAVE_MARGIN } else { LOCK_LEAVE_MAX };
        match tokio::time::timeout(LOCK_LEAVE_MARGIN, self.dequeue(time)).await {
            Ok(Ok(Ok(Dequeued::Held { token, group, index }))) => {
                return Ok(self.acquired(token, group, index, false));
            }
            Ok(Ok(Ok(Dequeued::Removed | Dequeued::Absent))) => return Err(error),
            _ => {}
        }
        let reason = format!("{error}; the queue entry may remain until its lease ends");
        Err(ServiceError { kind: ErrorKind::OutcomeUnknown { reason }, ..error })
    }

    async fn enqueue_and_wait(
        &mut self,
        request: &LockRequest,
        idempotency_key: &IdempotencyKey,
        context: &Context,
    ) -> Result<LockAcquired, ServiceError> {
        let clock = &self.service.coordinator.env.clock;
        let now = clock.now();
        let remaining = context.deadline.since(now).saturating_sub(LOCK_LEAVE_MARGIN);
        let until = now + request.wait.min(remaining);
        let queue = !request.wait.is_zero();
        let (lease, owner) = (self.lease, request.owner.clone());
        let op = |slot, name| {
            let owner = owner.clone();
            LockOp::Acquire { slot, name, lease, owner, queue }
        };
        let result =
            self.service.lock_op(&self.namespace, &self.name, &op, idempotency_key, context).await;
        if let Err(error) = &result {
            // An unknown outcome may leave an entry. Otherwise there is only the lease, which a retry may use.
            self.needs_cleanup = error.outcome() == Outcome::Unknown || !self.is_shared();
        }
        let result = result?;
        let (group, index, replayed) = (result.group, result.index, result.replayed);
        match enqueue_result(result).inspect_err(|_| self.is_refused = true)? {
            // Returned also when the first execution was long ago and the lock is released: the
            // token identifies that acquisition.
            EnqueueResult::Held { token } => Ok(self.acquired(token, group, index, replayed)),
            EnqueueResult::Waits { token } => {
                self.needs_cleanup = true;
                // One check takes a moment, also for requests that do not wait.
                let instant = clock.now() + LOCK_LEAVE_MARGIN;
                let until = until.max(instant.min(context.deadline));
                let waited = self.wait(token, index, until, context).await;
                match waited {
                    Ok(acquired) => Ok(LockAcquired { replayed, ..acquired }),
                    // The lock may have been held and released since: it is not acquired again.
                    Err(error) if replayed && matches!(error.kind, ErrorKind::NoLease { .. }) => {
                        Err(ServiceError { kind: ErrorKind::LockNotHeld, replayed, ..error })
                    }
                    Err(error) => Err(error),
                }
            }
        }
    }

    /// Follows the queue until the entry is at the head or removed, or the time is over.
    async fn wait(
        &self,
        token: u64,
        index: u64,
        until: Instant,
        context: &Context,
    ) -> Result<LockAcquired, ServiceError> {
        let env = &self.service.coordinator.env;

        let mut ahead = None;
        let mut renew = self.own_lease_ttl.map(|ttl| env.clock.now() + ttl / RENEWALS);
        loop {
            let deadline = renew.map_or(until, |renew| renew.min(until));
            let step = Context { deadline, ..context.clone() };
            let follow = self.service.lock_follow(&self.namespace, &self.name, token, index, &step);
            let followed = tokio::select! {
                followed = follow => followed,
                () = env.tasks.waits_ended() => return Err(self.stopping_error(context)),
            };
            let over = env.clock.now() >= until;
            match followed {
                Ok((lock, group, index)) => match queue_position(&lock, token, self.lease) {
                    QueuePosition::Head => return Ok(self.acquired(token, group, index, false)),
                    QueuePosition::Gone => return Err(ErrorKind::NoLease { id: self.lease }.into()),
                    QueuePosition::Queued => {
                        ahead = lock.queue.into_iter().next().map(|holder| (holder, group));
                        if over {
                            return Err(lock_held_error(ahead));
                        }
                    }
                },
                // The time is over, and the last requests brought no newer state of the queue.
                Err(error) if over && is_transient(&error) && ahead.is_some() => {
                    return Err(lock_held_error(ahead));
                }
                Err(error) if over || !is_transient(&error) => return Err(error),
                Err(_) => {}
            }
            if let Some(ttl) = self.own_lease_ttl
                && renew.is_some_and(|renew| env.clock.now() >= renew)
            {
                self.renew(ttl / RENEWALS, context).await?;
                renew = Some(env.clock.now() + ttl / RENEWALS);
            }
        }
    }

    /// Returns the error that sends the client to another node. A client that can repeat its
    /// request finds its queue entry again by the idempotency key, so the entry is kept until its
    /// lease ends; any other client's entry is removed.
    fn stopping_error(&self, context: &Context) -> ServiceError {
        let kind = if context.idempotency_key.is_some() {
            let reason = "the node is stopping: retry the request, with the same Idempotency-Key, at \
                another node to keep the queue entry; otherwise the entry ends with its lease";
            ErrorKind::OutcomeUnknown { reason: reason.to_owned() }
        } else {
            ErrorKind::Unavailable { reason: "the node is stopping: use another node".to_owned() }
        };
        kind.into()
    }

    async fn renew(&self, timeout: Duration, context: &Context) -> Result<(), ServiceError> {
        let deadline = self.service.coordinator.env.clock.now() + timeout;
        let step = Context {
            deadline: deadline.min(context.deadline),
            idempotency_key: None,
            ..context.clone()
        };
        match self.service.lease_renew(self.lease, step).await {
            Ok(_) => Ok(()),
            Err(error @ ServiceError { kind: ErrorKind::NoLease { .. }, .. }) => Err(error),
            // The lease lives longer than this timeout; the next renewal may succeed.
            Err(error) => {
                tracing::debug!(%error, "cannot renew the lease of a waiting lock request");
                Ok(())
            }
        }
    }

    fn acquired(&self, token: u64, group: GroupId, index: u64, replayed: bool) -> LockAcquired {
        LockAcquired { token, lease: self.lease, ttl: self.own_lease_ttl, group, index, replayed }
    }

    /// Returns whether a retry at another node can get the lock with the same lease.
    const fn is_shared(&self) -> bool {
        !self.is_refused && (self.is_repeatable || self.own_lease_ttl.is_none())
    }

    /// Removes the queue entry in a separate task, which continues when no caller waits for it.
    fn dequeue(&self, time: Duration) -> oneshot::Receiver<Result<Dequeued, ServiceError>> {
        let (sender, removed) = oneshot::channel();
        let service = self.service.clone();
        let (namespace, name) = (self.namespace.clone(), self.name.clone());
        let (lease, owns_lease, is_shared) =
            (self.lease, self.own_lease_ttl.is_some(), self.is_shared());
        assert!(is_shared || owns_lease, "the lease of a client is never revoked for it");
        let task = async move {
            let deadline = service.coordinator.env.clock.now() + time;
            let context = Context::new(deadline, "leave a lock queue");
            let revoke =
                || Box::pin(service.revoke(lease, crate::KeyCount::OwnerGroup, context.clone()));
            let result = if is_shared {
                service.lock_dequeue(&namespace, &name, lease, &context).await
            } else {
                // The queue entry ends with its lease, in one log entry.
                revoke().await.map(|_| Dequeued::Absent)
            };
            let result = result.or_else(|error| match error.kind {
                ErrorKind::NoLease { .. } | ErrorKind::NamespaceNotFound { .. } => {
                    Ok(Dequeued::Absent)
                }
                _ if error.code() == "mode_unsupported" => Ok(Dequeued::Absent),
                _ => Err(error),
            });
            // Only the lease of a removed entry is certainly unused. Any other ends with its time to live.
            let is_lease_unused = owns_lease && matches!(result, Ok(Dequeued::Removed));
            if sender.send(result).is_err() {
                tracing::debug!("a lock request ended before its queue entry was removed");
            }
            if is_lease_unused && let Err(error) = revoke().await {
                tracing::debug!(%error, "cannot revoke the lease of a lock request");
            }
        };
        self.service.coordinator.env.tasks.spawn("leave a lock", task);
        removed
    }
}

/// Returns the error for a lock that was not released in time.
fn lock_held_error(ahead: Option<(LockQueueEntry, GroupId)>) -> ServiceError {
    let (holder, group) = ahead.unzip();
    let error = ServiceError::from(ErrorKind::LockBusy { holder });
    match group {
        Some(group) => error.with_group(group, None),
        None => error,
    }
}

/// The position of a token in the queue.
enum QueuePosition {
    Head,
    Queued,
    Gone,
}

fn queue_position(lock: &LockRow, token: u64, lease: LeaseId) -> QueuePosition {
    // The token alone may be another client's in a namespace that was created again.
    match lock.queue.iter().position(|waiter| waiter.token == token && waiter.lease == lease) {
        Some(0) => QueuePosition::Head,
        Some(_) => QueuePosition::Queued,
        None => QueuePosition::Gone,
    }
}

/// Returns whether the waiter may continue to follow the queue after this error.
fn is_transient(error: &ServiceError) -> bool {
    matches!(
        error.kind,
        ErrorKind::Unavailable { .. } | ErrorKind::Overloaded { .. } | ErrorKind::DiskFull { .. }
    )
}

/// Returns the result of an enqueue.
fn enqueue_result(result: ProposalResult) -> Result<EnqueueResult, ServiceError> {
    let (group, by, replayed) = (result.group, result.by, result.replayed);
    let kind = match result.reply {
        Reply::Lock(LockReply::Held { token }) => return Ok(EnqueueResult::Held { token }),
        Reply::Lock(LockReply::Queued { token, .. }) => return Ok(EnqueueResult::Waits { token }),
        Reply::Lock(LockReply::Busy { holder, .. }) => ErrorKind::LockBusy { holder: Some(holder) },
        Reply::Lock(LockReply::Rejected(rejection)) => rejection_kind("", group, rejection),
        _ => return Err(result.unexpected()),
    };
    Err(ServiceError::from(kind).with_group(group, Some(by)).with_replayed(replayed))
}
