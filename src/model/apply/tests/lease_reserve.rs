//! Tests of the limit of granted leases, and of its reserve.

use super::*;
use crate::etcd::{EtcdOp, EtcdRequest, Grant, GrantKind, KeyValue, PartitionId};
use crate::limits::{ETCD_CHANGES_MAX, GRANTED_LEASES_MAX, GRANTED_LEASES_RESERVE};
use crate::rows::{LEASE_RESERVE, TOTALS_KEY, data_key, lease_key};
use crate::{GroupTotals, LeaseOp, LeaseRow, LeaseUser, codec};

/// Returns a group with so many leases, and so many free places in its reserve.
fn group_with(leases: u64, free: u64) -> Group {
    let mut group = Group::new();
    group.run(&Command::StartLeaseLog);
    let totals = GroupTotals { leases, ..GroupTotals::default() };
    group.rows.rows.insert(TOTALS_KEY.into(), totals.encode());
    let used = codec::encode(&(GRANTED_LEASES_RESERVE - free), &[]);
    group.rows.rows.insert(vec![LEASE_RESERVE].into(), used);
    group
}

fn run(group: &mut Group, action: Action) {
    group.run(&request(action));
}

/// Asks for twenty leases; returns those that were granted.
fn granted(group: &mut Group, grant: impl Fn(LeaseId) -> Action) -> Vec<LeaseId> {
    let one = |_| {
        let id = LeaseId::new(slot(3), group.index);
        run(group, grant(id));
        group.rows.rows.contains_key(&lease_key(id)).then_some(id)
    };
    (0..20).filter_map(one).collect()
}

fn to_user(user: u8) -> impl Fn(LeaseId) -> Action {
    move |id| Action::Lease(LeaseOp::GrantTo { id, ttl_ms: 9, user: LeaseUser([user; 16]) })
}

fn etcd(namespace: u64, op: EtcdOp) -> Action {
    let partition = PartitionId { namespace: NamespaceId(namespace), slot: slot(3) };
    Action::Etcd(EtcdRequest { partition, is_timed: false, quota: None, leases: None, op }.into())
}

fn in_namespace(namespace: u64, kind: GrantKind) -> impl Fn(LeaseId) -> Action {
    move |native| {
        let grant = Grant { id: native.0.cast_signed(), native, ttl_ms: 9, user: None, kind };
        etcd(namespace, EtcdOp::Grant(grant))
    }
}

#[test]
fn each_tenant_gets_half_of_the_free_reserve() {
    let mut group = group_with(GRANTED_LEASES_MAX - 3, 16);
    let before = group.rows.rows.clone();
    let all = [
        granted(&mut group, to_user(1)),
        granted(&mut group, to_user(2)),
        granted(&mut group, in_namespace(1, GrantKind::New)),
        granted(&mut group, in_namespace(2, GrantKind::New)),
        granted(&mut group, to_user(1)),
    ];
    assert_eq!(all.each_ref().map(Vec::len), [3 + 8, 4, 2, 1, 0]);
    for id in all.concat() {
        run(&mut group, Action::Lease(LeaseOp::Revoke { id }));
    }
    assert_eq!(group.rows.rows, before);
}

#[test]
fn full_group_takes_keys_with_a_ttl_or_a_remote_lease() {
    let (mut group, id) = (group_with(2 * GRANTED_LEASES_MAX, 0), LeaseId::new(slot(7000), 1));
    run(&mut group, Action::Key(spread(), put_on("a", "1", KeyExpiry::Lease(id))));
    run(&mut group, Action::Key(spread(), put_on("b", "1", KeyExpiry::Ttl(9))));
    assert!(["a", "b"].iter().all(|key| group.value(&spread(), key).is_some()));
}

#[test]
fn restore_exceeds_the_limits_and_leaves_the_reserve() {
    let mut group = group_with(2 * GRANTED_LEASES_MAX, 4);
    let restored = granted(&mut group, in_namespace(1, GrantKind::Any));
    assert_eq!((restored.len(), granted(&mut group, to_user(1)).len()), (20, 2));
    let row = group.rows.rows.get_mut(&lease_key(restored[0])).unwrap();
    *row = LeaseRow { keys: ETCD_CHANGES_MAX + 1, ..LeaseRow::decode(row).unwrap() }.encode();
    let lease = restored[0].0.cast_signed();
    let key = KeyValue { key: "k".into(), version: 1, lease, ..KeyValue::default() };
    run(&mut group, etcd(1, EtcdOp::Load(vec![key])));
    assert!(group.rows.rows.contains_key(&data_key(NamespaceId(1), b"k")));
}
