//! A shard: one eventual namespace as this node holds it.
//!
//! The coordinator, the streams and the shard's worker share it. All changes go through the
//! worker's queue; reads return what is flushed and applied.
//!
//! Promises: rows and the vector that is returned with them are of one moment. A full queue refuses
//! a client's write at once and lets the streams wait. Relies on `worker` for every change.

mod actors;
mod ages;
pub(crate) mod audit;
pub(crate) mod changed_keys;
pub(crate) mod commit_batch;
pub(crate) mod digests;
pub(crate) mod duplicates;
mod expiry;
mod expiry_clock;
mod fates;
pub(crate) mod idempotency;
mod invariants;
mod key_view;
mod local_write;
pub(crate) mod log_positions;
pub(crate) mod log_reader;
pub(crate) mod log_trim;
pub(crate) mod loss_records;
mod map_summaries;
pub mod offline;
pub(crate) mod open;
pub(crate) mod origins;
pub(crate) mod quota;
pub(crate) mod read;
mod removals;
mod removed_ranges;
pub mod replica_state;
pub(crate) mod request_sync;
mod resumption;
pub(crate) mod row_page;
pub(crate) mod rows;
pub(crate) mod stability;
pub(crate) mod state_sync;
pub(crate) mod sync_space;
mod take_backs;
pub mod types;
pub(crate) mod worker;
pub(crate) mod write_batch;
pub(crate) mod write_fence;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Mutex, RwLock};
use tokio::sync::{mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::clock_offsets::ClockOffsets;
use ages::Ages;
use digests::{ShardDigests, ShardStats};
use log_positions::LogPositions;
use replica_state::ReplicaState;
use rows::LocalHead;
use tetrarch_model::eventual::{
    Actor, DataType, Dot, Head, Member, Members, Op, StateSyncDone, Vector,
};
use tetrarch_model::{NamespaceId, NodeId};
use tetrarch_placement::NamespaceLimits;
use tetrarch_runtime::{Env, Instant, Tasks};
use tetrarch_storage::DiskRwLock;
use tetrarch_storage::log::Log;
use types::{Digest, LogStart, PeerVector, ReceiveResult, ShardStopped, SyncHeads, WriteRequest};
use worker::ShardCommand;
use write_batch::ShardRows;
use write_fence::AccessMode;

/// The part of the catalog that concerns a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardSettings {
    /// The members, which originate operations.
    pub members: Members,
    /// The nodes of these members, without those that leave the cluster.
    pub nodes: Arc<Vec<NodeId>>,
    /// The nodes whose copies of a write count for `?ack=N`: a node that leaves takes its copy with
    /// it.
    pub lasting: Arc<BTreeSet<NodeId>>,
    /// The members that were removed from the cluster. They send nothing more.
    pub removed: Arc<BTreeSet<Member>>,
    /// The read replicas whose duplicates the first member takes back.
    pub readers: Arc<BTreeSet<Member>>,
    /// Whether the links bring the writes of every node to every other one at any time.
    pub connects_all: bool,
    /// Whether this node accepts no client writes.
    pub is_reader: bool,
    /// The namespace's limits of keys and values.
    pub limits: NamespaceLimits,
    /// What clients may do, as far as the namespace is concerned.
    pub access_mode: AccessMode,
    /// What clients may do, as far as this node is concerned.
    pub replica_state: ReplicaState,
    /// Whether the catalog allows idempotency records in state syncs, which release 0.6.0 cannot decode.
    pub syncs_requests: bool,
    /// The catalog epoch of these settings.
    pub epoch: u64,
}

/// The flushed and applied state, which readers see.
#[derive(Debug)]
pub(super) struct VisibleState {
    pub(super) head: Head,
    pub(super) local_head: LocalHead,
    pub(super) vector: Arc<Vector>,
    pub(super) ages: Ages,
    /// The last write of a client, for each actor of this data directory.
    pub(super) accepted: Vector,
    pub(super) digests: ShardDigests,
    /// The index of the newest applied log entry.
    pub(super) index: u64,
    /// Whether anything but stability acks was applied since this node's last one.
    pub(super) needs_ack: bool,
    /// Whether something was applied that may make losses final.
    pub(super) check_stability: bool,
}

/// Counters since the node's start.
#[derive(Debug, Default)]
pub(super) struct ShardCounters {
    pub(super) ops: AtomicU64,
    pub(super) batches: AtomicU64,
    pub(super) refused: AtomicU64,
    pub(super) skewed: AtomicU64,
    pub(super) forks: AtomicU64,
    pub(super) duplicates: AtomicU64,
    pub(super) untracked: AtomicU64,
    pub(super) expired: AtomicU64,
    pub(super) log_bytes: AtomicU64,
    /// Buckets whose digest the last audit found to be wrong: a gauge, not a counter.
    pub(super) bad_buckets: AtomicU64,
}

