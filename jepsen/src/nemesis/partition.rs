//! Network partitions.
//!
//! Promises: `installed` means that the cut links held something back and delivered nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use tetrarch_boxed::boxed;
use tokio::time::sleep;

use super::{Fault, FaultEffect, flapping_region, keyword, map, nodes, targets};
use crate::cluster::{Cluster, HOME_REGION, LinkBlock};
use crate::history::Value;

/// The number of shapes from which an unnamed shape is chosen at random. `leaders` isolates the
/// node that leads most groups, `elected` the node that has just replaced it as the leader.
const USUAL: usize = 9;
/// All shapes. `alone`, which isolates every node, must be named in the plan, since only eventual
/// namespaces work then. So must `region` and `flapping-region`, which cut off the nodes of one region, since they
/// need zones.
pub(super) const VARIANTS: &[&str] = &[
    "one",
    "majority",
    "halves",
    "bridge",
    "ring",
    "one-way",
    "flapping",
    "leaders",
    "elected",
    "alone",
    "region",
    flapping_region::VARIANT,
];

/// The time within which data in flight arrives after a link was blocked.
const SETTLED: Duration = Duration::from_millis(100);
/// How long to wait until a partition takes effect. Connected nodes send heartbeats far more often.
const EFFECT_WITHIN: Duration = Duration::from_secs(4);
/// How long a flapping link stays in one state.
const FLAP: std::ops::Range<u64> = 100..1500;

type Cuts = BTreeSet<(u32, u32)>;

/// The fault of a partition with a given shape.
#[derive(Debug)]
pub(super) struct Partition {
    fixed: Option<&'static str>,
    shape: &'static str,
    block: LinkBlock,
    cuts: Cuts,
}

impl Partition {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, shape: "", block: LinkBlock::Open, cuts: Cuts::new() }
    }

    pub(super) fn block_all(&self, cluster: &Cluster, block: LinkBlock) {
        for (from, to) in &self.cuts {
            cluster.set_block(*from, *to, block);
        }
    }

    /// Blocks those of the cut links that begin or end at a node.
    pub(super) fn block_links_of(&self, cluster: &Cluster, node: u32) {
        for (from, to) in self.cuts.iter().filter(|(from, to)| *from == node || *to == node) {
            cluster.set_block(*from, *to, self.block);
        }
    }

    fn value(&self) -> Value {
        let senders: BTreeSet<u32> = self.cuts.iter().map(|(from, _)| *from).collect();
        let receivers = |sender: u32| {
            let to = self.cuts.iter().filter(|(from, _)| *from == sender).map(|(_, to)| *to);
            nodes(&to.collect::<Vec<_>>())
        };
        let cut = senders.into_iter().map(|from| (Value::from(i64::from(from)), receivers(from)));
        map([
            ("shape", keyword(self.shape)),
            ("block", keyword(if self.block == LinkBlock::Cut { "cut" } else { "stall" })),
            ("cut", Value::Map(cut.collect())),
        ])
    }

    /// Checks that the cut links hold data back and deliver nothing.
    async fn is_in_force(&self, cluster: &Cluster) -> Result<(), String> {
        sleep(SETTLED).await;
        let links: Vec<(u32, u32)> = self.cuts.iter().copied().collect();
        let passed = || links.iter().map(|(from, to)| cluster.link_counts(*from, *to).passed);
        let before: Vec<u64> = passed().collect();
        let held = cluster
            .wait_for_link_counts(&links, EFFECT_WITHIN, |a, b| b.withheld > a.withheld)
            .await;
        if !passed().eq(before.iter().copied()) {
            return Err("a cut link delivered data".to_owned());
        }
        if held { Ok(()) } else { Err("nothing was sent over the cut links".to_owned()) }
    }

    async fn undo(&mut self, cluster: &Cluster) {
        self.block_all(cluster, LinkBlock::Open);
        self.cuts.clear();
    }
}

