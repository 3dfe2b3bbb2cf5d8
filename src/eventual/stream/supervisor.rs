//! Starts and stops the subscribers that the catalog requires.
//!
//! Namespaces, nodes and links come and go while the node runs. Promises: there is one subscriber
//! for every eventual namespace and every link that leads here, and no other. A link whose settings
//! change gets a new subscriber. Relies on `placement::links` for the links, and on the shards for
//! the namespaces that are open here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::clock_exchange;
use super::first_sync::Goals;
use super::metrics::StreamMetrics;
use super::namespace_sync::NamespaceSync;
use super::peer_budget::PeerBudget;
use super::reorder_buffer::ReorderBudget;
use super::subscriber::Subscriber;
use crate::shard::Shard;
use crate::shards::Shards;
use crate::stream::limits::LAG_TICK;
use tetrarch_model::{NamespaceId, NodeId};
use tetrarch_peer::Transport;
use tetrarch_placement::links::{Link, holders, links, sites};
use tetrarch_placement::{Catalog, LinkMode, Topology};
use tetrarch_runtime::{CollectBTree, Env, boxed};

/// All streams of a node.
#[derive(Debug)]
pub struct Streams {
    me: NodeId,
    env: Env,
    shards: Arc<Shards>,
    transport: Arc<dyn Transport>,
    catalog: watch::Receiver<Option<Arc<Catalog>>>,
    metrics: StreamMetrics,
    running: Mutex<BTreeMap<NamespaceId, NamespaceStreams>>,
    budgets: Mutex<BTreeMap<NodeId, Arc<PeerBudget>>>,
    reorder_budget: ReorderBudget,
    /// What the others had of the namespaces that this node is receiving.
    pub(super) goals: Mutex<Goals>,
    /// The nodes that are to be asked what they have.
    pub(super) unknown: Mutex<BTreeMap<NamespaceId, BTreeSet<NodeId>>>,
}

/// One namespace's streams.
#[derive(Debug)]
struct NamespaceStreams {
    sync: Arc<NamespaceSync>,
    reading: BTreeMap<NodeId, SubscriberTask>,
}

/// The task of one subscriber.
#[derive(Debug)]
struct SubscriberTask {
    plan: StreamPlan,
    end: CancellationToken,
}

impl Drop for SubscriberTask {
    fn drop(&mut self) {
        self.end.cancel();
    }
}

/// A link that leads here, with the further settings of its subscriber.
#[derive(Clone, Debug, PartialEq, Eq)]
struct StreamPlan {
    link: Link,
    report_vectors: bool,
    rank: u32,
}

impl Streams {
    /// Creates the streams of these shards. Nothing is read before [`Streams::run`].
    pub fn new(
        shards: Arc<Shards>,
        transport: Arc<dyn Transport>,
        metrics: StreamMetrics,
    ) -> Arc<Self> {
        Arc::new(Self {
            me: shards.node(),
            env: shards.env().clone(),
            catalog: shards.catalog(),
            shards,
            transport,
            metrics,
            running: Mutex::default(),
            budgets: Mutex::default(),
            reorder_budget: ReorderBudget::default(),
            goals: Mutex::default(),
            unknown: Mutex::default(),
        })
    }

    /// Follows the catalog and the shards until the node stops.
    #[boxed]
    pub async fn run(self: Arc<Self>) {
        self.env.tasks.spawn("clocks", clock_exchange::run(Arc::clone(&self)));
        self.env.tasks.spawn("stream-lag", Self::watch_lag(Arc::clone(&self)));
        self.env.tasks.spawn("first-sync", Self::end_first_syncs(Arc::clone(&self)));
        self.env.tasks.spawn("handover", Self::ask_for_handover(Arc::clone(&self)));
        let (mut catalog, mut changed) = (self.catalog.clone(), self.shards.changed());
        loop {
            catalog.borrow_and_update();
            changed.borrow_and_update();
            self.adjust_all();
            let gone = tokio::select! {
                changed = catalog.changed() => changed.is_err(),
                changed = changed.changed() => changed.is_err(),
            };
            if gone {
                return;
            }
        }
    }

    /// Returns the replication state of a namespace, if its shard is open here.
    pub fn namespace_sync(&self, namespace: NamespaceId) -> Option<Arc<NamespaceSync>> {
        let mut running = self.running.lock();
        if !running.contains_key(&namespace) {
            // A peer may ask while further shards are being opened. It does so for each, so the others are left alone.
            self.adjust(&mut running, vec![self.shards.get(namespace)?]);
        }
        running.get(&namespace).map(|streams| Arc::clone(&streams.sync))
    }

