//! Says what each unfinished change of the members waits for.
//!
//! Relies on `placement::waits` for the causes, and on the report of a leaving node for the eventual
//! namespaces that it has not handed over.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use super::health::text::time;
use crate::Admin;
use crate::limits::WAIT_NAMESPACES_MAX;
use crate::rpc_server::HEALTH_REPORT;
use tetrarch_model::{GroupId, NamespaceId, NodeId};
use tetrarch_placement::limits::HISTORY_KEPT_MIN_MS;
use tetrarch_placement::links::{Link, holders, links};
use tetrarch_placement::waits::{Obstacle, Wait, listed};
use tetrarch_placement::{Catalog, ClusterFacts, LinkMode, Mode, NamespaceEntry, Topology};

/// What an unfinished change waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeWait {
    /// The cause.
    pub cause: Wait,
    /// The cause and the remedy, as a sentence.
    pub text: String,
}

impl ChangeWait {
    /// Returns whether the replicas of a group wait for this.
    pub(super) fn holds_up(&self, group: GroupId) -> bool {
        matches!(&self.cause, Wait::Groups { groups, .. } if groups.contains(&group))
    }
}

impl Admin {
    /// Describes causes, with the namespaces and links that leaving nodes wait for.
    pub(super) async fn describe_waits(
        &self,
        catalog: &Catalog,
        facts: &ClusterFacts,
        causes: Vec<Wait>,
    ) -> Vec<ChangeWait> {
        let describe = |cause: Wait| async move {
            let details = match cause {
                Wait::Handover(node) => {
                    let mut details = of_handover(catalog, node, &self.unsent_of(node).await);
                    details.extend(facts.has_disk_trouble(node).then(|| of_disk_trouble(node)));
                    details
                }
                Wait::DropOrder(node) => vec![of_silent_node(catalog, node)],
                Wait::Groups { ref groups, ref obstacle, are_retired: true, .. } => {
                    of_unused(catalog, groups, obstacle)
                }
                Wait::Groups { .. } | Wait::Silence(_) => Vec::new(),
            };
            let text = match details.is_empty() {
                true => cause.to_string(),
                false => format!("{cause} ({})", details.join(". ")),
            };
            ChangeWait { cause, text }
        };
        join_all(causes.into_iter().map(describe)).await
    }

    /// Asks a node what it has not handed over.
    async fn unsent_of(&self, node: NodeId) -> Vec<(NamespaceId, BTreeSet<NodeId>)> {
        if node == self.coordinator.node {
            return self.health_report().not_handed_over;
        }
        let reply = self.call_node(node, &HEALTH_REPORT).await;
        let report = reply.and_then(|report| report.decode().ok());
        report.unwrap_or_default().not_handed_over
    }
}

/// Says when groups are dropped that serve no keys any more: retired parents and deleted homes.
fn of_unused(catalog: &Catalog, groups: &[GroupId], obstacle: &Obstacle) -> Vec<String> {
    let (homes, parents): (Vec<GroupId>, Vec<GroupId>) =
        groups.iter().partition(|group| catalog.home_of_group(**group).is_some());
    let mut details = Vec::new();
    if !parents.is_empty() {
        details.push(of_retired(catalog, &parents));
        details.extend(of_lost(catalog, &parents, obstacle));
    }
    if !homes.is_empty() {
        details.push(of_deleted_homes(&homes, obstacle));
    }
    details
}

fn of_deleted_homes(groups: &[GroupId], obstacle: &Obstacle) -> String {
    let dropped = format!(
        "the group of a deleted home is dropped as soon as it confirms the deletion, which holds for {}",
        listed("group", groups)
    );
    let Obstacle::HomeDown(silent) = obstacle else { return dropped };
    format!(
        "{dropped}. If no majority will return, run `tetrarch cluster remove NODE --drop-writes` for {}",
        listed("node", silent)
    )
}

/// Says how long retired parents are kept, and which namespace is the reason.
fn of_retired(catalog: &Catalog, groups: &[GroupId]) -> String {
    let is = if groups.len() == 1 { "is" } else { "are" };
    let (groups, time) = (listed("group", groups), time(catalog.longest_history()));
    let kept = format!(
        "you can also wait: {groups} {is} deleted {time} after the split or merge, since only history is read there"
    );
    let longest = catalog.namespaces.iter().max_by_key(|(_, entry)| entry.history_ms);
    match longest.filter(|(_, entry)| entry.history_ms > HISTORY_KEPT_MIN_MS) {
        Some((name, _)) => {
            format!("{kept}. `tetrarch ns set {name} --history TIME` shortens the longest history")
        }
        None => kept,
    }
}

/// Says how to give up retired parents, if no node of one of them answers.
fn of_lost(catalog: &Catalog, groups: &[GroupId], obstacle: &Obstacle) -> Option<String> {
    let Obstacle::NoMajority(silent) = obstacle else { return None };
    let mut replicas = groups.iter().filter_map(|group| Some(&catalog.retired(*group)?.0.replicas));
    // The groups of one wait have the same silent nodes, so the first stands for all.
    let nodes = replicas.find(|nodes| nodes.iter().all(|node| silent.contains(node)))?;
    Some(format!(
        "If no copy will return, `tetrarch cluster remove NODE --drop-writes` for {} deletes all \
         history up to that split or merge, also on the other nodes",
        listed("node", nodes)
    ))
}

/// Says how a node leaves that cannot store the end of its eventual writes.
fn of_disk_trouble(node: NodeId) -> String {
    format!(
        "Its disk is full or stalled: free some space on it. Or stop the node, and give up the writes that only it \
         has with `tetrarch cluster remove {node} --drop-writes`"
    )
}