/// The state that the handles and the worker share.
#[derive(Debug)]
pub(crate) struct ShardInner {
    pub(super) namespace: NamespaceId,
    pub(super) shard_rows: ShardRows,
    pub(super) log: Log,
    pub(super) env: Env,
    pub(super) clocks: Arc<ClockOffsets>,
    pub(super) settings: RwLock<ShardSettings>,
    /// The epoch of the catalog in the system group's checkpoint.
    pub(super) stored_epoch: Arc<AtomicU64>,
    /// The epoch of the first settings with the present members; changed under the lock of `settings`.
    pub(super) members_since: AtomicU64,
    /// When a member was last removed, as far as this run knows.
    pub(super) removed_at: Mutex<Instant>,
    /// Locked before the storage's own locks, and held as long as they are.
    pub(super) live: DiskRwLock<VisibleState>,
    /// Locked after `live`.
    removed_ranges: Mutex<removed_ranges::RemovedRanges>,
    pub(super) actor: Mutex<Actor>,
    resumption: Mutex<Option<resumption::Resumption>>,
    pub(super) log_positions: Mutex<LogPositions>,
    /// The first entries that readers will need; see `log_trim`.
    pub(super) log_holds: Mutex<BTreeMap<u64, u64>>,
    pub(super) visible_vector: watch::Sender<Arc<Vector>>,
    pub(super) peer_vectors: watch::Sender<BTreeMap<NodeId, PeerVector>>,
    /// Whether other nodes know operations of the present actor that this data directory lacks.
    pub(super) actor_forked: AtomicBool,
    /// Whether clients' writes are refused, and none that was accepted before is under way.
    pub(super) has_ended_writes: AtomicBool,
    pub(super) queue: mpsc::Sender<ShardCommand>,
    /// Whether the queue has a step of the expiry.
    is_expiry_queued: AtomicBool,
    /// Locked after `live` and `settings`.
    expiry_clock: Mutex<expiry_clock::ExpiryClock>,
    pub(super) waiting: Arc<AtomicUsize>,
    pub(super) stop: CancellationToken,
    /// Whether the stop is a clean one, after which the actor may continue.
    pub(super) is_clean_stop: AtomicBool,
    pub(super) ended: CancellationToken,
    pub(super) counts: ShardCounters,
    /// The bytes that the disk lacked for the last state sync, and when.
    refused_sync: Mutex<Option<(u64, Instant)>>,
}

/// The bytes of a queued write. They count until this is dropped.
#[derive(Debug)]
pub(crate) struct QueuedBytes {
    sum: Arc<AtomicUsize>,
    bytes: usize,
}

