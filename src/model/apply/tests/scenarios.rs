//! One test for each guarantee of `apply`.

use super::*;
use crate::change_time::CHANGE_TIME_CONTROL;
use crate::lease_log::CHANGE_LEASE_CONTROL;
use crate::lock::LockRow;
use crate::op::{
    Cmp, Compare, HolderProof, LeaseOp, LockOp, Patch, RowTest, Txn, TxnOp, WriteIndex,
};
use crate::reply::{LeaseReply, LockReply, TxnReply};
use crate::rows::{attached_rows, lock_key};

fn txn(group: &mut Group, space: NamespaceSpec, txn: Txn) -> TxnReply {
    match group.run(&request(Action::Txn(space, txn))) {
        Reply::Txn(reply) => reply,
        other => panic!("{other:?}"),
    }
}

pub(super) fn lease(group: &mut Group, op: LeaseOp) -> LeaseReply {
    match group.run(&request(Action::Lease(op))) {
        Reply::Lease(reply) => reply,
        other => panic!("{other:?}"),
    }
}

pub(super) fn lock(group: &mut Group, op: LockOp) -> LockReply {
    match group.run(&request(Action::Lock(spread(), op))) {
        Reply::Lock(reply) => reply,
        other => panic!("{other:?}"),
    }
}

pub(super) fn acquire(lease: LeaseId, queue: bool) -> LockOp {
    let (name, owner) = (Bytes::from_static(b"l"), "me".to_owned());
    LockOp::Acquire { slot: slot(3), name, lease, owner, queue }
}

pub(super) fn granted(group: &mut Group, number: u64) -> LeaseId {
    let id = LeaseId::new(slot(3), number);
    let reply = lease(group, LeaseOp::Grant { id, ttl_ms: 500 });
    assert_eq!(reply, LeaseReply::Granted { id, ttl_ms: 500, at: group.index });
    id
}

#[test]
fn a_put_creates_once_and_counts_its_writes() {
    let mut group = Group::new();
    let reply = group.key(&spread(), put("a", "one"));
    assert_eq!(reply, KeyReply::Put { created: true, at: 2, revision: 2, row: None });
    let before = group.row(&spread(), "a");
    let again = KeyOp { return_row: ReturnRow::Before, ..put("a", "two") };
    let reply = group.key(&spread(), again);
    assert_eq!(reply, KeyReply::Put { created: false, at: 3, revision: 3, row: before });
    let row = group.row(&spread(), "a").unwrap();
    assert_eq!((row.created, row.write_index, row.version, row.modified_ms), (2, 3, 2, 7));
}

#[test]
fn preconditions_check_the_current_row() {
    let mut group = Group::new();
    group.key(&spread(), put("a", "one"));
    let unmet = KeyReply::PreconditionFailed { row_at: Some(2), revision: Some(2) };
    for (precondition, holds) in [
        (Precondition::Exists, true),
        (Precondition::Missing, false),
        (Precondition::Any(vec![WriteIndex(2)]), true),
        (Precondition::Any(vec![WriteIndex::NEVER, WriteIndex(1)]), false),
        (Precondition::NoneOf(vec![WriteIndex(2)]), false),
        (Precondition::NoneOf(vec![WriteIndex(1)]), true),
    ] {
        let mut group = Group { rows: group.rows.clone(), index: 2, leases: BTreeMap::new() };
        let reply =
            group.key(&spread(), KeyOp { precondition: precondition.clone(), ..put("a", "x") });
        assert_eq!(reply != unmet, holds, "{precondition:?}");
        assert_eq!(group.value(&spread(), "a").unwrap() == "x", holds, "{precondition:?}");
    }
    let reply = group.key(&spread(), KeyOp { precondition: Precondition::Exists, ..delete("b") });
    assert_eq!(reply, KeyReply::PreconditionFailed { row_at: None, revision: None });
}

