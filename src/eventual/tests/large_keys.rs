//! Large sets and maps, and many removals: the cells that a request reads, and deletions in parts.

use std::ops::Range;

use super::*;
use crate::KeyPageRequest;
use tetrarch_model::eventual::{Fate, FieldChange, FieldEdit, OpRejection};

fn names(numbers: Range<usize>) -> Vec<Bytes> {
    numbers.map(|number| format!("{number:060}").into()).collect()
}

/// Returns a change that adds elements to a set, or fields to a map.
fn add(data_type: DataType, numbers: Range<usize>) -> KeyChange {
    let field = |name| FieldChange { path: vec![name], edit: FieldEdit::Put(text("1")) };
    match data_type {
        DataType::Map => KeyChange::Fields(names(numbers).into_iter().map(field).collect()),
        _ => KeyChange::SetEdit { add: names(numbers), remove: Vec::new() },
    }
}

/// Returns two replicas with the key `k`, whose 300 names are too long for one operation.
async fn two_with_large_key(data_type: DataType) -> [Replica; 2] {
    let all = [1, 2].map(|node| TestNode::new(node, data_type, 2).open());
    for from in (0..300).step_by(50) {
        all[0].write("k", add(data_type, from..from + 50)).await.unwrap();
    }
    heal(&all).await;
    all
}

fn delete_once(replica: &Replica) -> WriteRequest {
    WriteRequest {
        quota: None,
        key: text("k"),
        change: KeyChange::Delete,
        context: None,
        idempotency_key: Some((1, 1)),
        return_view: false,
        deadline: replica.host.clock.now() + Duration::from_secs(60),
    }
}

#[tokio::test(start_paused = true)]
async fn patch_of_a_large_key_scans_only_what_it_changes() {
    let inner = |numbers| {
        let edit = FieldEdit::SetEdit { add: names(numbers), remove: Vec::new() };
        KeyChange::Fields(vec![FieldChange { path: vec![text("set")], edit }])
    };
    let merge = KeyChange::Merge(text(r#"{"a":{"b":1}}"#));
    for (data_type, change) in [
        (DataType::Set, add(DataType::Set, 7..8)),
        (DataType::Map, add(DataType::Map, 7..8)),
        (DataType::Map, merge),
        (DataType::Map, inner(0..40)),
    ] {
        let all = two_with_large_key(data_type).await;
        for _ in 0..3 {
            CELLS_SCANNED.set(0);
            all[0].write("k", change.clone()).await.unwrap();
            heal(&all).await;
        }
        assert!(CELLS_SCANNED.get() <= 1, "{change:?}: {}", CELLS_SCANNED.get());
    }
}

#[tokio::test(start_paused = true)]
async fn limit_of_a_large_map_counts_the_writes_of_all_nodes() {
    for by_rows in [false, true] {
        let [here, there] = two_with_large_key(DataType::Map).await;
        let mut settings = settings(2);
        settings.limits.value_bytes_max = 301 * (60 + 4 + 1);
        here.shard.set_settings(settings);
        let overwrite = async || here.write("k", add(DataType::Map, 0..1)).await.map(drop);
        assert_eq!(overwrite().await, Ok(()));
        there.write("k", add(DataType::Map, 300..301)).await.unwrap();
        match by_rows {
            true => assert!(there.sync_to(&here, usize::MAX, None).await),
            false => there.send_to(&here).await,
        }
        let refused = overwrite().await;
        assert!(matches!(refused, Err(WriteError::Refused(OpRejection::TooLarge { .. }))));
        let removal = FieldChange { path: names(5..6), edit: FieldEdit::Delete };
        here.write("k", KeyChange::Fields(vec![removal])).await.unwrap();
        assert_eq!(overwrite().await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn large_key_is_deleted_in_parts_and_leaves_one_marker() {
    for data_type in [DataType::Set, DataType::Map] {
        let all = two_with_large_key(data_type).await;
        all[0].write("k", KeyChange::Delete).await.unwrap();
        assert!(all[0].ops_for(&all[1]).unwrap().len() > 2);
        assert_eq!(all[0].shard.stats().cells, 1);
        heal(&all).await;
        assert_equal(&all);
        assert_eq!(all[1].shard.stats().cells, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn deletion_in_parts_loses_once_to_a_concurrent_write() {
    let all = two_with_large_key(DataType::Set).await;
    let by = all[1].write("k", add(DataType::Set, 0..1)).await.unwrap().dot;
    let deleted = all[0].write("k", KeyChange::Delete).await.unwrap().dot;
    heal(&all).await;
    for replica in &all {
        assert_eq!(replica.value("k"), Some(format!(r#"["{:060}"]"#, 0)));
        assert_eq!(replica.shard.fate(deleted, b"k").unwrap().fate, Fate::Lost { by });
        assert_eq!(replica.shard.stats().lost, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn interrupted_deletion_says_so_and_its_retry_finishes_it() {
    let [here, _there] = two_with_large_key(DataType::Set).await;
    let mut vectors = here.shard.vectors();
    let interrupt = async {
        vectors.changed().await.unwrap();
        here.shard.set_settings(ShardSettings { is_reader: true, ..settings(2) });
    };
    let (first, ()) = tokio::join!(here.shard.write(delete_once(&here)), interrupt);
    std::assert_matches!(first, Err(WriteError::PartlyDeleted { .. }));
    let here = here.crash(1).await.open();
    assert!((1..300).contains(&here.shard.stats().cells));
    assert!(!here.shard.write(delete_once(&here)).await.unwrap().replayed);
    assert_eq!(here.value("k"), None);
    here.write("k", add(DataType::Set, 0..1)).await.unwrap();
    assert!(here.shard.write(delete_once(&here)).await.unwrap().replayed);
    assert!(here.value("k").is_some());
}

#[tokio::test(start_paused = true)]
async fn scan_passes_markers_once_and_finds_writes_between_them() {
    for reverse in [false, true] {
        // The other member never acknowledges the removals.
        let replica = TestNode::new(1, DataType::Lww, 2).open();
        let key = |nth: usize| format!("{:03}", if reverse { 999 - nth } else { nth });
        let first = async || {
            let request =
                KeyPageRequest { from: Bytes::new(), to: None, reverse, limit: 1, bytes_max: 999 };
            replica.shard.page(request).await.unwrap().keys.pop().map(|(key, _)| key)
        };
        for nth in 0..200 {
            replica.put(&key(nth), "v").await;
        }
        for nth in 0..200 {
            CELLS_SCANNED.set(0);
            assert_eq!(first().await.unwrap(), key(nth));
            assert!((1..50).contains(&CELLS_SCANNED.get()), "{nth}: {}", CELLS_SCANNED.get());
            replica.write(&key(nth), KeyChange::Delete).await.unwrap();
        }
        assert_eq!((first().await, replica.shard.stats().cells), (None, 200));
        for nth in [191, 100, 99, 0] {
            replica.put(&key(nth), "again").await;
            assert_eq!(first().await.unwrap(), key(nth));
        }
    }
}
