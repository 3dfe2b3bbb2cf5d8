//! Tests the maintenance of three nodes that share one log, while leaders change and nodes are
//! paused: no lease ends early, every lease ends, and a purge continues after its leader was lost.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::maintenance::limits::{LEASES_OVERTAKING_MAX, MAINTENANCE_EXPIRE_MAX};
use crate::maintenance::limits::{MAINTENANCE_LATE, MAINTENANCE_TICK};
use tetrarch_model::{ClusterId, Incarnation, NodeId};
use tetrarch_placement::{CATALOG_FORMAT, CatalogCommand};
use tetrarch_runtime::clock::ManualClock;

mod lease_clock;

/// The replicated state of a group, and the renewals that were acknowledged to the owners of
/// leases.
#[derive(Debug, Default)]
struct World {
    index: u64,
    term: u64,
    leader: usize,
    clock: StoredClock,
    leases: BTreeMap<LeaseId, Lease>,
    epoch: u64,
    rows: BTreeMap<NamespaceId, u32>,
    oldest_record: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    state: LeaseState,
    /// When the renewal was acknowledged.
    renewed_at: Instant,
}

/// The state of one node, whose view of its leadership may be out of date.
#[derive(Debug)]
struct Node {
    maintenance: RefCell<GroupMaintenance>,
    events: RefCell<Vec<LeaseEvent>>,
    believed_term: Cell<Option<u64>>,
    paused_until: Instant,
}

struct NodeView<'a>(&'a World, &'a Node);

impl ReplicaFacts for NodeView<'_> {
    fn group(&self) -> GroupId {
        GroupId(1)
    }
    fn led_term(&self) -> Option<u64> {
        self.1.believed_term.get()
    }
    fn applied(&self) -> Option<u64> {
        Some(self.0.index)
    }
    fn leases(&self) -> Vec<LeaseState> {
        self.0.leases.values().map(|lease| lease.state).collect()
    }
    fn lease_changes(&self) -> Option<Vec<LeaseEvent>> {
        Some(self.1.events.take())
    }
    fn clock_reading(&self) -> Option<ClockReading> {
        Some(self.0.clock.reading)
    }
    fn stored_clock(&self) -> Option<StoredClock> {
        Some(self.0.clock.clone())
    }
    fn ttl_summary(&self) -> Option<TtlSummary> {
        Some(TtlSummary::default())
    }
    fn ownership(&self) -> Option<Ownership> {
        Some(Ownership { ranges: Vec::new(), epoch: self.0.epoch })
    }
    fn has_lease_log(&self) -> bool {
        true
    }
    fn oldest_idempotency_record(&self) -> Option<u64> {
        self.0.oldest_record
    }
}

struct Group {
    clock: ManualClock,
    world: World,
    nodes: Vec<Node>,
    catalog: Catalog,
    /// Proposed steps that are not applied yet, with the proposing node and its term.
    in_flight: Vec<(usize, u64, MaintenanceStep)>,
    /// Proposed records of the lease clock that are not applied yet, with the proposing node.
    records: Vec<(usize, ClockRecord)>,
    ended: Vec<LeaseId>,
}

impl Group {
    fn new() -> Self {
        let mut catalog = Catalog::unfounded();
        catalog.apply(&CatalogCommand::FoundInFormat {
            format: CATALOG_FORMAT,
            cluster: ClusterId(1),
            nodes: vec![(NodeId(1), "h:1".to_owned(), Incarnation(1))],
            groups: 1,
            replicas: 1,
        });
        let node = || Node {
            maintenance: RefCell::new(GroupMaintenance::new(
                Instant::default(),
                SharedLeaseDeadlines::default(),
            )),
            events: RefCell::default(),
            believed_term: Cell::default(),
            paused_until: Instant::default(),
        };
        let nodes = vec![node(), node(), node()];
        let mut group = Self {
            clock: ManualClock::default(),
            world: World::default(),
            nodes,
            catalog,
            in_flight: Vec::new(),
            records: Vec::new(),
            ended: Vec::new(),
        };
        group.elect(0);
        group
    }

