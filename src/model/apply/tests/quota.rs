//! For any requests of one user, the live rows stay within the quota, its overhead, and the limit of leases.

use proptest::prelude::*;

use super::*;
use crate::etcd::{self, EtcdOp, EtcdRequest, Grant, GrantKind, PartitionId};
use crate::limits::OVERHEAD_LIMIT_MIN;
use crate::op::{HolderProof, LockOp, Patch, Txn, TxnOp};
use crate::rows::{overhead_key, usage_key};
use crate::transaction::{Prepare, TxnId, TxnPart};
use crate::usage::NamespaceUsage;
use crate::{LeaseOp, NodeId};

const QUOTA: u64 = 64 * 1024;
const LEASES: u8 = 4;
/// Keys or locks of one step: enough for a few steps to reach the limits.
const STEP_NAMES: u16 = 150;

fn limited() -> NamespaceSpec {
    NamespaceSpec { quota: Some(QUOTA), value_bytes_max: 4096, recorded: false, ..spread() }
}

fn lease(number: u8) -> LeaseId {
    LeaseId::new(slot(3), u64::from(number))
}

/// The same request for a run of names.
#[derive(Clone, Copy, Debug)]
struct Step {
    kind: u8,
    first_name: u16,
    name_bytes: usize,
    value_bytes: usize,
    lease: u8,
}

fn step() -> impl Strategy<Value = Step> {
    let sizes = || prop::sample::select(vec![0, 40, 4_000]);
    (0..14_u8, 0..4_u16, sizes(), sizes(), 1..=LEASES).prop_map(
        |(kind, run, name_bytes, value_bytes, lease)| Step {
            kind,
            first_name: run * STEP_NAMES,
            name_bytes,
            value_bytes,
            lease,
        },
    )
}

fn action(step: Step, number: u16) -> Action {
    let name = format!("{number}{}", "n".repeat(step.name_bytes));
    let (id, lock) = (lease(step.lease), Bytes::from(name.clone()));
    let put = |expiry| {
        let value = Bytes::from("v".repeat(step.value_bytes));
        let content_type = Some("t".repeat(step.value_bytes.min(255)));
        Action::Key(limited(), on(&name, WriteOp::Put { value, content_type, expiry }))
    };
    match step.kind {
        0 => put(KeyExpiry::None),
        1 => put(KeyExpiry::Ttl(1_000)),
        2 => put(KeyExpiry::Lease(id)),
        3 => Action::Key(limited(), delete(&name)),
        4 => {
            let by = HolderProof::Lease(id);
            Action::Lock(limited(), LockOp::Release { slot: slot(3), name: lock, by })
        }
        12 => {
            let patch = Patch::Append(Bytes::from("v".repeat(step.value_bytes)));
            Action::Key(limited(), on(&name, WriteOp::Patch { patch }))
        }
        13 => {
            let Action::Key(space, write) = put(KeyExpiry::Lease(id)) else { unreachable!() };
            let then = vec![TxnOp::Write(write)];
            Action::Txn(space, Txn { compare: Vec::new(), then, or_else: Vec::new() })
        }
        _ => {
            let owner = "o".repeat(step.value_bytes.min(255));
            let acquire =
                LockOp::Acquire { slot: slot(3), name: lock, lease: id, owner, queue: true };
            Action::Lock(limited(), acquire)
        }
    }
}

fn etcd_action(step: Step, number: u16) -> Action {
    let key = Bytes::from(format!("{number}{}", "n".repeat(step.name_bytes)));
    let op = match step.kind {
        0..3 => {
            let native = LeaseId::new(slot(3), 100 + u64::from(number));
            let id = i64::from(number) + 1;
            EtcdOp::Grant(Grant { id, native, ttl_ms: 900, user: None, kind: GrantKind::New })
        }
        3..6 => {
            let delete =
                etcd::Delete { span: etcd::Span { from: key, to: None }, has_previous: false };
            EtcdOp::Txn(etcd::Txn {
                then: vec![etcd::Step::Delete(delete)],
                ..etcd::Txn::default()
            })
        }
        kind => {
            let value = Bytes::from("v".repeat(step.value_bytes));
            let lease = if kind % 2 == 0 { i64::from(number) + 1 } else { 0 };
            EtcdOp::Put(etcd::Put { key, value, lease, ..etcd::Put::default() })
        }
    };
    let partition = PartitionId { namespace: limited().id, slot: slot(3) };
    let request = EtcdRequest { partition, is_timed: false, quota: Some(QUOTA), leases: None, op };
    Action::Etcd(request.into())
}

