//! Finds the events and the load since its last look, in what the node knows anyway.
//!
//! Promises: it sends no message and wakes no group. What a node only catches up with, after a start or a pause,
//! is no event.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::limits::{KNOWLEDGE_AGE_MAX, RESTORE_POINTS_WITHIN_MS};
use super::records::{Event, HomeStep, Load, NamespaceChange, TimedEvent};
use crate::BackupRecords;
use tetrarch_model::{GroupId, LastBackup, NamespaceId, NodeId};
use tetrarch_placement::{Catalog, NamespaceEntry};
use tetrarch_runtime::{CollectBTree, Instant};
use tetrarch_service::request_counts::{NamespaceRequests, RequestTimes};
use tetrarch_service::{Coordinator, Service};

/// The counters of each namespace; `None` has those that namespaces share.
pub(super) type Counters = BTreeMap<Option<NamespaceId>, NamespaceRequests>;

/// What a node saw at its last look.
#[derive(Debug)]
pub(super) struct Observer {
    at: Instant,
    counters: Counters,
    lost: BTreeSet<NodeId>,
    /// The last leader of each group with a replica here, and whether it still leads.
    leaders: BTreeMap<GroupId, (NodeId, bool)>,
    /// `None` if the catalog was outdated.
    catalog: Option<Arc<Catalog>>,
    last_backup: Option<LastBackup>,
}

impl Observer {
    pub(super) fn new(at: Instant) -> Self {
        let (counters, lost, leaders) = (Counters::new(), BTreeSet::new(), BTreeMap::new());
        Self { at, counters, lost, leaders, catalog: None, last_backup: None }
    }

    /// Returns the load since the last call.
    pub(super) fn load(&mut self, node: &Coordinator, catalog: &Catalog) -> Load {
        let now = node.env.clock.now();
        let elapsed = now.since(std::mem::replace(&mut self.at, now));
        if elapsed > KNOWLEDGE_AGE_MAX {
            self.catalog = None;
            self.leaders.retain(|_, (_, leads)| !*leads);
        }
        let (own, shared) = node.request_counts.read(catalog);
        let own = own.into_iter().map(|(_, one)| (Some(one.namespace), one));
        let before =
            std::mem::replace(&mut self.counters, own.chain([(None, shared)]).collect_btree());
        let measured_ms = u64::try_from(elapsed.as_millis()).unwrap_or_default();
        Load { measured_ms, ..growth(&before, &self.counters) }
    }

    /// Returns the events since the last call.
    pub(super) fn events(&mut self, service: &Service, catalog: &Arc<Catalog>) -> Vec<TimedEvent> {
        let (node, mut events) = (&*service.coordinator, Vec::new());
        for (other, _) in catalog.present_nodes().filter(|(other, _)| *other != node.node) {
            if node.transport.is_connected(other) {
                events.extend(self.lost.remove(&other).then_some(Event::Reachable(other)));
            } else if node.transport.lost_since(other).is_some() && self.lost.insert(other) {
                events.push(Event::Unreachable(other));
            }
        }
        if let Some(before) = self.catalog.as_ref().filter(|it| it.epoch != catalog.epoch) {
            events.extend(changes(before, catalog));
        }
        let last_backup =
            std::mem::replace(&mut self.last_backup, BackupRecords(service).last_backup());
        if let Some(before) = &self.catalog {
            let is_new = self.last_backup.as_ref().is_some_and(|now| is_backup(last_backup, now));
            events.extend(is_new.then_some(Event::Backup));
            if before.epoch != catalog.epoch {
                events.extend(namespace_changes(before, catalog));
                events.extend(home_changes(before, catalog));
                events.extend((before.access != catalog.access).then_some(Event::Access));
            }
        }
        let age = node.groups.staleness(GroupId::SYSTEM);
        self.catalog = age.filter(|age| *age < KNOWLEDGE_AGE_MAX).map(|_| Arc::clone(catalog));
        self.leaders.retain(|group, _| catalog.groups.contains_key(group));
        let leaders = catalog.groups.keys().filter_map(|group| self.leader_change(node, *group));
        let at_ms = node.env.clock.wall_ms();
        let all = events.into_iter().map(|event| (event, None)).chain(leaders);
        all.map(|(event, previous)| TimedEvent { at_ms, event, previous }).collect()
    }

    /// Returns the change of a group's leader, with the leader before it.
    fn leader_change(
        &mut self,
        node: &Coordinator,
        group: GroupId,
    ) -> Option<(Event, Option<NodeId>)> {
        // Without a quorum, the replicas go on naming the last leader.
        let leader = node.groups.leader(group).filter(|leader| !self.lost.contains(leader));
        if leader.is_none() && node.groups.watch_leader(group).is_none() {
            self.leaders.remove(&group);
        }
        let known = self.leaders.get(&group).copied();
        let previous = known.map(|(previous, _)| previous);
        let now = (leader.or(previous)?, leader.is_some());
        self.leaders.insert(group, now);
        // The first leader that a replica hears of may have led for long.
        let is_new = known.map_or(leader == Some(node.node), |known| known != now);
        is_new.then(|| (Event::Leader(group, leader), previous.filter(|_| previous != leader)))
    }
}