    fn now(&self) -> Instant {
        self.clock.now()
    }

    /// Elects a node; the old leader learns of it only at its next check.
    fn elect(&mut self, node: usize) {
        self.world.term += 1;
        self.world.leader = node;
    }

    fn notify(&self, event: LeaseEvent) {
        for node in &self.nodes {
            node.events.borrow_mut().push(event);
        }
    }

    fn renew(&mut self, number: u64, ttl_ms: u64) {
        self.world.index += 1;
        let id = LeaseId(number);
        let ttl_ms = self.world.leases.get(&id).map_or(ttl_ms, |known| known.state.ttl_ms);
        let renewed = self.world.index;
        let state = LeaseState { id, ttl_ms, renewed, remote: false, single_key: false };
        self.world.leases.insert(id, Lease { state, renewed_at: self.now() });
        self.notify(LeaseEvent::Renewed(state));
    }

    /// Lets a node that is not paused check the group and propose a step.
    fn check(&mut self, number: usize) {
        let node = &self.nodes[number];
        if self.now() < node.paused_until {
            return;
        }
        let seen = NodeView(&self.world, node);
        let mut maintenance = node.maintenance.borrow_mut();
        maintenance.observe(&seen, &self.clock);
        self.records.extend(maintenance.next_record().map(|due| (number, due.record)));
        if let Some(step) = maintenance.next_step(&seen, &self.catalog, self.now()) {
            maintenance.step_started();
            let term =
                node.believed_term.get().expect("only a node that believes that it leads proposes");
            self.in_flight.push((number, term, step));
        }
        drop(maintenance);
        let leads = self.world.leader == number;
        node.believed_term.set(leads.then_some(self.world.term));
    }

    /// Applies the proposed steps, or drops those of an earlier term.
    fn deliver(&mut self) -> Result<(), TestCaseError> {
        self.deliver_records();
        for (number, term, step) in std::mem::take(&mut self.in_flight) {
            let reply = if term == self.world.term { Some(self.apply(&step)?) } else { None };
            self.nodes[number].maintenance.borrow_mut().step_finished(&step, reply);
        }
        Ok(())
    }

    fn apply(&mut self, step: &MaintenanceStep) -> Result<MaintenanceReply, TestCaseError> {
        self.world.index += 1;
        let mut reply = MaintenanceReply::default();
        match step {
            MaintenanceStep::StartLeaseLog => prop_assert!(false, "the lease log has begun"),
            MaintenanceStep::RaiseEpoch { epoch, .. } => {
                self.world.epoch = self.world.epoch.max(*epoch);
            }
            MaintenanceStep::Maintain(step) => {
                prop_assert!(
                    step.expired_leases.len() <= MAINTENANCE_EXPIRE_MAX + LEASES_OVERTAKING_MAX
                );
                for (id, renewed) in &step.expired_leases {
                    let known = self.world.leases.get(id).copied();
                    let Some(lease) = known.filter(|l| l.state.renewed == *renewed) else {
                        continue;
                    };
                    let lived = self.now().since(lease.renewed_at);
                    let ttl = Duration::from_millis(lease.state.ttl_ms);
                    prop_assert!(lived >= ttl, "{id} ended after {lived:?} of {ttl:?}");
                    self.world.leases.remove(id);
                    self.notify(LeaseEvent::Ended(*id));
                    self.ended.push(*id);
                }
                if let Some((namespace, rows)) = step.purge {
                    let remaining = self.world.rows.entry(namespace).or_default();
                    *remaining = remaining.saturating_sub(rows);
                    reply.purged_all = *remaining == 0;
                }
            }
        }
        Ok(reply)
    }

    fn pass(&mut self, ticks: u32) -> Result<(), TestCaseError> {
        for _ in 0..ticks {
            self.clock.advance(MAINTENANCE_TICK);
            for node in 0..self.nodes.len() {
                self.check(node);
            }
            self.deliver()?;
        }
        Ok(())
    }
}

