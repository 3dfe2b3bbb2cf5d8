//! The replication state of one namespace, which all of its streams on this node share.
//!
//! Operations arrive over several streams and may depend on each other. Operations from a peer must
//! not be sent back to it. Only one state sync may run at a time.
//!
//! Promises: an operation that arrived early is applied as soon as those before it are, whichever
//! stream brought them, and whatever its timestamp. What a peer is recorded to have, it has flushed. Relies on the
//! shard to refuse operations that cannot be applied yet.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock, Semaphore, SemaphorePermit};

use super::clock_skew::ClockSkew;
use super::message::ReplicaDigest;
use super::metrics::StreamMetrics;
use super::open_streams::OpenStreams;
use super::preferred_source::PreferredSources;
use super::rate_limit::RateLimiter;
use super::reorder_buffer::{ReorderBudget, ReorderBuffer, ReorderBufferFull};
use super::sites::Sites;
use crate::export::MergedSources;
use crate::legacy::loss_repair::LossRepair;
use crate::shard::Shard;
use crate::shard::types::ShardStopped;
use crate::stream::limits::STATE_SYNC_WAIT_MAX;
use tetrarch_model::NodeId;
use tetrarch_model::eventual::{Actor, Dot, Member, Op, Vector};
use tetrarch_runtime::{CollectBTree, Env, Instant};

/// The replication state of one namespace.
#[derive(Debug)]
pub struct NamespaceSync {
    pub(crate) shard: Shard,
    pub(crate) env: Env,
    pub(super) metrics: StreamMetrics,
    reorder_buffer: Mutex<ReorderBuffer>,
    skew: Mutex<ClockSkew>,
    preferred_sources: Mutex<PreferredSources>,
    pub(super) open_streams: Mutex<OpenStreams>,
    /// Locked before `peers`.
    pub(super) sites: Mutex<Sites>,
    peers: Mutex<BTreeMap<NodeId, PeerProgress>>,
    /// The rate limiters of the links to peers, each for all streams of its link.
    pacers: Mutex<BTreeMap<NodeId, RateLimiter>>,
    pub(super) syncing: Semaphore,
    /// The vector to which a running state sync leads.
    sync_to: Mutex<Option<Vector>>,
    /// Read-locked while operations are on their way to the shard.
    pub(super) under_way: RwLock<()>,
    /// The peers with a link from or to this node. Other peers report no vectors and digests.
    linked: Mutex<BTreeSet<NodeId>>,
    /// Peers for whose links a pass was requested.
    asked: Mutex<BTreeSet<NodeId>>,
    asking: Notify,
    /// Actors of other clusters, whose operations enter this cluster here.
    adopted: Mutex<BTreeSet<Actor>>,
    pub(crate) merged_sources: MergedSources,
    /// The operations of others that this node had when it began to leave the cluster.
    pub(super) received_before_leaving: Mutex<Option<Vector>>,
}

/// What is known of a peer in one namespace.
#[derive(Clone, Debug, Default)]
struct PeerProgress {
    has: Vector,
    /// A moment at which it lacked operations, and what this node had then. It still lacks some of it.
    behind: Option<(Instant, Arc<Vector>)>,
    /// Whether its rows differ although it has the same operations.
    differs: bool,
    loss_repair: LossRepair,
}

/// The result of receiving a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum IntakeResult {
    /// The batch was accepted, though some of its operations may wait.
    Taken,
    /// Too many operations would have waited: the stream must be opened again.
    Overflow,
}

/// The result of importing operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ImportedOps {
    /// Operations that were applied.
    pub(crate) applied: u64,
    /// Operations that were already known.
    pub(crate) known: u64,
    /// Operations that wait, from all sources.
    pub(crate) waiting: u64,
}

