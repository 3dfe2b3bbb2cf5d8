//! Problems of the link between two nodes that both run: it is broken, or it is degraded.
//!
//! A *broken* link has no connection. A *degraded* one connects, but breaks repeatedly or is much slower than the way
//! through a third node.

use std::collections::BTreeMap;

use super::{Facts, Problem, Severity, sick};
use crate::limits::HEALTH_RECONNECT_MAX;
use tetrarch_model::NodeId;
use tetrarch_peer::limits::PEER_SILENCE_MAX;

/// Two nodes, the lower id first.
type Pair = (NodeId, NodeId);

fn pair(one: NodeId, other: NodeId) -> Pair {
    (one.min(other), one.max(other))
}

pub(super) fn problems(facts: &Facts) -> Vec<Problem> {
    let mut broken = broken_links(facts);
    let mut degraded = degraded_links(facts);
    // Each test of a link that drops large packets breaks its connection.
    let break_ms = tetrarch_runtime::clock::ms(PEER_SILENCE_MAX + HEALTH_RECONNECT_MAX);
    let is_brief = |age_ms: Option<u64>| age_ms.is_some_and(|age_ms| age_ms <= break_ms);
    broken.retain(|ends, age_ms| !(degraded.contains_key(ends) && is_brief(*age_ms)));
    degraded.retain(|ends, _| !broken.contains_key(ends));
    let broken = broken.into_iter().map(|(ends, age_ms)| disconnected(facts, ends, age_ms));
    let degraded = degraded.into_iter().map(|(ends, age_ms)| half_working(facts, ends, age_ms));
    broken.chain(degraded).collect()
}

/// Returns whether a degraded link explains why a node has not answered the node that serves this health check.
pub(super) fn explains(facts: &Facts, node: NodeId) -> bool {
    degraded_links(facts).contains_key(&pair(facts.view.answered_by, node))
}

/// Returns whether neither end of a link has a problem that explains the state of the link.
fn are_ends_well(facts: &Facts, from: NodeId, to: NodeId) -> bool {
    facts.runs(to) && !sick::explains(facts, from) && !sick::explains(facts, to)
}

/// Returns the pairs that have no connection, and for how many milliseconds if that is known.
fn broken_links(facts: &Facts) -> BTreeMap<Pair, Option<u64>> {
    let max = tetrarch_runtime::clock::ms(HEALTH_RECONNECT_MAX);
    let mut pairs: BTreeMap<Pair, Option<u64>> = BTreeMap::new();
    for (from, report) in &facts.reports {
        // A link that has never connected is as old as the node's uptime, so a starting node gets time to connect.
        let known = facts.view.nodes.iter().find(|node| node.id == *from);
        let uptime = known.and_then(|node| node.answered.as_ref()).map_or(0, |answered| answered.0);
        for (to, age) in &report.lost_nodes {
            if are_ends_well(facts, *from, *to) && age.unwrap_or(uptime) > max {
                let longest = pairs.entry(pair(*from, *to)).or_default();
                *longest = (*longest).max(*age);
            }
        }
    }
    pairs
}

/// Returns the pairs whose link one of them reports as degraded, and for how many milliseconds.
fn degraded_links(facts: &Facts) -> BTreeMap<Pair, u64> {
    let mut pairs: BTreeMap<Pair, u64> = BTreeMap::new();
    for (from, report) in &facts.reports {
        for (to, age_ms) in &report.degraded_links {
            if are_ends_well(facts, *from, *to) {
                let longest = pairs.entry(pair(*from, *to)).or_default();
                *longest = (*longest).max(*age_ms);
            }
        }
    }
    pairs
}

fn disconnected(facts: &Facts, (one, other): Pair, age_ms: Option<u64>) -> Problem {
    Problem {
        code: "nodes_disconnected",
        severity: Severity::Warning,
        subject: one.into(),
        title: format!("Nodes {one} and {other} do not reach each other"),
        since_ms: age_ms.map(|age_ms| facts.at(age_ms)),
        effect: "Both run and reach other nodes, so requests and replication go through a third node, and take \
                 longer. If none reaches both, groups may lack a copy that counts."
            .to_owned(),
        remedy: "Check the network and the firewalls between the two, and their logs: a node says there why it \
                 refuses another one."
            .to_owned(),
        command: None,
    }
}

fn half_working(facts: &Facts, (one, other): Pair, age_ms: u64) -> Problem {
    Problem {
        code: "node_link_degraded",
        severity: Severity::Warning,
        subject: one.into(),
        title: format!("The link between nodes {one} and {other} is degraded"),
        since_ms: Some(facts.at(age_ms)),
        effect: "It connects, but breaks repeatedly or is much slower than the way through a third node. Requests \
                 and replication go that way while a node reaches both."
            .to_owned(),
        remedy: "Check the path between the two for packet loss, its bandwidth, and an MTU that drops large packets \
                 (`ping -M do -s 1472`). The nodes test the link at least once a minute, and use it again if it passes."
            .to_owned(),
        command: None,
    }
}
