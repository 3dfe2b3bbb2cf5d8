//! Transactions across groups: two-phase commit with locks. `model::transaction` has the commands and the rows.
//!
//! **The protocol** (`plan`, `coordinate`, `settle`). The node that receives a transaction is its *coordinator*. It
//! divides the transaction into one *part* for each group. The group of the lowest slot is the *primary*, and the
//! others are *participants*. In one *attempt*, each participant locks its keys, stores its changes as an *intent*, and
//! votes (`Prepare`). The primary then logs the *decision* (`Commit`), which is the commit point. To *settle* is to
//! carry the decision out: `Finish` applies an intent, `Release` drops it, and `Forget` at last removes the decision.
//!
//! **Contention at the coordinator** (`admission`, `turns`, `batch`). Locks are held for several Raft round trips, so
//! the transactions of one node that need the same keys queue before they take any. A `Claim` registers the keys of a
//! transaction, so that others find its queue. A *turn* is the right to make an attempt. Waiting transactions usually
//! share a turn as the *members* of a *batch*, with one round of locks and one decision. A waiter that may join a batch
//! is a `Contender`. Within a batch it is a `Seat`, which collects the *ballot* (the vote) of each participant and a
//! `Verdict`: committed, or declined by a group. A `Call` ends the wait of a transaction:
//!
//! ```text
//!   Turn       make an attempt by yourself now
//!   Ended      a batch has made the attempt: here is the result or the failure
//!   Again      queue again
//!   Doubtful   queue again, with others that were rejected on top of writes that did not commit
//!   Alone      queue again, and join no batch: for a repetition, or to find your own error
//!   TooLate    give up: the queue is full, or the turn would end after the deadline
//! ```
//!
//! **At the leaders.** Commands and reads that meet a lock wait in `key_queues`. The `resolver` finds intents whose
//! coordinator has gone, asks the primary for the decision, and settles them. Without a decision, the primary aborts.
//!
//! `replay` answers a repeated request from the groups' idempotency records. `snapshot` finds one index of each group
//! at which a scan sees each transaction whole or not at all.
//!
//! Promises: transactions are strictly serializable with all linearizable reads and writes of single keys.
//! Timers affect only how soon keys become free.

mod admission;
mod attempt;
mod batch;
pub(crate) mod coordinate;
mod failure;
pub(crate) mod key_queues;
mod marking;
mod open;
pub(crate) mod plan;
pub(crate) mod replay;
pub mod resolver;
mod settle;
pub(crate) mod snapshot;
mod turns;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use tetrarch_consensus::ReadError;
use tetrarch_model::transaction::{TxnId, decode_table};
use tetrarch_model::{GroupId, Slot};
use tetrarch_runtime::{Instant, Rng};

use self::key_queues::KeyQueues;
use crate::Coordinator;
use crate::limits::TXN_FORGET_MAX;

/// What a node knows of transactions across groups, beside the rows of its groups.
#[derive(Debug, Default)]
pub struct Transactions {
    /// The transactions that this node coordinates now.
    running: Mutex<BTreeSet<TxnId>>,
    /// The id of the last one.
    last_id: Mutex<Option<u128>>,
    /// The finished transactions whose primaries still have their decisions, with a slot of each primary.
    finished: Mutex<BTreeMap<GroupId, (Slot, Vec<TxnId>)>>,
    pub(crate) queues: KeyQueues,
    turns: turns::TurnQueues,
    /// Since when the oldest intent in the groups led here is known.
    pub oldest: Mutex<Option<Instant>>,
    snapshots: snapshot::SharedCut,
}

impl Transactions {
    /// Returns the id of a transaction that this node now works on. Ids count up from a random one, so that
    /// the rows of intents are neighbours, and in the order of their batch.
    fn begin(&self, rng: &Rng) -> TxnId {
        let mut last = self.last_id.lock();
        let random = || u128::from(rng.next()) << 64 | u128::from(rng.next());
        let next = last.map_or_else(random, |id| id.wrapping_add(1));
        let id = TxnId(last.insert(next).to_be_bytes());
        self.running.lock().insert(id);
        id
    }

    /// Returns whether this node still works on a transaction.
    pub(crate) fn is_running(&self, id: TxnId) -> bool {
        self.running.lock().contains(&id)
    }

    /// Notes decisions that a later command removes. The leader of the primary finds those that do not fit.
    fn forget_later(&self, primary: (GroupId, Slot), ids: impl IntoIterator<Item = TxnId>) {
        let mut finished = self.finished.lock();
        let (_, known) = finished.entry(primary.0).or_insert((primary.1, Vec::new()));
        known.extend(ids.into_iter().take(TXN_FORGET_MAX.saturating_sub(known.len())));
    }

    fn take_finished(&self, primary: GroupId) -> Vec<TxnId> {
        self.finished.lock().remove(&primary).map_or_else(Vec::new, |(_, ids)| ids)
    }
}

impl Coordinator {
    /// Returns a table of the local replica's transactions, with the index that it reflects.
    pub(crate) fn table<T: DeserializeOwned + Default>(
        &self,
        group: GroupId,
        key: &[u8],
    ) -> Result<(T, u64), ReadError> {
        let row = self.groups.get(group, key)?;
        let table = decode_table(row.value.as_ref());
        Ok((table.map_err(|error| ReadError::Stopped { reason: error.to_string() })?, row.index))
    }
}
