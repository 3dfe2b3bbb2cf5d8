//! Tests that a ttl survives changes of leader and restarts: it ends late by a bounded time, and
//! never early.

use super::*;
use crate::maintenance::limits::{LEASE_RECORD_MAX, LEASE_RECORD_MIN};

impl Group {
    /// Applies the proposed records, also those of an earlier term: a proposal may wait in a queue
    /// until its node leads again.
    pub(super) fn deliver_records(&mut self) {
        for (number, record) in std::mem::take(&mut self.records) {
            self.world.index += 1;
            let (index, clock) = (self.world.index, &mut self.world.clock);
            if clock.reading.index == record.previous {
                clock.reading = ClockReading { index, time_ms: record.time_ms };
                clock.marks.retain(|index, _| !record.unused_checkpoints.contains(index));
                clock.marks.extend(record.mark);
            }
            let node = &self.nodes[number];
            let seen = NodeView(&self.world, node);
            node.maintenance.borrow_mut().record_finished(&seen, &record, Some(index));
        }
    }

    /// Lets a node forget all that it has in memory.
    fn restart(&mut self, number: usize) {
        let fresh = GroupMaintenance::new(self.now(), SharedLeaseDeadlines::default());
        self.nodes[number].maintenance.replace(fresh);
    }

    /// Returns the time until a lease has ended. `fault` happens every `ticks` ticks.
    fn time_to_end(&mut self, ticks: u32, fault: impl Fn(&mut Self, usize)) -> Duration {
        let start = self.now();
        for round in 1..1000 {
            for _ in 0..ticks {
                self.pass(1).unwrap();
                if !self.ended.is_empty() {
                    return self.now().since(start);
                }
            }
            fault(self, round % 3);
        }
        panic!("the lease never ends");
    }
}

fn restart_all(group: &mut Group, leader: usize) {
    (0..3).for_each(|node| group.restart(node));
    group.elect(leader);
}

#[test]
fn ttl_survives_repeated_changes_of_leader() {
    let mut group = Group::new();
    group.renew(1, 20_000);
    let lived = group.time_to_end(35, Group::elect);
    assert!(lived < Duration::from_secs(21), "{lived:?}");
}

#[test]
fn ttl_survives_repeated_restarts_of_all_nodes() {
    let mut group = Group::new();
    group.renew(1, 20_000);
    let lived = group.time_to_end(50, restart_all);
    let restarts = u32::try_from(lived.as_secs() / 5).unwrap();
    let late_max = (LEASE_RECORD_MIN + MAINTENANCE_TICK * 2) * restarts;
    assert!(restarts <= 5 && lived <= Duration::from_secs(20) + late_max, "{lived:?}");
}

#[test]
fn long_ttl_ends_although_no_leader_lasts_a_whole_interval() {
    let mut group = Group::new();
    group.renew(1, 600_000);
    let lived = group.time_to_end(100, restart_all);
    assert!(lived < Duration::from_secs(800), "{lived:?}");
}

#[test]
fn time_without_a_leader_costs_a_holder_little() {
    let mut group = Group::new();
    group.renew(1, 10_000);
    group.pass(30).unwrap();
    group.elect(usize::MAX);
    group.pass(600).unwrap();
    group.elect(1);
    let lived = group.time_to_end(100, |_, _| ());
    assert!((6_500..8_500).contains(&lived.as_millis()), "{lived:?} of the 7 s that were left");
}

#[test]
fn ttl_of_a_year_is_recorded_rarely_and_ends_after_a_restart() {
    const YEAR_MS: u64 = 366 * 24 * 3_600_000;
    let mut group = Group::new();
    group.renew(1, YEAR_MS);
    group.pass(1300).unwrap();
    let index = group.world.index;
    group.pass(1200).unwrap();
    assert_eq!(group.world.index - index, 120 / LEASE_RECORD_MAX.as_secs());
    let start_ms = group.world.clock.start_ms(1).unwrap();
    group.world.clock.reading.time_ms = start_ms + YEAR_MS - 5_000;
    group.clock.advance(Duration::from_millis(YEAR_MS));
    restart_all(&mut group, 1);
    assert_eq!(group.time_to_end(100, |_, _| ()).as_secs(), 5);
}

#[test]
fn marks_do_not_outlive_their_leases() {
    let mut group = Group::new();
    group.renew(1, 60_000);
    for _ in 0..100 {
        group.renew(2, 2_000);
        group.pass(5).unwrap();
        assert!(group.world.clock.marks.len() <= 3, "{:?}", group.world.clock);
    }
    group.pass(800).unwrap();
    assert_eq!((group.ended.len(), group.world.clock.marks.len()), (2, 0));
    let index = group.world.index;
    group.pass(1300).unwrap();
    assert_eq!(group.world.index, index, "a group without leases records nothing");
}

#[derive(Clone, Copy, Debug)]
enum Act {
    Pass(u32),
    Renew(u64, u64),
    Elect(usize),
    /// Pauses a node for so many milliseconds.
    Stop(usize, u64),
    /// Advances the time and lets a node check, but does not apply what it proposes.
    Slow(usize, u64),
    Restart(usize),
}

fn any_act() -> impl Strategy<Value = Act> {
    prop_oneof![
        4 => (1u32..20).prop_map(Act::Pass),
        4 => (0u64..5, 200u64..6000).prop_map(|(id, ttl)| Act::Renew(id, ttl)),
        2 => (0usize..3).prop_map(Act::Elect),
        1 => (0usize..3).prop_map(Act::Restart),
        1 => (0usize..3, 1u64..8000).prop_map(|(node, ms)| Act::Stop(node, ms)),
        3 => (0usize..3, 0u64..900).prop_map(|(node, ms)| Act::Slow(node, ms)),
    ]
}

proptest! {
    // A failure prints its schedule, which is kept in proptest-regressions and run again.
    #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]

    #[test]
    fn no_lease_ends_early_and_every_lease_ends(
        acts in prop::collection::vec(any_act(), 1..80),
    ) {
        let mut group = Group::new();
        for act in acts {
            match act {
                Act::Pass(ticks) => group.pass(ticks)?,
                Act::Renew(id, ttl) => group.renew(id, ttl),
                Act::Elect(node) => group.elect(node),
                Act::Restart(node) => group.restart(node),
                Act::Stop(node, ms) => {
                    let until = group.now() + Duration::from_millis(ms);
                    group.nodes[node].paused_until = until;
                }
                Act::Slow(node, ms) => {
                    group.clock.advance(Duration::from_millis(ms));
                    group.check(node);
                }
            }
        }
        // No lease is renewed any more, and the leader runs again after the longest pause.
        let timeout = Duration::from_millis(8000 + 6000) + MAINTENANCE_LATE * 2;
        let ticks = timeout.as_millis() / MAINTENANCE_TICK.as_millis() + 10;
        group.pass(u32::try_from(ticks).unwrap())?;
        prop_assert!(group.world.leases.is_empty(), "{:?} never end", group.world.leases);
    }
}