impl NamespaceSync {
    /// Creates the replication state of a shard.
    pub(super) fn new(shard: Shard, env: Env, metrics: StreamMetrics, all: &ReorderBudget) -> Self {
        Self {
            shard,
            env,
            metrics,
            reorder_buffer: Mutex::new(ReorderBuffer::new(all)),
            skew: Mutex::default(),
            preferred_sources: Mutex::default(),
            open_streams: Mutex::default(),
            sites: Mutex::default(),
            peers: Mutex::default(),
            pacers: Mutex::default(),
            syncing: Semaphore::new(1),
            sync_to: Mutex::default(),
            under_way: RwLock::default(),
            linked: Mutex::default(),
            asked: Mutex::default(),
            asking: Notify::new(),
            merged_sources: MergedSources::default(),
            adopted: Mutex::default(),
            received_before_leaving: Mutex::default(),
        }
    }

    /// Returns whether an actor belongs to this node's data directory, in this run or an earlier
    /// one.
    pub(super) fn is_own(&self, actor: Actor) -> bool {
        let own = self.shard.actor();
        (actor.node, actor.short_incarnation) == (own.node, own.short_incarnation)
    }

    /// Accepts operations from a peer.
    pub(super) async fn take(
        &self,
        from: NodeId,
        ops: Vec<Op>,
    ) -> Result<IntakeResult, ShardStopped> {
        let under_way = self.under_way.read().await;
        let fresh = self.filter_new(from, ops);
        let Ok(fresh) = fresh else { return Ok(IntakeResult::Overflow) };
        if !fresh.is_empty() {
            let received = self.shard.receive(fresh).await?;
            self.metrics.received.inc_by(received.applied);
            self.metrics.redundant.inc_by(received.known);
            if self.buffer(received.early).is_err() {
                return Ok(IntakeResult::Overflow);
            }
        }
        drop(under_way);
        self.apply_ready().await?;
        Ok(IntakeResult::Taken)
    }

    /// Accepts operations from an export file; `None` when too many would have to wait.
    pub(crate) async fn take_copied(
        &self,
        ops: Vec<Op>,
    ) -> Result<Option<ImportedOps>, ShardStopped> {
        let under_way = self.under_way.read().await;
        let before = self.shard.vector();
        let (mut fresh, mut late) = (Vec::with_capacity(ops.len()), Vec::new());
        let mut copied = ImportedOps::default();
        {
            let (now, wall_ms) = (self.env.clock.now(), self.env.clock.wall_ms());
            let sync_to = self.sync_to.lock();
            let mut skew = self.skew.lock();
            for op in ops {
                if before.covers(op.dot) {
                    copied.known += 1;
                    continue;
                }
                skew.record(&op, now, wall_ms);
                if covered_by_state_sync(sync_to.as_ref(), &op) {
                    late.push(op);
                } else {
                    fresh.push(op);
                }
            }
        }
        self.mark_foreign_actors(fresh.iter().chain(&late).map(|op| op.dot.actor));
        if !fresh.is_empty() {
            let received = self.shard.receive(fresh).await?;
            copied.applied = received.applied;
            copied.known += received.known;
            late.extend(received.early);
        }
        if self.buffer(late).is_err() {
            return Ok(None);
        }
        drop(under_way);
        self.apply_ready().await?;
        copied.waiting = u64::try_from(self.held()).unwrap_or(u64::MAX);
        Ok(Some(copied))
    }

    /// Marks actors from outside the cluster whose operations enter it here. This node sends these
    /// operations to the others at once, like its own. Otherwise the others would get them only
    /// after they were found to lack them.
    pub(crate) fn mark_foreign_actors(&self, actors: impl Iterator<Item = Actor>) {
        let members = self.shard.settings().members;
        let foreign = actors.filter(|actor| !members.all.contains(&Member::from(*actor)));
        self.adopted.lock().extend(foreign);
    }

    /// Returns whether an actor's operations enter the cluster here.
    pub(super) fn is_adopted(&self, actor: Actor) -> bool {
        self.adopted.lock().contains(&actor)
    }

