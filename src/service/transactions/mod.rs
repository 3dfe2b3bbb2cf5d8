//! Transactions across groups; `model::transaction` describes the protocol.
//!
//! ```text
//!   Service::txn ---> plan ---> coordinate ---> Prepare, Commit, Finish at the leaders
//!   leader: key_queues     commands and reads wait there for locks
//!   leader: resolver       ends the transactions that their coordinators have left
//! ```
//!
//! Promises: transactions are strictly serializable with all linearizable reads and writes of single keys.
//! Timers affect only how soon keys become free.

mod attempt;
pub(crate) mod coordinate;
pub(crate) mod key_queues;
mod open;
pub(crate) mod plan;
pub(crate) mod replay;
pub mod resolver;
pub(crate) mod snapshot;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

use tetrarch_consensus::ReadError;
use tetrarch_model::transaction::{Settle, TxnId, decode_table};
use tetrarch_model::{Command, GroupId, Slot};
use tetrarch_runtime::{Moment, Rng};

use self::key_queues::KeyQueues;
use crate::error::ServiceError;
use crate::keys::write::ProposalResult;
use crate::limits::TXN_FORGET_MAX;
use crate::routing::forward::GroupRequest;
use crate::routing::retry::{RoutedRequest, execute_with_retry};
use crate::routing::route::{RoutingTable, Target};
use crate::{Context, Coordinator};

/// What a node knows of transactions across groups, beside the rows of its groups.
#[derive(Debug, Default)]
pub(crate) struct Transactions {
    /// The transactions that this node coordinates now.
    running: Mutex<BTreeSet<TxnId>>,
    /// The id of the last one.
    last_id: Mutex<Option<u128>>,
    /// The finished transactions whose homes still have their decisions, with a slot of each home.
    finished: Mutex<BTreeMap<GroupId, (Slot, Vec<TxnId>)>>,
    pub(crate) queues: KeyQueues,
    /// Since when the oldest intent in the groups led here is known.
    pub(crate) oldest: Mutex<Option<Moment>>,
    snapshots: snapshot::SharedCut,
}

impl Transactions {
    /// Returns the id of a transaction that this node now works on. Ids count up from a random one, so that
    /// the rows of intents are neighbours.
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

    /// Notes decisions that a later command removes. The leader of the home finds those that do not fit.
    fn forget_later(&self, home: (GroupId, Slot), ids: impl IntoIterator<Item = TxnId>) {
        let mut finished = self.finished.lock();
        let (_, known) = finished.entry(home.0).or_insert((home.1, Vec::new()));
        known.extend(ids.into_iter().take(TXN_FORGET_MAX.saturating_sub(known.len())));
    }

    fn take_finished(&self, home: GroupId) -> Vec<TxnId> {
        self.finished.lock().remove(&home).map_or_else(Vec::new, |(_, ids)| ids)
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

    /// Proposes a command that ends transactions to the group of a slot, until it is applied.
    async fn settle_at(
        &self,
        slot: Slot,
        command: Settle,
        context: &Context,
    ) -> Result<ProposalResult, ServiceError> {
        let command: Bytes = Command::Settle(command).encode();
        let router = |_: &RoutingTable| {
            let (target, request) = (Target::Slot(slot), GroupRequest::Propose(command.clone()));
            Ok(RoutedRequest { target, request, repeatable: true, earlier: None })
        };
        // What is decided is carried out, whatever its client may do by now.
        let context = Context::new(context.deadline, context.request_id.clone());
        execute_with_retry(self, &context, &router).await?.proposal_result()
    }
}
