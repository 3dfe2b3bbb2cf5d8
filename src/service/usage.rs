//! The usage of each namespace in the whole cluster, as this node knows it.
//!
//! Why it exists: a quota applies to the whole namespace, but its rows are in many groups, and the
//! node that admits a write must know the sum without a request to another node. The usage of local
//! replicas costs nothing, so a node that hosts every group sends no requests. Any other node
//! requests the usage of the remaining groups about once a second, and only for namespaces that
//! have a quota or whose usage was requested in the last minute.
//!
//! Promises: a sum is published only when every group has reported, so that no quota is enforced by
//! a partial sum; it is about a second old. A namespace that grows faster than that can exceed its
//! quota by what arrives in a second. A caller that needs a namespace without a sum can wait for
//! the first one, which is then computed at once. Relies on [`UsageSource`].

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use crate::Service;
use crate::limits::{
    HISTORY_FREE_BYTES, USAGE_FIRST_MAX, USAGE_PAUSE, USAGE_REQUESTED_TICKS, USAGE_TICK,
};
use crate::request::Context;
use tetrarch_consensus::Groups;
use tetrarch_consensus::maintenance::usage_reports::{self, GroupUsage};
use tetrarch_model::{GroupId, NamespaceId, NodeId};
use tetrarch_placement::{Catalog, Mode, NamespaceEntry};
use tetrarch_runtime::{CollectBTree, boxed};

/// The source of usage reports.
#[async_trait]
pub trait UsageSource: Send + Sync + Debug + 'static {
    /// Returns the usage of the local replicas; of all namespaces when none is named.
    fn local_usage(&self, namespaces: &[NamespaceId]) -> Vec<GroupUsage>;
    /// Requests the usage of the groups that a node leads.
    async fn remote_usage(
        &self,
        node: NodeId,
        namespaces: &[NamespaceId],
    ) -> Option<Vec<GroupUsage>>;
    /// Returns the other nodes.
    fn other_nodes(&self) -> Vec<NodeId>;
    /// Returns the catalog, as far as this node knows it.
    fn catalog(&self) -> watch::Receiver<Option<Arc<Catalog>>>;
}

#[async_trait]
impl UsageSource for Groups {
    fn local_usage(&self, namespaces: &[NamespaceId]) -> Vec<GroupUsage> {
        usage_reports::here(self, namespaces)
    }

    async fn remote_usage(
        &self,
        node: NodeId,
        namespaces: &[NamespaceId],
    ) -> Option<Vec<GroupUsage>> {
        usage_reports::ask(self, node, namespaces).await
    }

    fn other_nodes(&self) -> Vec<NodeId> {
        self.peer_verifier().other_members()
    }

    fn catalog(&self) -> watch::Receiver<Option<Arc<Catalog>>> {
        Self::catalog(self)
    }
}

/// The usage of a namespace: bytes, keys.
pub type NamespaceSize = (u64, u64);

/// What the history of a namespace adds to its usage.
#[derive(Clone, Copy, Debug)]
struct CountedHistory {
    bytes: u64,
    /// The bytes of keys and history together, if they reach the quota.
    full: Option<u64>,
}

/// The usage of the namespaces, as far as this node knows it. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    known: Arc<watch::Sender<BTreeMap<NamespaceId, NamespaceSize>>>,
    /// The namespaces whose history counts for their quota.
    histories: Arc<RwLock<BTreeMap<NamespaceId, CountedHistory>>>,
    /// The namespaces whose usage was requested, and the number of ticks for which it is still
    /// summed up.
    requested: Arc<Mutex<BTreeMap<NamespaceId, u32>>>,
    /// Notified when a caller waits for a first sum.
    refresh_requested: Arc<Notify>,
}

impl Usage {
    /// Returns the bytes and keys of a namespace, about a second old; `None` while a group has not
    /// reported. The usage of a namespace that was not requested for a while is known a second
    /// after the request.
    pub fn of(&self, namespace: NamespaceId) -> Option<NamespaceSize> {
        self.requested.lock().insert(namespace, USAGE_REQUESTED_TICKS);
        self.known.borrow().get(&namespace).copied()
    }

    /// Returns the bytes of a namespace's keys and history if the history makes them reach its quota.
    pub fn full_with_history(&self, namespace: NamespaceId) -> Option<u64> {
        self.histories.read().get(&namespace)?.full
    }

