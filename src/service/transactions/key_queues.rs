//! Lets commands and reads wait for the locks of transactions across groups.
//!
//! The state machine never waits: it answers `Locked`. The leader then queues the command behind those that
//! came earlier for the same keys, and proposes it again when the keys are free.
//!
//! Promises: commands for a key are proposed in the order of their arrival, so none starves. A command that
//! still waits at its deadline had no effect. While no group has an intent, a request costs two checks more.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;

use tetrarch_consensus::{ProposeError, ReadError};
use tetrarch_model::rows::LOCKS_KEY;
use tetrarch_model::transaction::{Footprint, KeyHash, LockTable, TxnId};
use tetrarch_model::{Action, Command, GroupId, Reply, Row, data_key, split_data_key};

use crate::limits::{TXN_LOCK_RECHECK, TXN_LOCK_RETRY, TXN_WAITERS_MAX};
use crate::routing::forward::ForwardError;
use crate::routing::local::{LocalExecution, read_rejection};
use crate::routing::peer_memory::PeerMemory;

/// The commands that wait for locks at this node.
#[derive(Debug, Default)]
pub(crate) struct KeyQueues {
    /// The number of waiting commands, readable without the lock.
    count: AtomicUsize,
    state: Mutex<Queues>,
}

#[derive(Debug, Default)]
struct Queues {
    next_number: u64,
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

impl KeyQueues {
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
                let ahead = state.groups.get(&self.group).map(|queue| queue.range(..self.number));
                let mut ahead = ahead.into_iter().flatten().map(|(_, waiter)| waiter);
                let conflicts = |other: &&Arc<Waiter>| self.waiter.keys.conflicts_with(&other.keys);
                let Some(found) = ahead.rfind(conflicts) else { return };
                earlier = Arc::clone(found);
                // Created under the lock, so that it gets the notification.
                earlier.left.notified()
            };
            left.await;
        }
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