#[test]
fn lease_ends_soon_after_its_time_and_not_before() {
    let mut group = Group::new();
    group.pass(2).unwrap();
    group.renew(1, 1000);
    group.pass(9).unwrap();
    assert_eq!(group.ended, []);
    group.renew(1, 1000);
    group.pass(9).unwrap();
    assert_eq!(group.ended, []);
    group.pass(4).unwrap();
    assert_eq!(group.ended, [LeaseId(1)]);
}

#[test]
fn renewals_during_pause_precede_expiry() {
    let mut group = Group::new();
    group.pass(2).unwrap();
    group.renew(1, 1000);
    group.pass(8).unwrap();
    // A long pause; the client renewed its lease all the time, but the renewals were not read.
    group.clock.advance(Duration::from_secs(60));
    group.check(0);
    assert_eq!(group.in_flight, [], "the first check after a pause ends no lease");
    group.renew(1, 1000);
    group.pass(9).unwrap();
    assert_eq!(group.ended, []);
    group.pass(4).unwrap();
    assert_eq!(group.ended, [LeaseId(1)]);
}

#[test]
fn later_lease_does_not_wait_for_a_burst() {
    let mut group = Group::new();
    group.pass(2).unwrap();
    let burst = 3 * u64::try_from(MAINTENANCE_EXPIRE_MAX).unwrap();
    for number in 0..burst {
        group.renew(number, 500);
    }
    group.renew(burst, 501);
    group.pass(12).unwrap();
    let place = group.ended.iter().position(|id| *id == LeaseId(burst)).unwrap();
    assert!(place < 2 * MAINTENANCE_EXPIRE_MAX, "{place} leases have ended before it");
}

#[test]
fn leases_beyond_one_proposal_all_end() {
    let mut group = Group::new();
    group.pass(2).unwrap();
    let count = u64::try_from(MAINTENANCE_EXPIRE_MAX).unwrap() + 100;
    for number in 0..count {
        group.renew(number, 500);
    }
    group.pass(8).unwrap();
    assert_eq!(group.ended.len(), MAINTENANCE_EXPIRE_MAX + 100);
}

#[test]
fn purge_continues_under_the_next_leader() {
    let mut group = Group::new();
    let deleted = NamespaceId(2);
    group.catalog.deleted_namespaces.insert(deleted, 7);
    group.world.rows.insert(deleted, MAINTENANCE_PURGE_ROWS_MAX * 4);
    group.pass(2).unwrap();
    assert_eq!(
        (group.world.epoch, group.world.rows[&deleted]),
        (7, MAINTENANCE_PURGE_ROWS_MAX * 4)
    );
    group.pass(2).unwrap();
    assert_eq!(group.world.rows[&deleted], MAINTENANCE_PURGE_ROWS_MAX * 2, "half is done");
    group.elect(2);
    group.pass(5).unwrap();
    assert_eq!(group.world.rows[&deleted], 0);
    assert!(
        group.nodes[0].maintenance.borrow().purged_namespaces().is_empty(),
        "the first leader never saw the end of the purge"
    );
    assert!(group.nodes[2].maintenance.borrow().purged_namespaces().contains(&deleted));
    // The next leader finds no rows, and reports the namespace as purged all the same.
    group.elect(1);
    group.pass(4).unwrap();
    assert!(group.nodes[1].maintenance.borrow().purged_namespaces().contains(&deleted));
    let index = group.world.index;
    group.pass(50).unwrap();
    assert_eq!(group.world.index, index, "no entry is written after the purge");
}

#[test]
fn purge_waits_for_epoch_of_deletion() {
    let mut group = Group::new();
    group.catalog.deleted_namespaces.insert(NamespaceId(2), 7);
    group.clock.advance(MAINTENANCE_TICK);
    group.check(0);
    group.clock.advance(MAINTENANCE_TICK);
    group.check(0);
    let own = MaintenanceStep::RaiseEpoch { ranges: Vec::new(), epoch: 7 };
    assert_eq!(group.in_flight, [(0, 1, own)], "the first step only raises the epoch");
}

