//! Lets commands and reads wait for the locks of transactions across groups.
//!
//! A prepared transaction has an *intent* in the group: its changes, and the locks on its keys, until it ends.
//! The state machine never waits: it answers `Locked`. The leader then queues the command behind those that
//! came earlier for the same keys, and proposes it again when the keys are free.
//!
//! Promises: commands for a key are proposed in the order of their arrival, so none starves. A command that
//! still waits at its deadline had no effect, and a transaction gets no lock that it has no time left to use. While no
//! group has an intent, a request costs three checks more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use tetrarch_consensus::{ProposeError, ReadError};
use tetrarch_model::rows::LOCKS_KEY;
use tetrarch_model::transaction::batch::Verdict;
use tetrarch_model::transaction::{Footprint, KeyHash, LockTable, Settle, TxnId, TxnStatus};
use tetrarch_model::{Action, Command, GroupId, LeaseId, LockRow, Reply, Row, split_data_key};
use tetrarch_runtime::CollectBTree;

use crate::limits::{
    TXN_COMMIT_RESERVE, TXN_LOCK_RECHECK, TXN_LOCK_RETRY, TXN_LOCK_STUCK_AFTER, TXN_WAITERS_MAX,
};
use crate::routing::forward::ForwardError;
use crate::routing::local::{LocalExecution, read_rejection};
use crate::routing::peer_memory::PeerMemory;

/// The commands that wait for locks at this node.
#[derive(Debug, Default)]
pub(crate) struct KeyQueues {
    /// The number of waiting commands, readable without the lock.
    count: AtomicUsize,
    state: Mutex<Queues>,
    /// Notified when more intents are ending.
    more_ending: Notify,
}

#[derive(Debug, Default)]
struct Queues {
    next_number: u64,
    /// The intents of batches whose end is proposed. A command that is proposed now comes after it.
    ending: BTreeSet<(GroupId, TxnId)>,
    /// The commands of each group, in the order of their arrival.
    groups: BTreeMap<GroupId, BTreeMap<u64, Arc<Waiter>>>,
}

#[derive(Debug)]
struct Waiter {
    keys: Footprint,
    /// Notified when this waiter leaves the queue.
    left: Notify,
}

/// A place in the queue of a group. Dropping it leaves the queue.
struct Place<'a> {
    queues: &'a KeyQueues,
    group: GroupId,
    number: u64,
    waiter: Arc<Waiter>,
}

/// Intents whose end is proposed, until this is dropped.
pub(super) struct Ending<'a> {
    queues: &'a KeyQueues,
    intents: Vec<(GroupId, TxnId)>,
}

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        let mut state = self.queues.state.lock();
        for intent in &self.intents {
            state.ending.remove(intent);
        }
    }
}

impl KeyQueues {
    /// Lets waiters follow these proposed commands into the log, which saves each batch a round of Raft.
    pub(super) fn ending(&self, group: GroupId, commands: &[Settle]) -> Ending<'_> {
        let ended = |command: &Settle| match command {
            Settle::Finish { id, .. } | Settle::Release(id) => Some((group, *id)),
            Settle::Resolve(_) | Settle::Forget(_) => None,
        };
        let intents: Vec<_> = commands.iter().filter_map(ended).collect();
        self.state.lock().ending.extend(&intents);
        self.more_ending.notify_waiters();
        Ending { queues: self, intents }
    }

    /// Returns whether a command that arrives now has to queue.
    fn has_waiter_for(&self, group: GroupId, keys: &Footprint) -> bool {
        let state = self.state.lock();
        let mut waiters = state.groups.get(&group).into_iter().flat_map(BTreeMap::values);
        waiters.any(|waiter| keys.conflicts_with(&waiter.keys))
    }

    /// Queues a command at the end, or at the place that it had before; `None` if too many wait.
    fn join(&self, group: GroupId, keys: Footprint, earlier: Option<u64>) -> Option<Place<'_>> {
        let mut state = self.state.lock();
        if self.count.load(Ordering::Relaxed) >= TXN_WAITERS_MAX {
            return None;
        }
        state.next_number += 1;
        let number = earlier.unwrap_or(state.next_number);
        let waiter = Arc::new(Waiter { keys, left: Notify::new() });
        state.groups.entry(group).or_default().insert(number, Arc::clone(&waiter));
        self.count.fetch_add(1, Ordering::Relaxed);
        Some(Place { queues: self, group, number, waiter })
    }
}

