//! Faults of links that deliver, but badly: delay, loss, reordering and others.
//!
//! Promises: `installed` means that the links concerned were seen to delay, drop or reorder
//! something.

use std::time::Duration;

use fastrand::Rng;
use tetrarch_boxed::boxed;

use super::replies::{LATE_REPLIES, LOST_RELAYS, LOST_REPLIES};
use super::{Fault, FaultEffect, keyword, map, nodes, targets};
use crate::cluster::{Cluster, LinkShape};
use crate::history::Value;

/// All variants. The last three are those of `replies`, and a plan must name them.
pub(super) const VARIANTS: &[&str] = &[
    "delay",
    "jitter",
    "loss",
    "bandwidth",
    "everything",
    "duplicate",
    "reorder",
    LOST_REPLIES,
    LOST_RELAYS,
    LATE_REPLIES,
];
/// So many of them are chosen at random. The last two of these need the backend that has packets.
const RANDOM: usize = 7;

/// How long to wait until a fault takes effect. Nodes send heartbeats far more often.
const EFFECT_WITHIN: Duration = Duration::from_secs(4);

/// The fault of bad links.
#[derive(Debug)]
pub(super) struct Packet {
    fixed: Option<&'static str>,
    links: Vec<(u32, u32)>,
    value: Value,
}

impl Packet {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, links: Vec::new(), value: Value::Nil }
    }
}

#[boxed]
impl Fault for Packet {
    fn name(&self) -> &'static str {
        "packet"
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let count = if cluster.has_packets() { RANDOM } else { RANDOM - 2 };
        let possible = VARIANTS.get(..count).unwrap_or(VARIANTS);
        let variant = targets::variant(self.fixed, possible, rng);
        let seed = rng.u64(..);
        let shape = shape(variant, seed, rng);
        // All links, or those of one node, or a single one (a grey failure).
        let all = targets::shuffled(cluster, rng);
        let whose = rng.u8(..3);
        self.links = links(&all, whose);
        self.value = map([
            ("kind", keyword(variant)),
            ("nodes", if whose == 0 { nodes(&all) } else { nodes(all.get(..1).unwrap_or(&[])) }),
            ("one-way", (whose == 2).into()),
            ("delay-ms", millis(shape.delay)),
            ("jitter-ms", millis(shape.jitter)),
            ("lost-of-1000", i64::from(shape.loss).into()),
        ]);
        if !possible.contains(&variant) {
            let why = "on proxied connections there are no packets";
            return FaultEffect::skipped(self.value.clone(), why);
        }
        for (from, to) in &self.links {
            cluster.set_shape(*from, *to, shape);
        }
        if cluster
            .wait_for_link_counts(&self.links, EFFECT_WITHIN, |a, b| b.treated > a.treated)
            .await
        {
            return FaultEffect::installed(self.value.clone());
        }
        drop(self.end(cluster).await);
        FaultEffect::failed(self.value.clone(), "nothing was sent over the faulty links")
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        for (from, to) in std::mem::take(&mut self.links) {
            cluster.set_shape(from, to, LinkShape::default());
        }
        FaultEffect::installed(self.value.clone())
    }
}

fn millis(time: Duration) -> Value {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX).into()
}

fn links(all: &[u32], whose: u8) -> Vec<(u32, u32)> {
    let pairs = all.iter().flat_map(|a| all.iter().map(move |b| (*a, *b)));
    let apart = pairs.filter(|(a, b)| a != b);
    let (first, second) = (all.first().copied(), all.get(1).copied());
    let concerned = |(a, b): &(u32, u32)| match whose {
        0 => true,
        1 => Some(*a) == first || Some(*b) == first,
        _ => Some(*a) == first && Some(*b) == second,
    };
    apart.filter(concerned).collect()
}

/// Returns a random shape. It draws all numbers for every variant, so that a seed means the same
/// for each.
fn shape(variant: &str, seed: u64, rng: &mut Rng) -> LinkShape {
    let delay = Duration::from_millis(rng.u64(20..400));
    let jitter = Duration::from_millis(rng.u64(1..100));
    let (loss, rare) = (rng.u32(20..300), rng.u32(10..200));
    let rate = rng.u64(8..256) * 1024;
    let plain = LinkShape { seed, ..LinkShape::default() };
    match variant {
        "delay" => LinkShape { delay, ..plain },
        "jitter" => LinkShape { delay: jitter, jitter, ..plain },
        "loss" => LinkShape { loss, ..plain },
        "bandwidth" => LinkShape { bytes_per_second: Some(rate), ..plain },
        "duplicate" => LinkShape { duplicate: rare, ..plain },
        "reorder" => LinkShape { delay: jitter, reorder: rare, ..plain },
        _ => LinkShape {
            delay,
            jitter,
            loss: loss / 4,
            duplicate: rare,
            reorder: rare,
            bytes_per_second: Some(rate * 4),
            ..plain
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_affects_all_links_one_node_or_one_link() {
        assert_eq!(links(&[2, 1, 3], 0).len(), 6);
        assert_eq!(links(&[2, 1, 3], 1), [(2, 1), (2, 3), (1, 2), (3, 2)]);
        assert_eq!(links(&[2, 1, 3], 2), [(2, 1)]);
    }

    #[test]
    fn every_variant_affects_packets() {
        for variant in &VARIANTS[..RANDOM] {
            assert!(!shape(variant, 1, &mut Rng::with_seed(1)).is_plain(), "{variant}");
        }
    }
}
