//! Commits a batch of transactions that contend for the same keys, with one round of two-phase commit (group commit).
//!
//! A transaction across groups holds its locks for several Raft round trips, so transactions on a hot key would commit
//! one after the other, each at that cost. The *members* of a batch share one round of locks and one decision:
//!
//! ```text
//! coordinator       participant groups                    primary (the group of the lowest slot)
//!     |-- prepare ----> lock, try T1, T2, T3 in order
//!     |-- decide, with the participants' results ----------> lock, try, decide each member
//!     '-- finish -----> apply the committed members and unlock, at the primary too
//! ```
//!
//! A participant does not know what other groups find. It tries each member on top of the outcomes that its own rows
//! suggest for the earlier ones, and the primary commits only members for which these assumptions were right. So a
//! batch is not atomic as a whole: T1 and T3 may commit, while T2 queues again, for another batch or to run by itself.
//!
//! # Invariants
//!
//! * The decision is proposed once.
//! * Each member is checked against the rights in the catalog that routes the decision.
//! * No member gets the error of another one: it queues again, and finds its own error by itself.
//! * A batch waits for a group only while all its locks are in groups of higher slots. This lock order prevents
//!   deadlocks.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use tetrarch_model::transaction::batch::{Batch, Candidate, Decide, Member, Verdict};
use tetrarch_model::transaction::{Settle, TxnId, TxnStatus};
use tetrarch_model::{Action, GroupId, NamespaceId, Reply, Slot};
use tetrarch_runtime::planted::{self, Bug};

use super::attempt::Attempt;
use super::failure::{Failure, aborted, finished, full};
use super::marking::Marking;
use super::plan::Part;
use super::settle::Settled;
use super::turns::Call;
use crate::error::{ErrorKind, Outcome, ServiceError};
use crate::limits::{TXN_BATCH_CONTENDED_FOR, TXN_BATCH_STRAGGLER_WAIT};
use crate::request::IdempotencyKey;
use crate::routing::retry::execute_with_retry;
use crate::routing::route::{RoutingTable, Target};
use crate::{Context, Coordinator};

/// A transaction that may join a batch.
pub(super) struct Contender {
    pub(super) namespace: (String, NamespaceId),
    /// In the order of their slots.
    pub(super) parts: Vec<Part>,
    /// Its comparisons and operations, and their bytes.
    pub(super) size: (usize, usize),
    /// Whether a batch has found it [`Verdict::Doubtful`]. It then shares a batch only with such members.
    pub(super) is_doubtful: bool,
    pub(super) key: Option<IdempotencyKey>,
    pub(super) context: Context,
    pub(super) stage: Arc<Mutex<Stage>>,
}

/// How far a member has come, which tells its outcome if it cannot wait for the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Waiting,
    /// Its request has ended.
    Withdrawn,
    /// It may be committed.
    Deciding,
    /// It is committed with this branch.
    Committed(bool),
}

/// The groups in which the batches of a queue have met locks, each with the number of further batches that lock it
/// first, and wait for it.
pub(super) type Contended = Mutex<BTreeMap<GroupId, u8>>;

/// A member, and what the groups have said of it.
struct Seat {
    txn: Contender,
    send: oneshot::Sender<Call>,
    candidate: Candidate,
    /// Set once a group has declined it, or the primary has decided.
    verdict: Option<Verdict>,
}

impl Seat {
    fn part_in(&self, group: GroupId) -> Option<&Part> {
        self.txn.parts.iter().find(|part| part.group == group)
    }
}

/// A group of the batch.
#[derive(Clone, Copy)]
struct Group {
    id: GroupId,
    /// The lowest slot of the batch in it.
    slot: Slot,
    known_index: u64,
}

/// Why a batch has ended without a decision, and at which group.
type Stopped = (GroupId, Failure);

struct Run<'a> {
    node: &'a Coordinator,
    namespace: (String, NamespaceId),
    seats: Vec<Seat>,
    primary: Group,
    attempt: Attempt,
    marking: Marking,
    contended: &'a Contended,
}

