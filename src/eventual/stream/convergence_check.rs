//! Checks whether the replicas of a namespace are the same, and if not, how they differ.
//!
//! The check asks all members for their vectors and digests. Promises: `Converged` means that all
//! members that answered had the same operations and the same rows. `Diverged` means that two had
//! the same operations but different rows, which must never happen. Members that did not answer are
//! named. Relies on digests that are taken together with their vectors.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::message::ReplicaDigest;
use super::namespace_sync::NamespaceSync;
use super::rpc_channels::CONVERGE_CALL;
use super::supervisor::Streams;
use crate::decode_op;
use crate::stream::limits::{CONVERGENCE_CALL_MAX, OLDEST_LOOK_BYTES, STREAM_BATCH_BYTES};
use tetrarch_model::eventual::Vector;
use tetrarch_model::{NamespaceId, NodeId, codec};
use tetrarch_peer::{Priority, Rejected};
use tetrarch_runtime::Moment;

/// A request from one node to another. New variants go to the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ConvergenceQuery {
    /// The node's wall clock.
    Clock,
    /// The node's vector and digests.
    State {
        /// The namespace.
        namespace: NamespaceId,
    },
    /// The node's digests of all buckets.
    Buckets {
        /// The namespace.
        namespace: NamespaceId,
    },
    /// The age of the oldest operation that the node has and other members lack.
    Oldest {
        /// The namespace.
        namespace: NamespaceId,
        /// The vectors of those members.
        vectors: Vec<Vector>,
    },
}

/// What follows the digest in the answer to [`ConvergenceQuery::State`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplicaStatus {
    /// Whether the node has received the namespace and originates operations.
    pub is_complete: bool,
    /// The epoch of the catalog whose members the node's later stability acks confirm.
    pub epoch: Option<u64>,
    /// The number of its cells.
    pub cells: u64,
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

/// The state of the members that answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConvergenceState {
    /// All have the same operations and rows.
    Converged,
    /// Some lack operations that others have.
    Lagging,
    /// Some have the same operations but different rows. This must never happen.
    Diverged,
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
    pub async fn convergence(
        &self,
        namespace: NamespaceId,
        deadline: Moment,
    ) -> Option<ConvergenceReport> {
        let sync = self.namespace_sync(namespace)?;
        let others: Vec<NodeId> = self.others().into_iter().collect();
        let asked = others.iter().map(|&node| async move {
            (
                node,
                self.ask::<ReplicaDigest>(node, &ConvergenceQuery::State { namespace }, deadline)
                    .await,
            )
        });
        let mut states: BTreeMap<NodeId, Option<ReplicaDigest>> =
            join_all(asked).await.into_iter().collect();
        states.insert(self.me(), Some(sync.state()));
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
        let verdict = match (differing.is_empty(), lags.is_empty()) {
            (false, _) => ConvergenceState::Diverged,
            (true, false) => ConvergenceState::Lagging,
            (true, true) => ConvergenceState::Converged,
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
        deadline: Moment,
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
                let query = ConvergenceQuery::Oldest { namespace, vectors };
                self.ask::<Vec<Option<u64>>>(*from, &query, deadline).await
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
        deadline: Moment,
    ) -> Option<Vec<u128>> {
        if node == self.me() {
            return Some(buckets(sync));
        }
        let namespace = sync.shard.namespace();
        self.ask(node, &ConvergenceQuery::Buckets { namespace }, deadline).await
    }

    async fn ask<A: DeserializeOwned>(
        &self,
        node: NodeId,
        query: &ConvergenceQuery,
        deadline: Moment,
    ) -> Option<A> {
        self.ask_all(node, query, deadline).await.map(|(answer, _)| answer)
    }

    /// Returns the answer of a node, and what a newer release has added to it.
    async fn ask_all<A: DeserializeOwned>(
        &self,
        node: NodeId,
        query: &ConvergenceQuery,
        deadline: Moment,
    ) -> Option<(A, Bytes)> {
        let remaining = deadline.since(self.env().clock.now()).min(CONVERGENCE_CALL_MAX);
        let body = codec::seal(query, &[]);
        let asked = self.transport().call(node, CONVERGE_CALL, Priority::Data, body, remaining);
        let answer = asked.await.ok()?;
        codec::open("answer to a convergence query", &answer).ok()
    }

    /// Returns what a node has of a namespace; `None` if it does not answer.
    pub(super) async fn ask_replica(
        &self,
        node: NodeId,
        namespace: NamespaceId,
    ) -> Option<(Vector, ReplicaStatus)> {
        let deadline = self.env().clock.now() + CONVERGENCE_CALL_MAX;
        let query = ConvergenceQuery::State { namespace };
        let (digest, rest) = self.ask_all::<ReplicaDigest>(node, &query, deadline).await?;
        let status = match rest.is_empty() {
            // Release 0.1.0 does not know incomplete replicas.
            true => ReplicaStatus { is_complete: true, epoch: Some(u64::MAX), cells: 0 },
            false => codec::open("status of a replica", &rest).ok()?.0,
        };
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

fn here(streams: &Streams, namespace: NamespaceId) -> Result<Arc<NamespaceSync>, Rejected> {
    streams
        .namespace_sync(namespace)
        .ok_or_else(|| Rejected::new(format!("namespace {namespace} is not open here")))
}

/// Answers [`ConvergenceQuery::State`].
pub(super) fn answer_state(streams: &Streams, namespace: NamespaceId) -> Result<Bytes, Rejected> {
    let sync = here(streams, namespace)?;
    // The epoch is taken first: the vector has what acks under an older list of members cover.
    let epoch = sync.shard.confirmed_epoch();
    let settings = sync.shard.settings();
    let status = ReplicaStatus {
        is_complete: settings.replica_state.check_read().is_ok() && !settings.is_reader,
        epoch,
        cells: sync.shard.stats().cells,
    };
    Ok(codec::seal(&sync.state(), &[&codec::seal(&status, &[])]))
}

/// Answers [`ConvergenceQuery::Buckets`].
pub(super) fn answer_buckets(streams: &Streams, namespace: NamespaceId) -> Result<Bytes, Rejected> {
    let sync = here(streams, namespace)?;
    Ok(codec::seal(&buckets(&sync), &[]))
}

/// Answers [`ConvergenceQuery::Oldest`].
pub(super) async fn answer_oldest(
    streams: &Streams,
    namespace: NamespaceId,
    vectors: &[Vector],
) -> Result<Bytes, Rejected> {
    let sync = here(streams, namespace)?;
    Ok(codec::seal(&oldest(&sync, vectors).await, &[]))
}

fn buckets(sync: &NamespaceSync) -> Vec<u128> {
    let digest = sync.shard.digest();
    let both = digest.buckets.iter().zip(digest.losses.iter());
    both.map(|(rows, losses)| rows.rotate_left(1) ^ losses).collect()
}

async fn oldest(sync: &NamespaceSync, vectors: &[Vector]) -> Vec<Option<u64>> {
    let wall_ms = sync.env.clock.wall_ms();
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
