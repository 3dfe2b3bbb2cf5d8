//! Explains why a group has no majority: names its voters that do not respond.
//!
//! Why it exists: "no known leader" is what a client sees of a cluster that has lost its majority.
//! The node that responds knows which nodes it reaches, and adds them and the remedy to the error.

use std::collections::BTreeSet;
use std::time::Duration;

use tetrarch_model::{GroupId, NodeId};
use tetrarch_placement::{Catalog, Home, weakest_voters};
use tetrarch_runtime::CollectBTree;

use super::{Coordinator, ErrorCode, Service};

impl Coordinator {
    /// Returns the sets of voters that the local replica of a group uses if it votes, and otherwise the voters that the
    /// catalog records. A replica that is still being copied may know only outdated voters. There are two sets during a
    /// membership change (joint consensus).
    pub fn known_voter_sets(
        &self,
        catalog: &Catalog,
        group: GroupId,
    ) -> Option<Vec<BTreeSet<NodeId>>> {
        let recorded = &catalog.groups.get(&group)?.replicas;
        let voting = self.groups.status(group).filter(|status| status.voters.contains(&self.node));
        Some(voting.map_or_else(
            || vec![recorded.iter().copied().collect_btree()],
            |status| status.voter_sets(),
        ))
    }

    /// Returns how long ago a quorum last confirmed a leader of a group, of which this node may have no replica. `None`
    /// if this process has heard of none.
    pub fn leader_confirmed_ago(&self, group: GroupId) -> Option<Duration> {
        let reported = self.groups.newest_commit(group);
        let reported_age = reported.map(|commit| self.env.clock.now().since(commit.at));
        reported_age.into_iter().chain(self.groups.confirmation_age(group)).min()
    }

    /// Returns whether this node is connected to no majority of a group.
    pub fn lacks_majority(&self, group: GroupId) -> bool {
        let Some(routes) = self.routing_table() else { return false };
        self.voters_without_majority(&routes.catalog, group).is_some()
    }

    /// Returns how many voters of a group are connected, and the others; `None` if the former are a majority.
    fn voters_without_majority(
        &self,
        catalog: &Catalog,
        group: GroupId,
    ) -> Option<(usize, Vec<NodeId>)> {
        let sets = self.known_voter_sets(catalog, group)?;
        let answers = |node| node == self.node || self.transport.is_connected(node);
        let (voters, _) = weakest_voters(&sets, answers);
        let silent: Vec<NodeId> = voters.iter().copied().filter(|node| !answers(*node)).collect();
        let answering = voters.len() - silent.len();
        (answering <= voters.len() / 2).then_some((answering, silent))
    }

    /// Returns a sentence that names the unreachable voters and the remedy.
    pub fn describe_unreachable(&self, silent: &[&NodeId]) -> String {
        let remedy = "if their disks are permanently lost, see `tetrarch recover`";
        self.describe_unreachable_with(silent, remedy)
    }

    /// Returns that sentence for the voters of a home, a namespace with a group of its own. Its loss needs no recovery
    /// of the cluster.
    pub fn describe_unreachable_home(&self, silent: &[&NodeId]) -> String {
        let remedy = "only if their disks are lost for good, save any copy that is left with `tetrarch kv export --ns NAME \
            --stale`, then delete the namespace, remove these nodes with --drop-writes, and restore it from a \
            backup";
        self.describe_unreachable_with(silent, remedy)
    }

    fn describe_unreachable_with(&self, silent: &[&NodeId], remedy: &str) -> String {
        let obstacle =
            silent.iter().find_map(|node| Some((node, self.transport.obstacle(**node)?)));
        let cause =
            obstacle.map(|(node, obstacle)| format!("for node {node}, {obstacle}; otherwise "));
        format!(
            "node {} does not reach {}: {}start what is stopped, or restore the network between the nodes; {remedy}",
            self.node,
            names(silent),
            cause.unwrap_or_default(),
        )
    }
}

impl Service {
    /// Returns the text to add to an error with this code, if the cause is that this node reaches
    /// no majority of the group: the missing voters, and the remedy. It names a home only if the client `may_know` it.
    pub fn missing_majority(
        &self,
        code: ErrorCode,
        group: Option<GroupId>,
        may_know: impl Fn(&str) -> bool,
    ) -> Option<String> {
        let group =
            group.filter(|_| matches!(code, ErrorCode::Unavailable | ErrorCode::Undetermined))?;
        let coordinator = &self.coordinator;
        let routes = coordinator.routing_table()?;
        let (answering, silent) = coordinator.voters_without_majority(&routes.catalog, group)?;
        let silent = Vec::from_iter(&silent);
        let (subject, advice) = match routes.catalog.home_of_group(group) {
            Some(home) => (
                format!("group {group}, {},", describe_home(&routes.catalog, home, may_know)),
                coordinator.describe_unreachable_home(&silent),
            ),
            None => (format!("group {group}"), coordinator.describe_unreachable(&silent)),
        };
        let voters = answering + silent.len();
        let needed = voters / 2 + 1;
        let answer = if answering == 1 { "answers" } else { "answer" };
        Some(format!(
            "{subject} has no majority: {answering} of its {voters} voters {answer} and {needed} are needed; {advice}"
        ))
    }
}

fn describe_home(catalog: &Catalog, home: &Home, may_know: impl Fn(&str) -> bool) -> String {
    let Home { name, zone, .. } = home;
    if !may_know(name) {
        "the home of a namespace".to_owned()
    } else if catalog.voters_outside(home).is_empty() {
        format!("the home of namespace {name:?} in zone {zone}")
    } else {
        format!("the home of namespace {name:?}, which has not arrived in zone {zone}")
    }
}

/// Returns `node 1`, or `nodes 1 and 3`.
pub fn names(nodes: &[&NodeId]) -> String {
    let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    match ids.split_last() {
        Some((last, [])) => format!("node {last}"),
        Some((last, others)) => format!("nodes {} and {last}", others.join(", ")),
        None => "no node".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_listed_in_words() {
        let named = |ids: &[u64]| {
            let nodes: Vec<NodeId> = ids.iter().map(|id| NodeId(*id)).collect();
            names(&nodes.iter().collect::<Vec<_>>())
        };
        assert_eq!(named(&[1]), "node 1");
        assert_eq!(named(&[1, 3]), "nodes 1 and 3");
        assert_eq!(named(&[1, 3, 5]), "nodes 1, 3 and 5");
    }
}
