//! The rows that are prefetched are those that a command reads.

use std::collections::BTreeSet;

use super::*;
use crate::etcd::{self, EtcdOp, EtcdRequest, PartitionId, Span, Step};
use crate::op::{Txn, TxnOp};
use crate::rows::{DATA, RECORD};

/// Rows that note the keys of lookups.
struct Noting(Rows, RefCell<BTreeSet<Bytes>>);

impl View for Noting {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.1.borrow_mut().insert(Bytes::copy_from_slice(key));
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        self.1.borrow_mut().insert(Bytes::copy_from_slice(from));
        self.0.scan(from, to, limit)
    }
}

fn with_record(action: Action) -> Command {
    let request = request_once("once", 1, action).request().unwrap().clone();
    let facts = RequestFacts { user: Some(Bytes::from_static(b"user")), ..RequestFacts::default() };
    Command::for_request(request, slot(3), facts)
}

fn of_etcd(op: EtcdOp) -> Command {
    let partition = PartitionId { namespace: NamespaceId(1), slot: slot(3) };
    let asked = EtcdRequest { partition, is_timed: false, quota: None, leases: None, op };
    request(Action::Etcd(asked.into()))
}

#[test]
fn prefetched_rows_are_those_that_a_command_reads() {
    let (a, b) = (Bytes::from_static(b"a"), Bytes::from_static(b"b"));
    let then = vec![TxnOp::Write(put("a", "1")), TxnOp::Get { slot: slot(3), key: b.clone() }];
    let etcd_put = etcd::Put { key: a, ..etcd::Put::default() };
    let removal = etcd::Delete { span: Span::new(b, Bytes::new()), has_previous: false };
    let steps = vec![Step::Put(etcd_put.clone()), Step::Delete(removal)];
    let twice = vec![put("a", "1"), delete("a")];
    for (command, count) in [
        (request(Action::Many(spread(), twice)), 1),
        (request(Action::Key(spread(), delete("a"))), 1),
        (with_record(Action::Key(spread(), put("a", "1"))), 2),
        (request(Action::Many(spread(), vec![put("a", "1"), delete("b")])), 2),
        (request(Action::Txn(spread(), Txn { compare: Vec::new(), then, or_else: Vec::new() })), 2),
        (of_etcd(EtcdOp::Put(etcd_put)), 1),
        (of_etcd(EtcdOp::Txn(etcd::Txn { then: steps, ..etcd::Txn::default() })), 2),
        (own(0, 99, 2), 0),
    ] {
        let view = Noting(Group::new().rows, RefCell::default());
        apply(&mut MetadataCache::default(), &view, 2, &command).unwrap();
        let mut read = view.1.into_inner();
        read.retain(|key| [DATA, RECORD].contains(&key[0]));
        assert_eq!(read.len(), count, "{command:?}");
        let mut named = rows_to_prefetch(&command);
        named.sort();
        assert_eq!(named, Vec::from_iter(read), "{command:?}");
    }
}