impl Drop for QueuedBytes {
    fn drop(&mut self) {
        self.sum.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// A handle to a shard; clones share it.
#[derive(Clone, Debug)]
pub struct Shard {
    pub(super) inner: Arc<ShardInner>,
    /// The time by which reads hide expired values, if it is not the present.
    fixed_time_ms: Option<u64>,
}

impl Shard {
    /// Returns the namespace.
    pub fn namespace(&self) -> NamespaceId {
        self.inner.namespace
    }

    /// Returns the data type of the values.
    pub fn data_type(&self) -> DataType {
        self.inner.shard_rows.data_type
    }

    /// Returns the actor that originates operations here. It changes when other nodes know more of
    /// its operations than this data directory.
    pub fn actor(&self) -> Actor {
        *self.inner.actor.lock()
    }

    /// Returns the data directory's identity, which all of its runs share.
    pub fn member(&self) -> Member {
        self.inner.shard_rows.member
    }

    /// Returns the nodes that originate operations and stay in the cluster.
    pub fn members(&self) -> Arc<Vec<NodeId>> {
        Arc::clone(&self.inner.settings.read().nodes)
    }

    /// Returns the shard's settings from the catalog.
    pub fn settings(&self) -> ShardSettings {
        self.inner.settings.read().clone()
    }

    /// Returns the namespace's limits of keys and values.
    pub(crate) fn limits(&self) -> NamespaceLimits {
        self.inner.settings.read().limits
    }

    /// Replaces the settings after a change of the catalog.
    pub fn set_settings(&self, settings: ShardSettings) {
        let state = settings.replica_state;
        let mut current = self.inner.settings.write();
        if current.removed != settings.removed {
            *self.inner.removed_at.lock() = self.inner.env.clock.now();
        }
        if current.members != settings.members {
            self.inner.members_since.store(settings.epoch, Ordering::Release);
        }
        *current = settings;
        drop(current);
        self.end_writes(state);
    }

    /// Receives operations of other nodes; returns when they are flushed and visible. The result
    /// contains those that cannot be applied yet.
    ///
    /// # Errors
    ///
    /// When the shard has stopped.
    pub async fn receive(&self, ops: Vec<Op>) -> Result<ReceiveResult, ShardStopped> {
        self.wait_for_disk().await?;
        self.request(|answer| ShardCommand::Receive(ops, answer)).await
    }

    /// Reserves a place in the worker's queue for operations of other nodes. A caller that is
    /// cancelled while it waits for the place loses none of them.
    ///
    /// # Errors
    ///
    /// When the shard has stopped.
    pub(super) async fn reserve(&self) -> Result<QueuePermit<'_>, ShardStopped> {
        Ok(QueuePermit(self.inner.queue.reserve().await.map_err(|_closed| stopped())?))
    }

    /// Completes a state sync: all that its source had applied at the beginning is here (rule R1).
    /// `vector` is that of the first page; `heads` were taken before that page.
    ///
    /// # Errors
    ///
    /// When the shard has stopped.
    pub async fn finish_state_sync(
        &self,
        vector: Vector,
        heads: SyncHeads,
    ) -> Result<(), ShardStopped> {
        let reached =
            StateSyncDone { vector, stability_acks: heads.stability_acks, hlc: heads.hlc };
        self.request(|answer| ShardCommand::FinishStateSync(reached, answer)).await
    }

    /// Sends a command and waits for its result, without a time limit.
    pub(super) async fn request<T>(
        &self,
        command: impl FnOnce(oneshot::Sender<Result<T, ShardStopped>>) -> ShardCommand,
    ) -> Result<T, ShardStopped> {
        let (answer, answered) = oneshot::channel();
        let sent = self.inner.queue.send(command(answer)).await;
        sent.map_err(|_closed| stopped())?;
        answered.await.unwrap_or_else(|_gone| Err(stopped()))
    }

    /// Returns the vector of what is flushed and applied here.
    pub fn vector(&self) -> Arc<Vector> {
        Arc::clone(&self.inner.live.read().vector)
    }

    /// Returns a receiver that follows [`Shard::vector`].
    pub fn vectors(&self) -> watch::Receiver<Arc<Vector>> {
        self.inner.visible_vector.subscribe()
    }

    /// Returns the node's tasks.
    pub(crate) fn tasks(&self) -> Tasks {
        self.inner.env.tasks.clone()
    }

    /// Returns what is known of the other members, for the end of a state sync from here. The
    /// source must take it before the first page.
    pub fn heads(&self) -> SyncHeads {
        let live = self.inner.live.read();
        SyncHeads { stability_acks: live.head.stability_acks.clone(), hlc: live.head.hlc }
    }

    /// Returns the digest of all that is visible.
    pub fn digest(&self) -> Digest {
        let live = self.inner.live.read();
        Digest {
            vector: Arc::clone(&live.vector),
            settled: live.local_head.partial_sync.0.is_empty(),
            root: live.digests.roots().0,
            buckets: live.digests.buckets.to_vec(),
            losses: live.digests.losses.to_vec(),
        }
    }

    /// Returns the vector, with the digests of the rows and of the losses at that moment; none during a state sync.
    pub(crate) fn vector_and_roots(&self) -> (Arc<Vector>, Option<(u128, u128)>) {
        let live = self.inner.live.read();
        let is_settled = live.local_head.partial_sync.0.is_empty();
        (Arc::clone(&live.vector), is_settled.then(|| live.digests.roots()))
    }

    /// Returns the shard's statistics.
    pub fn stats(&self) -> ShardStats {
        self.inner.live.read().digests.stats
    }

    /// Returns where the log begins for readers.
    pub fn base(&self) -> LogStart {
        self.inner.log_positions.lock().base().clone()
    }

    /// Returns the index of the newest applied log entry.
    pub fn log_tail(&self) -> u64 {
        self.inner.live.read().index
    }

    /// Returns the first log entry that a reader with this vector may lack; `None` if the reader
    /// needs a state sync (rule R2).
    pub fn first_missing_entry(&self, has: &Vector) -> Option<u64> {
        self.inner.log_positions.lock().first_missing_entry(has)
    }

    /// Records what another node has flushed and applied.
    pub fn record_peer_vector(&self, node: NodeId, vector: Vector) {
        let actor = self.actor();
        if vector.of(actor) > self.vector().of(actor) {
            self.inner.actor_forked.store(true, Ordering::Release);
        }
        let known = PeerVector { vector: Arc::new(vector), at: self.inner.env.clock.now() };
        self.inner.peer_vectors.send_modify(|all| drop(all.insert(node, known)));
    }

    /// Returns how many operations another node has and this one lacks, at most.
    pub fn lag_ops(&self) -> u64 {
        let (vector, peers) = (self.vector(), self.peer_vectors());
        peers.values().map(|peer| vector.missing(&peer.vector)).max().unwrap_or(0)
    }

    /// Returns the last known vector of each other node.
    pub fn peer_vectors(&self) -> BTreeMap<NodeId, PeerVector> {
        self.inner.peer_vectors.borrow().clone()
    }

    /// Waits until `nodes` nodes, this one included, have an operation; returns whether they do.
    pub async fn wait_for_acks(&self, dot: Dot, nodes: usize, deadline: Instant) -> bool {
        let mut known = self.inner.peer_vectors.subscribe();
        let others = nodes.saturating_sub(1);
        let enough = known.wait_for(|all| {
            let lasting = &self.inner.settings.read().lasting;
            let has = all.iter().filter(|(_, known)| known.vector.covers(dot));
            has.filter(|(node, _)| lasting.contains(node)).count() >= others
        });
        self.in_time(enough, deadline).await
    }

    /// Waits until all that the vector covers is visible here; returns whether it is.
    pub async fn wait_for(&self, vector: &Vector, deadline: Instant) -> bool {
        let mut seen = self.inner.visible_vector.subscribe();
        let enough = seen.wait_for(|seen| seen.includes(vector));
        self.in_time(enough, deadline).await
    }

    /// Returns whether a future completes before the deadline, and before the node's clients are
    /// sent elsewhere.
    async fn in_time<T, E>(
        &self,
        coming: impl Future<Output = Result<T, E>>,
        deadline: Instant,
    ) -> bool {
        let remaining = deadline.since(self.inner.env.clock.now());
        tokio::select! {
            biased;
            came = tokio::time::timeout(remaining, coming) => matches!(came, Ok(Ok(_))),
            () = self.inner.env.tasks.retries_ended() => false,
        }
    }

    /// Sends the worker a tick if something is due.
    pub(super) fn tick(&self) {
        if self.inner.is_stored_time_outdated() || self.stats().expiring > 0 {
            self.inner.queue_expiry();
        }
        let is_due = {
            let live = self.inner.live.read();
            // A shard without operations never writes an ack.
            let has_news = live.needs_ack && !live.vector.0.is_empty();
            has_news || live.check_stability || self.needs_ack(&live.head)
        };
        if is_due {
            // A full queue has other work; the next tick comes soon.
            drop(self.inner.queue.try_send(ShardCommand::Tick));
        }
    }

    /// Returns whether this node's last stability ack was made under another list of members.
    fn needs_ack(&self, head: &Head) -> bool {
        let settings = self.inner.settings.read();
        let ack = head.stability_acks.get(&self.inner.shard_rows.member);
        !head.vector.0.is_empty() && ack.is_none_or(|ack| ack.members != settings.members.version)
    }

    /// Stops the worker. After a clean stop the actor may continue at the next start.
    pub(super) async fn close(&self, clean: bool) {
        self.inner.is_clean_stop.store(clean, Ordering::Release);
        self.inner.stop.cancel();
        self.inner.ended.cancelled().await;
    }
}

impl WriteRequest {
    /// Returns the approximate memory that the request takes.
    fn bytes(&self) -> usize {
        self.key.len() + worker::change_bytes(&self.change) + 256
    }
}

/// A reserved place in a shard's queue.
#[derive(Debug)]
pub(super) struct QueuePermit<'a>(mpsc::Permit<'a, ShardCommand>);

impl QueuePermit<'_> {
    /// Sends operations as [`Shard::receive`] does. They are in the queue when this returns,
    /// whether or not the caller awaits the result.
    pub(super) fn receive(
        self,
        ops: Vec<Op>,
    ) -> impl Future<Output = Result<ReceiveResult, ShardStopped>> + use<> {
        let (answer, answered) = oneshot::channel();
        self.0.send(ShardCommand::Receive(ops, answer));
        async { answered.await.unwrap_or_else(|_gone| Err(stopped())) }
    }
}

/// Returns the error for a shard whose worker has ended.
pub(super) fn stopped() -> ShardStopped {
    ShardStopped { reason: "the namespace is gone, or the node stops".to_owned() }
}
