//! Executes the planned change of a group's replicas, one safe step at a time, at the group's leader.
//!
//! ```text
//!   learner added -> caught up -> joint membership change -> old replicas forgotten -> done
//! ```
//!
//! The driver requests one step after the other and records the end in the catalog. Promises: every
//! step can be repeated, by any later leader and driver. A node gets a vote only after it has nearly
//! all entries, and the replica that it replaces is removed in the same joint change. A cancelled
//! change whose new voters are committed is completed, since the old voter may be dead. Relies on the
//! catalog for the plan, which every node knows before the first step.

use std::collections::BTreeSet;

use openraft::async_runtime::watch::WatchReceiver;
use serde::{Deserialize, Serialize};

use super::node_report;
use crate::limits::{CATALOG_PROPOSE_MAX, MOVE_LAG_MAX};
use crate::raft::group::Group;
use crate::raft::groups::Groups;
use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::waits::BLOCKED_STEP;
use tetrarch_placement::{Catalog, ReplicaChange};
use tetrarch_runtime::CollectBTree;
use tetrarch_runtime::planted::{self, Bug};

/// The reply of a group's leader to a request for the next step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveReply {
    /// The change is complete.
    Done,
    /// The change is not complete: request the next step again.
    Pending {
        /// What the change waits for.
        what: String,
    },
    /// This node does not lead the group.
    NotLeader {
        /// The leader, as far as this node knows.
        leader: Option<NodeId>,
    },
    /// A node was added as a learner. This must be recorded in the catalog before it gets a vote.
    Added {
        /// The node.
        node: NodeId,
        /// The log index of the membership that contains it.
        index: u64,
    },
    /// The change is cancelled, but its new voters were committed before, so it is complete.
    Completed,
}

/// Takes the next step of a change, if this node leads the group.
pub(crate) async fn step(groups: &Groups, id: GroupId, change: ReplicaChange) -> MoveReply {
    let Some(group) = groups.group(id).filter(|group| group.is_leader()) else {
        return MoveReply::NotLeader { leader: groups.leader(id) };
    };
    let catalog = groups.catalog().borrow().clone();
    let planned = catalog.filter(|catalog| catalog.change_of(id) == Some(change));
    let Some(catalog) = planned else { return pending("this node's catalog is behind") };
    group.quiesce_state().ensure_awake().await;
    if !is_settled(&group) {
        return pending("the last membership change is not committed yet");
    }
    let Some(entry) = catalog.placed_group(id) else { return pending("there is no such group") };
    let members = Members::of(&group);
    let mut voters = change.voters_after(&entry.replicas);
    let new_voters = ReplicaChange { is_cancelled: false, ..change }.voters_after(&entry.replicas);
    let is_too_late = change.is_cancelled && members.voters == new_voters && !members.is_joint;
    if is_too_late {
        voters = new_voters;
    }
    if !voters.contains(&groups.node()) {
        return give_up_leadership(groups, &group, &voters).await;
    }
    if planted::active(Bug::VoterForgotten) && voters.len() > 2 {
        voters.retain(|node| Some(*node) == change.add || *node != entry.preferred);
    }
    if members.voters == voters && !members.is_joint {
        // A leader that was cut off may know only the members before an earlier change, which a later
        // one restores.
        let deadline = groups.env().clock.now() + CATALOG_PROPOSE_MAX;
        if let Err(error) = group.barrier(deadline).await {
            return pending(format!("the leader is not confirmed: {error}"));
        }
        return match forget_others(&catalog, &group, &members).await {
            MoveReply::Done if is_too_late => MoveReply::Completed,
            reply => reply,
        };
    }
    for node in voters.difference(&members.voters) {
        if let Some(reply) = prepare(groups, &catalog, &group, &members, *node).await {
            return reply;
        }
    }
    let is_behind = |node| groups.lags(node).get(&id).is_some_and(|lag| lag.cause.is_far_behind());
    // A joint change has these voters already, and must end.
    if let Some(node) = needed_but_behind(&voters, is_behind).filter(|_| !members.is_joint) {
        return pending(format!(
            "{BLOCKED_STEP}the new majority would need node {node}, which has not caught up; \
             `tetrarch cluster health` says why"
        ));
    }
    let wanted: BTreeSet<u64> = voters.into_iter().map(|node| node.0).collect_btree();
    // Every node follows the system group, also without a vote.
    let stays_learner = id == GroupId::SYSTEM;
    match group.change_voters(wanted, stays_learner).await {
        Ok(()) => pending("the voters have changed"),
        Err(error) => pending(error),
    }
}

