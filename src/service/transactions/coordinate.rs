//! Coordinates one transaction across groups.
//!
//! Promises: each attempt has a new id, and proposes its `Commit` once. Another attempt follows only if this one
//! surely had no effect, or if a second effect is impossible: the request has an idempotency key, or only reads.
//! An attempt that fails, or whose client disconnects, ends its intents in the background.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;

use tetrarch_model::transaction::{Commit, Prepare, Settle, TxnId, TxnPart, TxnStatus, Vote};
use tetrarch_model::{Action, NamespaceId, NamespaceSpec, Reply, Slot, TxnReply};
use tetrarch_runtime::Backoff;
use tetrarch_runtime::planted::{self, Bug};

use super::plan::{Part, joined};
use super::replay::in_order;
use crate::error::{ErrorKind, Outcome, ServiceError};
use crate::keys::rejection::rejection_kind;
use crate::keys::write::ProposalResult;
use crate::limits::{RETRY_PAUSE_FIRST, RETRY_PAUSE_MAX, TXN_SETTLE_MAX};
use crate::request::IdempotencyKey;
use crate::response::TxnResult;
use crate::routing::retry::{RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::{Context, Coordinator, Session, internal};

/// A transaction whose keys belong to several groups.
#[derive(Debug)]
pub(crate) struct Transaction<'a> {
    pub(crate) coordinator: &'a Arc<Coordinator>,
    pub(crate) name: &'a str,
    pub(crate) namespace: NamespaceId,
    pub(crate) home: &'a Part,
    /// The participants, in the order of their slots.
    pub(crate) others: &'a [Part],
    pub(crate) key: Option<&'a IdempotencyKey>,
    pub(crate) only_reads: bool,
    pub(crate) context: &'a Context,
}

/// Why an attempt has ended without a result.
enum Failure {
    /// It met locks while it did not wait.
    Conflict,
    /// It had no effect, and another one may succeed.
    Refused(ErrorKind),
    /// It may have committed.
    Uncertain(String),
    Final(ServiceError),
}

impl From<ServiceError> for Failure {
    fn from(error: ServiceError) -> Self {
        Self::Final(error)
    }
}

/// What a participant has answered to `Prepare`.
enum Prepared {
    Intent(u64, Vote),
    /// It has finished an earlier execution of the request.
    Replayed(ProposalResult),
}

/// What one attempt may have left in the groups. Dropping it removes that.
struct Attempt {
    coordinator: Arc<Coordinator>,
    id: TxnId,
    home: Slot,
    /// A slot of each participant that may have an intent.
    participants: Vec<Slot>,
    may_commit: bool,
}

