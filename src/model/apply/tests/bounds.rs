//! Tests of limits, and that scans skip rows that were removed.

use super::scenarios::{acquire, granted, lease, lock};
use super::*;
use crate::limits::{
    LEASE_KEYS_MAX, LOCK_QUEUE_MAX, MAINTENANCE_KEYS_MAX, PATCH_WORK_MAX, PURGE_ROWS_MAX,
};
use crate::op::{LeaseOp, Patch};
use crate::reply::{LeaseReply, LockReply, MaintenanceReply};
use crate::rows::{DATA, LOCK, RECORD, TOTALS_KEY, kind_rows, lock_key, usage_key};
use crate::{GroupTotals, NamespaceUsage};

pub(super) fn totals(group: &Group) -> GroupTotals {
    let row = group.rows.rows.get(TOTALS_KEY);
    row.map(|row| GroupTotals::decode(row).unwrap()).unwrap_or_default()
}

pub(super) fn maintain(group: &mut Group, work: Maintenance) -> MaintenanceReply {
    match group.run(&background(work)) {
        Reply::Maintenance(reply) => reply,
        other => panic!("{other:?}"),
    }
}

fn many(group: &mut Group, space: &NamespaceSpec, ops: Vec<KeyOp>) -> Vec<KeyReply> {
    match group.run(&request(Action::Many(*space, ops))) {
        Reply::Many(replies) => replies,
        other => panic!("{other:?}"),
    }
}

/// Makes the largest allowed number of keys depend on a lease.
fn fill(group: &mut Group, id: LeaseId, prefix: &str) {
    let op = |number| put_on(&format!("{prefix}{number:05}"), "1", KeyExpiry::Lease(id));
    let replies = many(group, &spread(), (0..LEASE_KEYS_MAX).map(op).collect());
    assert!(replies.iter().all(|reply| matches!(reply, KeyReply::Put { .. })));
}

#[test]
fn lease_keys_are_limited_and_expire_with_it() {
    let mut group = Group::new();
    let id = granted(&mut group, 1);
    fill(&mut group, id, "a");
    let full = KeyReply::Rejected(WriteRejection::TooManyKeys { limit: LEASE_KEYS_MAX });
    assert_eq!(group.key(&spread(), put_on("b", "1", KeyExpiry::Lease(id))), full);
    let again = group.key(&spread(), put_on("a00007", "2", KeyExpiry::Lease(id)));
    assert!(matches!(again, KeyReply::Put { .. }), "it depends on it already");
    let LeaseReply::Revoked { keys, .. } = lease(&mut group, LeaseOp::Revoke { id }) else {
        panic!("revoked")
    };
    assert_eq!(keys, LEASE_KEYS_MAX);
    let (from, to) = kind_rows(DATA);
    assert_eq!(group.rows.scan(&from, &to, 1), Ok(vec![]));
    assert_eq!(totals(&group), GroupTotals::default());
}

#[test]
fn key_leases_ended_per_entry_are_limited() {
    let mut group = Group::new();
    let count = MAINTENANCE_KEYS_MAX / LEASE_KEYS_MAX + 2;
    for number in 1..=count {
        let id = granted(&mut group, number);
        fill(&mut group, id, &format!("{number}-"));
    }
    let expire: Vec<_> = group.leases.values().map(|lease| (lease.id, lease.renewed)).collect();
    let first = maintain(
        &mut group,
        Maintenance { expired_leases: expire.clone(), ..Maintenance::default() },
    );
    assert_eq!((first.keys, first.expired, first.more), (MAINTENANCE_KEYS_MAX, count - 2, true));
    let second =
        maintain(&mut group, Maintenance { expired_leases: expire, ..Maintenance::default() });
    assert_eq!((second.expired, second.more, group.leases.len()), (2, false, 0));
}

#[test]
fn lock_queue_is_limited() {
    let mut group = Group::new();
    for number in 0..LOCK_QUEUE_MAX {
        let id = granted(&mut group, u64::try_from(number).unwrap());
        assert!(!matches!(lock(&mut group, acquire(id, true)), LockReply::Rejected(_)));
    }
    let id = granted(&mut group, 9999);
    let limit = u64::try_from(LOCK_QUEUE_MAX).unwrap();
    let full = LockReply::Rejected(WriteRejection::LockQueueFull { limit });
    assert_eq!(lock(&mut group, acquire(id, true)), full);
    assert!(matches!(lock(&mut group, acquire(id, false)), LockReply::Busy { .. }));
}

