//! The usage of each namespace in the whole cluster, as this node knows it.
//!
//! Why it exists: a quota applies to the whole namespace, but its rows are in many groups, and the
//! node that admits a write must know the sum without a request to another node. The usage of local
//! replicas costs nothing, so a node that hosts every group sends no requests. Any other node
//! requests the usage of the remaining groups about once a second, and only for namespaces that
//! have a quota or a ceiling, or whose usage was requested in the last minute.
//!
//! Promises: the size of a namespace is published only when each of its groups has reported; it is about a
//! second old. Limits are enforced by the groups that have reported. A namespace that grows faster than that can exceed its
//! quota by what arrives in a second. A caller that needs a namespace without a sum can wait for
//! the first one, which is then computed at once. Relies on [`UsageSource`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use crate::Service;
use crate::error::ErrorKind;
use crate::eventual::LocalShards;
use crate::limits::{USAGE_FIRST_MAX, USAGE_PAUSE, USAGE_REQUESTED_TICKS, USAGE_TICK};
use crate::quota::{Allowance, Charge, Charges};
use crate::request::Context;
use tetrarch_consensus::Groups;
use tetrarch_consensus::maintenance::usage_reports::{self, GroupUsage};
use tetrarch_model::{GroupId, NamespaceId, NodeId};
use tetrarch_placement::{Catalog, Mode, NamespaceEntry, SlotTable, slot_of};
use tetrarch_runtime::{CollectBTree, boxed};

/// The source of usage reports.
#[boxed]
pub trait UsageSource: Send + Sync + 'static {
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

tetrarch_runtime::debug_as_name!(UsageSource);

#[boxed]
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

/// The usage of the namespaces, as far as this node knows it. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Usage {
    known: Arc<watch::Sender<BTreeMap<NamespaceId, NamespaceSize>>>,
    /// What counts for quotas and ceilings. It lacks the groups that have not reported.
    charges: Arc<RwLock<Charges>>,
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

    /// Returns what the quota and the ceilings of a namespace allow.
    pub fn allowance(&self, catalog: &Catalog, entry: &NamespaceEntry) -> Allowance {
        let mut allowance = self.allowance_by_id(catalog, entry.id);
        // A quota applies before the first sum, too.
        if let Some(quota) = entry.quota {
            allowance.limit = Some(allowance.limit.map_or(quota, |limit| limit.min(quota)));
            allowance.is_reached |= self.of(entry.id).map_or(0, |(used, _keys)| used) >= quota;
        }
        allowance
    }

    /// Returns by how many bytes a namespace may still grow under its quota and its ceilings, if that is known.
    pub fn bytes_left(&self, catalog: &Catalog, namespace: NamespaceId) -> Option<u64> {
        self.charges.read().bytes_left(catalog, namespace)
    }

    /// Returns what they allow by the sums alone.
    pub(crate) fn allowance_by_id(&self, catalog: &Catalog, namespace: NamespaceId) -> Allowance {
        self.charges.read().allowance(catalog, namespace)
    }

    /// Returns the error of a write that a group or shard, which stores `known`, has refused for the quota.
    pub(crate) fn quota_error(
        &self,
        catalog: &Catalog,
        namespace: NamespaceId,
        known: Charge,
    ) -> Option<ErrorKind> {
        self.charges.read().error(catalog, namespace, known)
    }

    /// Returns what a namespace stores, at least; `None` if it is not summed up.
    pub fn charge(&self, namespace: NamespaceId) -> Option<Charge> {
        self.charges.read().of_namespace(namespace)
    }

    /// Returns what the namespaces under a ceiling store, at least.
    pub fn ceiling_charge(&self, pattern: &str) -> Charge {
        self.charges.read().of_ceiling(pattern)
    }

    /// Returns the bytes of a namespace's history that count for its quota; `None` if none do.
    pub fn history_bytes(&self, namespace: NamespaceId) -> Option<u64> {
        self.charge(namespace)?.counted_history()
    }

    /// Replaces all sums of keys and values.
    pub fn set(&self, known: BTreeMap<NamespaceId, NamespaceSize>) {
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

    /// Returns the namespaces to sum up: those with a quota or a ceiling, and those whose usage was requested lately.
    fn requested_namespaces<'a>(&self, catalog: &'a Catalog) -> Vec<&'a NamespaceEntry> {
        let requested = self.requested.lock().clone();
        let mut entries = Vec::new();
        for (name, entry) in &catalog.namespaces {
            if requested.contains_key(&entry.id) || catalog.is_limited(name, entry) {
                entries.push(entry);
            }
        }
        entries
    }
}

