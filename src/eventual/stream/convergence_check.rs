//! Checks whether the replicas of a namespace are the same, and if not, how they differ.
//!
//! The check asks all members for their vectors and digests. Promises: `Converged` means that every
//! member has answered, with the same operations and the same rows. `Diverged` means that two had
//! the same operations but different rows, which must never happen. Members that did not answer are
//! named. Relies on digests that are taken together with their vectors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::message::ReplicaDigest;
use super::namespace_sync::NamespaceSync;
use super::rpc_channels::{BUCKET_DIGESTS, OLDEST_MISSING, REPLICA_STATE};
use super::supervisor::Streams;
use crate::decode_op;
use crate::stream::limits::{CONVERGENCE_CALL_MAX, OLDEST_LOOK_BYTES, STREAM_BATCH_BYTES};
use tetrarch_model::eventual::Vector;
use tetrarch_model::{NamespaceId, NodeId};
use tetrarch_peer::{CallChannel, Rejected};
use tetrarch_runtime::{CollectBTree, Instant, boxed};

/// What a node reports of its replica besides the digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplicaStatus {
    /// Whether the node has received the namespace and originates operations.
    pub is_complete: bool,
    /// The epoch of the catalog whose members the node's later stability acks confirm.
    pub epoch: Option<u64>,
    /// The number of its cells.
    pub cells: u64,
    /// The bytes of its rows. They follow the other fields; release 0.6.0 sends none.
    #[serde(skip)]
    pub row_bytes: Option<u64>,
}

/// The result of a convergence check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConvergenceReport {
    /// The state of the namespace.
    pub state: ConvergenceState,
    /// All members.
    pub members: Vec<MemberState>,
    /// Which members lack operations that another one has.
    pub lags: Vec<ReplicationLag>,
    /// Key buckets in which replicas differ although they have the same operations.
    pub buckets: BTreeSet<u16>,
}

/// What a check has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConvergenceState {
    /// All have the same operations and rows.
    Converged,
    /// Some lack operations that others have.
    Lagging,
    /// Some have the same operations but different rows. This must never happen.
    Diverged,
    /// Those that answered agree, but some did not answer.
    Unknown,
}

/// The state of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberState {
    /// The node.
    pub node: NodeId,
    /// Its vector; `None` if it did not answer.
    pub vector: Option<Vector>,
    /// The digests of its rows and losses; `None` without an answer, and during a state sync.
    pub root: Option<(u128, u128)>,
}

/// The operations that one member has and another lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationLag {
    /// The member that has them.
    pub from: NodeId,
    /// The member that lacks them.
    pub to: NodeId,
    /// The number of operations.
    pub missing: u64,
    /// The age of the oldest one; `None` if it is no longer in the log.
    pub age: Option<Duration>,
}

impl Streams {
    /// Compares all members of a namespace. `None` if the namespace is not open here.
    #[boxed]
    pub async fn convergence(
        &self,
        namespace: NamespaceId,
        deadline: Instant,
    ) -> Option<ConvergenceReport> {
        let sync = self.namespace_sync(namespace)?;
        let others: Vec<NodeId> = self.others().into_iter().collect();
        let asked = others.iter().map(|&node| async move {
            let state = self.ask(node, &REPLICA_STATE, &namespace, deadline).await;
            (node, state.map(|(digest, _)| digest))
        });
        let own = tokio::time::timeout(self.call_timeout(deadline), state(&sync));
        let (of_others, own) = tokio::join!(join_all(asked), own);
        let mut states: BTreeMap<NodeId, Option<ReplicaDigest>> =
            of_others.into_iter().collect_btree();
        states.insert(self.me(), own.ok().map(|(digest, _)| digest));
        let known: Vec<(NodeId, &ReplicaDigest)> =
            states.iter().filter_map(|(&node, state)| Some((node, state.as_ref()?))).collect();
        let lags = self.lags(namespace, &sync, &known, deadline).await;
        let differing = differing(&known, |one, other| sync.have_diverged(one, other));
        let mut buckets = BTreeSet::new();
        for (one, other) in &differing {
            let (one, other) = tokio::join!(
                self.buckets(&sync, *one, deadline),
                self.buckets(&sync, *other, deadline)
            );
            if let (Some(one), Some(other)) = (one, other) {
                buckets.extend((0..).zip(one.iter().zip(&other)).filter_map(
                    |(bucket, (one, other)): (u16, _)| (one != other).then_some(bucket),
                ));
            }
        }
        // A member without a digest is in a state sync, whose rows no vector covers yet.
        let is_lagging = !lags.is_empty() || known.iter().any(|(_, state)| state.root.is_none());
        let verdict = if !differing.is_empty() {
            ConvergenceState::Diverged
        } else if is_lagging {
            ConvergenceState::Lagging
        } else if known.len() < states.len() {
            ConvergenceState::Unknown
        } else {
            ConvergenceState::Converged
        };
        let members = states.into_iter().map(|(node, state)| MemberState {
            node,
            root: state.as_ref().and_then(|state| state.root),
            vector: state.map(|state| state.vector),
        });
        Some(ConvergenceReport { state: verdict, members: members.collect(), lags, buckets })
    }