#[test]
fn old_epochs_and_foreign_slots_change_nothing() {
    let mut group = Group::new();
    group.run(&own(0, 99, 5));
    let before = group.rows.clone();
    let asked = Request {
        epoch: 4,
        at_ms: 0,
        idempotency_key: None,
        action: Action::Key(spread(), put("a", "")),
    };
    assert_eq!(group.run(&proposal(asked.clone())), Reply::NotOwner { epoch: 5 });
    let elsewhere = Action::Key(spread(), KeyOp { slot: slot(100), ..put("a", "") });
    let moved = Request { epoch: 9, action: elsewhere, ..asked.clone() };
    assert_eq!(group.run(&proposal(moved)), Reply::NotOwner { epoch: 5 });
    assert_eq!(group.rows, before);
    assert!(matches!(group.run(&proposal(Request { epoch: 5, ..asked })), Reply::Key(_)));
}

#[test]
fn a_quota_stops_growth_and_never_shrinking() {
    let mut group = Group::new();
    let space = NamespaceSpec { quota: Some(10), ..spread() };
    group.key(&space, put("a", "123456789"));
    let denied = KeyReply::Rejected(WriteRejection::Quota { used: 10, limit: 10 });
    assert_eq!(group.key(&space, put("b", "")), denied);
    assert!(matches!(group.key(&space, put("a", "1")), KeyReply::Put { .. }));
    assert!(matches!(group.key(&space, put("b", "1")), KeyReply::Put { .. }));
    let tight = NamespaceSpec { quota: Some(1), ..spread() };
    assert!(matches!(group.key(&tight, put("b", "")), KeyReply::Put { .. }), "shrinks");
    assert!(matches!(group.key(&tight, delete("a")), KeyReply::Deleted { existed: true, .. }));
}

#[test]
fn rejected_step_rolls_back_the_transaction() {
    let mut group = Group::new();
    group.key(&ordered(), put("a", "1"));
    let before = group.rows.clone();
    let long = "x".repeat(65);
    let then =
        vec![TxnOp::Write(put_on("b", "2", KeyExpiry::Ttl(5))), TxnOp::Write(put("a", &long))];
    let reply = txn(&mut group, ordered(), Txn { compare: vec![], then, or_else: vec![] });
    assert_eq!(reply.failed, Some((1, WriteRejection::TooLarge { limit: 64 })));
    assert_eq!((reply.revision, reply.results.len()), (1, 0));
    assert_eq!(group.rows, before);
    assert!(group.leases.is_empty());
}

#[test]
fn a_transaction_sees_its_steps_and_is_one_revision() {
    let mut group = Group::new();
    group.key(&ordered(), put("a", "1"));
    let get = |key: &str| TxnOp::Get { slot: slot(3), key: Bytes::copy_from_slice(key.as_bytes()) };
    let then = vec![TxnOp::Write(put("b", "2")), TxnOp::Write(delete("a")), get("b"), get("a")];
    let test = |test| Compare { slot: slot(3), key: Bytes::from_static(b"a"), test };
    let compare =
        vec![test(RowTest::Revision(Cmp::Eq, 1)), test(RowTest::Value(Cmp::Lt, "2".into()))];
    let reply = txn(&mut group, ordered(), Txn { compare, then, or_else: vec![get("a")] });
    assert!(reply.succeeded);
    assert_eq!((reply.revision, reply.at), (2, 3));
    let found = |reply: &KeyReply| reply.row().map(|row| (row.revision, row.value.clone()));
    assert_eq!(found(&reply.results[2]), Some((2, Bytes::from_static(b"2"))));
    assert_eq!(reply.results[3], KeyReply::Found(None));
    let missing = Compare {
        slot: slot(3),
        key: Bytes::from_static(b"a"),
        test: RowTest::Version(Cmp::Gt, 0),
    };
    let or_else = vec![get("b")];
    let reply = txn(&mut group, ordered(), Txn { compare: vec![missing], then: vec![], or_else });
    assert_eq!((reply.succeeded, reply.revision, reply.results.len()), (false, 2, 1));
}

