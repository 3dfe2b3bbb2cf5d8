//! Problems of the number of copies: too few nodes for the replication factor, or a replication factor of one.
//!
//! Promises: no advice lowers the replication factor so far that the cluster survives no failure.

use super::text::{count, names, nodes};
use super::{Facts, Problem, Severity, Subject};
use crate::cluster::NodeInfo;
use tetrarch_model::NodeId;
use tetrarch_placement::NodeState;

/// The fewest voters of which one can fail.
const VOTERS_FOR_A_FAILURE: usize = 3;

pub(super) fn problem(facts: &Facts) -> Option<Problem> {
    let holds_data = |node: &&NodeInfo| {
        matches!(node.state, NodeState::Active | NodeState::Joining) && !node.is_reader
    };
    let holders: Vec<&NodeId> =
        facts.present_nodes().filter(holds_data).map(|node| &node.id).collect();
    let wanted = usize::try_from(facts.replicas).unwrap_or(usize::MAX);
    if wanted == 1 && holders.len() > 1 {
        return Some(one_copy(holders.len()));
    }
    if holders.is_empty() || holders.len() >= wanted {
        return None;
    }
    let readers = facts.present_nodes().filter(|node| node.is_reader).map(|node| node.id);
    let readers: Vec<NodeId> = readers.collect();
    if holders.len() < VOTERS_FOR_A_FAILURE && !readers.is_empty() {
        return Some(too_few_voters(&holders, readers));
    }
    Some(too_few_nodes(&holders, wanted))
}

fn one_copy(nodes: usize) -> Problem {
    Problem {
        code: "one_copy",
        severity: Severity::Warning,
        subject: Subject::default(),
        title: format!("The replication factor is 1, although {nodes} nodes can hold data"),
        since_ms: None,
        effect: "Each linearizable key is stored by one voter. It is unavailable while that node is down, and lost \
                 with its disk."
            .to_owned(),
        remedy: "Raise the replication factor: the replicas are then created automatically.".to_owned(),
        command: Some(format!("tetrarch cluster set --replicas {VOTERS_FOR_A_FAILURE}")),
    }
}

fn too_few_nodes(holders: &[&NodeId], wanted: usize) -> Problem {
    let nodes = holders.len();
    let effect = match nodes {
        1 => {
            "If the disk of this node is lost, all data is lost. While the node is down, nothing is served."
        }
        2 => "Each write needs both nodes: if one of them fails, nothing can be written.",
        _ => "The cluster survives fewer failures than intended.",
    };
    let mut remedy = format!(
        "Start {} more with `tetrarch serve --join`: the replicas are then created automatically.",
        count(wanted - nodes, "node")
    );
    let mut command = None;
    if nodes >= VOTERS_FOR_A_FAILURE {
        remedy.push_str(" If a lower replication factor is enough, change the setting.");
        command = Some(format!("tetrarch cluster set --replicas {nodes}"));
    }
    Problem {
        code: "too_few_nodes",
        severity: Severity::Notice,
        subject: Subject::default(),
        title: format!(
            "Each key has {nodes} instead of {wanted} copies: {} hold{} all data",
            names(holders),
            if nodes == 1 { "s" } else { "" }
        ),
        since_ms: None,
        effect: effect.to_owned(),
        remedy,
        command,
    }
}

/// Returns the problem that the cluster survives no failure, although readers could vote.
fn too_few_voters(voters: &[&NodeId], readers: Vec<NodeId>) -> Problem {
    let (vote, one) = if voters.len() == 1 { ("votes", "it") } else { ("vote", "one of them") };
    Problem {
        code: "too_few_nodes",
        severity: Severity::Warning,
        subject: Subject::default(),
        title: format!("Only {} {vote}", names(voters)),
        since_ms: None,
        effect: format!(
            "While {one} is down, nothing can be written to linearizable namespaces. Read replicas have copies, but \
             do not take over."
        ),
        remedy: format!(
            "Restart {} without `--reader`, or start more nodes with `tetrarch serve --join`.",
            nodes(readers)
        ),
        command: None,
    }
}