#[boxed]
impl Fault for Partition {
    fn name(&self) -> &'static str {
        "partition"
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        self.shape = targets::variant(self.fixed, VARIANTS.get(..USUAL).unwrap_or(VARIANTS), rng);
        self.block = if rng.u8(..4) == 0 { LinkBlock::Cut } else { LinkBlock::Stall };
        let all = targets::shuffled(cluster, rng);
        if all.len() < 2 {
            return FaultEffect::skipped(keyword(self.shape), "a single node cannot be isolated");
        }
        let before = cluster.leaders().await;
        self.cuts = match self.shape {
            "leaders" | "elected" => {
                let most = targets::targets(cluster, "leaders", rng).await;
                apart(&most, &all)
            }
            "region" => {
                apart(&rng.choice(cluster.regions().into_values()).unwrap_or_default(), &all)
            }
            flapping_region::VARIANT => {
                apart(&cluster.regions().remove(HOME_REGION).unwrap_or_default(), &all)
            }
            shape => cuts(shape, &all),
        };
        if self.cuts.is_empty() && self.shape == "region" {
            return FaultEffect::skipped(keyword(self.shape), "it needs two regions: give --home");
        }
        self.block_all(cluster, self.block);
        if self.shape == "elected" {
            let old = self.cuts.first().map(|_| isolated_node(&self.cuts));
            let new = match old {
                Some(old) => targets::elected(cluster, &before, old).await,
                None => None,
            };
            let Some(new) = new else {
                let value = self.value();
                self.undo(cluster).await;
                return FaultEffect::failed(
                    value,
                    "no new leader was elected after the node was isolated",
                );
            };
            self.block_all(cluster, LinkBlock::Open);
            self.cuts = apart(&[new], &all);
            self.block_all(cluster, self.block);
        }
        let value = self.value();
        let mut awake = BTreeSet::new();
        for node in &all {
            if cluster.is_awake(*node).await {
                awake.insert(*node);
            }
        }
        match self.is_in_force(cluster).await {
            Ok(()) => FaultEffect::installed(value),
            Err(why) => {
                let none_runs = self.cuts.iter().all(|(from, _)| !awake.contains(from));
                self.undo(cluster).await;
                if none_runs {
                    FaultEffect::skipped(value, "no isolated node is running")
                } else {
                    FaultEffect::failed(value, why)
                }
            }
        }
    }

    async fn keep(&mut self, cluster: &Cluster, rng: &mut Rng) {
        if self.shape != "flapping" {
            return std::future::pending().await;
        }
        loop {
            sleep(Duration::from_millis(rng.u64(FLAP))).await;
            self.block_all(cluster, LinkBlock::Open);
            sleep(Duration::from_millis(rng.u64(FLAP))).await;
            self.block_all(cluster, self.block);
        }
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        let value = self.value();
        let links: Vec<(u32, u32)> = self.cuts.iter().copied().collect();
        self.undo(cluster).await;
        if links.is_empty() {
            return FaultEffect::skipped(value, "it was not there");
        }
        // The check that the links deliver again is that the cluster becomes ready; a dead node
        // sends nothing.
        FaultEffect::installed(value)
    }
}

/// Returns the node that all cuts have in common, if a single node is isolated.
fn isolated_node(cuts: &Cuts) -> u32 {
    let nodes: BTreeSet<u32> = cuts.iter().flat_map(|(from, to)| [*from, *to]).collect();
    let in_all = |node: &u32| cuts.iter().all(|(from, to)| from == node || to == node);
    nodes.into_iter().find(in_all).unwrap_or(0)
}

/// Returns the cuts, in both directions, between these nodes and all others.
fn apart(side: &[u32], all: &[u32]) -> Cuts {
    let others = || all.iter().filter(|node| !side.contains(node));
    side.iter().flat_map(|a| others().flat_map(move |b| [(*a, *b), (*b, *a)])).collect()
}

