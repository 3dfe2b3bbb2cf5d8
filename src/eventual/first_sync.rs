//! The eventual namespaces that this node got by joining the cluster and has not received yet.
//!
//! A node that joins opens every existing namespace without its rows. Until it has received them it
//! must not answer that a key does not exist. Promises: the list is durable before the first of
//! these namespaces is opened, and a namespace is removed from it only when it is received. So a
//! restart in between changes nothing. A namespace that is created later is never in the list.
//! Relies on the catalog: a node is `joining` when it is added, and a founding member never is.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::shard::open::ShardLog;
use crate::shard::replica_state::ReplicaState;
use crate::shard::types::ReadError;
use tetrarch_model::{NamespaceId, NodeId, codec};
use tetrarch_placement::links::{holders, links};
use tetrarch_placement::{Catalog, Mode, NamespaceEntry, NodeState};
use tetrarch_runtime::limits::EVENTUAL_GROUP_BASE;
use tetrarch_runtime::{CollectBTree, Tasks};
use tetrarch_storage::GroupId;
use tetrarch_storage::log::{EncodedLogId, Entry, Log, OfflineLog};

/// The group of the log that keeps the list: that of namespace 0, which never exists.
const GROUP: GroupId = EVENTUAL_GROUP_BASE;

const WHAT: &str = "the list of namespaces to receive after joining";

/// The list of a node that joined.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct JoinRecord {
    /// The epoch of the first known catalog that has this node; `None` before.
    member_since: Option<u64>,
    /// The namespaces that were there then and are not received yet.
    awaited: BTreeSet<NamespaceId>,
}

/// The namespaces that this node has to receive.
#[derive(Debug)]
pub(crate) struct FirstSyncs {
    log: Log,
    /// `None` on a founding member, and before the log is read.
    record: Mutex<Option<JoinRecord>>,
    /// Whether the namespaces of a catalog that has this node were opened.
    are_open: AtomicBool,
}

/// Returns the ids of all eventual namespaces.
fn eventual(catalog: &Catalog) -> BTreeSet<NamespaceId> {
    let entries = catalog.entries().filter(|entry| entry.mode == Mode::Eventual);
    entries.map(|entry| entry.id).collect_btree()
}

/// Returns whether a node joins a cluster that may have eventual namespaces. A catalog that is older
/// than the node's entry may also be older than those.
fn may_get_namespaces(catalog: &Catalog, me: NodeId) -> bool {
    match catalog.nodes.get(&me) {
        Some(entry) => entry.state == NodeState::Joining && !eventual(catalog).is_empty(),
        None => catalog.is_founded(),
    }
}

/// Returns the list as of a catalog.
fn updated(known: Option<&JoinRecord>, catalog: &Catalog, me: NodeId) -> Option<JoinRecord> {
    let state = catalog.nodes.get(&me).map(|entry| entry.state);
    match known {
        Some(known) if known.member_since.is_some() => {
            // After a crash the catalog may be older than the list, and lack some namespaces yet.
            let there = eventual(catalog);
            let is_left = |id: &NamespaceId| there.contains(id) || *id >= catalog.next_namespace;
            let awaited = known.awaited.iter().copied().filter(is_left).collect_btree();
            Some(JoinRecord { awaited, ..known.clone() })
        }
        None if !matches!(state, None | Some(NodeState::Joining)) => None,
        // A node that joins may receive old catalogs first, which do not have it.
        _ => {
            let member_since = state.map(|_| catalog.epoch);
            Some(JoinRecord { member_since, awaited: eventual(catalog) })
        }
    }
}

/// Returns the namespaces that a stopped node had not received.
///
/// # Errors
///
/// When the list cannot be read.
pub fn not_received(log: &OfflineLog) -> Result<BTreeSet<NamespaceId>, ReadError> {
    Ok(read(log)?.map(|record| record.awaited).unwrap_or_default())
}

fn read(log: &impl ShardLog) -> Result<Option<JoinRecord>, ReadError> {
    let Some(last) = log.group_state(GROUP).last_index else { return Ok(None) };
    let entries = log.entries(GROUP, last, last + 1)?;
    let Some(entry) = entries.first() else {
        return Err(ReadError { reason: format!("{WHAT} is missing in the log") });
    };
    Ok(Some(codec::decode_whole(WHAT, &entry.bytes)?))
}

impl FirstSyncs {
    pub(crate) fn new(log: Log) -> Self {
        Self { log, record: Mutex::default(), are_open: AtomicBool::new(false) }
    }

