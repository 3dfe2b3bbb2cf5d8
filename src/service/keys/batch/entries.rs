//! Writes the operations of a batch without an idempotency key, in one log entry for each group.
//!
//! Promises: writes that a resharding has kept from their group are divided again among the new groups.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{BoxFuture, join_all};

use tetrarch_model::limits::RESULT_BYTES_MAX;
use tetrarch_model::{Action, GroupId, KeyOp, KeyReply, Patch, Reply, ReturnRow, WriteOp};
use tetrarch_placement::Feature;
use tetrarch_placement::limits::VALUE_BYTES_MAX;
use tetrarch_runtime::planted::{self, Bug};

use super::{Batch, IndexedResult, IndexedWrite, group_of};
use crate::error::{ErrorKind, ServiceError};
use crate::keys::write::{ProposalResult, check_reply};
use crate::request::{Context, KeyRequest};
use crate::resharding::TagGroups;
use crate::response::{BatchOpResult, BatchResult};
use crate::routing::retry::{Routed, RoutedRequest, execute_routed};
use crate::routing::route::{RoutingTable, Target};

/// The replies to the writes of one log entry.
struct EntryResult {
    group: GroupId,
    index: u64,
    replayed: bool,
    replies: Vec<KeyReply>,
}

impl EntryResult {
    fn result(&self, namespace: &str, tag_group: GroupId, reply: KeyReply) -> BatchResult {
        let Self { group, index, replayed, .. } = *self;
        let reply = check_reply(namespace, tag_group, reply)
            .map_err(|error| error.with_group(group, None).with_replayed(replayed))?;
        Ok(BatchOpResult { reply, group, tag_group, index, replayed })
    }
}

impl Batch {
    /// Writes all operations in one entry, except those that this node rejects, for a request
    /// without an idempotency key. Large results need several entries. `newest` is the newest group of the
    /// catalog by which the writes belong to one group.
    pub(super) async fn write_all(
        &self,
        writes: Vec<IndexedWrite>,
        newest: GroupId,
        context: &Context,
    ) -> Vec<IndexedResult> {
        let coordinator = &self.service.coordinator;
        let routes = match coordinator.linearizable_routing_table(&self.namespace, context).await {
            Ok(routes) => routes,
            Err(error) => {
                return writes.into_iter().map(|write| (write.at, Err(error.clone()))).collect();
            }
        };
        if routes.catalog.newest_group() != newest && !planted::active(Bug::BatchNotRegrouped) {
            return self.write_again(writes, context).await;
        }
        let mut results = Vec::with_capacity(writes.len());
        let mut admitted = Vec::with_capacity(writes.len());
        let mut ops = Vec::with_capacity(writes.len());
        for write in writes {
            match self.check_write(&routes, &write, context).await {
                Ok(op) => {
                    ops.push(op);
                    admitted.push(write);
                }
                Err(error) => results.push((write.at, Err(error))),
            }
        }
        let mut open = admitted.as_slice();
        while !open.is_empty() {
            let writes = first_entry(&routes, open);
            // The later entries, which are rare, are routed from their writes.
            let first = Some(std::mem::take(&mut ops)).filter(|ops| ops.len() == writes.len());
            let first = first.and_then(|ops| self.route(&routes, ops).ok());
            let first = first.map(|routed| (Arc::clone(&routes), routed));
            let before = results.len();
            match self.propose(writes, &routes, first, context).await {
                Ok(mut entry) => {
                    let tags = routes
                        .namespace(&self.namespace)
                        .map(|it| TagGroups::of(&routes.catalog, it))
                        .ok();
                    for (write, reply) in writes.iter().zip(std::mem::take(&mut entry.replies)) {
                        let tag_group =
                            tags.map_or(entry.group, |tags| tags.of_key(&write.key, entry.group));
                        let result = entry.result(&self.namespace, tag_group, reply);
                        let result = result.map_err(|error| coordinator.add_quota_usage(error));
                        results.push((write.at, result));
                    }
                }
                Err(ServiceError { kind: ErrorKind::Resharded, .. }) => {
                    let rest = admitted.split_off(admitted.len() - open.len());
                    results.extend(self.write_again(rest, context).await);
                    break;
                }
                Err(error) => {
                    results.extend(writes.iter().map(|write| (write.at, Err(error.clone()))));
                }
            }
            open = open.get(results.len() - before..).unwrap_or_default();
        }
        results
    }