/// Returns a voter that is far behind, if the others are no majority: writes would wait for it.
fn needed_but_behind(
    voters: &BTreeSet<NodeId>,
    is_behind: impl Fn(NodeId) -> bool,
) -> Option<NodeId> {
    let behind: Vec<NodeId> = voters.iter().copied().filter(|node| is_behind(*node)).collect();
    behind.first().copied().filter(|_| behind.len() * 2 >= voters.len())
}

/// Returns whether the present membership is committed; another leader may still undo one that is
/// not.
pub(super) fn is_settled(group: &Group) -> bool {
    let metrics = group.raft().metrics();
    let metrics = metrics.borrow_watched();
    metrics.membership_config.log_id() == metrics.committed_membership_config.log_id()
}

fn pending(what: impl Into<String>) -> MoveReply {
    MoveReply::Pending { what: what.into() }
}

/// The members of a group, as its leader has them.
struct Members {
    /// The voters; during a joint membership change those of both configurations.
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    is_joint: bool,
    /// The log index of this membership.
    index: u64,
}

impl Members {
    fn of(group: &Group) -> Self {
        let metrics = group.raft().metrics();
        let metrics = metrics.borrow_watched();
        let membership = metrics.membership_config.membership();
        Self {
            voters: membership.voter_ids().map(NodeId).collect_btree(),
            learners: membership.non_write_voter_ids().map(NodeId).collect_btree(),
            is_joint: membership.get_joint_config().len() > 1,
            index: metrics.membership_config.log_id().map_or(0, |id| id.index),
        }
    }
}

/// Transfers a group that this node will no longer hold to a voter that stays.
async fn give_up_leadership(
    groups: &Groups,
    group: &Group,
    staying: &BTreeSet<NodeId>,
) -> MoveReply {
    let voters = Members::of(group).voters;
    let is_ready = |node: &NodeId| voters.contains(node) && group.is_nearly_caught_up(*node);
    // Without one, the new voter must get its vote first; the leader then leaves with the next step.
    let Some(next) = groups.best_successor(staying.iter().copied().filter(is_ready)) else {
        return lead_into_change(groups, group, staying).await;
    };
    group.transfer_leader(next).await;
    MoveReply::NotLeader { leader: Some(next) }
}

/// Makes the new replica a voter beside this leader, which is the only voter so far.
async fn lead_into_change(groups: &Groups, group: &Group, staying: &BTreeSet<NodeId>) -> MoveReply {
    let Some(catalog) = groups.catalog().borrow().clone() else {
        return pending("no catalog yet");
    };
    let members = Members::of(group);
    for node in staying.difference(&members.voters) {
        if let Some(reply) = prepare(groups, &catalog, group, &members, *node).await {
            return reply;
        }
    }
    let both: BTreeSet<u64> =
        staying.iter().chain(&members.voters).map(|node| node.0).collect_btree();
    if staying.is_subset(&members.voters) {
        return pending("no voter that stays can take the leadership");
    }
    match group.change_voters(both, false).await {
        Ok(()) => pending("the new replica votes"),
        Err(error) => pending(error),
    }
}

/// Makes a node a learner that has nearly all entries, and that counts by the catalog; `None` when it
/// is one.
async fn prepare(
    groups: &Groups,
    catalog: &Catalog,
    group: &Group,
    members: &Members,
    node: NodeId,
) -> Option<MoveReply> {
    if !members.learners.contains(&node) {
        return Some(add_learner(groups, catalog, group, node).await);
    }
    let recorded = catalog
        .placement
        .iter()
        .find_map(|placement| placement.counts_from.get(&group.id())?.get(&node).copied());
    let Some(counts_from) = recorded.or_else(|| (group.id() == GroupId::SYSTEM).then_some(0))
    else {
        return Some(count_learner(groups, catalog, group, members, node).await);
    };
    let last = group.last_index();
    let held = group.match_index(node);
    let is_caught_up = held >= Some(counts_from) && group.is_within(node, MOVE_LAG_MAX);
    if is_caught_up || planted::active(Bug::LearnerCounted) {
        // A replica votes only by a catalog that says so, and the region of a home may be cut off before that comes.
        let lacks_catalog = groups.catalog_copies.protects(group.id())
            && node_report::prepared_replica(groups, node, group.id(), catalog.epoch)
                .await
                .is_none();
        return lacks_catalog.then(|| not_prepared(node));
    }
    if let Some(reason) = group.catch_up_obstacle(node) {
        return Some(pending(format!("{BLOCKED_STEP}{reason}")));
    }
    let has = held.map_or_else(|| "nothing yet".to_owned(), |held| format!("{held} of {last}"));
    Some(pending(format!("node {node} is catching up: {has}")))
}

