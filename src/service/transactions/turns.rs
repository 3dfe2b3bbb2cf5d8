//! Queues the transactions of this node that contend for keys, and lets them take turns.
//!
//! If all transactions on a hot key went to the groups at once, they would wait at the leaders, holding locks in other
//! groups. So they wait here, at their coordinator, where the deadlines and the duration of a turn are known, and the
//! queues at the leaders stay short.
//!
//! A transaction enters the queue of those that lock one of its keys, or opens a new one; queues that it connects are
//! merged. A *turn* is the right to make an attempt. It belongs to one batch, whose members share one round of
//! two-phase commit, or to transactions without conflicting keys, which each run by themselves:
//!
//! ```text
//! T1 finds the queue free                              turn 1: T1, at once
//! T2, T3 and T4 arrive; T3 cannot join a batch         turn 2: T2 and T4, as one batch
//!                                                      turn 3: T3, by itself
//! ```
//!
//! A turn that hangs holds up the next one only for a limited time.
//!
//! # Invariants
//!
//! * The oldest waiter is in one of the next two turns.
//! * Transactions that join no batch get at most every second turn while others wait.
//! * A transaction that cannot end before its deadline is refused before it takes a lock.
//! * No result relies on turns: the locks in the groups keep transactions apart.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot, watch};

use tetrarch_model::limits::TXN_BATCH_MEMBERS_MAX;
use tetrarch_model::transaction::{Footprint, KeyHash};
use tetrarch_runtime::{CollectBTree, Instant};

use super::batch::{self, Contended, Contender};
use super::failure::Failure;
use crate::Coordinator;
use crate::keys::write::ProposalResult;
use crate::limits::{
    TXN_BATCH_LINGER_MAX, TXN_BATCH_OPS_MAX, TXN_BATCH_TURN_MAX, TXN_BYTES_MAX, TXN_TURN_MAX,
    TXN_WAITERS_MAX,
};
use crate::overload::ServiceTime;

/// The queues of a node.
#[derive(Debug, Default)]
pub(super) struct TurnQueues(Mutex<ClaimedKeys>);

#[derive(Debug, Default)]
struct ClaimedKeys {
    claims_made: u64,
    /// The queue of each key, and the number of its claims.
    keys: BTreeMap<KeyHash, (Arc<TurnQueue>, usize)>,
}

#[derive(Default)]
struct TurnQueue {
    /// The number of the claim that has opened it.
    number: u64,
    state: Mutex<State>,
    arrived: Notify,
    contended: Contended,
    /// The older queue that has taken over its waiters.
    merged_into: OnceLock<Arc<Self>>,
}

impl TurnQueue {
    /// Returns the queue that stands for this one now.
    fn current(self: &Arc<Self>) -> &Arc<Self> {
        std::iter::successors(Some(self), |queue| queue.merged_into.get()).last().unwrap_or(self)
    }
}

impl std::fmt::Debug for TurnQueue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "queue {}", self.number)
    }
}

#[derive(Default)]
struct State {
    /// By the numbers of their claims, so that a transaction keeps its place when it comes again.
    waiters: BTreeMap<u64, Waiter>,
    /// Whether a task gives out the turns.
    is_served: bool,
    /// The turn of a transaction that has found the queue free.
    first_turn: Option<watch::Sender<()>>,
}

/// A turn lasts until all of these are dropped.
pub(super) type Turn = watch::Receiver<()>;

/// Registers the keys of a transaction, so that others with the same keys enter its queue, until it is dropped.
pub(super) struct Claim {
    coordinator: Arc<Coordinator>,
    number: u64,
    queue: Arc<TurnQueue>,
    keys: Footprint,
    /// The keys that it writes outside its primary. Transactions that meet only at their primary need no turns.
    locked: Vec<KeyHash>,
}

/// A transaction in a queue.
pub(super) struct Waiter {
    pub(super) claim: Arc<Claim>,
    pub(super) deadline: Instant,
    /// Set if it may join a batch.
    pub(super) contender: Option<Contender>,
    pub(super) send: oneshot::Sender<Call>,
}

/// What ends the wait of a transaction. It had no effect, unless that is `Ended`.
pub(super) enum Call {
    /// It may make an attempt by itself.
    Turn(Turn),
    /// It queues again.
    Again,
    /// It queues again, for a batch of those that will probably be rejected.
    Doubtful,
    /// It queues again, and joins no batch.
    Alone,
    /// It cannot end before its deadline.
    TooLate,
    /// A batch has made an attempt for it.
    Ended(Result<Vec<ProposalResult>, Failure>),
}

