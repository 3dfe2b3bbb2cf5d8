//! Passes the links of a replaced node on to its successor.
//!
//! While a replacement lasts, both nodes have the links: the old node hands over its writes, and the
//! new one receives the namespace. The stored topology changes when the old node is removed, so a
//! cancelled replacement leaves it as it was.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::catalog::{Catalog, NamespaceEntry, NodeState};
use super::topology::{LinkMode, SiteLink, Topology};
use tetrarch_model::NodeId;
use tetrarch_runtime::CollectBTree;

impl Catalog {
    /// Returns the topology by which a namespace is replicated: its own, with the links of the nodes
    /// that replace others.
    pub fn topology_of<'a>(&self, entry: &'a NamespaceEntry) -> Cow<'a, Topology> {
        let stored = Cow::Borrowed(&entry.topology);
        match &entry.topology {
            Topology::Mesh | Topology::Ring | Topology::Zones => stored,
            Topology::Hub(hub) => {
                Cow::Owned(Topology::Hub(self.successor_of(*hub).unwrap_or(*hub)))
            }
            Topology::Links(links) => {
                let pairs =
                    self.nodes.keys().filter_map(|old| Some((*old, self.successor_of(*old)?)));
                let successors: BTreeMap<NodeId, NodeId> = pairs.collect_btree();
                if successors.is_empty() {
                    return stored;
                }
                Cow::Owned(Topology::Links(with_successors(links, &successors)))
            }
        }
    }

    /// Returns the node that replaces a node, unless it was removed meanwhile.
    fn successor_of(&self, node: NodeId) -> Option<NodeId> {
        let NodeState::Replaced { by } = self.nodes.get(&node)?.state else { return None };
        (self.nodes.get(&by)?.state != NodeState::Removed).then_some(by)
    }

    /// Raises the epoch of each namespace whose topology names nodes. Links decide which nodes are
    /// read replicas, and a list of members that returns needs a version of its own.
    pub(super) fn mark_links_changed(&mut self) {
        self.edit_topologies(|topology| matches!(topology, Topology::Hub(_) | Topology::Links(_)));
    }

    /// Takes a node out of all topologies, and puts its successor in its place if it has one.
    pub(super) fn pass_on_links(&mut self, node: NodeId) {
        let successor = self.successor_of(node);
        self.edit_topologies(|topology| topology.substitute(node, successor));
    }

    /// Edits every topology that is in use or may come into use. `edit` returns whether the namespace
    /// has changed.
    fn edit_topologies(&mut self, edit: impl Fn(&mut Topology) -> bool) {
        let epoch = self.epoch + 1;
        let edit_entry = |entry: &mut NamespaceEntry| {
            if edit(&mut entry.topology) {
                entry.epoch = epoch;
            }
        };
        for entry in self.namespaces.values_mut() {
            edit_entry(entry);
            if let Some(switch) = entry.switch.as_mut().filter(|switch| switch.is_active()) {
                edit_entry(&mut switch.to);
            }
        }
        let restores = self.restores.unfinished.values_mut();
        restores.filter_map(|restore| restore.before.as_mut()).for_each(edit_entry);
    }
}

/// Returns the links, followed by those that the successors inherit.
fn with_successors(links: &[SiteLink], successors: &BTreeMap<NodeId, NodeId>) -> Vec<SiteLink> {
    let new = |node: NodeId| successors.get(&node).copied().unwrap_or(node);
    let mut all = links.to_vec();
    for link in links {
        let (from, to) = (link.from, link.to);
        let ends = [(new(from), to), (from, new(to)), (new(from), new(to))];
        all.extend(ends.map(|(from, to)| SiteLink { from, to, ..link.clone() }));
    }
    remove_repeated(&mut all);
    // The successor gets the content at once, whatever the modes of the links. A read replica must
    // not get a link that leads away from it, which would make it accept writes.
    let sends = |node: NodeId| all.iter().any(|link| link.from == node);
    let is_read_replica = |node: NodeId| !sends(node) && all.iter().any(|link| link.to == node);
    let direct = successors.iter().filter(|(old, new)| sends(**new) && !is_read_replica(**old));
    let push = |(&from, &to): (&NodeId, &NodeId)| SiteLink {
        from,
        to,
        mode: LinkMode::Push,
        bytes_per_s: None,
        hours: None,
    };
    let direct: Vec<SiteLink> = direct.map(push).collect();
    all.extend(direct);
    remove_repeated(&mut all);
    all
}

/// Keeps the first link of each pair of different nodes.
fn remove_repeated(links: &mut Vec<SiteLink>) {
    let mut pairs = BTreeSet::new();
    links.retain(|link| link.from != link.to && pairs.insert((link.from, link.to)));
}

impl Topology {
    /// Puts a successor in the place of a node, or leaves the node out. Returns whether the topology
    /// named the node.
    fn substitute(&mut self, node: NodeId, successor: Option<NodeId>) -> bool {
        match self {
            Self::Hub(hub) if *hub == node => *self = successor.map_or(Self::Mesh, Self::Hub),
            Self::Links(links) if links.iter().any(|link| link.from == node || link.to == node) => {
                let inherited: Vec<SiteLink> =
                    links.extract_if(.., |link| link.from == node || link.to == node).collect();
                if let Some(successor) = successor {
                    let new = |end: NodeId| if end == node { successor } else { end };
                    let moved = |link: SiteLink| SiteLink {
                        from: new(link.from),
                        to: new(link.to),
                        ..link
                    };
                    // The successor's own links come first, and so keep their settings.
                    links.extend(inherited.into_iter().map(moved));
                    remove_repeated(links);
                }
            }
            Self::Mesh | Self::Ring | Self::Zones | Self::Hub(_) | Self::Links(_) => return false,
        }
        true
    }
}
