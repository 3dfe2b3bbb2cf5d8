//! Faults that delay or lose what one node receives, while all that it sends is delivered.
//!
//! Why it exists: the server's fast paths have code that runs only if a request was executed and its reply is late or
//! lost. Under a partition, few requests are in that state. Here the clients send bursts to one node, and:
//!
//! * `lost-replies`: one link to the node after the other holds its data back, and then resets its connections.
//! * `lost-relays`: the same, and all other nodes but one are distant, so that this one relays the node's writes.
//! * `late-replies`: all other nodes are distant. Half of them are nearer but sync slowly: they confirm a read at the
//!   node before it knows what the others have committed.
//!
//! Promises: `installed` means that data for the node was held back or delayed. A link that another fault has blocked
//! is left alone. Relies on `run::counters` to show that the paths were reached.

use std::ops::Range;
use std::time::Duration;

use fastrand::Rng;
use tetrarch_boxed::boxed;
use tokio::time::sleep;

use super::{Fault, FaultEffect, keyword, map, nodes, targets};
use crate::checker::voters::SYSTEM_GROUP;
use crate::cluster::{Cluster, DiskFault, LinkBlock, LinkShape};
use crate::history::Value;

/// The variant of `packet` that loses the replies of near nodes.
pub const LOST_REPLIES: &str = "lost-replies";
/// The variant that loses the replies of a relay.
pub const LOST_RELAYS: &str = "lost-relays";
/// The variant that delays replies unevenly.
pub const LATE_REPLIES: &str = "late-replies";

/// How long to wait until a fault takes effect. Nodes ping each other far more often.
const EFFECT_WITHIN: Duration = Duration::from_secs(4);
/// The delay from the nearer of the distant nodes. A busy node attributes a shorter one to its load.
const DISTANT: Duration = Duration::from_millis(100);
/// The delay from the other distant nodes, and the time of a slow sync.
const VERY_LATE: Duration = Duration::from_millis(300);
/// A node measures distances by its last five pings, which a reset discards.
const MEASURED_AFTER: Duration = Duration::from_secs(3);
/// How long a link delivers, and then holds data back, in milliseconds. No node is suspected within that time.
const OPEN_MS: Range<u64> = 150..350;
const HELD_MS: Range<u64> = 200..450;
/// How long a link resets connections.
const RESET: Duration = Duration::from_millis(20);

/// The fault of late and lost replies.
#[derive(Debug)]
pub(super) struct Replies {
    variant: &'static str,
    node: u32,
    /// The nodes whose replies are lost.
    losing: Vec<u32>,
    /// The one whose link this fault blocks now.
    blocked: Option<u32>,
    delayed: Vec<u32>,
    slow_disks: Vec<u32>,
    value: Value,
}

impl Replies {
    /// Returns the fault, if the variant of `packet` is one of its own.
    pub(super) fn named(variant: Option<&'static str>) -> Option<Box<dyn Fault>> {
        let variant =
            variant.filter(|it| [LOST_REPLIES, LOST_RELAYS, LATE_REPLIES].contains(it))?;
        let none = Vec::new;
        Some(Box::new(Self {
            variant,
            node: 0,
            losing: none(),
            blocked: None,
            delayed: none(),
            slow_disks: none(),
            value: Value::Nil,
        }))
    }

    fn delay(&mut self, cluster: &Cluster, others: &[u32], delay: Duration) {
        for from in others {
            cluster.set_shape(*from, self.node, LinkShape { delay, ..LinkShape::default() });
        }
        self.delayed.extend(others);
    }

    fn hold(&mut self, cluster: &Cluster, from: u32) {
        self.blocked = Some(from).filter(|from| cluster.is_open(*from, self.node));
        self.set_block(cluster, LinkBlock::Stall);
    }

    fn open(&mut self, cluster: &Cluster) {
        self.set_block(cluster, LinkBlock::Open);
        self.blocked = None;
    }

    fn set_block(&self, cluster: &Cluster, block: LinkBlock) {
        self.blocked.into_iter().for_each(|from| cluster.set_block(from, self.node, block));
    }
}

