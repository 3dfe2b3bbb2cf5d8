//! Problems of copied and rolled-back disks: peers that were refused, and backups of several histories.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::groups::{Assessment, Availability};
use super::{Facts, Problem, Severity, Subject};
use tetrarch_model::NodeId;
use tetrarch_peer::HandshakeRejection;
use tetrarch_runtime::clock::ms;

/// For how long a refused copy of a running node is shown after its last attempt.
const COPY_SHOWN_FOR: Duration = Duration::from_secs(600);

/// For how long a backup location is shown after the last backup to it.
const FORK_SHOWN_FOR: Duration = Duration::from_secs(8 * 24 * 3_600);

/// A process whose handshake a node has refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedPeer {
    /// The node that it claimed to be.
    pub node: NodeId,
    /// Its advertised address; empty if it is not known.
    pub address: String,
    /// Why it was refused.
    pub rejection: HandshakeRejection,
    /// The milliseconds since its last attempt.
    pub age_ms: u64,
}

pub(super) fn problems(facts: &Facts, groups: &Assessment<'_>) -> Vec<Problem> {
    let has_quorum = groups.with(Availability::NoMajority).is_empty();
    let mut refused = BTreeMap::new();
    for (by, report) in facts.reports.iter().rev() {
        let peers = report.machine.refused_peers.iter();
        refused.extend(
            peers.filter_map(|peer| Some((peer.node, refusal(facts, *by, peer, has_quorum)?))),
        );
    }
    refused.into_values().chain(backups(facts)).collect()
}

/// Returns whether the directory of a node was refused, so that starting it again does not help.
pub(super) fn explains(facts: &Facts, node: NodeId) -> bool {
    let mut all = facts.reports.values().flat_map(|report| &report.machine.refused_peers);
    all.any(|peer| peer.node == node && is_own_directory(facts, peer) && cause(peer).is_some())
}

/// Returns whether the refusal is why the node is absent, and not about a copy that ran beside it.
fn is_own_directory(facts: &Facts, peer: &RefusedPeer) -> bool {
    !facts.runs(peer.node)
        && peer.rejection != HandshakeRejection::Duplicate
        && facts.silent_ms(peer.node).is_none_or(|silent| peer.age_ms <= silent)
}

fn cause(peer: &RefusedPeer) -> Option<String> {
    Some(match peer.rejection {
        HandshakeRejection::UnknownDirectory { .. } => {
            "its data directory is empty or another one".to_owned()
        }
        HandshakeRejection::RolledBack { .. } => "its data directory is an old copy".to_owned(),
        HandshakeRejection::Duplicate => "the node was still connected".to_owned(),
        HandshakeRejection::Diverged(node) => {
            format!("it belongs to a history in which node {node} has written another log")
        }
        HandshakeRejection::Outdated { .. } => {
            "it knows writes that the refusing node has lost".to_owned()
        }
        _ => return None,
    })
}

fn refusal(facts: &Facts, by: NodeId, peer: &RefusedPeer, has_quorum: bool) -> Option<Problem> {
    let (node, cause) = (facts.present_nodes().find(|it| it.id == peer.node)?.id, cause(peer)?);
    let at = if peer.address.is_empty() { String::new() } else { format!(" at {}", peer.address) };
    let copy = Problem {
        code: "peer_refused",
        severity: Severity::Warning,
        subject: node.into(),
        title: format!("A second process with the id of node {node} was refused"),
        since_ms: None,
        effect: format!("Node {by} has refused the process{at}, because {cause}."),
        remedy: "Stop the copy. To run it as a cluster of its own, give it a new cluster id."
            .to_owned(),
        command: Some("tetrarch recover --from COPIED_DIR --data-dir NEW_DIR".to_owned()),
    };
    if !is_own_directory(facts, peer) {
        return (peer.age_ms < ms(COPY_SHOWN_FOR)).then_some(copy);
    }
    if matches!(
        peer.rejection,
        HandshakeRejection::Diverged(_) | HandshakeRejection::Outdated { .. }
    ) && has_quorum
    {
        return Some(Problem {
            severity: Severity::Critical,
            title: format!("Node {node} is refused"),
            remedy: format!(
                "If that process is a copy, stop it and start the original. Otherwise node {node} \
                 may have acknowledged writes that the cluster lacks, because it has run with a \
                 copy, or another disk went back to a snapshot. Stop it, and build a separate \
                 cluster from its directory to export them. Only then replace the node."
            ),
            command: Some(format!("tetrarch recover --from DIR_OF_NODE_{node} --data-dir NEW_DIR")),
            ..copy
        });
    }
    let (remedy, command) = if has_quorum {
        let order = if facts.has_eventual() { " --drop-writes" } else { "" };
        (
            "Otherwise stop it, save the writes that only it has (`tetrarch inspect`), let a new \
             node join, and replace it.",
            format!("tetrarch cluster replace {node} --with NEW_NODE{order}"),
        )
    } else {
        let from = facts.present_nodes().map(|it| format!(" --from DIR_OF_NODE_{}", it.id));
        (
            "Start the nodes that are only stopped. If no quorum is left then, as after disk \
             snapshots of different times, stop all nodes, and build a new cluster from the \
             directories that have data.",
            format!("tetrarch recover{} --data-dir NEW_DIR", from.collect::<String>()),
        )
    };
    Some(Problem {
        severity: if has_quorum { Severity::Warning } else { Severity::Critical },
        title: format!("Node {node} is refused"),
        remedy: format!(
            "If the node's right volume is not mounted, mount it and start the node. {remedy}"
        ),
        command: Some(command),
        ..copy
    })
}

fn backups(facts: &Facts) -> Option<Problem> {
    (facts.backups_forked_ms? > facts.at(ms(FORK_SHOWN_FOR))).then(|| Problem {
        code: "backups_forked",
        severity: Severity::Warning,
        subject: Subject::default(),
        title: "The backup location has another history of this cluster".to_owned(),
        since_ms: None,
        effect:
            "A copy of the cluster writes there too, or all disks went back to a snapshot. The \
                 other backups are neither counted nor deleted, and a restore may need the id of a \
                 backup."
                .to_owned(),
        remedy:
            "Give any copy a location of its own. Remove the backups of the other history with \
                 `tetrarch backup prune --remove ID LOCATION`. The next backup clears this problem."
                .to_owned(),
        command: Some("tetrarch backup list LOCATION".to_owned()),
    })
}
