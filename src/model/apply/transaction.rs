//! Applies the commands of transactions across groups; [`crate::transaction`] describes the protocol.
//!
//! Promises: no command changes a key, or ends a lease, that an intent has locked, and none reads a key that an
//! intent may write. So `Finish` does what `Prepare` has tried, and cannot fail: it ignores the quota and the
//! limits of leases, which can be exceeded by what is prepared at one time. A named lock that an intent has tested keeps
//! its holder, or stays free.

pub(super) mod batch;
mod control_records;

use bytes::Bytes;

use super::quota::check_overhead;
use super::txn::{self, Branch};
use super::write_batch::{Changes, EntryWriteBatch};
use super::{ApplyError, MetadataCache, View, key, lock, records};
use crate::codec;
use crate::command::{Action, Command, Request, RequestV2};
use crate::control_record::Committed;
use crate::id::NamespaceId;
use crate::lease::{LeaseId, LeaseRow};
use crate::limits::{ABORTS_KEPT, DECISIONS_MAX, INTENTS_MAX, LOCKED_KEYS_MAX, RESULT_BYTES_MAX};
use crate::op::{NamespaceSpec, TxnOp, WriteOp};
use crate::patch::Budget;
use crate::rejection::WriteRejection;
use crate::reply::{KeyReply, Reply, TxnReply};
use crate::reshard::SealStage;
use crate::rows::{ABORTS_KEY, DECISIONS_KEY, INTENT, LOCKS_KEY, data_key, intent_key, kind_rows};
use crate::transaction::{
    Commit, Decision, Footprint, Intent, KeyHash, LockTable, Locks, Prepare, Settle, Trial, TxnId,
    TxnPart, TxnStatus, Vote,
};
use tetrarch_runtime::Effect;
use tetrarch_runtime::planted::{self, Bug};

/// Returns whether a request must wait for an intent of another transaction.
pub(super) fn is_blocked(
    metadata: &mut MetadataCache,
    view: &dyn View,
    command: &Command,
) -> Result<bool, ApplyError> {
    let table = metadata.locks.get(view)?;
    let is_exempt = match command.request().map(|request| &request.action) {
        _ if table.locks.is_empty() => true,
        // Each write is checked after its record.
        Some(Action::KeyedMany(..)) => true,
        Some(Action::Prepare(_, asked)) => {
            table.locks.iter().any(|locks| locks.id == asked.part.id)
        }
        _ => false,
    };
    if is_exempt {
        return Ok(false);
    }
    let mut keys = Footprint::awaited_by(command);
    // Release 0.3.0 lets no operation on a lock wait, so a key with an equal hash must not count.
    if let Some(Action::Lock(space, op)) = command.request().map(|request| &request.action)
        && !is_tested(table, view, space.id, op.name())?
    {
        keys.writes.clear();
    }
    Ok(table.blocks(&keys))
}

