//! The problem of nodes of another cluster that call this one, since they take its nodes for their own members.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{Facts, Problem, Severity, Subject};
use tetrarch_model::{ClusterId, NodeId};
use tetrarch_peer::HandshakeRejection;
use tetrarch_runtime::clock::ms;

/// For how long a caller is shown after its last attempt. One that runs tries again within seconds.
const CALLER_SHOWN_FOR: Duration = Duration::from_secs(30);

/// Returns one problem for each other cluster.
pub(super) fn problems(facts: &Facts) -> Vec<Problem> {
    let mut callers: BTreeMap<ClusterId, BTreeMap<NodeId, &str>> = BTreeMap::new();
    for peer in facts.reports.values().flat_map(|report| &report.machine.refused_peers) {
        if let HandshakeRejection::WrongCluster { theirs, .. } = peer.rejection
            && peer.age_ms < ms(CALLER_SHOWN_FOR)
        {
            callers.entry(theirs).or_default().insert(peer.node, &peer.address);
        }
    }
    callers.iter().map(|(cluster, nodes)| problem(*cluster, nodes)).collect()
}

fn problem(cluster: ClusterId, callers: &BTreeMap<NodeId, &str>) -> Problem {
    let callers: Vec<String> =
        callers.iter().map(|(node, address)| format!("node {node} at {address}")).collect();
    Problem {
        code: "other_cluster_calls",
        severity: Severity::Warning,
        subject: Subject::default(),
        title: "Nodes of another cluster keep calling this one".to_owned(),
        since_ms: None,
        effect: format!(
            "Cluster {cluster} had members at this cluster's addresses, and these of its nodes are \
             refused: {}. If this cluster was created on empty disks in its place, clients do not \
             find the keys that they stored there.",
            callers.join(", ")
        ),
        remedy:
            "If that cluster was recovered or given up, stop its nodes. Otherwise keep clients \
                 away from this one, export what they have written here, and recover the other \
                 cluster from the directories that it has left."
                .to_owned(),
        command: Some("tetrarch recover --from DIR_OF_CALLER --data-dir NEW_DIR".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::RefusedPeer;
    use crate::health::tests::healthy;

    #[test]
    fn only_callers_that_keep_calling_are_reported() {
        let caller = |node, age_ms| RefusedPeer {
            node: NodeId(node),
            address: format!("old-{node}:7101"),
            rejection: HandshakeRejection::WrongCluster {
                ours: ClusterId(1),
                theirs: ClusterId(9),
            },
            age_ms,
        };
        let mut facts = healthy();
        for report in facts.reports.values_mut() {
            report.machine.refused_peers = vec![caller(2, 900), caller(4, 0), caller(5, 60_000)];
        }
        let found = crate::health::problems(&facts);
        let [problem] = &*found else { panic!("{found:#?}") };
        assert_eq!(problem.code, "other_cluster_calls");
        let named = ": node 2 at old-2:7101, node 4 at old-4:7101. ";
        assert!(problem.effect.contains(named), "{}", problem.effect);
    }
}
