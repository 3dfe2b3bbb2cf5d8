//! Commits a batch of transactions that contend for the same keys, with one round of two-phase commit (group commit).
//!
//! A transaction across groups holds its locks for several Raft round trips, so transactions on a hot key would commit
//! one after the other, each at that cost. The transactions of a batch, its *members*, share one round of locks and one
//! decision. The *primary* is the Raft group that decides, and the *participants* are the other groups. Each stores its
//! prepared changes and their locks as *intents*. Groups are ordered by the *slots* (hash buckets) of the batch's keys:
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
//! The queue of a key hands over each member as a [`Contender`], with a channel to its waiting request. During the
//! attempt it is a [`Seat`], which collects the answers of the groups. At the end the request gets a [`Call`]: its
//! result (`Ended`), or the order to queue again, for any batch (`Again`), for a batch of members that will probably be
//! rejected (`Doubtful`), or for an attempt outside any batch (`Alone`).
//!
//! # Invariants
//!
//! * The decision is proposed once.
//! * Each member is checked against the rights in the catalog that routes the decision.
//! * No member gets the error of another one: it queues again, and finds its own error by itself.
//! * A batch waits for a group only while all its locks are in groups of higher slots. This lock order prevents
//!   deadlocks.

mod finish;

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use tetrarch_model::transaction::batch::{Batch, Candidate, Decide, Member, Verdict};
use tetrarch_model::transaction::{TxnId, TxnStatus};
use tetrarch_model::{Action, GroupId, NamespaceId, Reply, Slot};
use tetrarch_runtime::planted::{self, Bug};

use super::attempt::Attempt;
use super::failure::{Failure, aborted, full};
use super::marking::Marking;
use super::plan::Part;
use super::turns::Call;
use crate::error::{ErrorKind, Outcome, ServiceError};
use crate::limits::TXN_BATCH_CONTENDED_FOR;
use crate::request::{IdempotencyKey, TxnSize};
use crate::routing::retry::{RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::{Context, Coordinator};

/// The namespace of a transaction. The id tells it from a later namespace of the same name.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Namespace {
    pub(super) name: String,
    pub(super) id: NamespaceId,
}

/// A transaction that may join a batch.
pub(super) struct Contender {
    pub(super) namespace: Namespace,
    /// Its share of each group, in the order of their slots.
    pub(super) parts: Vec<Part>,
    pub(super) size: TxnSize,
    /// Whether a batch has found it [`Verdict::Doubtful`]. It then shares a batch only with such members.
    pub(super) is_doubtful: bool,
    pub(super) key: Option<IdempotencyKey>,
    pub(super) context: Context,
    pub(super) stage: Arc<Mutex<Stage>>,
}

/// A transaction, and the channel to its waiting request.
pub(super) type Applicant = (Contender, oneshot::Sender<Call>);

/// How far a member has come, which tells its outcome if it cannot wait for the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    Waiting,
    /// Its request has ended.
    Withdrawn,
    /// It may be committed.
    Deciding,
    /// It is committed. The value says whether its conditions held, and so which of its two branches has run.
    Committed(bool),
}

/// The groups in which recent batches of a queue have met locks. Later batches prepare in these first, and wait for
/// their locks instead of only trying. The number says for how many more batches that holds.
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

    fn has_write(&self) -> bool {
        self.txn.parts.iter().any(|part| !part.request.only_reads())
    }

    /// Lets the primary commit the member, unless a group has declined it or its request has ended.
    fn begin_deciding(&mut self) {
        let mut stage = self.txn.stage.lock();
        if self.verdict.is_none() && *stage == Stage::Waiting && !self.send.is_closed() {
            *stage = Stage::Deciding;
            self.candidate.may_commit = true;
        }
    }

    /// Records the verdict of the primary, unless a participant has declined the member before.
    fn record_decision(&mut self, verdict: Verdict) {
        let stage = match *self.verdict.get_or_insert(verdict) {
            Verdict::Committed { succeeded } => Stage::Committed(succeeded),
            _ => Stage::Waiting,
        };
        *self.txn.stage.lock() = stage;
    }
}

