//! Ends a decided batch of transactions: carries out the decision of the primary in all groups, and tells the waiting
//! request of each member what has become of it.
//!
//! A *member* (a [`Seat`]) is one transaction of the batch. The *primary* is the group that has decided, for each
//! member, whether it commits. A member has an *intent* in each group that has prepared it: its changes there, and the
//! locks on its keys. An intent is named by the index of the log entry that stored it. The command `Finish` applies the
//! intent of a committed member, and `Release` drops that of any other.

use std::collections::BTreeMap;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use tetrarch_model::GroupId;
use tetrarch_model::transaction::batch::Verdict;
use tetrarch_model::transaction::{Settle, TxnId};

use super::{Group, Run, Seat};
use crate::Context;
use crate::limits::TXN_BATCH_STRAGGLER_WAIT;
use crate::transactions::failure::finished;
use crate::transactions::settle::Settled;
use crate::transactions::turns::Call;

/// Names the part of one member in one group.
type PartId = (TxnId, GroupId);

impl Run<'_> {
    /// Applies the decisions in all groups, and answers the members.
    ///
    /// `primary_intent` is the log index of the decision, which also stored the primary's own intents. It is 0 if the
    /// primary's leader has declined the batch, so that there are none.
    pub(super) async fn finish(mut self, groups: &[Group], primary_intent: u64) {
        let node = self.node;
        let context = self.context_for_finish();
        let mut open_groups = FuturesUnordered::new();
        for group in groups {
            let (parts, commands) = self.commands_for(group, primary_intent);
            let settled = node.settle_all_at(group.slot, commands, &context);
            open_groups.push(settled.map(|results| parts.into_iter().zip(results)));
        }
        let mut results: BTreeMap<PartId, Settled> = BTreeMap::new();
        let mut has_ended_all_intents = true;
        while !open_groups.is_empty() {
            // Clients that are answered together send their next transactions together, which fills the next batch. So
            // wait for all groups, but only briefly: a slow one must not delay the members that have no part in it.
            let all_ended = async {
                while let Some(ended) = open_groups.next().await {
                    results.extend(ended);
                }
            };
            let wait_max = node.with_round_trips(TXN_BATCH_STRAGGLER_WAIT);
            tokio::time::timeout(wait_max, all_ended).await.unwrap_or_default();
            for seat in std::mem::take(&mut self.seats) {
                let parts = self.parts_with_intent(&seat, groups, primary_intent);
                if parts.iter().all(|part| results.contains_key(part)) {
                    let own_results: Vec<Settled> =
                        parts.iter().filter_map(|part| results.remove(part)).collect();
                    has_ended_all_intents &= own_results.iter().all(Result::is_ok);
                    self.answer(seat, own_results);
                } else {
                    self.seats.push(seat);
                }
            }
        }
        if has_ended_all_intents {
            // An attempt that is dropped with participants ends their intents in the background.
            self.attempt.participants.clear();
        }
    }

    /// Returns a context with the usual time for ending intents, or more if a member waits longer.
    fn context_for_finish(&self) -> Context {
        let mut context = self.node.settling();
        for seat in &self.seats {
            context.deadline = context.deadline.max(seat.txn.context.deadline);
        }
        context
    }

    /// Returns the commands that end the intents in a group, and the part that each of them ends.
    fn commands_for(&self, group: &Group, primary_intent: u64) -> (Vec<PartId>, Vec<Settle>) {
        let mut parts = Vec::new();
        let mut commands = Vec::new();
        for seat in &self.seats {
            let Some(intent) = self.intent_of(seat, group, primary_intent) else { continue };
            let id = seat.candidate.id;
            let command = match seat.verdict {
                Some(Verdict::Committed { succeeded }) => {
                    let outcome = self.marking.outcome(succeeded, primary_intent);
                    Settle::Finish { id, intent, outcome }
                }
                _ => Settle::Release(id),
            };
            parts.push((id, group.id));
            commands.push(command);
        }
        (parts, commands)
    }

    /// Returns the parts of a member whose end it has to wait for.
    fn parts_with_intent(&self, seat: &Seat, groups: &[Group], primary_intent: u64) -> Vec<PartId> {
        groups
            .iter()
            .filter(|group| self.intent_of(seat, group, primary_intent).is_some())
            .map(|group| (seat.candidate.id, group.id))
            .collect()
    }

    /// Returns the log index of the intent that a member may have in a group.
    fn intent_of(&self, seat: &Seat, group: &Group, primary_intent: u64) -> Option<u64> {
        // A ballot is the answer of a group that has prepared the member.
        let ballots = &seat.candidate.ballots;
        if let Some((_, ballot)) = ballots.iter().find(|(slot, _)| *slot == group.slot) {
            return Some(ballot.intent);
        }
        // Even a member that the primary has declined may have an intent there: if the decision is applied again after
        // rows were lost, it may commit other members than the first time.
        let is_at_primary =
            group.id == self.primary.id && primary_intent > 0 && seat.part_in(group.id).is_some();
        is_at_primary.then_some(primary_intent)
    }

    /// Tells a member of a decided batch what has become of it: its result, or how to queue again.
    fn answer(&self, seat: Seat, results: Vec<Settled>) {
        let call = match seat.verdict {
            Some(Verdict::Committed { succeeded }) => {
                self.node.metrics.transactions.batched.inc();
                if results.iter().all(Result::is_ok) {
                    let primary = (self.primary.id, self.primary.slot);
                    self.node.transactions.forget_later(primary, [seat.candidate.id]);
                }
                Call::Ended(finished(succeeded, results))
            }
            // It was rejected, but on top of writes that did not commit. It gets one more batch, and then runs alone.
            Some(Verdict::Doubtful) if !seat.txn.is_doubtful => Call::Doubtful,
            Some(Verdict::Alone | Verdict::Doubtful) => Call::Alone,
            _ => Call::Again,
        };
        drop(seat.send.send(call));
    }
}
