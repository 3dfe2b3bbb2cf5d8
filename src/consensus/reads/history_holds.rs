//! Sends the holds of a long reader to all replicas of their groups, so that it can go on at any of them.
//!
//! A *hold* keeps the history of a group after an index, although that has expired (`storage::state`). It is in the
//! memory of each replica, and no entry of a log: a leader that changes loses none, and a reader needs no quorum.
//!
//! Promises: a replica that does not respond, or runs release 0.6.0, only lacks the hold. A hold counts as given up
//! only if no replica that may be running can have it. Relies on: the reader to send its holds again and again.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;

use crate::limits::HISTORY_HOLD_CALL_MAX;
use crate::raft::groups::Groups;
use crate::resharding;
use crate::rpc_channels::{HISTORY_HOLDS, RETIRED_HOLDS};
use tetrarch_model::{GroupId, NodeId};
use tetrarch_peer::Transport;
use tetrarch_placement::Catalog;
use tetrarch_runtime::boxed;
use tetrarch_storage::state::{HistoryHold, HoldOutcome};

/// A hold on the history of a group.
pub type GroupHold = (GroupId, HistoryHold);

impl Groups {
    /// Takes or renews holds. Returns those that the replicas have given up for disk space.
    #[boxed]
    pub async fn hold_history(&self, holds: Vec<GroupHold>) -> Vec<GroupHold> {
        let Some(catalog) = self.catalog().borrow().clone() else { return Vec::new() };
        let mut by_node = BTreeMap::<NodeId, Vec<GroupHold>>::new();
        for hold in holds {
            for node in replicas(&catalog, hold.0) {
                by_node.entry(node).or_default().push(hold.clone());
            }
        }
        let mut calls = Vec::with_capacity(by_node.len());
        for (node, holds) in &by_node {
            calls.push(self.hold_at(*node, holds));
        }
        let replies = join_all(calls).await;
        let mut outcomes = BTreeMap::<&GroupHold, Vec<Option<HoldOutcome>>>::new();
        for (holds, reply) in by_node.values().zip(replies) {
            for (position, hold) in holds.iter().enumerate() {
                outcomes.entry(hold).or_default().push(reply.get(position).copied());
            }
        }
        // A backup begins again with the new groups.
        let needs_parent = |hold: &GroupHold, of_replicas: &[Option<HoldOutcome>]| {
            let (group, request) = hold;
            catalog.retired(*group).is_some()
                && request.partition.is_some()
                && may_be_held(of_replicas)
        };
        let in_parents =
            outcomes.iter().filter(|(hold, of_replicas)| needs_parent(hold, of_replicas));
        let in_parents = in_parents.map(|(hold, _)| (*hold).clone()).collect();
        self.keep_retired_groups(&catalog, in_parents).await;
        outcomes.retain(|_, of_replicas| is_given_up(of_replicas));
        outcomes.into_keys().cloned().collect()
    }

    /// Tells the holds on retired groups to the nodes that could purge or drop them: their replicas, and the voters of
    /// the system group.
    async fn keep_retired_groups(&self, catalog: &Catalog, holds: Vec<GroupHold>) {
        let mut nodes = BTreeSet::new();
        for (group, _) in &holds {
            nodes.extend(replicas(catalog, *group));
            nodes.extend(replicas(catalog, GroupId::SYSTEM));
        }
        if nodes.remove(&self.node()) {
            resharding::keep_parents(self, &holds);
        }
        let mut calls = Vec::with_capacity(nodes.len());
        for node in nodes {
            calls.push(RETIRED_HOLDS.call_at_any_distance(
                self.detours(),
                node,
                &holds,
                HISTORY_HOLD_CALL_MAX,
            ));
        }
        for error in join_all(calls).await.into_iter().filter_map(Result::err) {
            tracing::debug!(%error, "cannot renew holds on retired groups, retrying");
        }
    }

    /// Returns the outcome of each hold at a node; none if these are unknown.
    async fn hold_at(&self, node: NodeId, holds: &[GroupHold]) -> Vec<HoldOutcome> {
        if node == self.node() {
            return self.hold_own_history(holds.to_vec()).await;
        }
        let (transport, request) = (self.detours(), holds.to_vec());
        let call =
            HISTORY_HOLDS.call_at_any_distance(transport, node, &request, HISTORY_HOLD_CALL_MAX);
        call.await.unwrap_or_else(|error| {
            tracing::debug!(%node, %error, "cannot renew holds on the history, retrying");
            // A node that is down has none.
            let count = if transport.is_connected(node) { 0 } else { holds.len() };
            vec![HoldOutcome::Refused; count]
        })
    }

    /// Takes or renews holds at the replicas of this node, and returns the outcome of each.
    pub(crate) async fn hold_own_history(&self, holds: Vec<GroupHold>) -> Vec<HoldOutcome> {
        let state = self.state().clone();
        let take = move |(group, hold): GroupHold| {
            state.hold_history(group.0, &hold).unwrap_or_else(|error| {
                tracing::warn!(%group, %error, "cannot hold the history for a long reader");
                HoldOutcome::Refused
            })
        };
        self.env().tasks.blocking(move || holds.into_iter().map(take).collect()).await
    }
}

fn replicas(catalog: &Catalog, group: GroupId) -> Vec<NodeId> {
    catalog.hosted_group(group).map(|entry| entry.replicas.clone()).unwrap_or_default()
}

/// Returns whether a replica has a hold, or its outcome is unknown (`None`).
fn may_be_held(outcomes: &[Option<HoldOutcome>]) -> bool {
    outcomes.iter().any(|outcome| matches!(outcome, None | Some(HoldOutcome::Held)))
}

/// Returns whether a replica lacks the space for a hold, and no other can have it.
fn is_given_up(outcomes: &[Option<HoldOutcome>]) -> bool {
    outcomes.contains(&Some(HoldOutcome::NoSpace)) && !may_be_held(outcomes)
}

#[cfg(test)]
mod tests {
    use super::HoldOutcome::{Held, NoSpace, Refused};
    use super::is_given_up;

    #[test]
    fn hold_is_given_up_only_if_no_replica_can_have_it() {
        assert!(is_given_up(&[Some(NoSpace), Some(Refused)]));
        assert!(!is_given_up(&[Some(NoSpace), Some(Held)]));
        assert!(!is_given_up(&[Some(NoSpace), None]));
        assert!(!is_given_up(&[Some(Refused), Some(Refused)]));
    }
}
