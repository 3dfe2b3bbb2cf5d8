//! Problems of namespaces: unfinished restores, and eventual ones whose copies differ or
//! are too few.

use super::text::{nodes, size};
use super::{Facts, NamespaceFacts, Problem, Severity, Subject};
use crate::limits::{HEALTH_EVENTUAL_LAG, HEALTH_SESSION_ACTORS};
use tetrarch_model::NodeId;
use tetrarch_placement::{Catalog, NamespaceEntry, Topology};
use tetrarch_runtime::clock::ms;
use tetrarch_runtime::limits::SESSION_SPACES_MAX;
use tetrarch_service::eventual::EventualHealth;

pub(super) fn problems(facts: &Facts) -> Vec<Problem> {
    let of_one = |namespace| {
        let states = eventual(facts, namespace);
        [
            restoring(namespace),
            one_copy(facts, namespace).or_else(|| unlinked(facts, namespace)),
            diverged(namespace, &states),
            refused_sync(facts, namespace).or_else(|| lagging(facts, namespace, &states)),
        ]
    };
    facts.namespaces.iter().flat_map(of_one).flatten().chain(many_actors(facts)).collect()
}

/// Returns the state of an eventual namespace on each node that reports it.
pub(crate) fn eventual(facts: &Facts, namespace: &NamespaceFacts) -> Vec<(NodeId, EventualHealth)> {
    let on = |(node, report): (&NodeId, &super::HealthReport)| {
        let state = report.eventual.iter().find(|state| state.namespace == namespace.id)?;
        Some((*node, *state))
    };
    facts.reports.iter().filter_map(on).collect()
}

/// Returns the senders and receivers of a namespace's links, if its topology is a list of links.
pub(crate) fn listed_links(
    catalog: &Catalog,
    entry: &NamespaceEntry,
) -> Option<Vec<(NodeId, NodeId)>> {
    let Topology::Links(links) = &*catalog.topology_of(entry) else { return None };
    Some(links.iter().map(|link| (link.from, link.to)).collect())
}

fn subject(namespace: &NamespaceFacts) -> Subject {
    Subject { namespace: Some(namespace.name.clone()), ..Subject::default() }
}

fn restoring(namespace: &NamespaceFacts) -> Option<Problem> {
    let (name, backup) = (&namespace.name, namespace.restored_from.as_ref()?);
    Some(Problem {
        code: "restore_unfinished",
        severity: Severity::Warning,
        subject: subject(namespace),
        title: format!("The restore of namespace {name} is not finished"),
        since_ms: None,
        effect: "Requests to the namespace are refused with 503, and backups leave it out."
            .to_owned(),
        remedy: format!(
            "If `tetrarch backup restore` does not run any more, run it again: it continues with the backup \
             {backup}. To abort it, run `tetrarch ns abort-restore {name}`."
        ),
        command: None,
    })
}

/// Returns the problem that several nodes run, but no link of a namespace connects two of them.
fn one_copy(facts: &Facts, namespace: &NamespaceFacts) -> Option<Problem> {
    let links = namespace.links.as_ref()?;
    let running = facts.present_nodes().filter(|node| facts.runs(node.id)).count();
    if running < 2 || links.iter().any(|(from, to)| facts.runs(*from) && facts.runs(*to)) {
        return None;
    }
    let name = &namespace.name;
    Some(Problem {
        code: "namespace_one_copy",
        severity: Severity::Warning,
        subject: subject(namespace),
        title: format!("Namespace {name} is down to one copy"),
        since_ms: None,
        effect: "None of its links connects two nodes that run. A write stays on the node that \
                 accepts it, and is lost with that disk."
            .to_owned(),
        remedy: "Start the nodes that its links name, or give it links to other nodes.".to_owned(),
        command: Some(format!("tetrarch ns set {name} --topology mesh")),
    })
}

/// Returns the problem that nodes accept writes of a namespace and have no link of it: a new node, or
/// the successor of a replacement that was cancelled.
fn unlinked(facts: &Facts, namespace: &NamespaceFacts) -> Option<Problem> {
    let links = namespace.links.as_ref()?;
    let is_linked = |node: &NodeId| links.iter().any(|(from, to)| from == node || to == node);
    let alone = facts.present_nodes().map(|node| node.id).filter(|node| !is_linked(node));
    let (alone, name) = (alone.collect::<Vec<_>>(), &namespace.name);
    (!alone.is_empty() && facts.present_nodes().count() > 1).then(|| Problem {
        code: "namespace_unlinked",
        severity: Severity::Notice,
        subject: subject(namespace),
        title: format!("Namespace {name} has no link with {}", nodes(alone)),
        since_ms: None,
        effect: "A node without a link receives no writes of other nodes. A write that it accepts stays \
                 there, and is lost with that disk."
            .to_owned(),
        remedy: format!("Add links with `tetrarch ns set {name} --topology`, unless this is intended."),
        command: None,
    })
}

