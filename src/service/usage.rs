//! The usage of each namespace in the whole cluster, as this node knows it.
//!
//! Why it exists: a quota applies to the whole namespace, but its rows are in many groups, and the
//! node that admits a write must know the sum without a request to another node. The usage of local
//! replicas costs nothing, so a node that hosts every group sends no requests. Any other node
//! requests the usage of the remaining groups about once a second, and only for namespaces that
//! have a quota or a ceiling, or whose usage was requested in the last minute.
//!
//! Promises: the size of a namespace is published only when each of its groups has reported; it is about a
//! second old. For limits, a *silent* group, which has not reported, counts with its last known usage
//! ([`last_known`]). A namespace can exceed its quota by what arrives in a second, or in a silent group. A caller that
//! needs a namespace without a sum can wait for the first one, which is then computed at once. Relies on
//! [`UsageSource`].

pub mod last_known;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};

use self::last_known::{GroupCharges, LastKnown, UsageFile};
use crate::Service;
use crate::error::ErrorKind;
use crate::eventual::LocalShards;
use crate::limits::{
    USAGE_FIRST_MAX, USAGE_PAUSE, USAGE_REQUESTED_TICKS, USAGE_STORE_PAUSE, USAGE_TICK,
};
use crate::quota::{Allowance, Charge, Charges};
use crate::request::Context;
use crate::rpc_channels::LAST_USAGE;
use tetrarch_consensus::Groups;
use tetrarch_consensus::maintenance::limits::USAGE_CALL_MAX;
use tetrarch_consensus::maintenance::usage_reports::{self, GroupUsage};
use tetrarch_model::{GroupId, NamespaceId, NodeId, SlotRange};
use tetrarch_placement::{Catalog, Feature, Mode, NamespaceEntry, SlotTable, slot_of};
use tetrarch_runtime::planted::{self, Bug};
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
    /// Requests what a node last knew of the groups with these slots; nothing if it does not respond.
    async fn last_usage_at(&self, node: NodeId, slots: &[SlotRange]) -> Vec<GroupCharges>;
    /// Returns what an earlier process has stored.
    async fn stored_usage(&self) -> Option<UsageFile>;
    /// Stores usage for the next process; returns whether that has succeeded.
    async fn store_usage(&self, file: UsageFile) -> bool;
    /// Returns this node.
    fn own_node(&self) -> NodeId;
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

    async fn last_usage_at(&self, node: NodeId, slots: &[SlotRange]) -> Vec<GroupCharges> {
        // A node of the previous release rejects the call. The next sum asks again.
        let response = LAST_USAGE
            .call_at_any_distance(self.detours(), node, &slots.to_vec(), USAGE_CALL_MAX)
            .await;
        response.unwrap_or_default()
    }

    async fn stored_usage(&self) -> Option<UsageFile> {
        usage_reports::read_file(self).await
    }

    async fn store_usage(&self, file: UsageFile) -> bool {
        usage_reports::write_file(self, file).await
    }

    fn own_node(&self) -> NodeId {
        self.node()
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
    /// What counts for quotas and ceilings. Silent groups count with their last known usage.
    charges: Arc<RwLock<Charges>>,
    last_known: Arc<Mutex<LastKnown>>,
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

    /// Returns whether all groups of a namespace have reported for the last sum.
    pub fn is_reported(&self, namespace: NamespaceId) -> bool {
        self.known.borrow().contains_key(&namespace)
    }

    /// Returns the last known usage of the groups with these slots, for another node.
    pub(crate) fn last_known_of(&self, slots: &[SlotRange]) -> Vec<GroupCharges> {
        self.last_known.lock().of_slots(slots)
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

    /// Returns what a namespace stores, as far as it is known; `None` if it is not summed up.
    pub fn charge(&self, namespace: NamespaceId) -> Option<Charge> {
        self.charges.read().of_namespace(namespace)
    }

    /// Returns what the namespaces under a ceiling store, as far as it is known.
    pub fn ceiling_charge(&self, pattern: &str) -> Charge {
        self.charges.read().of_ceiling(pattern)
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
    let of_other_nodes = reports.ask_about_silent_groups(source, &catalog, &entries).await;
    let summed = {
        let mut last_known = usage.last_known.lock();
        last_known.update(&catalog, reports.groups.values(), of_other_nodes);
        if planted::active(Bug::SilentGroupUsesNothing) {
            *last_known = LastKnown::default();
            last_known.update(&catalog, reports.groups.values(), Vec::new());
        }
        last_known.sums(&catalog)
    };
    let sizes = reports.sizes();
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
    let charges = Charges::new(&catalog, &charges);
    *usage.charges.write() = charges;
    let complete = reports.complete(&catalog, &entries).into_iter();
    usage.set(complete.map(|id| (id, sizes.get(&id).copied().unwrap_or_default())).collect_btree());
}

/// Refreshes the sums, for ever.
#[boxed]
pub async fn run(source: Arc<dyn UsageSource>, shards: Arc<dyn LocalShards>, usage: Usage) {
    let mut stored = StoredUsage::load(&*source, &usage).await;
    let mut tick = tokio::time::interval(USAGE_TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = tick.tick() => usage.age(),
            () = usage.refresh_requested.notified() => {}
        }
        refresh(&*source, &*shards, &usage).await;
        stored.update(&*source, &usage).await;
        tokio::time::sleep(USAGE_PAUSE).await;
    }
}

/// What the file with the last known usage holds, and when it may be written again.
#[derive(Debug, Default)]
struct StoredUsage {
    groups: Vec<GroupCharges>,
    paused_until: Option<tokio::time::Instant>,
}

impl StoredUsage {
    /// Reads the file, and takes its content as the last known usage.
    async fn load(source: &dyn UsageSource, usage: &Usage) -> Self {
        let Some(catalog) = source.catalog().borrow().clone() else { return Self::default() };
        let file = source.stored_usage().await.filter(|file| file.cluster == catalog.cluster);
        let groups = file.map(|file| file.groups).unwrap_or_default();
        usage.last_known.lock().update(&catalog, [], groups.clone());
        Self { groups, paused_until: None }
    }

    /// Writes the file if the usage has changed. A power failure gives no warning, so this cannot wait for a partition.
    async fn update(&mut self, source: &dyn UsageSource, usage: &Usage) {
        let Some(catalog) = source.catalog().borrow().clone() else { return };
        let now = tokio::time::Instant::now();
        if self.paused_until.is_some_and(|until| now < until) || !catalog.allows(Feature::UsageFile)
        {
            return;
        }
        let groups = usage.last_known.lock().to_store(&catalog, source.own_node());
        let usage_now = groups.iter().map(GroupCharges::usage);
        if usage_now.eq(self.groups.iter().map(GroupCharges::usage)) {
            return;
        }
        self.paused_until = Some(now + USAGE_STORE_PAUSE);
        if source.store_usage(UsageFile { cluster: catalog.cluster, groups: groups.clone() }).await
        {
            self.groups = groups;
        }
    }
}

/// The newest report about each group.
#[derive(Debug, Default)]
struct GroupReports {
    groups: BTreeMap<GroupId, GroupUsage>,
    /// The other nodes that have responded.
    responders: Vec<NodeId>,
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
            for (node, response) in nodes.iter().zip(join_all(requests).await) {
                let Some(response) = response else { continue };
                reports.responders.push(*node);
                reports.record_reports(response);
            }
        }
        // Parents and children of a resharding have the same keys.
        reports.groups.retain(|group, _| catalog.groups.contains_key(group));
        reports
    }

    /// Returns what other nodes last knew of the silent groups that count for a limit. This node may have been away.
    async fn ask_about_silent_groups(
        &self,
        source: &dyn UsageSource,
        catalog: &Catalog,
        entries: &[&NamespaceEntry],
    ) -> Vec<GroupCharges> {
        if self.responders.is_empty() {
            return Vec::new();
        }
        let complete: BTreeSet<NamespaceId> =
            self.complete(catalog, entries).into_iter().collect_btree();
        let mut silent = BTreeSet::new();
        for (name, entry) in &catalog.namespaces {
            let has_groups = entry.mode == Mode::Linearizable;
            if has_groups && !complete.contains(&entry.id) && catalog.is_limited(name, entry) {
                silent.extend(catalog.groups_of(entry));
            }
        }
        silent.retain(|group| !self.groups.contains_key(group));
        let slots: Vec<SlotRange> =
            silent.iter().filter_map(|group| catalog.groups.get(group)?.range()).collect();
        if slots.is_empty() {
            return Vec::new();
        }
        let requests = self.responders.iter().map(|node| source.last_usage_at(*node, &slots));
        join_all(requests).await.concat()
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
        if entry.mode == Mode::Linearizable {
            return used.map(|(bytes, keys)| (keys, bytes)).unzip();
        }
        // Only cells are counted as they are added and removed, keys are not: a set of many
        // elements is one key.
        let stats = self.coordinator.shards.shard(entry.id).map(|shard| shard.stats());
        // The records of deleted counters are overhead, and can stay for good.
        (None, stats.map(|stats| stats.bytes - stats.reset_bytes))
    }
}