    /// Returns the new operations of a batch that may be applied now; buffers those that must wait.
    fn filter_new(&self, from: NodeId, ops: Vec<Op>) -> Result<Vec<Op>, ReorderBufferFull> {
        let vector = self.shard.vector();
        let (now, wall_ms) = (self.env.clock.now(), self.env.clock.wall_ms());
        let mut reached = Vector::default();
        let mut fresh = Vec::with_capacity(ops.len());
        let mut late = Vec::new();
        {
            let sync_to = self.sync_to.lock();
            let (mut skew, reorder_buffer) = (self.skew.lock(), self.reorder_buffer.lock());
            let mut preferred_sources = self.preferred_sources.lock();
            for op in ops {
                let Dot { actor, counter } = op.dot;
                let known = reached.0.entry(actor).or_default();
                *known = (*known).max(counter);
                let is_new = !vector.covers(op.dot) && !reorder_buffer.has(&op);
                preferred_sources.record_arrival(actor, from, is_new, now);
                if !is_new {
                    self.metrics.redundant.inc();
                    continue;
                }
                skew.record(&op, now, wall_ms);
                if covered_by_state_sync(sync_to.as_ref(), &op) {
                    late.push(op);
                } else {
                    fresh.push(op);
                }
            }
        }
        // The peer sends only what it has flushed and applied, and has all before that.
        self.record_peer_vector(from, &reached);
        let needless = self.sites.lock().record_arrival(from, &reached);
        self.preferred_sources.lock().prune(needless);
        self.buffer(late)?;
        Ok(fresh)
    }

    fn buffer(&self, ops: Vec<Op>) -> Result<(), ReorderBufferFull> {
        let mut reorder_buffer = self.reorder_buffer.lock();
        let held = ops.into_iter().try_for_each(|op| reorder_buffer.add(op));
        drop(reorder_buffer);
        if held.is_err() {
            self.metrics.overflows.inc();
        }
        held
    }

    /// Applies the buffered operations that are due. The caller may cancel it at any time: what is
    /// taken out of the buffer is in the shard's queue before the next await.
    pub(crate) async fn apply_ready(&self) -> Result<(), ShardStopped> {
        loop {
            let _under_way = self.under_way.read().await;
            if self.held() == 0 {
                return Ok(());
            }
            let free_space = self.shard.reserve().await?;
            let ready = {
                let sync_to = self.sync_to.lock();
                let paused = |op: &Op| covered_by_state_sync(sync_to.as_ref(), op);
                self.reorder_buffer.lock().pop_ready(&self.shard.vector(), paused)
            };
            if ready.is_empty() {
                return Ok(());
            }
            let received = free_space.receive(ready).await?;
            self.metrics.received.inc_by(received.applied);
            // There was space for them a moment ago; what does not fit now will be sent again.
            if self.buffer(received.early).is_err() {
                return Ok(());
            }
        }
    }

    /// Returns the number of buffered operations.
    pub fn held(&self) -> usize {
        self.reorder_buffer.lock().len()
    }

    /// Returns the number of actors whose clocks are ahead.
    pub fn skewed(&self) -> usize {
        self.skew.lock().count(self.env.clock.now())
    }

    /// Returns the actors whose operations a source may stop sending.
    pub(super) fn take_pruned(&self, source: NodeId) -> Vec<Actor> {
        self.preferred_sources.lock().take_pruned(source)
    }

    /// Returns the actors of which a source has more than this node, and which it need not relay: their
    /// operations wait on the connection from their origin, or it is in another site and rows are arriving.
    pub(super) fn under_way_from_origin(&self, source: NodeId) -> Vec<Actor> {
        let (now, have) = (self.env.clock.now(), self.shard.vector());
        let has = self.peers.lock().get(&source).map(|peer| peer.has.clone()).unwrap_or_default();
        let lacking = has.0.into_iter().filter(|(actor, counter)| have.of(*actor) < *counter);
        if self.receives_rows() && self.sites.lock().is_remote(source) {
            return lacking.map(|(actor, _)| actor).collect();
        }
        let mut streams = self.open_streams.lock();
        let others = lacking.map(|(actor, _)| actor).filter(|actor| actor.node != source.0);
        others.filter(|actor| streams.is_delivering(NodeId(actor.node), now)).collect()
    }