/// A group of the batch.
#[derive(Clone, Copy)]
struct Group {
    id: GroupId,
    /// The lowest slot of the batch in it.
    slot: Slot,
    /// A log index that the group had committed before the batch began.
    known_index: u64,
}

/// What a group has answered to its command of the batch.
struct GroupAnswer {
    /// The log index of the command, and so of the intents; 0 if the leader has declined it.
    index: u64,
    verdicts: Vec<Verdict>,
}

/// Why a batch has ended without a decision, and at which group.
struct Stopped {
    group: GroupId,
    failure: Failure,
}

/// One attempt to commit a batch.
struct Run<'a> {
    node: &'a Coordinator,
    namespace: Namespace,
    seats: Vec<Seat>,
    primary: Group,
    attempt: Attempt,
    /// Whether the deciding entry leaves a mark in the change history, which the finishing entries must then name.
    marking: Marking,
    contended: &'a Contended,
}

/// Makes one attempt for all members, and tells each what has become of it.
pub(super) async fn run(node: &Arc<Coordinator>, members: Vec<Applicant>, contended: &Contended) {
    let Some(routes) = node.routing_table() else { return };
    let ready = keep_ready(node, &routes, members);
    let groups = groups_of(node, &ready);
    let Some((&primary, participants)) = groups.split_first() else { return };

    // The batch has as much time as the member with the latest deadline.
    let latest = ready.iter().map(|(txn, _)| txn).max_by_key(|txn| txn.context.deadline);
    let Some(latest) = latest else { return };
    let namespace = latest.namespace.clone();
    let context = Context::new(latest.context.deadline, latest.context.request_id.clone());

    let mut attempt = Attempt::begin(node, primary.slot);
    let mut seats = Vec::with_capacity(ready.len());
    for (txn, send) in ready {
        let candidate = Candidate { id: attempt.add(), may_commit: false, ballots: Vec::new() };
        seats.push(Seat { txn, send, candidate, verdict: None });
    }
    let marking = Marking::default();
    let mut run = Run { node, namespace, seats, primary, attempt, marking, contended };

    if let Err(stopped) = run.prepare_all(participants, &context).await {
        return run.give_up(stopped).await;
    }
    match run.decide(&context).await {
        Ok(primary_intent) => run.finish(&groups, primary_intent).await,
        Err(failure) => run.give_up(Stopped { group: primary.id, failure }).await,
    }
}

/// Returns the members that can take part now, and sends the others back to their queue.
fn keep_ready(
    node: &Coordinator,
    routes: &RoutingTable,
    members: Vec<Applicant>,
) -> Vec<Applicant> {
    let mut ready = Vec::new();
    for (txn, send) in members {
        let has_moved = txn.parts.iter().any(|part| routes.group(part.slot) != Some(part.group));
        if has_moved || node.check_admission_by(routes, &txn.context.admission).is_err() {
            drop(send.send(Call::Alone));
        } else if txn.parts.iter().any(|part| node.lacks_leader(part.group)) {
            drop(send.send(Call::Again));
        } else {
            ready.push((txn, send));
        }
    }
    ready
}

/// Returns the groups of all members, in the order of their slots. The first one is the primary.
fn groups_of(node: &Coordinator, members: &[Applicant]) -> Vec<Group> {
    let mut lowest_slots = BTreeMap::new();
    for (txn, _) in members {
        for part in &txn.parts {
            let lowest = lowest_slots.entry(part.group).or_insert(part.slot);
            *lowest = part.slot.min(*lowest);
        }
    }
    let mut groups = Vec::with_capacity(lowest_slots.len());
    for (id, slot) in lowest_slots {
        groups.push(Group { id, slot, known_index: node.known_index(id) });
    }
    groups.sort_unstable_by_key(|group| group.slot);
    groups
}

