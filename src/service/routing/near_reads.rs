//! Lets a follower serve the reads of a node in its zone that has no replica.
//!
//! Why it exists: at a distant leader such a read takes two round trips, one to the leader and one from there to a
//! quorum. At a near follower, only the request for the read index leaves the zone.
//!
//! Promises: a follower that lags delays a read of etcd's API by at most [`FOLLOWER_LAG_WAIT_MAX`] and its read index,
//! and is then skipped for a while. Relies on `read_index`.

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
    /// Returns whether another node of this zone and this one leave etcd's reads to a follower: the leader is in
    /// another zone.
    pub(super) fn is_zone_of_followers(
        &self,
        catalog: &Catalog,
        other: NodeId,
        leader: NodeId,
    ) -> bool {
        let zone = catalog.zone(self.node);
        !zone.is_empty()
            && other != self.node
            && catalog.zone(other) == zone
            && catalog.zone(leader) != zone
    }

    /// Returns a node in this node's zone that can execute a read.
    pub(super) fn near_reader(
        &self,
        catalog: &Catalog,
        request: &GroupRequest,
        group: GroupId,
        leader: Option<NodeId>,
    ) -> Option<NodeId> {
        let zone = catalog.zone(self.node);
        let entry = catalog.groups.get(&group).filter(|_| !zone.is_empty())?;
        let serves = |node| match request {
            GroupRequest::Read(_) => catalog.zone(node) == zone,
            GroupRequest::Etcd(_) => {
                self.is_zone_of_followers(catalog, node, leader.unwrap_or(entry.preferred))
                    && !self.skipped_followers.contains(node, self.env.clock.now())
            }
            _ => false,
        };
        let works = |node| self.transport.is_connected(node) && !self.leaders.is_avoided(node);
        entry.replicas.iter().copied().find(|node| serves(*node) && works(*node))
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
    let is_near = || {
        let known = coordinator.routing_table().zip(coordinator.groups.leader(group));
        known
            .is_some_and(|(it, leader)| coordinator.is_zone_of_followers(&it.catalog, from, leader))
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