/// Sums up the requested namespaces once. Takes as long as the slowest node may.
async fn refresh(source: &dyn UsageSource, shards: &dyn LocalShards, usage: &Usage) {
    let Some(catalog) = source.catalog().borrow().clone() else { return };
    let entries = usage.requested_namespaces(&catalog);
    let reports = GroupReports::collect(source, &catalog, &entries).await;
    let (sizes, summed) = (reports.sizes(), reports.charges());
    let mut charges = BTreeMap::new();
    for entry in &entries {
        let mut charge = summed.get(&entry.id).copied().unwrap_or_default();
        if let Some(shard) = shards.shard(entry.id) {
            let stored = shard.usage();
            charge = Charge { data: stored.bytes, history: 0, overhead: stored.overhead };
        } else if entry.layout.is_etcd() {
            // The keys and values of such a namespace include its own history.
            charge.history = 0;
        }
        charges.insert(entry.id, charge);
    }
    // A partial sum is too low, so a limit that it reaches is reached.
    let charges = Charges::new(&catalog, &charges);
    *usage.charges.write() = charges;
    let complete = reports.complete(&catalog, &entries).into_iter();
    usage.set(complete.map(|id| (id, sizes.get(&id).copied().unwrap_or_default())).collect_btree());
}

/// Refreshes the sums, for ever.
#[boxed]
pub async fn run(source: Arc<dyn UsageSource>, shards: Arc<dyn LocalShards>, usage: Usage) {
    let mut tick = tokio::time::interval(USAGE_TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = tick.tick() => usage.age(),
            () = usage.refresh_requested.notified() => {}
        }
        refresh(&*source, &*shards, &usage).await;
        tokio::time::sleep(USAGE_PAUSE).await;
    }
}

/// The newest report about each group.
#[derive(Debug, Default)]
struct GroupReports {
    groups: BTreeMap<GroupId, GroupUsage>,
}

impl GroupReports {
    /// Gets the reports about these namespaces, from other nodes only if this one lacks a group.
    async fn collect(
        source: &dyn UsageSource,
        catalog: &Catalog,
        entries: &[&NamespaceEntry],
    ) -> Self {
        let mut reports = Self::default();
        if entries.is_empty() {
            return reports;
        }
        let namespaces: Vec<NamespaceId> = entries.iter().map(|entry| entry.id).collect();
        reports.record_reports(source.local_usage(&namespaces));
        if reports.complete(catalog, entries).len() < entries.len() {
            let nodes = source.other_nodes();
            let requests = nodes.iter().map(|node| source.remote_usage(*node, &namespaces));
            for response in join_all(requests).await.into_iter().flatten() {
                reports.record_reports(response);
            }
        }
        // Parents and children of a resharding have the same keys.
        reports.groups.retain(|group, _| catalog.groups.contains_key(group));
        reports
    }

    fn record_reports(&mut self, reports: Vec<GroupUsage>) {
        for report in reports {
            let known = self.groups.get(&report.group);
            if known.is_none_or(|known| known.applied < report.applied) {
                self.groups.insert(report.group, report);
            }
        }
    }

    /// Returns the namespaces of which every group has reported.
    fn complete(&self, catalog: &Catalog, entries: &[&NamespaceEntry]) -> Vec<NamespaceId> {
        let has_reported = |group: GroupId| self.groups.contains_key(&group);
        let has_all_shared = catalog.shared_groups().into_iter().all(has_reported);
        let slots = SlotTable::of(catalog);
        let is_complete = |entry: &NamespaceEntry| {
            if !entry.layout.has_one_slot() {
                return has_all_shared;
            }
            slots.group_of(slot_of(entry.id, entry.layout, b"")).is_some_and(has_reported)
        };
        entries.iter().filter(|entry| is_complete(entry)).map(|entry| entry.id).collect()
    }