/// Returns whether an intent has a condition on a named lock.
fn is_tested(
    table: &LockTable,
    view: &dyn View,
    namespace: NamespaceId,
    name: &Bytes,
) -> Result<bool, ApplyError> {
    let hash = KeyHash::of_lock(namespace, name);
    for locks in table.locks.iter().filter(|locks| locks.keys.has(hash)) {
        let Some(row) = view.get(&intent_key(locks.id))? else { continue };
        let intent = Intent::decode(&row)?;
        if intent.prepared().is_some_and(|(_, asked)| asked.part.txn.locks().any(|it| it == name)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether an expired lease must wait for intents. It then gets no new ones.
pub(super) fn postpones_expiry(
    batch: &mut EntryWriteBatch<'_>,
    id: LeaseId,
    row: &LeaseRow,
) -> Result<bool, ApplyError> {
    let table = batch.metadata.locks.get(batch.view)?;
    let is_used = table.locks.iter().any(|locks| locks.keys.has(KeyHash::of_lease(id)));
    if is_used || table.ending.iter().any(|(ending, _)| *ending == id) {
        let ending = &mut batch.metadata.locks.get_mut(batch.view)?.ending;
        ending.retain(|(other, _)| *other != id);
        ending.extend(is_used.then_some((id, row.renewed)));
    }
    Ok(is_used)
}

/// Locks the keys of a part and stores its intent. A repetition gets the same intent.
pub(super) fn prepare(
    batch: &mut EntryWriteBatch<'_>,
    command: &Command,
    (space, asked): (&NamespaceSpec, &Prepare),
) -> Result<Reply, ApplyError> {
    let Some(request) = command.request() else { return Err(ApplyError::NotHere) };
    if let Some(row) = batch.get(&intent_key(asked.part.id))? {
        // `Finish` runs the stored command, whose limits may differ from those of the repetition.
        let stored = Intent::decode(&row)?;
        let (space, asked) = stored.prepared().ok_or(ApplyError::NotHere)?;
        let (vote, _) = vote(batch, space, &asked.part)?;
        return Ok(Reply::TxnStatus(TxnStatus::Prepared { intent: stored.index, vote }));
    }
    let (vote, _) = vote(batch, space, &asked.part)?;
    if !has_capacity(batch, 1)? {
        return Ok(Reply::TxnStatus(TxnStatus::Full));
    }
    let Some(locks) = locks_of(batch, request)? else { return Ok(Reply::Locked) };
    store_intent(batch, locks, command)?;
    Ok(Reply::TxnStatus(TxnStatus::Prepared { intent: batch.index, vote }))
}

/// Returns whether the group takes so many more intents.
fn has_capacity(batch: &mut EntryWriteBatch<'_>, intents: usize) -> Result<bool, ApplyError> {
    let table = batch.metadata.locks.get(batch.view)?;
    let count = |keys: &Footprint| keys.writes.len() + keys.reads.len();
    let locked: usize = table.locks.iter().map(|locks| count(&locks.keys)).sum();
    let is_full = table.locks.len() + intents > INTENTS_MAX || locked >= LOCKED_KEYS_MAX;
    Ok(!is_full && batch.metadata.seal.get(batch.view)?.stage == SealStage::Open)
}

/// Returns the locks that a `Prepare` needs; `None` if it must wait for the end of a lease.
fn locks_of(
    batch: &mut EntryWriteBatch<'_>,
    request: &Request,
) -> Result<Option<Locks>, ApplyError> {
    let Action::Prepare(space, asked) = &request.action else { return Err(ApplyError::NotHere) };
    let TxnPart { id, coordinator, ref txn, .. } = asked.part;
    let mut keys = Footprint::of(request);
    // The end of a lease deletes its keys, and releases its locks.
    let mut leases = Vec::new();
    let has_leases = batch.totals()?.leases > 0;
    for name in txn.keys().filter(|_| has_leases) {
        leases.extend(key::read(batch, &data_key(space.id, name))?.and_then(|(_, row)| row.lease));
    }
    for name in txn.locks().filter(|_| !planted::active(Bug::FencedLockUnlocked)) {
        leases.extend(lock::holder(batch, space.id, name)?.map(|holder| holder.lease));
    }
    keys.add_leases(leases);
    if uses_ending_lease(batch, &keys)? {
        return Ok(None);
    }
    let (primary, namespace, epoch, intent) = (asked.primary, space.id, request.epoch, batch.index);
    Ok(Some(Locks { id, coordinator, primary, namespace, epoch, intent, keys }))
}

fn store_intent(
    batch: &mut EntryWriteBatch<'_>,
    locks: Locks,
    command: &Command,
) -> Result<(), ApplyError> {
    batch.put(intent_key(locks.id), Some(codec::encode(&locks.intent, &[&command.encode()])));
    batch.metadata.locks.get_mut(batch.view)?.locks.push(locks);
    Ok(())
}

/// Tests a part and tries its branches. Also returns the changes of the entry after each branch that was tried.
fn vote(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    part: &TxnPart,
) -> Result<(Vote, [Option<Changes>; 2]), ApplyError> {
    let is_unmet = !txn::all_hold(batch, space, &part.txn)?;
    let (mut vote, mut changes) = (Vote { is_unmet, ..Vote::default() }, [None, None]);
    for ((trial, after), succeeded) in vote.trials.iter_mut().zip(&mut changes).zip([true, false]) {
        if !(part.txn.steps(succeeded).is_empty() || (succeeded && is_unmet)) {
            let before = batch.changes.clone();
            *trial = run_branch(batch, space, part, succeeded, RESULT_BYTES_MAX)?.1;
            *after = Some(std::mem::replace(&mut batch.changes, before));
        }
    }
    Ok((vote, changes))
}

/// Returns whether one of these leases has expired, and drops the marks of leases that were renewed or replaced.
fn uses_ending_lease(
    batch: &mut EntryWriteBatch<'_>,
    keys: &Footprint,
) -> Result<bool, ApplyError> {
    let mut ending = Vec::new();
    for (id, renewed) in batch.metadata.locks.get(batch.view)?.ending.clone() {
        ending.extend(batch.lease(id)?.filter(|row| row.renewed == renewed).map(|_| (id, renewed)));
    }
    let is_used = ending.iter().any(|(id, _)| keys.has(KeyHash::of_lease(*id)));
    batch.metadata.locks.get_mut(batch.view)?.ending = ending;
    Ok(is_used)
}

/// Does the steps of a part's branch. Of the quota it checks only the overhead, since the bytes are checked for all
/// parts together. The caller undoes the steps if one has failed.
fn run_branch(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    part: &TxnPart,
    succeeded: bool,
    result_bytes_max: usize,
) -> Result<(Vec<KeyReply>, Trial), ApplyError> {
    let [then, or_else] = &part.positions;
    let positions = if succeeded { then } else { or_else };
    // Each run of a branch gets the same budget.
    batch.patching = Budget::default();
    let position = |at: usize| positions.get(at).map_or(at, |position| usize::from(*position));
    let (steps, before) = (part.txn.steps(succeeded), batch.usage(space.id)?);
    let unlimited = NamespaceSpec { quota: None, ..*space };
    let Branch { results, failed } = txn::run_branch(batch, &unlimited, steps, result_bytes_max)?;
    let after = batch.usage(space.id)?;
    let writes = |step: &TxnOp| matches!(step, TxnOp::Write(op) if op.op != WriteOp::Delete);
    let last_write = steps.iter().rposition(writes);
    let over_limit = check_overhead(space.quota, before, after).err();
    let failed = failed.or_else(|| last_write.zip(over_limit));
    let failed = failed.map(|(at, mut rejection)| {
        records::shorten_reason(&mut rejection);
        if let WriteRejection::ResultTooLarge { limit } = &mut rejection {
            *limit = RESULT_BYTES_MAX as u64;
        }
        (position(at), rejection)
    });
    let trial = Trial {
        failed,
        result_bytes: results.iter().map(KeyReply::value_bytes).sum(),
        growth: after.bytes.wrapping_sub(before.bytes).cast_signed(),
        last_result: results.iter().rposition(|it| it.value_bytes() > 0).map_or(0, position),
        last_write: last_write.map_or(0, position),
    };
    Ok((results, trial))
}

/// Decides a transaction at its primary, and applies the primary's part.
pub(super) fn commit(
    batch: &mut EntryWriteBatch<'_>,
    space: &NamespaceSpec,
    asked: &Commit,
) -> Result<Reply, ApplyError> {
    let Commit { part, known_index, vote, intents, .. } = asked;
    let Some(Vote { is_unmet, trials: [then, or_else] }) = vote else {
        return Ok(Reply::ResultNotKept { index: batch.index, changed: true });
    };
    if is_aborted(batch, part.id, *known_index)? {
        return Ok(Reply::TxnStatus(TxnStatus::Aborted));
    }
    let decisions = batch.metadata.decisions.get(batch.view)?;
    if let Some(decision) = decisions.iter().find(|decision| decision.id == part.id) {
        return Ok(Reply::TxnStatus(TxnStatus::Committed(decision.clone())));
    }
    if decisions.len() >= DECISIONS_MAX {
        return Ok(Reply::TxnStatus(TxnStatus::Full));
    }
    let succeeded = !is_unmet && txn::all_hold(batch, space, &part.txn)?;
    let others = if succeeded { then } else { or_else };
    let used = batch.usage(space.id)?.bytes;
    let (mut results, mut trial) = run_branch(batch, space, part, succeeded, RESULT_BYTES_MAX)?;
    trial.add(others.clone());
    let failed = rejection(trial, space, used);
    if failed.is_some() {
        batch.clear();
        results.clear();
    } else {
        let (id, coordinator, intents) = (part.id, part.coordinator, intents.clone());
        control_records::decided(batch, space, &intents)?;
        let outcome =
            Committed { succeeded, decided_at: control_records::decided_at(batch, space) };
        let decision = Decision { id, coordinator, outcome, intents };
        batch.metadata.decisions.get_mut(batch.view)?.push(decision);
    }
    Ok(Reply::Txn(TxnReply { succeeded, results, at: batch.index, revision: batch.number, failed }))
}

/// Returns whether the primary may have aborted a transaction that began after this index.
fn is_aborted(
    batch: &mut EntryWriteBatch<'_>,
    id: TxnId,
    known_index: u64,
) -> Result<bool, ApplyError> {
    let aborts = batch.metadata.aborts.get(batch.view)?;
    Ok((known_index < aborts.dropped || aborts.newest.iter().any(|(other, _)| *other == id))
        && !planted::active(Bug::CommitAfterAbort))
}

/// Returns why a whole branch is rejected in a namespace of `used` bytes, and at which step.
fn rejection(trial: Trial, space: &NamespaceSpec, used: u64) -> Option<(usize, WriteRejection)> {
    let too_large = WriteRejection::ResultTooLarge { limit: RESULT_BYTES_MAX as u64 };
    let too_large =
        (trial.result_bytes > RESULT_BYTES_MAX).then_some((trial.last_result, too_large));
    let exceeded = space
        .quota
        .filter(|limit| trial.growth > 0 && used.saturating_add_signed(trial.growth) > *limit);
    let over_quota =
        exceeded.map(|limit| (trial.last_write, WriteRejection::Quota { used, limit }));
    trial.failed.or(too_large).or(over_quota)
}

/// Removes decisions.
pub(super) fn forget(
    metadata: &mut MetadataCache,
    view: &dyn View,
    ids: &[TxnId],
) -> Result<(), ApplyError> {
    if !ids.is_empty() {
        metadata.decisions.get_mut(view)?.retain(|decision| !ids.contains(&decision.id));
    }
    Ok(())
}

/// Applies a command that brings transactions to their end.
pub(super) fn settle(batch: &mut EntryWriteBatch<'_>, asked: &Settle) -> Result<Reply, ApplyError> {
    let status = match *asked {
        Settle::Finish { id, intent, outcome } => {
            if batch.metadata.locks.get(batch.view)?.is_out_of_turn(id, intent) {
                return Ok(Reply::TxnStatus(TxnStatus::OutOfTurn));
            }
            let is_named = |found: &Intent| {
                found.index == intent || planted::active(Bug::FinishTakesAnyIntent)
            };
            let Some(found) = take_intent(batch, id)?.filter(is_named) else {
                return Ok(Reply::TxnStatus(TxnStatus::Absent));
            };
            let reply = finish(batch, &found.command, outcome.succeeded)?;
            control_records::finished(batch, &found, outcome.decided_at)?;
            records::retain_unless_taken(batch, &found.command, &reply)?;
            return Ok(reply);
        }
        Settle::Release(id) => take_intent(batch, id).map(|_| TxnStatus::Absent)?,
        Settle::Resolve(id) => resolve(batch, id)?,
        Settle::Forget(ref ids) => {
            forget(batch.metadata, batch.view, ids).map(|()| TxnStatus::Absent)?
        }
    };
    Ok(Reply::TxnStatus(status))
}

/// Removes an intent with its locks, and returns it.
fn take_intent(batch: &mut EntryWriteBatch<'_>, id: TxnId) -> Result<Option<Intent>, ApplyError> {
    batch.metadata.locks.get_mut(batch.view)?.locks.retain(|locks| locks.id != id);
    let Some(row) = batch.get(&intent_key(id))? else { return Ok(None) };
    batch.put(intent_key(id), None);
    Ok(Some(Intent::decode(&row)?))
}

/// Applies a branch of a prepared part.
fn finish(
    batch: &mut EntryWriteBatch<'_>,
    prepared: &Command,
    succeeded: bool,
) -> Result<Reply, ApplyError> {
    let Command::RequestV2(RequestV2 { request, floor, rules, .. }) = prepared else {
        return Err(ApplyError::NotHere);
    };
    let Action::Prepare(space, asked) = &request.action else { return Err(ApplyError::NotHere) };
    batch.count_above(*floor)?;
    batch.rules.has_lease_log |= rules.has_lease_log;
    batch.rules.is_time_unknown |= rules.is_time_unknown;
    (batch.at_ms, batch.limits_leases) = (request.at_ms, false);
    // A step fails only where `recover` replays the log over rows of which some are lost.
    let unlimited = NamespaceSpec { quota: None, ..*space };
    let (results, Trial { failed, .. }) =
        run_branch(batch, &unlimited, &asked.part, succeeded, usize::MAX)?;
    Ok(Reply::Txn(TxnReply { succeeded, results, at: batch.index, revision: batch.number, failed }))
}

fn resolve(batch: &mut EntryWriteBatch<'_>, id: TxnId) -> Result<TxnStatus, ApplyError> {
    let decisions = batch.metadata.decisions.get(batch.view)?;
    if let Some(decision) = decisions.iter().find(|decision| decision.id == id) {
        return Ok(TxnStatus::Committed(decision.clone()));
    }
    let aborts = batch.metadata.aborts.get_mut(batch.view)?;
    if aborts.newest.iter().all(|(aborted, _)| *aborted != id) {
        aborts.newest.push((id, batch.index));
    }
    if aborts.newest.len() > ABORTS_KEPT {
        aborts.dropped = aborts.newest.remove(0).1;
    }
    Ok(TxnStatus::Aborted)
}

/// Returns the intents of a group.
///
/// # Errors
///
/// When the rows cannot be read.
pub fn intents(view: &dyn View) -> Result<Vec<Intent>, ApplyError> {
    let (from, to) = kind_rows(INTENT);
    view.scan(&from, &to, usize::MAX)?.iter().map(|(_, row)| Ok(Intent::decode(row)?)).collect()
}

/// Returns the changes that end all transactions of a group for a new cluster, as one entry at `index`.
/// `branch_of` says whether an intent is committed, and with which branch.
///
/// # Errors
///
/// When the rows cannot be read.
pub fn settle_all(
    view: &dyn View,
    index: u64,
    branch_of: impl Fn(TxnId, u64) -> Option<bool>,
) -> Result<Vec<Effect>, ApplyError> {
    let mut metadata = MetadataCache::default();
    let mut batch = EntryWriteBatch::new(&mut metadata, view, index, 0);
    // The members of a batch have common keys. Their rows are in their order.
    batch.allows_rewrites = true;
    for intent in intents(view)? {
        let Some((_, asked)) = intent.prepared() else { continue };
        batch.put(intent_key(asked.part.id), None);
        if let Some(succeeded) = branch_of(asked.part.id, intent.index) {
            finish(&mut batch, &intent.command, succeeded)?;
        }
    }
    for table in [LOCKS_KEY, DECISIONS_KEY, ABORTS_KEY] {
        batch.put(Bytes::from_static(table), None);
    }
    let mut effects = batch.finish(Reply::None).effects;
    effects.extend(metadata.flush());
    Ok(effects)
}