fn links_of(catalog: &Catalog, entry: &NamespaceEntry) -> Vec<Link> {
    links(&catalog.topology_of(entry), &holders(&catalog.nodes))
}

/// Returns a sentence for each namespace that an answering node has not handed over.
fn of_handover(
    catalog: &Catalog,
    node: NodeId,
    unsent: &[(NamespaceId, BTreeSet<NodeId>)],
) -> Vec<String> {
    let describe = |(id, lacking): &(NamespaceId, BTreeSet<NodeId>)| {
        let mut named = catalog.namespaces.iter();
        let (name, entry) = named.find_map(|(name, entry)| {
            let mut both = std::iter::once(entry).chain(entry.hidden());
            both.find(|entry| entry.id == *id).map(|entry| (name, entry))
        })?;
        let links = links_of(catalog, entry);
        // The links that lead from a node with the writes to one without them.
        let mut next =
            links.iter().filter(|l| !lacking.contains(&l.from) && lacking.contains(&l.to));
        let reason = if lacking.contains(&node) {
            format!("node {node} has not yet closed it for writes; if this lasts, check its disk")
        } else if lacking.is_empty() {
            "no node that stays is connected; start one".to_owned()
        } else if links.iter().all(|link| link.from != node) {
            format!(
                "no link leads away from node {node}; add one with `tetrarch ns set {name} --topology`"
            )
        } else {
            let held = next.find_map(|link| delay(name, link));
            held.unwrap_or_else(|| format!("they are missing on {}", listed("node", lacking)))
        };
        Some(format!("namespace {name}: {reason}"))
    };
    unsent.iter().filter_map(describe).collect()
}

/// Says why a link does not carry writes at once; `None` if it does.
fn delay(namespace: &str, link: &Link) -> Option<String> {
    let Link { from, to, .. } = link;
    let when = match (link.mode, link.hours) {
        (LinkMode::Manual, _) => format!(
            "is manual; run `tetrarch ns convergence {namespace} --pass {from}` at node {to}"
        ),
        (_, Some((since, until))) => format!("is active from {since}:00 to {until}:00 UTC"),
        (LinkMode::Interval(ms), None) => format!("is used every {} s", ms.div_ceil(1000)),
        (LinkMode::Push, None) => return None,
    };
    Some(format!("the link from node {from} to node {to} {when}"))
}

/// Names the namespaces in which a silent node may have accepted writes. Those whose links hold
/// writes back come first, since they are the most likely to lose some.
fn of_silent_node(catalog: &Catalog, node: NodeId) -> String {
    let eventual = catalog.namespaces.iter().filter_map(|(name, entry)| {
        let mut both = std::iter::once(entry).chain(entry.hidden());
        both.find(|entry| entry.mode == Mode::Eventual).map(|entry| (name, entry))
    });
    let (mut delayed, mut others) = (Vec::new(), Vec::new());
    for (name, entry) in eventual {
        let is_delayed = |link: &Link| link.from == node && delay(name, link).is_some();
        let is_looked_at =
            delayed.len() < WAIT_NAMESPACES_MAX && matches!(entry.topology, Topology::Links(_));
        match is_looked_at.then(|| links_of(catalog, entry).into_iter().find(is_delayed)).flatten()
        {
            Some(link) => delayed.push(format!("{name} with its delayed link to node {}", link.to)),
            None => others.push(name.clone()),
        }
    }
    listed("namespace", delayed.into_iter().chain(others))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::eventual::DataType;
    use tetrarch_placement::{CatalogCommand, Layout, NamespaceLimits, SiteLink};

    #[test]
    fn deleted_home_is_no_retired_parent() {
        let mut catalog = crate::health::tests::homes::catalog();
        let home = catalog.homes.values().next().unwrap().group;
        crate::health::tests::homes::delete(&mut catalog);
        let obstacle = Obstacle::HomeDown([NodeId(4), NodeId(5)].into());
        let [text] = &of_unused(&catalog, &[home], &obstacle)[..] else { panic!("not one") };
        assert!(text.ends_with("--drop-writes` for nodes 4 and 5"), "{text}");
        assert!(!text.contains("split"), "{text}");
    }

    #[test]
    fn handover_names_namespace_and_link() {
        let world = tetrarch_service::testing::World::new();
        let mut catalog = world.catalog.borrow().as_deref().unwrap().clone();
        let (from, to) = (NodeId(3), NodeId(1));
        let link = SiteLink { from, to, mode: LinkMode::Manual, bytes_per_s: None, hours: None };
        catalog.apply(&CatalogCommand::CreateNamespace {
            name: "far".to_owned(),
            mode: Mode::Eventual,
            layout: Layout::Spread,
            limits: NamespaceLimits::default(),
            quota: None,
            history_ms: 0,
            data_type: Some(DataType::Lww),
            topology: Topology::Links(vec![link]),
        });
        let text = |node, lacking: &[u64]| {
            let lacking = lacking.iter().copied().map(NodeId).collect();
            of_handover(&catalog, NodeId(node), &[(catalog.namespaces["far"].id, lacking)]).concat()
        };
        let manual = "namespace far: the link from node 3 to node 1 is manual; run `tetrarch ns \
                      convergence far --pass 3` at node 1";
        assert_eq!(text(3, &[1, 2]), manual);
        assert!(text(2, &[1, 3]).contains("no link leads away from node 2"));
        assert!(text(3, &[3]).contains("node 3 has not yet closed it for writes"));
        assert!(text(3, &[]).contains("no node that stays is connected"));
        assert_eq!(of_silent_node(&catalog, from), "namespace far with its delayed link to node 1");
    }
}