impl Transaction<'_> {
    /// Executes the transaction within the deadline.
    pub(crate) async fn run(&self) -> Result<TxnResult, ServiceError> {
        let Coordinator { env, metrics, .. } = &**self.coordinator;
        // All attempts name one index: see `keys::idempotency::repeats`.
        let mut record_index = None;
        let mut backoff = Backoff::new(RETRY_PAUSE_FIRST, RETRY_PAUSE_MAX);
        let (mut waits, mut uncertain) = (self.others.len() == 1, None);
        let error = loop {
            let known_index = self.coordinator.known_index(self.home.group);
            let last = match self.attempt(waits, known_index, record_index).await {
                Ok(result) => {
                    metrics.transactions.committed.inc_by(u64::from(!result.replayed));
                    return Ok(result);
                }
                Err(Failure::Conflict) => {
                    waits = true;
                    continue;
                }
                Err(Failure::Final(error)) => break error,
                Err(Failure::Refused(kind)) => kind,
                Err(Failure::Uncertain(reason)) if self.only_reads => {
                    ErrorKind::Unavailable { reason }
                }
                Err(Failure::Uncertain(reason)) if self.key.is_some() => {
                    record_index.get_or_insert(known_index);
                    ErrorKind::OutcomeUnknown { reason: uncertain.insert(reason).clone() }
                }
                Err(Failure::Uncertain(reason)) => {
                    break ErrorKind::OutcomeUnknown { reason }.into();
                }
            };
            if env.clock.now() + backoff.pause() >= self.context.deadline
                || env.tasks.are_waits_ended()
            {
                break last.into();
            }
            tokio::time::sleep(backoff.pause()).await;
            backoff.grow();
        };
        let error = match error.kind {
            // The home knows only its own part.
            ErrorKind::ResultNotKept { .. } => {
                ServiceError { kind: ErrorKind::ResultNotKept { changed: true }, ..error }
            }
            _ => error,
        };
        // Only the home's record, or a decision that it stores, tells what an earlier attempt has done.
        let is_stored = error.replayed || (error.op.is_some() && error.code() != "quota_exceeded");
        Err(match uncertain.filter(|_| !is_stored && error.outcome() != Outcome::Applied) {
            Some(reason) => {
                ServiceError { kind: ErrorKind::OutcomeUnknown { reason }, op: None, ..error }
            }
            None => error,
        })
    }

    async fn attempt(
        &self,
        waits: bool,
        known_index: u64,
        record_index: Option<u64>,
    ) -> Result<TxnResult, Failure> {
        let mut attempt = Attempt::begin(self.coordinator, self.home.slot);
        let prepared = match self.prepare_all(&mut attempt, waits).await {
            Err(Failure::Conflict) => {
                // The next attempt would wait for these intents.
                attempt.end(self.context).await?;
                return Err(Failure::Conflict);
            }
            prepared => prepared?,
        };
        let (mut vote, mut intents) = (Some(Vote::default()), Vec::new());
        for (part, prepared) in self.others.iter().zip(&prepared) {
            match (prepared, &mut vote) {
                (Prepared::Intent(index, own), Some(sum)) => {
                    sum.add(own.clone());
                    intents.push((part.slot, *index));
                }
                _ => vote = None,
            }
        }
        let forget = self.coordinator.transactions.take_finished(self.home.group);
        let commit = |space, part| {
            let (vote, intents, forget) = (vote.clone(), intents.clone(), forget.clone());
            Action::Commit(space, Box::new(Commit { part, known_index, vote, intents, forget }))
        };
        attempt.may_commit = true;
        let decided = self.propose(self.home, attempt.id, &commit, Some(record_index)).await;
        let decided = decided.and_then(|decided| self.decision(decided));
        attempt.may_commit = match &decided {
            Ok((result, reply)) => !result.replayed && reply.failed.is_none(),
            Err(failure) => matches!(failure, Failure::Uncertain(_)),
        };
        let (home, mut reply) = decided?;
        if let Some((op, rejection)) = reply.failed.take() {
            let step = |part: &Part| {
                Some((part.group, part.tag_groups(reply.succeeded).find(|(at, _)| *at == op)?.1))
            };
            let found = self.others.iter().chain([self.home]).find_map(step);
            let (group, tag_group) = found.unwrap_or((self.home.group, self.home.group));
            let error = ServiceError::from(rejection_kind(self.name, tag_group, rejection));
            let error = self.coordinator.add_quota_usage(error.with_group(group, None));
            return Err(ServiceError { op: Some(op), ..error.with_replayed(home.replayed) }.into());
        }
        if home.replayed {
            return self.replayed(&home, reply, prepared);
        }
        let others = self.finish(&mut attempt, &intents, reply.succeeded).await?;
        self.result(&home, reply, others)
    }

    /// Prepares all participants: at once, or one after the other if they wait for locks.
    async fn prepare_all(
        &self,
        attempt: &mut Attempt,
        waits: bool,
    ) -> Result<Vec<Prepared>, Failure> {
        let id = attempt.id;
        if !waits {
            attempt.participants = self.others.iter().map(|part| part.slot).collect();
            let all = join_all(self.others.iter().map(|part| self.prepare(part, id, false))).await;
            let mut answers = all.iter();
            attempt.participants.retain(|_| {
                !matches!(answers.next(), Some(Ok(Prepared::Replayed(_)) | Err(Failure::Conflict)))
            });
            return all.into_iter().collect();
        }
        let mut all = Vec::with_capacity(self.others.len());
        for part in self.others.iter().rev() {
            attempt.participants.push(part.slot);
            let prepared = self.prepare(part, id, true).await?;
            attempt.participants.pop_if(|_| matches!(prepared, Prepared::Replayed(_)));
            all.push(prepared);
        }
        all.reverse();
        Ok(all)
    }

    async fn prepare(&self, part: &Part, id: TxnId, waits: bool) -> Result<Prepared, Failure> {
        let home = self.home.slot;
        let prepare = |space, part| Action::Prepare(space, Box::new(Prepare { part, home, waits }));
        let result = match self.propose(part, id, &prepare, None).await {
            // Without a commit, an intent has no effect.
            Err(Failure::Uncertain(reason)) => {
                Err(Failure::Refused(ErrorKind::Unavailable { reason }))
            }
            result => result,
        }?;
        match result.reply {
            Reply::TxnStatus(TxnStatus::Prepared { intent, vote }) => {
                Ok(Prepared::Intent(intent, vote))
            }
            Reply::Txn(_) if result.replayed => Ok(Prepared::Replayed(result)),
            Reply::TxnStatus(TxnStatus::Full) => Err(full()),
            Reply::Locked => Err(Failure::Conflict),
            _ => Err(result.unexpected().into()),
        }
    }

    /// Proposes the action of a part. `commits` is set for a `Commit`, and has the known index of the first
    /// attempt that may have committed.
    async fn propose(
        &self,
        part: &Part,
        id: TxnId,
        action: &(dyn Fn(NamespaceSpec, TxnPart) -> Action + Sync),
        commits: Option<Option<u64>>,
    ) -> Result<ProposalResult, Failure> {
        let coordinator = &**self.coordinator;
        let router = |routes: &RoutingTable| {
            let entry = routes.writable(self.name)?;
            if entry.id != self.namespace {
                let reason = "the namespace was replaced during the transaction".to_owned();
                return Err(ErrorKind::Unavailable { reason }.into());
            }
            // A child does not know which transactions its parents have aborted.
            if routes.group(part.slot) != Some(part.group) {
                return Err(ErrorKind::Resharded.into());
            }
            let txn = coordinator.txn_of(routes, self.name, &part.request)?;
            let own = TxnPart {
                id,
                coordinator: coordinator.node,
                txn,
                positions: part.positions.clone(),
            };
            let action = action(coordinator.namespace_spec(routes, entry), own);
            let mut routed = coordinator.proposal(
                routes,
                Target::Slot(part.slot),
                entry.id,
                action,
                self.key,
            )?;
            if let Some(Some(index)) = commits {
                routed.set_known_index(index);
            }
            Ok(RoutedRequest { repeatable: commits.is_none(), ..routed })
        };
        match execute_with_retry(coordinator, self.context, &router).await {
            Ok(result) if commits.is_none() => Ok(result.proposal_result()?),
            Ok(result) => match coordinator.settle(result, matches!(commits, Some(Some(_))))? {
                Some(result) => Ok(result.proposal_result()?),
                None => Err(aborted()),
            },
            Err(error) if error.outcome() == Outcome::Unknown => {
                Err(Failure::Uncertain(error.to_string()))
            }
            Err(error) => Err(ServiceError { op: None, ..error }.into()),
        }
    }

    /// Returns the home's reply to a `Commit` that it has decided, now or for an earlier request.
    fn decision(&self, mut result: ProposalResult) -> Result<(ProposalResult, TxnReply), Failure> {
        match std::mem::replace(&mut result.reply, Reply::None) {
            Reply::Txn(reply) => Ok((result, reply)),
            Reply::TxnStatus(TxnStatus::Aborted) => Err(aborted()),
            Reply::TxnStatus(TxnStatus::Full) => Err(full()),
            other => {
                Err(Failure::Uncertain(format!("group {} has answered {other:?}", self.home.group)))
            }
        }
    }

    /// Applies the decision at all participants, and returns their results.
    async fn finish(
        &self,
        attempt: &mut Attempt,
        intents: &[(Slot, u64)],
        succeeded: bool,
    ) -> Result<Vec<ProposalResult>, Failure> {
        let (id, coordinator) = (attempt.id, self.coordinator);
        if planted::active(Bug::ForgetTooEarly) {
            coordinator.settle_at(attempt.home, Settle::Forget(vec![id]), self.context).await?;
        }
        let finish = |&(slot, intent): &(Slot, u64)| {
            coordinator.settle_at(slot, Settle::Finish { id, intent, succeeded }, self.context)
        };
        let results: Result<Vec<_>, _> =
            join_all(intents.iter().map(finish)).await.into_iter().collect();
        let results = results.map_err(|error| {
            Failure::Uncertain(format!(
                "the transaction is committed, and will be finished later: {error}"
            ))
        })?;
        attempt.participants.clear();
        coordinator.transactions.forget_later((self.home.group, self.home.slot), [id]);
        match results.iter().all(|result| matches!(result.reply, Reply::Txn(_))) {
            true => Ok(results),
            false => Err(Failure::Uncertain(
                "the transaction is committed, but a result was lost".into(),
            )),
        }
    }

    /// Returns the stored result. A participant without a record has keys of another part of that time.
    fn replayed(
        &self,
        home: &ProposalResult,
        mut reply: TxnReply,
        prepared: Vec<Prepared>,
    ) -> Result<TxnResult, Failure> {
        let lengths_of = |result: &ProposalResult, all: usize| {
            result.part_lengths.as_deref().unwrap_or(&[all]).to_vec()
        };
        let (mut lengths, mut seen) = (lengths_of(home, reply.results.len()), Session::default());
        for prepared in prepared {
            if let Prepared::Replayed(result) = prepared
                && let Reply::Txn(own) = &result.reply
            {
                seen.note(result.group, result.index);
                lengths.extend(lengths_of(&result, own.results.len()));
                reply.results.extend_from_slice(&own.results);
            }
        }
        let (parts, succeeded) = (|| self.others.iter().chain([self.home]), reply.succeeded);
        let slots: BTreeMap<_, _> = parts().flat_map(|part| part.slots(succeeded)).collect();
        let groups: BTreeMap<_, _> = parts().flat_map(|part| part.tag_groups(succeeded)).collect();
        reply.results = in_order(&Vec::from_iter(slots.into_values()), &lengths, reply.results)
            .ok_or_else(|| self.not_kept(succeeded).with_replayed(true))?;
        let (ProposalResult { group, by, index, replayed, .. }, groups) =
            (home, groups.into_values().collect());
        Ok(TxnResult {
            reply,
            groups,
            seen: Some(seen),
            group: *group,
            index: *index,
            leader: Some(*by),
            replayed: *replayed,
        })
    }

    fn not_kept(&self, succeeded: bool) -> ServiceError {
        let changed =
            self.others.iter().chain([self.home]).any(|part| part.request.writes_if(succeeded));
        ServiceError::from(ErrorKind::ResultNotKept { changed }).with_group(self.home.group, None)
    }

    fn result(
        &self,
        home: &ProposalResult,
        mut reply: TxnReply,
        others: Vec<ProposalResult>,
    ) -> Result<TxnResult, Failure> {
        let (mut seen, mut results) = (Session::default(), Vec::with_capacity(others.len() + 1));
        results.push((self.home, std::mem::take(&mut reply.results)));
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
        let groups;
        (reply.results, groups) =
            joined(reply.succeeded, results.into_iter()).ok_or_else(|| {
                internal(home.group, "a part has another number of results than of steps")
            })?;
        let ProposalResult { group, by, index, replayed, .. } = *home;
        Ok(TxnResult { reply, groups, seen: Some(seen), group, index, leader: Some(by), replayed })
    }
}

