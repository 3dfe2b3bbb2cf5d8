//! Faults of nodes that get the processor late, as on a busy machine.
//!
//! Why it exists: log and network of a node work, and still committed entries are applied late,
//! because the thread that should apply them waits for the processor. Pausing a whole process
//! (`pause`) never causes that. Promises: `installed` means that a thread was seen to stall, or
//! that other programs of the harness load every processor.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use fastrand::Rng;
use futures_util::future::join_all;
use tetrarch_boxed::boxed;
use tokio::time::{sleep, timeout};

use super::{Fault, FaultEffect, SLOW, keyword, map, nodes, targets};
use crate::cluster::{Cluster, DiskFault, InjectError, LinkShape, StallFault};
use crate::history::Value;

/// The nodes whose threads stall; `machine`: other programs load every processor; [`LATENCY`];
/// [`FREQUENT`].
pub(super) const VARIANTS: &[&str] = &["leaders", "all", "one", "machine", LATENCY, FREQUENT];
/// The threads of the leaders stall briefly and often. Few stalls fall between the commit of an
/// entry and its application, so a test of that interval needs many.
const FREQUENT: &str = "frequent";
/// Every sync and every message between nodes takes longer: when a leader is lost, the other nodes
/// do not know yet everything that it has acknowledged, and a new leader takes a while to commit
/// its first entry.
pub(super) const LATENCY: &str = "latency";

/// The additional time of a sync, in milliseconds.
const SYNCS: std::ops::Range<u64> = 30..150;
/// The delay of a message, in milliseconds.
const MESSAGES: std::ops::Range<u64> = 30..80;

/// How long a thread stalls, in milliseconds: less than an election takes.
const STALLS: std::ops::Range<u64> = 20..400;
/// Every second time the stall is as short as this. A leader answers nothing while all of its
/// threads stall; if it continues at once with other threads, it shows what it has not applied yet.
const SHORT_STALLS: std::ops::Range<u64> = 20..120;
/// The stalls of [`FREQUENT`], which last for a few reads.
const FREQUENT_STALLS: std::ops::Range<u64> = 5..20;
/// How often a thread stalls, of a million times that a thread wakes another one. The next value is
/// used if no thread stalled: a busy node should not stall all the time, and an idle one should
/// stall now and then.
const CHANCES: [i64; 4] = [2_000, 10_000, 50_000, 250_000];
/// The same for [`FREQUENT`].
const FREQUENT_CHANCES: [i64; 4] = [250_000; 4];
/// How long to wait for a stall with each of these values.
const EFFECT_WITHIN: Duration = Duration::from_millis(500);
/// How often the counters are read.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The fault of late processors.
#[derive(Debug)]
pub(super) struct Slow {
    fixed: Option<&'static str>,
    nodes: Vec<u32>,
    has_latency: bool,
    load: Option<Load>,
    value: Value,
}

impl Slow {
    pub(super) fn new(fixed: Option<&'static str>) -> Self {
        Self { fixed, nodes: Vec::new(), has_latency: false, load: None, value: Value::Nil }
    }

