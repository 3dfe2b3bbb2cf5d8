//! Writes one key, with conditions, patches, attached leases and idempotency keys.
//!
//! Promises: an invalid write is rejected before anything is proposed. The ETags of a condition
//! reach the group as log indexes of its own. A write with an idempotency key is proposed again
//! after a lost response, within the deadline, and has one effect. Relies on the group for the
//! exact checks.

use bytes::Bytes;
use futures_util::FutureExt;

use super::rejection::rejection_kind;
use crate::error::{ErrorKind, ServiceError};
use crate::locks::lease::NamespaceSlot;
use crate::quota::Charge;
use crate::request::{Context, EntityTag, KeyRequest, namespace_spec};
use crate::response::WriteResult;
use crate::routing::forward::GroupResponse;
use crate::routing::retry::{GroupResult, execute_routed};
use crate::routing::route::{RoutingTable, Target};
use crate::transactions::replay::not_kept;
use crate::{Coordinator, Service, across_resharding, check_key, internal};
use tetrarch_model::txn_outcome::Evidence;
use tetrarch_model::{
    Action, GroupId, KeyExpiry, KeyOp, KeyReply, NamespaceSpec, NodeId, Reply, WriteOp,
};
use tetrarch_placement::{NamespaceEntry, NamespaceLimits, slot_of};

/// The result of a proposal.
#[derive(Debug)]
pub struct ProposalResult {
    /// The group that has applied it.
    pub group: GroupId,
    pub(crate) by: NodeId,
    /// The index of its log entry.
    pub index: u64,
    /// The reply of the state machine.
    pub reply: Reply,
    pub(crate) replayed: bool,
}

impl GroupResult {
    /// Returns the reply to a proposal; for a known idempotency key, that of the first execution.
    pub fn proposal_result(self) -> Result<ProposalResult, ServiceError> {
        let Self { group, node: by, response, reply } = self;
        let (GroupResponse::Applied { index, .. }, Some(reply)) = (response, reply) else {
            return Err(internal(group, "a write got the response of a read"));
        };
        ProposalResult::new(group, by, index, reply)
    }
}

impl ProposalResult {
    /// Returns the result for the reply of the log entry at `index`.
    pub(crate) fn new(
        group: GroupId,
        by: NodeId,
        index: u64,
        reply: Reply,
    ) -> Result<Self, ServiceError> {
        match reply {
            Reply::IdempotencyMismatch => {
                Err(ServiceError::from(ErrorKind::IdempotencyMismatch).with_group(group, Some(by)))
            }
            Reply::ResultNotKept { changed, .. }
            | Reply::ResultDropped { evidence: Evidence { changed, .. }, .. } => {
                Err(not_kept(Some(changed)).with_group(group, Some(by)))
            }
            Reply::Replayed { index, reply } => {
                Ok(Self { group, by, index, reply: *reply, replayed: true })
            }
            reply => Ok(Self { group, by, index, reply, replayed: false }),
        }
    }

    /// Returns the error for a reply that does not fit the command.
    pub fn unexpected(&self) -> ServiceError {
        internal(self.group, &format!("a request got an unexpected reply: {:?}", self.reply))
    }
}

impl Service {
    /// Writes a key. Dropping the future does not cancel the write.
    ///
    /// # Errors
    ///
    /// [`ServiceError::outcome`] shows whether the write took effect.
    #[allow(clippy::manual_async_fn, reason = "an async function keeps its large arguments twice")]
    pub fn write(
        &self,
        namespace: &str,
        key: Bytes,
        request: KeyRequest,
        context: Context,
    ) -> impl Future<Output = Result<WriteResult, ServiceError>> {
        async move {
            let result = across_resharding!(
                self.coordinator,
                &context,
                self.propose_write(namespace, &key, &request, &context).await
            )?;
            let ProposalResult { group, by, index, replayed, .. } = result;
            let Reply::Key(reply) = result.reply else { return Err(result.unexpected()) };
            let tag_group = self.coordinator.tag_group(namespace, &key, group);
            let reply = check_reply(namespace, tag_group, reply).map_err(|error| {
                self.coordinator
                    .add_quota_usage(error)
                    .with_group(group, Some(by))
                    .with_replayed(replayed)
            })?;
            Ok(WriteResult { reply, group, tag_group, index, leader: Some(by), replayed })
        }
    }