/// Returns the cuts of a shape; `all` is in random order.
fn cuts(shape: &str, all: &[u32]) -> Cuts {
    let (first, rest) = all.split_first().expect("there are at least two nodes");
    let small = targets::minority(all.len()).max(1);
    match shape {
        "majority" => apart(all.get(..small).unwrap_or_default(), all),
        "halves" => apart(all.get(..all.len() / 2).unwrap_or_default(), all),
        // The first node reaches both halves of the others, which do not reach each other.
        "bridge" => apart(rest.get(..rest.len() / 2).unwrap_or_default(), rest),
        "ring" => ring(all),
        "alone" => all.iter().flat_map(|node| apart(&[*node], all)).collect(),
        // Nothing that the first node sends arrives, but it receives from all others.
        "one-way" => rest.iter().map(|to| (*first, *to)).collect(),
        _ => apart(&[*first], all),
    }
}

/// Returns the cuts after which each node reaches only its neighbours in a circle: a majority, and
/// a different one for each node.
fn ring(all: &[u32]) -> Cuts {
    let count = all.len();
    let reach = (count / 2).div_ceil(2);
    let near = |a: usize, b: usize| {
        let apart = a.abs_diff(b);
        apart.min(count - apart) <= reach
    };
    let pairs = (0..count).flat_map(|a| (0..count).map(move |b| (a, b)));
    let cut = pairs.filter(|(a, b)| a != b && !near(*a, *b));
    let cut: Cuts = cut.filter_map(|(a, b)| Some((*all.get(a)?, *all.get(b)?))).collect();
    // With three nodes, each is a neighbour of both others: then one pair is cut.
    match (cut.is_empty(), all) {
        (true, [a, b, ..]) => Cuts::from([(*a, *b), (*b, *a)]),
        _ => cut,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sees(cuts: &Cuts, all: &[u32], node: u32) -> Vec<u32> {
        let both = |to: &&u32| !cuts.contains(&(node, **to)) && !cuts.contains(&(**to, node));
        all.iter().filter(both).copied().collect()
    }

    #[test]
    fn each_shape_cuts_its_links() {
        let five = [3, 1, 5, 2, 4];
        assert_eq!(sees(&cuts("one", &five), &five, 3), [3]);
        assert_eq!(sees(&cuts("one", &five), &five, 1), [1, 5, 2, 4]);
        assert_eq!(sees(&cuts("halves", &five), &five, 3), [3, 1]);
        assert_eq!(sees(&cuts("majority", &five), &five, 5), [5, 2, 4]);
        let bridge = cuts("bridge", &five);
        assert_eq!(sees(&bridge, &five, 3).len(), 5, "the bridge sees everybody");
        assert_eq!(sees(&bridge, &five, 1), [3, 1, 5]);
        let alone = cuts("alone", &five);
        assert!(five.iter().all(|node| sees(&alone, &five, *node) == [*node]));
        let one_way = cuts("one-way", &five);
        assert_eq!(one_way.len(), 4);
        assert!(one_way.iter().all(|(from, _)| *from == 3));
    }

    #[test]
    fn a_ring_leaves_each_node_another_majority() {
        for count in [3u32, 4, 5, 6, 7] {
            let all: Vec<u32> = (1..=count).collect();
            let ring = cuts("ring", &all);
            assert!(!ring.is_empty(), "{count} nodes");
            let majority = all.len() / 2 + 1;
            assert!(all.iter().all(|node| sees(&ring, &all, *node).len() >= majority), "{ring:?}");
            if count >= 5 {
                let seen: BTreeSet<_> = all.iter().map(|node| sees(&ring, &all, *node)).collect();
                assert_eq!(seen.len(), all.len(), "{count}: {ring:?}");
            }
        }
    }

    #[test]
    fn isolated_node_is_derived_from_the_cuts() {
        assert_eq!(isolated_node(&apart(&[4], &[1, 2, 3, 4])), 4);
    }
}