    /// Records that the stream from a source has ended.
    pub(super) fn ended(&self, source: NodeId) {
        self.preferred_sources.lock().ended(source);
        self.open_streams.lock().ended(source);
    }

    /// Replaces what is known of a peer that begins to read: it may have lost its data since.
    pub(super) fn reset_peer(&self, peer: NodeId, vector: &Vector) {
        self.peers.lock().entry(peer).or_default().has = vector.clone();
        self.shard.inner.record_subscriber(peer, vector);
        self.shard.record_peer_vector(peer, vector.clone());
    }

    /// Records what a peer has.
    pub(super) fn record_peer_vector(&self, peer: NodeId, vector: &Vector) {
        let mut peers = self.peers.lock();
        let entry = peers.entry(peer).or_default();
        if entry.has.includes(vector) {
            return;
        }
        entry.has.join(vector);
        let has = entry.has.clone();
        drop(peers);
        self.shard.record_peer_vector(peer, has);
    }

    /// Returns what a peer is known to have.
    pub(super) fn peer_vector(&self, peer: NodeId) -> Vector {
        self.peers.lock().get(&peer).map(|entry| entry.has.clone()).unwrap_or_default()
    }

    /// Returns whether a peer is known to have all these operations.
    pub(super) fn is_known_to_have(&self, peer: NodeId, vector: &Vector) -> bool {
        self.peers.lock().get(&peer).is_some_and(|entry| entry.has.includes(vector))
    }

    /// Compares a peer's digests with this node's. Equal vectors must mean equal rows.
    pub(super) fn compare(&self, peer: NodeId, theirs: &ReplicaDigest) {
        self.record_peer_vector(peer, &theirs.vector);
        let Some(root) = theirs.root else { return };
        if *self.shard.vector() != theirs.vector {
            return;
        }
        let ours = self.state();
        if ours.vector != theirs.vector || ours.root.is_none() {
            return;
        }
        let differs = ours.root.is_some_and(|ours| self.have_diverged(ours, root));
        let in_losses = differs && ours.root.is_some_and(|(rows, _)| rows == root.0);
        let namespace = self.shard.namespace();
        if in_losses {
            tracing::error!(%namespace, %peer, "replicas have different records of lost writes: exchanging them");
        } else if differs {
            tracing::error!(%namespace, %peer, "replicas have equal operations but different rows");
        }
        let mut peers = self.peers.lock();
        let progress = peers.entry(peer).or_default();
        progress.differs = differs;
        progress.loss_repair.compared(in_losses, self.env.clock.now());
    }

    /// Returns whether a peer must get a state sync now, for the records of lost writes.
    pub(super) fn begin_loss_repair(&self, peer: NodeId) -> bool {
        let mut peers = self.peers.lock();
        peers.get_mut(&peer).is_some_and(|peer| peer.loss_repair.begin(self.env.clock.now()))
    }

    /// Returns whether digests of the same operations prove that two replicas have diverged.
    ///
    /// A write of another cluster may show that a loss was none, after some replicas have recorded it:
    /// that cluster acknowledged nothing here (rule R6). The rows are then equal, and the records differ.
    pub(super) fn have_diverged(&self, one: (u128, u128), other: (u128, u128)) -> bool {
        one.0 != other.0 || (one.1 != other.1 && !self.shard.has_foreign_writes())
    }

    /// Forgets peers that have left, whose last reports no longer count, and records those with a link.
    pub(super) fn set_peers(&self, nodes: &BTreeSet<NodeId>, linked: BTreeSet<NodeId>) {
        *self.linked.lock() = linked;
        self.peers.lock().retain(|node, _| nodes.contains(node));
        self.pacers.lock().retain(|node, _| nodes.contains(node));
    }