fn full() -> Failure {
    let reason =
        "a group has too many open transactions across groups, or is being split or merged"
            .to_owned();
    Failure::Refused(ErrorKind::Overloaded { reason })
}

fn aborted() -> Failure {
    let reason =
        "the transaction was aborted, since a participant could not reach this node".to_owned();
    Failure::Refused(ErrorKind::Unavailable { reason })
}

impl Attempt {
    fn begin(coordinator: &Arc<Coordinator>, home: Slot) -> Self {
        let id = coordinator.transactions.begin(&coordinator.env.rng);
        Self {
            coordinator: Arc::clone(coordinator),
            id,
            home,
            participants: Vec::new(),
            may_commit: false,
        }
    }

    /// Ends the intents: by the decision of the home, if there may be one.
    async fn end(&mut self, context: &Context) -> Result<(), ServiceError> {
        let Self { coordinator, id, home, participants, may_commit } = self;
        let ended = match may_commit {
            true => coordinator.resolve(*id, *home, participants, context).await.map(drop),
            false => coordinator.release(*id, participants, context).await,
        };
        // The leaders of the participants end what is left.
        participants.clear();
        ended.map_err(|error| ServiceError {
            kind: ErrorKind::Unavailable { reason: error.to_string() },
            ..error
        })
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        self.coordinator.transactions.running.lock().remove(&self.id);
        // A runtime that shuts down drops the futures of its tasks outside of any.
        if self.participants.is_empty() || tokio::runtime::Handle::try_current().is_err() {
            return;
        }
        let (coordinator, id, home) = (Arc::clone(&self.coordinator), self.id, self.home);
        let (participants, may_commit) = (std::mem::take(&mut self.participants), self.may_commit);
        let context = Context::new(coordinator.env.clock.now() + TXN_SETTLE_MAX, "transaction");
        self.coordinator.env.tasks.spawn("end of a transaction", async move {
            if let Err(error) =
                (Self { coordinator, id, home, participants, may_commit }).end(&context).await
            {
                tracing::debug!(%id, %error, "cannot end a transaction: its participants will");
            }
        });
    }
}