/// Makes one attempt for all members, and tells each what has become of it.
pub(super) async fn run(
    node: &Arc<Coordinator>,
    members: Vec<(Contender, oneshot::Sender<Call>)>,
    contended: &Contended,
) {
    let Some(routes) = node.routing_table() else { return };
    let (mut ready, mut slots) = (Vec::new(), BTreeMap::new());
    for (txn, send) in members {
        let is_moved = |part: &Part| routes.group(part.slot) != Some(part.group);
        if txn.parts.iter().any(is_moved)
            || node.check_admission_by(&routes, &txn.context.admission).is_err()
        {
            drop(send.send(Call::Alone));
        } else if txn.parts.iter().any(|part| node.lacks_leader(part.group)) {
            drop(send.send(Call::Again));
        } else {
            for part in &txn.parts {
                let lowest = slots.entry(part.group).or_insert(part.slot);
                *lowest = part.slot.min(*lowest);
            }
            ready.push((txn, send));
        }
    }
    let group = |(id, slot)| Group { id, slot, known_index: node.known_index(id) };
    let mut groups: Vec<Group> = slots.into_iter().map(group).collect();
    groups.sort_unstable_by_key(|group| group.slot);
    let latest = ready.iter().map(|(txn, _)| txn).max_by_key(|txn| txn.context.deadline);
    let Some(((&primary, others), latest)) = groups.split_first().zip(latest) else { return };
    let namespace = latest.namespace.clone();
    let context = Context::new(latest.context.deadline, latest.context.request_id.clone());
    let mut attempt = Attempt::begin(node, primary.slot);
    let seat = |(txn, send)| {
        let candidate = Candidate { id: attempt.add(), may_commit: false, ballots: Vec::new() };
        Seat { txn, send, candidate, verdict: None }
    };
    let seats = ready.into_iter().map(seat).collect();
    let marking = Marking::default();
    let mut run = Run { node, namespace, seats, primary, attempt, marking, contended };
    let decided = match run.prepare_all(others, &context).await {
        Ok(()) => run.decide(&context).await.map_err(|failure| (primary.id, failure)),
        Err(stopped) => Err(stopped),
    };
    match decided {
        Ok(intent) => run.finish(&groups, intent).await,
        Err(stopped) => run.give_up(stopped).await,
    }
}