    async fn propose_write(
        &self,
        namespace: &str,
        key: &Bytes,
        request: &KeyRequest,
        context: &Context,
    ) -> Result<ProposalResult, ServiceError> {
        let checked = self.coordinator.linearizable_routing_table(namespace, context).await?;
        self.check_remote_lease(&checked, namespace, key, &request.op, context).await?;
        let idempotency_key = context.key_of_user();
        let router = |routes: &RoutingTable| {
            // Only a lease of another group was checked.
            if matches!(request.op, WriteOp::Put { expiry: KeyExpiry::Lease(_), .. }) {
                routes.check_same_groups(&checked)?;
            }
            let (entry, op) = self.coordinator.key_op(routes, namespace, key, request)?;
            self.coordinator.check_inherited(entry, context)?;
            let target = Target::Slot(op.slot);
            let action = Action::Key(self.coordinator.namespace_spec(routes, entry), op);
            self.coordinator.proposal(routes, target, entry.id, action, idempotency_key.as_ref())
        };
        execute_routed(&self.coordinator, context, &router, None).await?.proposal_result()
    }

    /// Rejects an attached lease of another group that has ended. A lease of the key's own group is
    /// checked by the group itself, in the same entry.
    pub(crate) async fn check_remote_lease(
        &self,
        routes: &RoutingTable,
        namespace: &str,
        key: &Bytes,
        op: &WriteOp,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let WriteOp::Put { expiry: KeyExpiry::Lease(id), .. } = op else { return Ok(()) };
        let entry = routes.namespace(namespace)?;
        // The lease of a write that was executed may have ended since.
        self.coordinator.check_inherited(entry, context)?;
        let slot = slot_of(entry.id, entry.layout, key);
        let target = NamespaceSlot { namespace: entry.id, slot };
        self.check_lease_exists(routes, *id, target, context.key_of_user().as_ref(), context)
            .boxed()
            .await
    }
}

impl Coordinator {
    /// Returns the write of a key as its group takes it, with the entry of the namespace.
    pub(crate) fn key_op<'a>(
        &self,
        routes: &'a RoutingTable,
        namespace: &str,
        key: &Bytes,
        request: &KeyRequest,
    ) -> Result<(&'a NamespaceEntry, KeyOp), ServiceError> {
        let entry = routes.writable(namespace)?;
        check_key(key, entry.limits)?;
        check_op(&request.op, entry.limits)?;
        let slot = slot_of(entry.id, entry.layout, key);
        let group = routes.tag_group(slot).ok_or_else(crate::no_catalog)?;
        let op = KeyOp {
            slot,
            key: key.clone(),
            precondition: request.precondition.of_group(group),
            op: request.op.clone(),
            return_row: request.return_row,
        };
        Ok((entry, op))
    }

    /// Returns the specification of a namespace that groups take in commands, with the quota that its limits leave.
    pub fn namespace_spec(&self, routes: &RoutingTable, entry: &NamespaceEntry) -> NamespaceSpec {
        let quota = self.usage.allowance(&routes.catalog, entry).quota_for_writes();
        NamespaceSpec { quota, ..namespace_spec(&routes.catalog, entry) }
    }

    /// Replaces a group's quota error by one with the usage over all groups, and with the limit that is the cause.
    pub(crate) fn add_quota_usage(&self, error: ServiceError) -> ServiceError {
        let ErrorKind::Quota { name, used, .. } = &error.kind else { return error };
        let Some(routes) = self.routing_table() else { return error };
        let Some(entry) = routes.catalog.namespace(name) else { return error };
        let data = self.usage.of(entry.id).map_or(*used, |(all, _keys)| all.max(*used));
        let known = Charge { data, ..Charge::default() };
        match self.usage.quota_error(&routes.catalog, entry.id, known) {
            Some(kind) => ServiceError { kind, ..error },
            None => error,
        }
    }
}

/// Returns a reply that had an effect; failed conditions and rejections become errors.
pub(crate) fn check_reply(
    namespace: &str,
    group: GroupId,
    reply: KeyReply,
) -> Result<KeyReply, ServiceError> {
    match reply {
        KeyReply::PreconditionFailed { row_at, revision } => {
            let tag = row_at.map(|at| EntityTag { group, at });
            Err(ErrorKind::PreconditionFailed { tag, revision }.into())
        }
        KeyReply::Rejected(rejection) => Err(rejection_kind(namespace, group, rejection).into()),
        reply => Ok(reply),
    }
}

/// Refuses an operation that exceeds the limits of its namespace.
pub fn check_op(op: &WriteOp, limits: NamespaceLimits) -> Result<(), ServiceError> {
    let limit = limits.value_bytes_max;
    if u64::try_from(op.bytes()).unwrap_or(u64::MAX) > limit {
        return Err(ErrorKind::TooLarge { limit }.into());
    }
    Ok(())
}
