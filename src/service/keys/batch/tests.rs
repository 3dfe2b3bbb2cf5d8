//! Tests of the division of batches into stages.

use super::*;
use crate::request::KeyStep;

fn ops(keys: &[&str]) -> Vec<IndexedOp> {
    let op = |(at, key): (usize, &&str)| {
        let key = Bytes::copy_from_slice(key.as_bytes());
        IndexedOp::new(at, BatchOp::new(0, KeyStep { key, step: Step::Get }))
    };
    keys.iter().enumerate().map(op).collect()
}

fn stage_indexes(keys: &[&str]) -> Vec<Vec<usize>> {
    let indexes = |stage: Vec<IndexedOp>| stage.into_iter().map(|op| op.at).collect();
    stages(ops(keys)).into_iter().map(indexes).collect()
}

#[test]
fn stages_have_unique_keys_in_order() {
    assert_eq!(
        stage_indexes(&["a", "b", "a", "c", "a", "b"]),
        [vec![0, 1, 3], vec![2, 5], vec![4]]
    );
    assert!(stage_indexes(&[]).is_empty());
}

#[test]
fn different_operations_have_different_content() {
    let write = |key: &'static str, value: &'static str| IndexedWrite {
        at: 0,
        number: 0,
        key: Bytes::from_static(key.as_bytes()),
        request: KeyRequest::from(WriteOp::Put {
            value: Bytes::from_static(value.as_bytes()),
            content_type: None,
            expiry: KeyExpiry::None,
        }),
        earlier: None,
    };
    assert_eq!(content(&write("a", "b")), content(&write("a", "b")));
    assert_ne!(content(&write("a", "b")), content(&write("ab", "")));
}
