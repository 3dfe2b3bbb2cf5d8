//! Ends a decided batch of transactions: carries out the decision of the primary in all groups, and tells the waiting
//! request of each member what has become of it.
//!
//! A member (a [`Seat`]) has an *intent* in each group that has prepared it: its changes there, and the locks on its
//! keys. `Finish` applies the intent of a committed member, and `Release` drops that of any other.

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
    pub(super) async fn finish(mut self, groups: &[Group], primary_intent: u64) {
        let node = self.node;
        let context = self.context_for_finish();
        let mut open = FuturesUnordered::new();
        for group in groups {
            let (parts, commands) = self.commands_for(group, primary_intent);
            let settled = node.settle_all_at(group.slot, commands, &context);
            open.push(settled.map(|results| parts.into_iter().zip(results)));
        }
        let mut results: BTreeMap<PartId, Settled> = BTreeMap::new();
        let mut is_clean = true;
        while !open.is_empty() {
            // Callers that return together fill the next batch, but none waits long for a group that it does not need.
            let all_ended = async {
                while let Some(ended) = open.next().await {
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
                    is_clean &= own_results.iter().all(Result::is_ok);
                    self.answer(seat, own_results);
                } else {
                    self.seats.push(seat);
                }
            }
        }
        if is_clean {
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
        let ballots = &seat.candidate.ballots;
        if let Some((_, ballot)) = ballots.iter().find(|(slot, _)| *slot == group.slot) {
            return Some(ballot.intent);
        }
        // A replay over lost rows may commit other members, so the primary releases the declined ones too.
        let is_at_primary =
            group.id == self.primary.id && primary_intent > 0 && seat.part_in(group.id).is_some();
        is_at_primary.then_some(primary_intent)
    }

    /// Tells a member of a decided batch what has become of it.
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
            Some(Verdict::Doubtful) if !seat.txn.is_doubtful => Call::Doubtful,
            Some(Verdict::Alone | Verdict::Doubtful) => Call::Alone,
            _ => Call::Again,
        };
        drop(seat.send.send(call));
    }
}
