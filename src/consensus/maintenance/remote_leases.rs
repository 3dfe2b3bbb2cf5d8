//! Finds the remote leases that their owner groups have ended.
//!
//! A lease belongs to one group, its owner; keys and locks of other groups attach to it by a remote
//! lease row. The leaders of those groups ask the owner group from time to time. A lease id is
//! never reused, so "not there" is final, provided that the reply is no older than the request: the
//! owner group's leader passes the read barrier first. A lease was seen alive at its owner group
//! before another group attached a key to it, so an owner group that does not know the lease has
//! ended it.
//!
//! Promises: no lease ends because its owner group does not answer.

use std::sync::Arc;

use crate::maintenance::limits::LEASE_CHECK_MAX;
use crate::raft::groups::Groups;
use crate::raft::state_machine::StoredRows;
use crate::rpc_channels::REMOTE_LEASES;
use tetrarch_model::{GroupId, LeaseId, NodeId};
use tetrarch_runtime::boxed;
use tetrarch_runtime::planted::{self, Bug};

/// The error when no leader of the owner group answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no leader of group {group}, which owns the leases, answered")]
pub struct LeaseOwnerUnavailable {
    /// The owner group.
    pub group: GroupId,
}

/// Access to the owner groups of leases.
#[boxed]
pub trait LeaseOwner: Send + Sync {
    /// Returns the leases in `ids` that their owner group no longer knows.
    ///
    /// # Errors
    ///
    /// When no leader of the owner group answers; the leases may then still exist.
    async fn expired(
        &self,
        owner: GroupId,
        ids: Vec<LeaseId>,
    ) -> Result<Vec<LeaseId>, LeaseOwnerUnavailable>;
}

tetrarch_runtime::debug_as_name!(LeaseOwner);

/// The owner groups, on whichever nodes they are led.
#[derive(Clone, Debug)]
pub struct RemoteLeaseOwners {
    groups: Arc<Groups>,
}

impl RemoteLeaseOwners {
    /// Creates the access through these groups and their peer transport.
    pub fn new(groups: Arc<Groups>) -> Self {
        Self { groups }
    }

    /// Returns the nodes that may lead the owner group, the likeliest first.
    fn likely_leaders(&self, owner: GroupId) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.groups.leader(owner).into_iter().collect();
        if let Some(catalog) = &*self.groups.catalog().borrow()
            && let Some(entry) = catalog.groups.get(&owner)
        {
            nodes.push(entry.preferred);
            nodes.extend(&entry.replicas);
        }
        let mut seen = std::collections::BTreeSet::new();
        nodes.retain(|node| seen.insert(*node));
        nodes
    }

    async fn ask(&self, node: NodeId, owner: GroupId, ids: &[LeaseId]) -> Option<Vec<LeaseId>> {
        if node == self.groups.node() {
            return expired_locally(&self.groups, owner, ids).await;
        }
        let transport = self.groups.detours();
        REMOTE_LEASES
            .call_at_any_distance(transport, node, &(owner, ids.to_vec()), LEASE_CHECK_MAX)
            .await
            .ok()?
    }
}

#[boxed]
impl LeaseOwner for RemoteLeaseOwners {
    async fn expired(
        &self,
        owner: GroupId,
        ids: Vec<LeaseId>,
    ) -> Result<Vec<LeaseId>, LeaseOwnerUnavailable> {
        for node in self.likely_leaders(owner) {
            if let Some(missing) = self.ask(node, owner, &ids).await {
                return Ok(missing);
            }
        }
        Err(LeaseOwnerUnavailable { group: owner })
    }
}

/// Returns the leases that an owner group led here no longer knows; `None` when this node does not
/// lead it.
pub(crate) async fn expired_locally(
    groups: &Groups,
    owner: GroupId,
    ids: &[LeaseId],
) -> Option<Vec<LeaseId>> {
    let group = groups.group(owner).filter(|group| group.is_leader())?;
    let deadline = groups.env().clock.now() + LEASE_CHECK_MAX;
    group.barrier(deadline).await.ok()?;
    let leases = groups.leases(owner)?;
    // After a resharding another group may own them, or this one may have a remote row of its own lease.
    let owned = StoredRows { state: groups.state(), group: owner }.ownership().unwrap_or_default();
    if !ids.iter().all(|id| owned.owns(id.slot())) && !planted::active(Bug::SealedParentEndsLeases)
    {
        return None;
    }
    Some(
        ids.iter()
            .filter(|id| leases.get(**id).is_none_or(|lease| lease.remote))
            .copied()
            .collect(),
    )
}