impl Place<'_> {
    /// Waits until no earlier command for the same keys is queued.
    async fn turn(&self) {
        loop {
            let earlier;
            let left = {
                let state = self.queues.state.lock();
                let Some(found) = self.last_conflict_ahead(&state) else { return };
                earlier = found;
                // Created under the lock, so that it gets the notification.
                earlier.left.notified()
            };
            left.await;
        }
    }

    /// Returns the last of the earlier commands that need one of the same keys.
    fn last_conflict_ahead(&self, state: &Queues) -> Option<Arc<Waiter>> {
        let queue = state.groups.get(&self.group)?;
        let mut ahead = queue.range(..self.number).map(|(_, waiter)| waiter);
        ahead.rfind(|other| self.waiter.keys.conflicts_with(&other.keys)).map(Arc::clone)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut state = self.queues.state.lock();
        let queue = state.groups.entry(self.group).or_default();
        queue.remove(&self.number);
        if queue.is_empty() {
            state.groups.remove(&self.group);
        }
        self.queues.count.fetch_sub(1, Ordering::Relaxed);
        drop(state);
        self.waiter.left.notify_waiters();
    }
}

/// The reply to a command, and its index.
type Applied = (Bytes, u64);

/// Returns the transaction that a command prepares; for a batch, its first member.
fn prepared_txn(command: &Command) -> Option<TxnId> {
    match &command.request()?.action {
        Action::Prepare(_, prepare) => Some(prepare.part.id),
        Action::Batch(_, batch) => batch.members.first().map(|member| member.part.id),
        _ => None,
    }
}

/// Returns whether a command waits for the locks that it meets. Otherwise its reply is `Locked`.
fn waits_for_locks(command: &Command) -> bool {
    match command.request().map(|request| &request.action) {
        Some(Action::Prepare(_, prepare)) => prepare.waits,
        Some(Action::Batch(_, batch)) => batch.waits,
        _ => true,
    }
}

/// Returns whether the transaction of a command has its intent already, so that the command is a repetition.
fn is_prepared(table: &LockTable, txn: Option<TxnId>) -> bool {
    table.locks.iter().any(|locks| Some(locks.id) == txn)
}

/// Returns the reply that sends the members in this group on by themselves, if the command is a batch. What holds up
/// one of them then holds up no other.
fn declined(command: &Command) -> Option<Applied> {
    let Action::Batch(_, batch) = &command.request()?.action else { return None };
    let verdict_at = |position| {
        let has_part_here = batch.members.iter().any(|member| member.position == position);
        if has_part_here { Verdict::Alone } else { Verdict::Later }
    };
    // The primary answers for all members of the batch, and a participant for those that it has got.
    let verdicts = match &batch.decide {
        Some(decide) => (0..decide.candidates.len()).map(verdict_at).collect(),
        None => vec![Verdict::Alone; batch.members.len()],
    };
    Some((Reply::TxnStatus(TxnStatus::Batch(verdicts)).encode(), 0))
}

