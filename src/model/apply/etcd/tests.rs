//! Compares a partition with a model that keeps a copy of all keys for each revision.

mod counts;
mod deletion;
mod tombstones;

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use crate::apply::tests::{Group, request, slot};
use crate::command::Action;
use crate::etcd::rows::history_bytes;
use crate::etcd::*;
use crate::reply::Reply;
use crate::{NamespaceId, NamespaceUsage};

const KEYS: [&[u8]; 6] = [b"\0", b"a", b"a\0", b"a\0b", b"a\xff", b"b"];

fn id() -> PartitionId {
    PartitionId { namespace: NamespaceId(1), slot: slot(3) }
}

fn run(group: &mut Group, op: EtcdOp) -> EtcdReply {
    let asked = EtcdRequest { partition: id(), is_timed: false, quota: None, leases: None, op };
    match group.run(&request(Action::Etcd(asked.into()))) {
        Reply::Etcd(reply) => reply,
        other => panic!("{other:?}"),
    }
}

fn history(group: &Group) -> u64 {
    group.rows.rows.iter().map(|(row_key, row)| history_bytes(row_key, row)).sum()
}

/// Applies a put, a deletion or a compaction to both.
fn step(
    group: &mut Group,
    model: &mut BTreeMap<u64, BTreeMap<Bytes, KeyValue>>,
    choice: (u8, usize),
) {
    let (revision, mut keys) =
        model.last_key_value().map(|(at, keys)| (at + 1, keys.clone())).unwrap();
    let key = Bytes::from_static(KEYS[choice.1]);
    let op = match choice.0 {
        0..6 => {
            let value = Bytes::from(revision.to_string());
            let (created, version) =
                keys.get(&key).map_or((revision, 1), |it| (it.created, it.version + 1));
            let new = KeyValue {
                key: key.clone(),
                value: value.clone(),
                created,
                revision,
                version,
                lease: 0,
            };
            keys.insert(key.clone(), new);
            model.insert(revision, keys);
            EtcdOp::Put(Put { key, value, ..Put::default() })
        }
        6..8 => {
            if !keys.split_off(&key).is_empty() {
                model.insert(revision, keys);
            }
            let delete = Delete { span: Span { from: key, to: None }, has_previous: false };
            EtcdOp::Txn(Txn { then: vec![Step::Delete(delete)], ..Txn::default() })
        }
        8 => {
            let at = *model.keys().nth(choice.1 % model.len()).unwrap();
            *model = model.split_off(&at);
            EtcdOp::Compact { revision: at, is_checked: false }
        }
        _ => EtcdOp::Trim,
    };
    assert_eq!(run(group, op).revision, *model.keys().last().unwrap());
}

proptest! {
    #![proptest_config(Config { cases: 48, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..Config::default() })]

    #[test]
    fn every_revision_that_is_not_compacted_reads_as_it_was(
        steps in prop::collection::vec((0_u8..10, 0..KEYS.len()), 1..60),
    ) {
        let (mut group, mut model) = (Group::new(), BTreeMap::from([(1, BTreeMap::new())]));
        for choice in steps {
            step(&mut group, &mut model, choice);
            let reader = PartitionReader { view: &group.rows, id: id(), floor: 0 };
            for (revision, keys) in &model {
                let read = reader.chunk(&Span::default(), *revision).unwrap().keys;
                assert_eq!(read, keys.values().cloned().collect::<Vec<_>>());
                for key in KEYS.map(Bytes::from_static) {
                    assert_eq!(reader.get(&key, *revision).unwrap().as_ref(), keys.get(&key));
                }
            }
        }
        // What a recount finds is what the writes have counted.
        let Some(usage) = group.rows.rows.get(&crate::rows::usage_key(id().namespace)) else { return Ok(()) };
        let keys = model.values().last().unwrap().values();
        let current: u64 = keys.map(|it| super::cost(&it.key, &it.value)).sum();
        assert_eq!(NamespaceUsage::decode(usage).unwrap().bytes, current + history(&group));
    }
}

#[test]
fn a_refused_transaction_changes_nothing() {
    let mut group = Group::new();
    let put = |key, lease| Step::Put(Put { key: Bytes::from_static(key), lease, ..Put::default() });
    let reply = run(
        &mut group,
        EtcdOp::Txn(Txn { then: vec![put(b"a", 0), put(b"b", 7)], ..Txn::default() }),
    );
    assert_eq!(reply, EtcdReply { revision: 1, result: Err(Refusal::LeaseNotFound) });
    assert_eq!(history(&group), 0);
}

#[test]
fn the_bytes_of_a_lease_and_of_a_read_are_bounded() {
    let mut group = Group::new();
    let native = crate::LeaseId::new(slot(3), 9);
    run(
        &mut group,
        EtcdOp::Grant(Grant { id: 7, native, ttl_ms: 9_000, user: None, kind: GrantKind::New }),
    );
    let value = Bytes::from(vec![0; 1 << 20]);
    let mut put = |key: u8, lease| {
        let put = Put { key: vec![key].into(), value: value.clone(), lease, ..Put::default() };
        run(&mut group, EtcdOp::Put(put)).result.err()
    };
    assert!((0..64).all(|key| put(key, 7).is_none()));
    assert_eq!(put(64, 7), Some(Refusal::TooManyLeaseKeys));
    assert_eq!((put(0, 0), put(64, 7)), (None, None));
    let count = Step::Range(Range { limit: 1, ..Range::default() });
    let reply = run(&mut group, EtcdOp::Txn(Txn { then: vec![count; 3], ..Txn::default() }));
    assert_eq!(reply.result, Err(Refusal::TooManyRows));
}