#[test]
fn purged_result_leaves_same_rows_in_any_batching() {
    let request = request_once("k", 1, Action::Key(spread(), put("a", "1")));
    let purge =
        background(Maintenance { purge: Some((NamespaceId(1), 9)), ..Maintenance::default() });
    let mut apart = Group::new();
    let (mut rows, mut metadata) = (apart.rows.clone(), MetadataCache::default());
    for (index, command) in (2..).zip([&request, &purge]) {
        rows.put(apply(&mut metadata, &rows, index, command).unwrap().effects);
        apart.run(command);
    }
    rows.put(metadata.flush());
    assert_eq!(rows, apart.rows);
}

#[test]
fn purge_does_not_rescan_removed_rows() {
    let mut group = Group::new();
    let id = granted(&mut group, 1);
    for number in 0..8 {
        group.key(&spread(), put(&format!("{number}"), "1"));
    }
    group.run(&request_once("k", 1, Action::Key(spread(), put("8", "1"))));
    lock(&mut group, acquire(id, true));
    let mut removed: Option<Bytes> = None;
    loop {
        group.rows.scans.0.take();
        let purge = Some((NamespaceId(1), 3));
        let outcome = group.outcome(&background(Maintenance { purge, ..Maintenance::default() }));
        for from in group.rows.scans.0.take() {
            assert!(removed.as_ref().is_none_or(|last| from > *last), "{from:?} {removed:?}");
        }
        let Reply::Maintenance(reply) = outcome.reply else { panic!("tended") };
        if reply.purged_all {
            break;
        }
        let kinds = [DATA, LOCK, RECORD];
        let gone = outcome.effects.into_iter().filter(|effect| effect.value.is_none());
        removed = gone.map(|e| e.key).filter(|key| kinds.contains(&key[0])).max().or(removed);
    }
    assert_eq!(namespace_has_rows(&group.rows, NamespaceId(1)), Ok(false));
}

#[test]
fn lock_passed_on_and_purged_leaves_no_history() {
    let mut group = Group::new();
    for number in 1..=2 {
        let id = granted(&mut group, number);
        lock(&mut group, acquire(id, true));
    }
    let holder = group.leases[&LeaseId::new(slot(3), 1)];
    let expire = vec![(holder.id, holder.renewed)];
    let purge = Some((NamespaceId(1), 9));
    let outcome = group.outcome(&background(Maintenance {
        expired_leases: expire,
        purge,
        ..Maintenance::default()
    }));
    let row_key = lock_key(NamespaceId(1), b"l");
    let effect = outcome.effects.iter().find(|effect| effect.key == row_key).unwrap();
    assert_eq!((&effect.value, &effect.history), (&None, &None));
}

#[test]
fn rows_purged_per_entry_are_limited() {
    let mut group = Group::new();
    let rows = u64::from(PURGE_ROWS_MAX) + 1;
    let op = |number| put(&format!("{number}"), "");
    many(&mut group, &spread(), (0..rows).map(op).collect());
    let purge = Some((NamespaceId(1), u32::MAX));
    let reply = maintain(&mut group, Maintenance { purge, ..Maintenance::default() });
    assert_eq!((reply.purged, reply.purged_all), (u64::from(PURGE_ROWS_MAX), false));
    let remaining = NamespaceUsage::decode(&group.rows.rows[&usage_key(NamespaceId(1))]).unwrap();
    assert_eq!(remaining.keys, 1);
}

#[test]
fn the_patches_of_an_entry_share_one_budget() {
    let mut group = Group::new();
    let space = NamespaceSpec { value_bytes_max: 1 << 20, ..spread() };
    let long = format!("[{}1]", "1,".repeat(500_000));
    let ops: Vec<_> = (0..20).map(|number| put(&format!("{number}"), &long)).collect();
    many(&mut group, &space, ops);
    let patch = Patch::Json(Bytes::from_static(b"[]"));
    let op = |number: u8| on(&format!("{number}"), WriteOp::Patch { patch: patch.clone() });
    let replies = many(&mut group, &space, (0..20).map(op).collect());
    let done = replies.iter().take_while(|reply| matches!(reply, KeyReply::Patched { .. })).count();
    assert_eq!(done, PATCH_WORK_MAX / (long.len() + 2));
    let code = |reply: &KeyReply| match reply {
        KeyReply::Rejected(rejection) => rejection.code(),
        _ => "",
    };
    assert!(replies[done..].iter().all(|reply| code(reply) == "patch_invalid"));
    assert!(matches!(group.key(&space, op(19)), KeyReply::Patched { .. }), "the next has its own");
}