#[test]
fn idempotency_records_expire_only_when_old() {
    let mut group = Group::new();
    group.world.oldest_record = Some(3);
    group.world.index = 5;
    let forgets = |group: &Group| match group.in_flight.first() {
        Some((_, _, MaintenanceStep::Maintain(step))) => step.idempotency_up_to,
        _ => 0,
    };
    let start = group.now();
    while group.now().since(start) < IDEMPOTENCY_KEEP {
        assert_eq!(forgets(&group), 0);
        group.clock.advance(MAINTENANCE_TICK);
        group.check(0);
    }
    while group.now().since(start) < IDEMPOTENCY_KEEP + IDEMPOTENCY_TRIM_TICK * 2 {
        group.clock.advance(MAINTENANCE_TICK);
        group.check(0);
    }
    assert_eq!(forgets(&group), 5);
}

#[test]
fn remote_lease_ends_with_its_owner() {
    let mut group = Group::new();
    group.pass(2).unwrap();
    let remote =
        |id| LeaseState { id: LeaseId(id), ttl_ms: 0, renewed: 1, remote: true, single_key: false };
    group.notify(LeaseEvent::Renewed(remote(1)));
    group.notify(LeaseEvent::Renewed(remote(2)));
    group.pass(30).unwrap();
    let node = &group.nodes[0];
    let to_check = node.maintenance.borrow_mut().leases_to_check();
    assert_eq!(to_check, Some(vec![LeaseId(1), LeaseId(2)]));
    assert_eq!(node.maintenance.borrow_mut().leases_to_check(), None, "one request at a time");
    node.maintenance.borrow_mut().remove_expired_remote(vec![LeaseId(2), LeaseId(9)]);
    group.clock.advance(MAINTENANCE_TICK);
    group.check(0);
    let gone = Maintenance { remote_expired: vec![LeaseId(2)], ..Maintenance::default() };
    assert_eq!(group.in_flight, [(0, 1, MaintenanceStep::Maintain(gone))]);
    let to_check = group.nodes[1].maintenance.borrow_mut().leases_to_check();
    assert_eq!(to_check, None, "only the leader sends requests");
}

/// A slow replica: a renewal is applied while its state is read.
struct Slow<'a>(&'a Group, Cell<Duration>);

impl ReplicaFacts for Slow<'_> {
    fn group(&self) -> GroupId {
        GroupId(1)
    }
    fn led_term(&self) -> Option<u64> {
        Some(1)
    }
    fn applied(&self) -> Option<u64> {
        None
    }
    fn leases(&self) -> Vec<LeaseState> {
        Vec::new()
    }
    fn lease_changes(&self) -> Option<Vec<LeaseEvent>> {
        self.0.clock.advance(self.1.take());
        let id = LeaseId(1);
        let state = LeaseState { id, ttl_ms: 100, renewed: 1, remote: false, single_key: false };
        Some(vec![LeaseEvent::Renewed(state)])
    }
    fn clock_reading(&self) -> Option<ClockReading> {
        None
    }
    fn stored_clock(&self) -> Option<StoredClock> {
        None
    }
    fn ttl_summary(&self) -> Option<TtlSummary> {
        Some(TtlSummary::default())
    }
    fn ownership(&self) -> Option<Ownership> {
        None
    }
    fn has_lease_log(&self) -> bool {
        true
    }
    fn oldest_idempotency_record(&self) -> Option<u64> {
        None
    }
}

#[test]
fn renewal_never_counts_as_older_than_it_is() {
    let group = Group::new();
    let mut maintenance = GroupMaintenance::new(group.now(), SharedLeaseDeadlines::default());
    let slow = Slow(&group, Cell::default());
    maintenance.observe(&slow, &group.clock);
    slow.1.set(Duration::from_millis(50));
    maintenance.observe(&slow, &group.clock);
    let renewed_at = group.now();
    while maintenance.next_step(&slow, &group.catalog, group.now()).is_none() {
        group.clock.advance(Duration::from_millis(10));
        maintenance.observe(&slow, &group.clock);
    }
    assert_eq!(group.now().since(renewed_at), Duration::from_millis(100));
}
