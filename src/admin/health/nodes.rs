//! Problems of nodes: unreachable ones, and releases.

use std::collections::BTreeMap;

use super::groups::{Assessment, Availability};
use super::text::{capitalized, count_groups, nodes};
use super::{Facts, Problem, Severity, Subject, links, sick};
use crate::cluster::NodeInfo;
use tetrarch_model::NodeId;
use tetrarch_model::zone::is_in_zone;
use tetrarch_placement::NodeState;
use tetrarch_placement::waits::Wait;

pub(super) fn problems(facts: &Facts, groups: &Assessment<'_>) -> Vec<Problem> {
    let mut found = Vec::from_iter(starting(facts));
    let is_down = |node: &&NodeInfo| !facts.runs(node.id) && !sick::explains(facts, node.id);
    for node in facts.present_nodes().filter(is_down) {
        found.push(unreachable(facts, groups, node));
    }
    found.extend(links::problems(facts));
    found.extend(silent(facts));
    found.extend(super::clocks::problems(facts));
    found.extend(releases(facts));
    found.extend(upgrade(facts));
    found
}

/// Returns the problem that the node that responds does not take part in the cluster yet.
fn starting(facts: &Facts) -> Option<Problem> {
    let (id, is_alone) = (facts.view.answered_by, facts.view.cluster.is_none());
    let progress = facts.progress.as_deref().or(is_alone.then_some("it waits for the catalog"))?;
    Some(Problem {
        code: "node_starting",
        severity: if is_alone { Severity::Critical } else { Severity::Warning },
        subject: id.into(),
        title: format!("Node {id} does not take part in the cluster yet"),
        since_ms: None,
        effect: if is_alone {
            "It knows no cluster, and serves no requests.".to_owned()
        } else {
            "It may serve homes and stale reads, and forwards other requests.".to_owned()
        },
        remedy: format!("At the moment {progress}."),
        command: None,
    })
}

fn unreachable(facts: &Facts, groups: &Assessment<'_>, node: &NodeInfo) -> Problem {
    let id = node.id;
    let held: Vec<_> =
        groups.groups.iter().filter(|group| group.info.voters.contains(&id)).collect();
    let is_critical = held.iter().any(|group| group.is_stopped() && !group.is_deleted());
    let holds_up_deletion = held.iter().any(|group| group.is_stopped() && group.is_deleted());
    let must_stay = is_critical || groups.is_system_stopped();
    let (remedy, command) = remedy(facts, node, must_stay, holds_up_deletion);
    let mut effect = groups.describe_unserved(facts);
    let elects = held.iter().filter(|group| group.availability == Availability::Electing);
    if elects.clone().next().is_some() {
        let them = count_groups(elects.map(|group| group.info.id));
        effect = format!("Failover is in progress for {them}: requests wait for a few seconds.");
    }
    // The groups with the fewest copies say most.
    if let Some(weakest) = held.iter().min_by_key(|group| group.running) {
        let (running, of) = (weakest.running, weakest.voters.len());
        let alike = held.iter().filter(|group| group.running == running);
        let (has, them) = if alike.clone().count() == 1 { ("has", "it") } else { ("have", "them") };
        let alike = capitalized(&count_groups(alike.map(|group| group.info.id)));
        effect.push_str(&format!(" {alike} {has} {running} of {of} copies"));
        let slow = weakest.voters.iter().copied().filter(|node| is_slow(facts, *node));
        let slow: Vec<NodeId> = slow.collect();
        if !slow.is_empty() {
            let does = if slow.len() == 1 { "does" } else { "do" };
            effect
                .push_str(&format!(", counting {}, which {does} not answer in time", nodes(slow)));
        }
        let lags =
            |node: &&NodeId| weakest.info.lag_of(**node).is_some_and(|lag| !lag.cause.lacks_rows());
        let lagging = weakest.voters.iter().filter(lags).count();
        if running >= weakest.needed() && running.saturating_sub(lagging) <= weakest.needed() {
            effect.push_str(&format!(": the failure of one more node would stop {them}"));
        }
        effect.push('.');
    }
    Problem {
        code: "node_unreachable",
        severity: if is_critical { Severity::Critical } else { Severity::Warning },
        subject: id.into(),
        title: format!("Node {id} does not answer"),
        since_ms: facts.silent_ms(id).map(|age| facts.at(age)),
        effect,
        remedy,
        command,
    }
}

