//! Expands a topology to links between the present nodes.
//!
//! Every node computes from the same catalog which nodes it reads from, without communicating.
//! Promises: the same catalog gives the same links at every node. Mesh, ring and hub connect every
//! node with every other, directly or through others. Every topology is safe, since a stream
//! carries what its reader lacks, whatever way it came.

use std::collections::{BTreeMap, BTreeSet};

use super::catalog::{Catalog, NodeEntry, NodeState};
use super::topology::{LinkMode, Topology};
use tetrarch_model::NodeId;
use tetrarch_model::zone::region;
use tetrarch_runtime::CollectBTree;

/// A directed link: one node reads another one's writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The node that sends.
    pub from: NodeId,
    /// The node that reads.
    pub to: NodeId,
    /// The writes that are sent at once.
    pub scope: LinkScope,
    /// When the link carries writes.
    pub mode: LinkMode,
    /// The highest rate in bytes per second; `None` for no limit.
    pub bytes_per_s: Option<u64>,
    /// The hours of the day (UTC) between which the link is active; `None` means always.
    pub hours: Option<(u8, u8)>,
}

/// The writes that a link carries at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkScope {
    /// The sender's own writes. Writes of other nodes follow only if the reader still lacks them
    /// after a while.
    Own,
    /// All writes that the sender has and the reader lacks.
    All,
}

impl Link {
    const fn at_once(from: NodeId, to: NodeId, scope: LinkScope) -> Self {
        Self { from, to, scope, mode: LinkMode::Push, bytes_per_s: None, hours: None }
    }
}

/// Returns the nodes that hold eventual namespaces: all that were not removed. This includes nodes
/// that are being replaced, since the others must still receive their writes.
pub fn holders(nodes: &BTreeMap<NodeId, NodeEntry>) -> BTreeSet<NodeId> {
    let present = nodes.iter().filter(|(_, entry)| entry.state != NodeState::Removed);
    present.map(|(&node, _)| node).collect_btree()
}

/// Returns the site of each holder, named by its lowest node id. Nodes share a site if their zones have the same
/// first part. A node without a zone is a site of its own.
pub fn sites(catalog: &Catalog) -> BTreeMap<NodeId, NodeId> {
    let mut lowest = BTreeMap::new();
    let with_site = |node: NodeId| match region(catalog.zone(node)) {
        "" => (node, node),
        name => (node, *lowest.entry(name).or_insert(node)),
    };
    holders(&catalog.nodes).into_iter().map(with_site).collect_btree()
}

/// Returns every link of a topology between these nodes.
pub fn links(topology: &Topology, nodes: &BTreeSet<NodeId>) -> Vec<Link> {
    match topology {
        Topology::Mesh | Topology::Zones => mesh(nodes),
        Topology::Ring => ring(nodes),
        Topology::Hub(hub) if nodes.contains(hub) => star(*hub, nodes),
        // Without its hub the topology would connect no nodes.
        Topology::Hub(_) => mesh(nodes),
        Topology::Links(wanted) => {
            // Each pair of nodes has one link: the first in the list counts.
            let mut pairs = BTreeSet::new();
            let here = wanted.iter().filter(|link| {
                nodes.contains(&link.from)
                    && nodes.contains(&link.to)
                    && link.from != link.to
                    && pairs.insert((link.from, link.to))
            });
            here.map(|link| Link {
                from: link.from,
                to: link.to,
                scope: LinkScope::All,
                mode: link.mode,
                bytes_per_s: link.bytes_per_s,
                hours: link.hours,
            })
            .collect()
        }
    }
}

/// Returns the nodes that only read: no link leads away from them, so that their writes would reach
/// no other node.
///
/// A node without any link is not among them: its owner has isolated it on purpose.
pub fn readers(topology: &Topology, nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
    let links = links(topology, nodes);
    let senders: BTreeSet<_> = links.iter().map(|link| link.from).collect_btree();
    links.iter().map(|link| link.to).filter(|to| !senders.contains(to)).collect_btree()
}

/// Returns whether writes of every node reach every other one at any time, without a request.
pub fn connects_all(topology: &Topology, nodes: &BTreeSet<NodeId>) -> bool {
    if !matches!(topology, Topology::Links(_)) {
        return true;
    }
    let mut lasting = links(topology, nodes);
    lasting.retain(|link| link.mode == LinkMode::Push && link.hours.is_none());
    nodes.iter().all(|first| {
        let mut reached = BTreeSet::from([*first]);
        // No path is longer than the number of nodes.
        for _ in nodes {
            for link in &lasting {
                if reached.contains(&link.from) {
                    reached.insert(link.to);
                }
            }
        }
        reached.len() == nodes.len()
    })
}

fn mesh(nodes: &BTreeSet<NodeId>) -> Vec<Link> {
    let pairs = nodes.iter().flat_map(|&from| nodes.iter().map(move |&to| (from, to)));
    pairs
        .filter(|(from, to)| from != to)
        .map(|(from, to)| Link::at_once(from, to, LinkScope::Own))
        .collect()
}

fn ring(nodes: &BTreeSet<NodeId>) -> Vec<Link> {
    let next = nodes.iter().cycle().skip(1);
    let pairs: BTreeSet<_> = nodes
        .iter()
        .zip(next)
        .flat_map(|(&a, &b)| [(a, b), (b, a)])
        .filter(|(from, to)| from != to)
        .collect_btree();
    pairs.into_iter().map(|(from, to)| Link::at_once(from, to, LinkScope::All)).collect()
}

fn star(hub: NodeId, nodes: &BTreeSet<NodeId>) -> Vec<Link> {
    let leaves = nodes.iter().filter(|&&node| node != hub);
    leaves
        .flat_map(|&leaf| {
            [Link::at_once(hub, leaf, LinkScope::All), Link::at_once(leaf, hub, LinkScope::All)]
        })
        .collect()
}

#[cfg(test)]
mod tests;
