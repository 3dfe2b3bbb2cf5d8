//! Answers the repetition of a transaction from the idempotency records of its groups.
//!
//! Promises: the answer does not depend on whether the transaction has one group now or several, nor on the groups
//! that it had at first. Relies on [`assemble`] for what the records mean.

use std::sync::Arc;

use bytes::Bytes;

use tetrarch_model::records::{GROUP_COUNTS_KEY, Origins};
use tetrarch_model::txn_outcome::{Assembled, StoredPart, assemble};
use tetrarch_model::{GroupId, NodeId, Reply, Slot, TxnReply};
use tetrarch_placement::{NamespaceEntry, slot_of};

use crate::error::{ErrorKind, ServiceError};
use crate::keys::rejection::rejection_kind;
use crate::keys::write::ProposalResult;
use crate::request::{KeyStep, TxnRequest};
use crate::response::TxnResult;
use crate::routing::forward::GroupResponse;
use crate::routing::retry::GroupResult;
use crate::routing::route::{RoutingTable, Target};
use crate::{Context, Coordinator, Session, internal};

/// A client's transaction, with the catalog by which its keys are divided among the groups.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TxnCall<'a> {
    pub(crate) coordinator: &'a Arc<Coordinator>,
    pub(crate) routes: &'a RoutingTable,
    pub(crate) name: &'a str,
    pub(crate) entry: &'a NamespaceEntry,
    pub(crate) request: &'a TxnRequest,
    pub(crate) context: &'a Context,
}

/// The idempotency record of a transaction in one group.
#[derive(Debug)]
pub(crate) struct Record {
    group: GroupId,
    by: NodeId,
    /// A slot of the group.
    slot: Slot,
    /// The log index of the first execution.
    index: u64,
    reply: Reply,
}

/// What a group has answered to a transaction, or to a part of one.
#[derive(Debug)]
pub(crate) enum Answer {
    /// It has no record, and has applied the command.
    New(ProposalResult),
    /// It has executed the request before.
    Stored(Record),
    /// It has no record, and was only asked for that.
    NoRecord,
}

impl GroupResult {
    /// Returns the answer to a proposal that was routed by this slot.
    pub(crate) fn answer(mut self, slot: Slot) -> Result<Answer, ServiceError> {
        let is_this_entry = |index| matches!(self.response, GroupResponse::Applied { index: applied, .. } if applied == index);
        let (index, reply) = match self.reply.take() {
            Some(Reply::Replayed { index, reply }) => (index, *reply),
            Some(Reply::ResultNotKept { index, .. }) if is_this_entry(index) => {
                return Ok(Answer::NoRecord);
            }
            Some(
                reply @ (Reply::ResultNotKept { index, .. } | Reply::ResultDropped { index, .. }),
            ) => (index, reply),
            reply => return Self { reply, ..self }.proposal_result().map(Answer::New),
        };
        Ok(Answer::Stored(Record { group: self.group, by: self.node, slot, index, reply }))
    }
}

/// Returns the error for the repetition of a request whose result is gone; `None` if its effect is unknown too.
pub(crate) fn not_kept(changed: Option<bool>) -> ServiceError {
    let kind = match changed {
        Some(changed) => ErrorKind::ResultNotKept { changed },
        None => {
            let reason = "the transaction was executed once and is not executed again, but a merge of \
                          groups in the format of release 0.3.0 has lost which of its branches ran: \
                          read the keys";
            ErrorKind::OutcomeUnknown { reason: reason.to_owned() }
        }
    };
    ServiceError::from(kind).with_replayed(true)
}

impl TxnCall<'_> {
    /// Returns the answer to a repetition. `records` has an item for each group that was asked, in the order of
    /// their slots, and at least one record.
    pub(crate) async fn replay(
        &self,
        records: Vec<Option<Record>>,
    ) -> Result<TxnResult, ServiceError> {
        let Some(&Record { group, by, index, .. }) = records.iter().flatten().next() else {
            return Err(internal(
                GroupId::SYSTEM,
                "no group has a record of a repeated transaction",
            ));
        };
        let shape = self.request.shape(self.entry);
        let part = |record: &Record| StoredPart { reply: record.reply.clone(), is_own: false };
        let mut parts: Vec<_> = records.iter().map(|record| record.as_ref().map(part)).collect();
        let mut assembled = assemble(&shape, &parts);
        // Only without a result does it matter where the records were made.
        if matches!(assembled, Some(Assembled::NotKept(_))) {
            for (part, record) in parts.iter_mut().flatten().zip(records.iter().flatten()) {
                part.is_own = self.is_own(record).await;
            }
            assembled = assemble(&shape, &parts);
        }
        let reply = match assembled {
            Some(Assembled::Result(reply)) => reply,
            Some(Assembled::NotKept(changed)) => {
                return Err(not_kept(changed).with_group(group, Some(by)));
            }
            None => return Err(internal(group, "a transaction has the record of another request")),
        };
        self.check_steps(&reply)
            .map_err(|error| error.with_group(group, Some(by)).with_replayed(true))?;
        let others = records.iter().skip(1).flatten();
        let seen = (records.len() > 1)
            .then(|| others.map(|record| (record.group, record.index)).collect::<Session>());
        let groups = self.tag_groups(reply.succeeded);
        Ok(TxnResult { reply, groups, seen, group, index, leader: Some(by), replayed: true })
    }

    /// Returns whether a record is surely in the group that has made it.
    async fn is_own(&self, record: &Record) -> bool {
        let founding_groups = self.routes.catalog.resharding.founding_groups;
        if founding_groups == 0 || record.group.0 <= founding_groups {
            return true;
        }
        let key = Bytes::from_static(GROUP_COUNTS_KEY);
        let read =
            self.coordinator.read_record(Target::Slot(record.slot), &key, self.context).await;
        read.is_ok_and(|(_, row)| {
            Origins::decode(row.as_ref()).is_ok_and(|origins| origins.is_own(record.index))
        })
    }

    /// Returns the group in the ETag of each step of a branch.
    pub(crate) fn tag_groups(&self, succeeded: bool) -> Vec<GroupId> {
        let steps = if succeeded { &self.request.then } else { &self.request.or_else };
        let of_step = |step: &KeyStep| {
            let slot = slot_of(self.entry.id, self.entry.layout, &step.key);
            self.routes.tag_group(slot).unwrap_or(GroupId::SYSTEM)
        };
        steps.iter().map(of_step).collect()
    }

    /// Fails if a step of the transaction was rejected.
    pub(crate) fn check_steps(&self, reply: &TxnReply) -> Result<(), ServiceError> {
        let Some((op, rejection)) = reply.failed.clone() else { return Ok(()) };
        let tag_group = self.tag_groups(reply.succeeded).get(op).copied();
        let kind = rejection_kind(self.name, tag_group.unwrap_or(GroupId::SYSTEM), rejection);
        Err(ServiceError { op: Some(op), ..self.coordinator.add_quota_usage(kind.into()) })
    }
}