    /// Divides writes among the present groups, and writes them.
    fn write_again<'a>(
        &'a self,
        writes: Vec<IndexedWrite>,
        context: &'a Context,
    ) -> BoxFuture<'a, Vec<IndexedResult>> {
        Box::pin(async move {
            let routes = self.service.coordinator.routing_table();
            let mut groups: BTreeMap<Option<GroupId>, Vec<IndexedWrite>> = BTreeMap::new();
            for write in writes {
                let of = |routes: &RoutingTable| {
                    group_of(routes, routes.namespace(&self.namespace).ok()?, &write.key).ok()
                };
                groups.entry(routes.as_deref().and_then(of)).or_default().push(write);
            }
            let newest = routes.map_or(GroupId::SYSTEM, |routes| routes.catalog.newest_group());
            let all = groups.into_values().map(|writes| self.write_all(writes, newest, context));
            join_all(all).await.into_iter().flatten().collect()
        })
    }

    /// Returns a write as its group takes it, or why this node rejects it.
    async fn check_write(
        &self,
        routes: &RoutingTable,
        write: &IndexedWrite,
        context: &Context,
    ) -> Result<KeyOp, ServiceError> {
        let IndexedWrite { key, request, .. } = write;
        self.service.check_remote_lease(routes, &self.namespace, key, &request.op, context).await?;
        Ok(self.service.coordinator.key_op(routes, &self.namespace, key, request)?.1)
    }

    /// Proposes writes, which `first` may have routed already. The group makes at least the first.
    async fn propose(
        &self,
        writes: &[IndexedWrite],
        checked: &RoutingTable,
        first: Option<Routed>,
        context: &Context,
    ) -> Result<EntryResult, ServiceError> {
        let coordinator = &self.service.coordinator;
        let router = |routes: &RoutingTable| {
            if !planted::active(Bug::BatchNotRegrouped) {
                routes.check_same_groups(checked)?;
            }
            let mut ops = Vec::with_capacity(writes.len());
            for write in writes {
                ops.push(
                    coordinator.key_op(routes, &self.namespace, &write.key, &write.request)?.1,
                );
            }
            self.route(routes, ops)
        };
        let result =
            execute_routed(coordinator, context, &router, first).await?.proposal_result()?;
        let ProposalResult { group, index, replayed, .. } = result;
        match result.reply {
            Reply::Many(replies) if (1..=writes.len()).contains(&replies.len()) => {
                Ok(EntryResult { group, index, replayed, replies })
            }
            _ => Err(result.unexpected()),
        }
    }

    fn route(&self, routes: &RoutingTable, ops: Vec<KeyOp>) -> Result<RoutedRequest, ServiceError> {
        let coordinator = &self.service.coordinator;
        let entry = routes.writable(&self.namespace)?;
        let slot = ops.first().map(|op| op.slot).ok_or_else(crate::no_catalog)?;
        let action = Action::Many(coordinator.namespace_spec(routes, entry), ops);
        coordinator.proposal(routes, Target::Slot(slot), entry.id, action, None)
    }
}

/// Returns the writes for one entry. Until the upgrade is finalized the group does not limit the size
/// of its reply, so only a few of them may return a value of unknown length.
fn first_entry<'a>(routes: &RoutingTable, writes: &'a [IndexedWrite]) -> &'a [IndexedWrite] {
    if routes.catalog.allows(Feature::RequestsV2) {
        return writes;
    }
    let returns_value = |request: &KeyRequest| match &request.op {
        WriteOp::Patch { patch } | WriteOp::PatchWithExpiry { patch, .. } => {
            !matches!(patch, Patch::Number(_))
        }
        WriteOp::Put { .. } | WriteOp::Delete => request.return_row != ReturnRow::Nothing,
    };
    let mut large = writes.iter().enumerate().filter(|(_, write)| returns_value(&write.request));
    large.nth(RESULT_BYTES_MAX / VALUE_BYTES_MAX).map_or(writes, |(at, _)| writes.split_at(at).0)
}
