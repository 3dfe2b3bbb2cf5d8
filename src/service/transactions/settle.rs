//! Proposes the commands that end transactions, and carries out decisions.
//!
//! Promises: the commands of a batch reach a group in one message, and share a round of Raft. A decision is forgotten
//! only after each of its groups has confirmed the `Finish`.

use std::collections::BTreeMap;
use std::pin::Pin;

use futures_util::future::{join_all, maybe_done};

use tetrarch_model::transaction::{Decision, Settle, TxnId, TxnStatus};
use tetrarch_model::{Command, Reply, Slot};
use tetrarch_runtime::CollectBTree;

use crate::error::{ErrorKind, ServiceError};
use crate::keys::write::ProposalResult;
use crate::routing::forward::{ForwardError, GroupRequest, GroupResponse};
use crate::routing::local::{LocalExecution, propose_rejection};
use crate::routing::retry::{GroupResult, RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::{Context, Coordinator, internal};

/// The result of a command that ends a transaction.
pub(super) type Settled = Result<ProposalResult, ServiceError>;

impl Coordinator {
    /// Proposes a command that ends transactions to the group of a slot, until it is applied.
    pub(super) async fn settle_at(
        &self,
        slot: Slot,
        command: Settle,
        context: &Context,
    ) -> Settled {
        let request = GroupRequest::Propose(Command::Settle(command).encode());
        self.send_settling(slot, request, context).await?.proposal_result()
    }

    async fn send_settling(
        &self,
        slot: Slot,
        request: GroupRequest,
        context: &Context,
    ) -> Result<GroupResult, ServiceError> {
        let router = |_: &RoutingTable| {
            let (target, request) = (Target::Slot(slot), request.clone());
            Ok(RoutedRequest::idempotent(target, request))
        };
        // What is decided is carried out, whatever its client may do by now.
        let context = Context::new(context.deadline, context.request_id.clone());
        execute_with_retry(self, &context, &router).await
    }

    /// Proposes commands in their order, and the missing ones again while that helps. Only batches have several.
    pub(super) async fn settle_all_at(
        &self,
        slot: Slot,
        commands: Vec<Settle>,
        context: &Context,
    ) -> Vec<Settled> {
        let mut results: Vec<Option<ProposalResult>> = commands.iter().map(|_| None).collect();
        let error = loop {
            let missing = commands.iter().cloned().zip(&mut results).filter(|(_, it)| it.is_none());
            let (asked, places): (Vec<_>, Vec<_>) = missing.unzip();
            if asked.is_empty() {
                return results.into_iter().flatten().map(Ok).collect();
            }
            let answers = match self.settle_once(slot, asked, context).await {
                Ok(answers) => answers,
                Err(error) => break error,
            };
            let is_early = |it: &ProposalResult| it.reply == Reply::TxnStatus(TxnStatus::OutOfTurn);
            if answers.iter().all(|answer| answer.as_ref().is_some_and(is_early)) {
                let reason = "an earlier transaction of the batch is not finished".to_owned();
                break ErrorKind::Unavailable { reason }.into();
            }
            for (place, answer) in places.into_iter().zip(answers) {
                *place = answer.filter(|it| !is_early(it));
            }
        };
        results.into_iter().map(|result| result.ok_or_else(|| error.clone())).collect()
    }

    async fn settle_once(
        &self,
        slot: Slot,
        commands: Vec<Settle>,
        context: &Context,
    ) -> Result<Vec<Option<ProposalResult>>, ServiceError> {
        if let [only] = &commands[..] {
            return Ok(vec![Some(self.settle_at(slot, only.clone(), context).await?)]);
        }
        let GroupResult { group, node: by, response, .. } =
            self.send_settling(slot, GroupRequest::Settle(commands), context).await?;
        let GroupResponse::Settled(answers) = response else {
            return Err(internal(group, "the end of a batch got a response of another kind"));
        };
        let decode = |(reply, index)| match Reply::decode(&reply) {
            Ok(reply) => Ok(ProposalResult { group, by, index, reply, replayed: false }),
            Err(error) => Err(internal(group, &error.to_string())),
        };
        answers.into_iter().map(|answer| answer.map(decode).transpose()).collect()
    }

    /// Asks the primary for the decision of a transaction or of each member of a batch, or aborts it there, and carries
    /// that out. An abort is carried out at the given participants. Returns whether any is committed.
    pub(super) async fn resolve(
        &self,
        ids: &[TxnId],
        primary: Slot,
        participants: &[Slot],
        context: &Context,
    ) -> Result<bool, ServiceError> {
        let questions = ids.iter().copied().map(Settle::Resolve).collect();
        let (mut aborted, mut committed) = (Vec::new(), Vec::new());
        let mut finishes: BTreeMap<Slot, Vec<Settle>> = BTreeMap::new();
        for (&id, answer) in ids.iter().zip(self.settle_all_at(primary, questions, context).await) {
            let answer = answer?;
            match answer.reply {
                Reply::TxnStatus(TxnStatus::Committed(Decision { outcome, intents, .. })) => {
                    committed.push((answer.group, id));
                    for (slot, intent) in intents {
                        finishes.entry(slot).or_default().push(Settle::Finish {
                            id,
                            intent,
                            outcome,
                        });
                    }
                }
                Reply::TxnStatus(TxnStatus::Aborted) => aborted.push(id),
                _ => return Err(answer.unexpected()),
            }
        }
        self.release(&aborted, participants, context).await?;
        self.settle_everywhere(finishes, context).await?;
        for (group, id) in &committed {
            self.transactions.forget_later((*group, primary), [*id]);
        }
        Ok(!committed.is_empty())
    }

    /// Removes the intents of transactions that will never commit.
    pub(super) async fn release(
        &self,
        ids: &[TxnId],
        participants: &[Slot],
        context: &Context,
    ) -> Result<(), ServiceError> {
        let releases = |slot: &Slot| (*slot, ids.iter().copied().map(Settle::Release).collect());
        self.settle_everywhere(participants.iter().map(releases).collect_btree(), context).await
    }

    async fn settle_everywhere(
        &self,
        commands: BTreeMap<Slot, Vec<Settle>>,
        context: &Context,
    ) -> Result<(), ServiceError> {
        let calls = commands.into_iter().map(|(slot, all)| self.settle_all_at(slot, all, context));
        join_all(calls).await.into_iter().flatten().try_for_each(|result| result.map(drop))
    }
}

impl LocalExecution<'_> {
    /// Proposes commands without waiting in between. Fails if none is known to be applied.
    pub(crate) async fn settle_in_order(
        &self,
        commands: &[Settle],
    ) -> Result<GroupResponse, ForwardError> {
        let Self { coordinator, group, deadline, .. } = *self;
        let mut proposals = Vec::with_capacity(commands.len());
        for command in commands {
            let command = Command::Settle(command.clone()).encode();
            let mut proposal =
                maybe_done(coordinator.groups.propose(group, command.into(), deadline));
            // The first poll queues it.
            let _is_done = futures_util::poll!(&mut proposal);
            proposals.push(proposal);
        }
        let _ending = coordinator.transactions.queues.ending(group, commands);
        let mut results = Vec::with_capacity(commands.len());
        for mut proposal in proposals {
            (&mut proposal).await;
            results.extend(Pin::new(&mut proposal).take_output().map(|result| {
                let applied = result.map_err(propose_rejection)?;
                match Reply::decode(&applied.0) {
                    Ok(Reply::NotOwner { epoch }) => Err(ForwardError::NotOwner { epoch }),
                    _ => Ok(applied),
                }
            }));
        }
        match results.first() {
            Some(Err(error)) if results.iter().all(Result::is_err) => Err(error.clone()),
            _ => Ok(GroupResponse::Settled(results.into_iter().map(Result::ok).collect())),
        }
    }
}
