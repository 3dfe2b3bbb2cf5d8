//! Prepares and decides the members of a batch; [`crate::transaction::batch`] describes the protocol.
//!
//! Promises: the entry changes no key. A committed member gets the branch that it would get if the committed members
//! ran one after the other, and none of its steps fails when they are finished in that order.

use std::collections::{BTreeMap, BTreeSet};

use super::{has_capacity, is_aborted, locks_of, rejection, store_intent, vote};
use crate::apply::transaction::control_records;
use crate::apply::write_batch::{Changes, EntryWriteBatch};
use crate::apply::{ApplyError, records};
use crate::command::Command;
use crate::control_record::Committed;
use crate::id::Slot;
use crate::limits::{DECISIONS_MAX, TXN_BATCH_MEMBERS_MAX, TXN_BATCH_RESULT_BYTES_MAX};
use crate::op::{Compare, KeyOp, NamespaceSpec, Precondition, RowTest, TxnOp, WriteIndex};
use crate::reply::Reply;
use crate::transaction::batch::{Ballot, Batch, Decide, Member, Positions, Verdict, of_branch};
use crate::transaction::{Decision, KeyHash, Locks, Trial, TxnStatus};
use tetrarch_runtime::planted::{self, Bug};

/// A member that nothing in the stored rows keeps from its intent.
struct Admitted<'a> {
    member: &'a Member,
    command: Command,
    locks: Locks,
}

/// A member whose branches were tried.
struct Tried<'a> {
    admitted: Admitted<'a>,
    ballot: Ballot,
    /// The changes of the entry after each branch.
    changes: [Option<Changes>; 2],
}

/// The members that get an intent so far. The entry has their writes until its end.
struct Chain<'a> {
    space: &'a NamespaceSpec,
    members: Vec<Admitted<'a>>,
    /// The members that may write each key.
    writers: BTreeMap<KeyHash, Positions>,
    /// What no later member may use: idempotency keys, and keys with a new lease, which could end between two
    /// members.
    closed: BTreeSet<KeyHash>,
    /// At the primary: the intents of the committed members in all groups.
    committed: Vec<(Slot, u64)>,
    result_bytes: usize,
}

/// Applies a batch at a participant or at the primary.
pub(in crate::apply) fn run(
    entry: &mut EntryWriteBatch<'_>,
    command: &Command,
    space: &NamespaceSpec,
    asked: &Batch,
) -> Result<TxnStatus, ApplyError> {
    let candidates = asked.decide.as_ref().map_or(0, |decide| decide.candidates.len());
    let table = entry.metadata.locks.get(entry.view)?;
    let is_new = |member: &Member| table.locks.iter().all(|locks| locks.id != member.part.id);
    let is_valid = candidates <= TXN_BATCH_MEMBERS_MAX
        && asked.members.iter().all(|it| it.position < TXN_BATCH_MEMBERS_MAX && is_new(it));
    let (Command::RequestV2(outer), true) = (command, is_valid) else {
        return Ok(TxnStatus::Aborted);
    };
    if !has_capacity(entry, asked.members.len())?
        || (candidates > 0
            && entry.metadata.decisions.get(entry.view)?.len() + candidates > DECISIONS_MAX)
    {
        return Ok(TxnStatus::Full);
    }
    let mut parts = BTreeMap::new();
    for member in &asked.members {
        parts.insert(
            member.position,
            admit(entry, member, asked.prepare_of(member, outer, *space))?,
        );
    }
    let (members, writers, closed, committed) = Default::default();
    let mut chain = Chain { space, members, writers, closed, committed, result_bytes: 0 };
    entry.allows_rewrites = true;
    let verdicts = match &asked.decide {
        Some(decide) => chain.decide(entry, asked, decide, parts)?,
        None => {
            parts.into_values().map(|part| chain.prepare(entry, part)).collect::<Result<_, _>>()?
        }
    };
    entry.clear();
    control_records::decided(entry, space, &chain.committed)?;
    for Admitted { command, locks, .. } in chain.members {
        store_intent(entry, locks, &command)?;
    }
    Ok(TxnStatus::Batch(verdicts))
}

/// Checks the idempotency key and the leases of a member.
fn admit<'a>(
    entry: &mut EntryWriteBatch<'_>,
    member: &'a Member,
    command: Command,
) -> Result<Result<Admitted<'a>, Verdict>, ApplyError> {
    Ok(match records::check(entry.metadata, entry.view, &command)? {
        Some(Reply::RecordsExpired) => Err(Verdict::Later),
        Some(_) => Err(Verdict::Alone),
        None => locks_of(entry, command.request().ok_or(ApplyError::NotHere)?)?
            .map(|locks| Admitted { member, command, locks })
            .ok_or(Verdict::Alone),
    })
}

