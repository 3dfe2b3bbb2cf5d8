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
use tetrarch_runtime::Instant;

use super::batch::{self, Applicant, Contended, Contender};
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
    keys: BTreeMap<KeyHash, ClaimedKey>,
}

/// A key that transactions of this node lock, or wait to lock.
#[derive(Debug)]
struct ClaimedKey {
    queue: Arc<TurnQueue>,
    claims: usize,
}

impl ClaimedKeys {
    /// Returns the queues of some keys, the oldest first.
    fn queues_of(&self, keys: &Footprint) -> BTreeMap<u64, Arc<TurnQueue>> {
        let mut queues = BTreeMap::new();
        for key in keys.writes.iter().chain(&keys.reads) {
            if let Some(claimed) = self.keys.get(key) {
                let queue = claimed.queue.current();
                queues.insert(queue.number, Arc::clone(queue));
            }
        }
        queues
    }

    fn add_claim(&mut self, key: KeyHash, queue: &Arc<TurnQueue>) {
        let earlier_claims = self.keys.get(&key).map_or(0, |claimed| claimed.claims);
        self.keys.insert(key, ClaimedKey { queue: Arc::clone(queue), claims: earlier_claims + 1 });
    }

    fn remove_claim(&mut self, key: KeyHash) {
        if let Entry::Occupied(mut claimed) = self.keys.entry(key) {
            claimed.get_mut().claims -= 1;
            if claimed.get().claims == 0 {
                claimed.remove();
            }
        }
    }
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
        let mut claimed = coordinator.transactions.turns.0.lock();
        claimed.claims_made += 1;
        let number = claimed.claims_made;
        let mut queues = claimed.queues_of(&keys);
        let queue = match queues.pop_first() {
            Some((_, oldest)) => oldest,
            None => Arc::new(TurnQueue { number, ..TurnQueue::default() }),
        };
        for younger in queues.values() {
            younger.merged_into.get_or_init(|| Arc::clone(&queue));
        }
        for key in &locked {
            claimed.add_claim(*key, &queue);
        }
        drop(claimed);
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
        let mut claimed = self.coordinator.transactions.turns.0.lock();
        for key in &self.locked {
            claimed.remove_claim(*key);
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
            let server = Server {
                node: Arc::clone(coordinator),
                queue: Arc::clone(queue),
                service_time: ServiceTime::default(),
                width: 1,
                is_batch_due: false,
                is_done: false,
            };
            coordinator.env.tasks.spawn("queue of transactions", server.run());
        }
    }

    const fn may_join_batch(&self) -> bool {
        self.contender.is_some()
    }

    /// Returns what a batch takes; `None` if the transaction joins no batch.
    fn into_applicant(self) -> Option<Applicant> {
        Some((self.contender?, self.send))
    }

    fn call(self, call: Call) {
        // Its client may have left.
        drop(self.send.send(call));
    }
}

/// Counts the waiters that stay in the queue, to estimate the wait of the next one.
#[derive(Default)]
struct Backlog {
    /// Those that may join a batch.
    joining: usize,
    /// Those that run by themselves.
    alone: usize,
}

impl Backlog {
    fn add(&mut self, waiter: &Waiter) {
        if waiter.may_join_batch() {
            self.joining += 1;
        } else {
            self.alone += 1;
        }
    }

    /// Returns the number of turns before that of a further waiter, if `width` transactions share a turn without a
    /// batch.
    fn turns_ahead(&self, waiter: &Waiter, width: usize) -> usize {
        let batch_turns = self.joining / TXN_BATCH_MEMBERS_MAX;
        let other_turns = self.alone / width;
        if waiter.may_join_batch() {
            // The others get at most every second turn.
            1 + batch_turns + other_turns.min(batch_turns + 1)
        } else {
            1 + batch_turns + other_turns
        }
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
        let mut claims = Vec::new();
        let mut is_batch = false;
        loop {
            let took = self.wait_for_end(&turn, is_batch).await;
            if let Some(took) = took {
                self.service_time.record(took);
                if is_batch {
                    // One claim is that of the whole batch.
                    let members = claims.len() - 1;
                    self.linger(members, TXN_BATCH_LINGER_MAX.min(took / 2)).await;
                }
            }
            let next = self.next_waiters();
            if next.is_empty() {
                return;
            }
            turn = watch::Sender::default();
            is_batch = next.len() > 1 && next.iter().all(Waiter::may_join_batch);
            claims = self.claims_of_turn(&next, is_batch);
            if is_batch {
                self.spawn_batch(next, turn.subscribe());
            } else {
                self.width = next.len();
                for waiter in next {
                    waiter.call(Call::Turn(turn.subscribe()));
                }
            }
        }
    }