    /// Returns how long the sender must wait before it asks again to send these bytes to a peer.
    /// Zero means that it may send them now; only then do they count.
    pub(super) fn rate_limit(&self, peer: NodeId, rate: Option<u64>, bytes: usize) -> Duration {
        let Some(rate) = rate else { return Duration::ZERO };
        let now = self.env.clock.now();
        self.pacers.lock().entry(peer).or_default().wait(bytes, rate, now)
    }

    /// Returns whether a peer with a link has the same operations but different rows.
    pub fn diverged(&self) -> bool {
        let linked = self.linked.lock();
        self.peers.lock().iter().any(|(node, peer)| peer.differs && linked.contains(node))
    }

    /// Returns this node's vector and digests.
    pub(super) fn state(&self) -> ReplicaDigest {
        let (vector, root) = self.shard.vector_and_roots();
        ReplicaDigest { root, vector: (*vector).clone() }
    }

    /// Returns how many operations each peer with a link lacks, and since when it has lacked the oldest of
    /// them, at least. A peer that gets each write a moment later is not behind since the first write.
    pub(super) fn lags(&self) -> BTreeMap<NodeId, (u64, Option<Instant>)> {
        let (vector, now) = (self.shard.vector(), self.env.clock.now());
        let linked = self.linked.lock();
        let mut peers = self.peers.lock();
        let lag = |(&node, peer): (&NodeId, &mut PeerProgress)| {
            let ops = peer.has.missing(&vector);
            let open = peer.behind.take().filter(|(_, then)| !peer.has.includes(then));
            peer.behind = (ops > 0).then(|| open.unwrap_or_else(|| (now, Arc::clone(&vector))));
            (node, (ops, peer.behind.as_ref().map(|(since, _)| *since)))
        };
        peers.iter_mut().map(lag).filter(|(node, _)| linked.contains(node)).collect_btree()
    }

    /// Returns the permit for a state sync, if none is running.
    pub(super) fn may_sync(&self) -> Option<SemaphorePermit<'_>> {
        self.syncing.try_acquire().ok()
    }

    /// Waits for the permit for a state sync.
    pub(crate) async fn wait_for_sync_slot(&self) -> Option<SemaphorePermit<'_>> {
        self.syncing.acquire().await.ok()
    }

    /// Waits until no state sync is running, for a limited time.
    pub(super) async fn wait_for_sync_end(&self) {
        // The semaphore is never closed, and the caller needs no permit.
        drop(tokio::time::timeout(STATE_SYNC_WAIT_MAX, self.syncing.acquire()).await);
    }

    /// Holds back streamed operations that this vector covers, until the guard is dropped. They
    /// come with the rows only: an operation that wrote a version which the rows no longer have
    /// would bring it back for good (rule R7).
    pub(crate) async fn sync_to(&self, vector: &Vector) -> StateSyncGuard<'_> {
        let _none_under_way = self.under_way.write().await;
        *self.sync_to.lock() = Some(vector.clone());
        // A stream that was cancelled may have left operations in the shard's queue. A shard that has
        // stopped refuses the rows, too.
        drop(self.shard.receive(Vec::new()).await);
        StateSyncGuard(self)
    }

    /// Requests one pass over the link from a peer.
    pub fn request_pass(&self, from: NodeId) {
        self.asked.lock().insert(from);
        self.asking.notify_waiters();
    }

    /// Waits until a pass over the link from a peer is requested.
    pub(super) async fn wait_for_pass(&self, from: NodeId) {
        loop {
            let asking = self.asking.notified();
            tokio::pin!(asking);
            asking.as_mut().enable();
            if self.asked.lock().remove(&from) {
                return;
            }
            asking.await;
        }
    }
}

/// Marks a state sync as running until it is dropped.
#[derive(Debug)]
pub(crate) struct StateSyncGuard<'a>(&'a NamespaceSync);

impl Drop for StateSyncGuard<'_> {
    fn drop(&mut self) {
        *self.0.sync_to.lock() = None;
    }
}

fn covered_by_state_sync(sync_to: Option<&Vector>, op: &Op) -> bool {
    sync_to.is_some_and(|vector| vector.covers(op.dot))
}