    /// Requests one pass over the link from a node, if the link's mode is `manual`; other modes
    /// need no request. Returns the mode; `None` if no link leads here from that node.
    pub fn ask_pass(&self, namespace: NamespaceId, from: NodeId) -> Option<LinkMode> {
        // This also finds a namespace that is newer than the last adjustment.
        drop(self.namespace_sync(namespace)?);
        let running = self.running.lock();
        let running = running.get(&namespace)?;
        let mode = running.reading.get(&from)?.plan.link.mode;
        if mode == LinkMode::Manual {
            running.sync.request_pass(from);
        }
        Some(mode)
    }

    /// Returns for how long another node has lacked operations of this one in a namespace, at most.
    pub fn behind_for(&self, namespace: NamespaceId) -> Option<Duration> {
        let sync = Arc::clone(&self.running.lock().get(&namespace)?.sync);
        let since = sync.lags().into_values().filter_map(|(_, since)| since).min()?;
        Some(self.env.clock.now().since(since))
    }

    /// Returns the namespaces in which another replica has the same operations but different rows.
    /// This must never happen.
    pub fn diverged(&self) -> Vec<NamespaceId> {
        let running = self.running.lock();
        let all = running.iter().filter(|(_, running)| running.sync.diverged());
        all.map(|(&namespace, _)| namespace).collect()
    }

    /// Returns the metrics.
    #[cfg(test)]
    pub(crate) const fn metrics(&self) -> &StreamMetrics {
        &self.metrics
    }

    /// Returns the namespaces that have streams.
    #[cfg(test)]
    pub(super) fn namespaces(&self) -> Vec<NamespaceId> {
        self.running.lock().keys().copied().collect()
    }

    pub(super) const fn me(&self) -> NodeId {
        self.me
    }

    pub(super) const fn env(&self) -> &Env {
        &self.env
    }

    /// Returns the shards that are replicated.
    pub const fn shards(&self) -> &Arc<Shards> {
        &self.shards
    }

    pub(super) const fn transport(&self) -> &Arc<dyn Transport> {
        &self.transport
    }

    pub(super) fn catalog(&self) -> Option<Arc<Catalog>> {
        self.catalog.borrow().clone()
    }

    /// Returns what the streams of all namespaces to and from a node share.
    pub(super) fn budget_of(&self, node: NodeId) -> Arc<PeerBudget> {
        Arc::clone(self.budgets.lock().entry(node).or_default())
    }

    /// Returns all nodes that hold eventual namespaces.
    pub(super) fn holders(&self) -> BTreeSet<NodeId> {
        self.catalog.borrow().as_ref().map(|catalog| holders(&catalog.nodes)).unwrap_or_default()
    }

    /// Returns all other nodes that hold eventual namespaces.
    pub(super) fn others(&self) -> BTreeSet<NodeId> {
        let mut others = self.holders();
        others.remove(&self.me);
        others
    }

    /// Starts and stops subscribers to match the catalog and the open shards.
    fn adjust_all(&self) {
        let mut running = self.running.lock();
        running.retain(|namespace, _| self.shards.get(*namespace).is_some());
        self.adjust(&mut running, self.shards.all());
    }

    /// Starts and stops the subscribers of some shards to match the catalog.
    fn adjust(&self, running: &mut BTreeMap<NamespaceId, NamespaceStreams>, shards: Vec<Shard>) {
        // Read under the lock of `running`: the caller that reads the catalog later must also decide later.
        let Some(catalog) = self.catalog() else { return };
        let nodes = holders(&catalog.nodes);
        let ids: BTreeSet<NamespaceId> = shards.iter().map(Shard::namespace).collect_btree();
        let entries = catalog.entries().filter(|entry| ids.contains(&entry.id)).take(ids.len());
        let topologies: BTreeMap<NamespaceId, _> =
            entries.map(|entry| (entry.id, catalog.topology_of(entry))).collect_btree();
        let (all_sites, no_sites) = (sites(&catalog), BTreeMap::new());
        // The links of a mesh grow with the square of the nodes, and most namespaces have the same.
        let mut last: Option<(&Topology, BTreeMap<_, _>, BTreeSet<_>)> = None;
        for shard in shards {
            let Some(topology) = topologies.get(&shard.namespace()) else { continue };
            let sites = if **topology == Topology::Zones { &all_sites } else { &no_sites };
            last.take_if(|(known, ..)| **known != **topology);
            let (_, plans, linked) = last.get_or_insert_with(|| {
                (
                    &**topology,
                    plans(topology, &nodes, sites, self.me),
                    linked(topology, &nodes, self.me),
                )
            });
            let entry = running.entry(shard.namespace()).or_insert_with(|| NamespaceStreams {
                sync: Arc::new(NamespaceSync::new(
                    shard,
                    self.env.clone(),
                    self.metrics.clone(),
                    &self.reorder_budget,
                )),
                reading: BTreeMap::new(),
            });
            entry.sync.sites.lock().set(self.me, sites);
            entry.sync.set_peers(&nodes, linked.clone());
            if !catalog.is_leaving(self.me) {
                // After a cancelled removal, the next one hands over what has arrived since.
                *entry.sync.received_before_leaving.lock() = None;
            }
            entry.reading.retain(|from, reading| plans.get(from) == Some(&reading.plan));
            for (from, plan) in &*plans {
                entry.reading.entry(*from).or_insert_with(|| self.read(&entry.sync, plan.clone()));
            }
        }
    }