impl<'a> Chain<'a> {
    /// Prepares a member at a participant.
    fn prepare(
        &mut self,
        entry: &mut EntryWriteBatch<'_>,
        part: Result<Admitted<'a>, Verdict>,
    ) -> Result<Verdict, ApplyError> {
        Ok(match self.try_part(entry, part)? {
            Ok(tried) => {
                let ballot = Box::new(tried.ballot.clone());
                self.result_bytes +=
                    ballot.vote.trials.iter().map(|it| it.result_bytes).sum::<usize>();
                self.append(entry, tried, ballot.assumed());
                Verdict::Prepared(ballot)
            }
            Err(verdict) => verdict,
        })
    }

    /// Decides all candidates at the primary, and prepares the primary's parts of those that it commits.
    fn decide(
        &mut self,
        entry: &mut EntryWriteBatch<'_>,
        asked: &Batch,
        Decide { coordinator, candidates, .. }: &Decide,
        mut parts: BTreeMap<usize, Result<Admitted<'a>, Verdict>>,
    ) -> Result<Vec<Verdict>, ApplyError> {
        let mut outcomes = Outcomes {
            refuted: BTreeMap::new(),
            used: entry.usage(self.space.id)?.bytes,
            result_bytes: 0,
        };
        let mut verdicts = Vec::with_capacity(candidates.len());
        for (position, candidate) in candidates.iter().enumerate() {
            let id = candidate.id;
            let own = match parts.remove(&position) {
                _ if !candidate.may_commit || is_aborted(entry, id, asked.known_index)? => {
                    Err(Verdict::Later)
                }
                Some(part) => self.try_part(entry, part)?.map(Some),
                None => Ok(None),
            };
            let decided = own.and_then(|own| {
                let others = candidate.ballots.iter().map(|(slot, ballot)| (*slot, ballot));
                let ballots: Vec<_> =
                    own.iter().map(|it| (asked.primary, &it.ballot)).chain(others).collect();
                let succeeded = outcomes.count(&ballots, self.space)?;
                let intents = ballots.iter().map(|(slot, ballot)| (*slot, ballot.intent)).collect();
                if let Some(own) = own {
                    self.append(entry, own, Some(succeeded));
                }
                let outcome = Committed {
                    succeeded,
                    decided_at: control_records::decided_at(entry, self.space),
                };
                Ok(Decision { id, coordinator: *coordinator, outcome, intents })
            });
            let outcome = decided.as_ref().ok().map(|decision| decision.outcome.succeeded);
            for (slot, ballot) in &candidate.ballots {
                if ballot.is_refuted_by(outcome) && !planted::active(Bug::BatchTrustsVotes) {
                    *outcomes.refuted.entry(*slot).or_default() |= 1 << position;
                }
            }
            verdicts.push(match decided {
                Ok(decision) => {
                    let succeeded = decision.outcome.succeeded;
                    self.committed.extend_from_slice(&decision.intents);
                    entry.metadata.decisions.get_mut(entry.view)?.push(decision);
                    Verdict::Committed { succeeded }
                }
                Err(verdict) => verdict,
            });
        }
        Ok(verdicts)
    }