impl Claim {
    /// Enters the oldest queue of the keys, and merges the others into it: many small batches would wait for each
    /// other.
    pub(super) fn new(
        coordinator: &Arc<Coordinator>,
        keys: Footprint,
        locked: Vec<KeyHash>,
    ) -> Arc<Self> {
        let mut all = coordinator.transactions.turns.0.lock();
        all.claims_made += 1;
        let number = all.claims_made;
        let known = keys.writes.iter().chain(&keys.reads).filter_map(|key| all.keys.get(key));
        let mut queues: BTreeMap<u64, Arc<TurnQueue>> = known
            .map(|(queue, _)| queue.current())
            .map(|it| (it.number, Arc::clone(it)))
            .collect_btree();
        let new = || Arc::new(TurnQueue { number, ..TurnQueue::default() });
        let queue = queues.pop_first().map_or_else(new, |(_, oldest)| oldest);
        for younger in queues.values() {
            younger.merged_into.get_or_init(|| Arc::clone(&queue));
        }
        for key in &locked {
            let claims = all.keys.get(key).map_or(0, |(_, claims)| *claims);
            all.keys.insert(*key, (Arc::clone(&queue), claims + 1));
        }
        drop(all);
        for younger in queues.values() {
            let waiters = std::mem::take(&mut younger.state.lock().waiters);
            waiters.into_values().for_each(Waiter::queue);
        }
        Arc::new(Self { coordinator: Arc::clone(coordinator), number, queue, keys, locked })
    }

    /// Returns a turn if the queue is free.
    pub(super) fn try_turn(&self) -> Option<Turn> {
        let mut state = self.queue.current().state.lock();
        let is_free =
            !state.is_served && state.first_turn.as_ref().is_none_or(watch::Sender::is_closed);
        is_free.then(|| state.first_turn.get_or_insert_default().subscribe())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut all = self.coordinator.transactions.turns.0.lock();
        for key in &self.locked {
            if let Entry::Occupied(mut entry) = all.keys.entry(*key) {
                entry.get_mut().1 -= 1;
                if entry.get().1 == 0 {
                    entry.remove();
                }
            }
        }
    }
}

impl Waiter {
    /// Joins its queue.
    pub(super) fn queue(self) {
        let claim = Arc::clone(&self.claim);
        let Claim { coordinator, number, queue, .. } = &*claim;
        let queue = queue.current();
        let mut state = queue.state.lock();
        if state.waiters.len() >= TXN_WAITERS_MAX {
            drop(state);
            return self.call(Call::TooLate);
        }
        state.waiters.insert(*number, self);
        let was_served = std::mem::replace(&mut state.is_served, true);
        drop(state);
        queue.arrived.notify_one();
        if !was_served {
            let (node, queue) = (Arc::clone(coordinator), Arc::clone(queue));
            let server = Server {
                node,
                queue,
                service_time: ServiceTime::default(),
                width: 1,
                is_batch_due: false,
                is_done: false,
            };
            coordinator.env.tasks.spawn("queue of transactions", server.run());
        }
    }

    fn call(self, call: Call) {
        // Its client may have left.
        drop(self.send.send(call));
    }
}

/// Gives out the turns of a queue while it has waiters.
struct Server {
    node: Arc<Coordinator>,
    queue: Arc<TurnQueue>,
    service_time: ServiceTime,
    /// The number of transactions in the last turn without a batch.
    width: usize,
    /// Whether the last turn went to transactions that join no batch.
    is_batch_due: bool,
    is_done: bool,
}

impl Server {
    async fn run(mut self) {
        let mut turn = self.queue.state.lock().first_turn.take().unwrap_or_default();
        // The claims of a turn last until the next one, so that the next requests of its callers find the queue.
        let (mut claims, mut is_batch) = (Vec::new(), false);
        loop {
            let began = self.node.env.clock.now();
            // A turn that hangs may wait for a group or a key that the others do not need.
            let limit = if is_batch { TXN_BATCH_TURN_MAX } else { TXN_TURN_MAX };
            let wait_max = self.node.with_round_trips(limit).max(2 * self.service_time.usual());
            if tokio::time::timeout(wait_max, turn.closed()).await.is_ok() {
                let took = self.node.env.clock.now().since(began);
                self.service_time.record(took);
                if is_batch {
                    // One claim is that of the whole batch.
                    self.linger(claims.len() - 1, TXN_BATCH_LINGER_MAX.min(took / 2)).await;
                }
            }
            let next = self.next_waiters();
            if next.is_empty() {
                return;
            }
            turn = watch::Sender::default();
            let own = next.iter().map(|waiter| Arc::clone(&waiter.claim));
            is_batch = next.len() > 1 && next.iter().all(|waiter| waiter.contender.is_some());
            claims = own.chain(is_batch.then(|| self.claim_of_batch(&next))).collect();
            if is_batch {
                self.spawn_batch(next, turn.subscribe());
            } else {
                self.width = next.len();
                next.into_iter().for_each(|waiter| waiter.call(Call::Turn(turn.subscribe())));
            }
        }
    }