/// Moves a node without a replica of a random group to the front, and behind it a follower of that group.
async fn relay_first(nodes: &mut [u32], cluster: &Cluster, rng: &mut Rng) {
    let groups =
        Vec::from_iter(cluster.groups().await.into_iter().filter(|(id, _)| *id != SYSTEM_GROUP));
    let Some((_, group)) = targets::one_of(&groups, rng) else { return };
    // The id of a node is its number, unless it has replaced another one.
    let votes = |node: &u32| group.voters.contains(&u64::from(*node));
    nodes.sort_by_key(votes);
    if let Some((_, others)) = nodes.split_first_mut() {
        others.sort_by_key(|node| !votes(node) || group.leader == Some(*node));
    }
}

#[boxed]
impl Fault for Replies {
    fn name(&self) -> &'static str {
        "packet"
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let mut all = targets::shuffled(cluster, rng);
        if self.variant == LOST_RELAYS {
            relay_first(&mut all, cluster, rng).await;
        }
        let Some((node, others)) = all.split_first().filter(|(_, others)| !others.is_empty())
        else {
            return FaultEffect::skipped(nodes(&all), "there is no other node");
        };
        self.node = *node;
        match self.variant {
            LOST_REPLIES => self.losing = others.to_vec(),
            LOST_RELAYS => {
                let (near, distant) = others.split_at(1);
                self.losing = near.to_vec();
                self.delay(cluster, distant, VERY_LATE);
            }
            _ => {
                let (nearer, farther) = others.split_at(others.len() / 2);
                self.delay(cluster, nearer, DISTANT);
                self.delay(cluster, farther, VERY_LATE);
                for other in nearer {
                    let slow = DiskFault { sync_delay: VERY_LATE, ..DiskFault::default() };
                    // Without the shim, only the links are slow.
                    if cluster.set_disk(*other, slow).await.is_ok() {
                        self.slow_disks.push(*other);
                    }
                }
            }
        }
        self.value = map([
            ("kind", keyword(self.variant)),
            ("nodes", nodes(&[*node])),
            ("lost-from", nodes(&self.losing)),
            ("delayed-from", nodes(&self.delayed)),
            ("slow-syncs", nodes(&self.slow_disks)),
        ]);
        if let Some(from) = self.losing.first() {
            self.hold(cluster, *from);
        }
        let links: Vec<_> = others.iter().map(|from| (*from, *node)).collect();
        let has_effect = cluster
            .wait_for_link_counts(&links, EFFECT_WITHIN, |a, b| {
                b.withheld > a.withheld || b.treated > a.treated
            })
            .await;
        self.open(cluster);
        if has_effect {
            return FaultEffect::installed(self.value.clone());
        }
        drop(self.end(cluster).await);
        FaultEffect::failed(self.value.clone(), "nothing was sent to the node")
    }

    async fn keep(&mut self, cluster: &Cluster, rng: &mut Rng) {
        if !self.delayed.is_empty() {
            sleep(MEASURED_AFTER).await;
        }
        // With all links at once, the node would count as dead.
        for from in self.losing.clone().into_iter().cycle() {
            let link = [(from, self.node)];
            cluster.wait_for_link_counts(&link, EFFECT_WITHIN, |a, b| b.passed > a.passed).await;
            sleep(Duration::from_millis(rng.u64(OPEN_MS))).await;
            self.hold(cluster, from);
            sleep(Duration::from_millis(rng.u64(HELD_MS))).await;
            self.set_block(cluster, LinkBlock::Cut);
            sleep(RESET).await;
            self.open(cluster);
        }
    }

    fn busy_node(&self) -> Option<u32> {
        Some(self.node)
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        self.open(cluster);
        for from in std::mem::take(&mut self.delayed) {
            cluster.set_shape(from, self.node, LinkShape::default());
        }
        let mut effect = FaultEffect::installed(self.value.clone());
        for node in std::mem::take(&mut self.slow_disks) {
            if let Err(error) = cluster.set_disk(node, DiskFault::default()).await {
                effect = FaultEffect::of_nodes(vec![(node, Err(error))]);
            }
        }
        effect
    }
}