    async fn lags(
        &self,
        namespace: NamespaceId,
        sync: &NamespaceSync,
        known: &[(NodeId, &ReplicaDigest)],
        deadline: Instant,
    ) -> Vec<ReplicationLag> {
        let asked = known.iter().map(|(from, has)| async move {
            let lacking: Vec<_> =
                known.iter().filter(|(_, lacks)| !lacks.vector.includes(&has.vector)).collect();
            if lacking.is_empty() {
                return Vec::new();
            }
            let vectors: Vec<Vector> = lacking.iter().map(|(_, l)| l.vector.clone()).collect();
            let ages = if *from == self.me() {
                Some(oldest(sync, &vectors).await)
            } else {
                self.ask(*from, &OLDEST_MISSING, &(namespace, vectors), deadline).await
            };
            let ages = ages.unwrap_or_default().into_iter().chain(std::iter::repeat(None));
            let lag =
                |((to, lacks), age): (&&(NodeId, &ReplicaDigest), Option<u64>)| ReplicationLag {
                    from: *from,
                    to: *to,
                    missing: lacks.vector.missing(&has.vector),
                    age: age.map(Duration::from_millis),
                };
            lacking.iter().zip(ages).map(lag).collect()
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    async fn buckets(
        &self,
        sync: &NamespaceSync,
        node: NodeId,
        deadline: Instant,
    ) -> Option<Vec<u128>> {
        if node == self.me() {
            return Some(buckets(sync));
        }
        let namespace = sync.shard.namespace();
        self.ask(node, &BUCKET_DIGESTS, &namespace, deadline).await
    }

    async fn ask<Q, R>(
        &self,
        node: NodeId,
        call: &CallChannel<Q, R>,
        request: &Q,
        deadline: Instant,
    ) -> Option<R> {
        call.call(self.transport().as_ref(), node, request, self.call_timeout(deadline)).await.ok()
    }

    fn call_timeout(&self, deadline: Instant) -> Duration {
        deadline.since(self.env().clock.now()).min(CONVERGENCE_CALL_MAX)
    }

    /// Returns what a node has of a namespace; `None` if it does not answer.
    pub(super) async fn ask_replica(
        &self,
        node: NodeId,
        namespace: NamespaceId,
    ) -> Option<(Vector, ReplicaStatus)> {
        let deadline = self.env().clock.now() + CONVERGENCE_CALL_MAX;
        let (digest, status) = self.ask(node, &REPLICA_STATE, &namespace, deadline).await?;
        Some((digest.vector, status))
    }
}

/// Returns pairs of members with the same operations but different rows.
fn differing(
    known: &[(NodeId, &ReplicaDigest)],
    have_diverged: impl Fn((u128, u128), (u128, u128)) -> bool,
) -> Vec<(NodeId, NodeId)> {
    let mut found = Vec::new();
    for (index, (node, state)) in known.iter().enumerate() {
        let first = known.iter().take(index).find(|(_, other)| {
            let roots = other.root.zip(state.root);
            other.vector == state.vector && roots.is_some_and(|(a, b)| have_diverged(a, b))
        });
        found.extend(first.map(|(first, _)| (*first, *node)));
    }
    found
}

/// Returns the namespace that a request of another node names.
pub(super) fn here(
    streams: &Streams,
    namespace: NamespaceId,
) -> Result<Arc<NamespaceSync>, Rejected> {
    streams
        .namespace_sync(namespace)
        .ok_or_else(|| Rejected::new(format!("namespace {namespace} is not open here")))
}

/// Returns the digest and the status of the replica here.
pub(super) async fn state(sync: &NamespaceSync) -> (ReplicaDigest, ReplicaStatus) {
    // A write whose client has given up may still wait for the disk, and would appear after the check.
    sync.shard.wait_for_begun_writes().await;
    // The epoch is taken first: the vector has what acks under an older list of members cover.
    let epoch = sync.shard.confirmed_epoch();
    let settings = sync.shard.settings();
    let status = ReplicaStatus {
        is_complete: settings.replica_state.check_read().is_ok() && !settings.is_reader,
        epoch,
        cells: sync.shard.stats().cells,
        row_bytes: Some(sync.shard.row_bytes()),
    };
    (sync.state(), status)
}

/// Returns the digests of all buckets.
pub(super) fn buckets(sync: &NamespaceSync) -> Vec<u128> {
    let digest = sync.shard.digest();
    let both = digest.buckets.iter().zip(digest.losses.iter());
    both.map(|(rows, losses)| rows.rotate_left(1) ^ losses).collect()
}

/// Returns for each vector the age of the oldest operation here that it lacks.
pub(super) async fn oldest(sync: &NamespaceSync, vectors: &[Vector]) -> Vec<Option<u64>> {
    let wall_ms = sync.shard.inner.time_ms();
    let mut ages = Vec::with_capacity(vectors.len());
    for vector in vectors {
        let stamp = oldest_beyond(sync, vector);
        ages.push(stamp.map(|stamp| wall_ms.saturating_sub(stamp)));
        tokio::task::yield_now().await;
    }
    ages
}

/// Returns the time of the first operation in this node's log that a vector does not cover.
fn oldest_beyond(sync: &NamespaceSync, vector: &Vector) -> Option<u64> {
    let shard = &sync.shard;
    let mut from = shard.first_missing_entry(vector)?;
    let mut looked = 0;
    while looked < OLDEST_LOOK_BYTES && from <= shard.log_tail() {
        let part = shard.read_ops(from, STREAM_BATCH_BYTES).ok()?;
        if let Some(op) = part.ops.iter().find(|op| !vector.covers(op.dot)) {
            return decode_op(&op.bytes).ok().map(|op| op.hlc.ms());
        }
        if part.next <= from {
            break;
        }
        looked += STREAM_BATCH_BYTES;
        from = part.next;
    }
    None
}