/// Returns what to do about a node that does not answer.
fn remedy(
    facts: &Facts,
    node: &NodeInfo,
    must_stay: bool,
    holds_up_deletion: bool,
) -> (String, Option<String>) {
    let (id, address) = (node.id, &node.address);
    let progress = || Some("tetrarch cluster status --watch".to_owned());
    let mut waits = facts.view.placement.iter().flat_map(|placement| &placement.waits);
    let is_held_up = waits.any(|wait| match &wait.cause {
        Wait::Groups { leaving, .. } => leaving.contains(&id),
        Wait::DropOrder(node) => *node == id,
        Wait::Handover(_) | Wait::Silence(_) => false,
    });
    match node.state {
        NodeState::Replaced { .. } | NodeState::Leaving if is_held_up => {
            let text = format!("Start the node at {address} again if you can: its removal waits.");
            return (text, progress());
        }
        NodeState::Replaced { by } => {
            return (format!("Nothing to do: node {by} takes over its replicas."), progress());
        }
        NodeState::Leaving => {
            let text =
                "Nothing to do: it is being removed, and its replicas are rebuilt elsewhere.";
            return (text.to_owned(), progress());
        }
        NodeState::Active | NodeState::Joining | NodeState::Removed => {}
    }
    if super::forks::explains(facts, id) {
        return (format!("See the problem \"Node {id} is refused\"."), None);
    }
    let start = format!(
        "Start the node at {address} again, with the same command as before. If it runs, check its clock, and \
         that it has the secret or CA of the others."
    );
    if must_stay {
        // No replica can move without a majority of its group, and of the system group.
        return (start, None);
    }
    // The writes that only this node has are lost with its disk.
    let order = if facts.has_eventual() || holds_up_deletion { " --drop-writes" } else { "" };
    let rescue =
        " If it refuses to start, save its eventual writes with `tetrarch inspect --export`.";
    let start = if facts.has_eventual() { start + rescue } else { start };
    if let Some(zone) = zone_that_needs(facts, node) {
        let text = format!(
            "If its disk is lost, start a new node in zone {zone}, since a home there has no other for its copy, and \
             let it take over the replicas."
        );
        let command = format!("tetrarch cluster replace {id} --with NEW_NODE{order}");
        return (format!("{start} {text}"), Some(command));
    }
    if other_voters(facts, id).count() as u64 >= facts.replicas {
        let text = "If its disk is lost, remove the node: the others take over its replicas.";
        return (format!("{start} {text}"), Some(format!("tetrarch cluster remove {id}{order}")));
    }
    let text = "If its disk is lost, start a new node (`tetrarch init --add`, or `tetrarch serve --join`), and \
                let it take \
                over the replicas.";
    (
        format!("{start} {text}"),
        Some(format!("tetrarch cluster replace {id} --with NEW_NODE{order}")),
    )
}

/// Returns the other nodes that could take over replicas.
fn other_voters(facts: &Facts, node: NodeId) -> impl Iterator<Item = &NodeInfo> {
    let others = facts.present_nodes().filter(move |other| other.id != node);
    let active = others.filter(|other| other.state == NodeState::Active);
    active.filter(|other| !other.is_reader && other.answered.is_some())
}

/// Returns the narrowest zone of a home that has too few voters without a node.
fn zone_that_needs<'a>(facts: &'a Facts, node: &NodeInfo) -> Option<&'a str> {
    let is_needed_in = |zone: &&str| {
        let others = other_voters(facts, node.id).filter(|other| is_in_zone(&other.zone, zone));
        !node.is_reader && is_in_zone(&node.zone, zone) && (others.count() as u64) < facts.replicas
    };
    let live = facts.view.homes.iter().filter(|info| !info.is_deleted);
    live.map(|info| info.home.zone.as_str()).filter(is_needed_in).max_by_key(|zone| zone.len())
}

/// Returns whether a node is connected to the one that responds, but has not answered it in time.
fn is_slow(facts: &Facts, node: NodeId) -> bool {
    let own = facts.reports.get(&facts.view.answered_by);
    own.is_some_and(|report| report.is_connected_to(node)) && !facts.answers(node)
}

/// Returns the nodes that are connected, but have not answered in time.
fn silent(facts: &Facts) -> Vec<Problem> {
    let silent = facts.present_nodes().filter(|node| is_slow(facts, node.id));
    // A sick node gets late answers from all others.
    let is_explained =
        |node| [node, facts.view.answered_by].iter().any(|it| sick::explains(facts, *it));
    let silent = silent.filter(|node| !is_explained(node.id) && !links::explains(facts, node.id));
    let problem = |node: &NodeInfo| {
        Problem {
        code: "node_slow",
        severity: Severity::Warning,
        subject: node.id.into(),
        title: format!("Node {} does not answer in time", node.id),
        since_ms: None,
        effect: "It is connected, but has not answered within a second: it is overloaded, or hangs. \
                 Requests that it receives may fail."
            .to_owned(),
        remedy: "Check the load, the memory and the disk of its machine. If it stays so, restart the node."
            .to_owned(),
        command: None,
    }
    };
    silent.map(problem).collect()
}

fn releases(facts: &Facts) -> Option<Problem> {
    let mut releases: BTreeMap<&str, Vec<NodeId>> = BTreeMap::new();
    for node in facts.present_nodes() {
        if let Some((_, release)) = &node.answered {
            releases.entry(release).or_default().push(node.id);
        }
    }
    if releases.len() < 2 {
        return None;
    }
    let list: Vec<String> = releases
        .iter()
        .map(|(release, on)| format!("{release} on {}", nodes(on.iter().copied())))
        .collect();
    Some(Problem {
        code: "releases_differ",
        severity: Severity::Notice,
        subject: Subject::default(),
        title: "The nodes run different releases".to_owned(),
        since_ms: None,
        effect: format!("All requests are served. The releases are {}.", list.join(", ")),
        remedy:
            "Continue the upgrade: restart the other nodes with the new release, one after the other."
                .to_owned(),
        command: None,
    })
}

fn upgrade(facts: &Facts) -> Option<Problem> {
    let upgrade = facts.view.upgrade.as_ref()?;
    Some(Problem {
        code: "upgrade_not_finalized",
        severity: Severity::Notice,
        subject: Subject::default(),
        title: "The upgrade is not finalized".to_owned(),
        since_ms: None,
        effect: format!(
            "All requests are served, and every node can still go back to release 0.{}.0. What that release does not \
             know is off.",
            upgrade.format
        ),
        remedy: match &upgrade.waits_for {
            Some(reason) => format!("It cannot be finalized yet: {reason}."),
            None => "Finalize it when you are sure that no node must go back.".to_owned(),
        },
        command: upgrade.waits_for.is_none().then(|| "tetrarch cluster finalize".to_owned()),
    })
}
