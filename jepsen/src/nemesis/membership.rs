//! Changes of the membership: nodes that join, leave and are replaced, and replicas that move.
//!
//! Promises: `installed` means that a replica was about to move because of the change; the faults
//! that begin after it meet replicas that move. The change continues after the end of the fault, and
//! is complete when the cluster has healed. A change that the cluster refuses is `skipped`, with its
//! reason.

use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use tetrarch_boxed::boxed;
use tokio::time::timeout;

use super::{Fault, FaultEffect, keyword, map, nodes, targets};
use crate::cluster::{Cluster, InjectError, ReplicaMove};
use crate::history::Value;

/// How fast the new node gets its replicas.
pub(super) const JOINS: &[&str] = &["fast", "slow"];
/// The nodes that leave.
pub(super) const LEAVES: &[&str] = &["one", "leaders"];
/// The nodes that are replaced: one without its disk, or one that runs.
pub(super) const REPLACEMENTS: &[&str] = &["lost", "living"];
/// The change by which the cluster grows.
pub(super) const JOIN: &str = "join";
/// The faults that make replicas move.
pub const MOVING: &[&str] = &[JOIN, "leave", "replace", "move"];

/// The time limit for replacing a lost disk while other faults may be in force.
const REPLACED_WITHIN: Duration = Duration::from_secs(60);
/// Part of the cluster's refusal to remove a node that is needed for the copies.
const TOO_FEW_NODES: &str = "copies of each key";

/// Returns the effect of a change that the cluster has accepted or not.
pub(super) fn effect(value: Value, result: Result<(), InjectError>) -> FaultEffect {
    match result {
        Ok(()) => FaultEffect::installed(value),
        Err(InjectError::Skipped(why)) => FaultEffect::skipped(value, why),
        Err(InjectError::Failed(why)) => FaultEffect::failed(value, why),
    }
}

/// Returns a node as the value of an event.
fn node_value(node: u32) -> Value {
    map([("node", i64::from(node).into())])
}

/// Returns the value for the end of a change: the node, and whether the change is complete.
fn end_value(node: u32, is_complete: bool) -> Value {
    let then = if is_complete { "complete" } else { "continues" };
    map([("node", i64::from(node).into()), ("then", keyword(then))])
}

/// The change that a new node joins and gets its share of the replicas.
#[derive(Debug)]
pub(super) struct Join {
    fixed: Option<&'static str>,
    node: u32,
}

impl Join {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, node: 0 }
    }
}

#[boxed]
impl Fault for Join {
    fn name(&self) -> &'static str {
        JOIN
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        if let Some(why) = cluster.why_full() {
            return FaultEffect::exhausted(Value::Nil, why);
        }
        if targets::variant(self.fixed, JOINS, rng) == "slow"
            && let Err(miss) = cluster.copy_slowly().await
        {
            return effect(Value::Nil, Err(miss));
        }
        self.node = match cluster.add_node().await {
            Ok(node) => node,
            Err(miss) => return effect(Value::Nil, Err(miss)),
        };
        effect(node_value(self.node), cluster.wait_for_move(self.node).await)
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        // If no node accepts it now, the cluster does it when it heals.
        drop(cluster.copy_normally().await);
        FaultEffect::installed(node_value(self.node))
    }
}

/// The change that a node which runs leaves the cluster.
#[derive(Debug)]
pub(super) struct Leave {
    fixed: Option<&'static str>,
    node: u32,
}

impl Leave {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, node: 0 }
    }
}

#[boxed]
impl Fault for Leave {
    fn name(&self) -> &'static str {
        "leave"
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let variant = targets::variant(self.fixed, LEAVES, rng);
        self.node = targets::targets(cluster, variant, rng).await.first().copied().unwrap_or(0);
        let result = match cluster.remove_node(self.node).await {
            Ok(()) => cluster.wait_for_move(self.node).await,
            Err(InjectError::Skipped(why)) if why.contains(TOO_FEW_NODES) => {
                return FaultEffect::exhausted(node_value(self.node), why);
            }
            Err(miss) => Err(miss),
        };
        effect(node_value(self.node), result)
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        FaultEffect::installed(end_value(self.node, cluster.has_left(self.node)))
    }
}

/// The change that a replica of a random group moves to another node.
#[derive(Debug, Default)]
pub(super) struct Move {
    replica: Option<ReplicaMove>,
}

#[boxed]
impl Fault for Move {
    fn name(&self) -> &'static str {
        "move"
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        match cluster.move_replica(rng).await {
            Ok(replica) => {
                self.replica = Some(replica);
                FaultEffect::installed(move_value(replica, None))
            }
            Err(miss) => effect(Value::Nil, Err(miss)),
        }
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        let Some(replica) = self.replica.take() else {
            return FaultEffect::skipped(Value::Nil, "it was not there");
        };
        let then = if cluster.has_moved(replica).await { "complete" } else { "continues" };
        FaultEffect::installed(move_value(replica, Some(then)))
    }
}

fn move_value(replica: ReplicaMove, then: Option<&str>) -> Value {
    let number = |number: u64| Value::from(i64::try_from(number).unwrap_or(i64::MAX));
    let ReplicaMove { group, from, to } = replica;
    let fields = [("group", number(group)), ("from", number(from)), ("to", number(to))];
    map(fields.into_iter().chain(then.map(|then| ("then", keyword(then)))))
}

/// The change that a node is replaced by one with a new id: a node that lost its disk, or one that
/// runs.
#[derive(Debug)]
pub(super) struct Replace {
    fixed: Option<&'static str>,
    /// The node that runs and is being replaced.
    living: Option<u32>,
}

impl Replace {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, living: None }
    }

    async fn living(&mut self, cluster: &Cluster, node: u32) -> FaultEffect {
        let new = match cluster.replace_living(node).await {
            Ok(new) => new,
            Err(miss) => return effect(map([("old", i64::from(node).into())]), Err(miss)),
        };
        self.living = Some(node);
        let value = map([("old", i64::from(node).into()), ("new", i64::from(new).into())]);
        effect(value, cluster.wait_for_move(new).await)
    }
}

#[boxed]
impl Fault for Replace {
    fn name(&self) -> &'static str {
        "replace"
    }

    /// A lost disk is replaced completely before other faults begin.
    fn is_one_shot(&self) -> bool {
        self.living.is_none()
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let variant = targets::variant(self.fixed, REPLACEMENTS, rng);
        let all = targets::shuffled(cluster, rng);
        let node = all.first().copied().unwrap_or(0);
        let awake = join_all(all.iter().map(|node| cluster.is_awake(*node))).await;
        if awake.len() < 3 || awake.contains(&false) {
            return FaultEffect::skipped(nodes(&[node]), "a replacement needs all the others");
        }
        if variant == "living" {
            return self.living(cluster, node).await;
        }
        if cluster.is_short_of_copies().await {
            return FaultEffect::skipped(
                nodes(&[node]),
                "another node is damaged, or joins or leaves",
            );
        }
        match timeout(REPLACED_WITHIN, cluster.replace(node)).await {
            Ok(result) => effect(nodes(&[node]), result),
            // The replacement continues, and is finished when the cluster heals.
            Err(_late) => FaultEffect::failed(nodes(&[node]), "the replacement is not done yet"),
        }
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        match self.living.take() {
            Some(node) => FaultEffect::installed(end_value(node, cluster.has_left(node))),
            None => FaultEffect::skipped(Value::Nil, "it ended as soon as it had begun"),
        }
    }
}
