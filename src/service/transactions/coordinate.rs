//! Coordinates one transaction across groups with two-phase commit.
//!
//! The group of its lowest slot is the *primary*, and the other groups are *participants*. In one attempt each
//! participant locks its keys, stores its changes as an *intent* and votes (`Prepare`). The primary decides and applies
//! its own part (`Commit`). The participants then apply theirs (`Finish`).
//!
//! Promises: each attempt has a new id, and proposes its `Commit` once. Another attempt follows only if this one
//! surely had no effect, or if a second effect is impossible: the request has an idempotency key, or only reads.
//! Once the primary has decided, the outcome of every error follows from that decision.

use futures_util::future::join_all;

use super::admission::{Admitted, Ticket};
use super::attempt::Attempt;
use super::failure::{Earlier, Failure, LOST, aborted, finished, full, unfinished};
use super::marking::Marking;
use super::plan::{Part, joined};
use super::replay::{Answer, Record, TxnCall};
use crate::error::{ErrorKind, Outcome, ServiceError};
use crate::keys::write::ProposalResult;
use crate::limits::{RETRY_PAUSE_FIRST, RETRY_PAUSE_MAX};
use crate::overload::{Resource, Sample};
use crate::request::IdempotencyKey;
use crate::response::TxnResult;
use crate::routing::retry::{RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::{Coordinator, Session, internal};
use tetrarch_model::control_record::Committed;
use tetrarch_model::transaction::{Commit, Prepare, Settle, TxnId, TxnPart, TxnStatus, Vote};
use tetrarch_model::{Action, NamespaceSpec, Reply, Slot, TxnReply};
use tetrarch_runtime::Backoff;
use tetrarch_runtime::planted::{self, Bug};

/// A transaction whose keys belong to several groups.
#[derive(Debug)]
pub(crate) struct Transaction<'a> {
    pub(crate) call: TxnCall<'a>,
    pub(crate) primary: &'a Part,
    /// The participants, in the order of their slots.
    pub(crate) others: &'a [Part],
    pub(crate) key: Option<&'a IdempotencyKey>,
}

/// What a participant has answered to `Prepare`.
enum Prepared {
    Intent(u64, Vote),
    /// It has finished an earlier execution of the request.
    Replayed(Record),
    /// It has a record of another request with this idempotency key. The primary may still have one of this request.
    Mismatch(ServiceError),
}

impl Prepared {
    const fn has_intent(&self) -> bool {
        matches!(self, Self::Intent(..))
    }

    fn into_record(self) -> Option<Record> {
        if let Self::Replayed(record) = self { Some(record) } else { None }
    }
}

/// What all participants together have answered to `Prepare`.
struct Votes {
    /// The sum of their votes; `None` if one of them has no intent.
    vote: Option<Vote>,
    /// A slot of each participant, and the index of its intent.
    intents: Vec<(Slot, u64)>,
}

/// What a proposal can do to the transaction, which tells whether it may be sent twice.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    /// It decides nothing: a `Prepare`, or a `Commit` without a vote.
    NoDecision,
    /// It decides, and no earlier attempt has committed.
    Decision,
    /// It decides, but an earlier attempt may have committed after this index of the primary.
    DecisionAfter(u64),
}

