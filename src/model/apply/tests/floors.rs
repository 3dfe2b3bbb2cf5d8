//! The numbers of namespaces with a floor, and a full history.

use super::*;
use crate::op::{Cmp, Compare, HolderProof, LeaseOp, LockOp, RowTest, Txn};
use crate::reply::LockReply;

const FLOOR: u64 = 1_800_000_000_000_000;

pub(super) fn above(floor: u64, action: Action) -> Command {
    request_with(RequestFacts { floor, ..RequestFacts::default() }, action)
}

/// Writes a key; returns the number in its ETag, and its revision.
fn write(group: &mut Group, floor: u64, space: NamespaceSpec, op: KeyOp) -> (u64, u64) {
    match group.run(&above(floor, Action::Key(space, op))) {
        Reply::Key(KeyReply::Put { at, revision, .. } | KeyReply::Deleted { at, revision, .. }) => {
            (at, revision)
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn numbers_begin_at_the_floor_whatever_the_index() {
    for index in [1, 3 << 40] {
        let mut group = Group { index, ..Group::new() };
        assert_eq!(write(&mut group, FLOOR, spread(), put("a", "1")), (FLOOR + 1, FLOOR + 1));
        let other = NamespaceSpec { id: NamespaceId(9), ..spread() };
        assert_eq!(write(&mut group, 0, other, put("a", "1")), (index + 2, index + 2));
        assert_eq!(write(&mut group, FLOOR, spread(), put("a", "2")), (FLOOR + 3, FLOOR + 3));
        let row = group.row(&spread(), "a").unwrap();
        assert_eq!((row.created, row.write_index, row.revision), (FLOOR + 1, FLOOR + 3, FLOOR + 3));
        // The floor of an earlier restore does not take the group back.
        assert_eq!(write(&mut group, FLOOR - 900, spread(), delete("a")).1, FLOOR + 4);
    }
}

#[test]
fn the_counter_of_an_ordered_namespace_has_no_gap_above_its_floor() {
    let mut group = Group::new();
    assert_eq!(write(&mut group, FLOOR, ordered(), delete("none")).1, FLOOR);
    for n in 1..=3 {
        assert_eq!(write(&mut group, FLOOR, ordered(), put("a", "1")).1, FLOOR + n);
        write(&mut group, FLOOR + n * 1_000, spread(), put("b", "1"));
    }
}

#[test]
fn conditions_take_the_new_numbers_and_no_log_index() {
    let mut group = Group::new();
    let (tag, revision) = write(&mut group, FLOOR, spread(), put("a", "1"));
    let index = group.index;
    let mut holds = |test| {
        let compare = vec![Compare { slot: slot(3), key: "a".into(), test }];
        let txn = Txn { compare, then: Vec::new(), or_else: Vec::new() };
        matches!(group.run(&above(FLOOR, Action::Txn(spread(), txn))), Reply::Txn(txn) if txn.succeeded)
    };
    assert!(holds(RowTest::Tag(crate::WriteIndex(tag))));
    assert!(holds(RowTest::Revision(Cmp::Eq, revision)));
    assert!(!holds(RowTest::Tag(crate::WriteIndex(index))));
    assert!(!holds(RowTest::Revision(Cmp::Le, index)));
}

#[test]
fn tokens_are_above_the_floor_and_keys_end_with_their_lease() {
    let (mut group, lease) = (Group::new(), LeaseId::new(slot(3), 5));
    group.run(&request(Action::Lease(LeaseOp::Grant { id: lease, ttl_ms: 1_000 })));
    let mut lock = |op| group.run(&above(FLOOR, Action::Lock(spread(), op)));
    let (slot, name) = (slot(3), Bytes::from("job"));
    let acquire =
        LockOp::Acquire { slot, name: name.clone(), lease, owner: String::new(), queue: false };
    assert_eq!(lock(acquire), Reply::Lock(LockReply::Held { token: FLOOR + 1 }));
    let release = LockOp::Release { slot, name, by: HolderProof::Token(FLOOR + 1) };
    assert_eq!(lock(release), Reply::Lock(LockReply::Released));
    write(&mut group, FLOOR, spread(), put_on("a", "1", KeyExpiry::Lease(lease)));
    group.run(&request(Action::Lease(LeaseOp::Revoke { id: lease })));
    assert_eq!(group.row(&spread(), "a"), None);
}

#[test]
fn the_lease_of_a_key_has_another_id_after_each_restore() {
    let lease = |floor| {
        let mut group = Group::new();
        write(&mut group, floor, spread(), put_on("a", "1", KeyExpiry::Ttl(9)));
        write(&mut group, floor, spread(), put_on("b", "1", KeyExpiry::Ttl(9)));
        ["a", "b"].map(|key| group.row(&spread(), key).unwrap().lease.unwrap())
    };
    let all = [lease(0), lease(FLOOR), lease(FLOOR + 1_000)].concat();
    assert!(all.is_sorted_by(|a, b| a < b), "{all:?}");
}

#[test]
fn namespace_with_a_full_history_takes_only_deletions() {
    let mut group = Group::new();
    let space = NamespaceSpec { quota: Some(1_000), ..spread() };
    write(&mut group, 0, space, put("a", "long value"));
    let mut run = |op| {
        let facts = RequestFacts { is_quota_used_up: true, ..RequestFacts::default() };
        group.run(&request_with(facts, Action::Key(space, op)))
    };
    let refused = format!("{:?}", run(put("a", "1")));
    assert!(refused.contains("Quota"), "{refused}");
    assert!(matches!(run(delete("a")), Reply::Key(KeyReply::Deleted { .. })));
}