impl Run<'_> {
    /// Waits for the contended participants one after the other, then tries all others at once.
    async fn prepare_all(&mut self, others: &[Group], context: &Context) -> Result<(), Stopped> {
        let known = self.contended.lock().clone();
        self.contended.lock().retain(|_, batches| {
            *batches -= 1;
            *batches > 0
        });
        // With two participants, a try could save one round and cost two.
        let (awaited, tried): (Vec<Group>, Vec<Group>) = others
            .iter()
            .rev()
            .partition(|group| others.len() <= 2 || known.contains_key(&group.id));
        for group in &awaited {
            self.prepare(&[*group], true, context).await?;
        }
        self.prepare(&tried, false, context).await
    }

    async fn prepare(
        &mut self,
        groups: &[Group],
        waits: bool,
        context: &Context,
    ) -> Result<(), Stopped> {
        self.attempt.participants.extend(groups.iter().map(|group| group.slot));
        let answers =
            join_all(groups.iter().map(|it| self.propose(*it, waits, None, context))).await;
        let met =
            groups.iter().zip(&answers).filter(|(_, it)| matches!(it, Err(Failure::Conflict)));
        self.contended.lock().extend(met.map(|(group, _)| (group.id, TXN_BATCH_CONTENDED_FOR)));
        let mut asked: Vec<_> = self.seats.iter_mut().filter(|it| it.verdict.is_none()).collect();
        for (group, answer) in groups.iter().zip(answers) {
            let (_, verdicts) = answer.map_err(|failure| (group.id, failure))?;
            let seats = asked.iter_mut().filter(|seat| seat.part_in(group.id).is_some());
            for (seat, verdict) in seats.zip(verdicts) {
                match verdict {
                    Verdict::Prepared(ballot) => seat.candidate.ballots.push((group.slot, *ballot)),
                    declined => seat.verdict = Some(declined),
                }
            }
        }
        Ok(())
    }

    /// Lets the primary decide, and returns the index of its intents; 0 if its leader has declined the batch.
    async fn decide(&mut self, context: &Context) -> Result<u64, Failure> {
        for Seat { txn, send, candidate, verdict } in &mut self.seats {
            let mut stage = txn.stage.lock();
            if verdict.is_none() && *stage == Stage::Waiting && !send.is_closed() {
                (*stage, candidate.may_commit) = (Stage::Deciding, true);
            }
        }
        let forget = self.node.transactions.take_finished(self.primary.id);
        let decided = self.propose(self.primary, true, Some(&forget), context).await;
        self.attempt.may_commit = matches!(decided, Ok(_) | Err(Failure::Uncertain(_)));
        if matches!(decided, Err(Failure::Uncertain(_))) {
            self.node.metrics.fast_paths.txn_batch_lost.inc();
        }
        let (intent, verdicts) = decided?;
        for (seat, verdict) in self.seats.iter_mut().zip(verdicts) {
            *seat.txn.stage.lock() = match *seat.verdict.get_or_insert(verdict) {
                Verdict::Committed { succeeded } => Stage::Committed(succeeded),
                _ => Stage::Waiting,
            };
        }
        Ok(intent)
    }

    /// Proposes the batch of a group once; `forget` is set for the primary. Returns its index and the verdicts.
    async fn propose(
        &self,
        group: Group,
        waits: bool,
        forget: Option<&[TxnId]>,
        context: &Context,
    ) -> Result<(u64, Vec<Verdict>), Failure> {
        let (node, Group { slot, known_index, .. }) = (self.node, group);
        let writes = self
            .seats
            .iter()
            .any(|seat| seat.txn.parts.iter().any(|part| !part.request.only_reads()));
        let router = |routes: &RoutingTable| {
            // The primary may have no member that checks this.
            if routes.group(slot) != Some(group.id) {
                return Err(ErrorKind::Resharded.into());
            }
            let entry = routes.writable(&self.namespace.0)?;
            let candidate = |Seat { txn, candidate, .. }: &Seat| Candidate {
                may_commit: candidate.may_commit
                    && entry.id == self.namespace.1
                    && node.check_admission_by(routes, &txn.context.admission).is_ok(),
                ..candidate.clone()
            };
            let decide = forget.map(|forget| Decide {
                coordinator: node.node,
                candidates: self.seats.iter().map(candidate).collect(),
                forget: forget.to_vec(),
            });
            let members = self.members_in(routes, group.id)?;
            let batch = Batch { primary: self.primary.slot, waits, known_index, members, decide };
            let space = self.marking.route(routes, node.namespace_spec(routes, entry), writes);
            let action = Action::Batch(space, Box::new(batch));
            node.proposal(routes, Target::Slot(slot), entry.id, action, None)
        };
        let result = match execute_with_retry(node, context, &router).await {
            Ok(result) => node.settle(result, false)?.ok_or_else(aborted)?.proposal_result()?,
            Err(error) if error.outcome() == Outcome::NotApplied => return Err(error.into()),
            Err(error) => return Err(Failure::Uncertain(error.to_string())),
        };
        match result.reply {
            Reply::TxnStatus(TxnStatus::Batch(verdicts)) => Ok((result.index, verdicts)),
            Reply::TxnStatus(TxnStatus::Aborted) => Err(aborted()),
            Reply::TxnStatus(TxnStatus::Full) => Err(full()),
            Reply::Locked => {
                node.metrics.fast_paths.txn_batch_locked.inc();
                Err(Failure::Conflict)
            }
            other => Err(Failure::Uncertain(format!("group {} has answered {other:?}", group.id))),
        }
    }

    /// Returns the parts in a group, of the members that no group has declined.
    fn members_in(
        &self,
        routes: &RoutingTable,
        group: GroupId,
    ) -> Result<Vec<Member>, ServiceError> {
        let (mut members, namespace) = (Vec::new(), (self.namespace.0.as_str(), self.namespace.1));
        for (position, seat) in self.seats.iter().enumerate() {
            let (Some(part), None) = (seat.part_in(group), &seat.verdict) else { continue };
            let key = seat.txn.key.as_ref();
            members.push(Member {
                position,
                part: part.for_group(self.node, routes, namespace, seat.candidate.id)?,
                slot: part.slot,
                idempotency_key: key.map(|key| key.scoped(namespace.1)),
                user: key.and_then(|key| key.user.clone()),
                quoted_key: key.and_then(|key| key.quoted.clone()),
            });
        }
        Ok(members)
    }

    /// Applies the decisions in all groups, and answers the members.
    async fn finish(mut self, groups: &[Group], primary_intent: u64) {
        let (node, mut context) = (self.node, self.node.settling());
        context.deadline =
            self.seats.iter().fold(context.deadline, |at, it| at.max(it.txn.context.deadline));
        let intent_of = |seat: &Seat, group: &Group| {
            let ballot = seat.candidate.ballots.iter().find(|(slot, _)| *slot == group.slot);
            // A replay over lost rows may commit other members, so the primary releases the declined ones too.
            let is_at_primary = group.id == self.primary.id
                && primary_intent > 0
                && seat.part_in(group.id).is_some();
            ballot.map(|(_, ballot)| ballot.intent).or(is_at_primary.then_some(primary_intent))
        };
        let finish_in = |group: &Group| {
            let command = |seat: &Seat| {
                let (id, intent) = (seat.candidate.id, intent_of(seat, group)?);
                let command = match seat.verdict {
                    Some(Verdict::Committed { succeeded }) => {
                        let outcome = self.marking.outcome(succeeded, primary_intent);
                        Settle::Finish { id, intent, outcome }
                    }
                    _ => Settle::Release(id),
                };
                Some(((id, group.id), command))
            };
            let (parts, commands): (Vec<_>, Vec<_>) = self.seats.iter().filter_map(command).unzip();
            node.settle_all_at(group.slot, commands, &context).map(|all| parts.into_iter().zip(all))
        };
        let mut open: FuturesUnordered<_> = groups.iter().map(finish_in).collect();
        let (mut results, mut is_clean) = (BTreeMap::new(), true);
        while !open.is_empty() {
            // Callers that return together fill the next batch, but none waits long for a group that it does not need.
            let all = async {
                while let Some(ended) = open.next().await {
                    results.extend(ended);
                }
            };
            let wait_max = node.with_round_trips(TXN_BATCH_STRAGGLER_WAIT);
            tokio::time::timeout(wait_max, all).await.unwrap_or_default();
            for seat in std::mem::take(&mut self.seats) {
                let own = groups.iter().filter(|group| intent_of(&seat, group).is_some());
                let parts: Vec<_> = own.map(|group| (seat.candidate.id, group.id)).collect();
                if parts.iter().all(|part| results.contains_key(part)) {
                    let own: Vec<Settled> =
                        parts.iter().filter_map(|part| results.remove(part)).collect();
                    is_clean &= own.iter().all(Result::is_ok);
                    self.answer(seat, own);
                } else {
                    self.seats.push(seat);
                }
            }
        }
        if is_clean {
            self.attempt.participants.clear();
        }
    }

    /// Tells a member of a decided batch what has become of it.
    fn answer(&self, Seat { txn, send, candidate, verdict }: Seat, results: Vec<Settled>) {
        drop(send.send(match verdict {
            Some(Verdict::Committed { succeeded }) => {
                self.node.metrics.transactions.batched.inc();
                if results.iter().all(Result::is_ok) {
                    let primary = (self.primary.id, self.primary.slot);
                    self.node.transactions.forget_later(primary, [candidate.id]);
                }
                Call::Ended(finished(succeeded, results))
            }
            Some(Verdict::Doubtful) if !txn.is_doubtful => Call::Doubtful,
            Some(Verdict::Alone | Verdict::Doubtful) => Call::Alone,
            _ => Call::Again,
        }));
    }

    /// Answers the members of a batch without a known decision, and ends its intents.
    async fn give_up(mut self, (group, failure): Stopped) {
        let has_leader = !self.node.lacks_leader(group);
        for seat in self.seats {
            let call = match &failure {
                Failure::Uncertain(_) if planted::active(Bug::LostDecisionRetried) => Call::Again,
                Failure::Uncertain(_) if seat.candidate.may_commit => {
                    Call::Ended(Err(failure.clone()))
                }
                _ if seat.part_in(group).is_none() => Call::Again,
                Failure::Refused(_) => Call::Ended(Err(failure.clone())),
                Failure::Final(_) if has_leader => Call::Alone,
                _ => Call::Again,
            };
            drop(seat.send.send(call));
        }
        // The next batch would meet these intents.
        if let Err(error) = self.attempt.end(&self.node.settling()).await {
            tracing::debug!(%error, "cannot end a batch of transactions: its groups will");
        }
    }
}