    /// Returns whether one of the nodes was seen to be late.
    async fn has_effect(&self, cluster: &Cluster, before: i64) -> bool {
        let seen = async {
            while delays(cluster, &self.nodes).await <= before {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(EFFECT_WITHIN, seen).await.is_ok()
    }
}

/// Sets the shape of all links.
fn set_links(cluster: &Cluster, shape: LinkShape) {
    let nodes = cluster.nodes();
    for from in &nodes {
        nodes.iter().filter(|to| *to != from).for_each(|to| cluster.set_shape(*from, *to, shape));
    }
}

/// Returns how often threads stalled and syncs were late.
async fn delays(cluster: &Cluster, nodes: &[u32]) -> i64 {
    let counts = join_all(nodes.iter().map(|node| cluster.shim_counts(*node))).await;
    counts.iter().map(|counts| counts.stalls + counts.syncs_delayed).sum()
}

#[boxed]
impl Fault for Slow {
    fn name(&self) -> &'static str {
        SLOW
    }

    async fn begin(&mut self, cluster: &Cluster, rng: &mut Rng) -> FaultEffect {
        let kind = targets::variant(self.fixed, VARIANTS, rng);
        self.has_latency = kind == LATENCY;
        let variant = match kind {
            LATENCY => "all",
            FREQUENT => "leaders",
            _ => kind,
        };
        let targets = targets::targets(cluster, variant, rng).await;
        let (stalls, chances) = match kind {
            FREQUENT => (FREQUENT_STALLS, FREQUENT_CHANCES),
            _ => (if rng.bool() { STALLS } else { SHORT_STALLS }, CHANCES),
        };
        let (still, late) = (rng.u64(stalls), rng.u64(SYNCS));
        let time = Duration::from_millis(still);
        let disk = DiskFault { sync_delay: Duration::from_millis(late), ..DiskFault::default() };
        let link =
            LinkShape { delay: Duration::from_millis(rng.u64(MESSAGES)), ..LinkShape::default() };
        if kind == "machine" {
            self.value = map([("kind", keyword(kind))]);
            return match Load::begin() {
                Ok(load) => {
                    self.load = Some(load);
                    FaultEffect::installed(self.value.clone())
                }
                Err(error) => FaultEffect::failed(self.value.clone(), error.to_string()),
            };
        }
        let awake = join_all(targets.iter().map(|node| cluster.is_awake(*node))).await;
        let targets: Vec<u32> = targets
            .into_iter()
            .zip(awake)
            .filter(|(_, awake)| *awake)
            .map(|(node, _)| node)
            .collect();
        if targets.is_empty() {
            return FaultEffect::skipped(
                map([("kind", keyword(kind))]),
                "no selected node is running",
            );
        }
        let before = delays(cluster, &targets).await;
        let millis = i64::try_from(if kind == LATENCY { late } else { still }).unwrap_or(i64::MAX);
        self.value = map([
            ("kind", keyword(kind)),
            ("nodes", nodes(&targets)),
            ("milliseconds", millis.into()),
        ]);
        if kind == LATENCY {
            set_links(cluster, link);
        }
        for ppm in chances {
            let setting = targets.iter().map(async |node| match kind {
                LATENCY => (*node, cluster.set_disk(*node, disk).await),
                _ => (*node, cluster.set_stalls(*node, StallFault { time, ppm }).await),
            });
            let results: Vec<(u32, Result<(), InjectError>)> = join_all(setting).await;
            self.nodes = results.iter().filter(|(_, r)| r.is_ok()).map(|(node, _)| *node).collect();
            if self.nodes.is_empty() {
                drop(self.end(cluster).await);
                return FaultEffect::of_nodes(results);
            }
            if self.has_effect(cluster, before).await {
                return FaultEffect::installed(self.value.clone());
            }
        }
        drop(self.end(cluster).await);
        FaultEffect::failed(self.value.clone(), "the nodes were idle")
    }

    async fn end(&mut self, cluster: &Cluster) -> FaultEffect {
        self.load = None;
        if self.has_latency {
            set_links(cluster, LinkShape::default());
        }
        for node in std::mem::take(&mut self.nodes) {
            // A node that stays slow shows when the cluster heals.
            drop(match self.has_latency {
                true => cluster.set_disk(node, DiskFault::default()).await,
                false => cluster.set_stalls(node, StallFault::default()).await,
            });
        }
        FaultEffect::installed(self.value.clone())
    }
}

/// Processes that load every processor; they end when this is dropped.
#[derive(Debug)]
struct Load {
    ended: Arc<AtomicBool>,
}

impl Load {
    fn begin() -> std::io::Result<Self> {
        let load = Self { ended: Arc::default() };
        let processors = thread::available_parallelism().map_or(1, usize::from);
        for _ in 0..processors * 2 {
            let ended = Arc::clone(&load.ended);
            thread::Builder::new().name("load".into()).spawn(move || {
                while !ended.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            })?;
        }
        Ok(load)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
    }
}
