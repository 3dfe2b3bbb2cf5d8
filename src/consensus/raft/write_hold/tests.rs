//! Tests whom a hold concerns and when it ends.

use super::*;
use tetrarch_model::Maintenance;
use tetrarch_model::transaction::Settle;

const OWN: NamespaceId = NamespaceId(7);

fn at(ms: u64) -> Instant {
    Instant::default() + Duration::from_millis(ms)
}

fn expiry() -> Command {
    Command::Maintenance(Maintenance::default())
}

fn set(holds: &WriteHolds, cut: u64, is_held: bool, ms: u64) {
    let scope = HoldScope::NamespaceAndLeases(OWN);
    holds.set(HoldRequest { is_held, cut, scope }, at(ms), WRITE_HOLD_MAX);
}

#[test]
fn the_end_of_one_cut_does_not_release_another() {
    let holds = WriteHolds::default();
    set(&holds, 1, true, 0);
    set(&holds, 2, true, 10);
    set(&holds, 2, false, 20);
    set(&holds, 3, false, 20);
    assert_eq!(holds.held_until(&expiry(), at(5), at(20)), Some(at(500)));
    set(&holds, 1, false, 30);
    assert_eq!(holds.held_until(&expiry(), at(5), at(30)), None);
    assert!(!holds.is_any());
}

#[test]
fn cuts_that_overlap_and_are_never_released_starve_nobody() {
    let holds = WriteHolds::default();
    for cut in 0..3 {
        set(&holds, cut, true, cut * 400);
    }
    assert_eq!(holds.held_until(&expiry(), at(0), at(800)), Some(at(900)));
    assert_eq!(holds.held_until(&expiry(), at(0), at(900)), None);
    assert_eq!(holds.held_until(&expiry(), at(900), at(900)), Some(at(1300)));
}

#[test]
fn a_pause_follows_a_hold_in_its_namespace() {
    let holds = WriteHolds::default();
    set(&holds, 1, true, 0);
    set(&holds, 1, true, 5);
    assert_eq!(holds.pause(OWN, at(5)), Duration::ZERO, "another cut may join");
    set(&holds, 1, false, 10);
    assert_eq!(holds.pause(OWN, at(20)), Duration::from_millis(80));
    assert_eq!(holds.pause(NamespaceId(8), at(20)), Duration::ZERO);
}

#[test]
fn transactions_always_end_and_leases_as_a_rule() {
    let scopes = [HoldScope::All, HoldScope::Namespace(OWN), HoldScope::NamespaceAndLeases(OWN)];
    let settle = Command::Settle(Settle::Forget(Vec::new()));
    assert_eq!(scopes.map(|scope| scope.covers(&settle)), [false; 3]);
    assert_eq!(scopes.map(|scope| scope.covers(&expiry())), [true, false, true]);
}