impl LocalExecution<'_> {
    /// Returns whether earlier commands wait for the keys of a command.
    pub(crate) fn is_contended(&self, command: &Bytes) -> bool {
        let queues = &self.coordinator.transactions.queues;
        let group = self.group;
        queues.count.load(Ordering::Relaxed) > 0
            && queues.state.lock().groups.contains_key(&group)
            && self.keys_of(command).is_some_and(|(_, keys)| queues.has_waiter_for(group, &keys))
    }

    /// Proposes a command, and again after the locks that it meets are gone.
    pub(crate) async fn propose_behind_locks(
        &self,
        command: &Bytes,
        memory: Option<&mut PeerMemory<'_>>,
    ) -> Result<Applied, ForwardError> {
        let is_contended = self.is_contended(command);
        // A batch is large, and one that waits usually meets the locks of another one.
        let looks_first = !is_contended
            && Command::is_batch(command)
            && Command::decode(command).is_ok_and(|batch| waits_for_locks(&batch));
        if !is_contended && !looks_first {
            let proposed = self.submit(command).await;
            let applied = match proposed {
                Ok(applied) => applied,
                Err(error) => Box::pin(self.refused(command, error)).await?,
            };
            if !Reply::is_locked(&applied.0) {
                return Ok(applied);
            }
        }
        // Boxed, because every request would be larger by this future, and few wait.
        Box::pin(self.queue(command, looks_first, memory)).await
    }

    /// Queues a command, and proposes it when its keys are free. `looks_first` is set if it has met no lock so far.
    async fn queue(
        &self,
        encoded: &Bytes,
        looks_first: bool,
        mut memory: Option<&mut PeerMemory<'_>>,
    ) -> Result<Applied, ForwardError> {
        let Self { coordinator, group, deadline, .. } = *self;
        let Some((command, keys)) = self.keys_of(encoded) else {
            return Err(ForwardError::Malformed { reason: "the command is not valid".into() });
        };
        let has_conflict = !looks_first || self.locks()?.blocks(&keys);
        coordinator.metrics.transactions.conflicts.inc_by(u64::from(has_conflict));
        let txn = prepared_txn(&command);
        let waiting = if txn.is_some() { self.leaving_time_to_commit() } else { *self };
        if !waits_for_locks(&command) && !is_prepared(&self.locks()?, txn) {
            return Ok((Reply::Locked.encode(), 0));
        }
        let mut number = None;
        loop {
            let place = coordinator.transactions.queues.join(group, keys.clone(), number);
            let place = place.ok_or(ForwardError::Overloaded)?;
            number = Some(place.number);
            // The holder of the lock may need the memory of this command's reply.
            let reserved = memory.as_mut().map_or(0, |memory| memory.shrink_to(encoded.len()));
            tokio::select! {
                biased;
                free = waiting.wait_for_free_keys(&place, &command, &keys) => free?,
                Some(declined) = self.decline_if_stuck(&command, &keys) => return Ok(declined),
            }
            if let Some(memory) = memory.as_mut().filter(|_| reserved > encoded.len()) {
                let remaining = deadline.since(coordinator.env.clock.now());
                memory
                    .reserve(reserved, remaining)
                    .await
                    .map_err(|_exhausted| ForwardError::Overloaded)?;
            }
            let mut proposal = self.submit(encoded);
            // One poll submits the command, so the next one follows it in the log.
            let first_poll = futures_util::poll!(&mut proposal);
            // The next command must see the locks of a `Prepare`. Any other command leaves the queue now.
            let kept_place = txn.is_some().then_some(place);
            let proposed = match first_poll {
                std::task::Poll::Ready(proposed) => proposed,
                std::task::Poll::Pending => proposal.await,
            };
            let applied = match proposed {
                Ok(applied) => applied,
                Err(ProposeError::TimedOut) => return Err(ForwardError::Locked),
                Err(error) => self.refused(encoded, error).await?,
            };
            if !Reply::is_locked(&applied.0) {
                return Ok(applied);
            }
            drop(kept_place);
            if !self.locks()?.blocks_command(&command, &keys) {
                // A lease of one of the keys has expired, and is about to end.
                tokio::time::sleep(TXN_LOCK_RETRY).await;
            }
        }
    }

    /// Waits until neither an earlier command in the queue nor a lock is in the way of a command.
    async fn wait_for_free_keys(
        &self,
        place: &Place<'_>,
        command: &Command,
        keys: &Footprint,
    ) -> Result<(), ForwardError> {
        let txn = prepared_txn(command);
        // A repetition does not wait for its own intent, nor for those that wait for it.
        let is_repetition = txn.is_some() && is_prepared(&self.locks()?, txn);
        if !is_repetition {
            let remaining = self.deadline.since(self.coordinator.env.clock.now());
            let turn = tokio::time::timeout(remaining, place.turn()).await;
            turn.map_err(|_elapsed| ForwardError::Locked)?;
        }
        let is_blocked =
            |table: &LockTable| table.blocks_command(command, keys) && !is_prepared(table, txn);
        self.wait_while(true, is_blocked).await
    }

    /// Answers a command whose proposal has failed.
    async fn refused(&self, command: &Bytes, error: ProposeError) -> Result<Applied, ForwardError> {
        if matches!(error, ProposeError::DiskFull | ProposeError::Overloaded)
            && let Some(reply) = Command::decode(command).ok().as_ref().and_then(declined)
        {
            return Ok(reply);
        }
        self.answer_refused(command, error).await
    }

    /// Declines a batch once one intent has kept it from its keys for long; `None` for other commands.
    async fn decline_if_stuck(&self, command: &Command, keys: &Footprint) -> Option<Applied> {
        let reply = declined(command)?;
        let mut earlier_holder = None;
        loop {
            let table = self.locks().ok()?;
            let oldest = table.locks.iter().find(|locks| keys.conflicts_with(&locks.keys));
            let holder = oldest.map(|locks| locks.id);
            if holder.is_some() && holder == earlier_holder {
                return Some(reply);
            }
            earlier_holder = holder;
            tokio::time::sleep(self.coordinator.with_round_trips(TXN_LOCK_STUCK_AFTER)).await;
        }
    }

    /// Returns the execution with the deadline of a transaction's wait for locks. In a queue that is longer than
    /// the time limit, each would otherwise get its lock just too late.
    fn leaving_time_to_commit(&self) -> Self {
        let now = self.coordinator.env.clock.now();
        let remaining = self.deadline.since(now);
        let reserve = self.coordinator.with_round_trips(TXN_COMMIT_RESERVE).min(remaining / 2);
        Self { deadline: now + remaining.saturating_sub(reserve), ..*self }
    }

    /// Returns a command with the keys that it uses.
    fn keys_of(&self, encoded: &Bytes) -> Option<(Command, Footprint)> {
        let command = Command::decode(encoded).ok()?;
        let mut keys = Footprint::awaited_by(&command);
        let action = command.request().map(|request| &request.action);
        if let Some(action @ (Action::Prepare(space, _) | Action::Batch(space, _))) = action {
            // An intent keeps the leases of its keys and locks alive, so it must not overtake their revocation.
            let rows: BTreeSet<_> =
                action.txns().flat_map(|(_, txn)| txn.row_keys(space.id)).collect_btree();
            keys.add_leases(rows.iter().filter_map(|row_key| self.lease_of_row(row_key)));
        }
        Some((command, keys))
    }

    /// Returns the lease of a key, or that of the holder of a lock.
    fn lease_of_row(&self, row_key: &Bytes) -> Option<LeaseId> {
        let row = self.coordinator.groups.get(self.group, row_key).ok()?.value?;
        match split_data_key(row_key) {
            Some(_) => Row::decode(&row).ok()?.lease,
            None => Some(LockRow::decode(&row).ok()?.holder()?.lease),
        }
    }

    /// Returns the index of the intents that may write a row, if the local replica has any.
    pub(crate) fn writer_of(&self, row_key: &[u8]) -> Result<Option<u64>, ForwardError> {
        if !self.coordinator.groups.has_transactions(self.group) {
            return Ok(None);
        }
        let Some((namespace, key)) = split_data_key(row_key) else { return Ok(None) };
        let key = KeyHash::of(namespace, key);
        let table = self.locks()?;
        Ok(table.locks.iter().find(|locks| locks.keys.writes(key)).map(|locks| locks.intent))
    }

    /// Waits until the local replica has no intent with this index.
    pub(crate) async fn wait_for_intent(&self, intent: u64) -> Result<(), ForwardError> {
        self.wait_while(false, |table| table.locks.iter().any(|locks| locks.intent == intent)).await
    }

    fn locks(&self) -> Result<LockTable, ForwardError> {
        self.locks_with_index().map(|(table, _)| table)
    }

    /// Returns the locks of the local replica, and the log index that they reflect.
    fn locks_with_index(&self) -> Result<(LockTable, u64), ForwardError> {
        self.coordinator.table(self.group, LOCKS_KEY).map_err(read_rejection)
    }

    /// Waits while a condition holds for the locks of the local replica; if it `leads`, only while it does,
    /// and not for intents that are ending.
    async fn wait_while(
        &self,
        leads: bool,
        is_blocked: impl Fn(&LockTable) -> bool,
    ) -> Result<(), ForwardError> {
        let Self { coordinator, group, deadline, .. } = *self;
        let first_leader = coordinator.groups.leader(group);
        loop {
            let queues = &coordinator.transactions.queues;
            let more_ending = queues.more_ending.notified();
            let (mut table, index) = self.locks_with_index()?;
            let now = coordinator.env.clock.now();
            if leads {
                let state = queues.state.lock();
                table.locks.retain(|locks| !state.ending.contains(&(group, locks.id)));
            }
            let leader = coordinator.groups.leader(group);
            if now >= deadline {
                return Err(ForwardError::Locked);
            } else if !is_blocked(&table) {
                return Ok(());
            } else if leader != first_leader || (leads && leader != Some(coordinator.node)) {
                return Err(ForwardError::NotLeader { leader });
            }
            let until = deadline.min(now + TXN_LOCK_RECHECK);
            let waited = tokio::select! {
                biased;
                () = more_ending, if leads => Ok(()),
                applied = coordinator.groups.wait_applied(group, index + 1, until) => applied,
            };
            match waited {
                Ok(()) | Err(ReadError::TimedOut) => {}
                Err(error) => return Err(read_rejection(error)),
            }
        }
    }
}