fn usage(group: &Group) -> NamespaceUsage {
    let row = |key: Bytes| group.rows.rows.get(&key);
    let counted = row(usage_key(limited().id)).map(|row| NamespaceUsage::decode(row).unwrap());
    let overhead = row(overhead_key(limited().id)).map(NamespaceUsage::decode_overhead);
    NamespaceUsage { overhead: overhead.map_or(0, Result::unwrap), ..counted.unwrap_or_default() }
}

fn stored_bytes(group: &Group) -> u64 {
    group.rows.rows.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum()
}

fn with_leases() -> Group {
    let mut group = Group::new();
    for number in 1..=LEASES {
        group.run(&request(Action::Lease(LeaseOp::Grant { id: lease(number), ttl_ms: 900 })));
    }
    group
}

fn run(group: &mut Group, step: Step) {
    for number in step.first_name..step.first_name + STEP_NAMES {
        group.run(&request(action(step, number)));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn live_rows_stay_within_the_quota_and_its_overhead(steps in prop::collection::vec(step(), 1..30)) {
        let mut group = with_leases();
        let of_leases = stored_bytes(&group) + 1024;
        for step in &steps {
            run(&mut group, *step);
            let usage = usage(&group);
            prop_assert!(usage.bytes <= QUOTA && usage.overhead <= OVERHEAD_LIMIT_MIN, "{usage:?}");
            let stored = stored_bytes(&group);
            prop_assert!(stored <= of_leases + 2 * usage.bytes + 3 * usage.overhead, "{stored}, {usage:?}");
        }

        // What was counted is given back.
        for step in steps {
            run(&mut group, Step { kind: 3, ..step });
            run(&mut group, Step { kind: 4, ..step });
        }
        prop_assert_eq!(usage(&group), NamespaceUsage::default());
    }

    #[test]
    fn etcd_rows_stay_within_the_quota_and_the_leases(steps in prop::collection::vec(step(), 1..15)) {
        let mut group = Group::new();
        let of_leases = 4 * u64::from(STEP_NAMES) * 256;
        for step in steps {
            for number in step.first_name..step.first_name + STEP_NAMES {
                group.run(&request(etcd_action(step, number)));
            }
            // A deletion is never refused, and adds its key to the history.
            let (usage, stored) = (usage(&group), stored_bytes(&group));
            prop_assert!(usage.bytes <= 3 * QUOTA, "{usage:?}");
            prop_assert!(stored <= of_leases + 3 * (usage.bytes + usage.overhead), "{stored}, {usage:?}");
        }
    }
}

#[test]
fn locks_alone_reach_the_limit_and_keys_do_not_block_them() {
    let mut group = with_leases();
    let long = Step { kind: 0, first_name: 0, name_bytes: 4_000, value_bytes: 0, lease: 1 };
    run(&mut group, long);
    assert!(usage(&group).bytes > QUOTA - 4_100);
    for first_name in (0..4).map(|run| run * STEP_NAMES) {
        run(&mut group, Step { kind: 5, first_name, ..long });
    }
    let overhead = usage(&group).overhead;
    assert!((OVERHEAD_LIMIT_MIN - 9_000..=OVERHEAD_LIMIT_MIN).contains(&overhead), "{overhead}");
}

#[test]
fn transaction_across_groups_cannot_trade_bytes_for_overhead() {
    let mut group = with_leases();
    let long = Step { kind: 5, first_name: 0, name_bytes: 4_000, value_bytes: 0, lease: 1 };
    group.key(&limited(), put("old", &"v".repeat(4_000)));
    for first_name in (0..4).map(|run| run * STEP_NAMES) {
        run(&mut group, Step { first_name, ..long });
    }
    let tiny = |number: u8| {
        let content_type = Some("t".repeat(255));
        let put = WriteOp::Put { value: Bytes::new(), content_type, expiry: KeyExpiry::None };
        TxnOp::Write(on(&number.to_string(), put))
    };
    let then = [TxnOp::Write(delete("old"))].into_iter().chain((0..100).map(tiny)).collect();
    let txn = Txn { compare: Vec::new(), then, or_else: Vec::new() };
    let part =
        TxnPart { id: TxnId([1; 16]), coordinator: NodeId(1), txn, positions: Default::default() };
    let prepare = Prepare { part, primary: slot(0), waits: true };
    let ballot = group.run(&request(Action::Prepare(limited(), Box::new(prepare))));
    assert!(format!("{ballot:?}").contains("failed: Some((100, Overhead))"), "{ballot:?}");
}
