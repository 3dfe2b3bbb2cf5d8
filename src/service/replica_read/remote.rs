//! Executes a query on some replica of its group.
//!
//! Promises: the local replica is tried first, then those of connected nodes, the nearest first, and suspected nodes
//! last. The read replicas of this node's region count too. A near replica that lags loses its precedence for a while.
//! The history counts as trimmed when every replica has responded so, or had a moment to respond. A query whose
//! deadline comes earlier disregards only nodes that have failed. Replicas that did not respond are tried again until
//! the deadline. Relies on `serve_query` on both nodes; queries have no effect, so repeating them is harmless.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::messages::{ReplicaQuery, ReplicaRejection, ReplicaRequest, ReplicaResponse};
use super::parts::joined;
use super::serve::serve_query;
use super::{DROPPED_FLOOR, READ_TIMED_OUT, ReplicaReadError, ReplicaReader};
use crate::limits::{
    FORWARD_MARGIN, REPLICA_READ_ATTEMPT_MAX, REPLICA_READ_RETRY, REPLICA_READ_TRIMMED_WAIT_MAX,
};
use crate::local_groups::LocalGroups;
use crate::routing::leaders::{Leaders, RemoteAttempt};
use crate::routing::route::likeliest_first;
use crate::rpc_channels::REPLICA_READ;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::Transport;
use tetrarch_runtime::{Env, Instant, boxed};

/// Reads through the local groups and the peer transport.
#[derive(Debug)]
pub(crate) struct RoutedReplicaReader {
    pub(crate) env: Env,
    pub(crate) node: NodeId,
    pub(crate) local_groups: Arc<dyn LocalGroups>,
    pub(crate) transport: Arc<dyn Transport>,
    pub(crate) leaders: Arc<Leaders>,
}

/// The result of one pass over the replicas in which none executed the query.
#[derive(Debug, Default)]
struct ReplicaPass {
    reason: Option<String>,
    hint: Option<NodeId>,
    is_not_owner: bool,
}

/// What the replicas have said about their histories, in all passes.
#[derive(Debug, Default)]
struct HistorySearch {
    /// When each replica was first asked.
    asked: BTreeMap<NodeId, Instant>,
    /// The nodes whose history is trimmed too far, or that have no replica.
    lacking: BTreeSet<NodeId>,
    /// The lowest index after which one of their histories begins.
    floor: Option<u64>,
}

impl HistorySearch {
    /// Returns why a query has failed for which none of the `replicas` has given a reason.
    fn silence(&self, replicas: &[NodeId]) -> &'static str {
        if replicas.iter().all(|node| self.lacking.contains(node)) {
            return "no replica was found";
        }
        READ_TIMED_OUT
    }

    fn note(&mut self, node: NodeId, rejection: &ReplicaRejection) {
        match *rejection {
            ReplicaRejection::Gone { floor } => {
                self.floor = Some(self.floor.map_or(floor, |known| known.min(floor)));
                self.lacking.insert(node);
            }
            ReplicaRejection::NotHere => _ = self.lacking.insert(node),
            _ => _ = self.lacking.remove(&node),
        }
    }
}