    /// Returns the bytes of a namespace's history that count for its quota; `None` if none do.
    pub fn history_bytes(&self, namespace: NamespaceId) -> Option<u64> {
        Some(self.histories.read().get(&namespace)?.bytes)
    }

    /// Replaces all sums, without any history.
    pub fn set(&self, known: BTreeMap<NamespaceId, NamespaceSize>) {
        self.set_with_history(known, BTreeMap::new());
    }

    fn set_with_history(
        &self,
        known: BTreeMap<NamespaceId, NamespaceSize>,
        histories: BTreeMap<NamespaceId, CountedHistory>,
    ) {
        *self.histories.write() = histories;
        self.known.send_replace(known);
    }

    /// Waits until these namespaces were summed up, at most for `timeout`; then [`Self::of`] knows
    /// them, unless a group has not reported. Cancel-safe.
    pub async fn known(&self, namespaces: &[NamespaceId], timeout: Duration) {
        let mut sums = self.known.subscribe();
        self.requested.lock().extend(namespaces.iter().map(|id| (*id, USAGE_REQUESTED_TICKS)));
        let are_known = |sums: &BTreeMap<NamespaceId, NamespaceSize>| {
            namespaces.iter().all(|namespace| sums.contains_key(namespace))
        };
        if are_known(&sums.borrow_and_update()) {
            return;
        }
        self.refresh_requested.notify_one();
        // A namespace without a sum is then shown as unknown.
        drop(tokio::time::timeout(timeout, sums.wait_for(are_known)).await);
    }

    /// Counts one tick, and drops the namespaces whose usage was not requested lately.
    fn age(&self) {
        self.requested.lock().retain(|_, remaining| {
            *remaining = remaining.saturating_sub(1);
            *remaining > 0
        });
    }

    /// Returns the namespaces to sum up: those with a quota, and those whose usage was requested
    /// lately.
    fn requested_namespaces(&self, catalog: &Catalog) -> Vec<NamespaceId> {
        let requested = self.requested.lock();
        let entries = catalog.namespaces.values();
        let namespaces =
            entries.filter(|entry| entry.quota.is_some() || requested.contains_key(&entry.id));
        namespaces.map(|entry| entry.id).collect()
    }
}

/// Sums up the requested namespaces once. Takes as long as the slowest node may.
async fn refresh(source: &dyn UsageSource, usage: &Usage) {
    let Some(catalog) = source.catalog().borrow().clone() else { return };
    let namespaces = usage.requested_namespaces(&catalog);
    if namespaces.is_empty() {
        usage.set(BTreeMap::new());
        return;
    }
    let mut reports = GroupReports::default();
    reports.record_reports(source.local_usage(&namespaces));
    if reports.is_incomplete(&catalog) {
        let nodes = source.other_nodes();
        let requests = nodes.iter().map(|node| source.remote_usage(*node, &namespaces));
        for response in join_all(requests).await.into_iter().flatten() {
            reports.record_reports(response);
        }
    }
    // Parents and children of a resharding have the same keys.
    reports.groups.retain(|group, _| catalog.groups.contains_key(group));
    if reports.is_incomplete(&catalog) {
        // A partial sum would admit too much, and an outdated one could reject writes for ever.
        usage.set(BTreeMap::new());
        return;
    }
    let sums = reports.sums();
    let of = |id: NamespaceId| (id, sums.get(&id).copied().unwrap_or_default());
    let histories = reports.histories();
    // The usage of a namespace with the semantics of etcd includes its own history.
    let counted =
        catalog.namespaces.values().filter(|entry| !entry.layout.is_etcd()).filter_map(|entry| {
            let bytes = histories.get(&entry.id)?.checked_sub(HISTORY_FREE_BYTES)?;
            let used = bytes.saturating_add(of(entry.id).1.0);
            Some((entry.id, CountedHistory { bytes, full: (used >= entry.quota?).then_some(used) }))
        });
    usage.set_with_history(namespaces.into_iter().map(of).collect_btree(), counted.collect_btree());
}

