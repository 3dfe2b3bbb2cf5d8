//! Decides when a transaction may take locks, and whether by itself or in a batch.
//!
//! Promises: no lock is taken while one of its groups is known to have no leader. A transaction that contends with no
//! other one of this node begins at once, without a message. One that leaves before its batch is proposed to the primary
//! is not committed.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use tetrarch_model::transaction::{Footprint, KeyHash};
use tetrarch_model::{GroupId, KeyExpiry, NodeId, WriteOp};

use super::batch::{Contender, Namespace, Stage};
use super::coordinate::Transaction;
use super::failure::Failure;
use super::plan::Part;
use super::replay::TxnCall;
use super::turns::{Call, Claim, Turn, Waiter};
use crate::error::{ErrorKind, ServiceError};
use crate::keys::write::ProposalResult;
use crate::request::{Condition, Step};
use crate::routing::forward::GroupRequest;
use crate::routing::retry::{RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::{Coordinator, Lateness};

/// The place of a transaction among those that contend for its keys, over all its attempts.
pub(super) struct Ticket<'a> {
    txn: &'a Transaction<'a>,
    claim: Option<Arc<Claim>>,
    /// Whether a batch has found that it must be executed by itself.
    is_alone: bool,
}

/// How a transaction goes on.
pub(super) enum Admitted {
    /// It makes an attempt by itself, and keeps its turn meanwhile.
    Alone(Option<Turn>),
    /// A batch has committed it, with these results of its parts.
    Finished(Vec<ProposalResult>),
}

impl<'a> Ticket<'a> {
    pub(super) const fn new(txn: &'a Transaction<'a>) -> Self {
        Self { txn, claim: None, is_alone: false }
    }

    /// Waits until the transaction may make an attempt, or a batch has made one for it.
    pub(super) async fn admit(&mut self, may_have_committed: bool) -> Result<Admitted, Failure> {
        let txn = self.txn;
        let coordinator = txn.call.coordinator;
        let mut is_doubtful = false;
        loop {
            txn.wait_for_leaders().await?;
            // A repetition probably needs no lock. Readers share theirs, and queue only to join a batch.
            let joins = || !self.is_alone && txn.may_join();
            if may_have_committed || (txn.call.request.only_reads() && !joins()) {
                return Ok(Admitted::Alone(None));
            }
            let claim = self.claim.get_or_insert_with(|| {
                Claim::new(
                    coordinator,
                    txn.keys_of(txn.parts()),
                    txn.keys_of(txn.others.iter()).writes,
                )
            });
            if let Some(turn) = claim.try_turn() {
                return Ok(Admitted::Alone(Some(turn)));
            }
            match txn.wait_in_queue(claim, joins(), is_doubtful).await {
                Call::Turn(turn) => {
                    txn.wait_for_leaders().await?;
                    return Ok(Admitted::Alone(Some(turn)));
                }
                Call::Again => {}
                Call::Doubtful => is_doubtful = true,
                Call::Alone => self.is_alone = true,
                Call::Ended(ended) => return ended.map(Admitted::Finished),
                Call::TooLate => {
                    coordinator.metrics.transactions.refused.inc();
                    let reason = "too many transactions wait for these keys to commit this one within its time \
                                  limit: retry later, or give the keys a common {tag}";
                    return Err(Failure::Final(
                        coordinator.admission_control.refuse(txn.call.entry.id, reason),
                    ));
                }
            }
        }
    }
}

