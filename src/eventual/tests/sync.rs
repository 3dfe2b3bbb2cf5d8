//! State syncs that are interrupted at any page.

use super::*;
use crate::shard::row_page::RowSource;
use crate::shard::state_sync::LossesFirst;
use tetrarch_model::eventual::{
    Actor, CellChange, Content, Field, Hlc, OpKind, OpRejection, Put, rows,
};

/// Returns a source that has trimmed its log, and a receiver that has a part of it and writes of
/// its own.
async fn pair() -> (Replica, Replica) {
    let (a, b) =
        (TestNode::new(1, DataType::Lww, 2).open(), TestNode::new(2, DataType::Lww, 2).open());
    for number in 0..30 {
        a.put(&format!("key {number:02}"), &format!("{number:0>90}")).await;
    }
    a.send_to(&b).await;
    for number in (0..40).step_by(2) {
        a.put(&format!("key {number:02}"), "newer").await;
    }
    for number in (0..30).step_by(3) {
        a.write(&format!("key {number:02}"), KeyChange::Delete).await.unwrap();
    }
    for number in (0..30).step_by(4) {
        b.put(&format!("key {number:02}"), "concurrent").await;
    }
    for _ in 0..3 {
        a.trim().unwrap();
    }
    assert_eq!(
        a.shard.first_missing_entry(&b.shard.vector()),
        None,
        "the log does not reach back so far"
    );
    (a, b)
}

#[tokio::test(start_paused = true)]
async fn interrupted_state_sync_leaves_valid_replica() {
    let mut cuts = 0;
    for pages in 0.. {
        let (a, mut b) = pair().await;
        let before = b.shard.vector();
        let done = a.sync_to(&b, pages, None).await;
        if !done {
            assert_eq!(*b.shard.vector(), *before, "R1: the vector moves at the end");
            assert_eq!(b.shard.digest().settled, pages == 0, "half a sync is no digest");
        }
        // Writes to half-merged keys (R3), on some of them.
        for number in [3, 8, 12, 38] {
            b.put(&format!("key {number:02}"), "in between").await;
        }
        if pages % 2 == 1 {
            b = b.crash(pages as u64).await.open();
            assert_eq!(b.shard.digest().settled, done);
        }
        a.put("key 05", "later").await;
        heal(&[a, b]).await;
        cuts += 1;
        if done {
            break;
        }
    }
    assert!(cuts > 4, "{cuts} cuts");
    // The last pair is checked in full.
    let (a, b) = pair().await;
    assert!(!a.sync_to(&b, 3, None).await);
    b.put("key 08", "in between").await;
    let both = [a, b];
    heal(&both).await;
    assert_equal(&both);
    both[1].audit().await;
}

#[tokio::test(start_paused = true)]
async fn deleted_keys_stay_deleted_after_state_sync() {
    let (a, b) = pair().await;
    assert!(a.sync_to(&b, usize::MAX, None).await);
    assert_eq!(a.value("key 03"), None);
    assert_eq!(b.value("key 03"), None);
    assert_eq!(b.value("key 02").as_deref(), Some("newer"));
    b.send_to(&a).await;
    assert_eq!(a.value("key 03"), None);
    assert_eq!(b.value("key 12").as_deref(), Some("concurrent"), "an unseen write stays");

    let base = b.shard.base();
    assert_eq!(base.vector.of(a.shard.actor()), b.shard.vector().of(a.shard.actor()));
    assert_eq!(base.vector.of(b.shard.actor()), 0, "its log contains all of its own writes");
    assert_eq!(b.shard.first_missing_entry(&Default::default()), None);
}

#[tokio::test(start_paused = true)]
async fn only_the_buckets_that_differ_need_to_be_sent() {
    let (a, b) = pair().await;
    let (mine, theirs) = (b.shard.digest(), a.shard.digest());
    let mut buckets = crate::BucketSet::default();
    for at in 0..mine.buckets.len() {
        if (mine.buckets[at], mine.losses[at]) != (theirs.buckets[at], theirs.losses[at]) {
            buckets.insert(at);
        }
    }
    assert!(!buckets.is_empty() && buckets.len() < 40);
    assert!(a.sync_to(&b, usize::MAX, Some(Arc::new(buckets))).await);
    let both = [a, b];
    heal(&both).await;
    assert_equal(&both);
}

