//! The condition that a lock is held with a lease and a fencing token.

use super::*;
use crate::{HolderProof, LockOp};

fn acquire(lease: LeaseId) -> Command {
    let op = LockOp::Acquire {
        slot: slot(3),
        name: "l".into(),
        lease,
        owner: String::new(),
        queue: true,
    };
    request(Action::Lock(spread(), op))
}

fn release(token: u64) -> Command {
    let op = LockOp::Release { slot: slot(3), name: "l".into(), by: HolderProof::Token(token) };
    request(Action::Lock(spread(), op))
}

/// Grants a lease if the group owns it, and queues with it in the next entry. Returns the token.
fn enqueue(group: &mut Group, id: LeaseId) -> u64 {
    group.run(&request(Action::Lease(LeaseOp::Grant { id, ttl_ms: 1_000 })));
    assert!(matches!(group.run(&acquire(id)), Reply::Lock(_)));
    group.index
}

fn fenced(lease: LeaseId, token: u64) -> Txn {
    let test = Compare { slot: slot(3), key: "l".into(), test: RowTest::LockHeld(lease, token) };
    Txn { compare: vec![test], then: Vec::new(), or_else: Vec::new() }
}

fn is_held(group: &mut Group, lease: LeaseId, token: u64) -> bool {
    match group.run(&request(Action::Txn(spread(), fenced(lease, token)))) {
        Reply::Txn(reply) => reply.succeeded,
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_the_lease_and_token_of_the_present_holder_pass() {
    let mut group = Group::new();
    group.key(&spread(), put("l", "1"));
    let [one, other] = [1, 2].map(|number| LeaseId::new(slot(3), number));
    let [first, second] = [one, other].map(|lease| enqueue(&mut group, lease));
    assert!(!is_held(&mut group, other, first) && !is_held(&mut group, one, second));
    for (holder, expected) in [(first, [true, false]), (second, [false, true]), (0, [false; 2])] {
        assert_eq!(
            [(one, first), (other, second)].map(|(lease, token)| is_held(&mut group, lease, token)),
            expected
        );
        group.run(&release(holder));
    }
    assert!(!is_held(&mut group, one, 0));
}

#[test]
fn a_lock_keeps_its_holder_while_an_intent_has_tested_it() {
    let (local, remote) = (LeaseId::new(slot(3), 1), LeaseId::new(slot(200), 1));
    let (granted, token) = (2, 3);
    let expiry = Maintenance { expired_leases: vec![(local, granted)], ..Maintenance::default() };
    let remote_expiry = Maintenance { remote_expired: vec![remote], ..Maintenance::default() };
    for (lease, end) in [
        (local, release(token)),
        (local, request(Action::Lease(LeaseOp::Revoke { id: local }))),
        (local, background(expiry)),
        (remote, background(remote_expiry)),
    ] {
        for first in [prepare(0, fenced(lease, token)), batch([fenced(lease, token)], None)] {
            let mut group = Group::new();
            assert_eq!(enqueue(&mut group, lease), token);
            group.run(&first);
            let intent = group.index;
            if group.run(&end) != Reply::Locked {
                assert_eq!(group.run(&prepare(1, fenced(lease, token))), Reply::Locked, "{end:?}");
            }
            assert!(is_held(&mut group, lease, token), "{end:?}");
            group.run(&finish(0, intent, true));
            group.run(&end);
            assert!(!is_held(&mut group, lease, token), "{end:?}");
        }
    }
}

#[test]
fn a_tested_lock_stays_free_and_a_key_of_its_name_is_independent() {
    let (mut group, lease) = (Group::new(), LeaseId::new(slot(200), 1));
    let found = verdicts(&mut group, &batch([only(add("l")), fenced(lease, 9)], None));
    assert!(matches!(&found[1], Verdict::Prepared(it) if it.vote.is_unmet && it.tests_after == 0));
    assert_eq!(group.run(&acquire(lease)), Reply::Locked);
    group.run(&Command::Settle(Settle::Release(id(1))));
    let token = enqueue(&mut group, lease);
    assert!(is_held(&mut group, lease, token));
}