    fn read(&self, sync: &Arc<NamespaceSync>, plan: StreamPlan) -> SubscriberTask {
        let end = CancellationToken::new();
        let StreamPlan { link, report_vectors, rank } = plan.clone();
        let transport = Arc::clone(&self.transport);
        let budget = self.budget_of(link.from);
        let subscriber =
            Subscriber::new(Arc::clone(sync), transport, budget, link, report_vectors, rank);
        let ended = end.clone();
        self.env.tasks.spawn("subscriber", async move {
            ended.run_until_cancelled(subscriber.run()).await;
        });
        SubscriberTask { plan, end }
    }

    /// Updates the lag metrics periodically. Never returns.
    async fn watch_lag(streams: Arc<Self>) {
        let mut measured = BTreeSet::new();
        loop {
            let syncs: Vec<_> =
                streams.running.lock().values().map(|one| Arc::clone(&one.sync)).collect();
            let now = streams.env.clock.now();
            let mut lags: BTreeMap<NodeId, (u64, u64)> = BTreeMap::new();
            let (mut held, mut skewed, mut diverged) = (0, 0, 0);
            for sync in syncs {
                for (node, (ops, since)) in sync.lags() {
                    let lag = lags.entry(node).or_default();
                    lag.0 += ops;
                    lag.1 = lag.1.max(since.map_or(0, |since| now.since(since).as_secs()));
                }
                held += sync.held();
                skewed += sync.skewed();
                diverged += usize::from(sync.diverged());
            }
            let before = std::mem::replace(&mut measured, lags.keys().copied().collect_btree());
            before.difference(&measured).for_each(|gone| streams.metrics.forget(*gone));
            for (node, (ops, seconds)) in lags {
                streams.metrics.lag(node, ops, seconds);
            }
            let value = |count: usize| i64::try_from(count).unwrap_or(i64::MAX);
            streams.metrics.held.set(value(held));
            streams.metrics.skewed.set(value(skewed));
            streams.metrics.diverged.set(value(diverged));
            tokio::time::sleep(LAG_TICK).await;
        }
    }
}

/// Returns the nodes with a link from or to this one.
fn linked(topology: &Topology, nodes: &BTreeSet<NodeId>, me: NodeId) -> BTreeSet<NodeId> {
    let links = links(topology, nodes);
    let other = |link: &Link| match (link.from == me, link.to == me) {
        (true, _) => Some(link.to),
        (_, true) => Some(link.from),
        _ => None,
    };
    links.iter().filter_map(other).collect_btree()
}

/// Returns the links that lead here, by source.
fn plans(
    topology: &Topology,
    nodes: &BTreeSet<NodeId>,
    sites: &BTreeMap<NodeId, NodeId>,
    me: NodeId,
) -> BTreeMap<NodeId, StreamPlan> {
    let links = links(topology, nodes);
    let back: BTreeSet<NodeId> =
        links.iter().filter(|link| link.from == me).map(|link| link.to).collect_btree();
    let mut here: Vec<Link> = links.into_iter().filter(|link| link.to == me).collect();
    // The nodes of this site relay first.
    here.sort_by_key(|link| (sites.get(&link.from) != sites.get(&me), link.from));
    let ranked = here.into_iter().zip(0..);
    ranked
        .map(|(link, rank)| {
            (link.from, StreamPlan { report_vectors: !back.contains(&link.from), link, rank })
        })
        .collect_btree()
}
