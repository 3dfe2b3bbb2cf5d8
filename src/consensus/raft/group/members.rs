//! Changes the members of a group that this node leads.
//!
//! Promises: a change waits until the leader has committed an entry of its own term, and the previous change.
//! Raft refuses it before that.

use std::collections::BTreeSet;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{ChangeMembers, EmptyNode};

use super::Group;
use crate::limits::CATALOG_PROPOSE_MAX;
use tetrarch_model::NodeId;

impl Group {
    /// Adds a learner, and does not wait for it to catch up.
    pub(crate) async fn add_learner(&self, node: NodeId) -> Result<(), String> {
        self.wait_until_changeable().await?;
        let added = self.raft.add_learner(node.0, EmptyNode {}, false).await;
        added.map(drop).map_err(|error| error.to_string())
    }

    /// Removes learners.
    pub(crate) async fn remove_learners(&self, learners: BTreeSet<u64>) -> Result<(), String> {
        self.wait_until_changeable().await?;
        let removed = self.raft.change_membership(ChangeMembers::RemoveNodes(learners), true).await;
        removed.map(drop).map_err(|error| error.to_string())
    }

    /// Changes the voters. No leadership is transferred meanwhile, since the target might lose its
    /// vote.
    pub(crate) async fn change_voters(
        &self,
        voters: BTreeSet<u64>,
        keep_others: bool,
    ) -> Result<(), String> {
        assert!(!voters.is_empty(), "group {}: a change would remove all voters", self.id);
        let _no_transfer = self.transfer_lock.lock().await;
        self.wait_until_changeable().await?;
        // The log of a voter never goes back.
        for node in voters.iter().copied().map(NodeId) {
            if !self.followers.is_voter(node) {
                self.followers.allow_revert(node, false).await;
            }
        }
        let changed = self.raft.change_membership(voters, keep_others).await;
        changed.map(drop).map_err(|error| error.to_string())
    }

    /// Waits for a commit of the present term, and of the present members. Fails if the term ends, since the members may
    /// then be others.
    async fn wait_until_changeable(&self) -> Result<(), String> {
        let (mut metrics, term) = (self.raft.metrics(), self.leader_term());
        let wait = async {
            while let Some(term) = self.leader_term().filter(|now| Some(*now) == term) {
                let (committed, has_pending_change) = {
                    let now = metrics.borrow_watched();
                    let is_pending =
                        now.membership_config.log_id() != now.committed_membership_config.log_id();
                    (now.cluster_committed.map(|id| id.leader_id), is_pending)
                };
                let has_own_commit =
                    committed.is_some_and(|by| by.term == term && by.node_id == self.node.0);
                if has_own_commit && !has_pending_change {
                    return Ok(());
                }
                if metrics.changed().await.is_err() {
                    break;
                }
            }
            Err("this node does not lead the group".to_owned())
        };
        let waited = tokio::time::timeout(CATALOG_PROPOSE_MAX, wait).await;
        waited.map_err(|_elapsed| {
            "the leader has not committed its first entry or the previous change yet".to_owned()
        })?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use openraft::ServerState;

    use super::*;
    use crate::raft::groups::Groups;
    use crate::testing::{WAIT_MAX, test_env, test_node};
    use tetrarch_model::GroupId;
    use tetrarch_peer::MemoryNetwork;

    #[tokio::test(start_paused = true)]
    async fn new_leader_changes_members_after_its_first_commit() {
        let network = MemoryNetwork::new(1);
        network.set_delay(Duration::from_millis(1), Duration::from_millis(1));
        let (config, _rpc_server) = test_node(&network, NodeId(1), test_env());
        let (other, rpc_server) = test_node(&network, NodeId(2), test_env());
        let (groups, other) = (Groups::new(config).unwrap(), Arc::new(Groups::new(other).unwrap()));
        rpc_server.open(Arc::clone(&other));
        other.open(GroupId(4)).await.unwrap();
        let group = groups.open(GroupId(4)).await.unwrap();
        group.raft().initialize(BTreeSet::from([1, 2])).await.unwrap();
        let wait = group.raft().wait(Some(WAIT_MAX));
        let elected = wait.state(ServerState::Leader, "it is elected").await.unwrap();
        assert_eq!(elected.cluster_committed, None);
        assert_eq!(group.change_voters(BTreeSet::from([1]), true).await, Ok(()));
    }
}