/// Lets a learner count from now on, unless its node has deleted the replica that was a learner, as one
/// does that was a reader until now. openraft would go on from the entries that the old replica had, and
/// take the new one for caught up; added again, it begins from the start.
async fn count_learner(
    groups: &Groups,
    catalog: &Catalog,
    group: &Group,
    members: &Members,
    node: NodeId,
) -> MoveReply {
    // Read before the node is asked, which may receive entries meanwhile.
    let held = group.match_index(node);
    let next = node_report::prepared_replica(groups, node, group.id(), catalog.epoch).await;
    let Some(next) = next else { return not_prepared(node) };
    if held < Some(next) {
        return MoveReply::Added { node, index: members.index };
    }
    remove_learners(group, &BTreeSet::from([node])).await;
    pending(format!("node {node} begins a new replica"))
}

fn not_prepared(node: NodeId) -> MoveReply {
    pending(format!("node {node} has not prepared its replica yet"))
}

/// Adds a learner once its node has prepared the replica.
pub(super) async fn add_learner(
    groups: &Groups,
    catalog: &Catalog,
    group: &Group,
    node: NodeId,
) -> MoveReply {
    // A node never deletes its replica of the system group, and has no catalog without it.
    let must_ask = group.id() != GroupId::SYSTEM;
    let prepared = node_report::prepared_replica(groups, node, group.id(), catalog.epoch);
    if must_ask && prepared.await.is_none() {
        return not_prepared(node);
    }
    let add = group.add_learner(node);
    match tokio::time::timeout(CATALOG_PROPOSE_MAX, add).await {
        Ok(Ok(())) => pending(format!("node {node} receives the group's data")),
        Ok(Err(error)) => pending(error),
        Err(_elapsed) => pending(format!("no quorum has confirmed yet that node {node} is added")),
    }
}

/// Removes the learners that no longer belong to a group; the change is done when there are none.
async fn forget_others(catalog: &Catalog, group: &Group, members: &Members) -> MoveReply {
    let belongs = |node: &NodeId| match group.id() {
        // The nodes whose votes have just moved are still voters in the catalog.
        GroupId::SYSTEM => catalog.assigns_replica(GroupId::SYSTEM, *node),
        id => catalog.learners(id).contains(node),
    };
    let others = members.learners.iter().copied().filter(|node| !belongs(node)).collect_btree();
    if remove_learners(group, &others).await {
        pending("learners removed")
    } else {
        MoveReply::Done
    }
}