    /// Waits for the end of a turn, and returns how long that took; `None` if the turn hangs.
    async fn wait_for_end(&self, turn: &watch::Sender<()>, is_batch: bool) -> Option<Duration> {
        let began = self.node.env.clock.now();
        // A turn that hangs may wait for a group or a key that the others do not need.
        let limit = if is_batch { TXN_BATCH_TURN_MAX } else { TXN_TURN_MAX };
        let wait_max = self.node.with_round_trips(limit).max(2 * self.service_time.usual());
        tokio::time::timeout(wait_max, turn.closed()).await.ok()?;
        Some(self.node.env.clock.now().since(began))
    }

    /// Returns the claims of the waiters of a turn, and one more if they are a batch.
    fn claims_of_turn(&self, waiters: &[Waiter], is_batch: bool) -> Vec<Arc<Claim>> {
        let of_batch = is_batch.then(|| self.claim_of_batch(waiters));
        waiters.iter().map(|waiter| Arc::clone(&waiter.claim)).chain(of_batch).collect()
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
        let now = self.node.env.clock.now();
        let service_time = self.service_time;
        let is_late = |waiter: &Waiter, turns_ahead: usize| {
            waiter.deadline.since(now) <= service_time.needed(turns_ahead)
        };
        let mut state = self.queue.state.lock();
        state.waiters.retain(|_, waiter| !waiter.send.is_closed());
        let is_reserved_for_batch = self.is_batch_due
            && state.waiters.values().any(|waiter| waiter.may_join_batch() && !is_late(waiter, 0));

        let mut next = Vec::new();
        let mut backlog = Backlog::default();
        for (number, waiter) in std::mem::take(&mut state.waiters) {
            let is_eligible = waiter.may_join_batch() || !is_reserved_for_batch;
            let is_next = is_eligible && fits(&next, &waiter);
            let turns_ahead = if is_next { 0 } else { backlog.turns_ahead(&waiter, self.width) };
            if is_late(&waiter, turns_ahead) {
                waiter.call(Call::TooLate);
            } else if is_next {
                next.push(waiter);
            } else {
                backlog.add(&waiter);
                state.waiters.insert(number, waiter);
            }
        }
        self.is_batch_due = !next.iter().any(Waiter::may_join_batch);
        self.is_done = next.is_empty();
        state.is_served = !next.is_empty();
        next
    }

    fn spawn_batch(&self, waiters: Vec<Waiter>, turn: Turn) {
        let node = Arc::clone(&self.node);
        let queue = Arc::clone(&self.queue);
        let members = waiters.into_iter().filter_map(Waiter::into_applicant).collect();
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
    if others.len() >= TXN_BATCH_MEMBERS_MAX {
        return false;
    }
    match (&first.contender, &waiter.contender) {
        (Some(first), Some(own)) => {
            own.namespace == first.namespace
                && own.is_doubtful == first.is_doubtful
                && is_within_batch_limits(others, own)
        }
        (None, None) => {
            others.iter().all(|other| !other.claim.keys.conflicts_with(&waiter.claim.keys))
        }
        _ => false,
    }
}

/// Returns whether a batch is still small enough with one more member.
fn is_within_batch_limits(members: &[Waiter], further: &Contender) -> bool {
    let mut total = further.size;
    for member in members.iter().flat_map(|waiter| &waiter.contender) {
        total.ops += member.size.ops;
        total.bytes += member.size.bytes;
    }
    total.ops <= TXN_BATCH_OPS_MAX && total.bytes <= TXN_BYTES_MAX
}