fn diverged(namespace: &NamespaceFacts, states: &[(NodeId, EventualHealth)]) -> Option<Problem> {
    let on = states.iter().filter(|(_, state)| state.is_diverged).map(|(node, _)| *node);
    let on: Vec<NodeId> = on.collect();
    let (first, name) = (*on.first()?, &namespace.name);
    Some(Problem {
        code: "namespace_diverged",
        severity: Severity::Critical,
        subject: Subject { node: Some(first), ..subject(namespace) },
        title: format!("The copies of namespace {name} differ"),
        since_ms: None,
        effect: format!(
            "Nodes have the same operations but different data, as {} found out. Reads return different \
             values at different nodes. The cause is a bug, or a disk that returns wrong data.",
            nodes(on)
        ),
        remedy: "Find out which node is right, export the namespace from it, and replace the other one. \
                 Please report this."
            .to_owned(),
        command: Some(format!("tetrarch ns convergence {name}")),
    })
}

/// Returns the problem that the longest vectors hardly fit into one session.
fn many_actors(facts: &Facts) -> Option<Problem> {
    let mut states = facts.reports.get(&facts.view.answered_by)?.eventual.clone();
    states.sort_unstable_by_key(|state| std::cmp::Reverse(state.actors));
    let actors: usize = states.iter().take(SESSION_SPACES_MAX).map(|state| state.actors).sum();
    let largest = states.first().filter(|_| actors >= HEALTH_SESSION_ACTORS)?;
    let namespace = facts.namespaces.iter().find(|one| one.id == largest.namespace)?;
    Some(Problem {
        code: "sessions_nearly_full",
        severity: Severity::Warning,
        subject: subject(namespace),
        title: format!("The version vector of namespace {} has {} actors", namespace.name, largest.actors),
        since_ms: None,
        effect: "Restarts of nodes add actors. A KV-Session holds about 1,200 of them for all its namespaces. \
                 Unless all nodes have confirmed the earlier ones, it then drops a namespace, in which its client \
                 may miss its own writes."
            .to_owned(),
        remedy: "Use a session for each namespace, or copy the keys into a new namespace with `tetrarch kv \
                 export` and `kv import`."
            .to_owned(),
        command: None,
    })
}

/// Returns the problem that a node has no disk space for the rows of an eventual namespace.
fn refused_sync(facts: &Facts, namespace: &NamespaceFacts) -> Option<Problem> {
    let mut reports = facts.reports.iter();
    let (node, missing) = reports
        .find_map(|(node, report)| Some((*node, *report.refused_syncs.get(&namespace.id)?)))?;
    Some(Problem {
        code: "namespace_lags",
        severity: Severity::Warning,
        subject: Subject { node: Some(node), ..subject(namespace) },
        title: format!("Node {node} has no disk space for namespace {}", namespace.name),
        since_ms: None,
        effect: format!(
            "It needs at least {} more to receive the keys of the other nodes. Until then they have one copy less, and \
             reads at this node are old, or refused if it has just joined.",
            size(missing)
        ),
        remedy: "Enlarge its disk, remove other files from it, or delete keys at another node; it then catches up \
                 without a restart. Or let a node with a larger disk join, and replace this one."
            .to_owned(),
        command: Some(format!("tetrarch cluster replace {node} --with NEW_NODE")),
    })
}

fn lagging(
    facts: &Facts,
    namespace: &NamespaceFacts,
    states: &[(NodeId, EventualHealth)],
) -> Option<Problem> {
    let behind = states.iter().filter_map(|(node, state)| Some((state.behind_ms?, *node)));
    let (age, from) = behind.max().filter(|(age, _)| *age > ms(HEALTH_EVENTUAL_LAG))?;
    let name = &namespace.name;
    Some(Problem {
        code: "namespace_lags",
        severity: Severity::Warning,
        subject: Subject { node: Some(from), ..subject(namespace) },
        title: format!("Not all nodes have the newest writes of namespace {name}"),
        since_ms: Some(facts.at(age)),
        effect: format!(
            "Reads at other nodes lack writes that node {from} has accepted. If node {from} loses its \
             disk, they are lost."
        ),
        remedy: "Start the nodes that do not answer. If all answer, check the links of the namespace: they may \
                 transfer at certain hours or on request only."
            .to_owned(),
        command: Some(format!("tetrarch ns convergence {name}")),
    })
}
