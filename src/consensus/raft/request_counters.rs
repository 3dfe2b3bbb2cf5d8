//! Counts the requests of a group, from which the driver of replica changes computes its load.
//!
//! The unit is one small request. Each write of a batch or transaction counts as one, and so does
//! each [`LOAD_BYTES_PER_REQUEST`] of a command or of a row that is read.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::limits::LOAD_BYTES_PER_REQUEST;
use tetrarch_model::etcd::EtcdOp;
use tetrarch_model::{Action, Command, NodeId};

/// The requests of one replica since its start.
#[derive(Debug, Default)]
pub struct RequestCounters {
    writes: AtomicU64,
    large_reads: AtomicU64,
    forwarded: Mutex<BTreeMap<NodeId, u64>>,
}

/// Returns as how many small writes a command counts whose encoding has this length.
pub fn writes_of(command: &Command, bytes: usize) -> u64 {
    let operations = match command.request().map(|request| &request.action) {
        Some(Action::Many(_, operations) | Action::KeyedMany(_, operations, _)) => operations.len(),
        Some(Action::Load(_, load)) => load.slots.len(),
        Some(Action::Etcd(asked)) => match &asked.op {
            EtcdOp::Txn(txn) => txn.then.len().max(txn.or_else.len()),
            EtcdOp::Load(keys) => keys.len(),
            _ => 1,
        },
        Some(action @ Action::Batch(..)) => action.txns().map(|(_, txn)| txn.then.len()).sum(),
        Some(action) => action.txn().map_or(1, |(_, txn)| txn.then.len().max(txn.or_else.len())),
        None => 1,
    };
    (operations.max(1) + bytes / LOAD_BYTES_PER_REQUEST) as u64
}

impl RequestCounters {
    pub(super) fn count_applied(&self, writes: u64) {
        self.writes.fetch_add(writes, Ordering::Relaxed);
    }

    /// Counts the bytes of a row that was read.
    pub(super) fn count_read(&self, bytes: usize) {
        if bytes >= LOAD_BYTES_PER_REQUEST {
            self.large_reads.fetch_add((bytes / LOAD_BYTES_PER_REQUEST) as u64, Ordering::Relaxed);
        }
    }

    /// Counts writes that another node has forwarded.
    pub fn count_forwarded(&self, from: NodeId, writes: u64) {
        *self.forwarded.lock().entry(from).or_default() += writes;
    }

    /// Returns the writes that were applied.
    pub(crate) fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    /// Returns the reads that the bytes of large rows add.
    pub(crate) fn large_reads(&self) -> u64 {
        self.large_reads.load(Ordering::Relaxed)
    }

    /// Returns the writes that each other node has forwarded.
    pub(crate) fn forwarded(&self) -> BTreeMap<NodeId, u64> {
        self.forwarded.lock().clone()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use bytes::Bytes;

    use super::*;
    use crate::membership::node_report::{self, LeaderReport};
    use crate::raft::groups::Groups;
    use crate::testing::{WAIT_MAX, test_env, test_node};
    use tetrarch_model::{
        GroupId, KeyExpiry, KeyOp, NamespaceId, NamespaceSpec, Precondition, Request, ReturnRow,
        Slot, SlotRange, WriteOp, data_key,
    };
    use tetrarch_peer::MemoryNetwork;

    const ID: GroupId = GroupId(1);
    const NAMESPACE: NamespaceSpec = NamespaceSpec {
        id: NamespaceId(1),
        ordered: false,
        recorded: false,
        quota: None,
        value_bytes_max: u64::MAX,
    };

    fn batch(keys: u8, value_bytes: usize) -> Bytes {
        let put = |key| KeyOp {
            slot: Slot::of_hash(0),
            key: Bytes::from(vec![key]),
            precondition: Precondition::None,
            op: WriteOp::Put {
                value: Bytes::from(vec![0; value_bytes]),
                content_type: None,
                expiry: KeyExpiry::None,
            },
            return_row: ReturnRow::Nothing,
        };
        let action = Action::Many(NAMESPACE, (0..keys).map(put).collect());
        Command::Request(Request { epoch: 1, at_ms: 0, idempotency_key: None, action }).encode()
    }

    #[tokio::test(start_paused = true)]
    async fn report_counts_the_writes_of_batches_and_their_bytes() {
        let (config, _rpc_server) = test_node(&MemoryNetwork::new(1), NodeId(1), test_env());
        let groups = Groups::new(config).unwrap();
        let group = groups.open(ID).await.unwrap();
        group.raft().initialize(BTreeSet::from([1])).await.unwrap();
        group.watch_leader().wait_for(Option::is_some).await.unwrap();
        let ranges = vec![SlotRange { first: Slot::of_hash(0), last: Slot::of_hash(0) }];
        let ownership = Command::SetOwnership { ranges, epoch: 1 }.encode();
        for command in [ownership, batch(100, 1)] {
            groups.propose(ID, command, groups.env().clock.now() + WAIT_MAX).await.unwrap();
        }
        let writes = |bytes: Bytes| writes_of(&Command::decode(&bytes).unwrap(), bytes.len());
        group.requests().count_forwarded(NodeId(3), writes(batch(100, 1)));
        // The log of a test node takes no entry of this size.
        group.requests().count_forwarded(NodeId(4), writes(batch(1, 10 * LOAD_BYTES_PER_REQUEST)));
        group.requests().count_read(10 * LOAD_BYTES_PER_REQUEST);
        groups.get(ID, &data_key(NAMESPACE.id, &[0])).unwrap().value.unwrap();
        let forwarded = BTreeMap::from([(NodeId(3), 100), (NodeId(4), 11)]);
        let expected = LeaderReport { writes: 1 + 100, reads: 10, forwarded };
        assert_eq!(node_report::here(&groups).replicas[0].led, Some(expected));
    }
}
