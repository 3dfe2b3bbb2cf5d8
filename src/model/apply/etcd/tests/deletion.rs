//! A deletion in many entries has the result of one in a single entry, and no state in between can be read.

use super::*;
use crate::apply::continue_deletion;
use crate::apply::tests::background;
use crate::command::Maintenance;
use crate::{LeaseId, LeaseOp};

/// With values of this size, an entry removes four keys.
static VALUE: [u8; 1 << 20] = [0; 1 << 20];

fn span(from: u8, to: u8) -> Span {
    Span { from: vec![from].into(), to: Some(vec![to].into()) }
}

fn delete(from: u8, to: u8) -> Step {
    Step::Delete(Delete { span: span(from, to), has_previous: false })
}

fn put(key: u8, lease: i64) -> Put {
    Put { key: vec![key].into(), lease, ..Put::default() }
}

fn txn(then: Vec<Step>) -> Txn {
    Txn { then, ..Txn::default() }
}

/// Returns a group with the keys 0 to 15 at revision 2.
fn filled() -> Group {
    let mut group = Group::new();
    let puts =
        (0..16).map(|key| Step::Put(Put { value: Bytes::from_static(&VALUE), ..put(key, 0) }));
    assert_eq!(run(&mut group, EtcdOp::Txn(txn(puts.collect()))).revision, 2);
    group
}

/// Returns the revision, and the keys that a reader gets.
fn visible(group: &Group) -> (u64, Vec<u8>) {
    let reader = PartitionReader { view: &group.rows, id: id(), floor: 0 };
    let (revision, mut keys) = (reader.state().unwrap().revision, Vec::new());
    let mut rest = Some(Span::default());
    while let Some(span) = rest {
        let chunk = reader.chunk(&span, revision).unwrap();
        keys.extend(chunk.keys.iter().map(|it| it.key[0]));
        rest = chunk.rest;
    }
    let exists = |key: &u8| reader.get(&vec![*key].into(), revision).unwrap().is_some();
    assert_eq!(keys, (0..100).filter(exists).collect::<Vec<_>>());
    (revision, keys)
}

fn is_deleting(group: &Group) -> bool {
    deleting_partitions(&group.rows).unwrap() == [id()]
}

#[test]
fn overlapping_deletions_end_as_in_one_entry() {
    let mut steps = 0;
    for spans in [
        [(0, 16), (0, 16), (9, 9)],
        [(6, 14), (0, 18), (15, 16)],
        [(0, 4), (8, 10), (5, 15)],
        [(3, 12), (10, 14), (1, 9)],
    ] {
        let (mut whole, mut stepped) = (filled(), filled());
        let mut then: Vec<_> = spans.map(|(from, to)| delete(from, to)).into();
        then.insert(steps % 4, Step::Put(put(50, 0)));
        then.push(Step::Range(Range { span: span(0, 99), keys_only: true, ..Range::default() }));
        let results = |reply: EtcdReply| match reply.result {
            Ok(Done::Txn(result)) => result.results,
            other => panic!("{other:?}"),
        };
        let before = visible(&stepped);
        let expected = results(run(&mut whole, EtcdOp::Txn(txn(then.clone()))));
        let begun = results(run(&mut stepped, EtcdOp::LargeTxn(txn(then))));
        assert_eq!(begun.last(), expected.last(), "a later step sees the whole deletion");
        while is_deleting(&stepped) {
            assert_eq!(visible(&stepped), before);
            assert_eq!(run(&mut stepped, EtcdOp::Put(put(1, 0))).result, Ok(Done::Blocked));
            run(&mut stepped, EtcdOp::Compact { revision: 3, is_checked: false });
            run(&mut stepped, EtcdOp::Trim);
            let counts = expected.iter().filter_map(|(_, step)| match step {
                StepResult::Delete(count, _) => Some(*count),
                _ => None,
            });
            let end = Done::Deleted { revision: 3, counts: counts.collect() };
            let done = run(&mut stepped, EtcdOp::ContinueDeletion).result.unwrap();
            assert_eq!(done, if is_deleting(&stepped) { Done::Partly } else { end });
            steps += 1;
        }
        assert_eq!(visible(&stepped), visible(&whole));
        let usage = &stepped.rows.rows[&crate::rows::usage_key(id().namespace)];
        let usage = NamespaceUsage::decode(usage).unwrap();
        let keys = visible(&whole).1.len() as u64;
        let bytes = keys + (keys - 1) * VALUE.len() as u64 + history(&stepped);
        assert_eq!((usage.keys, usage.bytes, usage.counter), (keys, bytes, 3));
    }
    assert!(steps > 8, "{steps}");
}

#[test]
fn a_lease_ends_only_after_the_deletion() {
    let (mut group, native) = (filled(), LeaseId::new(slot(3), 9));
    let grant = Grant { id: 7, native, ttl_ms: 9_000, user: None, kind: GrantKind::New };
    run(&mut group, EtcdOp::Grant(grant));
    let expired_leases = vec![(native, group.index)];
    let expiry = background(Maintenance { expired_leases, ..Maintenance::default() });
    run(&mut group, EtcdOp::Txn(txn(vec![Step::Put(put(20, 7)), Step::Put(put(50, 7))])));
    let before = visible(&group);
    run(&mut group, EtcdOp::LargeTxn(txn(vec![delete(0, 30)])));
    assert_eq!(group.run(&request(Action::Lease(LeaseOp::Revoke { id: native }))), Reply::Locked);
    while is_deleting(&group) {
        group.run(&expiry);
        assert_eq!(visible(&group), before);
        group.rows.put(continue_deletion(&group.rows, id()).unwrap());
    }
    assert_eq!(visible(&group), (4, vec![50]));
    group.run(&expiry);
    assert_eq!(visible(&group), (5, vec![]));
}

#[test]
fn a_full_quota_takes_a_deletion_unless_it_comes_with_a_put() {
    let mut group = filled();
    for then in [vec![delete(0, 30), Step::Put(put(50, 0))], vec![delete(0, 30)]] {
        let (is_taken, op) = (then.len() == 1, EtcdOp::LargeTxn(txn(then)));
        let asked =
            EtcdRequest { partition: id(), is_timed: false, quota: Some(0), leases: None, op };
        let command = request(Action::Etcd(asked.into()));
        group.run(&command);
        assert_eq!(is_deleting(&group), is_taken);
    }
}