#[test]
fn duplicate_key_is_rejected_and_the_group_continues() {
    let mut group = Group::new();
    let action = Action::Many(ordered(), vec![put("a", "1"), put("a", "2"), delete("b")]);
    let Reply::Many(replies) = group.run(&request(action)) else { panic!("many") };
    assert_eq!(replies[1], KeyReply::Rejected(WriteRejection::DuplicateKey));
    assert_eq!(replies[2], KeyReply::Deleted { existed: false, at: 2, revision: 1, row: None });
    assert_eq!(group.value(&ordered(), "a").as_deref(), Some("1"));
}

#[test]
fn request_with_idempotency_key_applies_once() {
    let mut group = Group::new();
    let action = |value| Action::Key(spread(), put("a", value));
    let first = group.run(&request_once("k", 1, action("one")));
    group.run(&request(action("two")));
    let again = group.outcome(&request_once("k", 1, action("one")));
    assert_eq!(again.reply, Reply::Replayed { index: 2, reply: Box::new(first) });
    assert!(again.effects.is_empty());
    assert_eq!(group.run(&request_once("k", 2, action("one"))), Reply::IdempotencyMismatch);
    assert_eq!(records::oldest(&group.rows), Ok(Some(2)));
    let Reply::Maintenance(report) =
        group.run(&background(Maintenance { idempotency_up_to: 2, ..Maintenance::default() }))
    else {
        panic!("tended")
    };
    assert_eq!((report.forgotten, records::oldest(&group.rows)), (1, Ok(None)));
    assert!(matches!(group.run(&request_once("k", 2, action("one"))), Reply::Key(_)));
}

#[test]
fn rejection_for_capacity_is_not_remembered() {
    let mut group = Group::new();
    let request = |quota| {
        let space = NamespaceSpec { quota: Some(quota), ..spread() };
        request_once("k", 1, Action::Key(space, put("a", "value")))
    };
    let full = group.run(&request(0));
    std::assert_matches!(full, Reply::Key(KeyReply::Rejected(_)));
    let done = group.run(&request(1_000));
    std::assert_matches!(done, Reply::Key(KeyReply::Put { .. }));
    assert!(matches!(group.run(&request(0)), Reply::Replayed { .. }));
}

#[test]
fn a_refusal_by_epoch_is_not_remembered() {
    let mut group = Group::new();
    group.run(&own(0, 99, 2));
    let request = request_once("k", 1, Action::Key(spread(), put("a", "")));
    assert_eq!(group.run(&request), Reply::NotOwner { epoch: 2 });
    assert_eq!(records::oldest(&group.rows), Ok(None));
}

#[test]
fn keys_expire_with_their_lease_in_one_entry() {
    let mut group = Group::new();
    let id = granted(&mut group, 1);
    for key in ["a", "b"] {
        group.key(&spread(), put_on(key, "1", KeyExpiry::Lease(id)));
    }
    group.key(&spread(), put("b", "free"));
    lease(&mut group, LeaseOp::Renew { id });
    let renewed = group.index;
    let stale = Maintenance { expired_leases: vec![(id, renewed - 1)], ..Maintenance::default() };
    assert!(group.outcome(&background(stale)).effects.is_empty(), "renewed since");
    let over = Maintenance { expired_leases: vec![(id, renewed)], ..Maintenance::default() };
    let outcome = group.outcome(&background(over));
    let notes: Vec<_> =
        outcome.effects.iter().filter_map(|e| e.history.as_ref().map(|r| r.change_kind)).collect();
    assert_eq!(notes, [CHANGE_EXPIRE, CHANGE_LEASE_END, CHANGE_LEASE_CONTROL, CHANGE_TIME_CONTROL]);
    assert_eq!(
        (group.value(&spread(), "a"), group.value(&spread(), "b").as_deref()),
        (None, Some("free"))
    );
    assert_eq!(outcome.leases, [LeaseEvent::Ended(id)]);
    assert_eq!(lease(&mut group, LeaseOp::Renew { id }), LeaseReply::Missing);
    let reply = group.key(&spread(), put_on("a", "1", KeyExpiry::Lease(id)));
    assert_eq!(reply, KeyReply::Rejected(WriteRejection::NoLease(id)));
}

