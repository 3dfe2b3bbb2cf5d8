//! Tests of the lease clock and of the owners of leases.

use super::*;
use crate::lease::LeaseUser;
use crate::lease_clock::{ClockReading, ClockRecord, StoredClock};
use crate::op::LeaseOp;
use crate::reply::LeaseReply;
use crate::rows::lease_user_key;

#[test]
fn record_counted_from_an_outdated_reading_has_no_effect() {
    let mut group = Group::new();
    let record = |previous, time_ms, mark, unused_checkpoints| {
        Command::LeaseClock(ClockRecord { previous, time_ms, mark: Some(mark), unused_checkpoints })
    };
    group.run(&record(0, 100, (1, 90), vec![]));
    let first = group.index;
    assert_eq!(group.outcome(&record(0, 900, (2, 800), vec![1])).effects, []);
    group.run(&record(first, 200, (3, 150), vec![]));
    let clock = StoredClock::read(&group.rows).unwrap();
    assert_eq!(clock.reading, ClockReading { index: group.index, time_ms: 200 });
    assert_eq!([1, 2, 3, 4].map(|renewed| clock.age_ms(renewed)), [110, 50, 50, 0]);
    group.run(&record(group.index, 300, (4, 250), vec![1, 3]));
    assert_eq!(StoredClock::read(&group.rows).unwrap().marks, [(4, 250)].into());
}

#[test]
fn owner_of_a_lease_never_changes_and_ends_with_it() {
    let mut group = Group::new();
    let id = LeaseId::new(slot(1), 7);
    let mut is_granted = |user| {
        let grant = LeaseOp::GrantTo { id, ttl_ms: 9, user: LeaseUser([user; 16]) };
        let reply = group.run(&request(Action::Lease(grant)));
        matches!(reply, Reply::Lease(LeaseReply::Granted { .. }))
    };
    assert_eq!([1, 2, 1].map(&mut is_granted), [true, false, true]);
    assert_eq!(group.rows.rows[&lease_user_key(id)], LeaseUser([1; 16]).encode());
    group.run(&request(Action::Lease(LeaseOp::Revoke { id })));
    assert!(!group.rows.rows.contains_key(&lease_user_key(id)));
}

#[test]
fn keys_that_were_counted_before_a_merge_do_not_count_twice() {
    let counted = |owner_slots| {
        let (mut group, id) = (Group::new(), LeaseId::new(slot(1), 7));
        group.run(&request(Action::Lease(LeaseOp::Grant { id, ttl_ms: 9 })));
        group.key(&spread(), put_on("a", "1", KeyExpiry::Lease(id)));
        let revoke = LeaseOp::RevokeCounted { id, remote_keys: 1, owner_slots };
        match group.run(&request(Action::Lease(revoke))) {
            Reply::Lease(LeaseReply::Revoked { keys, .. }) => keys,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!([100, 50].map(counted), [2, 1]);
}