/// Returns the requests between two readings. Each namespace is compared by itself, since its counters are deleted
/// with it.
pub(super) fn growth(before: &Counters, now: &Counters) -> Load {
    let since = |before: &RequestTimes, now: &RequestTimes| {
        let earlier = before.buckets.iter().chain(std::iter::repeat(&0));
        let buckets = now.buckets.iter().zip(earlier).map(|(now, then)| now.saturating_sub(*then));
        let failures = now.failures.saturating_sub(before.failures);
        Load { failures, buckets: buckets.collect(), ..Load::default() }
    };
    let (mut sum, zero) = (Load::default(), NamespaceRequests::default());
    for (namespace, now) in now {
        let before = before.get(namespace).filter(|it| it.count() <= now.count()).unwrap_or(&zero);
        if now.count() > 0 && now != before {
            let (reads, writes) =
                (since(&before.reads, &now.reads), since(&before.writes, &now.writes));
            sum.add(&Load { reads: reads.buckets.iter().sum(), ..reads });
            sum.add(&Load { writes: writes.buckets.iter().sum(), ..writes });
        }
    }
    sum
}

/// Returns whether a record is new, and not merely that of the next restore point.
fn is_backup(before: Option<LastBackup>, now: &LastBackup) -> bool {
    let quiet_ms = if now.every_s.is_some() { RESTORE_POINTS_WITHIN_MS } else { 0 };
    before.is_none_or(|before| before.at_ms.abs_diff(now.at_ms) > quiet_ms)
}

fn namespace_changes(before: &Catalog, now: &Catalog) -> Vec<Event> {
    let change = |name: &String| {
        let [old, new] = [before, now].map(|it| it.namespaces.get(name));
        let [was_restoring, is_restoring] =
            [before, now].map(|it| it.restores.unfinished.contains_key(name));
        let settings =
            |it: &NamespaceEntry| (it.id, it.limits, it.quota, it.history_ms, it.topology.clone());
        let is_new = was_restoring || old.map(|it| it.id) != new.map(|it| it.id);
        Some(match (old, new) {
            _ if is_restoring => {
                return (!was_restoring).then_some(NamespaceChange::RestoreStarted);
            }
            (_, Some(new)) if is_new && now.restores.has_filled(new.id) => {
                NamespaceChange::Restored
            }
            _ if was_restoring => NamespaceChange::RestoreAborted,
            (None, _) => NamespaceChange::Created,
            (_, None) => NamespaceChange::Deleted,
            (Some(old), Some(new))
                if settings(old) == settings(new)
                    && read_zones(before, old) == read_zones(now, new) =>
            {
                return None;
            }
            _ => NamespaceChange::Changed,
        })
    };
    let names: BTreeSet<_> = before.namespaces.keys().chain(now.namespaces.keys()).collect_btree();
    names
        .into_iter()
        .filter_map(|name| change(name).map(|it| Event::Namespace(name.clone(), it)))
        .collect()
}

fn read_zones<'a>(catalog: &'a Catalog, entry: &NamespaceEntry) -> Option<&'a BTreeSet<String>> {
    catalog.home_of(entry.id).map(|home| &home.read_zones)
}

pub(super) fn home_changes(before: &Catalog, now: &Catalog) -> Vec<Event> {
    let mut events = Vec::new();
    for home in now.live_homes() {
        let event = |step| Event::Home { name: home.name.clone(), zone: home.zone.clone(), step };
        let Some(old) = before.home_of(home.namespace) else {
            events.push(event(HomeStep::Created));
            continue;
        };
        let has_new_zone = old.zone != home.zone;
        if has_new_zone {
            events.push(event(HomeStep::MoveStarted));
        }
        let was_moving = has_new_zone || !before.voters_outside(old).is_empty();
        if was_moving && now.voters_outside(home).is_empty() {
            events.push(event(HomeStep::MoveFinished));
        }
    }
    events
}

/// Returns the changes of the members and of the number of groups.
fn changes(before: &Catalog, now: &Catalog) -> Vec<Event> {
    let states = now.nodes.iter().filter_map(|(node, entry)| {
        let is_new = before.nodes.get(node).is_none_or(|old| old.state != entry.state);
        is_new.then_some(Event::State(*node, entry.state))
    });
    let goal = |catalog: &Catalog| (catalog.has_wanted_groups(), catalog.groups_wanted());
    let resharding = match goal(now) {
        same if same == goal(before) => None,
        (true, groups) => Some(Event::Resharded(groups)),
        (false, groups) => Some(Event::Resharding(groups)),
    };
    states.chain(resharding).collect()
}