#[test]
fn key_and_its_ttl_lease_end_together() {
    let mut group = Group::new();
    let many = vec![put_on("a", "1", KeyExpiry::Ttl(9)), put_on("b", "1", KeyExpiry::Ttl(9))];
    group.run(&request(Action::Many(spread(), many)));
    assert_eq!(group.leases.len(), 2, "two keys of one entry have two leases");
    let id = group.row(&spread(), "a").unwrap().lease.unwrap();
    assert!(id.is_own() && id.slot() == slot(3));
    let patch = Patch::Append(Bytes::from_static(b"2"));
    group.key(&spread(), on("a", WriteOp::Patch { patch }));
    assert_eq!(group.row(&spread(), "a").unwrap().lease, Some(id), "a patch keeps it");
    group.key(&spread(), put("a", "free"));
    assert!(!group.leases.contains_key(&id));
    let other = group.row(&spread(), "b").unwrap().lease.unwrap();
    let expire = vec![(other, 2)];
    group.run(&background(Maintenance { expired_leases: expire, ..Maintenance::default() }));
    assert_eq!((group.value(&spread(), "b"), group.leases.len()), (None, 0));
}

#[test]
fn remote_lease_ends_with_its_last_dependent() {
    let mut group = Group::new();
    let id = LeaseId::new(slot(5000), 1);
    group.key(&spread(), put_on("a", "1", KeyExpiry::Lease(id)));
    assert!(group.leases[&id].remote);
    assert_eq!(group.leases[&id].renewed, 2);
    // This group does not count down the lease's time to live.
    let expire = Maintenance { expired_leases: vec![(id, 2)], ..Maintenance::default() };
    assert!(group.outcome(&background(expire)).effects.is_empty());
    group.key(&spread(), delete("a"));
    assert!(group.leases.is_empty());
    group.key(&spread(), put_on("a", "1", KeyExpiry::Lease(id)));
    group.run(&background(Maintenance { remote_expired: vec![id], ..Maintenance::default() }));
    assert_eq!((group.value(&spread(), "a"), group.leases.len()), (None, 0));
}

#[test]
fn released_lock_passes_on_with_a_larger_token() {
    let mut group = Group::new();
    let [a, b, c] = [1, 2, 3].map(|number| granted(&mut group, number));
    let LockReply::Held { token: first } = lock(&mut group, acquire(a, true)) else { panic!() };
    assert!(matches!(lock(&mut group, acquire(b, false)), LockReply::Busy { waiting: 0, .. }));
    let LockReply::Queued { token: second, ahead: 1 } = lock(&mut group, acquire(b, true)) else {
        panic!()
    };
    let third = LockReply::Queued { token: group.index + 1, ahead: 2 };
    assert_eq!(lock(&mut group, acquire(c, true)), third);
    assert_eq!(lock(&mut group, acquire(a, false)), LockReply::Held { token: first });
    assert!(second > first);
    // The holder's lease ends: the next client holds the lock, with the full time to live of its
    // lease.
    group.run(&background(Maintenance {
        expired_leases: vec![(a, group.leases[&a].renewed)],
        ..Maintenance::default()
    }));
    assert_eq!(lock(&mut group, acquire(b, false)), LockReply::Held { token: second });
    assert_eq!(group.leases[&b].renewed, group.index - 1);
    let release = |by| LockOp::Release { slot: slot(3), name: Bytes::from_static(b"l"), by };
    assert_eq!(lock(&mut group, release(HolderProof::Token(first))), LockReply::NotHeld);
    assert_eq!(
        lock(&mut group, release(HolderProof::Waiter(b))),
        LockReply::Held { token: second }
    );
    assert_eq!(lock(&mut group, release(HolderProof::Token(second))), LockReply::Released);
    assert_eq!(lock(&mut group, release(HolderProof::Lease(c))), LockReply::Released);
    assert_eq!(group.rows.rows.get(&lock_key(NamespaceId(1), b"l")), None);
}