impl RoutedReplicaReader {
    fn order(&self, group: GroupId, query: &ReplicaQuery, hint: Option<NodeId>) -> Vec<NodeId> {
        let catalog = self.local_groups.catalog().borrow().clone();
        let Some(catalog) = catalog else { return Vec::new() };
        let Some(entry) = catalog.hosted_group(group) else { return Vec::new() };
        let is_local = self.local_groups.hosts(group);
        let is_unready = catalog.is_reader(self.node)
            && !self.leaders.has_readable_replica(&catalog, self.node, group);
        let is_behind = is_local
            && (is_unready
                || self.leaders.is_cut_off(self.node, group)
                || self.is_far_behind(group, query));
        let needs_leader = matches!(query, ReplicaQuery::ReadIndex);
        let leader = self.leaders.known(group).filter(|_| needs_leader);
        let first =
            if needs_leader { [hint, leader] } else { [is_local.then_some(self.node), None] };
        let rank = |node: NodeId| match node == self.node {
            _ if needs_leader && (first.contains(&Some(node)) || node == entry.preferred) => 0,
            true if is_behind => 1,
            true if is_local && !needs_leader => 0,
            false if self.transport.is_connected(node) => 0,
            _ => 2,
        };
        let mut order = Vec::from_iter(likeliest_first(first, entry));
        if !needs_leader {
            let read_replicas = catalog.near_read_replicas(group, self.node);
            order.extend(read_replicas.filter(|node| self.transport.is_connected(*node)));
        }
        let nearness = |node: NodeId| match catalog.nearness(self.node, node) {
            0 => 0,
            _ if needs_leader || self.leaders.lagging.contains(node, self.env.clock.now()) => 0,
            parts => parts,
        };
        order.sort_by_cached_key(|node| {
            let is_last = *node != self.node && self.leaders.is_last_resort(*node, leader);
            (is_last, rank(*node), Reverse(nearness(*node)))
        });
        order
    }

    /// Returns whether a query demands changes that follow entries which the local replica still lacks. That
    /// replica would delay each page by the time for which it waits.
    fn is_far_behind(&self, group: GroupId, query: &ReplicaQuery) -> bool {
        let (ReplicaQuery::Changes(changes) | ReplicaQuery::HeldChanges(changes, _)) = query else {
            return false;
        };
        let applied = *self.local_groups.applied_watch(group).borrow();
        applied < changes.after.min(changes.at_least)
    }

    async fn attempt(
        &self,
        node: NodeId,
        group: GroupId,
        query: &ReplicaQuery,
        timeout: Duration,
    ) -> ReplicaResponse {
        if node == self.node {
            let deadline = self.env.clock.now() + timeout;
            return serve_query(&self.local_groups, &self.env, group, query.clone(), deadline)
                .await;
        }
        let response = joined(query, |query| self.call(node, group, query, timeout)).await;
        if matches!(response, ReplicaResponse::Rejected(ReplicaRejection::Behind(_))) {
            self.leaders.lagging.add(node, self.env.clock.now());
        }
        response
    }

    async fn call(
        &self,
        node: NodeId,
        group: GroupId,
        query: ReplicaQuery,
        timeout: Duration,
    ) -> ReplicaResponse {
        let inside = timeout.saturating_sub(FORWARD_MARGIN.min(timeout / 4));
        let timeout_ms = u64::try_from(inside.as_millis()).unwrap_or(u64::MAX);
        let request = ReplicaRequest { group, timeout_ms, query };
        let leader = self.leaders.known(group);
        let attempt = RemoteAttempt { node, group, leader, is_repeatable: true, timeout };
        match self.leaders.call(attempt, &REPLICA_READ, REPLICA_READ.encode_request(&request)).await
        {
            Ok(reply) => reply.decode().unwrap_or_else(|error| {
                ReplicaResponse::Rejected(ReplicaRejection::Failed(error.to_string()))
            }),
            Err(error) => {
                ReplicaResponse::Rejected(ReplicaRejection::Failed(format!("node {node}: {error}")))
            }
        }
    }

    fn remaining_time(&self, deadline: Instant) -> Duration {
        deadline.since(self.env.clock.now())
    }

    /// Returns the error for a trimmed history, unless one of the other `replicas` must still be waited for.
    fn history_gone(
        &self,
        group: GroupId,
        replicas: &[NodeId],
        search: &HistorySearch,
        is_out_of_time: bool,
    ) -> Option<ReplicaReadError> {
        let (floor, now) = (search.floor?, self.env.clock.now());
        let is_given_up = |node: NodeId| {
            let waited = search.asked.get(&node).map(|at| now.since(*at));
            let had_time = waited >= Some(REPLICA_READ_TRIMMED_WAIT_MAX);
            had_time || (is_out_of_time && node != self.node && self.leaders.has_failed(node))
        };
        let others: Vec<NodeId> =
            replicas.iter().copied().filter(|node| !search.lacking.contains(node)).collect();
        let gone = ReplicaReadError::Gone { group, floor, all: others.is_empty() };
        others.into_iter().all(is_given_up).then_some(gone)
    }
}

