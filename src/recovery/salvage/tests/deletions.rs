//! A checkpoint from any moment of a large deletion loses rows.

use super::*;
use tetrarch_model::etcd::{Delete, EtcdOp, EtcdRequest, PartitionId, Put, Span, Step};

/// With values of this size, an entry removes four keys.
static VALUE: [u8; 1 << 20] = [0; 1 << 20];

/// Returns a log that writes 12 keys and deletes them, which blocks the put of `w` and not that of `x`.
fn log_of(partition: PartitionId) -> Vec<(u64, Command)> {
    let put = |key: u8| {
        let value = Bytes::from_static(&VALUE);
        EtcdOp::Put(Put { key: vec![key].into(), value, ..Put::default() })
    };
    let span = Span::new("a".into(), "n".into());
    let then = vec![Step::Delete(Delete { span, has_previous: false })];
    let ops = (b'a'..b'm').map(put).chain([
        EtcdOp::LargeTxn(tetrarch_model::etcd::Txn { then, ..Default::default() }),
        EtcdOp::ContinueDeletion,
        put(b'w'),
        EtcdOp::ContinueDeletion,
        put(b'x'),
    ]);
    let asked =
        ops.map(|op| EtcdRequest { partition, is_timed: false, quota: None, leases: None, op });
    (2..).zip(asked.map(|asked| Command::Request(request(Action::Etcd(asked.into()))))).collect()
}

#[test]
fn deleted_keys_and_blocked_writes_do_not_come_back_as_known() {
    let catalog = catalog(Layout::Etcd);
    let (context, namespace) =
        (Context { catalog: Some(&catalog), wall_ms: 0 }, space(&catalog).id);
    let slot = tetrarch_placement::slot_of(namespace, Layout::Etcd, b"");
    let log = log_of(PartitionId { namespace, slot });
    let replica_at = |entries: usize| {
        let replica = Replica::new(&catalog);
        log[..entries].iter().for_each(|(index, command)| replica.apply(*index, command));
        replica
    };
    let (whole, row) = (replica_at(log.len()), |key: &[u8]| keys::data_key(namespace, key));
    let has = |replica: &Replica, key: u8| replica.rows().row(&row(&[key])).unwrap().is_some();
    assert_eq!((b'a'..=b'x').filter(|key| has(&whole, *key)).collect::<Vec<_>>(), b"x");
    let kinds = [LOCK, keys::ETCD_PARTITION, keys::ETCD_PAST].map(of_kind);
    for lost in kinds.into_iter().chain([row(b"g")..row(b"l")]) {
        for checkpoint in 12..15 {
            let damaged = replica_at(checkpoint);
            let mut doubts = damaged.salvage(context, &lost, &log[checkpoint..]);
            finish(damaged.rows(), context, &mut doubts).unwrap();
            assert!(has(&damaged, b'x'), "an acknowledged write is lost");
            for key in b'a'..b'x' {
                let is_known = doubts.is_known(&row(&[key]));
                assert!(
                    !(is_known && has(&damaged, key)),
                    "{key} at {checkpoint} without {lost:?}"
                );
                assert!(is_known || lost != of_kind(LOCK), "{key} at {checkpoint}");
            }
        }
    }
}
