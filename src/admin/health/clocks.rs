//! Problems of clocks. A node is named as wrong only if a majority of the clocks agree with each other.

use super::{Facts, Problem, Severity, Subject};
use crate::limits::HEALTH_CLOCK_MS;
use tetrarch_model::NodeId;

/// Returns the nodes whose clocks differ from those of most others, or that the clocks disagree.
pub(super) fn problems(facts: &Facts) -> Vec<Problem> {
    let mut offsets: Vec<(i64, NodeId)> =
        facts.clock_offsets.iter().map(|(node, offset)| (*offset, *node)).collect();
    offsets.sort_unstable();
    let (Some((low, earliest)), Some((median, _)), Some((high, latest))) =
        (offsets.first(), offsets.get(offsets.len() / 2), offsets.last())
    else {
        return Vec::new();
    };
    let wrong = offsets.iter().filter(|(offset, _)| offset.abs_diff(*median) > HEALTH_CLOCK_MS);
    if 2 * wrong.clone().count() >= offsets.len() {
        let ms = high.abs_diff(*low);
        let title = format!("The clocks of nodes {earliest} and {latest} differ by {ms} ms");
        let remedy = "No majority of the clocks shows which is right. Synchronize each machine's clock with NTP, for \
                      example with chrony.";
        return vec![problem(Subject::default(), title, remedy)];
    }
    let of_node = |(offset, node): &(i64, NodeId)| {
        let side = if offset > median { "ahead" } else { "behind" };
        let title = format!("The clock of node {node} is {} ms {side}", offset.abs_diff(*median));
        let remedy = "Synchronize the machine's clock with NTP, for example with chrony.";
        problem((*node).into(), title, remedy)
    };
    wrong.map(of_node).collect()
}

fn problem(subject: Subject, title: String, remedy: &str) -> Problem {
    Problem {
        code: "clock_differs",
        severity: Severity::Warning,
        subject,
        title,
        since_ms: None,
        effect:
            "No write is refused. In eventual namespaces the earlier of two concurrent writes can \
                 win, and the other is listed as lost. Times in logs differ. Unless a majority \
                 agrees, exports, imports and rollbacks of keys with a TTL are refused."
                .to_owned(),
        remedy: remedy.to_owned(),
        command: None,
    }
}