impl Transaction<'_> {
    /// Waits until each group that seems to have no leader has shown one.
    async fn wait_for_leaders(&self) -> Result<(), ServiceError> {
        let TxnCall { coordinator, context, .. } = self.call;
        for part in self.parts() {
            if coordinator.lacks_leader(part.group) {
                let router = |_: &RoutingTable| {
                    Ok(RoutedRequest::read(Target::Slot(part.slot), GroupRequest::ReadIndex))
                };
                execute_with_retry(coordinator, context, &router).await?;
            }
        }
        Ok(())
    }

    async fn wait_in_queue(&self, claim: &Arc<Claim>, joins: bool, is_doubtful: bool) -> Call {
        let TxnCall { coordinator, name, entry, request, context, .. } = self.call;
        let stage = Arc::new(Mutex::new(Stage::Waiting));
        let (send, called) = oneshot::channel();
        let contender = joins.then(|| Contender {
            namespace: Namespace { name: name.to_owned(), id: entry.id },
            parts: self.parts().cloned().collect(),
            size: request.size(),
            is_doubtful,
            key: self.key.cloned(),
            context: context.clone(),
            stage: Arc::clone(&stage),
        });
        Waiter { claim: Arc::clone(claim), deadline: context.deadline, contender, send }.queue();
        let remaining = context.deadline.since(coordinator.env.clock.now());
        if let Ok(Ok(call)) = tokio::time::timeout(remaining, called).await {
            return call;
        }
        let reason = "its batch has not ended in time".to_owned();
        match std::mem::replace(&mut *stage.lock(), Stage::Withdrawn) {
            Stage::Waiting | Stage::Withdrawn => {
                let reason = "the transaction has waited in vain for others with the same keys: retry it, and \
                              see `tetrarch cluster health` for a group that is down";
                Call::Ended(Err(Failure::Final(
                    ErrorKind::Unavailable { reason: reason.into() }.into(),
                )))
            }
            Stage::Deciding => Call::Ended(Err(Failure::Uncertain(reason))),
            Stage::Committed(succeeded) => Call::Ended(Err(Failure::Unfinished(succeeded, reason))),
        }
    }

    /// Returns whether the transaction may be a member of a batch.
    fn may_join(&self) -> bool {
        let TxnCall { coordinator, request, context, .. } = self.call;
        let writes = || {
            request.then.iter().chain(&request.or_else).filter_map(|step| match &step.step {
                Step::Write(write) => Some(write),
                Step::Get => None,
            })
        };
        context.lateness != Lateness::Refused
            && self.key.is_none_or(|key| key.check().is_ok())
            && !self.parts().any(|part| coordinator.lacks_leader(part.group))
            // A full disk takes deletions, but no batch.
            && (request.only_reads() || writes().any(|write| write.op != WriteOp::Delete))
            // Of the contenders for one ETag, all but one are rejected, and a batch rejects none.
            && !writes().any(|write| matches!(write.precondition, Condition::Any(_)))
            // A repetition after the end of the lease relies on the record that `Commit` makes with the decision.
            && !writes().any(|write| matches!(write.op.expiry(), KeyExpiry::Lease(_)))
    }

    fn keys_of<'p>(&self, parts: impl Iterator<Item = &'p Part>) -> Footprint {
        let namespace = self.call.entry.id;
        let mut keys = Footprint::default();
        for Part { request, .. } in parts {
            keys.reads.extend(request.compare.iter().map(|test| match test.is_of_lock() {
                true => KeyHash::of_lock(namespace, &test.key),
                false => KeyHash::of(namespace, &test.key),
            }));
            for step in request.then.iter().chain(&request.or_else) {
                let list =
                    if matches!(step.step, Step::Get) { &mut keys.reads } else { &mut keys.writes };
                list.push(KeyHash::of(namespace, &step.key));
            }
        }
        keys.sort();
        keys
    }
}

impl Coordinator {
    /// Returns whether this node has a reason to believe that a group has no leader.
    pub(crate) fn lacks_leader(&self, group: GroupId) -> bool {
        let Some(routes) = self.routing_table() else { return false };
        let Some(entry) = routes.catalog.groups.get(&group) else { return false };
        let is_suspected = |node: NodeId| node != self.node && self.leaders.is_suspected(node);
        let suspected = entry.replicas.iter().filter(|node| is_suspected(**node)).count();
        match self.leaders.known(group) {
            Some(leader) => is_suspected(leader) || 2 * suspected >= entry.replicas.len(),
            None => suspected > 0 || self.groups.hosts(group),
        }
    }

    /// Returns a time plus some round trips to the most distant node.
    pub(super) fn with_round_trips(&self, (base, round_trips): (Duration, u32)) -> Duration {
        let Some(routes) = self.routing_table() else { return base };
        let nodes = routes.catalog.present_nodes().map(|(node, _)| node);
        let others: Vec<NodeId> = nodes.filter(|node| *node != self.node).collect();
        self.transport.time_limit(&others, base, round_trips)
    }
}