impl Transaction<'_> {
    /// Executes the transaction within the deadline.
    pub(crate) async fn run(&self) -> Result<TxnResult, ServiceError> {
        let TxnCall { coordinator, request, context, .. } = self.call;
        let Coordinator { env, metrics, .. } = &**coordinator;
        // All attempts name one index: see `keys::idempotency::repeats`.
        let mut record_index = None;
        let mut backoff = Backoff::new(RETRY_PAUSE_FIRST, RETRY_PAUSE_MAX);
        let mut earlier = Earlier::default();
        let mut ticket = Ticket::new(self);
        let error = loop {
            let known_index = coordinator.known_index(self.primary.group);
            let attempted = match ticket.admit(record_index.is_some()).await {
                Ok(Admitted::Alone(_turn)) => self.alone(known_index, record_index).await,
                Ok(Admitted::Finished(parts)) => self.result(parts),
                Err(failure) => Err(failure),
            };
            let last = match attempted {
                Ok(result) => {
                    metrics.transactions.committed.inc_by(u64::from(!result.replayed));
                    return Ok(result);
                }
                Err(Failure::Conflict) => continue,
                Err(Failure::Final(error)) => break error,
                Err(Failure::Refused(kind)) => kind,
                Err(Failure::Uncertain(reason)) if request.only_reads() => {
                    ErrorKind::Unavailable { reason }
                }
                Err(Failure::Uncertain(reason)) if self.key.is_some() => {
                    record_index.get_or_insert(known_index);
                    ErrorKind::OutcomeUnknown { reason: earlier.uncertain.insert(reason).clone() }
                }
                Err(Failure::Uncertain(reason)) => {
                    break ErrorKind::OutcomeUnknown { reason }.into();
                }
                Err(Failure::Unfinished(succeeded, reason)) => {
                    let writes = request.writes_if(succeeded);
                    let kind = unfinished(writes, &reason);
                    if self.key.is_some() {
                        // The next attempt finds the records, and with them the result.
                        record_index.get_or_insert(known_index);
                        earlier.decided = Some(kind.clone());
                    } else if writes {
                        break kind.into();
                    }
                    kind
                }
            };
            if env.clock.now() + backoff.pause() >= context.deadline || env.tasks.are_waits_ended()
            {
                break last.into();
            }
            tokio::time::sleep(backoff.pause()).await;
            backoff.grow();
        };
        Err(earlier.conclude(error))
    }

    /// Returns the answer to a repetition of the transaction if it was executed in one group, whose record the
    /// primary has inherited. Executes nothing.
    pub(crate) async fn replay_at_primary(&self) -> Result<Option<TxnResult>, ServiceError> {
        let mut attempt = Attempt::begin(self.call.coordinator, self.primary.slot);
        let commit = |space, part| {
            let commit = Commit {
                part,
                known_index: 0,
                vote: None,
                intents: Vec::new(),
                forget: Vec::new(),
            };
            Action::Commit(space, Box::new(commit))
        };
        let id = attempt.add();
        let marking = Marking::default();
        match self.propose(self.primary, id, &commit, Effect::NoDecision, &marking).await {
            Ok(Answer::Stored(record)) => self.call.replay(vec![Some(record)]).await.map(Some),
            Ok(Answer::New(_) | Answer::NoRecord) | Err(Failure::Conflict) => Ok(None),
            Err(Failure::Final(error)) => Err(error),
            Err(Failure::Refused(kind)) => Err(kind.into()),
            Err(Failure::Uncertain(reason) | Failure::Unfinished(_, reason)) => {
                Err(ErrorKind::Unavailable { reason }.into())
            }
        }
    }

    /// Makes an attempt by itself, and another one that waits for locks if it has met any.
    async fn alone(
        &self,
        known_index: u64,
        record_index: Option<u64>,
    ) -> Result<TxnResult, Failure> {
        let TxnCall { coordinator, entry, request, context, .. } = self.call;
        let primary = coordinator.leaders.known(self.primary.group).unwrap_or(coordinator.node);
        let cost = request.size().bytes + coordinator.expected_work(entry.id, Some(request.work()));
        let resource = Resource::Transactions(primary);
        let permit = coordinator.admission_control.enter(resource, entry.id, cost, context).await;
        let Some(permit) = permit else {
            let groups = self.parts().map(|part| part.group);
            return Err(coordinator.not_admitted(entry.id, groups).into());
        };
        let waits_at_first = self.others.len() == 1;
        let result = match self.attempt(waits_at_first, known_index, record_index).await {
            Err(Failure::Conflict) => self.attempt(true, known_index, record_index).await,
            ended => ended,
        };
        permit.finish(match &result {
            Err(Failure::Uncertain(_) | Failure::Unfinished(..)) => Sample::TimedOut,
            result => Sample::of(result),
        });
        result
    }

    /// Returns all parts, in the order of their slots.
    pub(super) fn parts(&self) -> impl Iterator<Item = &Part> {
        std::iter::once(self.primary).chain(self.others)
    }

    /// Makes one attempt. `record_index` is the known index of the first attempt that may have committed.
    async fn attempt(
        &self,
        waits: bool,
        known_index: u64,
        record_index: Option<u64>,
    ) -> Result<TxnResult, Failure> {
        let mut attempt = Attempt::begin(self.call.coordinator, self.primary.slot);
        let id = attempt.add();
        let prepared = match self.prepare_all(&mut attempt, id, waits).await {
            Err(Failure::Conflict) => {
                // The next attempt would wait for these intents.
                attempt.end(self.call.context).await?;
                return Err(Failure::Conflict);
            }
            prepared => prepared?,
        };
        let Votes { vote, intents } = self.sum_votes(&prepared);
        let forget = self.call.coordinator.transactions.take_finished(self.primary.group);
        let commit = |space, part| {
            let commit = Commit {
                part,
                known_index,
                vote: vote.clone(),
                intents: intents.clone(),
                forget: forget.clone(),
            };
            Action::Commit(space, Box::new(commit))
        };
        // Without a vote the primary only returns its record.
        attempt.may_commit = vote.is_some();
        let effect = match (&vote, record_index) {
            (None, _) => Effect::NoDecision,
            (Some(_), None) => Effect::Decision,
            (Some(_), Some(index)) => Effect::DecisionAfter(index),
        };
        let marking = Marking::default();
        let answer = match self.propose(self.primary, id, &commit, effect, &marking).await {
            Err(Failure::Uncertain(reason)) if effect == Effect::NoDecision => {
                Err(Failure::Refused(ErrorKind::Unavailable { reason }))
            }
            answer => answer,
        };
        let decided = match answer {
            Ok(Answer::New(result)) => self.decision(result),
            Ok(stored) => {
                attempt.may_commit = false;
                return Ok(self.replayed(stored, prepared).await?);
            }
            Err(failure) => Err(failure),
        };
        attempt.may_commit = match &decided {
            Ok((_, reply)) => reply.failed.is_none(),
            Err(failure) => matches!(failure, Failure::Uncertain(_) | Failure::Unfinished(..)),
        };
        let (primary, reply) = decided?;
        self.call.check_steps(&reply).map_err(|error| error.with_group(primary.group, None))?;
        let outcome = marking.outcome(reply.succeeded, primary.index);
        let others = self.finish(&mut attempt, id, &intents, outcome).await?;
        let primary = ProposalResult { reply: Reply::Txn(reply), ..primary };
        self.result(std::iter::once(primary).chain(others).collect())
    }

    fn sum_votes(&self, answers: &[Prepared]) -> Votes {
        let mut sum = Vote::default();
        let mut intents = Vec::new();
        for (part, answer) in self.others.iter().zip(answers) {
            let Prepared::Intent(index, vote) = answer else {
                return Votes { vote: None, intents };
            };
            sum.add(vote.clone());
            intents.push((part.slot, *index));
        }
        Votes { vote: Some(sum), intents }
    }

    /// Prepares all participants: at once, or one after the other if they wait for locks.
    async fn prepare_all(
        &self,
        attempt: &mut Attempt,
        id: TxnId,
        waits: bool,
    ) -> Result<Vec<Prepared>, Failure> {
        if !waits {
            attempt.participants = self.others.iter().map(|part| part.slot).collect();
            let all = join_all(self.others.iter().map(|part| self.prepare(part, id, false))).await;
            let mut answers = all.iter();
            attempt.participants.retain(|_| match answers.next() {
                Some(Ok(prepared)) => prepared.has_intent(),
                Some(Err(Failure::Conflict)) => false,
                // After any other failure the participant may have an intent.
                Some(Err(_)) | None => true,
            });
            return all.into_iter().collect();
        }
        let mut all = Vec::with_capacity(self.others.len());
        for part in self.others.iter().rev() {
            attempt.participants.push(part.slot);
            let prepared = self.prepare(part, id, true).await?;
            attempt.participants.pop_if(|_| !prepared.has_intent());
            all.push(prepared);
        }
        all.reverse();
        Ok(all)
    }

    async fn prepare(&self, part: &Part, id: TxnId, waits: bool) -> Result<Prepared, Failure> {
        let primary = self.primary.slot;
        let prepare =
            |space, part| Action::Prepare(space, Box::new(Prepare { part, primary, waits }));
        let marking = Marking::default();
        let result = match self.propose(part, id, &prepare, Effect::NoDecision, &marking).await {
            // Without a commit, an intent has no effect.
            Err(Failure::Uncertain(reason)) => {
                return Err(Failure::Refused(ErrorKind::Unavailable { reason }));
            }
            Err(Failure::Final(error)) if error.kind == ErrorKind::IdempotencyMismatch => {
                return Ok(Prepared::Mismatch(error));
            }
            Err(failure) => return Err(failure),
            Ok(Answer::Stored(record)) => return Ok(Prepared::Replayed(record)),
            Ok(Answer::NoRecord) => {
                return Err(internal(part.group, "a Prepare got the reply to a Commit").into());
            }
            Ok(Answer::New(result)) => result,
        };
        match result.reply {
            Reply::TxnStatus(TxnStatus::Prepared { intent, vote }) => {
                Ok(Prepared::Intent(intent, vote))
            }
            Reply::TxnStatus(TxnStatus::Full) => Err(full()),
            Reply::Locked => Err(Failure::Conflict),
            _ => Err(result.unexpected().into()),
        }
    }

    /// Proposes the action of a part.
    async fn propose(
        &self,
        part: &Part,
        id: TxnId,
        action: &(dyn Fn(NamespaceSpec, TxnPart) -> Action + Sync),
        effect: Effect,
        marking: &Marking,
    ) -> Result<Answer, Failure> {
        let TxnCall { coordinator, name, context, .. } = self.call;
        let router = |routes: &RoutingTable| {
            let entry = routes.writable(name)?;
            let own = part.for_group(coordinator, routes, (name, self.call.entry.id), id)?;
            let space = coordinator.namespace_spec(routes, entry);
            let space = marking.route(space, !self.call.request.only_reads());
            let target = Target::Slot(part.slot);
            let mut routed =
                coordinator.proposal(routes, target, entry.id, action(space, own), self.key)?;
            if let Effect::DecisionAfter(index) = effect {
                routed.set_known_index(index);
            }
            Ok(RoutedRequest { repeatable: effect == Effect::NoDecision, ..routed })
        };
        let may_have_committed = matches!(effect, Effect::DecisionAfter(_));
        match execute_with_retry(coordinator, context, &router).await {
            Ok(result) if effect == Effect::NoDecision => Ok(result.answer(part.slot)?),
            Ok(result) => match coordinator.settle(result, may_have_committed)? {
                Some(result) => Ok(result.answer(part.slot)?),
                None => Err(aborted()),
            },
            Err(error) if error.outcome() == Outcome::Unknown => {
                Err(Failure::Uncertain(error.to_string()))
            }
            Err(error) => Err(ServiceError { op: None, ..error }.into()),
        }
    }

    /// Returns the primary's reply to a `Commit` that it has decided.
    fn decision(&self, mut result: ProposalResult) -> Result<(ProposalResult, TxnReply), Failure> {
        match std::mem::replace(&mut result.reply, Reply::None) {
            Reply::Txn(reply) => Ok((result, reply)),
            Reply::TxnStatus(TxnStatus::Committed(decision)) => {
                Err(Failure::Unfinished(decision.outcome.succeeded, LOST.to_owned()))
            }
            Reply::TxnStatus(TxnStatus::Aborted) => Err(aborted()),
            Reply::TxnStatus(TxnStatus::Full) => Err(full()),
            other => Err(Failure::Uncertain(format!(
                "group {} has answered {other:?}",
                self.primary.group
            ))),
        }
    }

    /// Applies the decision at all participants, and returns their results.
    async fn finish(
        &self,
        attempt: &mut Attempt,
        id: TxnId,
        intents: &[(Slot, u64)],
        outcome: Committed,
    ) -> Result<Vec<ProposalResult>, Failure> {
        let TxnCall { coordinator, context, .. } = self.call;
        if planted::active(Bug::ForgetTooEarly) {
            coordinator.settle_at(attempt.primary, Settle::Forget(vec![id]), context).await?;
        }
        let finish = |&(slot, intent): &(Slot, u64)| {
            coordinator.settle_at(slot, Settle::Finish { id, intent, outcome }, context)
        };
        let results = join_all(intents.iter().map(finish)).await;
        if results.iter().all(Result::is_ok) {
            attempt.participants.clear();
            coordinator.transactions.forget_later((self.primary.group, self.primary.slot), [id]);
        }
        finished(outcome.succeeded, results)
    }

    /// Returns the answer to a repetition, from the records of the primary and the participants.
    async fn replayed(
        &self,
        primary: Answer,
        prepared: Vec<Prepared>,
    ) -> Result<TxnResult, ServiceError> {
        let mismatch = prepared.iter().find_map(|prepared| match prepared {
            Prepared::Mismatch(error) => Some(error.clone()),
            _ => None,
        });
        let primary = if let Answer::Stored(record) = primary { Some(record) } else { None };
        let participants = prepared.into_iter().map(Prepared::into_record);
        let records: Vec<_> = std::iter::once(primary).chain(participants).collect();
        match mismatch {
            Some(error) if records.iter().all(Option::is_none) => Err(error),
            _ => self.call.replay(records).await,
        }
    }

    /// Joins the results of all parts.
    fn result(&self, parts: Vec<ProposalResult>) -> Result<TxnResult, Failure> {
        let mut others = parts.into_iter();
        let Some(ProposalResult { reply: Reply::Txn(mut reply), group, by, index, replayed }) =
            others.next()
        else {
            return Err(internal(self.primary.group, "the first part has no result").into());
        };
        let mut seen = Session::default();
        let mut results = Vec::with_capacity(others.len() + 1);
        results.push((self.primary, std::mem::take(&mut reply.results)));
        for (part, other) in self.others.iter().zip(others) {
            seen.note(other.group, other.index);
            match other.reply {
                Reply::Txn(TxnReply { results: own, failed: None, .. }) => {
                    results.push((part, own));
                }
                other => {
                    return Err(
                        internal(part.group, &format!("a part ended with {other:?}")).into()
                    );
                }
            }
        }
        let (step_results, groups) = joined(reply.succeeded, results.into_iter())
            .ok_or_else(|| internal(group, "a part has another number of results than of steps"))?;
        reply.results = step_results;
        Ok(TxnResult { reply, groups, seen: Some(seen), group, index, leader: Some(by), replayed })
    }
}