#[tokio::test(start_paused = true)]
async fn redundant_state_sync_writes_nothing() {
    let (a, b) = pair().await;
    assert!(a.sync_to(&b, usize::MAX, None).await);
    let tail = b.shard.log_tail();
    let page = a.shard.snapshot_page(None, None, 1 << 20).await.unwrap();
    b.shard.merge(&mut LossesFirst::default(), page).await.unwrap();
    assert_eq!(b.shard.log_tail(), tail);
}

#[tokio::test(start_paused = true)]
async fn state_sync_merges_cell_longer_than_log_entry() {
    let nodes: Vec<Replica> = (1..=6).map(|n| TestNode::new(n, DataType::Mv, 6).open()).collect();
    for (node, digit) in nodes.iter().zip(1..) {
        node.put("k", &format!("{digit:0>3000}")).await;
    }
    for from in &nodes[..5] {
        from.send_to(&nodes[0]).await;
    }
    let (a, b) = (&nodes[0], &nodes[5]);
    let long = a.shard.snapshot_page(None, None, 1 << 20).await.unwrap();
    let before = b.shard.log_tail();
    b.shard.merge(&mut LossesFirst::default(), long).await.unwrap();
    assert!(b.shard.log_tail() > before + 3, "in several entries");
    assert!(a.sync_to(b, usize::MAX, None).await);
    let shown = b.value("k");
    assert!(shown.as_ref().is_some_and(|shown| shown.len() > 5 * 3000));
    let root = b.shard.digest().root;
    let host = nodes.into_iter().next_back().unwrap().crash(1).await;
    let b = host.open();
    assert_eq!((b.value("k"), b.shard.digest().root), (shown, root));
    b.audit().await;
    // The log ends in the middle of such a record: the record counts as not written.
    let bytes = text("no record, and never to be read");
    let piece = tetrarch_model::eventual::Record::Piece { at: 0, left: 3, bytes }.encode();
    let index = b.shard.log_tail() + 1;
    let entry = tetrarch_storage::log::Entry { index, bytes: piece };
    b.log.append(super::super::storage_group_id(NamespaceId(5)), vec![entry], Box::new(|_| {}));
    b.log.drive();
    let b = b.crash(2).await.open();
    b.put("another", "1").await;
    assert!(b.shard.read_ops(index, 1).unwrap().next > index, "readers pass it");
    let b = b.crash(3).await.open();
    assert_eq!(b.value("another").as_deref(), Some("1"));
}

#[tokio::test(start_paused = true)]
async fn long_values_are_read_a_few_at_a_time() {
    let a = TestNode::new(1, DataType::Lww, 2).open();
    let value = "v".repeat(7_000);
    for number in 0..40 {
        a.put(&format!("key {number:02}"), &value).await;
    }
    let shard_rows = &a.shard.inner.shard_rows;
    let (mut range, mut seen, mut parts) = (rows::all_cells(), 0, 0);
    let bounds = super::super::shard::row_page::PageBounds { rows: 4_096, bytes: 30_000 };
    loop {
        let part = shard_rows.part(&range, bounds).unwrap();
        let bytes: usize = part.rows.iter().map(|(row, value)| row.len() + value.len()).sum();
        assert!(bytes < 30_000 + 8_000, "{bytes} bytes at once");
        (seen, parts) = (seen + part.rows.len(), parts + 1);
        let Some(next) = part.next else { break };
        range.start = next;
    }
    assert!(seen == 40 && parts >= 8, "{seen} rows in {parts} parts");
    let bounds = super::super::shard::row_page::PageBounds { rows: 3, bytes: 1 };
    assert_eq!(shard_rows.part(&rows::all_cells(), bounds).unwrap().rows.len(), 1, "one at least");
}