#[test]
fn deleted_namespace_is_purged_in_steps() {
    let mut group = Group::new();
    let id = granted(&mut group, 1);
    for key in ["a", "b", "c"] {
        group.key(&spread(), put_on(key, "1", KeyExpiry::Lease(id)));
    }
    group.key(&spread(), put_on("d", "1", KeyExpiry::Ttl(9)));
    group.key(&ordered(), put_on("a", "1", KeyExpiry::Lease(id)));
    group.run(&request_once("k", 1, Action::Key(spread(), put("e", "1"))));
    lock(&mut group, acquire(id, true));
    let mut portions = 0;
    loop {
        let purge = Some((NamespaceId(1), 2));
        let Reply::Maintenance(report) =
            group.run(&background(Maintenance { purge, ..Maintenance::default() }))
        else {
            panic!("tended")
        };
        assert!(report.purged <= 2);
        portions += 1;
        if report.purged_all {
            break;
        }
        assert!(portions < 10);
    }
    assert_eq!(namespace_has_rows(&group.rows, NamespaceId(1)), Ok(false));
    assert_eq!(group.value(&ordered(), "a").as_deref(), Some("1"));
    let (from, to) = attached_rows(id);
    assert_eq!(group.rows.scan(&from, &to, 9).unwrap().len(), 1);
    assert_eq!(group.leases.keys().collect::<Vec<_>>(), [&id]);
    assert!(LockRow::decode(&Bytes::new()).is_err());
}

#[test]
fn unreadable_or_damaged_rows_stop_the_group() {
    let group = Group::new();
    let asked = request(Action::Key(spread(), put("a", "1")));
    let run = |rows: &Rows| apply(&mut MetadataCache::default(), rows, 9, &asked);
    group.rows.broken.set(true);
    let error = run(&group.rows).unwrap_err();
    assert_eq!(error.to_string(), "rows cannot be read: the disk is gone");
    let mut rows = Rows { broken: Cell::new(false), ..group.rows };
    rows.rows.insert(data_key(NamespaceId(1), b"a"), Bytes::from_static(b"\x01short"));
    assert!(matches!(run(&rows), Err(ApplyError::Damaged(_))));
    rows.rows.insert(Bytes::from_static(OWNED_KEY), Bytes::from_static(b"\xff"));
    assert!(matches!(run(&rows), Err(ApplyError::Damaged(_))));
}

#[test]
fn an_entry_applied_twice_is_noticed_and_not_answered() {
    let mut group = Group::new();
    group.key(&spread(), put("a", "one"));
    let asked = request(Action::Key(spread(), put("a", "one")));
    let error = apply(&mut MetadataCache::default(), &group.rows, 2, &asked).unwrap_err();
    assert_eq!(error, ApplyError::OutOfOrder { index: 2, at: 2 });
    let catalog = Command::Catalog(Bytes::new());
    let error = apply(&mut MetadataCache::default(), &group.rows, 3, &catalog).unwrap_err();
    assert_eq!(error, ApplyError::NotHere);
}

#[test]
fn plain_put_changes_only_row_and_usage() {
    let mut group = Group::new();
    let asked = request(Action::Key(spread(), put("a", "one")));
    let outcome = group.outcome(&asked);
    assert_eq!((outcome.effects.len(), outcome.leases.len()), (1, 0));
}
