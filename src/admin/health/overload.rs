//! The problem of a namespace whose requests are refused for overload.

use super::text::nodes;
use super::{Facts, NamespaceFacts, Problem, Severity, Subject};

pub(super) fn problems(facts: &Facts) -> impl Iterator<Item = Problem> {
    facts.namespaces.iter().filter_map(|namespace| problem(facts, namespace))
}

fn problem(facts: &Facts, NamespaceFacts { id, name, .. }: &NamespaceFacts) -> Option<Problem> {
    let refusing = facts.reports.iter().filter_map(|(node, report)| {
        Some((*node, report.refusals.iter().find(|it| it.namespace == *id)?))
    });
    let age_ms = refusing.clone().map(|(_, it)| it.age_ms).max()?;
    let count: u64 = refusing.clone().map(|(_, it)| it.count).sum();
    Some(Problem {
        code: "namespace_overloaded",
        severity: Severity::Warning,
        subject: Subject { namespace: Some(name.clone()), ..Subject::default() },
        title: format!("Namespace {name} gets more requests than can be served in time"),
        since_ms: Some(facts.at(age_ms)),
        effect: format!(
            "{count} were refused with 503 at {}, and the others may wait. Other namespaces keep their shares.",
            nodes(refusing.map(|(node, _)| node))
        ),
        remedy: "Find the busiest keys, and let their clients send less. If the load is wanted, add bandwidth, CPU or \
                 nodes.".to_owned(),
        command: Some(format!("tetrarch kv top --ns {name}")),
    })
}