#[tokio::test(start_paused = true)]
async fn incomplete_sync_keeps_newer_versions() {
    let (a, b) = pair().await;
    assert!(!a.sync_to(&b, 3, None).await);
    let newer = |key: &str| b.value(key).as_deref() == Some("newer");
    let merged: Vec<String> = (0..30).map(|n| format!("key {n:02}")).filter(|k| newer(k)).collect();
    let key = merged.first().expect("a part of the newer values has come");
    let refused = b.write(key, KeyChange::Delete).await.unwrap_err();
    assert_eq!(refused, WriteError::Refused(OpRejection::Incomplete));
    b.put(key, "a new value ranks above it").await;
    assert_eq!(b.value(key).as_deref(), Some("a new value ranks above it"));
    // A delete waits for a sync that ends soon.
    let (deleted, has_ended) =
        tokio::join!(b.write(key, KeyChange::Delete), a.sync_to(&b, usize::MAX, None));
    assert!(has_ended && deleted.is_ok(), "{deleted:?}");
    let both = [a, b];
    heal(&both).await;
    assert_equal(&both);
    assert_eq!(both[0].value(key), None);
}

#[tokio::test(start_paused = true)]
async fn oversized_operation_is_forwarded_and_trimmed() {
    let (a, b) =
        (TestNode::new(1, DataType::Lww, 2).open(), TestNode::new(2, DataType::Lww, 2).open());
    // Written where the log has longer segments.
    let actor = Actor { node: 9, short_incarnation: 7, run: 1 };
    let op = |counter: u64, value: &str| {
        let content = Content::Value { value: text(value), content_type: None };
        let put = Some(Put { content, lineage: 1, write_count: counter });
        let change = CellChange { field: Field::default(), removes: Vec::new(), put };
        let kind = OpKind::Write { key: text("k"), changes: vec![change], idempotency_key: None };
        Op { dot: Dot { actor, counter }, hlc: Hlc::at_ms(counter), kind }
    };
    let long = "v".repeat(20_000);
    let received = a.shard.receive(vec![op(1, &long), op(2, "short")]).await.unwrap();
    assert_eq!((received.applied, a.shard.log_tail() > 2), (2, true), "it takes several entries");
    for bytes_max in [1, 1 << 20] {
        let page = a.shard.read_ops(1, bytes_max).unwrap();
        assert_eq!(decode_op(&page.ops[0].bytes).unwrap(), op(1, &long));
    }
    a.send_to(&b).await;
    assert_eq!(b.value("k").as_deref(), Some("short"));
    for _ in 0..20 {
        a.put("k", &"w".repeat(5_000)).await;
        a.trim().unwrap();
    }
    assert_eq!(a.shard.base().vector.of(actor), 2);
}

#[tokio::test(start_paused = true)]
async fn log_hold_for_state_sync_is_bounded() {
    let a = TestNode::new(1, DataType::Lww, 2).open();
    a.put("k", &"v".repeat(5_000)).await;
    let hold = a.shard.hold_log();
    let held = a.shard.log_tail() + 1;
    for _ in 0..5 {
        a.put("k", &"v".repeat(5_000)).await;
    }
    a.shard.trim(30_000, 10_000).unwrap();
    assert_eq!(a.shard.base().index + 1, held);
    a.shard.trim(30_000, 5_000).unwrap();
    assert!(a.shard.base().index >= held, "the log has six times its length");
    drop(hold);
    assert!(a.shard.inner.log_holds.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn version_of_an_incomplete_sync_is_not_missing() {
    let [a, b] = [1, 2].map(|node| TestNode::new(node, DataType::Lww, 2).open());
    let (first, long) = (a.put("a", "1").await, "v".repeat(700));
    a.put("b", &long).await;
    let last = a.put("c", &long).await;
    assert!(!a.sync_to(&b, 1, None).await && !b.shard.vector().covers(first));
    assert_eq!(b.shard.missing_versions(b"a", &[first]).unwrap(), []);
    assert_eq!(b.shard.missing_versions(b"c", &[last]).unwrap(), [last]);
}