/// Removes learners; returns whether there were any.
pub(super) async fn remove_learners(group: &Group, learners: &BTreeSet<NodeId>) -> bool {
    if learners.is_empty() {
        return false;
    }
    let ids = learners.iter().map(|node| node.0).collect_btree();
    let remove = group.remove_learners(ids);
    // A group without a quorum must not hold up the others.
    match tokio::time::timeout(CATALOG_PROPOSE_MAX, remove).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            tracing::info!(group = %group.id(), %error, "cannot remove learners, retrying");
        }
        Err(_elapsed) => tracing::info!(group = %group.id(), "removing learners takes long"),
    }
    true
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::raft::group::RaftTiming;
    use crate::testing::{TIMING, WAIT_MAX, test_env, test_node};
    use tetrarch_model::{ClusterId, Incarnation};
    use tetrarch_peer::MemoryNetwork;
    use tetrarch_placement::{CATALOG_FORMAT, CatalogCommand, PlacementCommand};

    /// Returns a catalog that adds node 2 to a group of node 1, and the group.
    fn planned(change: ReplicaChange) -> (Catalog, GroupId) {
        let mut catalog = Catalog::unfounded();
        let nodes = (1..=2).map(|n| (NodeId(n), format!("h:{n}"), Incarnation(n))).collect();
        let (format, cluster) = (CATALOG_FORMAT, ClusterId(1));
        let found =
            CatalogCommand::FoundInFormat { format, cluster, nodes, groups: 2, replicas: 1 };
        assert!(catalog.apply(&found).epoch().is_some());
        let mut groups = catalog.groups.iter().filter(|(id, _)| **id != GroupId::SYSTEM);
        let group = *groups.find(|(_, entry)| entry.replicas == [NodeId(1)]).unwrap().0;
        let plan = CatalogCommand::Placement(PlacementCommand::PlanChange { group, change });
        assert!(catalog.apply(&plan).epoch().is_some());
        (catalog, group)
    }

    #[test]
    fn group_does_not_shrink_to_a_majority_that_needs_a_lagging_voter() {
        let needed = |voters: &[u64]| {
            needed_but_behind(&voters.iter().copied().map(NodeId).collect(), |node| node.0 == 3)
        };
        assert_eq!(
            [needed(&[1, 3]), needed(&[1, 3, 4]), needed(&[1, 2])],
            [Some(NodeId(3)), None, None]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_change_with_committed_voters_is_completed() {
        let (mut catalog, id) = planned(ReplicaChange::new(Some(NodeId(2)), Some(NodeId(1))));
        catalog.apply(&CatalogCommand::Placement(PlacementCommand::CancelChange { group: id }));
        let change = catalog.change_of(id).unwrap();
        for (voter, expected) in [(2, MoveReply::Completed), (1, MoveReply::Done)] {
            // The other node is dead.
            let network = MemoryNetwork::new(1);
            let (config, _rpc_server) = test_node(&network, NodeId(voter), test_env());
            config.catalog.send_replace(Some(Arc::new(catalog.clone())));
            let groups = Groups::new(config).unwrap();
            let group = groups.open(id).await.unwrap();
            group.raft().initialize(BTreeSet::from([voter])).await.unwrap();
            let wait = group.raft().wait(Some(WAIT_MAX));
            wait.applied_index_at_least(Some(1), "an entry of its own").await.unwrap();
            assert_eq!(step(&groups, id, change).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn deleted_learner_restarts_before_it_counts() {
        let change = ReplicaChange::new(Some(NodeId(2)), None);
        let (catalog, id) = planned(change);
        let network = MemoryNetwork::new(1);
        let (mut config, _rpc_server) = test_node(&network, NodeId(1), test_env());
        let (other, rpc_server) = test_node(&network, NodeId(2), test_env());
        // The leader sends no heartbeat to the new replica before it is asked for the next step.
        config.timing = RaftTiming { heartbeat: WAIT_MAX, ..TIMING };
        config.catalog.send_replace(Some(Arc::new(catalog.clone())));
        let (groups, follower) =
            (Groups::new(config).unwrap(), Arc::new(Groups::new(other).unwrap()));
        rpc_server.open(Arc::clone(&follower));
        follower.open(id).await.unwrap();
        let group = groups.open(id).await.unwrap();
        group.raft().initialize(BTreeSet::from([1])).await.unwrap();
        let wait = group.raft().wait(Some(WAIT_MAX));
        wait.applied_index_at_least(Some(1), "an entry of its own").await.unwrap();
        group.add_learner(NodeId(2)).await.unwrap();
        let known = |node: NodeId| group.match_index(node).is_some();
        wait.metrics(|_| known(NodeId(2)), "the learner has entries").await.unwrap();
        // The leader sends nothing more to this replica, and so nothing to the next one.
        let (last, learner) = (group.last_index(), follower.group(id).unwrap());
        let wait = learner.raft().wait(Some(WAIT_MAX));
        wait.applied_index_at_least(Some(last), "the learner has everything").await.unwrap();

        follower.remove_replica(id).await.unwrap();
        follower.open(id).await.unwrap();
        follower.set_reconciled_epoch(catalog.epoch);
        let added = async {
            loop {
                match step(&groups, id, change).await {
                    MoveReply::Pending { .. } => tokio::time::sleep(Duration::from_millis(5)).await,
                    reply => break reply,
                }
            }
        };
        let added = tokio::time::timeout(WAIT_MAX, added).await.unwrap();
        let MoveReply::Added { node: NodeId(2), index } = added else { panic!("{added:?}") };
        let held = group.match_index(NodeId(2));
        assert!(held < Some(follower.next_index(id)), "the new replica lacks entry {held:?}");
        let wait = follower.group(id).unwrap().raft().wait(Some(WAIT_MAX));
        wait.applied_index_at_least(Some(index), "it receives the log").await.unwrap();
    }
}