impl ReplicaPass {
    fn note(&mut self, node: NodeId, rejection: ReplicaRejection) {
        match rejection {
            ReplicaRejection::Gone { .. } => {
                let reason =
                    || format!("node {node} lacks the history, and no other has responded");
                self.reason.get_or_insert_with(reason);
            }
            ReplicaRejection::NotHere => {}
            ReplicaRejection::NotOwner => self.is_not_owner = true,
            ReplicaRejection::NotLeader(leader) => {
                self.hint = leader.or(self.hint);
                self.reason = Some(format!("node {node} does not lead the group"));
            }
            ReplicaRejection::Behind(at) => {
                self.reason = Some(format!("node {node} has only applied index {at}"));
            }
            ReplicaRejection::Failed(reason) => self.reason = Some(reason),
        }
    }
}

#[boxed]
impl ReplicaReader for RoutedReplicaReader {
    async fn query(
        &self,
        group: GroupId,
        query: ReplicaQuery,
        deadline: Instant,
    ) -> Result<ReplicaResponse, ReplicaReadError> {
        let waits = match &query {
            ReplicaQuery::Changes(changes) => Duration::from_millis(changes.wait_ms),
            _ => Duration::ZERO,
        };
        let (mut hint, mut limit) = (None, self.leaders.attempt_limit(REPLICA_READ_ATTEMPT_MAX));
        let mut search = HistorySearch::default();
        let mut last_reason = None;
        loop {
            let (mut pass, leader) = (ReplicaPass::default(), self.leaders.known(group));
            let replicas = self.order(group, &query, hint);
            for &node in &replicas {
                let remaining = self.remaining_time(deadline);
                if remaining.is_zero() {
                    break;
                }
                let timeout = remaining.min(limit + waits);
                search.asked.entry(node).or_insert(self.env.clock.now());
                match self.attempt(node, group, &query, timeout).await {
                    ReplicaResponse::Rejected(ReplicaRejection::NotOwner)
                        if matches!(query, ReplicaQuery::ReadIndex) =>
                    {
                        return Err(ReplicaReadError::NotOwner { group });
                    }
                    ReplicaResponse::Rejected(rejection) => {
                        search.note(node, &rejection);
                        pass.note(node, rejection);
                    }
                    response => {
                        if matches!(query, ReplicaQuery::ReadIndex) {
                            self.leaders.remember(group, node);
                        }
                        return Ok(response);
                    }
                }
                // A slow link may need more time for a long page.
                if remaining.saturating_sub(self.remaining_time(deadline)) >= limit + waits {
                    limit *= 2;
                }
            }
            if pass.is_not_owner {
                return Err(ReplicaReadError::NotOwner { group });
            }
            if self.local_groups.catalog().borrow().as_ref().is_some_and(|it| it.is_dropped(group))
            {
                return Err(match query {
                    // The caller wants the present, which other groups have.
                    ReplicaQuery::ReadIndex => ReplicaReadError::NotOwner { group },
                    _ => ReplicaReadError::Gone { group, floor: DROPPED_FLOOR, all: true },
                });
            }
            let out_of_time =
                self.remaining_time(deadline).is_zero() || self.env.tasks.is_stopping();
            if let Some(gone) = self.history_gone(group, &replicas, &search, out_of_time) {
                return Err(gone);
            }
            // The last pass may have had no time to ask a replica.
            last_reason = pass.reason.or(last_reason);
            if out_of_time {
                let reason = last_reason.unwrap_or_else(|| search.silence(&replicas).to_owned());
                return Err(ReplicaReadError::Unavailable { group, reason });
            }
            // A leader that a replica has named is tried at once.
            if pass.hint.is_none() || pass.hint == hint {
                let pause = REPLICA_READ_RETRY.min(self.remaining_time(deadline));
                let changed = self.leaders.changed(group, leader);
                drop(tokio::time::timeout(self.leaders.pause(group, pause), changed).await);
            }
            hint = pass.hint;
        }
    }
}