    /// Claims all keys that a batch writes. It locks those at its primary too, where it would meet the batches of other
    /// queues.
    fn claim_of_batch(&self, members: &[Waiter]) -> Arc<Claim> {
        let mut keys = Footprint::default();
        keys.writes.extend(members.iter().flat_map(|member| &member.claim.keys.writes));
        keys.sort();
        let locked = keys.writes.clone();
        Claim::new(&self.node, keys, locked)
    }

    /// Waits briefly for `more` further waiters. The first caller that returns would otherwise get a whole turn.
    async fn linger(&self, more: usize, time: Duration) {
        let waiting = || self.queue.state.lock().waiters.len();
        let wanted = TXN_BATCH_MEMBERS_MAX.min(waiting() + more);
        let filled = async {
            while waiting() < wanted {
                self.queue.arrived.notified().await;
            }
        };
        tokio::time::timeout(time, filled).await.unwrap_or_default();
    }

    /// Takes the waiters of the next turn, and refuses those whose turn would end too late. Without any waiter,
    /// the queue is free.
    fn next_waiters(&mut self) -> Vec<Waiter> {
        let (now, service_time) = (self.node.env.clock.now(), self.service_time);
        let mut state = self.queue.state.lock();
        let (mut next, mut joining, mut alone) = (Vec::new(), 0, 0);
        let is_late = |waiter: &Waiter, turns_ahead: usize| {
            waiter.deadline.since(now) <= service_time.needed(turns_ahead)
        };
        state.waiters.retain(|_, waiter| !waiter.send.is_closed());
        let is_reserved = self.is_batch_due
            && state.waiters.values().any(|it| it.contender.is_some() && !is_late(it, 0));
        for (number, waiter) in std::mem::take(&mut state.waiters) {
            let joins = waiter.contender.is_some();
            let is_next = (joins || !is_reserved) && fits(&next, &waiter);
            let (batches, others) = (joining / TXN_BATCH_MEMBERS_MAX, alone / self.width);
            let turns_ahead = match is_next {
                true => 0,
                false if joins => 1 + batches + others.min(batches + 1),
                false => 1 + batches + others,
            };
            if is_late(&waiter, turns_ahead) {
                waiter.call(Call::TooLate);
            } else if is_next {
                next.push(waiter);
            } else {
                *(if joins { &mut joining } else { &mut alone }) += 1;
                state.waiters.insert(number, waiter);
            }
        }
        self.is_batch_due = next.iter().all(|waiter| waiter.contender.is_none());
        (state.is_served, self.is_done) = (!next.is_empty(), next.is_empty());
        next
    }

    fn spawn_batch(&self, waiters: Vec<Waiter>, turn: Turn) {
        let (node, queue) = (Arc::clone(&self.node), Arc::clone(&self.queue));
        let members = waiters.into_iter().filter_map(|it| Some((it.contender?, it.send))).collect();
        self.node.env.tasks.spawn("batch of transactions", async move {
            batch::run(&node, members, &queue.contended).await;
            drop(turn);
        });
    }
}

impl Drop for Server {
    /// Ends the waits when the node stops. The waiters and their queue would keep each other alive.
    fn drop(&mut self) {
        if !self.is_done {
            let left = std::mem::take(&mut *self.queue.state.lock());
            drop(left);
        }
    }
}

/// Returns whether a waiter can share a turn with others.
fn fits(others: &[Waiter], waiter: &Waiter) -> bool {
    let Some(first) = others.first() else { return true };
    match (&first.contender, &waiter.contender) {
        _ if others.len() >= TXN_BATCH_MEMBERS_MAX => false,
        (Some(first), Some(own)) => {
            let sizes = others.iter().flat_map(|other| &other.contender).map(|other| other.size);
            let (ops, bytes) = sizes.fold(own.size, |sum, size| (sum.0 + size.0, sum.1 + size.1));
            own.namespace == first.namespace
                && own.is_doubtful == first.is_doubtful
                && ops <= TXN_BATCH_OPS_MAX
                && bytes <= TXN_BYTES_MAX
        }
        (None, None) => others.iter().all(|it| !it.claim.keys.conflicts_with(&waiter.claim.keys)),
        _ => false,
    }
}