    /// Updates the list to a catalog; returns when it is durable.
    pub(crate) async fn follow(
        &self,
        catalog: &Catalog,
        me: NodeId,
        tasks: &Tasks,
    ) -> Result<(), ReadError> {
        if !catalog.is_founded() {
            return Ok(());
        }
        if self.record.lock().is_none() && self.log.state(GROUP).last_index.is_some() {
            let log = self.log.clone();
            let stored = tasks.blocking(move || read(&log)).await?;
            *self.record.lock() = stored;
        }
        let next = updated(self.record.lock().as_ref(), catalog, me);
        self.store(next).await
    }

    /// Removes received namespaces; returns when that is durable.
    pub(crate) async fn finish(&self, received: &BTreeSet<NamespaceId>) -> Result<(), ReadError> {
        let mut next = self.record.lock().clone();
        if let Some(record) = &mut next {
            record.awaited.retain(|namespace| !received.contains(namespace));
        }
        self.store(next).await
    }

    /// The caller ensures that only one change is made at a time.
    async fn store(&self, next: Option<JoinRecord>) -> Result<(), ReadError> {
        let Some(next) = next.filter(|next| self.record.lock().as_ref() != Some(next)) else {
            return Ok(());
        };
        let last = self.log.state(GROUP).last_index.unwrap_or(0);
        let bytes = codec::encode_whole(&next, next.awaited.len() * 3);
        let (done, flushed) = oneshot::channel();
        let entry = Entry { index: last + 1, bytes };
        self.log.append(GROUP, vec![entry], Box::new(move |result| drop(done.send(result))));
        let flushed = flushed.await;
        let flushed = flushed.map_err(|_gone| ReadError { reason: "the log is closed".to_owned() });
        flushed?.map_err(|error| ReadError { reason: error.to_string() })?;
        if last > 0 {
            let before = EncodedLogId { index: last, bytes: Bytes::new() };
            self.log.purge(GROUP, before, Box::new(|_result| {}));
        }
        *self.record.lock() = Some(next);
        Ok(())
    }

    /// Records that all namespaces of a catalog are open.
    pub(crate) fn opened(&self, catalog: &Catalog, me: NodeId) {
        self.are_open.fetch_or(catalog.nodes.contains_key(&me), Ordering::AcqRel);
    }

    /// Returns whether this node joins and has not opened the namespaces that it got with that.
    pub(crate) fn is_opening(&self, catalog: &Catalog, me: NodeId) -> bool {
        !self.are_open.load(Ordering::Acquire) && may_get_namespaces(catalog, me)
    }

    /// Returns the epoch of the first known catalog that had this node.
    pub(crate) fn member_since(&self) -> u64 {
        self.record.lock().as_ref().and_then(|record| record.member_since).unwrap_or(0)
    }

    /// Returns what the replica of a namespace does for clients.
    pub(crate) fn replica_state(
        &self,
        catalog: &Catalog,
        entry: &NamespaceEntry,
        me: NodeId,
    ) -> ReplicaState {
        let record = self.record.lock();
        if !record.as_ref().is_some_and(|record| record.awaited.contains(&entry.id)) {
            return state_of_complete(catalog, me);
        }
        let holders = holders(&catalog.nodes);
        let links = links(&catalog.topology_of(entry), &holders);
        let receives = links.iter().any(|link| link.to == me);
        if receives || holders.iter().all(|node| *node == me) {
            return ReplicaState::Receiving;
        }
        // Links from this node alone were made on purpose: the others read its writes.
        if links.iter().any(|link| link.from == me) {
            return state_of_complete(catalog, me);
        }
        ReplicaState::Unlinked
    }
}

/// Returns what a node does for clients of the namespaces that it has received.
pub(crate) fn state_of_complete(catalog: &Catalog, me: NodeId) -> ReplicaState {
    match catalog.nodes.get(&me).map(|entry| entry.state) {
        // A node that was removed may learn of it before the others disconnect it: what it accepted
        // then would reach none of them.
        Some(NodeState::Leaving | NodeState::Replaced { .. } | NodeState::Removed) => {
            ReplicaState::Leaving
        }
        _ => ReplicaState::Complete,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catalog_from_before_the_join_says_nothing_of_namespaces() {
        let mut catalog = Catalog::default();
        assert!(!may_get_namespaces(&catalog, NodeId(4)), "no cluster is founded");
        catalog.epoch = 1;
        assert!(may_get_namespaces(&catalog, NodeId(4)));
    }
}
