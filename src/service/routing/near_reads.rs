//! Lets the nearest replica serve a read that this node cannot serve itself.
//!
//! The nearest node is the one whose zone shares most leading parts with this node's. A *weak* read, which needs no
//! leader, goes to a voter or a read replica. A linearizable one goes to a voter: at a distant leader it takes two round
//! trips, one to the leader and one from there to a quorum, but a near follower only asks for the read index. A read
//! replica would save nothing, since it is no part of a quorum.
//!
//! Promises: a weak read tries every connected replica of the region, unless one of them or a farther one has served it.
//! A follower that lags delays a read of etcd's API by at most [`FOLLOWER_LAG_WAIT_MAX`] and its read index, and is then
//! skipped for a while. Relies on `read_index`.

use std::cmp::Reverse;
use std::sync::Arc;

use super::forward::{ForwardError, Forwarded, GroupRequest, GroupResponse};
use super::local::LocalExecution;
use super::read_index::{catch_up_as_follower, read_as_follower};
use crate::limits::FOLLOWER_LAG_WAIT_MAX;
use crate::{Context, Coordinator};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::Catalog;
use tetrarch_runtime::Instant;

impl Coordinator {
    /// Returns whether this node and another one leave etcd's reads to a follower: they are nearer to each other than to
    /// the leader.
    pub(super) fn is_nearer_than_leader(
        &self,
        catalog: &Catalog,
        other: NodeId,
        leader: NodeId,
    ) -> bool {
        other != self.node
            && catalog.nearness(self.node, other) > catalog.nearness(self.node, leader)
    }

    /// Returns the nearest other node of this region that can execute a read, and is not among those `tried`. Of equally
    /// near nodes it is the leader.
    pub(super) fn near_reader(
        &self,
        catalog: &Catalog,
        request: &GroupRequest,
        group: GroupId,
        leader: Option<NodeId>,
        tried: &[NodeId],
    ) -> Option<NodeId> {
        let is_etcd = match request {
            GroupRequest::Read(_) => false,
            GroupRequest::Etcd(_) => true,
            _ => return None,
        };
        if catalog.zone(self.node).is_empty() {
            return None;
        }
        let entry = catalog.groups.get(&group)?;
        let (is_weak, leader) = (request.is_local(), leader.unwrap_or(entry.preferred));
        if !is_weak && (leader == self.node || !tried.is_empty()) {
            return None;
        }
        let is_doubtful = |node: NodeId| {
            let is_skipped = is_etcd && self.skipped_followers.contains(node, self.env.clock.now());
            is_skipped || self.leaders.is_avoided(node)
        };
        let is_candidate = |node: &NodeId| {
            *node != self.node
                && catalog.nearness(self.node, *node) > 0
                && (is_weak || !is_etcd || self.is_nearer_than_leader(catalog, *node, leader))
                && !tried.contains(node)
                && self.transport.is_connected(*node)
                // A doubtful node gets its turn after a failure: it may have the only copy that this region reaches.
                && !(tried.is_empty() && is_doubtful(*node))
        };
        let read_replicas = is_weak.then(|| catalog.near_read_replicas(group, self.node));
        let replicas = entry.replicas.iter().copied().chain(read_replicas.into_iter().flatten());
        replicas.filter(is_candidate).min_by_key(|node| {
            (is_doubtful(*node), Reverse(catalog.nearness(self.node, *node)), *node != leader)
        })
    }

    /// Returns whether this node is a read replica that leaves weak reads to the voters for now.
    pub(crate) fn is_unready_read_replica(&self, group: GroupId) -> bool {
        self.routing_table().is_some_and(|routes| {
            routes.catalog.is_reader(self.node)
                && !self.leaders.has_readable_replica(&routes.catalog, self.node, group)
        })
    }
}

/// Executes the read of another node as a follower. `None`: execute it as any other request.
pub(super) async fn serve(
    coordinator: &Arc<Coordinator>,
    from: NodeId,
    forwarded: &Forwarded,
    deadline: Instant,
) -> Result<Option<GroupResponse>, ForwardError> {
    let Forwarded { group, epoch, .. } = *forwarded;
    if forwarded.request.is_local() && coordinator.is_unready_read_replica(group) {
        return Err(ForwardError::NotHere);
    }
    let is_near = || {
        let known = coordinator.routing_table().zip(coordinator.groups.leader(group));
        known.is_some_and(|(routes, leader)| {
            coordinator.is_nearer_than_leader(&routes.catalog, from, leader)
        })
    };
    let execution = LocalExecution { coordinator, group, epoch, deadline, ticket: None };
    Ok(match &forwarded.request {
        GroupRequest::Read(read) if !forwarded.request.is_local() => {
            let context = Context::new(deadline, forwarded.request_id.as_str());
            read_as_follower(coordinator, group, epoch, read, &context).await
        }
        GroupRequest::Etcd(read) if is_near() && read.is_linearizable => {
            let is_current = catch_up_as_follower(coordinator, group, read.min_index, deadline);
            if is_current.await.is_none() {
                return Ok(None);
            }
            coordinator.metrics.fast_paths.near_reads.inc();
            let answer = execution.etcd_answer(&read.query, true).await;
            answer.ok().map(|answer| GroupResponse::Etcd(Box::new(answer)))
        }
        GroupRequest::Etcd(read) if is_near() => {
            execution.wait_applied(read.min_index, FOLLOWER_LAG_WAIT_MAX).await?;
            None
        }
        _ => None,
    })
}