/// Refreshes the sums, for ever.
#[boxed]
pub async fn run(source: Arc<dyn UsageSource>, usage: Usage) {
    let mut tick = tokio::time::interval(USAGE_TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = tick.tick() => usage.age(),
            () = usage.refresh_requested.notified() => {}
        }
        refresh(&*source, &usage).await;
        tokio::time::sleep(USAGE_PAUSE).await;
    }
}

/// The newest report about each group.
#[derive(Debug, Default)]
struct GroupReports {
    groups: BTreeMap<GroupId, GroupUsage>,
}

impl GroupReports {
    fn record_reports(&mut self, reports: Vec<GroupUsage>) {
        for report in reports {
            let known = self.groups.get(&report.group);
            if known.is_none_or(|known| known.applied < report.applied) {
                self.groups.insert(report.group, report);
            }
        }
    }

    fn is_incomplete(&self, catalog: &Catalog) -> bool {
        let mut data = catalog.groups.keys().filter(|group| **group != GroupId::SYSTEM);
        data.any(|group| !self.groups.contains_key(group))
    }

    fn histories(&self) -> BTreeMap<NamespaceId, u64> {
        let mut sums: BTreeMap<NamespaceId, u64> = BTreeMap::new();
        for (namespace, bytes) in self.groups.values().flat_map(|report| &report.history) {
            let sum = sums.entry(*namespace).or_default();
            *sum = sum.saturating_add(*bytes);
        }
        sums
    }

    fn sums(&self) -> BTreeMap<NamespaceId, NamespaceSize> {
        let mut sums: BTreeMap<NamespaceId, NamespaceSize> = BTreeMap::new();
        for (namespace, bytes, keys) in self.groups.values().flat_map(|report| &report.namespaces) {
            let sum = sums.entry(*namespace).or_default();
            *sum = (sum.0.saturating_add(*bytes), sum.1.saturating_add(*keys));
        }
        sums
    }
}

impl Service {
    /// Waits a moment for the usage of these namespaces, if it was not requested lately.
    pub async fn wait_for_usage(&self, namespaces: &[NamespaceId], context: &Context) {
        // Half of the time at most: a response without usage is better than none.
        let remaining = context.deadline.since(self.coordinator.env.clock.now()) / 2;
        self.coordinator.usage.known(namespaces, remaining.min(USAGE_FIRST_MAX)).await;
    }