    /// Tries a part after the members so far.
    fn try_part(
        &self,
        entry: &mut EntryWriteBatch<'_>,
        part: Result<Admitted<'a>, Verdict>,
    ) -> Result<Result<Tried<'a>, Verdict>, ApplyError> {
        let admitted = match part {
            Ok(_) if self.result_bytes > TXN_BATCH_RESULT_BYTES_MAX => {
                return Ok(Err(Verdict::Later));
            }
            Ok(admitted) if self.may_follow(&admitted, entry.number) => admitted,
            Ok(_) => return Ok(Err(Verdict::Alone)),
            Err(verdict) => return Ok(Err(verdict)),
        };
        let part = &admitted.member.part;
        let (vote, changes) = vote(entry, self.space, part)?;
        let branches = [&part.txn.then, &part.txn.or_else];
        let ballot = Ballot {
            intent: entry.index,
            vote,
            tests_after: part.txn.tested_keys().fold(0, |all, key| all | self.writers_of(key)),
            steps_after: branches
                .map(|steps| steps.iter().fold(0, |all, it| all | self.writers_of(it.key()))),
            writes: branches.map(|steps| steps.iter().any(|it| matches!(it, TxnOp::Write(_)))),
        };
        Ok(Ok(Tried { admitted, ballot, changes }))
    }

    /// Returns whether the trial of a member tells what it will do. The writes before it have the `number` of this
    /// entry now and get higher ones later, which only a comparison with such a number can notice.
    fn may_follow(&self, Admitted { member, locks, .. }: &Admitted<'_>, number: u64) -> bool {
        let test_notices = |it: &&Compare| match it.test {
            RowTest::Tag(WriteIndex(given))
            | RowTest::Revision(_, given)
            | RowTest::Created(_, given) => given >= number,
            RowTest::Exists(_)
            | RowTest::Value(..)
            | RowTest::Version(..)
            | RowTest::Number(..)
            | RowTest::LockHeld(..) => false,
        };
        let step_notices = |it: &&KeyOp| match &it.precondition {
            Precondition::Any(tags) | Precondition::NoneOf(tags) => {
                tags.iter().any(|tag| tag.0 >= number)
            }
            Precondition::None | Precondition::Exists | Precondition::Missing => false,
        };
        let tested = member.part.txn.compare.iter().filter(test_notices).map(|it| &it.key);
        let written = member.part.txn.writes().filter(step_notices).map(|it| &it.key);
        tested.chain(written).all(|key| self.writers_of(key) == 0)
            && !locks.keys.writes.iter().chain(&locks.keys.reads).any(|it| self.closed.contains(it))
    }

    fn writers_of(&self, key: &[u8]) -> Positions {
        self.writers.get(&KeyHash::of(self.space.id, key)).copied().unwrap_or(0)
    }

    /// Adds a member. The later ones see the writes of this branch.
    fn append(&mut self, entry: &mut EntryWriteBatch<'_>, tried: Tried<'a>, branch: Option<bool>) {
        let Tried { admitted, changes, .. } = tried;
        if let Some(changes) = branch.and_then(|succeeded| of_branch(changes, succeeded))
            && !planted::active(Bug::BatchIgnoresEarlier)
        {
            entry.changes = changes;
        }
        let Member { position, part, idempotency_key, .. } = admitted.member;
        for op in part.txn.writes() {
            let key = KeyHash::of(self.space.id, &op.key);
            *self.writers.entry(key).or_default() |= 1 << position;
            self.closed.extend(op.op.sets_expiry().then_some(key));
        }
        self.closed.extend(idempotency_key.iter().map(KeyHash::of_record));
        self.members.push(admitted);
    }
}

/// What the primary has decided so far.
struct Outcomes {
    /// For each participant, the members whose writes are not those that it has assumed.
    refuted: BTreeMap<Slot, Positions>,
    /// The bytes of the namespace at the primary, plus the growth of the committed members.
    used: u64,
    result_bytes: usize,
}

impl Outcomes {
    /// Returns the branch with which a candidate commits.
    fn count(
        &mut self,
        ballots: &[(Slot, &Ballot)],
        space: &NamespaceSpec,
    ) -> Result<bool, Verdict> {
        let holds =
            |slot, after: Positions| self.refuted.get(slot).is_none_or(|it| it & after == 0);
        // One test that surely fails decides, whatever the others would find.
        let succeeded =
            !ballots.iter().any(|(slot, it)| it.vote.is_unmet && holds(slot, it.tests_after));
        let (mut trial, mut is_exact) = (Trial::default(), true);
        for (slot, ballot) in ballots {
            let tests_after = if succeeded { ballot.tests_after } else { 0 };
            let own = of_branch(ballot.vote.trials.each_ref(), succeeded);
            if !holds(slot, tests_after | of_branch(ballot.steps_after, succeeded)) {
                is_exact = false;
            } else if own.failed.is_some() {
                return Err(Verdict::Alone);
            }
            trial.add(own.clone());
        }
        let (growth, result_bytes) =
            (trial.growth, self.result_bytes.saturating_add(trial.result_bytes));
        // A rejection may name an ETag, and needs a record at the transaction's own primary.
        if trial.result_bytes > TXN_BATCH_RESULT_BYTES_MAX
            || rejection(trial, space, self.used).is_some()
        {
            // In the next batch it would refute the votes on the later members.
            return Err(if is_exact { Verdict::Alone } else { Verdict::Doubtful });
        } else if !is_exact || result_bytes > TXN_BATCH_RESULT_BYTES_MAX {
            return Err(Verdict::Later);
        }
        (self.used, self.result_bytes) = (self.used.saturating_add_signed(growth), result_bytes);
        Ok(succeeded)
    }
}