impl LocalExecution<'_> {
    /// Proposes a command, and again after the locks that it meets are gone.
    pub(crate) async fn propose_behind_locks(
        &self,
        command: &Bytes,
        memory: Option<&mut PeerMemory<'_>>,
    ) -> Result<Applied, ForwardError> {
        let Self { coordinator, group, .. } = *self;
        let queues = &coordinator.transactions.queues;
        let is_contended = queues.count.load(Ordering::Relaxed) > 0
            && queues.state.lock().groups.contains_key(&group)
            && self.keys_of(command).is_some_and(|(_, keys)| queues.has_waiter_for(group, &keys));
        if !is_contended {
            let proposed = self.submit(command).await;
            let applied = match proposed {
                Ok(applied) => applied,
                Err(error) => Box::pin(self.answer_refused(command, error)).await?,
            };
            if !Reply::is_locked(&applied.0) {
                return Ok(applied);
            }
        }
        // Boxed, because every request would be larger by this future, and few wait.
        Box::pin(self.queue(command, memory)).await
    }

    async fn queue(
        &self,
        encoded: &Bytes,
        mut memory: Option<&mut PeerMemory<'_>>,
    ) -> Result<Applied, ForwardError> {
        let Self { coordinator, group, deadline, .. } = *self;
        let malformed = || ForwardError::Malformed { reason: "the command is not valid".into() };
        let (command, keys) = self.keys_of(encoded).ok_or_else(malformed)?;
        coordinator.metrics.transactions.conflicts.inc();
        let (prepare, waits) = match command.request().map(|request| &request.action) {
            Some(Action::Prepare(_, asked)) => (Some(asked.part.id), asked.waits),
            _ => (None, true),
        };
        // A repetition does not wait for its own intent, nor for those that wait for it.
        let is_prepared = |table: &LockTable| table.locks.iter().any(|it| Some(it.id) == prepare);
        if !waits && !is_prepared(&self.locks()?.0) {
            return Ok((Reply::Locked.encode(), 0));
        }
        let mut number = None;
        loop {
            let place = coordinator.transactions.queues.join(group, keys.clone(), number);
            let place = place.ok_or(ForwardError::Overloaded)?;
            number = Some(place.number);
            // The holder of the lock may need the memory of this command's reply.
            let reserved = memory.as_mut().map_or(0, |memory| memory.shrink_to(encoded.len()));
            if prepare.is_none() || !is_prepared(&self.locks()?.0) {
                let remaining = deadline.since(coordinator.env.clock.now());
                tokio::time::timeout(remaining, place.turn())
                    .await
                    .map_err(|_elapsed| ForwardError::Locked)?;
            }
            self.wait_while(true, |table| {
                table.blocks_command(&command, &keys) && !is_prepared(table)
            })
            .await?;
            if let Some(memory) = memory.as_mut().filter(|_| reserved > encoded.len()) {
                let remaining = deadline.since(coordinator.env.clock.now());
                memory
                    .reserve(reserved, remaining)
                    .await
                    .map_err(|_exhausted| ForwardError::Overloaded)?;
            }
            let mut proposal = self.submit(encoded);
            // The next command follows this one in the log. It must see the locks of a `Prepare`.
            let first = futures_util::poll!(&mut proposal);
            let place = prepare.map(|_| place);
            let proposed = match first {
                std::task::Poll::Ready(proposed) => proposed,
                std::task::Poll::Pending => proposal.await,
            };
            let applied = match proposed {
                Ok(applied) => applied,
                Err(ProposeError::TimedOut) => return Err(ForwardError::Locked),
                Err(error) => self.answer_refused(encoded, error).await?,
            };
            if !Reply::is_locked(&applied.0) {
                return Ok(applied);
            }
            drop(place);
            if !self.locks()?.0.blocks_command(&command, &keys) {
                // A lease of one of the keys has expired, and is about to end.
                tokio::time::sleep(TXN_LOCK_RETRY).await;
            }
        }
    }

    /// Returns a command with the keys that it uses.
    fn keys_of(&self, encoded: &Bytes) -> Option<(Command, Footprint)> {
        let command = Command::decode(encoded).ok()?;
        let mut keys = command.request().map(Footprint::of).unwrap_or_default();
        if let Some(Action::Prepare(space, asked)) = command.request().map(|it| &it.action) {
            // An intent keeps the leases of its keys alive, so it must not overtake their revocation.
            let lease_of = |key: &Bytes| {
                let row = self.coordinator.groups.get(self.group, &data_key(space.id, key)).ok()?;
                Row::decode(&row.value?).ok()?.lease
            };
            keys.add_leases(asked.part.txn.keys().filter_map(lease_of));
        }
        Some((command, keys))
    }

    /// Returns the transaction that may write a row, if an intent of the local replica has locked it.
    pub(crate) fn writer_of(&self, row_key: &[u8]) -> Result<Option<TxnId>, ForwardError> {
        if !self.coordinator.groups.has_transactions(self.group) {
            return Ok(None);
        }
        let Some((namespace, key)) = split_data_key(row_key) else { return Ok(None) };
        let (key, (table, _)) = (KeyHash::of(namespace, key), self.locks()?);
        Ok(table.locks.iter().find(|locks| locks.keys.writes(key)).map(|locks| locks.id))
    }

    /// Waits until the local replica has no intent of a transaction.
    pub(crate) async fn wait_for_intent(&self, id: TxnId) -> Result<(), ForwardError> {
        self.wait_while(false, |table| table.locks.iter().any(|locks| locks.id == id)).await
    }

    fn locks(&self) -> Result<(LockTable, u64), ForwardError> {
        self.coordinator.table(self.group, LOCKS_KEY).map_err(read_rejection)
    }

    /// Waits while a condition holds for the locks of the local replica; if it `leads`, only while it does.
    async fn wait_while(
        &self,
        leads: bool,
        is_blocked: impl Fn(&LockTable) -> bool,
    ) -> Result<(), ForwardError> {
        let Self { coordinator, group, deadline, .. } = *self;
        let first_leader = coordinator.groups.leader(group);
        loop {
            let ((table, index), now) = (self.locks()?, coordinator.env.clock.now());
            let leader = coordinator.groups.leader(group);
            if now >= deadline {
                return Err(ForwardError::Locked);
            } else if !is_blocked(&table) {
                return Ok(());
            } else if leader != first_leader || (leads && leader != Some(coordinator.node)) {
                return Err(ForwardError::NotLeader { leader });
            }
            let until = deadline.min(now + TXN_LOCK_RECHECK);
            match coordinator.groups.wait_applied(group, index + 1, until).await {
                Ok(()) | Err(ReadError::TimedOut) => {}
                Err(error) => return Err(read_rejection(error)),
            }
        }
    }
}
