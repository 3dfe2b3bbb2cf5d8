//! A read of a past revision passes each tombstone of the storage only a few times.

use std::cell::Cell;

use super::*;
use crate::{View, ViewError};

const COUNT: u16 = 2_000;

/// Counts the removed rows that scans pass.
struct Counting<'a> {
    view: &'a dyn View,
    removed: Vec<Bytes>,
    passed: Cell<usize>,
}

impl View for Counting<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        self.view.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        let rows = self.view.scan(from, to, limit)?;
        let end = rows.get(limit - 1).map_or(to, |(last, _)| last);
        let below = |bound: &[u8]| self.removed.partition_point(|key| **key < *bound);
        self.passed.set(self.passed.get() + below(end).saturating_sub(below(from)));
        Ok(rows)
    }
}

#[test]
fn a_list_is_linear_after_a_compaction_and_after_a_deletion() {
    let txn = |then| EtcdOp::Txn(Txn { then, ..Txn::default() });
    let put = |key: u16| Step::Put(Put { key: format!("{key:05}").into(), ..Put::default() });
    let delete = Step::Delete(Delete { span: Span::default(), has_previous: false });
    for later in [put(COUNT), delete] {
        let mut group = Group::new();
        run(&mut group, txn((0..COUNT).map(put).collect()));
        let revision = run(&mut group, txn((0..COUNT).map(put).collect())).revision;
        let mut removed: Vec<_> = group.rows.rows.keys().cloned().collect();
        run(&mut group, EtcdOp::Compact { revision, is_checked: false });
        while run(&mut group, EtcdOp::Trim).result == Ok(Done::Partly) {}
        run(&mut group, txn(vec![later]));
        removed.retain(|key| !group.rows.rows.contains_key(key));

        let view = Counting { view: &group.rows, removed, passed: Cell::new(0) };
        let reader = PartitionReader { view: &view, id: id(), floor: 0 };
        let (mut rest, mut keys, count) = (Some(Span::default()), 0, usize::from(COUNT));
        while let Some(span) = rest {
            let chunk = reader.first_keys(&span, revision, usize::MAX).unwrap();
            (rest, keys) = (chunk.rest, keys + chunk.keys.len());
        }
        assert_eq!(keys, count);
        assert!((count / 2..6 * count).contains(&view.passed.get()), "{:?}", view.passed);
    }
}