    /// Returns the number of keys and the bytes of a namespace, as far as they are known.
    pub fn size_of(&self, entry: &NamespaceEntry) -> (Option<u64>, Option<u64>) {
        let used = self.coordinator.usage.of(entry.id);
        // Only cells are counted as they are added and removed, keys are not: a set of many
        // elements is one key.
        let held = (entry.mode == Mode::Eventual).then(|| {
            self.coordinator.shards.shard(entry.id).map_or(0, |shard| shard.stats().bytes)
        });
        let keys = used.filter(|_| held.is_none()).map(|(_, keys)| keys);
        (keys, held.or(used.map(|(bytes, _)| bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tetrarch_model::{ClusterId, Incarnation};
    use tetrarch_placement::CatalogCommand;

    #[derive(Debug)]
    struct Fake {
        catalog: watch::Sender<Option<Arc<Catalog>>>,
        local: Vec<GroupUsage>,
        remote: Mutex<Option<Vec<GroupUsage>>>,
        requested: Mutex<Vec<NodeId>>,
    }

    #[async_trait]
    impl UsageSource for Fake {
        fn local_usage(&self, _: &[NamespaceId]) -> Vec<GroupUsage> {
            self.local.clone()
        }

        async fn remote_usage(&self, node: NodeId, _: &[NamespaceId]) -> Option<Vec<GroupUsage>> {
            self.requested.lock().push(node);
            self.remote.lock().clone()
        }

        fn other_nodes(&self) -> Vec<NodeId> {
            vec![NodeId(2)]
        }

        fn catalog(&self) -> watch::Receiver<Option<Arc<Catalog>>> {
            self.catalog.subscribe()
        }
    }

    const DEFAULT: NamespaceId = NamespaceId(1);

    fn report(group: u64, applied: u64, bytes: u64, keys: u64) -> GroupUsage {
        let namespaces = vec![(DEFAULT, bytes, keys)];
        GroupUsage { group: GroupId(group), applied, namespaces, history: Vec::new() }
    }

    fn fake(local: Vec<GroupUsage>) -> Arc<Fake> {
        let mut catalog = Catalog::unfounded();
        catalog.apply(&CatalogCommand::Found {
            cluster: ClusterId(1),
            nodes: vec![(NodeId(1), "h:1".to_owned(), Incarnation(1))],
            groups: 2,
            replicas: 1,
        });
        let catalog = watch::Sender::new(Some(Arc::new(catalog)));
        Arc::new(Fake { catalog, local, remote: Mutex::default(), requested: Mutex::default() })
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_hosts_every_group_sends_no_requests() {
        let source = fake(vec![report(1, 9, 100, 2), report(2, 9, 10, 1)]);
        let usage = Usage::default();
        assert_eq!(usage.of(DEFAULT), None);
        refresh(&*source, &usage).await;
        assert_eq!(usage.of(DEFAULT), Some((110, 3)));
        assert!(source.requested.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn history_counts_for_the_quota_beyond_its_free_bytes() {
        for (history, full) in
            [(0, None), (HISTORY_FREE_BYTES + 39, None), (HISTORY_FREE_BYTES + 40, Some(150))]
        {
            let first = GroupUsage { history: vec![(DEFAULT, history)], ..report(1, 9, 100, 2) };
            let (source, usage) = (fake(vec![first, report(2, 9, 10, 1)]), Usage::default());
            source.catalog.send_modify(|catalog| {
                let catalog = Arc::make_mut(catalog.as_mut().unwrap());
                catalog.namespaces.get_mut("default").unwrap().quota = Some(150);
            });
            refresh(&*source, &usage).await;
            assert_eq!(
                (usage.full_with_history(DEFAULT), usage.of(DEFAULT)),
                (full, Some((110, 3)))
            );
            assert_eq!(usage.history_bytes(DEFAULT), history.checked_sub(HISTORY_FREE_BYTES));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn first_caller_triggers_a_refresh_and_waits() {
        let source = fake(vec![report(1, 9, 100, 2), report(2, 9, 10, 1)]);
        let usage = Usage::default();
        usage.known(&[DEFAULT], Duration::ZERO).await;
        assert_eq!(usage.of(DEFAULT), None, "nothing was summed up");
        let summing = async {
            usage.refresh_requested.notified().await;
            refresh(&*source, &usage).await;
        };
        tokio::join!(summing, usage.known(&[DEFAULT], Duration::MAX));
        assert_eq!(usage.of(DEFAULT), Some((110, 3)));
        usage.known(&[DEFAULT], Duration::MAX).await;
    }

    #[tokio::test(start_paused = true)]
    async fn usage_needs_the_newest_report_of_every_group() {
        let source = fake(vec![report(1, 9, 100, 2)]);
        let usage = Usage::default();
        usage.of(DEFAULT);
        refresh(&*source, &usage).await;
        assert_eq!(usage.of(DEFAULT), None, "group 2 has not reported");
        *source.remote.lock() = Some(vec![report(1, 8, 90, 1), report(2, 5, 1, 1)]);
        refresh(&*source, &usage).await;
        assert_eq!(usage.of(DEFAULT), Some((101, 3)));
        *source.remote.lock() = None;
        refresh(&*source, &usage).await;
        assert_eq!(usage.of(DEFAULT), None, "an old sum is not kept for ever");
    }

    #[tokio::test(start_paused = true)]
    async fn usage_is_summed_only_for_quota_or_on_request() {
        let source = fake(vec![report(1, 9, 100, 2)]);
        let usage = Usage::default();
        refresh(&*source, &usage).await;
        assert!(source.requested.lock().is_empty(), "no usage was requested");
        usage.of(DEFAULT);
        for _ in 0..USAGE_REQUESTED_TICKS * 2 {
            usage.age();
            refresh(&*source, &usage).await;
        }
        let requested = u32::try_from(source.requested.lock().len()).unwrap();
        assert!(
            (1..=USAGE_REQUESTED_TICKS).contains(&requested),
            "{requested} times, and then no more"
        );
        source.requested.lock().clear();
        source.catalog.send_modify(|catalog| {
            let catalog = Arc::make_mut(catalog.as_mut().unwrap());
            catalog.namespaces.get_mut("default").unwrap().quota = Some(5);
        });
        refresh(&*source, &usage).await;
        assert_eq!(*source.requested.lock(), [NodeId(2)]);
    }
}