impl Run<'_> {
    /// Waits for the contended participants one after the other, then tries all others at once.
    async fn prepare_all(&mut self, others: &[Group], context: &Context) -> Result<(), Stopped> {
        let known = self.contended.lock().clone();
        self.contended.lock().retain(|_, batches| {
            *batches -= 1;
            *batches > 0
        });
        // Up to two participants are always awaited: trying them at once would save one round trip at best, and cost
        // two on a conflict.
        let (awaited, tried): (Vec<Group>, Vec<Group>) = others
            .iter()
            .rev()
            .partition(|group| others.len() <= 2 || known.contains_key(&group.id));
        for group in &awaited {
            self.prepare(&[*group], true, context).await?;
        }
        self.prepare(&tried, false, context).await
    }

    /// Prepares the members in some groups at once. `waits` tells whether a group waits for the locks that it meets.
    async fn prepare(
        &mut self,
        groups: &[Group],
        waits: bool,
        context: &Context,
    ) -> Result<(), Stopped> {
        self.attempt.participants.extend(groups.iter().map(|group| group.slot));
        let answers =
            join_all(groups.iter().map(|group| self.propose(*group, waits, None, context))).await;
        self.note_conflicts(groups, &answers);
        self.record_ballots(groups, answers)
    }

    /// Makes the next batches of the queue wait for the groups in which this one has met locks.
    fn note_conflicts(&self, groups: &[Group], answers: &[Result<GroupAnswer, Failure>]) {
        let mut contended = self.contended.lock();
        for (group, answer) in groups.iter().zip(answers) {
            if matches!(answer, Err(Failure::Conflict)) {
                contended.insert(group.id, TXN_BATCH_CONTENDED_FOR);
            }
        }
    }

    /// Gives each member the *ballots* of its participants, their results for the primary, or the verdict of one that
    /// has declined it.
    fn record_ballots(
        &mut self,
        groups: &[Group],
        answers: Vec<Result<GroupAnswer, Failure>>,
    ) -> Result<(), Stopped> {
        // The groups were asked at once, so each also answers for the members that another one declines here.
        let mut asked: Vec<&mut Seat> =
            self.seats.iter_mut().filter(|seat| seat.verdict.is_none()).collect();
        for (group, answer) in groups.iter().zip(answers) {
            let answer = answer.map_err(|failure| Stopped { group: group.id, failure })?;
            let seats = asked.iter_mut().filter(|seat| seat.part_in(group.id).is_some());
            for (seat, verdict) in seats.zip(answer.verdicts) {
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
        for seat in &mut self.seats {
            seat.begin_deciding();
        }
        let forget = self.node.transactions.take_finished(self.primary.id);
        let decided = self.propose(self.primary, true, Some(&forget), context).await;
        let is_uncertain = matches!(decided, Err(Failure::Uncertain(_)));
        self.attempt.may_commit = decided.is_ok() || is_uncertain;
        if is_uncertain {
            self.node.metrics.fast_paths.txn_batch_lost.inc();
        }
        let answer = decided?;
        for (seat, verdict) in self.seats.iter_mut().zip(answer.verdicts) {
            seat.record_decision(verdict);
        }
        Ok(answer.index)
    }

    /// Proposes the batch of a group once. `forget` is set for the primary, and has the earlier transactions whose
    /// decisions it may remove.
    async fn propose(
        &self,
        group: Group,
        waits: bool,
        forget: Option<&[TxnId]>,
        context: &Context,
    ) -> Result<GroupAnswer, Failure> {
        let node = self.node;
        let router = |routes: &RoutingTable| self.route(routes, group, waits, forget);
        let result = match execute_with_retry(node, context, &router).await {
            Ok(result) => {
                // `None` means that the group has refused the command, because its `known_index` is too old.
                let accepted = node.settle(result, false)?;
                accepted.ok_or_else(aborted)?.proposal_result()?
            }
            Err(error) if error.outcome() == Outcome::NotApplied => return Err(error.into()),
            Err(error) => return Err(Failure::Uncertain(error.to_string())),
        };
        match result.reply {
            Reply::TxnStatus(TxnStatus::Batch(verdicts)) => {
                Ok(GroupAnswer { index: result.index, verdicts })
            }
            Reply::TxnStatus(TxnStatus::Aborted) => Err(aborted()),
            Reply::TxnStatus(TxnStatus::Full) => Err(full()),
            Reply::Locked => {
                node.metrics.fast_paths.txn_batch_locked.inc();
                Err(Failure::Conflict)
            }
            other => Err(Failure::Uncertain(format!("group {} has answered {other:?}", group.id))),
        }
    }

    /// Builds the command for a group by one catalog.
    fn route(
        &self,
        routes: &RoutingTable,
        group: Group,
        waits: bool,
        forget: Option<&[TxnId]>,
    ) -> Result<RoutedRequest, ServiceError> {
        // Checked here and not only for each member, since all members with a part in the primary may be declined.
        if routes.group(group.slot) != Some(group.id) {
            return Err(ErrorKind::Resharded.into());
        }
        let entry = routes.writable(&self.namespace.name)?;
        let decide = forget.map(|forget| Decide {
            coordinator: self.node.node,
            candidates: self.candidates(routes, entry.id),
            forget: forget.to_vec(),
        });
        let batch = Batch {
            primary: self.primary.slot,
            waits,
            known_index: group.known_index,
            members: self.members_in(routes, group.id)?,
            decide,
        };
        let writes = self.seats.iter().any(Seat::has_write);
        let space = self.marking.route(self.node.namespace_spec(routes, entry), writes);
        let action = Action::Batch(space, Box::new(batch));
        self.node.proposal(routes, Target::Slot(group.slot), entry.id, action, None)
    }

    /// Returns the members as the primary decides them. One may commit only if its namespace is still the one with the
    /// id `current`, and its client still has its rights.
    fn candidates(&self, routes: &RoutingTable, current: NamespaceId) -> Vec<Candidate> {
        let mut candidates = Vec::with_capacity(self.seats.len());
        for seat in &self.seats {
            let may_commit = seat.candidate.may_commit
                && current == self.namespace.id
                && self.node.check_admission_by(routes, &seat.txn.context.admission).is_ok();
            candidates.push(Candidate { may_commit, ..seat.candidate.clone() });
        }
        candidates
    }

    /// Returns the parts in a group, of the members that no group has declined.
    fn members_in(
        &self,
        routes: &RoutingTable,
        group: GroupId,
    ) -> Result<Vec<Member>, ServiceError> {
        let namespace = (self.namespace.name.as_str(), self.namespace.id);
        let mut members = Vec::new();
        for (position, seat) in self.seats.iter().enumerate() {
            if seat.verdict.is_some() {
                continue;
            }
            let Some(part) = seat.part_in(group) else { continue };
            let key = seat.txn.key.as_ref();
            members.push(Member {
                position,
                part: part.for_group(self.node, routes, namespace, seat.candidate.id)?,
                slot: part.slot,
                idempotency_key: key.map(|key| key.scoped(self.namespace.id)),
                user: key.and_then(|key| key.user.clone()),
                quoted_key: key.and_then(|key| key.quoted.clone()),
            });
        }
        Ok(members)
    }

    /// Answers the members of a batch without a known decision, and ends its intents.
    ///
    /// A member that may have committed must not run again, so it learns of the uncertainty. One without a part in the
    /// failed group just queues again. A final error may be due to another member, so each then tries by itself.
    async fn give_up(mut self, stopped: Stopped) {
        let Stopped { group, failure } = stopped;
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