    fn charges(&self) -> BTreeMap<NamespaceId, Charge> {
        let mut sums: BTreeMap<NamespaceId, Charge> = BTreeMap::new();
        for report in self.groups.values() {
            for &(namespace, data, _keys) in &report.namespaces {
                sums.entry(namespace).or_default().add(Charge { data, ..Charge::default() });
            }
            for &(namespace, history) in &report.history {
                sums.entry(namespace).or_default().add(Charge { history, ..Charge::default() });
            }
            for &(namespace, overhead) in &report.overhead {
                sums.entry(namespace).or_default().add(Charge { overhead, ..Charge::default() });
            }
        }
        sums
    }

    fn sizes(&self) -> BTreeMap<NamespaceId, NamespaceSize> {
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
            let stats = self.coordinator.shards.shard(entry.id).map(|shard| shard.stats());
            // The records of deleted counters are overhead, and can stay for good.
            stats.map_or(0, |stats| stats.bytes - stats.reset_bytes)
        });
        let keys = used.filter(|_| held.is_none()).map(|(_, keys)| keys);
        (keys, held.or(used.map(|(bytes, _)| bytes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::eventual::NoLocalShards;
    use crate::limits::HISTORY_FREE_BYTES;
    use tetrarch_model::{ClusterId, Incarnation};
    use tetrarch_placement::{CATALOG_FORMAT, CatalogCommand};

    #[derive(Debug)]
    struct Fake {
        catalog: watch::Sender<Option<Arc<Catalog>>>,
        local: Vec<GroupUsage>,
        remote: Mutex<Option<Vec<GroupUsage>>>,
        requested: Mutex<Vec<NodeId>>,
    }

    #[boxed]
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
        GroupUsage {
            group: GroupId(group),
            applied,
            namespaces,
            history: Vec::new(),
            overhead: Vec::new(),
        }
    }

    fn fake(local: Vec<GroupUsage>) -> Arc<Fake> {
        let mut catalog = Catalog::unfounded();
        catalog.apply(&CatalogCommand::FoundInFormat {
            format: CATALOG_FORMAT,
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
        refresh(&*source, &NoLocalShards::default(), &usage).await;
        assert_eq!(usage.of(DEFAULT), Some((110, 3)));
        assert!(source.requested.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn history_counts_for_the_quota_beyond_its_free_bytes() {
        for (history, full) in
            [(0, false), (HISTORY_FREE_BYTES + 39, false), (HISTORY_FREE_BYTES + 40, true)]
        {
            let first = GroupUsage { history: vec![(DEFAULT, history)], ..report(1, 9, 100, 2) };
            let (source, usage) = (fake(vec![first, report(2, 9, 10, 1)]), Usage::default());
            source.catalog.send_modify(|catalog| {
                let catalog = Arc::make_mut(catalog.as_mut().unwrap());
                catalog.namespaces.get_mut("default").unwrap().quota = Some(150);
            });
            refresh(&*source, &NoLocalShards::default(), &usage).await;
            let allowance =
                usage.allowance_by_id(source.catalog.borrow().as_ref().unwrap(), DEFAULT);
            assert_eq!((allowance.refuses_values, usage.of(DEFAULT)), (full, Some((110, 3))));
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
            refresh(&*source, &NoLocalShards::default(), &usage).await;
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
        refresh(&*source, &NoLocalShards::default(), &usage).await;
        assert_eq!(usage.of(DEFAULT), None, "group 2 has not reported");
        *source.remote.lock() = Some(vec![report(1, 8, 90, 1), report(2, 5, 1, 1)]);
        refresh(&*source, &NoLocalShards::default(), &usage).await;
        assert_eq!(usage.of(DEFAULT), Some((101, 3)));
        *source.remote.lock() = None;
        refresh(&*source, &NoLocalShards::default(), &usage).await;
        assert_eq!(usage.of(DEFAULT), None, "an old sum is not kept for ever");
    }

    #[tokio::test(start_paused = true)]
    async fn usage_is_summed_only_for_quota_or_on_request() {
        let source = fake(vec![report(1, 9, 100, 2)]);
        let usage = Usage::default();
        refresh(&*source, &NoLocalShards::default(), &usage).await;
        assert!(source.requested.lock().is_empty(), "no usage was requested");
        usage.of(DEFAULT);
        for _ in 0..USAGE_REQUESTED_TICKS * 2 {
            usage.age();
            refresh(&*source, &NoLocalShards::default(), &usage).await;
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
        refresh(&*source, &NoLocalShards::default(), &usage).await;
        assert_eq!(*source.requested.lock(), [NodeId(2)]);
    }
}
